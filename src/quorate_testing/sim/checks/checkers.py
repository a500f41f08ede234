"""The core checks. Each takes a history, the dots of its writes and the final records, and returns violations.

- lost-write: No acknowledged write is lost. Either one of its acknowledged dots survives, or the context of a write
  that may have succeeded covers it, or, with last-write-wins, a later event beat it. The final clock always covers it.
- resurrection: Nothing that an acknowledged write replaced reappears. No read returns a value together with knowledge
  of the write that replaced it, or a value that had expired on every clock. (`observers/tombstones.py` checks this for
  keys whose tombstones were collected.)
- convergence: After healing, all replicas of a key hold the same bytes, and no other node holds the key.
- stale-read: If R+W>N, a strict read sees every strict write that was acknowledged before it began. Sloppy reads and
  writes are exempt (SOSP 2007, §4.6).
- listing: A listing of a strict bucket has every key that was put and not deleted. It has no key that was certainly
  deleted, expired or never written.
- failed-write: A write that was reported as not done never appears on a disk or in a reply. Every returned value was
  written to that key under that dot.

Garbage-collected siblings count as surviving for lost-write (`CollectedTombstones.with_collected`), and are exempt from
stale-read.
"""

import math
from collections import Counter
from collections.abc import Mapping, Sequence

from quorate.base.keyspace import split_storage_key
from quorate.base.limits import CLOCK_SKEW_MAX_MS, ENDED_MAX, READ_OPERATIONS_MIN, REQUEST_TIMEOUT_MAX_MS
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import TOMBSTONE, Dot, Record, Sibling, VersionVector
from quorate.dynamo.versions.version_vectors import end_of_block, join
from quorate.values.versions.algebra import live_siblings
from quorate.values.versions.ended_entries import is_forward_id, is_operation_hash
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import (
    FAILED,
    OK,
    History,
    ListEntry,
    ReadEntry,
    Violation,
    WriteEntry,
    covers,
    same_event,
)
from quorate_testing.sim.observers.observer import Observer
from quorate_testing.sim.observers.tombstones import CollectedTombstones

COORDINATORS_MAX = 6
"""A forwarded put has a first attempt, and up to five repeats."""
EMPTY_RECORD = Record({}, [])
_OPERATION_ID_AGE_MAX_MS = REQUEST_TIMEOUT_MAX_MS + CLOCK_SKEW_MAX_MS
"""A write records the operation id of a value that it replaces only if the value is younger than this."""


def group_writes_by_key(writes: Sequence[WriteEntry]) -> dict[bytes, list[WriteEntry]]:
    grouped: dict[bytes, list[WriteEntry]] = {}
    for write in writes:
        grouped.setdefault(write.storage_key, []).append(write)
    return grouped


def contexts_of(write: WriteEntry, observer: Observer) -> list[VersionVector]:
    """Return clocks that cover the versions that `write` should replace. Without a context, it replaces all that its
    coordinators had seen.

    A client that uses the context from its own earlier put has seen only that put and what it replaced. So that context
    must not make the write replace anything else.
    """
    own: VersionVector = {}
    dots = observer.dots_of(write)
    while write.follows is not None:
        dots = observer.acked_dots(write.follows, write.context or {})
        own, write = join(own, dict(dots)), write.follows
    if write.context is None:
        seen = [join(own, observer.seen_clock(write.storage_key, dot)) for dot in dots]
        return seen or ([own] if own else [])  # The client's earlier put may never have reached a disk.
    return [clock] if (clock := join(own, write.context)) else []


