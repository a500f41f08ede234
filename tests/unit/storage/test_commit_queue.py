"""Group commit: one batch per loop turn, one fsync for all waiting writes, and no acknowledgement after a failure."""

from collections.abc import Callable

import pytest

from quorate.base.errors import StorageError
from quorate.base.ports import Space
from quorate.storage.commit_queue import CommitQueue
from tests.support.clusters.small_cluster import DictEngine, Ports, World


class QueueFixture:
    """A commit queue over a dictionary, which records the results that its waiters get."""

    def __init__(self) -> None:
        self.world = World()
        self.engine = DictEngine(Ports(self.world))
        self.failures: list[StorageError] = []
        self.batch_count = 0
        write = self.engine.write

        def counted(batch: object) -> None:
            self.batch_count += 1
            write(batch)  # type: ignore[arg-type]

        self.engine.write = counted  # type: ignore[method-assign,assignment]
        self.queue = CommitQueue(self.engine, Ports(self.world), self.engine.sync, self.failures.append)
        self.write_results: list[tuple[str, bool]] = []

    def put(self, name: str, synced: bool = False) -> None:
        self.queue.put(name.encode(), b"v" + name.encode(), synced, self.record_result, name)

    def record_result(self, name: str, durable: bool) -> None:
        self.write_results.append((name, durable))


def test_writes_of_one_iteration_form_one_write_batch_and_are_readable_immediately() -> None:
    bench = QueueFixture()
    bench.put("a")
    bench.put("b")
    assert bench.queue.get(b"a") == b"va"
    assert bench.write_results == []
    bench.world.run(0)
    assert bench.batch_count == 1
    assert bench.write_results == [("a", True), ("b", True)]
    assert bench.engine.get(Space.DATA, b"b") == b"vb"


def test_the_commit_queue_requests_a_sync_even_while_another_is_in_progress() -> None:
    """The engine merges the syncs requested during a sync, and can then start the next without waiting for the loop."""
    bench = QueueFixture()
    held: list[Callable[[StorageError | None], None]] = []
    bench.engine.held_syncs = held
    for name in "abc":
        bench.put(name, synced=True)
        bench.world.run(1)
    bench.put("d", synced=True)
    assert len(held) == 3
    assert bench.queue.unsynced_waiters() == 4
    held.pop(0)(None)
    assert bench.write_results == [("a", True)]
    assert bench.queue.unsynced_waiters() == 3
    bench.world.run(1)
    for done in held:
        done(None)
    assert bench.write_results == [(name, True) for name in "abcd"]
    assert bench.queue.unsynced_waiters() == 0


@pytest.mark.parametrize("error", [None, StorageError("Input/output error")], ids=["it goes on", "it fails"])
def test_a_hanging_disk_gets_a_bounded_number_of_sync_requests(error: StorageError | None) -> None:
    """The engine reports a broken disk after too many pending syncs, which would fence a node whose disk only
    paused."""
    bench = QueueFixture()
    held: list[Callable[[StorageError | None], None]] = []
    bench.engine.held_syncs = held
    for number in range(100):
        bench.put(f"{number:02}", synced=True)
        bench.world.run(1)
    assert (len(held), bench.queue.unsynced_waiters(), bench.failures) == (64, 100, [])
    held.pop(0)(error)
    assert len(held) == (64 if error is None else 63)
    for done in held:
        done(error)
    assert sorted(bench.write_results) == [(f"{number:02}", error is None) for number in range(100)]
    assert bench.queue.unsynced_waiters() == 0


def test_neither_a_failed_write_batch_nor_any_later_one_is_acknowledged() -> None:
    bench = QueueFixture()
    bench.engine.failure = StorageError("Input/output error")
    bench.put("a")
    bench.put("b", synced=True)
    bench.world.run(1)
    assert bench.write_results == [("a", False), ("b", False)]
    assert len(bench.failures) == 1
    bench.engine.failure = None
    bench.put("c")
    bench.world.run(1)
    assert bench.write_results[-1] == ("c", False)
    assert bench.engine.get(Space.DATA, b"c") is None


def test_a_failed_range_deletion_stops_later_ones() -> None:
    bench = QueueFixture()
    bench.put("a")
    bench.world.run(1)
    for failure in (StorageError("Input/output error"), None):
        bench.engine.failure = failure
        with pytest.raises(StorageError):
            bench.queue.delete_range(b"a", b"z", 0, b"checkpoint")
    assert bench.failures and bench.engine.get(Space.DATA, b"a") == b"va"


def test_a_failed_fsync_acknowledges_no_write() -> None:
    bench = QueueFixture()
    held: list[Callable[[StorageError | None], None]] = []
    bench.engine.held_syncs = held
    bench.put("a", synced=True)
    bench.world.run(1)
    bench.put("b", synced=True)
    bench.world.run(1)
    held.pop(0)(StorageError("Input/output error"))
    held.pop(0)(None)
    assert bench.write_results == [("a", False), ("b", False)]
    assert bench.failures


def test_after_a_failure_no_write_is_reported_as_durable_even_an_earlier_one() -> None:
    """A write that changes nothing queues no data, but waits for the other writes of its turn. The disk then fails on
    one of those."""
    bench = QueueFixture()
    bench.queue.wait(False, bench.record_result, "there already")
    bench.queue.wait(True, bench.record_result, "there already, synced")
    bench.queue.failed = True
    bench.world.run(1)
    assert bench.write_results == [("there already", False), ("there already, synced", False)]
