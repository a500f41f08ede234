"""A tombstone stays until no replica, hint or message can bring the deleted value back."""

from collections.abc import Callable
from itertools import combinations

import pytest

from quorate.base.failure import Failure
from quorate.base.limits import (
    COLLECT_QUIET_MS,
    COLLECT_TIMEOUT_MS,
    EXCHANGE_RECORDS_HELD_MAX_MS,
    REQUEST_TIMEOUT_MAX_MS,
)
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.handoff import HINT_TIMEOUT_MS
from quorate.dynamo.quorum.messages import Write, WriteReply
from quorate.dynamo.repair.messages import LeafKeysReply
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.record import decode_record
from quorate.interface.membership import Join, Leave
from quorate.interface.store import Admin
from quorate.net.messages import PeerMessage, Status
from quorate.replica.tombstones.messages import Collect
from quorate.storage.envelope import unpack
from quorate.values.requests import PutRequest
from quorate.values.versions.algebra import live_siblings
from tests.property.pure_replicas import (
    ActorChoice,
    Disk,
    PureReplicas,
    PureStore,
    actor_without_epochs,
    production_actor_rule,
)
from tests.support.clusters.exchange_cluster import plant_record, record_of, run_exchange, start_exchange
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.collecting import (
    GRACE_HOURS,
    OPTIONS,
    QUIET_MS,
    collect_tombstones,
    is_gone_everywhere,
    lose_hints,
    put_and_delete,
    sweep,
)
from tests.support.scenarios.steps import configure_bucket, read_and_delete

# --- All replicas must hold the tombstone, and no older message may be in flight. Compare riak_kv#311, #1777.


def delete_missed_by_third(cluster: SmallCluster) -> list[int]:
    """Delete a key while the third replica misses the delete and its hint is lost. Returns the key's replicas."""
    write_replicas = cluster.preference_list(b"k")[0]
    assert isinstance(cluster.put(write_replicas[0], b"k", b"v", w=3), PutResult)
    read = cluster.get(write_replicas[0], b"k", r=3)
    assert isinstance(read, GetResult)
    transmit = cluster.transmit

    def losing(sender: int, target: int, message: PeerMessage) -> None:
        if not (isinstance(message, Write) and target == write_replicas[2]):
            transmit(sender, target, message)

    cluster.transmit = losing
    assert isinstance(cluster.delete(write_replicas[0], b"k", read.context), PutResult)
    cluster.world.run(3_000)
    cluster.wait(hours=GRACE_HOURS + 1)
    cluster.world.run(3_000)
    cluster.transmit = transmit
    lose_hints(cluster, write_replicas[0])
    return write_replicas


def test_no_tombstone_is_collected_until_repair_has_brought_it_to_a_lagging_replica() -> None:
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = delete_missed_by_third(cluster)
    before = cluster.bodies(b"k")
    assert before[write_replicas[0] - 1] == before[write_replicas[1] - 1] != before[write_replicas[2] - 1]
    collect_tombstones(cluster)
    assert cluster.bodies(b"k") == before
    assert not any(isinstance(message, Collect) for _, _, message in cluster.sent)
    run_exchange(cluster, write_replicas[2], write_replicas[0])
    assert cluster.values(write_replicas[2], b"k", r=1) == []
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)


def test_a_delayed_read_repair_does_not_revive_a_value_after_its_tombstone_is_collected() -> None:
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = delete_missed_by_third(cluster)
    place = next(place for place in cluster.engines[write_replicas[2]].data if place[0] == Space.DATA)
    stored = cluster.nodes[write_replicas[2]].storage.records.read(place[1])
    assert stored is not None
    late = Write(0, REQUEST_TIMEOUT_MAX_MS, cluster.ring.version, place[1], stored[2], 0)
    sent_ms = cluster.world.now_ms
    cluster.world.run(6_000)  # No exchange repairs keys whose hints are still being delivered.
    run_exchange(cluster, write_replicas[2], write_replicas[0])
    sweep(cluster)
    cluster.world.run(QUIET_MS + 1_000)
    assert is_gone_everywhere(cluster)
    # The message was sent before the replicas confirmed the tombstone. Use the age that it would have on a real node,
    # which waits `COLLECT_QUIET_MS` before it collects.
    age_ms = cluster.world.now_ms - sent_ms - QUIET_MS + COLLECT_QUIET_MS
    cluster.nodes[write_replicas[0]].on_message(write_replicas[2], late, age_ms)
    cluster.world.run(100)
    assert is_gone_everywhere(cluster)
    assert cluster.counter("expired_requests_dropped") == 1
    cluster.nodes[write_replicas[0]].on_message(write_replicas[2], late, 0.0)
    cluster.world.run(100)
    assert not is_gone_everywhere(cluster), "so it was the age, and nothing else, that kept it out"


