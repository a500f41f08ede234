"""When a tombstone or an expired value may be garbage-collected, and why the deleted value cannot return.

A sibling is *dead* if no reader will see it: a tombstone from when it was written, and a value from its expiry. It may
be collected once it died before the *horizon*, which is at least its bucket's `grace` ago. There are two ways:

- If the record keeps another sibling, only the dead siblings are removed, and the clock stays. This is always safe: an
  event that the clock covers and that is not among the siblings counts as overwritten everywhere.
- If all siblings are dead, the whole record is removed, including its clock. Nothing then shows that an older copy is
  outdated. This needs a *proof* from **every member** that no older copy is left (`CollectAsk`). Each replica confirms
  that it holds the same record, and each other member that it holds no record. All of them confirm that they have no
  hint for the key. They sync before they answer, and are asked again after `COLLECT_QUIET_MS`. Only then do the
  replicas remove the record.

The same proof lets a live record drop its old trees of counter resets (`values.collections.reset_trees`). A member that
cannot confirm prevents collection, which costs only space.

No event in a record's clock has a later HLC time than its latest sibling, or than a sibling collected earlier. So if
all siblings were dead before the horizon, every older version is from before the horizon, even if wall clocks were
wrong. An older version, or the record itself, could be in these places when it is removed:

1. A replica. It has confirmed that it holds this record, so it holds no older one.
2. A replica that misses `Collect`. It may spread the dead record again, which is then collected again. That record's
   clock covers no later write of the key, because a store without a record writes as a new actor.
3. A member that loses power after it has confirmed. It synced before it answered.
4. A store that is restored from a backup, and has forgotten its confirmation. It finds out before it serves any peer
   (`replica.tombstones.stamps`), and removes its old copies (`missed_collections`). The cluster's founder may be
   restored to a time when it was the only member, and then collect on its own. But its stamp shows the old ring, so the
   others ignore that collection and send their records back.
5. A damaged copy. It counts as absent, and is never returned.
6. A hint. Its holder does not confirm until the hint is delivered.
7. A write, read repair or forwarded request in flight. It is dropped after its deadline, at most
   `REQUEST_TIMEOUT_MAX_MS`, or twice that for a read repair. `COLLECT_QUIET_MS` is longer, and no member has an older
   version to send in that time. The second round finds any that has arrived as a hint. A record that waits for a full
   link leaves within `LINK_WAIT_MAX_MS`, and then has its deadline. `COLLECT_QUIET_MS` is longer than both together.
8. A record that anti-entropy is moving. It is stored within `EXCHANGE_RECORDS_HELD_MAX_MS`, or dropped.
9. The memory of a suspended machine. A member confirms the second round only if `COLLECT_QUIET_MS` has passed on its
   own monotonic clock, in the same process.
10. A forwarded or retried put. It creates a new event, and an old context brings no version back.
11. The record cache or the commit queue. A removal updates both, so neither keeps the record.
12. A former replica of the key. It does not confirm until it has handed its record over (`strays`). A proof
    is void once a ring change affects its key (`metadata.ring_changes`), and none begins while a plan moves the key.
13. A node that has left the cluster. Nothing is collected while it is connected, and case 4 applies if it reconnects.
    After a forced removal, nothing is collected for `grace`, so that the node can still return and hand over values
    that only it has.
14. A late or repeated `Collect`. It applies only to a record with the digest that was confirmed.

Wall clocks decide only how long dead siblings are kept. Each member refuses a horizon that is ahead of its own by more
than the allowed skew. If the latest sibling is collected, the record's clock still covers its event, which is later
than any remaining sibling. That is harmless, unless a new put has a timestamp more than `grace` in the past.
"""

from typing import Final

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import TOMBSTONE, Record, Sibling
from quorate.replica.tombstones.stamps import time_of
from quorate.values.collections import reset_trees
from quorate.values.elements.elements import has_data_elements, latest_time
from quorate.values.expiry.key_epochs import has_live_value
from quorate.values.versions.algebra import live_siblings
from quorate.values.versions.attempts import representatives
from quorate.values.versions.contexts import context_of
from quorate.values.versions.losers import is_loser, without_losers

