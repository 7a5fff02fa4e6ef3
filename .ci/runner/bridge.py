"""Docker's bridge network without Docker. The job's network is the host, and each container gets a namespace."""

from runner import CACHE
from runner.job import Job
from runner.machine import Process, until

GATEWAY = "172.30.0.1"
# The host's address on its LAN.
HOST = "198.51.100.1"
SETUP = f"""
ip link add docker0 type bridge
ip address add {GATEWAY}/24 dev docker0
ip link set docker0 up
echo 1 > /proc/sys/net/ipv4/ip_forward
echo 1 > /proc/sys/net/ipv4/conf/docker0/route_localnet
nft 'table ip nat {{
  chain published {{ }}
  chain arriving {{ type nat hook prerouting priority -100; iifname != docker0 fib daddr type local jump published; }}
  chain local {{ type nat hook output priority -100; fib daddr type local jump published; }}
  chain leaving {{ type nat hook postrouting priority 100; oifname docker0 fib saddr type local masquerade; }}
}}'
"""
# Creates the namespace $1 with the address $2 and the gateway $3. The host's end of its link is also named $1.
NAMESPACE = """
ip netns add "$1"
ip link add name "$1" up type veth peer name eth0 netns "$1"
ip -n "$1" link set lo up
ip -n "$1" link set eth0 up
ip -n "$1" address add "$2/24" dev eth0
ip -n "$1" route add default via "$3"
"""


class Bridge:
    def __init__(self, job: Job) -> None:
        self.job = job
        self._count = 1
        self._sh(SETUP)

    def attach(self, name: str) -> str:
        """Creates the network namespace of a container and returns its address."""
        self._count += 1
        address = f"172.30.0.{self._count}"
        self._sh(NAMESPACE + 'ip link set dev "$1" master docker0', name, address, GATEWAY)
        return address

    def detach(self, name: str) -> None:
        """Disconnects a container's namespace. Its address is not reused, and nothing responds there."""
        self._sh('ip link delete dev "$1"; ip netns delete "$1"', name)

    def add_machine(self, name: str) -> None:
        """Creates the network namespace of another machine on the host's LAN."""
        self._sh(NAMESPACE + 'ip address add "$3/24" dev "$1"', name, "198.51.100.2", HOST)

    def publish_by_proxy(self, host_port: int, address: str, port: int) -> Process:
        """Like `-p` with the userland proxy: the container sees connections from the gateway."""
        netcat = [str(CACHE / "image/system/usr/bin/busybox"), "nc"]
        proxy = self.job.start("docker-proxy", *netcat, "-ll", "-p", host_port, "-e", *netcat, address, port)
        until(f"port {host_port} is published", lambda: self.job.run("ss", "ss", "-Hltn", f"sport = {host_port}").output)
        return proxy

    def publish_by_dnat(self, host_port: int, address: str, port: int) -> None:
        """Like `-p` with DNAT: the container sees the gateway for the host's clients, and other machines as they are."""
        self._sh(f"nft add rule ip nat published tcp dport {host_port} dnat to {address}:{port}")

    def unpublish_dnat(self) -> None:
        self._sh("nft flush chain ip nat published")

    def _sh(self, script: str, *arguments: str) -> None:
        process = self.job.run("bridge", "sh", "-ec", script, "sh", *arguments)
        assert process.status == 0, process.ending()


def inside(namespace: str) -> list[str]:
    """The prefix of a command that runs in a network namespace, or on the host if the name is empty."""
    return ["nsenter", f"--net=/run/netns/{namespace}"] if namespace else []
