"""The simulated disk fails like the unreliable engine, which imitates RocksDB. Nodes must report such failures."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.ports import Engine, Space
from quorate.dynamo.requests import PutResult
from quorate.node.node import Node
from quorate.storage.commit_queue import CommitQueue
from quorate.values.requests import PutRequest
from quorate_testing.sim.base.fault_kinds import DISK_ERROR, DISK_FULL, READ_ONLY
from quorate_testing.sim.base.loop import Process, VirtualLoop
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.machine.disk import Disk, Operation, SimEngine
from quorate_testing.sim.run import SimOptions, Simulation, run
from tests.support.disks.unreliable_engine import UnreliableEngine

KEYS = (b"a", b"b", b"c")
WRITES: tuple[Operation, ...] = ("write", "sync")
SYNCS: tuple[Operation, ...] = ("sync",)
READS: tuple[Operation, ...] = ("get",)
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("write"), st.sampled_from(KEYS), st.binary(min_size=1, max_size=2)),
        st.tuples(st.just("remove"), st.sampled_from(KEYS)),
        st.just(("sync",)),
        st.tuples(st.just("fail"), st.sampled_from((WRITES, SYNCS, READS)), st.booleans()),
        st.just(("repair",)),
        st.just(("kill",)),
        st.just(("close",)),
    ),
    max_size=30,
)


class DiskAndEngine:
    """Applies the same operations to the simulated disk and to the unreliable engine."""

    def __init__(self) -> None:
        self.loop = VirtualLoop()
        self.disk = Disk(self.loop, Streams(0).stream("disk"))
        self.process = Process(self.loop)
        self.simulated: SimEngine = self.disk.open(self.process)
        self.reference = UnreliableEngine(Process(self.loop))
        self.apply_to_both(("write", b"first", b"1"))

    def apply_to_both(self, step: tuple[object, ...]) -> None:
        verb, *what = step
        if verb in ("write", "remove"):
            key, value = what if verb == "write" else (what[0], None)
            assert self.try_write(self.simulated, key, value) == self.try_write(self.reference, key, value)
        elif verb == "sync":
            assert self.try_sync(self.simulated) == self.try_sync(self.reference)
        elif verb == "fail":
            error = StorageError("EIO")
            operations, stored = what
            self.apply_to_both(("repair",))
            self.disk.fail_with(error, operations, stored)  # type: ignore[arg-type]
            self.reference.fail_with(error, operations, apply_failed_writes=stored)  # type: ignore[arg-type]
        elif verb == "repair":
            self.disk.repair()
            self.reference.fail_with(None, ("get", "write", "sync"))
        else:
            self.restart_both(closed=verb == "close")

    def try_write(self, engine: Engine, key: object, value: object) -> bool:
        try:
            engine.write([(Space.DATA, key, value)])  # type: ignore[list-item]
        except StorageError:
            return False
        return True

    def try_sync(self, engine: Engine) -> bool:
        answers: list[StorageError | None] = []
        engine.sync(answers.append)
        self.loop.run_until(self.loop.now_us + 1_000_000)
        assert len(answers) == 1
        return answers[0] is None

    def restart_both(self, closed: bool) -> None:
        if closed:
            self.simulated.close()
            self.reference.close()
        self.process.kill()
        self.process = Process(self.loop)
        self.simulated = self.disk.open(self.process)
        self.reference = self.reference.restart() if closed else self.reference.crash(lose_unsynced=False)

    def check(self) -> None:
        mine, other = self.simulated.report, self.reference.report
        assert (mine.clean, mine.may_have_lost_writes) == (other.clean, other.may_have_lost_writes)
        assert self.try_scan(self.simulated) == self.try_scan(self.reference)

    def try_scan(self, engine: Engine) -> list[tuple[bytes, bytes]] | None:
        try:
            return list(engine.scan(Space.DATA, b"", b"\xff"))
        except StorageError:
            return None


@given(STEPS)
@pytest.mark.extended
def test_the_simulated_disk_fails_like_the_unreliable_engine(steps: list[tuple[object, ...]]) -> None:
    pair = DiskAndEngine()
    for step in steps:
        pair.apply_to_both(step)
        pair.check()


def test_an_engine_that_has_failed_stays_broken_on_a_healthy_disk() -> None:
    pair = DiskAndEngine()
    pair.disk.fail_with(StorageError("ENOSPC"), WRITES)
    with pytest.raises(StorageError):
        pair.simulated.write([(Space.DATA, b"k", b"v")])
    pair.disk.repair()
    with pytest.raises(StorageError):
        pair.simulated.write([(Space.DATA, b"k", b"v")])
    assert not pair.try_sync(pair.simulated)
    assert pair.simulated.get(Space.DATA, b"first") == b"1", "it still reads"


class QuietSimulation:
    """A cluster of three without clients and faults."""

    def __init__(self) -> None:
        self.simulation = Simulation(1, SimOptions(nodes=3, durability="fsync", faults=()))
        self.cluster = self.simulation.cluster
        for number in self.cluster.machines:
            self.cluster.start(number)
        assert self.simulation.wait_until(self.cluster.whole, 10_000)
        assert self.simulation.wait_until(lambda: not self.cluster.bootstrap(), 20_000)

    def put(self, number: int) -> PutResult | Failure:
        node = self.cluster.machines[number].node
        assert node is not None
        answers: list[PutResult | Failure] = []
        node.put(PutRequest(b"carts", b"key", b"value", w=1), answers.append)
        self.simulation.advance(2_000)
        (answer,) = answers
        return answer

    def reason(self, number: int) -> str:
        node = self.cluster.machines[number].node
        return "" if node is None else node.read_only_mode.reason


def test_a_node_whose_disk_failed_stays_fenced_until_it_is_restarted() -> None:
    bench = QuietSimulation()
    machine = bench.cluster.machines[1]
    machine.disk.fail_with(StorageError("EIO: input/output error"), SYNCS)
    bench.put(1)
    assert "EIO" in bench.reason(1) and machine.broken
    machine.disk.repair()
    bench.simulation.advance(6_000)
    assert "EIO" in bench.reason(1), "a disk that has healed is not enough"
    bench.cluster.stop(1)
    bench.cluster.start(1)
    bench.simulation.advance(6_000)
    assert not bench.reason(1) and isinstance(bench.put(1), PutResult)
    assert bench.simulation.fence_check.violations == [] and bench.simulation.fence_check.fenced == 1


def test_a_node_refuses_writes_while_its_disk_is_nearly_full_and_recovers_without_a_restart() -> None:
    bench = QuietSimulation()
    machine = bench.cluster.machines[1]
    machine.disk.fill(0.01)
    bench.cluster.on_disk_filled(machine)
    bench.simulation.advance(6_000)
    assert "full" in bench.reason(1) and not machine.broken
    assert bench.simulation.fence_check.violations == [] and bench.simulation.fence_check.fenced == 1
    machine.disk.repair()
    bench.simulation.advance(2_000)
    assert not bench.reason(1) and machine.incarnations == 1


def test_no_store_is_opened_on_a_disk_that_fails() -> None:
    bench = QuietSimulation()
    machine = bench.cluster.machines[1]
    machine.disk.fail_with(StorageError("EIO"), READS)
    bench.cluster.kill(1)
    bench.cluster.start(1)
    assert not machine.up
    machine.disk.repair()
    bench.cluster.start(1)
    assert machine.up


def test_the_fence_check_catches_a_node_that_does_not_report_its_failed_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Node, "on_disk_failed", lambda self, error: None)
    bench = QuietSimulation()
    machine = bench.cluster.machines[1]
    machine.disk.fail_with(StorageError("EIO"), SYNCS)
    bench.put(1)
    bench.simulation.advance(6_000)
    assert [violation.check for violation in bench.simulation.fence_check.violations] == ["fence"]


@pytest.mark.sources
def test_the_fence_check_catches_an_acknowledgement_after_a_disk_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    """The planted bug is a commit queue that treats a failed sync as successful."""
    fail = CommitQueue._fail

    def lie(queue: CommitQueue, waiters: list[tuple[object, object]], error: StorageError) -> None:
        fail(queue, [], error)
        for callback, argument in waiters:
            callback(argument, True)  # type: ignore[operator]

    monkeypatch.setattr(CommitQueue, "_fail", lie)
    bench = QuietSimulation()
    bench.cluster.machines[1].disk.fail_with(StorageError("EIO"), SYNCS)
    bench.put(2)
    assert "after its disk had failed" in bench.simulation.fence_check.violations[0].message


@pytest.mark.slow
def test_simulations_inject_every_disk_fault_fence_the_affected_nodes_and_repair_the_disks() -> None:
    options = SimOptions(nodes=5, seconds=20, faults=(DISK_FULL, DISK_ERROR, READ_ONLY))
    happened: dict[str, int] = {}
    fenced = 0
    for seed in range(8):
        outcome = run(seed, options)
        assert outcome.violations == []
        fenced += outcome.reached["fenced by their disks"]
        happened.update(outcome.faults)
    assert {DISK_FULL, DISK_ERROR, READ_ONLY, "disk mended"} <= set(happened) and fenced >= 5
