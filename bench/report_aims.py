"""Makes the table of bench/aims.md from the outputs of bench/report and from the recorded counts."""

import math
from collections.abc import Callable, Iterable, Iterator

from report_page import (
    CONTROL_RATIO,
    PEER_RATIO,
    ROCKETMQ_RATIO,
    SECURITY_COST,
    Output,
    Outputs,
    Row,
    fill,
    number,
    peer_cells,
    recorded_counts,
    table,
)

RUST, BATCH_QUEUE, JAVA = "ours, Rust client", "ours, Rust client, BatchCQ", "ours, Java client"
# The title, the result and the verdict.
Aim = list[str]


def aim(title: str, values: Iterable[float], form: str, is_met: Callable[[float], bool]) -> Aim:
    """An aim that applies to each of some measured cases."""
    if not (cases := sorted(value for value in values if not math.isnan(value))):
        return [title, "–", "not measured"]
    missed = sum(not is_met(value) for value in cases)
    verdict = "met" if not missed else "**missed**" if missed == len(cases) else f"**missed in {missed} of {len(cases)} cases**"
    return [title, " to ".join(dict.fromkeys(form.format(value) for value in [cases[0], cases[-1]])), verdict]


def at_most(title: str, values: Iterable[float], limit: float, form: str = "{:.2f}") -> Aim:
    return aim(title, values, form, lambda value: value <= limit)


def at_least(title: str, values: Iterable[float], limit: float, form: str = "{:.2f}") -> Aim:
    return aim(title, values, form, lambda value: value >= limit)


def column(output: Output, heading: str) -> list[float]:
    return [number(row[heading]) for row in output.rows(heading)]


def rate(row: Row) -> float:
    return number(row["msg/s"])


def servers_us(row: Row) -> float:
    return number(row["CPU µs: servers"])


def p99_ms(row: Row) -> float:
    return next(number(cell.split(" / ")[1]) for heading, cell in row.items() if "p99" in heading)


def peer_aims(peers: Output) -> Iterator[Aim]:
    def ratios(value: Callable[[Row], float], ours: str, other: str, *sizes: str) -> Iterator[float]:
        for rows in peer_cells(peers).values():
            values = {row["system"]: value(row) for row in rows if row["bytes"] in sizes}
            yield values.get(ours, math.nan) / values.get(other, math.nan)

    for size, rate_min, cpu_max in [("1,024", 1.25, 0.6), ("100", 0.7, 1.0)]:
        yield at_least(f"{rate_min} times Kafka's throughput at {size} bytes", ratios(rate, RUST, "Kafka", size), rate_min)
        yield at_most(f"{cpu_max} times its servers' CPU at {size} bytes", ratios(servers_us, RUST, "Kafka", size), cpu_max)
    yield at_least("Kafka's throughput at 100 bytes on a `BatchCQ` topic", ratios(rate, BATCH_QUEUE, "Kafka", "100"), 1)
    tails = ratios(p99_ms, RUST, JAVA, "100", "1,024")
    yield at_most("the Rust client's p99 is at most a fifth above the Java client's", tails, 1.2)
    yield at_most("the rounds of `bench/peers` repeat within a fifth", column(peers, "range of the rounds"), 20, "{:.0f} %")


def quorum_aims(quorum: Output) -> Iterator[Aim]:
    yield at_least("three replicas take six times less CPU than the better peer", column(quorum, PEER_RATIO), 6, "{:.1f}")
    yield at_most("that ratio repeats within a fifth", column(quorum, "spread of the runs"), 20, "{:.0f} %")
    rates = [number(row["ours ÷ baseline, msg/s"]) for row in quorum.rows(PEER_RATIO) if row["load"] == "32 × 1, fsync"]
    yield at_least("1.5 times the baseline's rate at 32 × 1 with fsync", rates, 1.5)