def check_no_loss(
    writes: Sequence[WriteEntry],
    final: Record,
    observer: Observer,
    last_write_wins: bool,
    w_min: int = 1,
    siblings_since_us: float = math.inf,
    converting_until_us: int = -1,
) -> list[Violation]:
    """Check that no acknowledged write of one key is lost. Writes with a w below `w_min` are exempt.

    `last_write_wins` does not apply to writes that began after `siblings_since_us`. `converting_until_us` is the last
    time at which the bucket's `conflicts` was changing.
    """
    violations = []
    standing = {sibling.dot for sibling in final.siblings}
    replaced: VersionVector = {}
    for write in writes:
        if write.outcome != FAILED and _may_have_taken_effect(write, final, observer):
            for context in contexts_of(write, observer):
                replaced = join(replaced, context)
    for write in writes:
        beatable = last_write_wins and write.invoked_us <= siblings_since_us
        # A retried write has several dots. It is accounted for if any one of them survives or was replaced.
        accounted = any(dot in standing or covers(replaced, dot) for dot in observer.dots_of(write))
        # A change of `conflicts`, even an aborted one, may drop a tombstone beside a live sibling. That is not a loss
        # (`values.conversion_rules.converted_record`), and the resurrection check still covers the deleted values.
        converted = last_write_wins or write.invoked_us <= converting_until_us
        accounted |= converted and not beatable and write.delete and write.context is not None
        for ack in write.acks if write.w >= w_min else []:
            dots = observer.acked_dots(write, ack.clock)
            if not dots:
                lost = _is_unstored_write_lost(
                    ack.clock, final, beatable or any(other.context is None for other in writes)
                )
            else:
                lost = not any(
                    dot in standing
                    or (
                        covers(final.clock, dot)
                        and (accounted or (beatable and _lost_to_later_write(write.storage_key, dot, final, observer)))
                    )
                    for dot in dots
                )
            if lost:
                violations.append(
                    Violation(
                        Check.LOST_WRITE,
                        f"acknowledged write {_describe_write(write)} with dots {dots} is lost; final: {final}",
                    )
                )
    return violations


def _may_have_taken_effect(write: WriteEntry, final: Record, observer: Observer) -> bool:
    """True if `write` may have affected the final record: the final clock covers one of its dots, or it has none."""
    dots = observer.dots_of(write)
    return not dots or any(covers(final.clock, dot) for dot in dots)


def _is_unstored_write_lost(acked: VersionVector, final: Record, may_be_unseen: bool) -> bool:
    """True if an acknowledged write that never reached a disk counts as lost.

    It is not lost if a put without a context or last-write-wins may have replaced it in its coordinator's memory
    (`may_be_unseen`), and the final clock covers it.
    """
    return not may_be_unseen or any(not covers(final.clock, dot) for dot in acked.items())


def _lost_to_later_write(storage_key: bytes, dot: Dot, final: Record, observer: Observer) -> bool:
    """True if `dot` lost under last-write-wins: the final clock covers an event with a later timestamp."""
    dots = observer.dots[storage_key]
    mine = dots[dot]
    return any(
        (other.time, other.actor, other.counter) > (mine.time, mine.actor, mine.counter)
        and covers(final.clock, other_dot)
        for other_dot, other in dots.items()
        if other_dot != dot
    )


def check_no_resurrection(writes: Sequence[WriteEntry], final: Record, observer: Observer) -> list[Violation]:
    """Check that no value of one key reappears after an acknowledged write replaced it."""
    violations = []
    for write in writes:
        if write.outcome != OK:
            continue
        own = observer.dots_of(write)
        for context in contexts_of(write, observer) if write.context is not None else []:
            violations += [
                Violation(
                    Check.RESURRECTION,
                    f"write {_describe_write(write)} replaced {_describe_sibling(sibling)}, which has reappeared; "
                    f"final: {final}",
                )
                for sibling in final.siblings
                if covers(context, sibling.dot) and sibling.dot not in own
            ]
    return violations


def check_no_value_rewritten(writes: Sequence[WriteEntry], observer: Observer) -> list[Violation]:
    """Check that no value of one key was rewritten: it has at most two versions for each attempt by a client.

    An extra version comes from a node that read the value and wrote it again, which can undo its replacement. With an
    operation id, a node may also have sent the put twice, and a put may get a second version in its second round.
    Dots from one put's block of counters count as one version. A node may repeat a forwarded put at other
    coordinators, under one id. Each of them may then make two versions.
    """
    return [
        Violation(
            Check.RESURRECTION,
            f"write {_describe_write(write)} has more versions than its client's attempts explain: "
            f"{observer.dots_of(write)}",
        )
        for write in writes
        if not (write.operation or write.delete) and _has_too_many_versions(write, observer)
    ]


def _has_too_many_versions(write: WriteEntry, observer: Observer) -> bool:
    siblings = [observer.dots[write.storage_key][dot] for dot in observer.dots_of(write)]
    versions = {(one.actor, end_of_block(one.counter)): one.operation for one in siblings}
    by_coordinator = Counter(
        (operation, actor) for (actor, _), operation in versions.items() if is_forward_id(operation)
    )
    coordinators = Counter(operation for operation, _ in by_coordinator)
    attempts = len(write.acks) + write.attempts_unknown + write.attempts_open
    return (
        len(versions) - by_coordinator.total() + len(coordinators) > 2 * attempts
        or any(count > 2 for count in by_coordinator.values())
        or any(count > COORDINATORS_MAX for count in coordinators.values())
    )


