"""Every storage engine keeps the port's contract: in memory, on unreliable and simulated disks, and on RocksDB."""

import asyncio
import threading
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.adapters.runtime.system import LoopScheduler
from quorate.adapters.storage.memory import MemoryEngine
from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.base.errors import StorageError
from quorate.base.ports import Engine, Space
from tests.conformance.simulated_engines import SimulatedEngines
from tests.support.disks.unreliable_engine import UnreliableEngine

SCAN_END_KEY = b"\xff" * 64
MEMORY_DISK = Path("/dev/shm")
"""A RAM disk, if the system has one, for tests that open and close many stores."""


class EngineFactory:
    """An event loop, and the engines that run on it."""

    def __init__(self, kind: str, directory: Path) -> None:
        self.kind = kind
        self.directory = directory
        self.loop = asyncio.new_event_loop()
        self.opened_engines: list[Engine] = []

    def open(self, name: str = "n1") -> Engine:
        engine: Engine
        if self.kind == "memory":
            engine = MemoryEngine(LoopScheduler(self.loop))
        elif self.kind == "unreliable":
            engine = UnreliableEngine(LoopScheduler(self.loop))
        else:
            engine = RocksDbEngine(self.directory / name, self.loop.call_soon_threadsafe)
        self.opened_engines.append(engine)
        return engine

    def reopen(self, closed: Engine) -> Engine:
        if isinstance(closed, UnreliableEngine):
            self.opened_engines.append(heir := closed.restart())
            return heir
        return self.open()

    def sync(self, engine: Engine) -> StorageError | None:
        future: asyncio.Future[StorageError | None] = self.loop.create_future()
        engine.sync(future.set_result)
        return self.loop.run_until_complete(asyncio.wait_for(future, 20))

    def shut(self) -> None:
        for engine in self.opened_engines:
            engine.close()
        self.loop.close()


ENGINE_KINDS = ["memory", "unreliable", "rocksdb"]
PERSISTENT_ENGINE_KINDS = ["unreliable", "rocksdb"]
"""The engines whose data survives a close."""


