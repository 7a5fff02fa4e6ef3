"""The harness of bench/peers and bench/work-queue: options, warm-up, rounds, CPU accounting and tables."""

import argparse
import os
import re
import statistics
import sys
import time
import traceback
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import asdict, astuple, dataclass, replace
from itertools import batched
from pathlib import Path
from typing import NamedTuple

from common import Bench, busy_cores, cpu_seconds, machine_cpu_seconds, wait_for_quiet, written_bytes
from guarantees import Guarantee, guarantee_table
from peer_clients import BROKER_KEYS, Load, Program
from replicas import Cluster, compiling_seconds, remove_servers, wait_for_copies, warm_up
from slow_disk import add_disk_option, describe_disk
from steal import ATTEMPTS, StealMeter, least_disturbed

# A run ends early when all replicas together may have written this much, so that it stays in warm memory.
RUN_BYTES_MAX = 4 << 30
# What RocketMQ's format stores for a message besides its body, which is the most of all systems.
OVERHEAD_BYTES = 300
# Pauses that hardly lower a rate already decide a p99.
FULL_SPEED_STEAL_MAX = 0.1
FIXED_RATE_STEAL_MAX = 0.02
# A cluster rests when it writes less than this in a step.
SETTLED_BYTES = 1 << 20
SETTLE_STEP_S = 0.15
SETTLE_S_MAX = 10
# Starts a cluster, given its name, the number of replicas, and the keys of RocketMQ's brokers and ours.
Starter = Callable[[Bench, str, int, str], Cluster]


@dataclass(frozen=True)
class System:
    title: str
    start: Starter
    # Systems with the same client share its process, which is then warmed up only once.
    client: Callable[[Bench], Program]
    guarantee: Guarantee
    keys: str = ""

    def is_ours(self) -> bool:
        return self.guarantee in (Guarantee.OURS, Guarantee.OURS_ASYNC)


def in_both_flush_modes(name: str, title: str, start: Starter, client: Callable[[Bench], Program]) -> dict[str, System]:
    """RaptorMQ with its default durability, and with RocketMQ's."""
    return {
        name: System(f"{title}, SYNC_FLUSH", start, client, Guarantee.OURS, "flushDiskType=SYNC_FLUSH\n"),
        f"{name}-async": System(f"{title}, ASYNC_FLUSH", start, client, Guarantee.OURS_ASYNC, "flushDiskType=ASYNC_FLUSH\n"),
    }


class Cell(NamedTuple):
    replicas: int
    body_bytes: int

    def __str__(self) -> str:
        return f"{self.replicas} | {self.body_bytes:,}"


@dataclass
class Result:
    per_second: float
    servers_us: float
    client_us: float
    other_us: float
    # The share of the servers' and the client's CPU time that JVMs spent compiling.
    compiling: float
    p50_ms: float
    p99_ms: float
    steal: float


def combine(results: Iterable[Result], average: Callable[[Iterable[float]], float]) -> Result:
    return Result(*map(average, zip(*map(astuple, results), strict=True)))


@dataclass
class Results:
    full_speed: list[Result]
    fixed_rate: Result

    def median(self) -> Result:
        return combine(self.full_speed, statistics.median)


def full_speed(cell: Cell, options: argparse.Namespace) -> Load:
    load = Load(cell.body_bytes, 0, 0, options.seconds, options.linger, options.batch_bytes, in_flight=options.in_flight)
    messages_max = RUN_BYTES_MAX // cell.replicas // (cell.body_bytes + OVERHEAD_BYTES)
    return replace(load, messages_max=messages_max, consumers=options.consumers)


def is_jvm(pid: int) -> bool:
    return Path(f"/proc/{pid}/comm").read_text() == "java\n"


