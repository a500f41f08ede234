"""A transaction stays whole when nodes lose power, also with `durability=os`."""

from collections.abc import Callable, Collection, Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from quorate.base.keyspace import split_name
from quorate.node.consistent.groups.leader import CHECKPOINT_INTERVAL_MS
from quorate.node.consistent.transactions.commit_records import FORGET_AFTER_MS
from quorate.storage.envelope import unpack
from quorate.values.consensus.records import pending_in
from quorate.values.intent_types import Pending
from quorate.values.request_parts import step_of
from quorate.values.requests import WriteRequest
from quorate.values.step_types import Apply, Commit
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.run import quiet_logs
from quorate_testing.sim.transactions.dialogue import BUCKETS, Answer, Dialogue, Words
from quorate_testing.sim.transactions.intents import unfinished_transactions
from quorate_testing.sim.transactions.run import TransactionSimulation


class TransferScenario:
    """A transfer between two keys that start at 0 and share no replica. Its coordinator stores neither key."""

    def __init__(self) -> None:
        options = SimOptions(workload="transactions", faults=(), nodes=7, regions=1, durability="os")
        self.simulation = simulation = TransactionSimulation(1, options)
        self.cluster, self.table = simulation.cluster, simulation.load.table
        self.table.buckets = sorted({*BUCKETS, *self.table.buckets})  # The seed may have replaced "ledger".
        simulation.boot()
        self.primary_key, self.other_key = next(
            (one, other)
            for one in [f"ledger:a{number}" for number in range(50)]
            for other in [f"ledger:b{number}" for number in range(50)]
            if not self.replicas(one) & self.replicas(other)
        )
        (self.coordinator,) = {*self.cluster.machines} - self.replicas(self.primary_key) - self.replicas(self.other_key)
        self.transfer_commands: list[Words] = [("DECR", self.primary_key), ("INCR", self.other_key)]
        for key in (self.primary_key, self.other_key):
            self.ask(lambda key=key: self.table.command("SET", key, "0"))
        simulation.wait(lambda: not unfinished_transactions(self.cluster), "the first marks stay")
        for machine in self.cluster.machines.values():
            machine.disk.write_back()

    def locate(self, key: str) -> bytes:
        return self.cluster.locate(*split_name(key.encode()))

    def replicas(self, key: str) -> set[int]:
        return {*self.cluster.rings.newest.placement(self.locate(key)).write_replicas}

    def send(self, dialogue: Dialogue[Answer], node: int = 0) -> list[Answer]:
        answers: list[Answer] = []
        self.simulation.load.run_dialogue(node or self.coordinator, dialogue, answers.append)
        return answers

    def reply(self, answers: list[Answer]) -> Answer:
        self.simulation.wait(lambda: bool(answers), "no reply")
        return answers[0]

    def ask(self, dialogue: Callable[[], Dialogue[Answer]], node: int = 0) -> Any:
        """Repeat a request until it succeeds."""
        for _ in range(100):
            if (answer := self.reply(self.send(dialogue(), node))).ok:
                return answer.value
            self.pass_ms(500)
        raise AssertionError("the cluster does not recover")

    def pass_ms(self, duration_ms: int) -> None:
        self.simulation.loop.run_until(self.simulation.loop.now_us + 1000 * duration_ms)

    def values(self) -> list[int]:
        return [int(value) for value in self.ask(lambda: self.table.command("MGET", self.primary_key, self.other_key))]

    def transfer_until(self, action: int) -> Callable[[], None]:
        """Run the transfer up to this step. Returns a function that sends the step. Later transactions are not held."""
        node: Any = self.cluster.machines[self.coordinator].node
        coordinator, kept = node.router, list[Callable[[], None]]()

        def put(request: WriteRequest, reply: Any) -> None:
            if type(step_of(request)) is action and not kept:
                kept.append(lambda: coordinator.put(request, reply))
            else:
                coordinator.put(request, reply)

        names = ("view", "ports", "peers", "storage", "load", "parts", "pressure")
        parts = {name: getattr(coordinator, name) for name in names}
        node.transactions()._node = SimpleNamespace(put=put, **parts)
        self.answers = self.send(self.table.multi(self.transfer_commands))
        self.simulation.wait(lambda: bool(kept), "the step is never sent")
        return kept[0]

    def cut_power(self, losing: Collection[int], keeping: Collection[int] = ()) -> None:
        """Cut the power and restart the nodes. Those in `losing` lose all unsynced writes, and those in `keeping`
        none."""
        for number in keeping:
            self.cluster.machines[number].disk.write_back()
        for number in [*losing, *keeping]:
            self.cluster.lose_power(number, loses_all=True)
        for number in [*losing, *keeping]:
            self.cluster.machines[number].disk.sync_min_ms = 1.0
            self.cluster.start(number)
        self.simulation.wait(self.cluster.whole, "the nodes do not return")

    def synced(self, number: int, key: str) -> bytes:
        stored = self.cluster.machines[number].disk.synced_value(self.locate(key))
        return b"" if stored is None else unpack(self.locate(key), stored)[2]

    def stall_syncs(self, numbers: Collection[int] = ()) -> None:
        """Hold back the disk syncs of these nodes, by default all, until `cut_power` restarts them."""
        for number in numbers or self.cluster.machines:
            self.cluster.machines[number].disk.sync_min_ms = 1e9

    def succeeds(self, dialogue: Dialogue[Answer]) -> bool:
        answers = self.send(dialogue)
        self.pass_ms(200)
        return bool(answers) and answers[0].ok


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    with quiet_logs():
        yield


