"""Makes the tables of docs/reference/benchmarks.md from those that the benchmarks print.

Each function in `BLOCKS` fills the part of the page between `<!-- NAME -->` and `<!-- end -->`.
"""

import json
import math
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path

NOT_MEASURED = "Not measured for this build."
PEER_RATIO = "the better peer ÷ ours, CPU"
# The cells of a row, by the headings of their columns.
Row = dict[str, str]


@dataclass(frozen=True)
class Output:
    """What a section of bench/report has printed."""

    command: str = ""
    day: str = ""
    is_complete: bool = False
    text: str = ""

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


def commands(*outputs: Output) -> Iterator[str]:
    if ran := [f"`{one.command}`{'' if one.is_complete else ' (**did not finish**)'}" for one in outputs if one.command]:
        yield f"From {' and '.join(ran)}."


def recorded_counts(unit: str = "instructions") -> dict[str, float]:
    recorded = json.loads(Path(__file__).with_name("instructions.json").read_text())
    return {name: row[unit] for name, row in recorded.items() if unit in row}


def against_rocketmq(outputs: Outputs) -> Iterator[str]:
    broker, proxy = outputs["rocketmq"], outputs["grpc"]
    loads = [
        ("CPU per send, µs", "CPU µs a message", "32 × 1"),
        ("sends per second", "messages a second", "32 × 1"),
        ("latency of a send, p50 / p99 µs", "p50 / p99 µs", "32 × 1"),
        ("CPU per message pulled, µs", "CPU µs a message", "pull of 32, 8 × 4"),
    ]
    rows = [
        [title, row["ours"], row["Java"]] for title, kind, load in loads for row in broker.rows(kind) if row[kind] == load
    ]
    rows += [[f"CPU per {row['call']} over gRPC, µs", row["ours CPU µs"], row["Java CPU µs"]] for row in proxy.rows("call")]
    rows += [[row["broker"], row["ours"], row["Java"]] for row in broker.rows("broker") if not row["broker"].startswith("peak")]
    yield table(["", "RaptorMQ", "RocketMQ"], rows)
    yield from commands(broker, proxy)


def peer_cells(outputs: Outputs) -> dict[str, list[Row]]:
    cells = defaultdict(list)
    for row in outputs["peers"].rows("JIT"):
        cells[f"{row['replicas']}, {row['bytes']}"].append(row)
    return cells


def own_clients(outputs: Outputs) -> Iterator[str]:
    rows = []
    for title, systems in peer_cells(outputs).items():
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
        rows += [[title, row["system"].removesuffix(" client"), *cells] for row, *cells in zip(systems, *columns, strict=True)]
    headings = ["replicas, bytes", "system", "msg/s", "CPU µs: servers", "client", "other", "p50 ms", "p99 ms", "JIT %"]
    yield table(headings, rows, 2)
    if ranges := sorted(number(row["range of the rounds"]) for row in outputs["peers"].rows("JIT")):
        yield f"The rates of a row's rounds differ by {ranges[len(ranges) // 2]:.0f} % typically, and {ranges[-1]:.0f} % at most."
    yield from commands(outputs["peers"])


def mark_best(cells: list[str], cost: Callable[[str], float]) -> list[str]:
    return [f"**{cell}**" if cost(cell) == min(map(cost, cells)) else cell for cell in cells]


def three_replicas(outputs: Outputs) -> Iterator[str]:
    quorum = outputs["quorum"]
    results = quorum.rows("JIT")
    rows = [[row["load"], row["system"], row["CPU µs, all servers"], row["msg/s"], row["p50 / p99 µs"]] for row in results]
    yield table(["load", "system", "CPU µs", "msg/s", "p50 / p99 µs"], rows, 2)
    if compiling := [number(row["JIT"]) for row in results if row["system"] == "Kafka"]:
        yield f"Kafka's brokers still spent up to {max(compiling):.0f} % of their CPU time compiling."
    yield from commands(quorum)


def replica_ratios(outputs: Outputs) -> Iterator[str]:
    quorum = outputs["quorum"]
    runs = {(row["load"], row["system"]): row["the CPU ratio in each run"] for row in quorum.rows("spread of the runs")}
    rows = [
        [row["load"], row["system"].removeprefix("ours, "), row[PEER_RATIO], runs.get((row["load"], row["system"]), "–")]
        for row in quorum.rows(PEER_RATIO)
    ]
    yield table(["load", "mode", PEER_RATIO, "in each run"], rows, 2)


def rate_limits(outputs: Outputs) -> Iterator[str]:
    yield select(outputs["tenants"].rows("neighbor"), ["neighbor", "stored/s", "p99 µs", "p99 relative", "95 % interval"])
    yield from commands(outputs["tenants"])


def tiered_storage(outputs: Outputs) -> Iterator[str]:
    headings = ["sends per second", "CPU µs, off", "CPU µs, on", "added", "p99 µs, off", "p99 µs, on"]
    yield select(outputs["tiered"].rows("added"), headings, 0)
    yield from commands(outputs["tiered"])


def instructions(_: Outputs) -> Iterator[str]:
    counts = recorded_counts()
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
    secure = {name.removeprefix("secure "): f"{count:,}" for name, count in counts.items() if name.startswith("secure ")}
    rows = [[title, f"{counts[name]:,}", secure.get(name, "–")] for name, title in titles.items()]
    yield table(["instructions per message", "plain", "with TLS and credentials"], rows)


