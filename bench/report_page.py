"""Makes the tables of docs/reference/benchmarks.md from those that the benchmarks print.

Each function in `BLOCKS` fills the part of the page between `<!-- NAME -->` and `<!-- end -->`, from the outputs of its sections.
"""

import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter

from guarantees import guarantee_table

NOT_MEASURED = "Not measured for this build."
PEER_RATIO = "the better peer ÷ ours, CPU"
SECURITY_COST = "security adds"
ROCKETMQ_RATIO = "RocketMQ ÷ ours"
CONTROL_RATIO = "p99 ÷ the control's"
LINEAR_RATIO = "÷ linear"
THROUGHPUT_RATIO = "RaptorMQ ÷ RocketMQ"
UNORDERED_RATIO = "ordered ÷ unordered"
STUCK_RATIO = "with ÷ without"
FAN_OUT_RATIO = "pops ÷ pulls"
SEND_RATE = "messages a second"
# The cells of a row, by the headings of their columns.
Row = dict[str, str]


@dataclass(frozen=True)
class Output:
    """What a section of bench/report has printed."""

    command: str = ""
    day: str = ""
    is_complete: bool = False
    text: str = ""
    build: str = ""
    machine: str = ""

    def rows(self, heading: str) -> list[Row]:
        """The rows of the Markdown table that has a column with this heading, or none."""
        for lines in re.findall(r"(?:^\|.*\|\n)+", self.text, re.MULTILINE):
            headings, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines.splitlines())
            if heading in headings:
                return [dict(zip(headings, row, strict=True)) for row in rows[1:]]
        return []


Outputs = Mapping[str, Output]


def number(cell: str) -> float:
    """The first number in a cell, or NaN."""
    found = re.search(r"-?\d[\d,]*(\.\d+)?", cell)
    return float(found[0].replace(",", "")) if found else math.nan


def table(headings: Sequence[str], rows: Iterable[Sequence[str]], labels: int = 1) -> str:
    """The first `labels` columns are text, and the others numbers. A first cell that repeats the one above is left empty."""
    lines = [
        f"| {' | '.join(['' if position else first, *rest])} |".replace("|  |", "| |")
        for first, group in groupby(rows, key=lambda row: row[0])
        for position, (_, *rest) in enumerate(group)
    ]
    rule = "|" + "---|" * labels + "--:|" * (len(headings) - labels)
    return "\n".join([f"| {' | '.join(headings)} |", rule, *lines]) if lines else NOT_MEASURED


def select(rows: list[Row], headings: Sequence[str], labels: int = 1) -> str:
    return table(headings, ([row[heading] for heading in headings] for row in rows), labels)


def source(*outputs: Output) -> str:
    """Says what a table has measured. Outputs of one results directory have the same build and machine."""
    commands = " and ".join(f"`{one.command}`{'' if one.is_complete else ' (**did not finish**)'}" for one in outputs)
    days = " and ".join(sorted({one.day for one in outputs}))
    disk = re.findall(r"^(?:A sync of the disk|The idle servers).*", outputs[0].text, re.MULTILINE)
    return "\n".join([f"From {commands}.", f"Measured on {days} with `{outputs[0].build}` on {outputs[0].machine}.", *disk])


def counts_per_message(counted: Output, unit: str = "instructions") -> dict[str, str]:
    """What bench/instructions has printed for each of its rows."""
    return dict(re.findall(rf"^(.+): ([\d,.]+) {unit} per message", counted.text, re.MULTILINE))


def guarantees() -> Iterator[str]:
    yield guarantee_table()


def against_rocketmq(broker: Output, proxy: Output) -> Iterator[str]:
    loads = [
        ("CPU per send, µs", "CPU µs a message", "32 × 1"),
        ("sends per second", SEND_RATE, "32 × 1"),
        ("sends per second at 1 × 1", SEND_RATE, "1 × 1"),
        ("sends per second at 32 × 32", SEND_RATE, "32 × 32"),
        ("latency of a send, p50 / p99 µs", "p50 / p99 µs", "32 × 1"),
        ("CPU per message pulled, µs", "CPU µs a message", "pull of 32, 8 × 4"),
    ]
    results = itemgetter("ours", "ours, ASYNC_FLUSH", "Java")
    rows = [[title, *results(row)] for title, kind, load in loads for row in broker.rows(kind) if row[kind] == load]
    rows += [[f"CPU per {row['call']} over gRPC, µs", "–", row["ours CPU µs"], row["Java CPU µs"]] for row in proxy.rows("call")]
    rows += [[row["broker"], *results(row)] for row in broker.rows("broker") if not row["broker"].startswith("peak")]
    yield table(["", "RaptorMQ", "with `ASYNC_FLUSH`", "RocketMQ"], rows)
    yield source(broker, proxy)


