"""The stale-read check for buckets whose n, r and w change: a read must see every earlier acknowledged write.

Every request uses the bucket's current r or w, and R+W>N holds at all times. So a strict read overlaps every strict
write, whatever changed in between. Writes are exempt if they were garbage-collected, or if a fault was allowed to
destroy them. A wiped disk excuses nothing, because it must be refilled before it counts towards a quorum.
"""

from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Ack, History, ReadEntry, Violation, WriteEntry, covers
from quorate_testing.sim.checks.not_found import between
from quorate_testing.sim.observers.observer import Observer
from quorate_testing.sim.observers.tombstones import CollectedTombstones


def check_changing_buckets(history: History, observer: Observer, tombstones: CollectedTombstones) -> list[Violation]:
    """Return the stale reads among requests that used their bucket's r and w."""
    acks: dict[bytes, list[tuple[WriteEntry, Ack]]] = {}
    for write in history.writes:
        if write.strict and not write.w:
            acks.setdefault(write.storage_key, []).extend((write, ack) for ack in write.acks)
    wipes = set(history.wipes_us)
    losses = [time_us for time_us in history.losses_us if time_us not in wipes]
    violations = []
    for read in history.reads:
        if read.r or not read.strict:
            continue
        damages = history.key_losses_us.get(read.storage_key, [])
        for write, ack in acks.get(read.storage_key, []):
            if ack.completed_us >= read.invoked_us:
                continue
            if any(between(times, ack.invoked_us, read.completed_us) for times in (losses, damages)):
                continue
            dots = observer.acked_dots(write, ack.clock)
            known = len(dots) != 1 or covers(read.clock, dots[0])
            if not known and not tombstones.excuses(read.storage_key, dots[0], read.completed_us):
                violations.append(_stale_read_violation(read, write, ack))
    return violations


def _stale_read_violation(read: ReadEntry, write: WriteEntry, ack: Ack) -> Violation:
    return Violation(
        Check.STALE_READ,
        f"a read of {read.storage_key!r} with the bucket's r, from {read.invoked_us} to {read.completed_us} µs, "
        f"missed write #{write.number}, acknowledged at {ack.completed_us} µs with the bucket's w",
    )
