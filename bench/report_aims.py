"""Makes the table of bench/aims.md from the outputs of bench/report and the page of bench/scale."""

import math
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from report_page import (
    CONTROL_RATIO,
    FAN_OUT_RATIO,
    LINEAR_RATIO,
    ROCKETMQ_RATIO,
    SECURITY_COST,
    SEND_RATE,
    STUCK_RATIO,
    THROUGHPUT_RATIO,
    UNORDERED_RATIO,
    Output,
    Outputs,
    Row,
    counts_per_message,
    fill,
    number,
    peer_cells,
    table,
)

DURABLE_RUST = "ours, Rust client, SYNC_FLUSH"
RUST = "ours, Rust client, ASYNC_FLUSH"
BATCH_QUEUE = "ours, Rust client, BatchCQ, ASYNC_FLUSH"
SCALE_PAGE = Path(__file__).parents[1] / "docs/reference/scale.md"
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


def rocketmq_aims(sends: Output) -> Iterator[Aim]:
    for load, rate_min in [("1 × 1", 1.5), ("32 × 1", 3), ("32 × 32", 10)]:
        ratios = [number(row["ours"]) / number(row["Java"]) for row in sends.rows(SEND_RATE) if row[SEND_RATE] == load]
        yield at_least(f"`SYNC_FLUSH`, {load}: {rate_min} times the sends of RocketMQ's default", ratios, rate_min)


def peer_aims(peers: Output) -> Iterator[Aim]:
    cells = peer_cells(peers)

    def ratio(ours: str, size: str, replicas: int = 3) -> list[float]:
        """Ours ÷ Kafka in one cell."""
        rates = {row["system"]: rate(row) for row in cells.get(f"{replicas}, {size}", [])}
        return [rates.get(ours, math.nan) / rates.get("Kafka", math.nan)]

    for flush, ours, size, rate_min in [
        ("SYNC_FLUSH", DURABLE_RUST, "1,024", 1.5),
        ("SYNC_FLUSH", DURABLE_RUST, "100", 0.8),
        ("ASYNC_FLUSH", RUST, "1,024", 2),
        ("ASYNC_FLUSH", RUST, "100", 0.9),
    ]:
        title = f"`{flush}`, three replicas, {size} bytes: {rate_min} times Kafka's throughput"
        yield at_least(title, ratio(ours, size), rate_min)

    for size, rate_min in [("1,024", 1.5), ("100", 1.1)]:
        title = f"three replicas, {size} bytes: {rate_min} times Kafka's throughput on a `BatchCQ` topic"
        yield at_least(title, ratio(BATCH_QUEUE, size), rate_min)

    yield at_least("Kafka's throughput at 100 bytes on a `BatchCQ` topic", ratio(BATCH_QUEUE, "100", replicas=1), 1)


def work_queue_aims(queues: Output) -> Iterator[Aim]:
    """The faster of Kafka's two settings counts, so both must have been measured."""
    for size, rate_min in [("1,024", 2.5), ("100", 2)]:
        rates = {row["system"]: rate(row) for row in peer_cells(queues).get(f"3, {size}", [])}
        shared = [rates.get(system) for system in ["Kafka", "Kafka, raised limits"]]
        ratios = [rates.get(DURABLE_RUST, math.nan) / max(filter(None, shared))] if all(shared) else []
        title = f"`SYNC_FLUSH`, three replicas, {size} bytes: pop has {rate_min} times the throughput of a share group"
        yield at_least(title, ratios, rate_min)


def fan_out_aims(costs: Output) -> Iterator[Aim]:
    rows = {row["filter"]: row for row in costs.rows(FAN_OUT_RATIO) if row["groups"] == "1,000"}
    tags_us = number(rows.get("TAG", {}).get("CPU µs with pops", ""))
    yield at_most("a message for one of 1,000 pop groups with a tag each takes 300 µs of CPU", [tags_us], 300, "{:,.0f} µs")
    sql_ratio = number(rows.get("SQL92", {}).get(FAN_OUT_RATIO, ""))
    yield at_most("with SQL92, it takes no more than with pulls", [sql_ratio], 1)


def production_aims(sends: Output) -> Iterator[Aim]:
    yield at_most("TLS and access control add at most half to the CPU per send", column(sends, SECURITY_COST), 50, "{:.0f} %")
    yield at_least("with them, a send takes six times less CPU than at RocketMQ", column(sends, ROCKETMQ_RATIO), 6, "{:.1f}")