class Rounds:
    """Measures one cluster with one client."""

    def __init__(self, bench: Bench, name: str, cluster: Cluster, client: Program, attempts: int) -> None:
        self.bench, self.name, self.cluster, self.client = bench, name, cluster, client
        self.attempts = attempts
        self.server_pids = [server.process.pid for server in cluster.servers]
        self.jvms = list(filter(is_jvm, [client.process.pid, *self.server_pids]))
        self.renew()

    def renew(self) -> None:
        """Empties the cluster, and waits until it has prepared its files, so that it rests while the others run."""
        self.cluster.renew()

        deadline = time.monotonic() + SETTLE_S_MAX
        while time.monotonic() < deadline:
            before = sum(map(written_bytes, self.server_pids))
            time.sleep(SETTLE_STEP_S)
            if sum(map(written_bytes, self.server_pids)) - before < SETTLED_BYTES:
                return

    def cpu_seconds(self) -> tuple[float, float, float]:
        """The CPU time of the servers and of the client without their JIT compilers, and that of the compilers."""
        client = self.client.process.pid
        servers_jit, client_jit = compiling_seconds(self.server_pids), compiling_seconds([client])
        return sum(map(cpu_seconds, self.server_pids)) - servers_jit, cpu_seconds(client) - client_jit, servers_jit + client_jit

    def measure(self, load: Load) -> Result:
        steal_max = FIXED_RATE_STEAL_MAX if load.rate else FULL_SPEED_STEAL_MAX
        return least_disturbed(lambda: self.run(load), lambda result: result.steal, steal_max, self.attempts)

    def run(self, load: Load) -> Result:
        self.bench.refill_page_cache()
        os.sync()
        with self.client.connected(self.cluster, load):
            before, machine_before = self.cpu_seconds(), machine_cpu_seconds()
            meter = StealMeter()
            outcome = self.client.run()
            steal = meter.share()
            wait_for_copies(self.cluster, outcome.messages)
            servers, client, compilers = (now - then for now, then in zip(self.cpu_seconds(), before, strict=True))
            os.sync()
            other = machine_cpu_seconds() - machine_before - (sum(self.cpu_seconds()) - sum(before))
        self.renew()

        compiling = compilers / (servers + client + compilers)
        servers_us, client_us, other_us = (seconds * 1e6 / outcome.messages for seconds in (servers, client, max(other, 0)))
        per_second = outcome.messages / outcome.seconds
        result = Result(per_second, servers_us, client_us, other_us, compiling, outcome.p50_ms, outcome.p99_ms, steal)
        self.bench.note(system=self.name, load=asdict(load), **asdict(result))
        title = f"{self.name}, {load.body_bytes} bytes"
        cpu = f"servers {servers_us:.2f} µs, client {client_us:.2f} µs, steal {100 * steal:.1f} %"
        speed = f"p99 {result.p99_ms:.1f} ms" if load.rate else f"{result.per_second:,.0f} msg/s"
        print(f"{title}: {speed}; {cpu}", file=sys.stderr)
        return result

    def rehearse(self, loads: Iterable[Load]) -> None:
        """Runs rounds without measuring them."""
        for load in loads:
            with self.client.connected(self.cluster, load):
                wait_for_copies(self.cluster, self.client.run().messages)
            self.renew()

    def warm(self, loads: list[Load], options: argparse.Namespace, warm_jvms: set[int]) -> None:
        if warm_jvms.issuperset(self.jvms):
            return self.rehearse(replace(load, seconds=1) for load in loads)
        warm_jvms.update(self.jvms)
        # Code that runs once per request is compiled much sooner if the batches are small.
        small = replace(loads[0], batch_bytes=8 * loads[0].body_bytes, in_flight=1024, seconds=len(self.jvms) * options.seconds)
        self.rehearse([small, replace(loads[0], rate=options.rate)])
        warm_up(self.jvms, lambda: self.rehearse(loads), options.jvm_warmup)


def print_results(cells: dict[Cell, dict[System, Results]], rate: int) -> None:
    print("\n| replicas | bytes | system | msg/s | range of the rounds | CPU µs: servers | client | other | JIT |", end=" ")
    print(f"at {rate:,}/s: p50 / p99 ms | servers' CPU µs | steal |\n|--:|--:|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|")
    for cell, systems in sorted(cells.items()):
        for system, results in sorted(systems.items(), key=lambda item: not item[0].is_ours()):
            one, paced, rates = results.median(), results.fixed_rate, [each.per_second for each in results.full_speed]
            spread = (max(rates) - min(rates)) / one.per_second
            print(f"| {cell} | {system.title} | {one.per_second:,.0f} | {100 * spread:.0f} % |", end=" ")
            print(f"{one.servers_us:.2f} | {one.client_us:.2f} | {one.other_us:.2f} | {100 * one.compiling:.0f} % |", end=" ")
            print(f"{paced.p50_ms:,.1f} / {paced.p99_ms:,.1f} | {paced.servers_us:.1f} | {100 * paced.steal:.1f} % |")


def print_ratios(cells: dict[Cell, dict[System, Results]]) -> None:
    costs: dict[str, Callable[[Results], float]] = {
        "msg/s": lambda results: 1 / results.median().per_second,
        "servers' CPU": lambda results: results.median().servers_us,
        "servers' and other CPU": lambda results: results.median().servers_us + results.median().other_us,
        "client's CPU": lambda results: results.median().client_us,
        "p99": lambda results: results.fixed_rate.p99_ms,
    }
    print("\nOurs against the best peer in each column. Above 1, ours is better.\n")
    print(f"| replicas | bytes | system | {' | '.join(costs)} |\n|--:|--:|---|{'--:|' * len(costs)}")
    for cell, systems in sorted(cells.items()):
        peers = {system.title: results for system, results in systems.items() if not system.is_ours()}
        for system in (system for system in systems if peers and system.is_ours()):
            ratios = [min((cost(one) / cost(systems[system]), name) for name, one in peers.items()) for cost in costs.values()]
            print(f"| {cell} | {system.title} |", *(f"{ratio:.2f} ({name}) |" for ratio, name in ratios))