@pytest.fixture(params=[*ENGINE_KINDS, "sim"])
def lab(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[EngineFactory | SimulatedEngines]:
    """An engine factory. The test runs once for each kind of engine, including the simulator's."""
    if request.param == "sim":
        yield SimulatedEngines()
        return
    made = EngineFactory(request.param, tmp_path)
    yield made
    made.shut()


@pytest.fixture(params=PERSISTENT_ENGINE_KINDS)
def lasting_lab(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[EngineFactory]:
    """Opens engines of each kind whose data survives a close."""
    made = EngineFactory(request.param, tmp_path)
    yield made
    made.shut()


def scan_all_rows(engine: Engine, space: Space = Space.DATA) -> list[tuple[bytes, bytes]]:
    return list(engine.scan(space, b"", SCAN_END_KEY))


def test_a_new_engine_is_empty_and_reports_a_clean_start(lab: EngineFactory) -> None:
    engine = lab.open()
    assert (engine.report.fresh, engine.report.clean, engine.report.may_have_lost_writes) == (True, True, False)
    assert engine.get(Space.DATA, b"k") is None
    assert [scan_all_rows(engine, space) for space in Space] == [[], [], []]


def test_a_key_can_be_put_overwritten_and_deleted(lab: EngineFactory) -> None:
    engine = lab.open()
    engine.write([(Space.DATA, b"k", b"1")])
    assert engine.get(Space.DATA, b"k") == b"1"
    engine.write([(Space.DATA, b"k", b"2")])
    assert engine.get(Space.DATA, b"k") == b"2"
    engine.write([(Space.DATA, b"k", None), (Space.DATA, b"never-there", None)])
    assert engine.get(Space.DATA, b"k") is None
    engine.write([])


def test_get_many_returns_values_in_the_order_of_the_given_keys(lab: EngineFactory) -> None:
    engine = lab.open()
    engine.write([(Space.DATA, b"a", b"1"), (Space.DATA, b"c", b"3"), (Space.META, b"b", b"2")])
    assert engine.get_many(Space.DATA, [b"c", b"b", b"a", b"c"]) == [b"3", None, b"1", b"3"]
    assert engine.get_many(Space.DATA, []) == []


def test_values_can_contain_any_bytes(lab: EngineFactory) -> None:
    engine = lab.open()
    values = {b"empty": b"", b"zeros": bytes(100), b"\x00": b"\xff", b"large": b"x" * 3_000_000}
    engine.write([(Space.DATA, key, value) for key, value in values.items()])
    assert dict(scan_all_rows(engine)) == values
    assert {key: engine.get(Space.DATA, key) for key in values} == values


def test_operations_of_one_write_batch_apply_in_order(lab: EngineFactory) -> None:
    engine = lab.open()
    engine.write([(Space.DATA, b"k", b"1"), (Space.DATA, b"k", None), (Space.DATA, b"k", b"3")])
    engine.write([(Space.DATA, b"gone", b"1"), (Space.DATA, b"gone", None)])
    assert scan_all_rows(engine) == [(b"k", b"3")]


def test_key_spaces_are_separate_but_one_write_batch_can_write_to_several(lab: EngineFactory) -> None:
    engine = lab.open()
    engine.write([(space, b"k", space.name.encode()) for space in Space])
    assert [engine.get(space, b"k") for space in Space] == [b"DATA", b"META", b"HINTS"]
    engine.write([(Space.META, b"k", None)])
    assert [engine.get(space, b"k") for space in Space] == [b"DATA", None, b"HINTS"]


def test_a_scan_stops_at_its_end_key_even_after_the_bytes_object_of_that_key_is_freed(lab: EngineFactory) -> None:
    """RocksDB keeps a pointer to the bound, not a copy, so freed bytes would soon hold other data."""
    engine = lab.open()
    keys = [bytes([letter]) * 20 for letter in b"abcdef"]
    engine.write([(Space.DATA, key, b"x") for key in keys])
    scans = [engine.scan(Space.DATA, b"a", bytes(bytearray(b"c" * 20))) for _ in range(50)]
    back = [engine.scan(Space.DATA, bytes(bytearray(b"c" * 20)), SCAN_END_KEY, reverse=True) for _ in range(50)]
    others = [bytes(bytearray(b"\xff" * 20)) for _ in range(5_000)]
    assert [[key for key, _ in scan] for scan in scans] == [keys[:2]] * 50
    assert [[key for key, _ in scan] for scan in back] == [keys[:1:-1]] * 50
    assert len(others) == 5_000


def test_a_scan_returns_keys_in_order_and_only_within_its_bounds(lab: EngineFactory) -> None:
    engine = lab.open()
    keys = [b"b", b"a", b"aa", b"\x00", b"c", b"a\x00", b"\xfe\xff"]
    engine.write([(Space.DATA, key, key) for key in keys])
    assert [key for key, _ in scan_all_rows(engine)] == sorted(keys)
    assert [key for key, _ in engine.scan(Space.DATA, b"a", b"b")] == [b"a", b"a\x00", b"aa"]
    assert [key for key, _ in engine.scan(Space.DATA, b"aa", b"c")] == [b"aa", b"b"]
    assert list(engine.scan(Space.DATA, b"b", b"b")) == []
    assert list(engine.scan(Space.DATA, b"c", b"a")) == []
    assert [key for key, _ in engine.scan(Space.DATA, b"a", b"b", reverse=True)] == [b"aa", b"a\x00", b"a"]
    assert [key for key, _ in engine.scan(Space.DATA, b"\x00", SCAN_END_KEY, reverse=True)] == sorted(
        keys, reverse=True
    )


def test_a_scan_ignores_writes_made_after_it_was_created(lab: EngineFactory) -> None:
    engine = lab.open()
    before = [(b"%04d" % number, b"old") for number in range(500)]
    engine.write([(Space.DATA, key, value) for key, value in before])
    untouched, begun = engine.scan(Space.DATA, b"", SCAN_END_KEY), engine.scan(Space.DATA, b"", SCAN_END_KEY)
    first = [next(begun) for _ in range(10)]
    engine.write([(Space.DATA, key, None if number % 2 else b"new") for number, (key, _) in enumerate(before)])
    engine.write([(Space.DATA, b"0000a", b"new")])
    assert first + list(begun) == before
    assert list(untouched) == before
    assert len(scan_all_rows(engine)) == 251


def test_scans_of_a_pinned_snapshot_ignore_later_writes(lab: EngineFactory) -> None:
    engine = lab.open()
    before = [(b"%04d" % number, b"old") for number in range(500)]
    engine.write([(Space.DATA, key, value) for key, value in before])
    pin = engine.pin()
    engine.write([(Space.DATA, key, None if number % 2 else b"new") for number, (key, _) in enumerate(before)])
    engine.write([(Space.DATA, b"0000a", b"new")])
    assert list(pin.scan(b"0400", SCAN_END_KEY)) == before[400:]
    assert list(pin.scan(b"", b"0100")) == before[:100]
    assert list(pin.scan(b"0000a", b"0001")) == []


@pytest.mark.parametrize("lab", ENGINE_KINDS, indirect=True)  # The simulated disk has no asyncio loop.
def test_sync_callbacks_run_later_on_the_loop_and_in_order(lab: EngineFactory) -> None:
    engine = lab.open()
    engine.write([(Space.DATA, b"k", b"v")])
    answers: list[tuple[int, StorageError | None, int]] = []
    all_answered = lab.loop.create_future()

    def done(number: int, failure: StorageError | None) -> None:
        answers.append((number, failure, threading.get_ident()))
        if number == 99:
            all_answered.set_result(None)

    for number in range(100):
        engine.sync(lambda failure, number=number: done(number, failure))  # type: ignore[misc]
    assert answers == [], "never before the call returns"
    lab.loop.run_until_complete(asyncio.wait_for(all_answered, 20))
    assert answers == [(number, None, threading.get_ident()) for number in range(100)]


def test_the_free_disk_fraction_is_between_0_and_1(lab: EngineFactory) -> None:
    engine = lab.open()
    assert 0.0 <= engine.free_fraction() <= 1.0


def test_a_closed_engine_refuses_everything(lab: EngineFactory) -> None:
    engine = lab.open()
    engine.write([(Space.DATA, b"%d" % number, b"v") for number in range(10)])
    scan = engine.scan(Space.DATA, b"", SCAN_END_KEY)
    next(scan)
    engine.close()
    engine.close()
    for refused in (
        lambda: engine.get(Space.DATA, b"1"),
        lambda: engine.scan(Space.DATA, b"", SCAN_END_KEY),
        lambda: engine.write([(Space.DATA, b"k", b"v")]),
        lambda: engine.sync(lambda _: None),
        engine.free_fraction,
        lambda: next(scan),
    ):
        with pytest.raises(StorageError, match="closed"):
            refused()


def test_all_data_is_found_after_closing_and_reopening(lasting_lab: EngineFactory) -> None:
    engine = lasting_lab.open()
    engine.write([(space, b"k%d" % number, b"v") for space in Space for number in range(100)])
    engine.write([(Space.HINTS, b"k%d" % number, None) for number in range(100)])
    before = [scan_all_rows(engine, space) for space in Space]
    assert lasting_lab.sync(engine) is None
    engine.close()
    again = lasting_lab.reopen(engine)
    report = again.report
    assert (report.fresh, report.clean, report.may_have_lost_writes) == (False, True, False)
    assert [scan_all_rows(again, space) for space in Space] == before
    again.write([(Space.DATA, b"k0", b"later")])
    again.close()
    assert lasting_lab.reopen(again).get(Space.DATA, b"k0") == b"later"


KEYS = st.binary(min_size=0, max_size=3).map(lambda key: bytes(byte % 4 for byte in key))
SPACES = st.sampled_from(list(Space))
OPERATIONS = st.tuples(SPACES, KEYS, st.one_of(st.none(), st.binary(max_size=4)))
MODEL_STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("write"), st.lists(OPERATIONS, max_size=12)),
        st.tuples(st.just("scan"), st.tuples(SPACES, KEYS, KEYS)),
        st.tuples(st.just("reopen"), st.none()),
    ),
    max_size=25,
)


