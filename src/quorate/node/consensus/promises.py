"""What this node has promised about registers and not accepted since, kept on its disk beside the data.

A promise is written in the same batch as whatever goes with it, and read again after a restart. If one is damaged, this
node has forgotten what it has promised (`node.consensus.votes`).
"""

from __future__ import annotations

import logging
from typing import Final

import msgspec

from quorate.base.errors import Overloaded
from quorate.base.ports import Engine, Space
from quorate.dynamo.versions.record_types import NO_BALLOT, Ballot
from quorate.storage.commit_queue import CommitQueue, no_waiter
from quorate.storage.documents import opened, sealed

log = logging.getLogger(__name__)

PREFIX: Final = b"promise "
"""Of the document's key; the storage key follows."""
REMOVED_KEY: Final = b"removed registers"
PROMISES_MAX: Final = 65_536
_END: Final = b"promise!"


class Promises:
    """`given` is empty unless a write was interrupted, or is under way."""

    def __init__(self, engine: Engine, commits: CommitQueue) -> None:
        self._commits = commits
        self.damaged = False
        self.given: dict[bytes, Ballot] = {}
        """Storage key → the greatest ballot that was promised."""
        for key, document in engine.scan(Space.META, PREFIX, _END):
            self.given[key[len(PREFIX) :]] = self._read(key, document)
        removed = engine.get(Space.META, REMOVED_KEY)
        self.removed = NO_BALLOT if removed is None else self._read(REMOVED_KEY, removed)
        """The greatest ballot of all registers that were removed here. Whoever writes one of them anew has to go above
        it: another replica may still have what was removed."""

    def give(self, key: bytes, ballot: Ballot) -> None:
        """Written with the batch of this turn. Raises `Overloaded`."""
        if len(self.given) >= PROMISES_MAX and key not in self.given:
            raise Overloaded("too many writes were interrupted; they are completed in the background", 1_000)
        self.given[key] = ballot
        self._commits.put_meta(PREFIX + key, sealed(msgspec.msgpack.encode(ballot)))

    def keep(self, key: bytes, ballot: Ballot) -> None:
        """A write under `ballot` is accepted: what was promised to it, or to a smaller one, is over."""
        given = self.given.get(key)
        if given is not None and given <= ballot:
            del self.given[key]
            self._commits.put_meta(PREFIX + key, None)

    def drop(self, key: bytes) -> None:
        """No write that this promise was for can come any more."""
        del self.given[key]
        self._commits.put_meta(PREFIX + key, None)
        self._commits.wait(False, no_waiter, None)

    def on_removed(self, ballot: Ballot) -> None:
        """A register with this ballot is removed in the same batch."""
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
