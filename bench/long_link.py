"""Two network namespaces, joined by a link that delays every packet. Needs root, and changes nothing outside them.

Not every kernel has netem, so a process carries the packets between two TUN devices. TCP runs from end to end, and so
its windows and its congestion control meet the whole round trip. The link loses nothing, and has no limit on its rate.
"""

import ctypes
import fcntl
import os
import select
import signal
import struct
import subprocess
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from multiprocessing.context import ForkProcess
from pathlib import Path

LIBC = ctypes.CDLL(None, use_errno=True)
CLONE_NEWNET = 0x40000000
PR_SET_PDEATHSIG = 1
TUNSETIFF = 0x400454CA
TUNSETOFFLOAD = 0x400454D0
# IFF_TUN, IFF_NO_PI and IFF_VNET_HDR.
DEVICE_FLAGS = 0x0001 | 0x1000 | 0x4000
# TUN_F_CSUM and TUN_F_TSO4. As with a network card, TCP hands over up to 64 KiB at once, which keeps the relay cheap.
OFFLOADS = 0x01 | 0x02
PACKET_BYTES_MAX = 1 << 17
# The relay reads this many packets of a device before it looks for due ones again.
READS_MAX = 32
# The values that docs/operating/second-region.md recommends.
SOCKET_BUFFERS = {"tcp_rmem": "4096 131072 67108864", "tcp_wmem": "4096 16384 67108864"}


def check(result: int, action: str) -> None:
    if result != 0:
        raise SystemExit(f"cannot {action}: {os.strerror(ctypes.get_errno())}; run this as root")


def current_namespace() -> int:
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY)


@contextmanager
def restoring_namespace() -> Iterator[None]:
    previous = current_namespace()
    try:
        yield
    finally:
        check(LIBC.setns(previous, CLONE_NEWNET), "return to the previous network namespace")
        os.close(previous)


class Region:
    """A network namespace with one end of the link."""

    def __init__(self, name: str, host: str) -> None:
        self.name = name
        self.host = host

        with restoring_namespace():
            check(LIBC.unshare(CLONE_NEWNET), "create a network namespace")
            self._namespace = current_namespace()
            self.device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            fcntl.ioctl(self.device, TUNSETIFF, struct.pack("16sH22x", b"wan", DEVICE_FLAGS))
            fcntl.ioctl(self.device, TUNSETOFFLOAD, OFFLOADS)

            for command in ["link set lo up", f"address add {host}/24 dev wan", "link set wan txqueuelen 10000 up"]:
                subprocess.run(["ip", *command.split()], check=True)
            for key, value in SOCKET_BUFFERS.items():
                Path("/proc/sys/net/ipv4", key).write_text(value)

    @contextmanager
    def entered(self) -> Iterator[None]:
        """The sockets and processes that this thread creates meanwhile stay in the region."""
        with restoring_namespace():
            check(LIBC.setns(self._namespace, CLONE_NEWNET), f"enter the network namespace of the {self.name}")
            yield


@contextmanager
def linked_regions(round_trip_s: float) -> Iterator[tuple[Region, Region]]:
    east = Region("east", "10.214.0.1")
    west = Region("west", "10.214.0.2")
    relay = ForkProcess(target=carry, args=[east.device, west.device, round_trip_s / 2])
    relay.start()
    try:
        yield east, west
    finally:
        relay.kill()
        relay.join()


def carry(first: int, second: int, delay_s: float) -> None:
    """Writes each packet of one device to the other, after the delay."""
    LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    # Ctrl-C must leave the link to the servers, which are stopped first.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    other = {first: second, second: first}
    in_flight: deque[tuple[float, int, bytes]] = deque()

    while True:
        while in_flight and in_flight[0][0] <= time.monotonic():
            _, device, packet = in_flight.popleft()
            os.write(device, packet)

        timeout_s = max(0, in_flight[0][0] - time.monotonic()) if in_flight else None
        for device in select.select(list(other), [], [], timeout_s)[0]:
            with suppress(BlockingIOError):
                for _ in range(READS_MAX):
                    packet = os.read(device, PACKET_BYTES_MAX)
                    in_flight.append((time.monotonic() + delay_s, other[device], packet))
