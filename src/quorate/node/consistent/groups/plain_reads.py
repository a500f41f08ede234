"""Reads many keys for a program at their leader, as MGET does, without preparing them for writes.

A program cannot pause, so thousands of keys are *read ahead* in steps, while the leader notes which keys it writes.
For example, during the ten steps for 5,000 keys, other clients write 30 of them. The program then runs, and reads only
those 30 again. So it sees one moment, takes no lock, and never starts over.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.keyspace import key_hash
from quorate.base.limits import ONE_ROUND_RECORDS_BYTES_MAX
from quorate.dynamo.requests import GetResult
from quorate.net.waits import pause, run
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.key_writes import latest_record, needs_no_write
from quorate.node.consistent.groups.leader import Leader
from quorate.replica.registers.register_store import Held
from quorate.values.expiry.key_epochs import has_expired
from quorate.values.intent_types import KeyName
from quorate.values.pages.layout import is_paged
from quorate.values.plain.results import got

_KEYS_PER_STEP: Final = 512
_READS_AHEAD_MAX: Final = 4
"""How many programs may read ahead in one group at a time. Each holds its records in memory."""
_RETRY_MS: Final = 5


class PlainReads:
    """The reads of one batch."""

    def __init__(
        self,
        node: NodeContext,
        leader: Leader,
        usable_key: Callable[[Leader, KeyName], bytes],
        must_load: Callable[[Leader, bytes, Held], bool],
    ) -> None:
        """`usable_key` returns a name's storage key, or b"" if the leader cannot use it."""
        self._node = node
        self._leader = leader
        self._usable_key = usable_key
        self._must_load = must_load
        self._ring_version = node.view.version
        self.ahead: dict[KeyName, tuple[bytes, Held | None]] = {}
        """The storage key and record of each name that was read ahead."""
        self._written: set[bytes] = set()
        """The storage keys that the leader has written since it began to read ahead."""
        self.size_bytes = 0
        """The size of the records that `get` has returned."""
        self.may_use_lease = leader.has_lease()
        """False once the batch has done anything that a read lease does not cover."""

    def is_valid_for(self, leader: Leader) -> bool:
        return leader is self._leader and self._ring_version == self._node.view.version

    def get(self, name: KeyName, now_ms: int) -> GetResult | None:
        """Read a key. Returns None if that needs a load, a wait, a write or pages."""
        known = self.ahead.get(name)
        key = self._usable_key(self._leader, name) if known is None else known[0]
        held = None if known is None or key in self._written else known[1]
        if held is None:
            held = self._latest(key)
        if held is None or (held.register is not None and has_expired(held.register, now_ms)):
            return None
        self.size_bytes += len(held.body)
        self.may_use_lease = self.may_use_lease and self._leader.lease_covers(key, held)
        return got(held.register, key_hash(key), now_ms)

    def _latest(self, key: bytes) -> Held | None:
        leader = self._leader
        if not key or leader.awaits_sync(key):
            return None
        try:
            held = latest_record(self._node.storage.registers, leader.tail, leader, key)
        except StorageError:
            return None
        if is_paged(held.register) or not needs_no_write(held):
            return None
        return None if self._must_load(leader, key, held) else held

    def cold_keys(self, names: Sequence[KeyName]) -> list[bytes]:
        """Return the storage keys of those names that must first be read from a slow disk."""
        keys = [self._usable_key(self._leader, name) for name in names]
        return [key for key in keys if key and self._node.storage.cold_reads.uncached_rows_for([key], True)]

    def read_ahead(self, names: Sequence[KeyName], then: Callable[[PlainReads | None], None]) -> None:
        """Read `names` in steps. The records are valid only while `then` runs. It gets None if it must ask again."""
        if len(self._leader.tail.write_observers) >= _READS_AHEAD_MAX:
            self._node.ports.scheduler.call_later(_RETRY_MS, lambda: then(None))
        else:
            run(self._read_in_steps(names, then))

    async def _read_in_steps(self, names: Sequence[KeyName], then: Callable[[PlainReads | None], None]) -> None:
        leader = self._leader
        observer = self._written.add
        leader.tail.write_observers.append(observer)
        self.size_bytes = size_bytes = 0
        for begin in range(0, len(names), _KEYS_PER_STEP):
            await pause(self._node.ports, 0)
            keys = {name: self._usable_key(leader, name) for name in names[begin : begin + _KEYS_PER_STEP]}
            if size_bytes > ONE_ROUND_RECORDS_BYTES_MAX or not all(keys.values()):
                break
            await self._node.storage.cold_reads.records(list(keys.values()))
            for name, key in keys.items():
                if size_bytes <= ONE_ROUND_RECORDS_BYTES_MAX:
                    held = self._latest(key)
                    self.ahead[name] = (key, held)
                    size_bytes += 0 if held is None else len(held.body)
        leader.tail.write_observers.remove(observer)
        then(self)