def production_aims(sends: Output) -> Iterator[Aim]:
    yield at_most("TLS and access control add at most half to the CPU per send", column(sends, SECURITY_COST), 50, "{:.0f} %")
    yield at_least("with them, a send takes six times less CPU than at RocketMQ", column(sends, ROCKETMQ_RATIO), 6, "{:.1f}")


def tenant_aims(tenants: Output) -> Iterator[Aim]:
    """The confidence interval decides."""
    ends = [number(end) for row in tenants.rows(CONTROL_RATIO) for end in row["95 % interval"].split(" to ")]
    title, result, verdict = at_most("a limited neighbor at most doubles a tenant's p99, against one at another broker", ends, 2)
    yield [title, result, "**undecided**" if ends and ends[0] <= 2 < ends[1] else verdict]


def upload_aims(tiered: Output) -> Iterator[Aim]:
    yield at_most("uploads add at most 15 % CPU", column(tiered, "added"), 15, "{:.0f} %")


def idle_client_aims(clients: Output) -> Iterator[Aim]:
    yield at_most("an idle gRPC client takes 32 KiB", column(clients, "KiB each"), 32, "{:.1f} KiB")


def idle_group_aims(groups: Output) -> Iterator[Aim]:
    sizes = [number(row["memory, MiB"]) for row in groups.rows("state") if "queues, waiting" in row["state"]]
    yield at_most("2,000 waiting pop groups take 9 MiB", sizes, 9, "{:.1f} MiB")


def standby_aims(link: Output) -> Iterator[Aim]:
    rows = [row for row in link.rows("follower") if row["follower"] == "standby"]
    rates = column(link, "an empty standby copies, MB/s")
    yield at_least("a standby copies 100 MB/s behind a round trip of 100 ms", rates, 100, "{:.0f} MB/s")

    # A source that has stored less than the load proves nothing about the lag.
    lags_ms = [number(row["longest lag, ms"]) for row in rows if number(row["stored, MB/s"]) >= 100]
    yield at_most("at that rate, it lags by under a second", lags_ms, 1000, "{:,.0f} ms")
    yield at_most("it costs its source no more CPU than a slave", [number(row["÷ the slave's"]) for row in rows], 1)
    yield at_most("a switch to it pauses sends for under 5 s", column(link, "longest pause, ms"), 5000, "{:,.0f} ms")


def instruction_aims() -> Iterator[Aim]:
    counts = recorded_counts()
    for what, row, limit in [
        ("send in the Rust client", "Rust client send, 100 B", 2_000),
        ("message received in the Rust client", "Rust client receive, 100 B", 1_200),
        ("gRPC send", "gRPC send, official metadata", 45_000),
        ("gRPC receive and ack", "gRPC receive and ack, official metadata", 49_000),
    ]:
        yield at_most(f"{limit:,} instructions per {what}", [counts[row]], limit, "{:,}")
    late = counts["gRPC send, after 256 connections"] / counts["gRPC send, official metadata"]
    yield at_most("the 257th gRPC connection costs what the first does", [late], 1.03, "{:.2f} times")


AIMS: dict[str, Callable[[Output], Iterator[Aim]]] = {
    "peers": peer_aims,
    "quorum": quorum_aims,
    "production": production_aims,
    "tenants": tenant_aims,
    "tiered": upload_aims,
    "idle-clients": idle_client_aims,
    "idle-groups": idle_group_aims,
    "standby": standby_aims,
}


def render_aims(page: str, outputs: Outputs) -> str:
    """An aim whose section has no output keeps its row."""
    published = {row["aim"]: list(row.values()) for row in Output(text=page).rows("aim")}
    rows = []
    for section, aims in AIMS.items():
        if output := outputs.get(section):
            build = output.build.removeprefix("raptormq ") + ("" if output.is_complete else ", **did not finish**")
            rows += [[*one, build] for one in aims(output)]
        else:
            rows += [published.get(one[0], [*one, "–"]) for one in aims(Output())]
    rows += [[*one, "[recorded](instructions.json)"] for one in instruction_aims()]
    return fill(page, "aims", table(["aim", "result", "verdict", "build"], rows, 4))
