"""Tombstone collection: when a tombstone or an expired value may be forgotten, and what is left of its record (SOSP
2007, §4.4).

A sibling is *dead* if no reader will ever see it: a tombstone, from the event that wrote it, or a value, from its
expiry. Both are kept for at least `grace`. Then they are collected, in one of two ways.
- *From a record that keeps another sibling*, the dead ones are removed and the clock stays. That is safe by itself: an
  event that the clock covers and that is not among the siblings counts as overwritten, wherever the record goes.
- *A record whose siblings are all dead* is removed whole, clock and all. From then on nothing tells that an older copy
  is old. So it takes the proof that no older copy is left anywhere, from **every member of the cluster**
  (`CollectAsk`): each replica of the key confirms that it holds the very same record, every other member that it holds
  nothing of the key, and all of them that they keep no hint of it. They sync before they answer. After
  `COLLECT_QUIET_MS` all are asked the same again, and only then the replicas remove it (`Collect`), each if it is still
  the same.

The same proof lets a record that lives on drop its old trees of marks (`node.pages.reset_trees`).

A member that cannot be reached, or cannot confirm, prevents collection for as long as that lasts. That costs space, and
nothing else: no age and no clock ever makes a node drop the last copy of anything.

Every event that a record's clock covers is, by its HLC time, no later than the record's latest sibling (see
`causality.dotted_version_vectors`), or than one that was collected before. So if all siblings have been dead since
before the horizon, *every* older version is from before the horizon, whatever any wall clock said. These are the places
where an older version, or the record itself, may be when it is removed, and why it does not bring back what was
deleted:

1. A replica. It has confirmed that it holds this record, so it holds no older one. If it is down, cut off or behind, it
   confirms nothing.
2. A replica that misses `Collect` still holds the record as it was: dead. It may give it back to the others in an
   exchange, a read repair or a merge into a key that was written again since. It is no value, it covers only events
   that are dead, and it is collected by a later sweep (a new life of the key has new actors, because a store without a
   record mints an epoch, so the returning clock does not cover them).
3. A member whose machine loses power after it has confirmed. What it falls back to was synced with the answer.
4. A store that is set back to an older state, from a snapshot or a copied disk, with or without the memory of its
   machine. It has forgotten that it took part. `node.tombstones.stamps` is how it finds out, before it uses any peer or
   is used by one; `node.tombstones.missed_collections` is what it does then. A store that lost its disk holds nothing
   older. A founder that was set back to when it was alone proves a collection by itself. The stamp says by which ring,
   so the others do not believe it, and give back what they hold.
5. A damaged copy counts as none, is never returned, and cannot turn into an older one.
6. A hint, wherever it is kept and for whomever. Its holder does not confirm until the hint is delivered.
7. A write, a read repair or a forwarded request under way. Their deadlines end within `REQUEST_TIMEOUT_MAX_MS`, and
   what arrives later is dropped by its age; a read repair may be decided at the end of its read's time, so two of them.
   `COLLECT_QUIET_MS` is longer than that, and within it no older version can start out, since no member has one any
   more. What arrives as a hint meanwhile is found by the second question.
8. A record that an exchange is moving. An answer counts only while the question waits; it is taken in within
   `EXCHANGE_RECORDS_HELD_MAX_MS` or not at all; and what the peer wants is read when it is sent. The same bound holds.
9. The memory of a machine that was suspended. Each member confirms the second time only if the quiet time has passed by
   its own monotonic clock, in the same process.
10. A client's put that is forwarded or retried is a request and no record: it makes a new event if it is executed, and
    its deadline is that of 7. A context that a client kept for a year covers old events and brings none.
11. The record cache and this turn's queued writes are part of the store: a removal goes through both.
12. A node that was a replica before the ring or the bucket's n changed. It confirms nothing of a key of which it holds
    a record that it keeps no more, and forgets that record only when all replicas hold the same or newer
    (`node.tombstones.sweep`). While a plan is under way nothing is collected.
13. A node that has left the cluster and still hands over what it holds. Nothing is collected while it is connected;
    when it connects again, 4 applies to it. Nor is anything for `grace` after a node was removed without its doing, so
    that it can come back within that time and bring old values that only it holds.
14. A `Collect` that arrives late or twice. It fits only a record with the very digest that was proven.

Clocks decide only how long something dead is kept. Each member refuses a horizon that its own clock does not allow,
with room for the trusted skew, so one clock that is ahead makes nobody forget early.

What this does to a record's latest time: collecting the latest sibling leaves a clock that covers an event later than
any sibling. A put that follows would have to be stamped more than `grace` in the past to be earlier than that event.

Rejected: collecting after `grace` without proof (a replica that was away longer brings the value back); reaping once W
or a majority of the replicas have the tombstone; the proof of the replicas alone, with hints that expire (hints are the
only copy when all replicas are down, and replica sets change); one question without the second (a read repair decided
before the proof and delayed on its way arrives at an empty place).
"""