def production(sends: Output) -> Iterator[str]:
    for heading, labels in [("JIT", 2), (SECURITY_COST, 1)]:
        if rows := sends.rows(heading):
            yield select(rows, list(rows[0]), labels)
    yield source(sends)


def peer_cells(peers: Output) -> dict[str, list[Row]]:
    cells = defaultdict(list)
    for row in peers.rows("JIT"):
        cells[f"{row['replicas']}, {row['bytes']}"].append(row)
    return cells


def own_clients(peers: Output) -> Iterator[str]:
    rows = []
    for title, systems in peer_cells(peers).items():
        paced = next(heading for heading in systems[0] if "p99" in heading)
        columns = [
            mark_best([row["msg/s"] for row in systems], lambda cell: -number(cell)),
            mark_best([row["CPU µs: servers"] for row in systems], number),
            mark_best([row["client"] for row in systems], number),
            [row["other"] for row in systems],
            mark_best([row[paced].split(" / ")[0] for row in systems], number),
            mark_best([row[paced].split(" / ")[1] for row in systems], number),
            [row["JIT"].removesuffix(" %") for row in systems],
        ]
        rows += [[title, row["system"].replace(" client", ""), *cells] for row, *cells in zip(systems, *columns, strict=True)]
    headings = ["replicas, bytes", "system", "msg/s", "CPU µs: servers", "client", "other", "p50 ms", "p99 ms", "JIT %"]
    yield table(headings, rows, 2)
    if ranges := sorted(number(row["range of the rounds"]) for row in peers.rows("JIT")):
        yield f"The rates of a row's rounds differ by {ranges[len(ranges) // 2]:.0f} % typically, and {ranges[-1]:.0f} % at most."
    yield source(peers)


def mark_best(cells: list[str], cost: Callable[[str], float]) -> list[str]:
    return [f"**{cell}**" if cost(cell) == min(map(cost, cells)) else cell for cell in cells]


def three_replicas(quorum: Output) -> Iterator[str]:
    results = quorum.rows("JIT")
    rows = [[row["load"], row["system"], row["CPU µs, all servers"], row["msg/s"], row["p50 / p99 µs"]] for row in results]
    yield table(["load", "system", "CPU µs", "msg/s", "p50 / p99 µs"], rows, 2)
    if compiling := [number(row["JIT"]) for row in results if row["system"] == "Kafka"]:
        yield f"Kafka's brokers still spent up to {max(compiling):.0f} % of their CPU time compiling."
    yield source(quorum)


def replica_ratios(quorum: Output) -> Iterator[str]:
    runs = {(row["load"], row["system"]): row["the CPU ratio in each run"] for row in quorum.rows("spread of the runs")}
    rows = [
        [row["load"], row["system"].removeprefix("ours, "), row[PEER_RATIO], runs.get((row["load"], row["system"]), "–")]
        for row in quorum.rows(PEER_RATIO)
    ]
    yield table(["load", "mode", PEER_RATIO, "in each run"], rows, 2)


def rate_limits(tenants: Output) -> Iterator[str]:
    yield select(tenants.rows("neighbor"), ["neighbor", "stored/s", "p99 µs", "p99 relative", "95 % interval"])
    for row in tenants.rows(CONTROL_RATIO):
        yield (
            f"Beside a neighbor {row['limited neighbor']}, the tenant's p99 is **{row[CONTROL_RATIO]} times that of the control**"
            f" (95 % interval: {row['95 % interval']})."
        )
    yield source(tenants)


def tiered_storage(tiered: Output) -> Iterator[str]:
    headings = ["sends per second", "CPU µs, off", "CPU µs, on", "added", "p99 µs, off", "p99 µs, on"]
    yield select(tiered.rows("added"), headings, 0)
    yield source(tiered)