@pytest.mark.sources
@pytest.mark.parametrize(("held_up_ms", "taken"), [(50_000, True), (EXCHANGE_RECORDS_HELD_MAX_MS + 5_000, False)])
def test_a_long_delayed_repair_reply_is_ignored(held_up_ms: float, taken: bool) -> None:
    """The requesting node is too busy to merge a peer's answer, whose records may be collected in the meantime."""
    cluster = SmallCluster(options=OPTIONS)
    plant_record(cluster, 2, b"k", record_of(b"v"))
    cluster.world.run(100)
    background, transmit = cluster.nodes[1].load.background, cluster.transmit
    take = background.take

    def holding_up(sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, LeafKeysReply):
            background.take = lambda wanted, now_ms: 0
        transmit(sender, target, message)

    cluster.transmit = holding_up
    under_way = start_exchange(cluster, 1, 2)
    cluster.world.run(held_up_ms)
    background.take = take
    assert under_way.finish().received == int(taken)
    assert (cluster.bodies(b"k")[0] is not None) == taken


@pytest.mark.every_case
@pytest.mark.parametrize("longest_ms", [2 * REQUEST_TIMEOUT_MAX_MS, COLLECT_TIMEOUT_MS, HINT_TIMEOUT_MS])
def test_the_tombstone_quiet_period_is_longer_than_any_message_can_be_in_flight(longest_ms: int) -> None:
    assert longest_ms < COLLECT_QUIET_MS


def test_the_tombstone_of_a_delete_with_w_1_is_collected_only_once_all_replicas_have_it() -> None:
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = cluster.preference_list(b"k")[0]
    cluster.put(write_replicas[0], b"k", b"v")
    read = cluster.get(write_replicas[0], b"k", r=3)
    assert isinstance(read, GetResult)
    cluster.cut(write_replicas[0], write_replicas[1])
    cluster.cut(write_replicas[0], write_replicas[2])
    request = PutRequest(b"b", b"k", context=read.context, delete=True, w=1)
    assert isinstance(cluster.call(lambda reply: cluster.nodes[write_replicas[0]].put(request, reply)), PutResult)
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert not is_gone_everywhere(cluster)
    cluster.heal()
    cluster.world.run(3_000)
    for other in write_replicas[1:]:
        run_exchange(cluster, write_replicas[0], other)
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)
    assert cluster.values(write_replicas[1], b"k", r=3) == []


# --- A replica may be away for any time, or return with an older disk. Compare scylladb#15243, #3560.


@pytest.mark.parametrize("days", [0.6, 1.2, 30])
def test_an_item_deleted_while_a_replica_was_away_does_not_come_back_with_it(days: float) -> None:
    """The scenario is the shopping cart of the Dynamo paper: a removed item must not reappear."""
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = cluster.preference_list(b"cart")[0]
    cluster.put(write_replicas[0], b"cart", b"milk")
    cluster.world.run(100)
    cluster.kill(write_replicas[2])
    read_and_delete(cluster, write_replicas[0], b"cart", r=2)
    for _ in range(5):
        cluster.wait(hours=24 * days / 5)
        collect_tombstones(cluster)
    assert cluster.bodies(b"cart")[write_replicas[0] - 1] is not None, "the tombstone waits for the third"
    cluster.join(write_replicas[2])
    cluster.world.run(20_000)
    for other in write_replicas[:2]:
        run_exchange(cluster, write_replicas[2], other)
    for number in write_replicas:
        assert cluster.values(number, b"cart", r=3) == []
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster, b"cart")
    assert cluster.values(write_replicas[2], b"cart", r=3) == []


