"""A simulated client of counters, hashes and sets, and the check of its writes.

Each client increments by its own power of 1,000, so a sum shows how many of each client's increments it contains.
Collections are checked element by element. An acknowledged add survives if every remove ended before it began. In a
strict bucket, an element must stay removed if every add was acknowledged before its acknowledged remove. Otherwise both
results are allowed, because a concurrent add wins.

The reply to a write is checked like a read: it gives the new sum, or says that nothing changed. (Two concurrent
identical writes may both report a change.) A client usually repeats an add or remove whose outcome is unknown, and so
often finds its work already done.
"""

from typing import Final

import msgspec

from quorate.base.failure import Failure
from quorate.base.keyspace import split_storage_key
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.versions.record import Record
from quorate.interface.store import KeysRequest
from quorate.values.elements.changes import ADD, ADDED, ASSIGN, CLEAR, REMOVE, Change
from quorate.values.elements.elements import COUNTER, HASH, SET, elements_of_type, values
from quorate.values.plain.results import get_result
from quorate.values.requests import ChangeElements, DataWrite, PutRequest
from quorate_testing.sim.base.buckets import BUCKET_ELEMENTS
from quorate_testing.sim.base.history import History, Violation, WriteEntry
from quorate_testing.sim.base.options import ELEMENT_CLIENTS_MAX
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.machine.pages import with_all_elements
from quorate_testing.sim.storage.dispatcher import Attempt, Dispatcher, Request, Result

COUNTERS: Final = {b"count": COUNTER, b"counts": HASH + b"n"}
"""For each counter key, the name of the element that clients increment: the whole value, or a field of a hash."""
COLLECTIONS: Final = {b"set": SET, b"hash": HASH}
KEYS: Final = (*COUNTERS, *COLLECTIONS)
KEY_NAMES: Final = [(BUCKET_ELEMENTS, key) for key in KEYS]
MEMBERS: Final = 40
"""Number of possible members of each collection."""
INCREMENTS_MAX: Final = 999
"""Maximum number of times that each client increments a counter."""
CLEAR_SHARE: Final = 0.03
"""Share of a collection's changes that clear it, either like DEL or by removing its members."""
REPEAT_SHARE: Final = 0.8
THINK_TIME_MEAN_MS: Final = 60.0
NEVER_US: Final = 1 << 62


class ElementWriteEntry(msgspec.Struct):
    """One increment, add or remove. If its outcome is unknown, it has no end time, because it may still take effect."""

    storage_key: bytes
    client: int
    change: Change
    invoked_us: int
    ended_us: int = NEVER_US
    acknowledged: bool = False
    region: str = ""

    def affects_element(self, name: bytes) -> bool:
        return self.change.name == name or self.change.action == CLEAR


class ElementReadEntry(msgspec.Struct):
    """The state of a counter or collection, as a read or the reply to a write showed it."""

    storage_key: bytes
    invoked_us: int
    ended_us: int
    sum: int | None
    """The counter's value. None for a collection."""
    members: dict[bytes, bool]
    """Whether each element is present. Empty for a counter."""
    fields: dict[bytes, bytes]
    """The value that was read for each field."""
    own: ElementWriteEntry | None = None
    """The write that this reply belongs to. None for a read."""
    region: str = ""
    """The region of the read. Empty if it applies to all regions."""


class ElementHistory:
    """The operations of all element clients. Failed writes are omitted."""

    def __init__(self) -> None:
        self.by_key: dict[bytes, list[ElementWriteEntry]] = {}
        self.reads: list[ElementReadEntry] = []
        self.keys_in_flight: dict[int, bytes] = {}
        """The key of each client's write in flight. The write may be acknowledged before the client knows it."""