from __future__ import annotations

from typing import Final

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import TOMBSTONE, Record, Sibling
from quorate.node.crdt.elements import has_names, latest_time
from quorate.node.expiry.key_epochs import lives
from quorate.node.pages import reset_trees
from quorate.node.retries.attempts import representatives
from quorate.node.tombstones.stamps import time_of
from quorate.node.versions.algebra import live_siblings
from quorate.node.versions.contexts import context_of
from quorate.node.versions.losers import is_loser, without_losers

NEVER: Final = 1 << 63
"""Later than every time."""


def dead_since_ms(sibling: Sibling) -> int:
    """Since when, in Unix milliseconds, `sibling` is or will be dead; `NEVER` for a value without an expiry.

    Never before the event itself: an expiry stamped by a clock that is behind could be earlier than what the value
    overwrote, and its HLC time is not.
    """
    written_ms = sibling.time >> LOGICAL_BITS
    if sibling.kind != TOMBSTONE and not sibling.expiry_ms:
        return NEVER
    return max(written_ms, sibling.expiry_ms)


def collectable(record: Record, horizon_ms: int) -> bool:
    """Is there anything in `record` that has been dead since before `horizon_ms`?

    A record without siblings, which only a bucket that changed from siblings to last-write-wins in the midst of a
    collection can get, is nothing but dead.
    """
    if record.elements:
        return collected(record, horizon_ms) is not record
    if len(record.siblings) == 1:
        return dead_since_ms(record.siblings[0]) < horizon_ms
    for since_ms in _dead_since_each(record.siblings):
        if since_ms < horizon_ms:
            return True
    return not record.siblings and horizon_ms > 0


def _dead_since_each(siblings: list[Sibling]) -> list[int]:
    """`dead_since_ms` of each. When the one by which readers go in its place is dead, a sibling is as well, and must
    not be left to come to light. A beaten one is dead since the winner was written."""
    if len(siblings) == 1:
        return [dead_since_ms(siblings[0])]
    as_read = {one.dot: one for one in live_siblings(Record({}, siblings), 0)}  # A later value may shorten a lifetime.
    shown = [as_read.get(one.dot, one) for one in representatives(siblings)]
    found = []
    for sibling, other in zip(siblings, shown, strict=True):
        is_hidden = is_loser(sibling) and not is_loser(other)
        found.append(min(other.time >> LOGICAL_BITS if is_hidden else dead_since_ms(sibling), dead_since_ms(other)))
    return found


def may_be_collected(record: Record, stamp: int) -> bool:
    """May the collection with this stamp have removed `record`, or something newer, from everywhere else?

    Not if any of its events is later than what was collected (`node.tombstones.stamps`).
    """
    return context_of(record).time >> LOGICAL_BITS < time_of(stamp)


def collected(record: Record, horizon_ms: int) -> Record | None:
    """`record` without the siblings that have been dead since before `horizon_ms`; None if nothing would be left.

    Elements go all at once, with the last of the record: another replica may know of a longer lifetime. So do the
    strings that share their lifetime (`node.expiry.key_epochs`). Only trees of marks go earlier.

    The same object if there is nothing to collect. To drop dead siblings is always safe; to drop trees of marks or the
    whole record takes proof.
    """
    if len(record.siblings) == 1 and not record.elements:
        return None if dead_since_ms(record.siblings[0]) < horizon_ms else record
    since_ms = _dead_since_each(record.siblings)
    left = [sibling for place, sibling in enumerate(record.siblings) if since_ms[place] >= horizon_ms]
    is_old = latest_time(record.elements) >> LOGICAL_BITS < horizon_ms
    if has_names(record.elements):
        if context_of(record).time >> LOGICAL_BITS < horizon_ms and not lives(record, horizon_ms - 1):
            return None
        standing = without_losers(record.siblings)
        if any(sibling.kind != TOMBSTONE for sibling in standing):
            left = [sibling for sibling in record.siblings if sibling in standing or sibling in left]
    elif not left and is_old:
        return None
    elements = reset_trees.collected(record.elements, horizon_ms)
    return (
        record
        if len(left) == len(record.siblings) and elements is record.elements
        else Record(record.clock, left, elements)
    )