def instructions(counted: Output) -> Iterator[str]:
    counts = counts_per_message(counted)
    titles = {
        "send 1 × 1, JSON": "send, 1 × 1",
        "send 32 × 1, JSON": "send, 32 × 1",
        "send 32 × 32, JSON": "send, 32 × 32",
        "batch of 128, 100 B": "batch of 128, 100 B",
        "pull of 32, 8 × 1": "pull of 32",
        "held pull and its send": "long poll and its send",
        "ack, 8 × 32": "ack",
        "copy at a slave": "copy at a slave",
        "gRPC send, official metadata": "gRPC send",
        "gRPC receive and ack, official metadata": "gRPC receive and ack",
    }
    rows = [[title, counts[name], counts.get(f"secure {name}", "–")] for name, title in titles.items() if name in counts]
    yield table(["instructions per message", "plain", "with TLS and credentials"], rows)

    allocations = counts_per_message(counted, "allocations")
    rows = [[name, counts[name], f"{number(count):.1f}"] for name, count in allocations.items()]
    yield table(["per message, in batches", "instructions", "allocations"], rows)
    yield source(counted)


def memory(groups: Output, clients: Output) -> Iterator[str]:
    rows = [[row["state"], f"{row['memory, MiB']} MiB"] for row in groups.rows("state") if not row["state"].endswith("gone")]
    rows += [[f"each of {row['idle clients']} idle gRPC clients", f"{row['KiB each']} KiB"] for row in clients.rows("KiB each")]
    yield table(["state", "memory"], rows)
    yield source(groups, clients)


def failover(switches: Output) -> Iterator[str]:
    headings = ["group", "the master gets", "switches", "median", "longest"]
    yield select(switches.rows("switches"), headings, 2)
    yield source(switches)


def client_pauses(changes: Output) -> Iterator[str]:
    rows = changes.rows("change")
    yield select(rows, list(rows[0]), 2) if rows else NOT_MEASURED
    yield source(changes)


def ordered(consumption: Output) -> Iterator[str]:
    for heading, labels in [(LINEAR_RATIO, 0), (UNORDERED_RATIO, 1), (STUCK_RATIO, 0)]:
        if rows := consumption.rows(heading):
            yield select(rows, list(rows[0]), labels)
    yield source(consumption)


def fan_out(costs: Output) -> Iterator[str]:
    yield select(costs.rows(FAN_OUT_RATIO), ["groups", "filter", "CPU µs with pops", "with pulls", FAN_OUT_RATIO], 2)
    yield source(costs)


def standby(link: Output) -> Iterator[str]:
    for heading, labels in [("follower", 1), ("round trip, ms", 0), ("mode", 1)]:
        if rows := link.rows(heading):
            yield select(rows, list(rows[0]), labels)
    yield source(link)


BLOCKS: dict[str, tuple[Callable[..., Iterator[str]], list[str]]] = {
    "guarantees": (guarantees, []),
    "against_rocketmq": (against_rocketmq, ["rocketmq", "grpc"]),
    "production": (production, ["production"]),
    "java_client": (own_clients, ["java-client"]),
    "own_clients": (own_clients, ["peers"]),
    "work_queue": (own_clients, ["work-queue"]),
    "pop_remoting": (own_clients, ["pop-remoting"]),
    "pop_grpc": (own_clients, ["pop-grpc"]),
    "slow_log": (own_clients, ["slow-peers"]),
    "slow_work_queue": (own_clients, ["slow-work-queue"]),
    "three_replicas": (three_replicas, ["quorum"]),
    "replica_ratios": (replica_ratios, ["quorum"]),
    "ordered": (ordered, ["ordered"]),
    "fan_out": (fan_out, ["fan-out"]),
    "rate_limits": (rate_limits, ["tenants"]),
    "tiered_storage": (tiered_storage, ["tiered"]),
    "instructions": (instructions, ["instructions"]),
    "memory": (memory, ["idle-groups", "idle-clients"]),
    "failover": (failover, ["failover"]),
    "client_pauses": (client_pauses, ["client-pauses"]),
    "standby": (standby, ["standby"]),
}


def fill(page: str, name: str, text: str) -> str:
    before, start, rest = page.partition(f"<!-- {name} -->\n")
    _, end, after = rest.partition("<!-- end -->\n")
    if not end:
        raise SystemExit(f"the page has no markers for the block {name}")
    return f"{before}{start}{text}\n\n{end}{after}"


def render_tables(page: str, outputs: Outputs) -> str:
    """Rewrites the blocks whose sections all have an output."""
    for name, (block, sections) in BLOCKS.items():
        if missing := [section for section in sections if section not in outputs]:
            print(f"{name} stays as it is: no result of {' or '.join(missing)}")
        else:
            page = fill(page, name, "\n\n".join(block(*(outputs[section] for section in sections))))
    return page