class ElementClient:
    """Reads and changes counters, hashes and sets, one request at a time."""

    def __init__(self, number: int, place: int, workload: Dispatcher, history: ElementHistory, rng: SeededRng) -> None:
        """`place` is this client's index among the element clients."""
        self.number = number
        self.rng = rng
        self.resting = False
        """True while the client is paused."""
        self._client_index = place
        self._workload = workload
        self._history = history
        self._increment_counts = dict.fromkeys(COUNTERS, 0)
        self._assignment_count = 0
        self._write_in_flight: ElementWriteEntry | None = None
        self._to_repeat: tuple[bytes, Change] | None = None

    def schedule_request(self) -> None:
        self._workload.cluster.loop.after_ms(1 + self.rng.exponential(THINK_TIME_MEAN_MS), self._send_request)

    def _send_request(self) -> None:
        workload, rng = self._workload, self.rng
        self.resting = workload.resting
        if not workload.issuing or self.resting:
            return
        node = workload.choose_node(self.number, rng)
        timeout_ms = 300 + rng.below(700)
        repeat, self._to_repeat = self._to_repeat, None
        key = rng.choice(KEYS) if repeat is None else repeat[0]
        if repeat is None and rng.chance(0.15):
            workload.send(self, node, GetRequest(BUCKET_ELEMENTS, key, 0, timeout_ms), None)
            return
        if key in COLLECTIONS:
            change = self._draw_change(COLLECTIONS[key]) if repeat is None else repeat[1]
        elif self._increment_counts[key] < INCREMENTS_MAX:
            self._increment_counts[key] += 1
            change = Change(ADD, COUNTERS[key], 1_000**self._client_index)
        else:
            self.schedule_request()
            return
        storage_key = workload.cluster.locate(BUCKET_ELEMENTS, key)
        region = workload.region_of(self.number)
        self._write_in_flight = ElementWriteEntry(
            storage_key, self._client_index, change, workload.cluster.loop.now_us, region=region
        )
        self._history.by_key.setdefault(storage_key, []).append(self._write_in_flight)
        self._history.keys_in_flight[self.number] = storage_key
        if change.action == CLEAR and rng.chance(0.5):
            workload.send(self, node, PutRequest(BUCKET_ELEMENTS, key, timeout_ms=timeout_ms, delete=True), None)
        else:
            workload.send(self, node, ChangeElements(BUCKET_ELEMENTS, key, (change,), timeout_ms=timeout_ms), None)

    def _draw_change(self, kind: bytes) -> Change:
        if self.rng.chance(CLEAR_SHARE):
            return Change(CLEAR, kind)
        name = kind + b"m%d" % self.rng.below(MEMBERS)
        if self.rng.chance(0.4):
            return Change(REMOVE, name)
        self._assignment_count += 1
        return Change(
            ASSIGN, name, b"%d of %d" % (self._assignment_count, self._client_index) if kind == HASH else None
        )

    def on_answer(
        self,
        attempt: Attempt | None,
        request: Request,
        entry: WriteEntry | None,
        result: Result | None,
        invoked_us: int,
    ) -> None:
        workload, now_us = self._workload, self._workload.cluster.loop.now_us
        key = workload.cluster.locate(request.bucket, request.key) if not isinstance(request, KeysRequest) else b""
        region = workload.serving_region(attempt.node, key) if attempt is not None else ""
        if isinstance(request, GetRequest):
            if isinstance(result, GetResult):
                seen = state_of_read(request.key, with_all_elements(workload.cluster.written_pages(), result))
                self._history.reads.append(ElementReadEntry(key, invoked_us, now_us, *seen, region=region))
            workload.count("cells read" if isinstance(result, GetResult) else "cells not read")
            self.schedule_request()
            return
        own = self._write_in_flight
        assert own is not None
        del self._history.keys_in_flight[self.number]
        if isinstance(result, PutResult):
            workload.count("cells changed")
            own.acknowledged, own.ended_us, own.region = True, now_us, region
            seen = state_of_write(own.change, result)
            self._history.reads.append(ElementReadEntry(own.storage_key, invoked_us, now_us, *seen, own, region))
            workload.cluster.observer.record_acknowledged_clock(own.storage_key, result.context.clock)
        elif result is None or (isinstance(result, Failure) and result.kind == "unknown"):
            workload.count("cells maybe changed")
            # Each value of a field must identify one write, so an assignment of one is not repeated.
            if isinstance(request, DataWrite) and own.change.value is None and self.rng.chance(REPEAT_SHARE):
                self._to_repeat = (request.key, own.change)
        else:
            workload.count("cells not changed")
            self._history.by_key[own.storage_key].remove(own)
        self.schedule_request()


ObservedState = tuple[int | None, dict[bytes, bool], dict[bytes, bytes]]
"""The `sum`, `members` and `fields` of an `ElementReadEntry`."""