def ordered_aims(ordered: Output) -> Iterator[Aim]:
    yield at_least("ordered consumption is within a fifth of linear, from 1 to 64 consumers", column(ordered, LINEAR_RATIO), 0.8)

    ratios = [number(row[THROUGHPUT_RATIO]) for row in ordered.rows(THROUGHPUT_RATIO) if row["consumers"] == "64"]
    yield at_least("with 64 consumers, it has twenty times RocketMQ's throughput", ratios, 20, "{:.1f}")

    costs = [number(row[UNORDERED_RATIO]) for row in ordered.rows(UNORDERED_RATIO) if row["broker"] == "RaptorMQ"]
    yield at_most("it takes at most twice the broker CPU of an unordered pop", costs, 2)
    yield at_least("behind a million messages of a stuck key, others keep half their rate", column(ordered, STUCK_RATIO), 0.5)


def tenant_aims(tenants: Output) -> Iterator[Aim]:
    """The confidence interval decides."""
    ends = [number(end) for row in tenants.rows(CONTROL_RATIO) for end in row["95 % interval"].split(" to ")]
    title, result, verdict = at_most("a limited neighbor at most doubles a tenant's p99, against one at another broker", ends, 2)
    yield [title, result, "**undecided**" if ends and ends[0] <= 2 < ends[1] else verdict]


def upload_aims(tiered: Output) -> Iterator[Aim]:
    yield at_most("uploads add at most 15 % CPU", column(tiered, "added"), 15, "{:.0f} %")


def standby_aims(link: Output) -> Iterator[Aim]:
    rows = [row for row in link.rows("follower") if row["follower"] == "standby"]
    rates = column(link, "an empty standby copies, MB/s")
    yield at_least("a standby copies 100 MB/s behind a round trip of 100 ms", rates, 100, "{:.0f} MB/s")

    # A source that has stored less than the load proves nothing about the lag.
    lags_ms = [number(row["longest lag, ms"]) for row in rows if number(row["stored, MB/s"]) >= 100]
    yield at_most("at that rate, it lags by under a second", lags_ms, 1000, "{:,.0f} ms")
    yield at_most("it costs its source no more CPU than a slave", [number(row["÷ the slave's"]) for row in rows], 1)
    yield at_most("a switch to it pauses sends for under 5 s", column(link, "longest pause, ms"), 5000, "{:,.0f} ms")


def scale_aims() -> Iterator[Aim]:
    """A cell of the page has the large size's value, and the value for a tenth of the state in parentheses."""
    steps = {row["large (1/10)"]: row for row in Output(text=SCALE_PAGE.read_text()).rows("large (1/10)")}

    def growth(step: str) -> float:
        large, tenth = steps[step]["CPU, s"].removesuffix(")").split(" (")
        return number(large) / number(tenth)

    def longest_send_ms(step: str) -> float:
        return number(steps[step]["longest send, ms"].partition(" (")[0])

    for work, step in [
        ("to pull all messages", "pulling all messages"),
        ("for timer messages", "delivering all timer messages and open pops"),
        ("to upload", "a start with a new bucket, and the upload"),
    ]:
        yield at_most(f"ten times the state takes at most 11 times the CPU {work}", [growth(step)], 11, "{:.1f}")

    restart_ms = longest_send_ms("a start after a kill under load")
    yield at_most("a large broker accepts sends within 3 s of a start after a kill", [restart_ms], 3000, "{:,.0f} ms")

    # Snapshots are written while the two last steps store messages.
    waiting = ("a new slave", "changes", "pulling all messages", "delivering all timer messages")
    waits_ms = [longest_send_ms(step) for step in steps if step.startswith(waiting)]
    yield at_most("its sends wait at most 100 ms for a snapshot, a change or a new slave", waits_ms, 100, "{:,.0f} ms")


def instruction_aims(counted: Output) -> Iterator[Aim]:
    count = number(counts_per_message(counted).get("Rust client receive, 100 B", ""))
    yield at_most("1,200 instructions per message received in the Rust client", [count], 1_200, "{:,.0f}")


AIMS: dict[str, Callable[[Output], Iterator[Aim]]] = {
    "rocketmq": rocketmq_aims,
    "peers": peer_aims,
    "work-queue": work_queue_aims,
    "fan-out": fan_out_aims,
    "production": production_aims,
    "ordered": ordered_aims,
    "tenants": tenant_aims,
    "tiered": upload_aims,
    "standby": standby_aims,
    "instructions": instruction_aims,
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
    rows += [[*one, "[published](../docs/reference/scale.md)"] for one in scale_aims()]
    return fill(page, "aims", table(["aim", "result", "verdict", "build"], rows, 4))