def memory(outputs: Outputs) -> Iterator[str]:
    clients, groups = outputs["idle-clients"], outputs["idle-groups"]
    rows = [[row["state"], f"{row['memory, MiB']} MiB"] for row in groups.rows("state") if not row["state"].endswith("gone")]
    rows += [[f"each of {row['idle clients']} idle gRPC clients", f"{row['KiB each']} KiB"] for row in clients.rows("KiB each")]
    yield table(["state", "memory"], rows)
    yield from commands(groups, clients)


def failover(outputs: Outputs) -> Iterator[str]:
    headings = ["group", "the master gets", "switches", "median", "longest"]
    yield select(outputs["failover"].rows("switches"), headings, 2)
    yield from commands(outputs["failover"])


def aim(title: str, values: Iterable[float], form: str, is_met: Callable[[float], bool]) -> list[str]:
    """The row of an aim that applies to each of some measured cases."""
    if not (cases := sorted(value for value in values if not math.isnan(value))):
        return [title, "–", "not measured"]
    missed = sum(not is_met(value) for value in cases)
    verdict = "met" if not missed else "**missed**" if missed == len(cases) else f"**missed in {missed} of {len(cases)} cases**"
    return [title, " to ".join(dict.fromkeys(form.format(value) for value in [cases[0], cases[-1]])), verdict]


def tenant_aim(outputs: Outputs) -> list[str]:
    """The confidence interval decides."""
    limited = [row for row in outputs["tenants"].rows("neighbor") if row["neighbor"] == "at ten times its limit"]
    ends = [number(end) for row in limited for end in row["95 % interval"].split(" to ")]
    title, result, verdict = aim("a limited neighbor at most doubles a tenant's p99", ends, "{:.2f}", lambda ratio: ratio <= 2)
    return [title, result, "**undecided**" if ends and ends[0] <= 2 < ends[1] else verdict]


def aims(outputs: Outputs) -> Iterator[str]:
    counts, ratios = recorded_counts(), outputs["quorum"].rows(PEER_RATIO)
    costs_us = ({row["system"]: number(row["CPU µs: servers"]) for row in rows} for rows in peer_cells(outputs).values())
    kafka = [cell.get("ours, Rust client", math.nan) / cell.get("Kafka", math.nan) for cell in costs_us]
    peers = [number(row[PEER_RATIO]) for row in ratios]
    spreads = [number(row["spread of the runs"]) for row in outputs["quorum"].rows("spread of the runs")]
    baseline = [number(row["ours ÷ baseline, msg/s"]) for row in ratios if row["load"] == "32 × 1, fsync"]
    uploads = [number(row["added"]) for row in outputs["tiered"].rows("added")]
    groups = [number(row["memory, MiB"]) for row in outputs["idle-groups"].rows("state") if "queues, waiting" in row["state"]]
    clients = [number(row["KiB each"]) for row in outputs["idle-clients"].rows("KiB each")]
    send, receive = counts["gRPC send, official metadata"], counts["gRPC receive and ack, official metadata"]
    late = counts["gRPC send, after 256 connections"] / send
    rows = [
        aim("our servers' CPU ÷ Kafka's, with batching, is below 1", kafka, "{:.2f}", lambda ratio: ratio < 1),
        aim("three replicas take six times less CPU than the better peer", peers, "{:.1f}", lambda ratio: ratio >= 6),
        aim("that ratio repeats within a fifth", spreads, "{:.0f} %", lambda percent: percent <= 20),
        aim("1.5 times the baseline's rate at 32 × 1 with fsync", baseline, "{:.2f}", lambda ratio: ratio >= 1.5),
        tenant_aim(outputs),
        aim("uploads add at most 15 % CPU", uploads, "{:.0f} %", lambda percent: percent <= 15),
        aim("45,000 instructions per gRPC send", [send], "{:,}", lambda count: count <= 45_000),
        aim("49,000 per gRPC receive and ack", [receive], "{:,}", lambda count: count <= 49_000),
        aim("the 257th gRPC connection costs what the first does", [late], "{:.2f} times", lambda ratio: ratio <= 1.03),
        aim("an idle gRPC client takes 32 KiB", clients, "{:.1f} KiB", lambda kib: kib <= 32),
        aim("2,000 waiting pop groups take 9 MiB", groups, "{:.1f} MiB", lambda mib: mib <= 9),
    ]
    yield table(["aim", "result", "verdict"], rows, 3)


BLOCKS = [
    against_rocketmq,
    own_clients,
    three_replicas,
    replica_ratios,
    rate_limits,
    tiered_storage,
    instructions,
    memory,
    failover,
    aims,
]


def render(page: str, build: str, outputs: Outputs) -> str:
    """The page with new tables, and with `build` as the description of what was measured."""
    blocks = {block.__name__: "\n\n".join(block(defaultdict(Output, outputs))) for block in BLOCKS}
    for name, text in (blocks | {"build": build}).items():
        before, start, rest = page.partition(f"<!-- {name} -->\n")
        _, end, after = rest.partition("<!-- end -->\n")
        if not end:
            raise SystemExit(f"the page has no markers for the block {name}")
        page = f"{before}{start}{text}\n\n{end}{after}"
    return page
