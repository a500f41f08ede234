"""What one run of a transaction's function has read and written, and the `KV.TRANSACT` that commits it. No IO."""

from __future__ import annotations

from typing import Any

from quorate.base.errors import CallerError, PeerError
from quorate.base.keyspace import slot_of_name, split_name
from quorate.base.limits import ISOLATED_KEYS_MAX
from quorate.client.values import Codec, Got, encode_value, got_of_reply
from quorate.client.wire.commands import Seconds, seconds_of
from quorate.client.wire.protocol import Command, Safety, encode

Replies = dict[bytes, list[Any]]
"""The reply to KV.GET for each key, by the key's name."""


class TransactionLog:
    """Records the reads and writes of one run. After a conflict, `snapshot` has the keys' values for the next run."""

    def __init__(self, snapshot: Replies | None = None) -> None:
        self._snapshot = snapshot or {}
        self._reads: Replies = {}
        self._writes: dict[bytes, tuple[bytes, ...]] = {}
        """The KV.TRANSACT clause of each key's last write, by the key's name."""
        self._open = True

    def known(self, name: bytes, codec: Codec | None) -> Got | None:
        """Return the key's value as this transaction sees it, or None if the key must first be read from the
        cluster."""
        self._check_open()
        write = self._writes.get(name)
        if write is not None:
            return Got("", [[write[2], write[3], 0, 0]] if write[0] == b"PUT" else [], codec)
        reply = self._reads.get(name) or self._snapshot.get(name)
        return None if reply is None else self.read(name, reply, codec)

    def read(self, name: bytes, reply: list[Any], codec: Codec | None) -> Got:
        """Record the `reply` to a read, and return its value. Of two concurrent reads of a key, the first counts."""
        self._check_open()
        return got_of_reply(self._reads.setdefault(name, reply), codec)

    def put(self, name: bytes, value: Any, ttl: Seconds | None, content_type: str | None, codec: Codec | None) -> None:
        self._check_open()
        data, content_type = encode_value(value, content_type, codec)
        self._writes[name] = (b"PUT", name, data, content_type.encode(), b"-1" if ttl is None else seconds_of(ttl))

    def delete(self, name: bytes) -> None:
        self._check_open()
        self._writes[name] = (b"DEL", name)

    def close(self, failed: bool) -> None:
        """End the run. If the function has `failed`, drop its writes, so that the commit only validates its reads."""
        self._open = False
        if failed:
            self._writes.clear()

    @property
    def writes(self) -> bool:
        return bool(self._writes)

    def command(self) -> tuple[Command, bytes] | None:
        """Return the commit command and the bucket to route it by, or None if there is nothing to write or validate."""
        if not self._writes and self._reads.keys() <= self._snapshot.keys():
            return None
        names = list(dict.fromkeys([*self._writes, *self._reads]))
        if len(names) > ISOLATED_KEYS_MAX:
            raise CallerError(f"a transaction uses at most {ISOLATED_KEYS_MAX} keys; this one has {len(names)}")
        clauses = [(b"IF", name, reply[0]) for name, reply in self._reads.items()] + list(self._writes.values())
        head = encode(b"KV.TRANSACT", *[part for clause in clauses for part in clause])
        safety = Safety.ONCE if self._writes else Safety.READ
        # Route by the smallest key, so that transactions on the same keys go to the same node.
        first = min(self._writes or self._reads)
        return Command("the transaction", head, bytes, safety, slot_of_name(first), also=list), split_name(first)[0]

    def snapshot_in(self, reply: list[Any]) -> Replies:
        """Return the keys' current values from the reply to a commit that met a conflict."""
        if len(reply) != len(self._reads):
            raise PeerError("the node's reply to KV.TRANSACT does not have one entry for each condition")
        for entry in reply:
            got_of_reply(entry, None)
        return dict(zip(self._reads, reply, strict=True))

    def _check_open(self) -> None:
        if not self._open:
            raise CallerError("this transaction has ended; use it only inside its function")
