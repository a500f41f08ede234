"""Remembers whether a key had expired when it was written again, for a timer that fires afterwards (`expiries`).

Say a key expires at 12:00:00.00, and its timer reads it at .10 and finds a value from .05. Either the key expired, or
its TTL was extended just in time. The two differ in the *first* write after the version with that expiry, so this
module compares each version with the one before. A stall or a lost peer can hide a version. No expiry is assumed
then, because announcing that of a live key does more harm than losing an event.
"""

from collections import OrderedDict
from contextlib import suppress
from math import inf
from typing import Final

import msgspec

from quorate.base.errors import StorageError
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import decode_record
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.replica.consensus.messages import Entry
from quorate.replica.consensus.tail import Tail
from quorate.replica.sizes.meter import earliest_expiry_ms
from quorate.storage.envelope import unpack
from quorate.values.expiry.expired_records import expires_at_ms
from quorate.values.versions.contexts import context_of

_EXPIRIES_MAX: Final = 100_000
_CATCH_UP_MS: Final = 10_000
"""How long after a peer's return, or a gap in a log, this node assumes that it may lack versions."""
_AFTER_STALL_MS: Final = 100
"""How long after a stall several versions of a key may still be stored as one."""


class ReplacedExpiries(Component):
    """Judges the due timers of keys that have been written again."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self.has_expired: OrderedDict[tuple[int, bytes], bool] = OrderedDict()
        """By (Unix time, storage key). False if the key was changed in time, and this node has learned it late."""
        self._gap_ms = -inf
        """The last monotonic time at which this node may have missed a version."""
        self._next_entries: dict[tuple[int, ...], int] = {}
        """The number of the next entry in each group's log. A slow follower skips entries."""

    def on_tick(self, fired_until_ms: int) -> None:
        """Forget the expiries whose timers have fired, and look for lost peers."""
        while self.has_expired and next(iter(self.has_expired))[0] < fired_until_ms:
            self.has_expired.popitem(last=False)
        if self._peers.unusable():
            self._gap_ms = self._ports.clock.monotonic_ms()

    def before_append(self, tail: Tail, entry: Entry) -> None:
        """Examine writes with `conflicts=none`. Only the log has all their versions: storage gets just the latest."""
        if self._next_entries.get(tail.voters, entry.ballot.step) != entry.ballot.step:
            self._gap_ms = self._ports.clock.monotonic_ms()
        self._next_entries[tail.voters] = entry.ballot.step + 1
        for key, body in entry.records.items():
            with suppress(StorageError, msgspec.DecodeError):
                self._compare(key, tail.recent.get(key) or self._storage.consensus_records.stored(key).body, body)

    def before_store(self, key: bytes, replaced: bytes, stored: bytes) -> None:
        """Examine a write in an always-writable bucket."""
        running_ms = self._peers.detector.ms_since_last_stall(self._ports.clock.monotonic_ms())
        if running_ms > _AFTER_STALL_MS and not self._view.bucket_of(key).uses_consensus:
            with suppress(StorageError, msgspec.DecodeError):
                self._compare(key, unpack(key, replaced)[2], unpack(key, stored)[2])

    def _compare(self, key: bytes, old_body: bytes, body: bytes) -> None:
        clock = self._ports.clock
        if not old_body or not 0 < earliest_expiry_ms(old_body) <= clock.wall_ms():
            return
        _, expiry_ms = _lifetime_of(old_body)
        if not 0 < expiry_ms <= clock.wall_ms() or len(self.has_expired) >= _EXPIRIES_MAX:
            return
        written_ms, new_expiry_ms = _lifetime_of(body)
        if written_ms < expiry_ms:
            if new_expiry_ms != expiry_ms:
                self.has_expired[expiry_ms, key] = False
        elif clock.monotonic_ms() - self._gap_ms >= _CATCH_UP_MS:
            self.has_expired[expiry_ms, key] = True


def _lifetime_of(body: bytes) -> tuple[int, int]:
    """The Unix times of a record's last write, and of its expiry (0 for none)."""
    record = decode_record(body)
    written_ms = context_of(record).time >> LOGICAL_BITS
    return written_ms, expires_at_ms(record, written_ms, False)