@pytest.mark.extended
def test_a_replica_from_an_old_snapshot_discards_its_data_and_revives_nothing() -> None:
    cluster = SmallCluster(options=NodeOptions(collect_quiet_ms=OPTIONS.collect_quiet_ms), anti_entropy=True)
    cluster.world.run(61_000)  # Every node sends a message, so none counts as absent.
    write_replicas = cluster.preference_list(b"k")[0]
    cluster.put(write_replicas[0], b"k", b"v")
    cluster.put(write_replicas[0], b"other", b"kept")
    cluster.world.run(70_000)
    snapshot = dict(cluster.engines[write_replicas[2]].data)
    put_and_delete(cluster)
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)
    cluster.kill(write_replicas[2])
    cluster.engines[write_replicas[2]].data = snapshot
    assert any(space == Space.DATA and key.endswith(b"bk") for space, key in snapshot)
    cluster.join(write_replicas[2])
    cluster.world.run(60_000)
    assert is_gone_everywhere(cluster)
    for number in write_replicas:
        assert cluster.values(number, b"k", r=3) == []
        assert cluster.values(number, b"other", r=3) == [b"kept"], "and it is filled again with the rest"


# --- A hint holds back the collection of its key. Compare scylladb#23712, scylladb#24415.


def test_a_tombstone_is_not_collected_while_any_node_holds_a_hint_for_its_key() -> None:
    """All replicas agree that the key is deleted. One fallback, which cannot reach its replica, still holds the
    value."""
    cluster = SmallCluster(size=5, options=OPTIONS)
    write_replicas, (fallback, _) = cluster.preference_list(b"k")
    cluster.cut(fallback, write_replicas[2])
    cluster.kill(write_replicas[2])
    assert isinstance(cluster.put(write_replicas[0], b"k", b"v", w=3), PutResult)
    assert fallback in cluster.hints()
    cluster.come_back(write_replicas[2])
    read_and_delete(cluster, write_replicas[0], b"k", r=3)
    cluster.world.run(100)
    cluster.wait(hours=3 * GRACE_HOURS)
    collect_tombstones(cluster)
    assert all(cluster.bodies(b"k")[home - 1] is not None for home in write_replicas)
    cluster.heal()
    cluster.world.run(3_000)
    assert cluster.hints() == {}
    assert cluster.values(write_replicas[2], b"k", r=3) == []
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)


@pytest.mark.parametrize("status", [Status.FENCED, Status.OVERLOADED, None])
def test_a_failed_hint_delivery_does_not_count_as_delivered(status: Status | None) -> None:
    cluster = SmallCluster()
    cluster.kill(3)
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    assert cluster.hints() == {1: {3: 1}}
    transmit = cluster.transmit

    def failing(sender: int, target: int, message: PeerMessage) -> None:
        if not isinstance(message, WriteReply):
            transmit(sender, target, message)
        elif status is not None:
            transmit(sender, target, WriteReply(message.id, status))

    cluster.transmit = failing
    cluster.join(3)
    cluster.world.run(12_000)
    assert cluster.hints() == {1: {3: 1}}
    assert cluster.counter("hints_delivered") == 0


# --- Every member must confirm a tombstone collection, including members that are not replicas of the key now.


QUICK_COLLECTION = NodeOptions(collect_quiet_ms=QUIET_MS)
DELETED_KEYS = [b"k%d" % index for index in range(30)]
ABSENT_NODE = 3


def cluster_with_absent_node() -> MembershipCluster:
    cluster = MembershipCluster(3, options=QUICK_COLLECTION, anti_entropy=True)
    for key in DELETED_KEYS:
        assert isinstance(cluster.put(1, key, b"secret", w=3), PutResult)
    for other in (1, 2):
        cluster.cut(ABSENT_NODE, other)
    cluster.world.run(3_000)
    return cluster


def delete_all_and_wait(cluster: MembershipCluster) -> None:
    for key in DELETED_KEYS:
        read_and_delete(cluster, 1, key)
    for _ in range(3):
        cluster.wait(hours=GRACE_HOURS)
        cluster.world.run(2_000)
    collect_tombstones(cluster)


