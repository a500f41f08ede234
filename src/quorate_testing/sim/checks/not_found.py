"""The not-found check: a read reports "not found" only if enough replicas confirm it.

A read that finds no value has asked R replicas. If H replicas held a write when it was acknowledged, and R + H > N, one
of the R has it, so the reply's clock must cover it. This holds in every bucket, even where fallbacks help to find
values.

A wiped disk excuses nothing if H is at least the bucket's w, because the new disk is refilled before it counts towards
a quorum. Other losses are exempt: a machine that lost power may lack its last writes without knowing it.
"""

from bisect import bisect_left
from collections.abc import Callable

from quorate.dynamo.versions.record import Dot, VersionVector
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Ack, History, ReadEntry, Violation, WriteEntry, covers


def check_not_found(
    history: History,
    dots_of: Callable[[WriteEntry, VersionVector], list[Dot]],
    n: int,
    w: int,
    excused: Callable[[bytes, Dot, int], bool] = lambda key, dot, until_us: False,
) -> list[Violation]:
    """Check all reads that found no value. `w` is the bucket's write quorum.

    `dots_of(write, clock)` returns the dots that an acknowledgement covers. `excused(key, dot, until_us)` is true if
    the dot may have been collected by that time.
    """
    acks: dict[bytes, list[tuple[WriteEntry, Ack]]] = {}
    for write in history.writes:
        acks.setdefault(write.storage_key, []).extend((write, ack) for ack in write.acks if ack.write_replicas)
    wipes = set(history.wipes_us)
    losses = [time_us for time_us in history.losses_us if time_us not in wipes]
    violations = []
    for read in history.reads:
        if read.siblings or not read.r:
            continue
        damages = history.key_losses_us.get(read.storage_key, [])
        for write, ack in acks.get(read.storage_key, []):
            if ack.completed_us >= read.invoked_us or read.r + ack.write_replicas <= n:
                continue
            lost = [losses, damages] if ack.write_replicas >= w else [history.losses_us, damages]
            if any(between(times, ack.invoked_us, read.completed_us) for times in lost):
                continue
            dots = dots_of(write, ack.clock)
            if (
                len(dots) == 1
                and not covers(read.clock, dots[0])
                and not excused(read.storage_key, dots[0], read.completed_us)
            ):
                violations.append(_not_found_violation(read, write, ack, dots[0]))
    return violations


def between(times_us: list[int], first_us: int, last_us: int) -> bool:
    """True if any of the sorted `times_us` lies between `first_us` and `last_us`."""
    place = bisect_left(times_us, first_us)
    return place < len(times_us) and times_us[place] <= last_us


def _not_found_violation(read: ReadEntry, write: WriteEntry, ack: Ack, dot: Dot) -> Violation:
    return Violation(
        Check.NOT_FOUND,
        f"a read of {read.storage_key!r} with r={read.r}, from {read.invoked_us} to {read.completed_us} µs, found "
        f"nothing, and missed {dot} of write #{write.number}, which {ack.write_replicas} replicas held at "
        f"{ack.completed_us} µs",
    )