def check_replicas_equal(
    storage_key: bytes, replicas: Sequence[int], bodies: Mapping[int, bytes | None]
) -> list[Violation]:
    """Check that the replicas of one key have converged. `bodies` has each member's copy, or None."""
    violations = []
    different = {bodies[member] for member in replicas}
    if len(different) > 1:
        shown = "; ".join(f"n{member}: {_describe_record_body(bodies[member])}" for member in replicas)
        violations.append(
            Violation(Check.CONVERGENCE, f"the replicas of {storage_key!r} differ after healing: {shown}")
        )
    strays = [member for member, body in bodies.items() if body is not None and member not in replicas]
    if strays:
        violations.append(
            Violation(Check.CONVERGENCE, f"members {strays} hold {storage_key!r} and are not its replicas")
        )
    return violations


def _describe_record_body(body: bytes | None) -> str:
    return "nothing" if body is None else body.hex()


def check_replies(
    history: History, writes: Mapping[bytes, Sequence[WriteEntry]], observer: Observer
) -> list[Violation]:
    """Check that no reply contained a replaced or expired value."""
    violations = []
    killers: dict[tuple[bytes, Dot], list[Dot]] = {}
    replacing = {key: _replacing_contexts(mine, observer) for key, mine in writes.items()}
    for read in history.reads:
        for sibling in read.siblings:
            if 0 < sibling.expiry_ms <= read.wall_ms:
                message = (
                    f"{read.storage_key!r} was answered with {_describe_sibling(sibling)}, expired at "
                    f"{sibling.expiry_ms}, at"
                )
                violations.append(Violation(Check.RESURRECTION, f"{message} {read.wall_ms} by every clock"))
            place = (read.storage_key, sibling.dot)
            if place not in killers:
                killers[place] = _replacing_dots(replacing.get(read.storage_key, ()), sibling.dot)
            known = [dot for dot in killers[place] if covers(read.clock, dot)]
            if known:
                message = f"{read.storage_key!r} was answered with {_describe_sibling(sibling)}, although the read knew"
                violations.append(
                    Violation(
                        Check.RESURRECTION, f"{message} {known}, which replaced it; it ended at {read.completed_us}"
                    )
                )
    return violations


def _replacing_contexts(writes: Sequence[WriteEntry], observer: Observer) -> list[tuple[VersionVector, list[Dot]]]:
    """Return (context, own dots) for each write with an explicit context.

    Other writes are omitted, because disks show only roughly what a coordinator saw: several puts in one iteration of
    the event loop are stored as one record.
    """
    return [(write.context, observer.dots_of(write)) for write in writes if write.context is not None]


def _replacing_dots(replacing: Sequence[tuple[VersionVector, list[Dot]]], dot: Dot) -> list[Dot]:
    """Return the dots of all writes that replaced `dot`. A record that covers one of them must not contain `dot`."""
    actor, counter = dot  # Unpacked once for speed: this is the innermost loop of all checks.
    return [
        killer for context, dots in replacing if context.get(actor, 0) >= counter for killer in dots if killer != dot
    ]


def check_no_retry_in_replies(history: History) -> list[Violation]:
    """Check that a replaced write never reappears, through a retry, beside the put that replaced it.

    This checks only direct replacements in replies, because later writes inherit a limited number of operation ids.
    `check_no_retry_in_final_record` checks the indirect ones.
    """
    read_before = {(write.storage_key, write.value): write.shown for write in history.writes if not write.delete}
    return [
        Violation(
            Check.RESURRECTION,
            f"{read.storage_key!r} was answered with {_describe_sibling(back)} beside {_describe_sibling(put)}, which "
            "replaced it",
        )
        for read in history.reads
        for put in read.siblings
        for seen in read_before.get((read.storage_key, put.value), ())
        if _must_record_operation_id(put, seen)
        for back in read.siblings
        if back.operation == seen.operation
    ]


def check_no_retry_in_final_record(writes: Sequence[WriteEntry], final: Record) -> list[Violation]:
    """Check that no retried write survives beside a put that replaced it, directly or through other puts."""
    read_before = {write.value: write.shown for write in writes if write.acks and not write.delete}
    shown, violations = live_siblings(final, 0), []
    for put in shown:
        replaced, unvisited = {put.value}, [put]
        while unvisited:
            earlier = [one for one in read_before.get(unvisited.pop().value, ()) if one.value not in replaced]
            replaced.update(one.value for one in earlier)
            unvisited += earlier
        violations += [
            Violation(
                Check.RESURRECTION,
                f"the retry {_describe_sibling(back)} is left beside {_describe_sibling(put)}, which descends from its "
                "replacement",
            )
            for back in shown
            if back.value in replaced - {put.value} and back.operation in back.ended
        ]
    return violations


