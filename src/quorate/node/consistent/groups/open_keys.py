"""Opens the keys that a program batch uses at their leader. A key is prepared for writes only when a command needs
that.

A program cannot pause, so thousands of keys are *read ahead* in steps, while the leader notes which keys it writes.
For example, during the ten steps for 5,000 keys, other clients write 30 of them. The program then runs, and reads only
those 30 again. So it sees one moment, takes no lock, and never starts over.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.limits import ONE_ROUND_RECORDS_BYTES_MAX
from quorate.dynamo.requests import GetResult
from quorate.net.waits import pause, run
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.key_places import KeyPlaces, Place
from quorate.node.consistent.groups.key_writes import KeyWrite, latest_record, needs_no_write
from quorate.node.consistent.groups.leader import Leader
from quorate.replica.consensus.record_store import Held
from quorate.values.collections.open_value import OpenValue
from quorate.values.expiry.key_epochs import has_expired
from quorate.values.intent_types import KeyName
from quorate.values.pages.layout import is_paged

_KEYS_PER_STEP: Final = 512
_READS_AHEAD_MAX: Final = 4
"""How many programs may read ahead in one group at a time. Each holds its records in memory."""
_RETRY_MS: Final = 5


class OpenKey:
    """A key that the programs of a batch use."""

    def __init__(self, place: Place, held: Held, must_load: bool) -> None:
        self.place = place
        self.held = held
        """The key's record before the batch."""
        self.must_load = must_load
        self.prepared: KeyWrite | None = None
        """None while commands have only read `held` as it is."""
        self.value: OpenValue | None = None
        """The key's value, with the changes that are not in its record yet. None if only the record has it."""
        self.found: GetResult | None = None
        """The result of the last get of the record."""

    @property
    def write(self) -> KeyWrite:
        assert self.prepared is not None
        return self.prepared

    def reopen(self) -> None:
        self.value = self.write.value.opened()
        self.found = None


class KeyOpener:
    """Opens the keys of one attempt to run a batch."""

    def __init__(
        self, node: NodeContext, leader: Leader, places: KeyPlaces, must_load: Callable[[Leader, bytes, Held], bool]
    ) -> None:
        self._node = node
        self._leader = leader
        self._places = places
        self._must_load = must_load
        self._ring_version = node.view.version
        self.ahead: dict[KeyName, OpenKey] = {}
        self._written: set[bytes] = set()
        """The storage keys that the leader has written since it began to read ahead."""

    def is_valid_for(self, leader: Leader) -> bool:
        return leader is self._leader and self._ring_version == self._node.view.version

    def open(self, name: KeyName) -> OpenKey | None:
        """Returns None if the leader cannot use the key now."""
        known = self.ahead.get(name)
        if known is not None and known.place.key not in self._written:
            return known
        place = self._places.find(self._leader, name)
        return None if place is None else self._open_at(place)

    def _open_at(self, place: Place) -> OpenKey | None:
        leader = self._leader
        try:
            held = latest_record(self._node.storage.consensus_records, leader.tail, leader, place.key)
        except StorageError:
            return None
        return OpenKey(place, held, self._must_load(leader, place.key, held))

    def may_show(self, key: OpenKey, now_ms: int) -> bool:
        """True if a get of the key needs no write, no sync and no pages."""
        record = key.held.record
        if record is not None and (is_paged(record) or not needs_no_write(key.held) or has_expired(record, now_ms)):
            return False
        return not self._leader.awaits_sync(key.place.key)

    def lease_covers(self, keys: Iterable[OpenKey]) -> bool:
        """True if a reply that depends only on these keys needs no round."""
        leader = self._leader
        return leader.has_lease() and all(
            (key.prepared is None or not key.prepared.value.changed)
            and needs_no_write(key.held)
            and leader.lease_covers(key.place.key, key.held)
            for key in keys
        )

    def cold_keys(self, names: Sequence[KeyName]) -> list[bytes]:
        """Return the storage keys of those names that must first be read from a slow disk."""
        places = [self._places.find(self._leader, name) for name in names if name not in self.ahead]
        cold_reads = self._node.storage.cold_reads
        return [one.key for one in places if one is not None and cold_reads.uncached_rows_for([one.key], True)]

    def read_ahead(self, names: Sequence[KeyName], then: Callable[[KeyOpener | None], None]) -> None:
        """Open `names` in steps. The keys are valid only while `then` runs. It gets None if it must ask again."""
        if len(self._leader.tail.write_observers) >= _READS_AHEAD_MAX:
            self._node.ports.scheduler.call_later(_RETRY_MS, lambda: then(None))
        else:
            run(self._read_in_steps(names, then))

    async def _read_in_steps(self, names: Sequence[KeyName], then: Callable[[KeyOpener | None], None]) -> None:
        leader = self._leader
        observer = self._written.add
        leader.tail.write_observers.append(observer)
        size_bytes = 0
        for begin in range(0, len(names), _KEYS_PER_STEP):
            await pause(self._node.ports, 0)
            found = {name: self._places.find(leader, name) for name in names[begin : begin + _KEYS_PER_STEP]}
            places = {name: place for name, place in found.items() if place is not None}
            if size_bytes > ONE_ROUND_RECORDS_BYTES_MAX or len(places) < len(found):
                break
            await self._node.storage.cold_reads.records([place.key for place in places.values()])
            for name, place in places.items():
                key = self._open_at(place) if size_bytes <= ONE_ROUND_RECORDS_BYTES_MAX else None
                if key is not None:
                    self.ahead[name] = key
                    size_bytes += len(key.held.body)
        leader.tail.write_observers.remove(observer)
        then(self)
