"""A trial logs every stored batch in a side file. After a kill, the next process records if the last one was stored."""

from collections.abc import Callable, Sequence
from pathlib import Path

import pytest

from quorate.adapters.storage.memory import MemoryEngine
from quorate.base.errors import StorageError
from quorate.base.ports import Cancellable, Space, WriteOperation
from quorate_testing.trials.recording import RecordingEngine, incarnation_numbers, incarnation_path, read_incarnation

NAME = "n1"


class Killed(BaseException):
    """Raised to simulate a kill at this point."""


class NoScheduler:
    """A scheduler for engines that are never asked to sync."""

    def call_soon(self, callback: Callable[[], None]) -> None:
        raise AssertionError("nothing is synced here")

    def call_later(self, delay_ms: float, callback: Callable[[], None]) -> Cancellable:
        raise AssertionError("nothing is synced here")


class FragileEngine(MemoryEngine):
    """An engine whose next write can fail, or be killed just before or after it is stored."""

    next_failure = ""

    def write(self, batch: Sequence[WriteOperation]) -> None:
        if self.next_failure == "refuse":
            raise StorageError("no space left")
        if self.next_failure == "die before":
            raise Killed
        super().write(batch)
        if self.next_failure == "die after":
            raise Killed


@pytest.fixture
def engine() -> FragileEngine:
    return FragileEngine(NoScheduler())


def put(key: bytes, value: bytes | None = b"value") -> WriteOperation:
    return (Space.DATA, key, value)


def test_writes_are_recorded_in_order_and_before_the_engine_gets_them(tmp_path: Path, engine: FragileEngine) -> None:
    recording = RecordingEngine(engine, tmp_path, NAME)
    recording.write([put(b"a"), (Space.META, b"ring", b"x")])
    recording.write([(Space.META, b"ring", b"y")])
    recording.write([(Space.HINTS, b"a", b"1")])
    recording.write([put(b"a", None)])
    incarnation = read_incarnation(tmp_path, NAME, 1)
    assert [change.batch for change in incarnation.changes] == [
        [put(b"a")],
        [(Space.HINTS, b"a", b"1")],
        [put(b"a", None)],
    ]
    assert [change.time_ns for change in incarnation.changes] == sorted(
        change.time_ns for change in incarnation.changes
    )
    assert incarnation.finished and not incarnation.torn
    assert engine.get(Space.META, b"ring") == b"y"
    assert recording.get(Space.DATA, b"a") is None


@pytest.mark.parametrize(("trouble", "stored"), [("die before", False), ("die after", True), ("refuse", False)])
def test_the_next_incarnation_records_whether_the_last_batch_was_stored(
    tmp_path: Path, engine: FragileEngine, trouble: str, stored: bool
) -> None:
    recording = RecordingEngine(engine, tmp_path, NAME)
    recording.write([put(b"a")])
    engine.next_failure = trouble
    with pytest.raises((Killed, StorageError)):
        recording.write([put(b"b"), put(b"c")])
    engine.next_failure = ""
    assert not read_incarnation(tmp_path, NAME, 1).finished
    RecordingEngine(engine, tmp_path, NAME)
    assert read_incarnation(tmp_path, NAME, 2).verdict == (1, stored)


def test_checking_the_last_batch_skips_processes_that_wrote_nothing(tmp_path: Path, engine: FragileEngine) -> None:
    RecordingEngine(engine, tmp_path, NAME).write([put(b"a")])
    RecordingEngine(engine, tmp_path, NAME)
    RecordingEngine(engine, tmp_path, NAME)
    assert incarnation_numbers(tmp_path, NAME) == [1, 2, 3]
    assert read_incarnation(tmp_path, NAME, 3).verdict == (1, True)


def test_a_restarted_process_records_a_lost_batch(tmp_path: Path, engine: FragileEngine) -> None:
    RecordingEngine(engine, tmp_path, NAME).write([put(b"a")])
    engine.write([put(b"a", b"something else")])
    RecordingEngine(engine, tmp_path, NAME)
    assert read_incarnation(tmp_path, NAME, 1).finished
    assert read_incarnation(tmp_path, NAME, 2).verdict == (1, False)


def test_a_truncated_write_recording_yields_a_prefix_of_its_batches(tmp_path: Path, engine: FragileEngine) -> None:
    recording = RecordingEngine(engine, tmp_path, NAME)
    for key in (b"a", b"b", b"c"):
        recording.write([put(key)])
    path = incarnation_path(tmp_path, NAME, 1)
    whole, changes = path.read_bytes(), read_incarnation(tmp_path, NAME, 1).changes
    torn = 0
    for size in range(len(whole)):
        path.write_bytes(whole[:size])
        incarnation = read_incarnation(tmp_path, NAME, 1)
        assert incarnation.changes == changes[: len(incarnation.changes)]
        torn += incarnation.torn
    assert torn > len(whole) // 2