def _must_record_operation_id(put: Sibling, seen: Sibling) -> bool:
    """True if `put` must record the operation id of `seen`: `seen` was recent, and `put` has room for the id."""
    has_room = len(put.ended) < ENDED_MAX or sum(map(is_operation_hash, put.ended)) < READ_OPERATIONS_MIN
    return seen.operation != 0 and has_room and put.time - seen.time < _OPERATION_ID_AGE_MAX_MS << LOGICAL_BITS


def check_quorum_reads(
    history: History, observer: Observer, n: int, tombstones: CollectedTombstones | None = None, quorum_min: int = 1
) -> list[Violation]:
    """Check the whole history for stale reads, in one pass by time. Ignores an r or w below `quorum_min`.

    After a fault that may destroy data, only later writes count, and a read that overlaps the fault is ignored. A wipe
    does not exempt writes that a majority acknowledged, because the new disk is refilled before it serves reads.
    """
    wipes = dict.fromkeys(history.wipes_us, True)
    damages = [(time_us, key) for key, times in history.key_losses_us.items() for time_us in times]
    losses = sorted(history.losses_us)
    floors: dict[tuple[bytes, int], VersionVector] = {}
    lost_us: dict[tuple[bytes, int], int] = {}
    """Time of the last loss, by (storage key or b"" for all keys, the highest w that the loss exempts)."""
    violations = []
    for time_us, kind, index, turn in _events_in_order(history, damages):
        if kind == LOSS:
            lost = damages[index][1] if turn else b""
            w_max = n // 2 if not turn and time_us in wipes else n
            lost_us[lost, w_max] = time_us
            floors = {(key, w): floor for (key, w), floor in floors.items() if (lost and key != lost) or w > w_max}
        elif kind == ACK:
            write, ack = history.writes[index], history.writes[index].acks[turn]
            if write.strict and ack.invoked_us > _last_loss_us(write, lost_us):
                floor = floors.setdefault((write.storage_key, write.w), {})
                dots = observer.acked_dots(write, ack.clock)
                if len(dots) == 1:
                    actor, counter = dots[0]
                    floor[actor] = max(floor.get(actor, 0), counter)
        else:
            read = history.reads[index]
            mine = history.key_losses_us.get(read.storage_key, [])
            if not read.strict or read.r < quorum_min:
                continue
            if any(read.invoked_us <= loss_us <= read.completed_us for loss_us in [*losses, *mine]):
                continue
            for w in range(max(quorum_min, n - read.r + 1), n + 1):
                missed = [
                    dot
                    for dot in floors.get((read.storage_key, w), {}).items()
                    if not covers(read.clock, dot) and not _is_excused_by_collection(read, dot, tombstones)
                ]
                if missed:
                    violations.append(
                        Violation(
                            Check.STALE_READ,
                            f"a read of {read.storage_key!r} with r={read.r}, from {read.invoked_us} to "
                            f"{read.completed_us} µs, missed {missed}, which had been acknowledged with w={w}",
                        )
                    )
    return violations


def _last_loss_us(write: WriteEntry, lost_us: Mapping[tuple[bytes, int], int]) -> int:
    """Return the last time at which a permitted fault may have destroyed `write`."""
    places = [(lost, w_max) for lost, w_max in lost_us if lost in (b"", write.storage_key) and write.w <= w_max]
    return max((lost_us[place] for place in places), default=-1)


LOSS, READ, ACK = 0, 1, 2
"""The kinds of events. At equal times they sort in this order, so a read need not see a simultaneous
acknowledgement."""


def _events_in_order(history: History, damages: list[tuple[int, bytes]]) -> list[tuple[int, int, int, int]]:
    """Return all losses, reads and acknowledgements in time order, as (time, kind, index, sub-index)."""
    events = [(time_us, LOSS, 0, 0) for time_us in history.losses_us]
    events += [(time_us, LOSS, index, 1) for index, (time_us, _) in enumerate(damages)]
    events += [(read.invoked_us, READ, index, 0) for index, read in enumerate(history.reads)]
    events += [
        (ack.completed_us, ACK, index, turn)
        for index, write in enumerate(history.writes)
        for turn, ack in enumerate(write.acks)
    ]
    return sorted(events)


def _is_excused_by_collection(read: ReadEntry, dot: Dot, tombstones: CollectedTombstones | None) -> bool:
    return tombstones is not None and tombstones.excuses(read.storage_key, dot, read.completed_us)


