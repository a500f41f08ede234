"""Stores the hints that this node holds for other replicas, up to a limit in bytes."""

import logging
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import msgspec

from quorate.base.errors import DamagedRecord, Overloaded
from quorate.base.keyspace import prefix_end
from quorate.base.limits import EXCHANGE_RECORD_BYTES_MAX, HINTS_BYTES_IN_FLIGHT_MAX, MIB
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.dynamo.store.hint import Hint, hint_key, pack_hint, record_of, split_hint_key, unpack_hint
from quorate.dynamo.store.journal import PREFIX, has_whole_batches
from quorate.dynamo.versions.actor import includes_own_writes
from quorate.dynamo.versions.record import Actor, Record, encode_record, record_of_peer
from quorate.dynamo.versions.values import Values
from quorate.dynamo.write_flags import FLAG_FSYNC, FLAG_KEEPS_ELEMENTS, FLAG_REPLACES_ALL
from quorate.storage.commit_queue import CommitQueue, no_waiter
from quorate.storage.documents import add_checksum, load_if_intact

log = logging.getLogger(__name__)

_SCANNED_BYTES_MAX: Final = MIB
"""Up to this total size, a starting node counts its hints by scanning them. Above it, the counts are kept on disk."""
_TOTALS_KEY: Final = PREFIX + b"hints"
"""The key of the stored hint counts. Quorate 0.11 does not update the counts, but deletes all keys with this prefix, so
a downgrade leaves no stale counts."""


@dataclass
class HintBacklog:
    since_ms: float
    """The monotonic time since which these hints have been waiting. Hints found on disk count from the node's start."""
    hints: int = 0
    size_bytes: int = 0


class DecodedHint(NamedTuple):
    hint: Hint
    record: Record


