"""The hints that this node keeps for others: storing, reading, counting, and their bounds.

Counted incrementally and recounted at start, so that the bound on bytes holds over restarts.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from quorate.base.errors import DamagedRecord, Overloaded
from quorate.base.keyspace import prefix_end
from quorate.base.limits import EXCHANGE_RECORD_BYTES_MAX, HINTS_BYTES_IN_FLIGHT_MAX
from quorate.base.ports import Clock, Engine, Space
from quorate.dynamo.hints.hint import Hint, hint_key, pack_hint, record_of, split_hint_key, unpack_hint
from quorate.dynamo.quorum.messages import FLAG_FSYNC, FLAG_KEEPS_ELEMENTS, FLAG_REGISTER, FLAG_REPLACES_ALL
from quorate.dynamo.versions.actor import remembers
from quorate.dynamo.versions.record import Actor, Record, encode_record, record_of_peer
from quorate.node.consensus.registers import Merge, joined
from quorate.node.pages.replica.store import PageStore
from quorate.node.retries.deduplication_store import DeduplicationStore
from quorate.storage.commit_queue import CommitQueue, no_waiter

log = logging.getLogger(__name__)

_END = b"\xff\xff\xff"


class HomeCount:
    """How much is kept for one home."""

    __slots__ = ("hints", "since_ms", "size_bytes")

    def __init__(self, now_ms: float) -> None:
        self.hints = 0
        self.size_bytes = 0
        self.since_ms = now_ms
        """No hint here is older (monotonic milliseconds), except those from before this process began."""


class _Kept(NamedTuple):
    hint: Hint
    record: Record
    """What is in its body."""


class HintStore:
    """Hints by home."""

    def __init__(
        self,
        *,
        engine: Engine,
        commits: CommitQueue,
        clock: Clock,
        bytes_max: int,
        count: Callable[[str], None],
        pages: PageStore,
        endings: DeduplicationStore,
    ) -> None:
        self._endings = endings
        self._pages = pages
        self._engine = engine
        self._commits = commits
        self._clock = clock
        self.bytes_max = bytes_max
        self._count = count
        self.by_replica: dict[int, HomeCount] = {}
        self.in_memory: Counter[bytes] = Counter()
        """The keys of records that this node keeps sending, and may not store (`node.leases.requeue`)."""
        self.size_bytes = 0
        for stored_key, stored in engine.scan(Space.HINTS, b"", _END):
            self._add(split_hint_key(stored_key)[0], 1, len(stored_key) + len(stored))

    def keep(
        self,
        home: int,
        key: bytes,
        body: bytes,
        flags: int,
        actor: int,
        callback: Callable[[Any, bool], None] = no_waiter,
        argument: Any = None,
        synced: bool | None = None,
    ) -> None:
        """Keep `body`, a record, for `home`; `callback(argument, durable)` follows, after a sync if `synced`.

        `synced` None: as `flags` say.

        Raises `Overloaded` if the bound on bytes is reached, `PeerError` if `body` is no record.
        """
        stored_key = hint_key(home, key)
        old, old_bytes = self._read(stored_key)
        record = record_of_peer(body)
        self._pages.require(key, record)
        if old is not None and flags & FLAG_REGISTER:
            # A merge would drop the ballots, which alone order the copies of a conflicts=none key.
            body = joined([old.hint.body, body], partial(self._pages.synced, key))
        elif old is not None:
            record = _merged(old.record, record, partial(self._pages.synced, key))
            body = encode_record(record)
            if remembers(old.hint.actor, old.record.clock, record.clock):
                actor = actor or old.hint.actor
        stored = pack_hint(stored_key, Hint(flags & ~(FLAG_REPLACES_ALL | FLAG_KEEPS_ELEMENTS), actor, body))
        if len(body) > EXCHANGE_RECORD_BYTES_MAX:
            self._count("hints_refused")
            raise Overloaded("this node's hint for the key would be too large to be delivered", 1_000)
        growth = len(stored_key) + len(stored) - old_bytes
        if growth > 0 and self.size_bytes + growth > self.bytes_max:
            self._count("hints_refused")
            raise Overloaded("this node's limit for hints is reached", 1_000)
        self._add(home, 0 if old_bytes else 1, growth)
        self._count("hints_kept")
        if not flags & FLAG_REGISTER:
            self._endings.note(key, None if old is None else old.record, record, is_hint=True)
        if synced is None:
            synced = bool(flags & FLAG_FSYNC)
        self._commits.put_hint(stored_key, stored, synced, callback, argument)

    def remove_if_unchanged(self, stored_key: bytes, stored: bytes) -> bool:
        """Remove a hint whose content has reached its home, or is of no use, unless it was changed meanwhile."""
        if self._commits.get_hint(stored_key) != stored:
            return False
        self._add(split_hint_key(stored_key)[0], -1, -len(stored_key) - len(stored))
        self._commits.put_hint(stored_key, None, False, no_waiter, None)
        return True

    def all_delivered(self, home: int, before_ms: float) -> None:
        """What was kept for `home` before this moment has been delivered."""
        count = self.by_replica.get(home)
        if count is not None:
            count.since_ms = max(count.since_ms, before_ms)

    def page(self, home: int, after: bytes, limit: int, of: bytes = b"") -> list[tuple[bytes, bytes]]:
        """Up to `limit` hints of `home` in order, as (stored key, stored bytes), from above the stored key `after`;
        only those whose storage keys begin with `of`. Fewer if they are large; none: that was the end."""
        self._commits.flush()
        begin = hint_key(home, of)
        found: list[tuple[bytes, bytes]] = []
        size_bytes = 0
        for pair in self._engine.scan(Space.HINTS, after + b"\x00" if after else begin, prefix_end(begin)):
            found.append(pair)
            size_bytes += len(pair[1])
            if len(found) >= limit or size_bytes >= HINTS_BYTES_IN_FLIGHT_MAX:
                break
        return found

    def holds(self, key: bytes) -> bool:
        """Does this node keep anything of `key`, for any home? Raises `StorageError`."""
        if key in self.in_memory:
            return True
        return any(self._commits.get_hint(hint_key(home, key)) is not None for home in self.by_replica)

    def held(self, write_replicas: Sequence[int], key: bytes, actor_of: int = 0) -> tuple[Record | None, int]:
        """What this node keeps of `key` for any of `write_replicas`, merged; and the actor to go on with for
        `actor_of`, or 0.

        An actor lives and ends with one hint. Another home's hint may hold it with fewer events, and going on from
        there would issue a dot twice.
        """
        if not self.by_replica:
            return None, 0
        record: Record | None = None
        actor = 0
        known: dict[Actor, int] = {}
        for home in write_replicas:
            kept, _ = self._read(hint_key(home, key))
            if kept is not None:
                record = kept.record if record is None else self._pages.synced(key, record, kept.record)
                if home == actor_of:
                    actor, known = kept.hint.actor, kept.record.clock
        if record is not None and not remembers(actor, known, record.clock):
            actor = 0
        return record, actor

    def held_written(self, write_replicas: Sequence[int], key: bytes) -> Record | None:
        """As `held`, for whoever shows it to somebody else: a kill does not take it back any more."""
        if not self.by_replica:
            return None
        for home in write_replicas:
            self._commits.write_hint_if_queued(hint_key(home, key))
        return self.held(write_replicas, key)[0]

    def _read(self, stored_key: bytes) -> tuple[_Kept | None, int]:
        """(the hint, its size in bytes with its key); a damaged one counts as not there, but its size counts."""
        stored = self._commits.get_hint(stored_key)
        if stored is None:
            return None, 0
        size_bytes = len(stored_key) + len(stored)
        try:
            hint = unpack_hint(stored_key, stored)
            return _Kept(hint, record_of(stored_key, hint)), size_bytes
        except DamagedRecord as error:
            self._count("hints_damaged")
            log.error("%s", error)
            return None, size_bytes

    def _add(self, home: int, hints: int, size_bytes: int) -> None:
        count = self.by_replica.get(home)
        if count is None:
            count = self.by_replica[home] = HomeCount(self._clock.monotonic_ms())
        count.hints += hints
        count.size_bytes += size_bytes
        self.size_bytes += size_bytes
        if count.hints <= 0:
            del self.by_replica[home]


def _merged(old: Record, new: Record, merge: Merge) -> Record:
    """What a hint says after another write. Which of several siblings stay, the home decides."""
    return merge(old, new)
