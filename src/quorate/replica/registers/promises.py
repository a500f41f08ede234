"""Stores this node's open Paxos promises: the ballots that it has promised but not yet accepted.

A promise is written to disk with the current batch of writes, and loaded again after a restart. If a stored promise is
damaged, the node stops voting until it has recovered (`votes`).
"""

from __future__ import annotations

import logging
from typing import Final

import msgspec

from quorate.base.errors import Overloaded
from quorate.base.ports import Engine, Space
from quorate.storage.commit_queue import CommitQueue, no_waiter
from quorate.storage.documents import opened, sealed
from quorate.values.registers.register_types import NO_BALLOT, Ballot

log = logging.getLogger(__name__)

PREFIX: Final = b"promise "
"""A promise is stored under this prefix plus the register's storage key."""
REMOVED_KEY: Final = b"removed registers"
PROMISES_MAX: Final = 65_536
_END: Final = b"promise!"


class Promises:
    """Holds the open promises, in memory and on disk. Only keys with a running or interrupted write have one."""

    def __init__(self, engine: Engine, commits: CommitQueue) -> None:
        self._commits = commits
        self.damaged = False
        self.given: dict[bytes, Ballot] = {}
        """Storage key → the highest ballot that this node has promised."""
        for key, document in engine.scan(Space.META, PREFIX, _END):
            self.given[key[len(PREFIX) :]] = self._read(key, document)
        removed = engine.get(Space.META, REMOVED_KEY)
        self.removed = NO_BALLOT if removed is None else self._read(REMOVED_KEY, removed)
        """The highest ballot of any `conflicts=none` record that this node has removed. A write that recreates a key
        needs a higher ballot, because another replica may still have the removed record."""

    def give(self, key: bytes, ballot: Ballot) -> None:
        """Promise `ballot`, and add the promise to the current commit batch. Raises `Overloaded`."""
        if len(self.given) >= PROMISES_MAX and key not in self.given:
            raise Overloaded("too many writes were interrupted; they are completed in the background", 1_000)
        self.given[key] = ballot
        self._commits.put_meta(PREFIX + key, sealed(msgspec.msgpack.encode(ballot)))

    def keep(self, key: bytes, ballot: Ballot) -> None:
        """Delete the key's promise, if it is no higher than `ballot`, the ballot of a write that is being accepted."""
        given = self.given.get(key)
        if given is not None and given <= ballot:
            del self.given[key]
            self._commits.put_meta(PREFIX + key, None)

    def drop(self, key: bytes) -> None:
        """Delete a promise that no future proposal can depend on."""
        del self.given[key]
        self._commits.put_meta(PREFIX + key, None)
        self._commits.wait(False, no_waiter, None)

    def on_removed(self, ballot: Ballot) -> None:
        """Raise `removed` to `ballot`, the ballot of a record that is being removed."""
        if ballot > self.removed:
            self.removed = ballot
            self._commits.put_meta(REMOVED_KEY, sealed(msgspec.msgpack.encode(ballot)))

    def _read(self, key: bytes, document: bytes) -> Ballot:
        raw = opened(document)
        if raw is None:
            log.error("the promise under %r is damaged: this node does not vote until it has learned again", key)
            self.damaged = True
            return NO_BALLOT
        return msgspec.msgpack.decode(raw, type=Ballot)