def option_parser(description: str, systems: Mapping[str, System], usual: list[str]) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--systems", nargs="+", choices=systems, default=usual, help="default: %(default)s")
    parser.add_argument("--replicas", nargs="+", type=int, choices=[1, 3], default=[1, 3])
    parser.add_argument("--sizes", nargs="+", type=int, choices=[100, 1024], default=[100, 1024], help="of the bodies, in bytes")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--runs", type=int, default=2, help="of each round at full speed")
    parser.add_argument("--attempts", type=int, default=ATTEMPTS, help="of a run that the host disturbs; default: %(default)s")
    parser.add_argument("--seconds", type=int, default=5, help="of a run at full speed, which ends early at 4 GiB")
    parser.add_argument("--rate", type=int, default=20_000, help="messages per second, for the latencies; default: %(default)s")
    parser.add_argument("--rate-seconds", type=int, default=10, help="of the round at that rate; 10 include an index flush")
    parser.add_argument("--linger", type=int, default=10, metavar="MS", help="default: %(default)s")
    parser.add_argument("--batch-bytes", type=int, default=128 << 10, help="default: %(default)s")
    parser.add_argument("--in-flight", type=int, default=Load.in_flight, help="messages, except at Kafka; default: %(default)s")
    parser.add_argument("--set", nargs="+", default=[], metavar="KEY=VALUE", help="more keys for RocketMQ's brokers and ours")
    parser.add_argument("--jvm-warmup", type=float, default=120, help="the most seconds of load before JVMs are measured")
    parser.add_argument("--at-once", action="store_true", help="do not wait for a quiet machine, or warm the memory")
    parser.add_argument("--out", help="append the result of each run to this file")
    add_disk_option(parser)
    parser.set_defaults(consumers=0)
    return parser


@contextmanager
def unless_failing(contest: dict[System, Rounds], system: System) -> Iterator[None]:
    """A system that fails leaves the contest, and the others are still measured."""
    try:
        yield
    except Exception:
        traceback.print_exc()
        contest.pop(system, None)


def start_systems(
    bench: Bench, clients: Mapping[System, Program], replicas: int, options: argparse.Namespace, warm_jvms: set[int]
) -> dict[System, Rounds]:
    contest: dict[System, Rounds] = {}
    for system, client in clients.items():
        name = "-".join([*re.findall(r"\w+", system.title), str(replicas)])
        keys = BROKER_KEYS + system.keys + "".join(f"{key}\n" for key in options.set)
        with unless_failing(contest, system):
            cluster = system.start(bench, name, replicas, keys)
            contest[system] = Rounds(bench, f"{system.title} × {replicas}", cluster, client, options.attempts)
            contest[system].warm([full_speed(Cell(replicas, size), options) for size in options.sizes], options, warm_jvms)
    return contest


def take_turns(contest: dict[System, Rounds], load: Load, count: int) -> dict[System, list[Result]]:
    """Measures each system `count` times. They alternate, so that a slow period of the machine slows all of them."""
    results: dict[System, list[Result]] = defaultdict(list)
    for _ in range(count):
        for system, rounds in list(contest.items()):
            with unless_failing(contest, system):
                results[system].append(rounds.measure(load))
    return results


def measure_cell(contest: dict[System, Rounds], cell: Cell, options: argparse.Namespace) -> dict[System, Results]:
    load = full_speed(cell, options)
    runs = take_turns(contest, load, options.rounds * options.runs)
    paced = take_turns(contest, replace(load, rate=options.rate, warmup_s=1, seconds=options.rate_seconds), 1)

    results = {}
    for system in contest:
        rounds = [combine(of_round, statistics.mean) for of_round in batched(runs[system], options.runs, strict=True)]
        results[system] = Results(rounds, paced[system][0])
    return results


def compare(parser: argparse.ArgumentParser, known: Mapping[str, System]) -> None:
    """Measures the systems that the command line names, and prints the tables."""
    options = parser.parse_args()
    if any(value <= 0 and value != parser.get_default(key) for key, value in vars(options).items() if type(value) is int):
        parser.error("counts, durations and sizes must be positive")

    chosen = [known[name] for name in options.systems]
    cells: dict[Cell, dict[System, Results]] = {}
    with Bench(out=options.out, with_tools=False, sync_ms=options.sync_ms) as bench, ExitStack() as stack:
        print(guarantee_table(system.guarantee for system in chosen), describe_disk(bench.work), sep="\n\n", flush=True)
        # An interruption does not take the finished cells with it.
        stack.callback(print_ratios, cells)
        stack.callback(print_results, cells, options.rate)
        programs = {start: stack.enter_context(closing(start(bench))) for start in {system.client for system in chosen}}
        clients = {system: programs[system.client] for system in chosen}
        if not options.at_once:
            bench.fill_page_cache()
            wait_for_quiet()

        warm_jvms: set[int] = set()
        for replicas in options.replicas:
            contest = start_systems(bench, clients, replicas, options, warm_jvms)
            print(f"The idle servers of all systems, with {replicas} of each, take {busy_cores(2):.2f} cores.", flush=True)
            for size in options.sizes:
                cells[Cell(replicas, size)] = measure_cell(contest, Cell(replicas, size), options)
            remove_servers(bench)

    if any(len(results) < len(clients) for results in cells.values()):
        sys.exit("some systems have failed; see above")
