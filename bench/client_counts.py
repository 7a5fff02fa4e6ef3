"""What a message costs the Rust client: the rows of bench/instructions that run bench/peer-clients/rust under callgrind."""

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import closing

from callgrind import Callgrind, Profile, calls, instructions
from common import Bench
from groups import FixedGroup, Setup
from peer_clients import LARGE_PULL_KEYS, Load, Program, build_rust_load
from replicas import Brokers, retention_keys

# The suffix of the rows that count allocations instead of instructions.
ALLOCATIONS = ", allocations"
ALLOCATOR = re.compile(r"(__rust_(alloc|alloc_zeroed|realloc)|^mi_(m|z|re)alloc(_aligned)?)$")
ROUNDS = 2
# No timer ends a batch or the round, so both are the same on a busy machine.
LOAD = Load(body_bytes=100, rate=0, warmup_s=0, seconds=3600, linger_ms=50_000, batch_bytes=128 << 10, messages_max=1 << 16)


def per_message(counts: Counter[str]) -> Profile:
    return {function: count / LOAD.messages_max for function, count in counts.items()}


def count_round(callgrind: Callgrind, program: Program, cluster: Brokers) -> Iterator[tuple[str, Profile]]:
    cluster.renew()
    with program.connected(cluster, LOAD):
        callgrind.take()
        for step in ["send", "receive"]:
            program.ask()
            if not (dump := callgrind.take()):
                raise SystemExit(f"callgrind wrote no counts; it needs a program with the symbol {callgrind.trigger}")
            row = f"Rust client {step}, {LOAD.body_bytes} B"
            yield row, per_message(instructions(dump))
            yield row + ALLOCATIONS, per_message(calls(dump, ALLOCATOR))


def client_rows(bench: Bench) -> Iterator[tuple[str, Profile]]:
    callgrind = Callgrind(bench, "client", counts_all_threads=True, trigger="rust_load::respond")
    with closing(Program(bench, [*callgrind.command, build_rust_load(), "--in-turn"])) as program:
        cluster = Brokers(FixedGroup(bench, "ours", 1, Setup(keys=retention_keys(128 << 20) + LARGE_PULL_KEYS)))
        rounds = [dict(count_round(callgrind, program, cluster)) for _ in range(ROUNDS)]
    for row in rounds[0]:
        yield row, min((one[row] for one in rounds), key=lambda profile: sum(profile.values()))
