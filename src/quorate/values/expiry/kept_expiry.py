"""Finds the TTL that an edit, such as APPEND, SET with KEEPTTL or a put with a context, inherits from the value it
replaces (`values.versions.expiry_origins`)."""

from typing import NamedTuple

from quorate.dynamo.versions.dotted_version_vectors import has_seen
from quorate.dynamo.versions.kinds import (
    has_own_expiry,
    kind_of,
    own_expiry_ms,
    pack_kind,
    with_blind_flag,
)
from quorate.dynamo.versions.record_types import TOMBSTONE, Record, Sibling, VersionVector
from quorate.dynamo.versions.version_vectors import descends
from quorate.values.elements.elements import expiry_elements, has_data_elements
from quorate.values.expiry.key_epochs import KeyEpoch, has_live_value, is_boundary, key_epoch_of
from quorate.values.versions.algebra import live_siblings
from quorate.values.versions.contexts import longest_lived
from quorate.values.versions.expiry_origins import (
    Origin,
    Stamp,
    expiry_versions_in,
    next_change_count,
    origin_of,
    stamp_to_write,
)


class KeptExpiry(NamedTuple):
    """The TTL that an edit inherits from the value that it replaces."""

    origin: Origin = ()
    """Identifies the write that began the inherited TTL. Empty if the new value inherits no TTL."""
    changes: int = 0
    """The count of changes to that TTL, which orders them in a merge."""
    expiry_ms: int = -1
    """The expiry that a client has set (0: never), or -1 if the bucket's TTL applies."""
    stamp: Stamp | None = None

    def changed(self, time: int, now_ms: int, expiry_ms: int) -> KeptExpiry:
        """Return this TTL as updated by an edit that also sets the expiry to `expiry_ms`, at the HLC `time`."""
        stamp = self.stamp.changed(time) if self.stamp else None
        return self._replace(changes=next_change_count(self.origin, self.changes, now_ms, expiry_ms), stamp=stamp)

    def kind(self, expiry_ms: int, own: bool, blind: bool) -> int:
        """Encode the count of TTL changes and the flags of the new value as a `Sibling.kind`. `own` is True if a client
        has set the expiry, and `blind` if the write has no context."""
        if not self.origin:
            return with_blind_flag(kind_of(expiry_ms, own)) if blind else kind_of(expiry_ms, own)
        return pack_kind(self.changes, own, blind)


def expiry_to_keep(record: Record, now_ms: int) -> KeptExpiry:
    """The TTL that an edit of `record` inherits. The result has an `origin` even if the key has expired, because
    another replica may have extended that TTL."""
    found = key_epoch_of(record, now_ms)
    expiry_ms = found.expiry_ms if found.lives and found.own else -1
    if found.siblings and not (found.since or found.elements or found.expiry_ms):
        expiry_ms = own_expiry_ms(found.siblings[-1].kind, found.siblings[-1].expiry_ms)
    string = _string_to_inherit_ttl_from(record, found)
    origin = _origin_of_elements(record, found) if string is None else origin_of(string)
    changes = max([one.changes for one in expiry_versions_in(record) if one.origin == origin], default=0)
    stamp = None if string is None else stamp_to_write(string)
    return KeptExpiry(origin, changes, expiry_ms, stamp or (Stamp() if origin else None))


def may_have_own_ttl(record: Record | None) -> bool:
    """A quick test for whether a client may have set the expiry of any value in `record`."""
    if record is None:
        return False
    return bool(record.elements) or any(one.kind != TOMBSTONE and has_own_expiry(one.kind) for one in record.siblings)


def expiry_of_replaced(record: Record | None, seen: VersionVector, read_expiry_ms: int, now_ms: int) -> KeptExpiry:
    """The TTL that a put inherits from the values that its client has `seen`. Empty if `record` does not hold them.

    `read_expiry_ms` is their own expiry when they were read, or -1. If they have expired since, the new value gets that
    expiry, and so has expired too.
    """
    if record is None or not descends(record.clock, seen):
        return KeptExpiry()
    if not has_data_elements(record.elements):
        replaced = [one for one in live_siblings(record, 0) if has_seen(seen, one)]
        if not replaced:
            return KeptExpiry()
        record = Record(record.clock, [longest_lived(replaced)], record.elements)
    kept = expiry_to_keep(record, now_ms)
    return kept if has_live_value(record, now_ms) else kept._replace(expiry_ms=read_expiry_ms)


def _string_to_inherit_ttl_from(record: Record, found: KeyEpoch) -> Sibling | None:
    if found.lives:
        return found.siblings[-1] if found.siblings else None
    since = found.previous if has_data_elements(record.elements) else _removal_time(record)
    strings = [one for one in record.siblings if one.kind != TOMBSTONE and one.time >= since]
    return max(strings, key=lambda one: one.time, default=None)


def _removal_time(record: Record) -> int:
    """The HLC time at which a value was last removed from beside the expired strings, or 0. That value may have had
    their origin, and its TTL changes must not reach the next one."""
    times = [one.time for one in record.siblings if one.kind == TOMBSTONE]
    times += [one.time for one in expiry_elements(record.elements) if is_boundary(one)]
    return max(times, default=0)


def _origin_of_elements(record: Record, found: KeyEpoch) -> Origin:
    if found.lives:
        return 0, found.since
    return (0, found.previous) if has_data_elements(record.elements) else ()