class HintStore:
    """Holds at most one hint for each replica and key."""

    def __init__(self, ports: Ports, commits: CommitQueue, values: Values) -> None:
        self._ports = ports
        self._commits = commits
        self._values = values
        self.bytes_max = ports.options.hints_bytes_max
        self.size_bytes = 0
        self.backlog_by_replica: dict[int, HintBacklog] = {}
        self.keys_resent_from_memory: Counter[bytes] = Counter()
        """The keys of writes that this node is resending from memory, without a stored hint. `holds` is true for them
        too."""
        self._has_saved_totals = False
        self._load_totals()

    def _load_totals(self) -> None:
        engine = self._ports.engine
        saved = load_if_intact(engine, _TOTALS_KEY)
        self._has_saved_totals = saved is not None
        if saved is not None and has_whole_batches(engine):
            for replica, hints, size_bytes in msgspec.msgpack.decode(saved):
                self._update_backlog(replica, hints, size_bytes)
        else:
            for stored_key, stored in engine.bulk_scan(Space.HINTS, b"", b"\xff\xff\xff"):
                self._update_backlog(split_hint_key(stored_key)[0], 1, len(stored_key) + len(stored))

    def keep(
        self,
        replica: int,
        key: bytes,
        body: bytes,
        flags: int,
        actor: int,
        callback: Callable[[Any, bool], None] = no_waiter,
        argument: Any = None,
        synced: bool | None = None,
    ) -> None:
        """Merge the encoded record `body` into the hint for `replica`, then call `callback(argument, durable)`.

        The callback waits for an fsync if `synced` is true, or if it is None and `flags` ask for one.
        Raises `Overloaded` if a size limit is reached, and `PeerError` if `body` is not a record.
        """
        stored_key = hint_key(replica, key)
        old, old_bytes = self._read_hint(stored_key)
        new = DecodedHint(Hint(flags & ~(FLAG_REPLACES_ALL | FLAG_KEEPS_ELEMENTS), actor, body), record_of_peer(body))
        self._values.require(key, new.record)
        if old is not None:
            new = self._merge_hints(key, old, new)
        stored = pack_hint(stored_key, new.hint)
        if len(new.hint.body) > EXCHANGE_RECORD_BYTES_MAX:
            self._ports.count("hints_refused")
            raise Overloaded("the hint for this key would be too large to deliver", 1_000)
        growth = len(stored_key) + len(stored) - old_bytes
        if growth > 0 and self.size_bytes + growth > self.bytes_max:
            self._ports.count("hints_refused")
            raise Overloaded("this node has reached its limit for hints", 1_000)
        self._update_and_save_totals(replica, 0 if old_bytes else 1, growth)
        self._ports.count("hints_kept")
        self._on_accepted(key, old, new)
        self._commits.put_hint(
            stored_key, stored, bool(flags & FLAG_FSYNC) if synced is None else synced, callback, argument
        )

    def _merge_hints(self, key: bytes, old: DecodedHint, new: DecodedHint) -> DecodedHint:
        """Merge a new hint into the stored one. All siblings are kept, and the replica resolves them on delivery."""
        record = self._values.merged(key, old.record, new.record)
        actor = new.hint.actor
        if includes_own_writes(old.hint.actor, old.record.clock, record.clock):
            actor = actor or old.hint.actor
        return DecodedHint(Hint(new.hint.flags, actor, encode_record(record)), record)

    def _on_accepted(self, key: bytes, old: DecodedHint | None, new: DecodedHint) -> None:
        """Called before `new` is queued, so that a subclass can add writes to the same write batch."""

    def remove_if_unchanged(self, stored_key: bytes, stored: bytes) -> bool:
        """Remove a hint if its bytes still equal `stored`. Returns False if the hint has changed or is gone."""
        if self._commits.get_hint(stored_key) != stored:
            return False
        self._update_and_save_totals(split_hint_key(stored_key)[0], -1, -len(stored_key) - len(stored))
        self._commits.put_hint(stored_key, None, False, no_waiter, None)
        return True

    def note_all_delivered(self, replica: int, before_ms: float) -> None:
        """Record that all hints stored for `replica` before `before_ms` have been delivered."""
        if backlog := self.backlog_by_replica.get(replica):
            backlog.since_ms = max(backlog.since_ms, before_ms)

    def page(
        self, replica: int, after: bytes, limit: int, prefix: bytes = b"", bytes_max: int = HINTS_BYTES_IN_FLIGHT_MAX
    ) -> list[tuple[bytes, bytes]]:
        """Up to `limit` hints for `replica` that follow the stored key `after`, as (stored key, stored bytes).

        Only storage keys with `prefix` are included. Large hints shorten a page, so only an empty page means the end.
        """
        self._commits.flush()
        begin = hint_key(replica, prefix)
        found: list[tuple[bytes, bytes]] = []
        size_bytes = 0
        for pair in self._ports.engine.scan(Space.HINTS, after + b"\x00" if after else begin, prefix_end(begin)):
            found.append(pair)
            size_bytes += len(pair[1])
            if len(found) >= limit or size_bytes >= bytes_max:
                break
        return found

    def holds(self, key: bytes) -> bool:
        """True if this node has a hint of `key` for any replica. Raises `StorageError`."""
        if key in self.keys_resent_from_memory:
            return True
        return any(self._commits.get_hint(hint_key(replica, key)) is not None for replica in self.backlog_by_replica)

    def held(self, replicas: Sequence[int], key: bytes, actor_of: int = 0) -> tuple[Record | None, int]:
        """Return the merge of this node's hints of `key` for `replicas`, and the actor that a put may reuse (0: none).

        An actor is this node's id in a version vector (`dynamo.versions.actor`). The actor comes only from the hint for
        the replica `actor_of`. Other hints may lack some of that actor's writes, so a put based on them could repeat a
        version number.
        """
        if not self.backlog_by_replica:
            return None, 0
        record: Record | None = None
        actor = 0
        known: dict[Actor, int] = {}
        for replica in replicas:
            found, _ = self._read_hint(hint_key(replica, key))
            if found is not None:
                record = found.record if record is None else self._values.merged(key, record, found.record)
                if replica == actor_of:
                    actor = found.hint.actor
                    known = found.record.clock
        if record is not None and not includes_own_writes(actor, known, record.clock):
            actor = 0
        return record, actor

    def flush_and_merge_hints(self, replicas: Sequence[int], key: bytes) -> Record | None:
        """Merge the hints as `held` does, but flush them first, so that a crash cannot undo what a reader has seen."""
        if not self.backlog_by_replica:
            return None
        for replica in replicas:
            self._commits.write_hint_if_queued(hint_key(replica, key))
        return self.held(replicas, key)[0]

    def _read_hint(self, stored_key: bytes) -> tuple[DecodedHint | None, int]:
        """Return the hint and the bytes that it and its key occupy. The hint is None if it is absent or damaged."""
        stored = self._commits.get_hint(stored_key)
        if stored is None:
            return None, 0
        size_bytes = len(stored_key) + len(stored)
        try:
            hint = unpack_hint(stored_key, stored)
            return DecodedHint(hint, record_of(stored_key, hint)), size_bytes
        except DamagedRecord as error:
            self._ports.count("hints_damaged")
            log.error("%s", error)
            return None, size_bytes

    def _update_and_save_totals(self, replica: int, hints: int, size_bytes: int) -> None:
        """Update the number and size of the hints for `replica`. The caller queues the hint itself in the same
        batch."""
        self._update_backlog(replica, hints, size_bytes)
        if self.size_bytes > _SCANNED_BYTES_MAX:
            totals = [
                (number, backlog.hints, backlog.size_bytes) for number, backlog in self.backlog_by_replica.items()
            ]
            self._commits.put_meta(_TOTALS_KEY, add_checksum(msgspec.msgpack.encode(totals)))
        elif self._has_saved_totals:
            self._commits.put_meta(_TOTALS_KEY, None)
        self._has_saved_totals = self.size_bytes > _SCANNED_BYTES_MAX

    def _update_backlog(self, replica: int, hints: int, size_bytes: int) -> None:
        backlog = self.backlog_by_replica.get(replica)
        if backlog is None:
            backlog = self.backlog_by_replica[replica] = HintBacklog(self._ports.clock.monotonic_ms())
        backlog.hints += hints
        backlog.size_bytes += size_bytes
        self.size_bytes += size_bytes
        if backlog.hints <= 0:
            del self.backlog_by_replica[replica]