def check_nothing_comes_back(cluster: MembershipCluster) -> None:
    cluster.heal()
    for other in list(cluster.nodes):
        if other != ABSENT_NODE:
            cluster.connect(other, ABSENT_NODE)
    cluster.world.run(60_000)
    for number in cluster.running():
        assert [key for key in DELETED_KEYS if cluster.values(number, key, r=2)] == []


@pytest.mark.extended
def test_a_node_that_misses_a_change_of_n_revives_no_deleted_value(monkeypatch: pytest.MonkeyPatch) -> None:
    """The change of n waits for the node that is cut off, so the operator eventually aborts that change."""
    cluster = cluster_with_absent_node()
    # The change begins as if the cut had not been noticed yet.
    monkeypatch.setattr("quorate.node.admin.buckets.bucket_changes.plan_obstacles", lambda *_: [])
    changes = {"n": "2", "r": "1", "w": "2"}
    configure_bucket(cluster, **changes)
    delete_all_and_wait(cluster)
    assert isinstance(cluster.abort(1), Admin)
    check_nothing_comes_back(cluster)


@pytest.mark.extended
def test_a_cut_off_node_that_was_replaced_revives_no_deleted_value() -> None:
    cluster = cluster_with_absent_node()
    cluster.wait_to_join(4)
    cluster.begin(1, Join("n4"))
    cluster.run_until(lambda: 4 in cluster.nodes, "it enters")
    cluster.cut(ABSENT_NODE, 4)
    there = (1, 2, 4)
    cluster.run_until(
        lambda: all(cluster.stage(n) is None and cluster.nodes[n].ring().version > 1 for n in there), "joined", 200_000
    )
    delete_all_and_wait(cluster)
    cluster.begin(1, Leave("n4"))
    cluster.world.run(60_000)
    check_nothing_comes_back(cluster)


# --- A late tombstone does not delete a key that was created again. Compare riak_kv PR1094 and PR226.


def live_values(store: PureStore) -> list[bytes]:
    assert store.disk.record is not None
    return [sibling.value for sibling in live_siblings(store.disk.record, 0)]


def put_delete_collect_put(choose_actor: ActorChoice) -> tuple[PureReplicas, int]:
    """Run the scenario up to the handoff of the fallback's tombstone. Also returns the event of the new value."""
    replicas = PureReplicas(3, choose_actor)
    first, second, fallback = replicas.stores
    replicas.put(first)
    replicas.put(first, replicas.read(first), delete=True)
    replicas.send(first, second)
    replicas.send(first, fallback)
    first.disk = second.disk = Disk()  # Collected: the tombstone and all versions that it covered are gone.
    created_again = replicas.put(first)
    replicas.send(first, second)
    replicas.send(fallback, first)
    return replicas, created_again


def test_a_recreated_key_survives_a_late_copy_of_its_old_tombstone() -> None:
    replicas, created_again = put_delete_collect_put(production_actor_rule)
    replicas.exchange_all()
    for store in replicas.stores:
        assert live_values(store) == [b"%d" % created_again]


def test_without_epochs_a_late_tombstone_erases_the_new_value() -> None:
    replicas, created_again = put_delete_collect_put(actor_without_epochs)
    assert created_again not in replicas.standing(replicas.stores[0])


@pytest.mark.every_case
@pytest.mark.parametrize("hands_off_to", [0, 1])
def test_a_late_copy_of_the_deleted_value_does_not_come_back(hands_off_to: int) -> None:
    replicas = PureReplicas(3)
    first, second, fallback = replicas.stores
    replicas.put(first)
    replicas.send(first, fallback)
    replicas.put(first, replicas.read(first), delete=True)
    replicas.send(first, second)
    created_again = replicas.put(second, replicas.read(second))
    replicas.send(second, first)
    replicas.send(fallback, replicas.stores[hands_off_to])
    replicas.exchange_all()
    for store in replicas.stores:
        replicas.verify(store)
        assert live_values(store) == [b"%d" % created_again]