@pytest.mark.extended
@pytest.mark.parametrize("moment", ["committed", "resolving"])
@pytest.mark.parametrize("loser", ["primary_key", "other_key"])
def test_a_committed_transaction_stays_whole_when_all_nodes_lose_power(moment: str, loser: str) -> None:
    story = TransferScenario()
    send_resolution = story.transfer_until(Apply)
    losing = story.replicas(getattr(story, loser))
    if moment == "resolving":  # Long enough for the coordinator to remove the commit record.
        story.stall_syncs(losing)
        send_resolution()
        story.pass_ms(FORGET_AFTER_MS + 2_000)
    story.cut_power(losing, {*story.cluster.machines} - losing)
    assert story.values() == [-1, 1]


@pytest.mark.slow
@pytest.mark.parametrize("then", ["nothing", "the mark is due", "the primary commits with another key"])
def test_repeated_transactions_stay_whole_through_a_power_failure(then: str) -> None:
    story = TransferScenario()
    for _ in range(3):
        story.ask(lambda: story.table.multi(story.transfer_commands))
    story.pass_ms(100)
    losing = story.replicas(story.other_key)
    if then == "the mark is due":
        story.stall_syncs(losing)
        story.pass_ms(FORGET_AFTER_MS + 2_000)
    elif then != "nothing":
        third = next(key for number in range(500) if not story.replicas(key := f"ledger:c{number}") & losing)
        story.ask(lambda: story.table.multi([("SET", story.primary_key, "-3"), ("INCR", third)]))
    story.cut_power(losing, {*story.cluster.machines} - losing)
    assert story.values() == [-3, 3]


@pytest.mark.slow
def test_an_aborted_transaction_stays_aborted_after_a_power_failure() -> None:
    story = TransferScenario()
    send_commit = story.transfer_until(Commit)
    reader = min(story.replicas(story.other_key))
    story.ask(lambda: story.table.command("SET", story.primary_key, "0"), reader)
    story.ask(lambda: story.table.command("INCRBY", story.other_key, "0"), reader)  # This write discards the intent.
    story.cut_power(story.replicas(story.primary_key))
    story.ask(lambda: story.table.command("GET", story.primary_key), reader)
    send_commit()
    story.pass_ms(1_000)
    assert story.values() in ([0, 0], [-1, 1])


@pytest.mark.slow
def test_the_read_lock_of_a_transaction_survives_a_power_failure() -> None:
    story = TransferScenario()
    story.transfer_commands = [("GET", story.other_key), ("INCR", story.primary_key)]
    send_commit = story.transfer_until(Commit)
    story.cut_power(story.replicas(story.other_key))
    opposite: list[Words] = [("GET", story.primary_key), ("INCR", story.other_key)]
    assert story.ask(lambda: story.table.multi(opposite), min(story.replicas(story.other_key))) == ["0", 1]
    send_commit()
    assert story.reply(story.answers).value == ["1", 1]  # In no serial order would both read 0.


@pytest.mark.extended
def test_a_replica_that_missed_a_commit_syncs_it_to_disk_when_it_catches_up() -> None:
    story = TransferScenario()
    first, *_, last = story.cluster.rings.newest.placement(story.locate(story.primary_key)).write_replicas
    story.cluster.kill(last)
    story.transfer_until(Apply)
    story.cluster.start(last)
    story.simulation.wait(lambda: story.cluster.machines[first].node.peers.connected(last), "")
    story.ask(lambda: story.table.command("INCRBY", story.primary_key, "0"), first)
    for _ in range(1_000):  # The replica gets the record from the log, or later by a comparison.
        stored = story.cluster.stored(last, story.locate(story.primary_key))
        if stored and pending_in(unpack(story.locate(story.primary_key), stored)[2]):
            break
        story.pass_ms(5)
    story.pass_ms(int(CHECKPOINT_INTERVAL_MS))
    assert (pending_in(story.synced(last, story.primary_key)) or Pending()).commit_records


def test_single_key_writes_wait_for_no_disk_sync() -> None:
    story = TransferScenario()
    story.ask(lambda: story.table.multi(story.transfer_commands))
    story.pass_ms(100)  # The commit record is still there.
    story.stall_syncs()
    for key in (story.primary_key, story.other_key):
        assert story.succeeds(story.table.command("INCR", key))
        assert story.succeeds(story.table.multi([("GET", key), ("INCR", key)]))
    assert story.values() == [1, 3]


@pytest.mark.extended
def test_a_transaction_across_groups_waits_for_a_sync() -> None:
    story = TransferScenario()
    story.stall_syncs()
    assert not story.succeeds(story.table.multi(story.transfer_commands))