@pytest.mark.parametrize("kind", ENGINE_KINDS)
@settings(max_examples=25, deadline=None)
@given(steps=MODEL_STEPS)
def test_engines_behave_like_dictionaries(kind: str, steps: list[tuple[str, object]]) -> None:
    """The reference model is a sorted dictionary for each space."""
    with TemporaryDirectory(dir=MEMORY_DISK if MEMORY_DISK.is_dir() else None) as directory:
        lab = EngineFactory(kind, Path(directory))
        try:
            compare_with_dictionaries(lab, steps)
        finally:
            lab.shut()


def compare_with_dictionaries(lab: EngineFactory, steps: list[tuple[str, object]]) -> None:
    engine = lab.open()
    twins: dict[Space, dict[bytes, bytes]] = {space: {} for space in Space}
    for step, detail in steps:
        if step == "write":
            engine.write(detail)  # type: ignore[arg-type]
            for space, key, value in detail:  # type: ignore[attr-defined]
                if value is None:
                    twins[space].pop(key, None)
                else:
                    twins[space][key] = value
        elif step == "reopen":
            if lab.kind in PERSISTENT_ENGINE_KINDS:
                engine.close()
                engine = lab.reopen(engine)
        else:
            space, start, end = detail  # type: ignore[misc]
            expected = sorted((key, value) for key, value in twins[space].items() if start <= key < end)
            assert list(engine.scan(space, start, end)) == expected
            assert list(engine.scan(space, start, end, reverse=True)) == expected[::-1]
    for space in Space:
        assert scan_all_rows(engine, space) == sorted(twins[space].items())
        assert all(engine.get(space, key) == value for key, value in twins[space].items())


def test_delete_range_removes_only_its_keys_in_its_space(lab: EngineFactory) -> None:
    engine = lab.open()
    engine.write([(space, key, b"v") for space in Space for key in (b"a", b"b", b"bb", b"c")])
    engine.delete_range(Space.META, b"b", b"c")
    engine.delete_range(Space.META, b"a", b"a")
    assert [key for key, _ in engine.scan(Space.META, b"", b"z")] == [b"a", b"c"]
    assert len(list(engine.scan(Space.DATA, b"", b"z"))) == 4