def test_a_put_concurrent_with_a_delete_is_kept_beside_the_tombstone() -> None:
    replicas = PureReplicas(2)
    first, second = replicas.stores
    replicas.put(first)
    replicas.send(first, second)
    seen = replicas.read(first)
    tombstone = replicas.put(first, seen, delete=True)
    concurrent = replicas.put(second, seen)
    replicas.exchange_all()
    for store in replicas.stores:
        assert replicas.standing(store) == {tombstone, concurrent}
        assert live_values(store) == [b"%d" % concurrent]


def test_a_late_copy_of_a_collected_tombstone_deletes_no_new_value() -> None:
    """A copy of the tombstone stays in flight, longer than any real message can, while all replicas collect theirs."""
    cluster = SmallCluster(size=4, options=OPTIONS)
    write_replicas, (fallback, *_) = cluster.preference_list(b"k")
    put_and_delete(cluster)
    place, tombstone = next(
        (place, unpack(place[1], stored)[2])
        for place, stored in cluster.engines[write_replicas[0]].data.items()
        if place[0] == Space.DATA
    )
    cluster.wait(hours=GRACE_HOURS + 1)
    collect_tombstones(cluster)
    assert is_gone_everywhere(cluster)
    assert isinstance(cluster.put(write_replicas[0], b"k", b"again"), PutResult)
    cluster.world.run(100)
    version = cluster.ring.version
    for home in write_replicas:
        cluster.nodes[home].on_message(fallback, Write(1, 1_000, version, place[1], tombstone, 0), 0.0)
    cluster.world.run(100)
    assert cluster.values(write_replicas[1], b"k", r=3) == [b"again"]
    collect_tombstones(cluster)
    assert cluster.values(write_replicas[2], b"k", r=3) == [b"again"]
    held = [decode_record(body).siblings for body in cluster.bodies(b"k") if body]
    assert [len(siblings) for siblings in held] == [1, 1, 1], "and the tombstone is collected once more"


# --- A delete is not lost at any step of a bootstrap, a handoff or a repair exchange. Compare riak_kv#1850.


KEY = b"k"
STEPS_MAX = 2_000


class TransferScenario:
    """A cluster in which data is about to move to `target_node`, and a delete that interrupts that transfer."""

    def __init__(self, size: int) -> None:
        self.cluster = SmallCluster(size=size, partitions=4, anti_entropy=True)
        self.write_replicas, self.fallbacks = self.cluster.preference_list(KEY)
        self.target_node = self.write_replicas[1]
        self.has_ended: Callable[[], bool] = lambda: True
        self.delete_results: list[PutResult | Failure] = []

    def stock(self) -> None:
        """Write the value and neighbouring keys, so that the transfer has data before and after it."""
        for key in (b"a", KEY, b"z"):
            assert isinstance(self.cluster.put(self.write_replicas[0], key, b"v", w=2), PutResult)
        self.cluster.world.run(50)
        read = self.cluster.get(self.write_replicas[0], KEY, r=2)
        assert isinstance(read, GetResult) and read.siblings
        self.context = read.context

    def delete(self, node: int) -> None:
        request = PutRequest(b"b", KEY, w=2, context=self.context, delete=True)
        self.cluster.nodes[node].put(request, self.delete_results.append)

    def run_steps(self, steps: int) -> int:
        """Run until the data has moved, or for this many steps. Returns the number of steps."""
        for count in range(steps):
            if self.has_ended():
                return count
            self.cluster.world.step()
        assert steps < STEPS_MAX, "it comes to an end"
        return steps

    def acknowledged(self) -> bool:
        """Return whether the delete was acknowledged. A node that has just started may refuse it, without any
        effect."""
        while not self.delete_results:
            self.cluster.world.step()
        answer = self.delete_results[0]
        assert isinstance(answer, PutResult) or answer.kind in ("unavailable", "overloaded"), answer
        return isinstance(answer, PutResult)

    def check(self) -> bool:
        """Run everything to its end, and return whether the delete was acknowledged."""
        cluster, acknowledged = self.cluster, self.acknowledged()
        left = [] if acknowledged else [b"v"]
        for number in self.write_replicas * 2:
            found = cluster.get(number, KEY, r=2)
            if isinstance(found, GetResult):
                assert [sibling.value for sibling in found.siblings] == left, "no quorum reads it again"
        self.run_steps(STEPS_MAX)
        cluster.heal()
        for number, other in combinations(self.write_replicas, 2):
            while cluster.nodes[number].upkeep.anti_entropy.is_exchanging:
                cluster.world.run(100)
            run_exchange(cluster, number, other)
        cluster.world.run(1_000)  # By then, nodes that awaited hints have asked for any remaining ones.
        bodies = cluster.bodies(KEY)
        assert len({bodies[number - 1] for number in self.write_replicas}) == 1
        assert cluster.values(self.target_node, KEY, r=3) == left
        assert cluster.values(self.target_node, b"a", r=3) == cluster.values(self.target_node, b"z", r=3) == [b"v"]
        return acknowledged