NEVER_MS: Final = 1 << 63
"""A time later than any real one."""


def dead_since_ms(sibling: Sibling) -> int:
    """The Unix milliseconds from which `sibling` is dead; `NEVER_MS` for a value without a TTL.

    It is never earlier than the write itself, even if a slow clock has set the expiry.
    """
    if sibling.kind == TOMBSTONE:
        return sibling.deleted_at_ms
    return max(sibling.time >> LOGICAL_BITS, sibling.expiry_ms) if sibling.expiry_ms else NEVER_MS


def is_collectable(record: Record, horizon_ms: int) -> bool:
    """True if anything in `record` has been dead since before `horizon_ms`.

    A record without any siblings counts as dead. Such a record can arise if its bucket changes to last-write-wins while
    tombstones are being removed.
    """
    if record.elements:
        return after_collection(record, horizon_ms) is not record
    if len(record.siblings) == 1:
        return dead_since_ms(record.siblings[0]) < horizon_ms
    return min(_dead_since_each(record.siblings), default=0) < horizon_ms


def _dead_since_each(siblings: list[Sibling]) -> list[int]:
    """The time from which each sibling is dead, in Unix milliseconds.

    If sibling A hides sibling B from readers, B dies no later than A. Otherwise B would reappear when A is removed. A
    sibling that loses under last-write-wins is dead from the time when the winner was written.
    """
    if len(siblings) == 1:
        return [dead_since_ms(siblings[0])]
    # Use each sibling's expiry as readers see it, because a later write may have shortened the stored TTL.
    as_read = {one.dot: one for one in live_siblings(Record({}, siblings), 0)}
    shown = [as_read.get(one.dot, one) for one in representatives(siblings)]
    found = []
    for sibling, other in zip(siblings, shown, strict=True):
        is_hidden = is_loser(sibling) and not is_loser(other)
        found.append(min(other.time >> LOGICAL_BITS if is_hidden else dead_since_ms(sibling), dead_since_ms(other)))
    return found


def may_be_collected(record: Record, stamp: int) -> bool:
    """True if the garbage collection with the id `stamp` may have removed this key from the other replicas.

    A stamp contains a time (`replica.tombstones.stamps`). A record that was written at or after that time is too new to
    be affected.
    """
    return context_of(record).time >> LOGICAL_BITS < time_of(stamp)


def after_collection(record: Record, horizon_ms: int) -> Record | None:
    """`record` without what died before `horizon_ms`. None if nothing is left, and `record` itself if nothing died.

    The elements of a set, hash or counter are removed only with the whole record, because another replica may know of a
    longer TTL. The same holds for siblings that share the elements' TTL (`values.expiry.key_epochs`). The only elements
    removed earlier are old counter resets (`values.collections.reset_trees`).
    """
    if len(record.siblings) == 1 and not record.elements:
        return None if dead_since_ms(record.siblings[0]) < horizon_ms else record
    since_ms = _dead_since_each(record.siblings)
    left = [sibling for place, sibling in enumerate(record.siblings) if since_ms[place] >= horizon_ms]
    is_old = latest_time(record.elements) >> LOGICAL_BITS < horizon_ms
    if has_data_elements(record.elements):
        if context_of(record).time >> LOGICAL_BITS < horizon_ms and not has_live_value(record, horizon_ms - 1):
            return None
        standing = without_losers(record.siblings)
        if any(sibling.kind != TOMBSTONE for sibling in standing):
            left = [sibling for sibling in record.siblings if sibling in standing or sibling in left]
    elif not left and is_old:
        return None
    elements = reset_trees.without_unneeded_trees(record.elements, horizon_ms)
    return (
        record
        if len(left) == len(record.siblings) and elements is record.elements
        else Record(record.clock, left, elements)
    )