def check_failed_never_appears(history: History, observer: Observer, finals: Mapping[bytes, Record]) -> list[Violation]:
    """Check that no failed write was ever stored or returned."""
    violations = []
    writer: dict[tuple[bytes, bytes], WriteEntry] = {}
    for write in history.writes:
        if not write.delete:
            writer[write.storage_key, write.value] = write
        if write.outcome == FAILED and observer.dots_of(write):
            violations.append(
                Violation(
                    Check.FAILED_WRITE,
                    f"write {_describe_write(write)} was reported as not done, but is stored on a disk",
                )
            )
    answers = [(read.storage_key, read.siblings) for read in history.reads]
    answers += [(key, [s for s in record.siblings if s.kind != TOMBSTONE]) for key, record in finals.items()]
    for key, siblings in answers:
        for sibling in siblings:
            if not same_event(observer.dots.get(key, {}).get(sibling.dot, sibling), sibling):
                violations.append(
                    Violation(Check.FAILED_WRITE, f"{key!r} was answered with {sibling}, which is not what was written")
                )
            found = writer.get((key, sibling.value))
            if found is None:
                violations.append(
                    Violation(
                        Check.FAILED_WRITE,
                        f"{key!r} was answered with {_describe_sibling(sibling)}, which was never written to this key",
                    )
                )
            elif found.outcome == FAILED:
                violations.append(
                    Violation(
                        Check.FAILED_WRITE, f"{key!r} was answered with {_describe_write(found)}, reported as not done"
                    )
                )
    return violations


def check_listings(
    history: History, writes: Mapping[bytes, Sequence[WriteEntry]], observer: Observer, n: int
) -> list[Violation]:
    """Check all listings. A listing asks as many replicas as a read, so it must see a write that has a majority."""
    violations = []
    names: dict[bytes, dict[bytes, bytes]] = {}
    for stored_key in writes:
        _, bucket, key = split_storage_key(stored_key)
        names.setdefault(bucket, {})[key] = stored_key
    for listing in history.listings:
        known = names.get(listing.bucket, {})
        listed = set(listing.keys)
        for key in listing.keys:
            if key not in known:
                violations.append(
                    Violation(Check.LISTING, f"{key!r} was listed in {listing.bucket!r} but was never written")
                )
        for key, stored_key in known.items():
            verdict = _must_be_listed(listing, writes[stored_key], history, observer, n)
            if verdict is not None and verdict != (key in listed):
                wrong = "exists, but was not listed" if verdict else "was listed, but is deleted or expired"
                message = f"{listing.bucket!r} {key!r} {wrong}; the listing ended at {listing.completed_us} µs"
                violations.append(Violation(Check.LISTING, message))
    return violations


def _must_be_listed(
    listing: ListEntry, writes: Sequence[WriteEntry], history: History, observer: Observer, n: int
) -> bool | None:
    """Return True if the key must be in `listing`, False if it must not, and None if both are allowed."""
    begun = [write for write in writes if write.invoked_us <= listing.completed_us and write.outcome != FAILED]
    settled = [
        write
        for write in begun
        if write.strict
        and write.region == listing.region
        and write.w > n // 2
        and any(ack.completed_us < listing.invoked_us for ack in write.acks)
    ]
    if not settled or history.lost_since(writes[0].storage_key, 0):
        return None
    puts = [write for write in begun if not write.delete]
    if any((write.storage_key, dot) in observer.lifetimes_changed for write in puts for dot in observer.dots_of(write)):
        return None
    dots = observer.dots.get(writes[0].storage_key, {})
    if len(puts) == len(begun) and all(dots[dot].expiry_ms == 0 for put in puts for dot in observer.dots_of(put)):
        return True
    covered: VersionVector = {}
    for write in settled:
        if write.delete and len(contexts_of(write, observer)) == 1:
            covered = join(covered, contexts_of(write, observer)[0])
    gone = all(
        covers(covered, dot) or 0 < dots[dot].expiry_ms <= listing.wall_ms
        for put in puts
        for dot in observer.dots_of(put)
    )
    return False if gone and listing.wall_ms else None


def _describe_sibling(sibling: Sibling) -> str:
    return f"{sibling.value!r} (dot {sibling.dot})" if sibling.kind != TOMBSTONE else f"the delete {sibling.dot}"


def _describe_write(write: WriteEntry) -> str:
    return f"#{write.number} of {write.storage_key!r} ({'delete' if write.delete else repr(write.value)})"