def replica_being_filled() -> TransferScenario:
    moving = TransferScenario(3)
    moving.stock()
    cluster, target = moving.cluster, moving.target_node
    cluster.wipe(target)
    cluster.join(target)
    moving.has_ended = lambda: not cluster.nodes[target].bootstrap.urgent  # All available data has arrived.
    return moving


def hints_being_delivered() -> TransferScenario:
    moving = TransferScenario(4)
    cluster, target = moving.cluster, moving.target_node
    cluster.kill(target)
    moving.stock()
    assert cluster.hints()
    cluster.join(target)
    moving.has_ended = lambda: not cluster.hints()
    return moving


def _start_exchange(initiator: int, peer: int) -> TransferScenario:
    """Start a repair exchange between two positions of the preference list. The second replica has no data yet."""
    moving = TransferScenario(3)
    cluster, write_replicas = moving.cluster, moving.write_replicas
    cluster.cut(write_replicas[1], write_replicas[0])
    cluster.cut(write_replicas[1], write_replicas[2])
    moving.stock()
    for number in cluster.nodes:
        cluster.nodes[number].ports.tasks["anti-entropy"].stop()
        for key in (b"a", KEY, b"z"):
            assert cluster.bodies(key)[moving.target_node - 1] is None
    for number in cluster.nodes:
        # Drop all hints, so that only the exchange can fill the empty replica.
        lose_hints(cluster, number)
    cluster.heal()
    under_way = start_exchange(cluster, write_replicas[initiator], write_replicas[peer])
    moving.has_ended = lambda: bool(under_way.ended)
    return moving


def exchange_begun_by_receiver() -> TransferScenario:
    return _start_exchange(1, 0)


def exchange_begun_by_holder() -> TransferScenario:
    return _start_exchange(0, 1)


@pytest.mark.extended
@pytest.mark.sources
@pytest.mark.parametrize("through", [0, 1, 2])
@pytest.mark.parametrize(
    "begin",
    [replica_being_filled, hints_being_delivered, exchange_begun_by_receiver, exchange_begun_by_holder],
)
def test_a_delete_is_not_lost_at_any_step_of_a_transfer(begin: Callable[[], TransferScenario], through: int) -> None:
    steps = begin().run_steps(STEPS_MAX)
    assert steps > 5
    acknowledged, tried = 0, range(through, steps + 1, 3)  # Every step is tried through one of the three nodes.
    for step in tried:
        moving = begin()
        moving.run_steps(step)
        moving.delete(moving.write_replicas[through])
        acknowledged += moving.check()
    assert 2 * acknowledged > len(tried), "few of them were refused"


@pytest.mark.slow
@pytest.mark.sources
@pytest.mark.parametrize("begin", [replica_being_filled, exchange_begun_by_receiver, exchange_begun_by_holder])
def test_a_data_transfer_does_not_undo_a_concurrent_delete(
    begin: Callable[[], TransferScenario],
) -> None:
    """The two other replicas acknowledge the delete. Data that was already on its way to the receiver still arrives."""
    steps = begin().run_steps(STEPS_MAX)
    for step in range(steps + 1):
        moving = begin()
        moving.run_steps(step)
        cluster, target, third = moving.cluster, moving.write_replicas[1], moving.write_replicas[2]
        moving.delete(third)
        # The delete is lost on its way to the target, and the connection then closes.
        cluster.cut_links |= {(third, target), (target, third)}
        assert moving.acknowledged()
        cluster.cut(third, target)
        assert moving.check()