def state_of_read(key: bytes, result: GetResult) -> ObservedState:
    """Return the state that a read shows."""
    elements = result.collection.elements if result.collection is not None else ()
    there = {kind + name: value for kind in (HASH, SET) for name, value in values(elements_of_type(elements, kind))}
    if key == b"count":
        return (int(result.siblings[0].value) if result.siblings else 0), {}, {}
    if key in COUNTERS:
        value = there.get(COUNTERS[key], b"0")
        assert isinstance(value, bytes)
        return int(value), {}, {}
    names = [COLLECTIONS[key] + b"m%d" % number for number in range(MEMBERS)]
    fields = {name: value for name, value in there.items() if isinstance(value, bytes)}
    return None, {name: name in there for name in names}, fields


def state_of_write(change: Change, result: PutResult) -> ObservedState:
    """Return the state that a write's reply shows: the new sum, or that nothing needed to change."""
    if change.action == CLEAR:
        return None, {}, {}
    (outcome,) = result.outcomes
    if change.action == ADD:
        assert isinstance(outcome, int)
        return outcome, {}, {}
    if outcome == (1 if change.action == REMOVE else ADDED):
        return None, {}, {}
    return None, {change.name: change.action == ASSIGN}, {}


def check_elements(
    elements: ElementHistory, finals: dict[bytes, Record], strict: bool, history: History
) -> list[Violation]:
    """Check all counters and collections of a run. `finals` has the final record of each key."""
    violations = []
    for key, record in finals.items():
        result = get_result(record, 0, 0)
        read = ElementReadEntry(key, NEVER_US - 1, NEVER_US, *state_of_read(split_storage_key(key)[2], result))
        # After a data loss, a remove may miss the member, and another replica may then restore it.
        knowing = strict and not history.lost_since(key, 0)
        violations += _check_read(read, elements.by_key.get(key, []), knowing, "in the end")
    for read in elements.reads if strict else []:
        losses_us = history.losses_us[:1] + history.key_losses_us.get(read.storage_key, [])[:1]
        if read.ended_us < min(losses_us, default=NEVER_US):
            when = f"{'read' if read.own is None else 'told'} from {read.invoked_us} to {read.ended_us} µs"
            violations += _check_read(read, elements.by_key.get(read.storage_key, []), strict, when)
    return violations


def _check_read(read: ElementReadEntry, writes: list[ElementWriteEntry], strict: bool, when: str) -> list[Violation]:
    begun = [write for write in writes if write.invoked_us <= read.ended_us]
    settled = [
        write
        for write in begun
        if write.acknowledged and write.ended_us < read.invoked_us and read.region in ("", write.region)
    ]
    found = []
    for client in range(ELEMENT_CLIENTS_MAX) if read.sum is not None else ():
        counted = read.sum // 1_000**client % 1_000
        least = sum(write.client == client for write in settled)
        most = sum(write.client == client for write in begun)
        if not least <= counted <= most:
            found.append(f"has {counted} increments of client {client}, and there were {least} to {most}")
    for name, there in read.members.items():
        mine = [write for write in begun if write.affects_element(name) and write is not read.own]
        must = _must_be_present(mine, [write for write in settled if write.affects_element(name)], strict)
        if must is not None and must != there:
            found.append(f"{'lacks' if must else 'has'} {name!r}")
    assigned = [write for write in settled if write.change.action == ASSIGN]
    for name, value in read.fields.items():
        own = next((write for write in begun if write.change.name == name and write.change.value == value), None)
        if own is None:
            found.append(f"has {value!r} in {name!r}, which was never written")
        elif strict and any(
            write.invoked_us > own.ended_us and write.region == own.region
            for write in assigned
            if write.change.name == name
        ):
            found.append(f"has {value!r} in {name!r}, which was overwritten")
    return [Violation("cells", f"{read.storage_key!r} {what}, {when}") for what in found]


def _must_be_present(writes: list[ElementWriteEntry], settled: list[ElementWriteEntry], strict: bool) -> bool | None:
    """Return True if a member must be present after these writes, False if it must not, and None if both are
    allowed."""
    adds = [write for write in writes if write.change.action == ASSIGN]
    removes = [write for write in writes if write.change.action != ASSIGN]
    if not adds:
        return False
    for write in settled:
        others = removes if write.change.action == ASSIGN else adds
        if all(other.ended_us < write.invoked_us for other in others):
            if write.change.action == ASSIGN:
                return True
            if strict and all(other.region == write.region for other in others):
                return False
    return None
