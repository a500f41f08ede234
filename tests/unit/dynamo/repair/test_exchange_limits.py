"""Both sides of an exchange respect size and rate limits, write records before sending them, and refuse invalid
messages."""

from collections.abc import Callable, Iterator

import msgspec
import pytest

from quorate.base.errors import PeerError, StorageError
from quorate.base.keyspace import is_storage_key, storage_key
from quorate.base.limits import (
    EXCHANGE_ANSWERS_MAX,
    EXCHANGE_BYTES_MAX,
    EXCHANGE_KEYS_MAX,
    EXCHANGE_RECORDS_PER_OPERATION,
    EXCHANGE_WRITES_IN_FLIGHT_MAX,
    SCAN_CHUNK_RECORDS,
)
from quorate.base.ports import Space
from quorate.dynamo.quorum.messages import Write, WriteReply
from quorate.dynamo.repair.messages import (
    ChosenKeys,
    LeafKeys,
    LeafKeysReply,
    TreeRoots,
    TreeRootsReply,
    TreeSums,
    TreeSumsReply,
)
from quorate.dynamo.versions.record import encode_record
from quorate.net.messages import PeerMessage, Status
from quorate.node.common.health.messages import StateNotice
from quorate.node.common.links.messages import Fragment
from quorate.storage.envelope import unpack
from tests.support.clusters.exchange_cluster import (
    damage_record,
    diverged_replicas,
    numbered_keys,
    plant_record,
    record_of,
    run_exchange,
    sent_messages,
    start_exchange,
    stored_bodies,
    stored_key,
)
from tests.support.clusters.small_cluster import SmallCluster

ALL_LEAVES = list(range(1_024))


def keys_reply(cluster: SmallCluster, number: int, question: LeafKeys) -> LeafKeysReply:
    """Send a `LeafKeys` request to node `number`, and return its reply."""
    cluster.sent.clear()
    cluster.nodes[number].on_message(3 - number, question, 0.0)
    cluster.world.run(200)
    (reply,) = sent_messages(cluster, LeafKeysReply)
    assert isinstance(reply, LeafKeysReply)
    return reply


# --- requests from the peer ---


def test_invalid_requests_close_the_peers_connection() -> None:
    cluster = SmallCluster(size=2)
    bad: list[PeerMessage] = [
        TreeRoots(1, 1_000, 1, 2, [1, 2], b"\0" * 8),
        TreeRoots(1, 1_000, 1, 2, [16], b"\0" * 8),
        TreeRoots(1, 1_000, 1, 2, [-1], b"\0" * 8),
        TreeSums(1, 1_000, 1, 2, 0, 3, [1], b"\0" * 8),
        TreeSums(1, 1_000, 1, 2, 0, 16, [16], b"\0" * 8),
        TreeSums(1, 1_000, 1, 2, 0, 16, [1, 1], b"\0" * 16),
        LeafKeys(1, 1_000, 1, 2, 0, [1 << 40], b"", b"", []),
        LeafKeys(1, 1_000, 1, 2, 0, [1], b"", b"", [(b"b", 1), (b"a", 1)]),
        LeafKeys(1, 1_000, 1, 2, 99, [1], b"", b"", []),
        LeafKeys(1, 1_000, 1, 2, 0, [1], b"\x00\x01", b"", []),
    ]
    for message in bad:
        with pytest.raises(PeerError):
            cluster.nodes[1].on_message(2, message, 0.0)
    cluster.nodes[1].on_message(2, TreeSums(2, 1_000, 1, 5, 0, 16, [1], b"\0" * 8), 0.0)
    cluster.nodes[1].on_message(2, TreeRoots(3, 1_000, 1, 5, [1], b"\0" * 8), 0.0)
    cluster.nodes[1].on_message(2, TreeRoots(4, 1_000, 1, 2, [1], b"\0" * 8), 1_001.0)
    answers = [message for _, _, message in cluster.sent]
    assert answers == [TreeSumsReply(2, Status.NOT_REPLICA, []), TreeRootsReply(3, Status.OK, [], [1])]


def test_only_partitions_that_a_node_replicates_are_compared() -> None:
    cluster = SmallCluster(size=4, partitions=16)
    for number, node in cluster.nodes.items():
        placements = node.view.placements_of(3)
        foreign = [partition for partition in range(16) if not placements[partition].stores]
        assert foreign, "with four nodes and three replicas there is something for each"
        cluster.sent.clear()
        other = number % 4 + 1
        node.on_message(other, TreeRoots(1, 1_000, 1, 3, foreign, bytes(8 * len(foreign))), 0.0)
        node.on_message(other, TreeSums(2, 1_000, 1, 3, foreign[0], 16, [1], bytes(8)), 0.0)
        node.on_message(other, LeafKeys(3, 1_000, 1, 3, foreign[0], [1], b"", b"", []), 0.0)
        assert [message for _, _, message in cluster.sent] == [
            TreeRootsReply(1, Status.OK, [], foreign),
            TreeSumsReply(2, Status.NOT_REPLICA, []),
            LeafKeysReply(3, Status.NOT_REPLICA, [], [], b""),
        ]


def test_a_repair_answer_includes_records_written_in_the_same_loop_turn() -> None:
    cluster = SmallCluster(size=2, partitions=2)
    plant_record(cluster, 1, b"k", record_of(b"v"))
    partition = stored_key(cluster, b"k")[1]
    reply = keys_reply(cluster, 1, LeafKeys(1, 1_000, 1, 2, partition, ALL_LEAVES, b"", b"", []))
    assert reply.records == [(stored_key(cluster, b"k"), encode_record(record_of(b"v")))]


def test_a_repair_answer_has_only_keys_of_buckets_with_the_requested_n() -> None:
    cluster = SmallCluster(size=2, partitions=2)
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"one", {"n": "1", "r": "1", "w": "1"}, reply))
    cluster.world.run(3_000)
    version = cluster.nodes[1].ring().version
    partition = stored_key(cluster, b"k")[1]
    number = cluster.nodes[1].view.placements_of(1)[partition].read_replicas[0]
    key = next(key for key in numbered_keys(99) if stored_key(cluster, key, b"one")[1] == partition)
    plant_record(cluster, number, b"k", record_of(b"v"))
    plant_record(cluster, number, key, record_of(b"v"), b"one")
    for n, bucket, held_key in ((2, b"b", b"k"), (1, b"one", key)):
        reply = keys_reply(cluster, number, LeafKeys(1, 1_000, version, n, partition, ALL_LEAVES, b"", b"", []))
        assert [found for found, _ in reply.records] == [stored_key(cluster, held_key, bucket)]


def test_damage_that_a_scan_finds_is_reported_and_requested_from_the_peer() -> None:
    cluster = SmallCluster(size=2, partitions=2)
    plant_record(cluster, 1, b"k", record_of(b"v"))
    damage_record(cluster, 1, b"k")
    place = stored_key(cluster, b"k")
    reply = keys_reply(cluster, 1, LeafKeys(1, 1_000, 1, 2, place[1], ALL_LEAVES, b"", b"", [(place, 5)]))
    assert (reply.records, reply.wanted) == ([], [place])
    assert cluster.counter("records_damaged") > 0


def test_comparing_a_partition_is_spread_over_several_event_loop_iterations() -> None:
    cluster = SmallCluster(size=2, partitions=2)
    for key in numbered_keys(2_000):
        plant_record(cluster, 1, key, record_of(b"v"))
    cluster.world.run(10)
    engine = cluster.engines[1]
    genuine = engine.scan
    steps: list[int] = []

    def scan(space: Space, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        steps.append(0)
        for pair in genuine(space, start, end):
            if not steps[-1]:
                cluster.ports[1].call_soon(lambda: steps.append(0))
            steps[-1] += 1
            yield pair

    engine.scan = scan  # type: ignore[method-assign]
    keys_reply(cluster, 1, LeafKeys(1, 1_000, 1, 2, 0, [1, 2, 3], b"", b"", []))
    assert len(steps) >= 3
    assert max(steps) == SCAN_CHUNK_RECORDS


def test_records_are_in_the_senders_log_before_they_are_sent() -> None:
    """This includes records that were written in the loop turn in which they are sent."""
    cluster = SmallCluster(size=2, partitions=2)
    plant_record(cluster, 1, b"k", record_of(b"listed"))
    place = stored_key(cluster, b"k")
    newer = record_of(b"of this turn", counter=2)
    node = cluster.nodes[1]
    receive, transmit = node.on_message, cluster.transmit
    left: list[bytes] = []

    def on_message(member: int, message: PeerMessage, age_ms: float) -> None:
        if isinstance(message, LeafKeysReply):
            plant_record(cluster, 1, b"k", newer)
        receive(member, message, age_ms)

    def leaves(sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, Write):
            assert unpack(place, cluster.engines[1].data[(Space.DATA, place)])[2] == message.body
            left.append(message.body)
        transmit(sender, target, message)

    node.on_message = on_message  # type: ignore[method-assign]
    cluster.transmit = leaves  # type: ignore[method-assign]
    assert run_exchange(cluster, 1, 2).complete
    assert left == [encode_record(newer)]


@pytest.mark.sources
def test_repair_requests_above_the_concurrency_limit_are_refused_immediately_and_the_others_answered() -> None:
    cluster = SmallCluster(size=2, partitions=2)
    plant_record(cluster, 1, b"k", record_of(b"v"))
    background = cluster.nodes[1].load.background
    admit = background.take
    background.take = lambda wanted, now_ms: 0  # type: ignore[method-assign]
    for number in range(EXCHANGE_ANSWERS_MAX + 3):
        cluster.nodes[1].on_message(2, LeafKeys(number, 1_000, 1, 2, 0, [1], b"", b"", []), 0.0)
    assert [reply.status for reply in sent_messages(cluster, LeafKeysReply)] == [Status.OVERLOADED] * 3
    background.take = admit  # type: ignore[method-assign]
    cluster.world.run(100)
    assert [reply.status for reply in sent_messages(cluster, LeafKeysReply)[3:]] == [Status.OK] * EXCHANGE_ANSWERS_MAX
    cluster.nodes[1].on_message(2, LeafKeys(99, 1_000, 1, 2, 0, [1], b"", b"", []), 0.0)
    cluster.world.run(100)
    assert sent_messages(cluster, LeafKeysReply)[-1].status == Status.OK


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.sources
@pytest.mark.parametrize("holder", [1, 2])
def test_an_exchange_is_paced_by_the_budget_for_background_work(holder: int) -> None:
    cluster = SmallCluster(size=2, partitions=2)
    for key in numbered_keys(300):
        plant_record(cluster, holder, key, record_of(b"v"))
    cluster.world.run(10)
    begin_ms = cluster.world.now_ms
    for node in cluster.nodes.values():
        granted = [0]

        def a_hundred_a_second(wanted: int, now_ms: float, granted: list[int] = granted) -> int:
            slice_ = min(wanted, int((now_ms - begin_ms) * 0.1) - granted[0])
            granted[0] += slice_
            return slice_

        node.load.background.take = a_hundred_a_second  # type: ignore[method-assign]
    under_way = start_exchange(cluster, 1, 2)
    while not under_way.ended:
        cluster.world.run(100)
        admitted = (cluster.world.now_ms - begin_ms) * 0.1 * EXCHANGE_RECORDS_PER_OPERATION
        assert (
            len(sent_messages(cluster, Write))
            <= admitted + EXCHANGE_WRITES_IN_FLIGHT_MAX % EXCHANGE_RECORDS_PER_OPERATION
        )
        assert cluster.world.now_ms - begin_ms < 3_000, "and what is admitted is used"
    assert cluster.world.now_ms - begin_ms >= 300 / EXCHANGE_RECORDS_PER_OPERATION / 0.1 * 0.8
    assert under_way.ended[0].sent + under_way.ended[0].received == 300


def test_an_exchange_limits_the_bytes_that_it_has_in_flight() -> None:
    cluster = SmallCluster(size=2, partitions=2)
    for key in numbered_keys(12):
        plant_record(cluster, 1, key, record_of(b"v" * (EXCHANGE_BYTES_MAX // 3)))
    cluster.world.run(10)
    transmit = cluster.transmit
    sizes: list[int] = []
    most = 0

    def counted(sender: int, target: int, message: PeerMessage) -> None:
        nonlocal most
        if isinstance(message, Write) or (isinstance(message, Fragment) and not message.offset):
            sizes.append(EXCHANGE_BYTES_MAX // 3 + 1)
        elif isinstance(message, WriteReply):
            sizes.pop()
        most = max(most, sum(sizes))
        transmit(sender, target, message)

    cluster.transmit = counted  # type: ignore[method-assign]
    assert run_exchange(cluster, 1, 2).sent == 12
    assert EXCHANGE_BYTES_MAX <= most < 2 * EXCHANGE_BYTES_MAX


# --- replies from the peer ---


def with_answers(
    change: Callable[[SmallCluster, LeafKeysReply], LeafKeysReply], keys: int = 40
) -> tuple[SmallCluster, list[bytes]]:
    """Return a cluster and its storage keys. Node 1 holds `keys` keys and node 2 half of them. `change` alters the
    answers of node 2."""
    cluster = SmallCluster(size=2, partitions=2)
    for index, key in enumerate(numbered_keys(keys)):
        plant_record(cluster, 1, key, record_of(b"v"))
        if index % 2:
            plant_record(cluster, 2, key, record_of(b"v"))
    cluster.world.run(10)
    places = sorted(stored_bodies(cluster, 1))
    genuine = cluster.transmit

    def transmit(sender: int, target: int, message: PeerMessage) -> None:
        genuine(sender, target, change(cluster, message) if isinstance(message, LeafKeysReply) else message)

    cluster.transmit = transmit  # type: ignore[method-assign]
    return cluster, places


@pytest.mark.slow
@pytest.mark.parametrize("covered", [b"\x00", b"\xff"])
def test_a_reply_that_does_not_match_the_request_ends_the_exchange(covered: bytes) -> None:
    keys = 10 * EXCHANGE_KEYS_MAX if covered == b"\xff" else 40
    cluster, _ = with_answers(lambda cluster, reply: msgspec.structs.replace(reply, covered=covered), keys)
    assert run_exchange(cluster, 1, 2).ended_because == "the peer's reply covers keys outside the requested range"
    assert len(sent_messages(cluster, LeafKeys, ChosenKeys)) == 1


def test_an_answer_with_an_unknown_status_ends_the_exchange() -> None:
    cluster, _ = with_answers(lambda cluster, reply: msgspec.structs.replace(reply, status=99))
    assert run_exchange(cluster, 1, 2).ended_because == "the peer replied with the unknown status 99"


def test_a_repair_exchange_refuses_a_record_of_another_partition() -> None:
    """One of the two keys belongs to another partition than the one that was compared."""
    both = [storage_key(partition, b"b", key) for partition in (0, 1) for key in (b"x", b"y", b"z")]
    placed = [next(key for key in both if key[1] == partition and is_storage_key(key, 2)) for partition in (0, 1)]
    records = [(key, encode_record(record_of(b"v"))) for key in placed]
    cluster, _ = with_answers(lambda cluster, reply: msgspec.structs.replace(reply, records=records))
    figures = run_exchange(cluster, 1, 2)
    assert (figures.complete, figures.failed, figures.sent) == (False, 2, 20)


def test_an_exchange_does_not_send_a_key_that_the_peer_requests_but_was_never_offered() -> None:
    cluster, places = with_answers(
        lambda cluster, reply: msgspec.structs.replace(reply, wanted=sorted(stored_bodies(cluster, 1)))
    )
    run_exchange(cluster, 1, 2)
    listed = [key for question in sent_messages(cluster, LeafKeys, ChosenKeys) for key, _ in question.entries]
    assert [message.key for message in sent_messages(cluster, Write)] == listed
    assert 0 < len(listed) < len(places)


def test_a_record_received_in_an_exchange_is_not_sent_back_to_the_peer() -> None:
    cluster = SmallCluster(size=2, partitions=2)
    plant_record(cluster, 1, b"k", record_of(b"old"))
    plant_record(cluster, 2, b"k", record_of(b"new", counter=2))
    figures = run_exchange(cluster, 1, 2)
    assert (figures.complete, figures.received, figures.sent) == (True, 1, 0)
    assert not sent_messages(cluster, Write)


def test_repair_of_a_partition_is_postponed_if_one_of_its_writes_is_refused() -> None:
    cluster = SmallCluster(size=2, partitions=2)
    for key in numbered_keys(20):
        plant_record(cluster, 1, key, record_of(b"v"))
    genuine = cluster.transmit

    def refuse(sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, WriteReply):
            message = WriteReply(message.id, Status.OVERLOADED)
        genuine(sender, target, message)

    cluster.transmit = refuse  # type: ignore[method-assign]
    figures = run_exchange(cluster, 1, 2)
    assert (figures.complete, figures.failed, figures.sent) == (False, 2, 0)


# --- local events that end an exchange ---


def interrupt_exchange(interrupt: Callable[[SmallCluster], None]) -> tuple[SmallCluster, str]:
    """Interrupt an exchange half way, and return its reported reason for ending. It must send nothing afterwards."""
    cluster = diverged_replicas(seed=4, count=200)
    under_way = start_exchange(cluster, 1, 2)
    while not sent_messages(cluster, LeafKeysReply):
        cluster.world.run(1)
    interrupt(cluster)
    cluster.sent.clear()
    figures = under_way.finish()
    assert [
        message for sender, _, message in cluster.sent if sender == 1 and not isinstance(message, StateNotice)
    ] == []
    assert not figures.complete
    return cluster, figures.ended_because


def test_a_stopping_node_sends_no_more_repair_messages() -> None:
    _, reason = interrupt_exchange(lambda cluster: cluster.nodes[1].ports.tasks.stop())
    assert reason == "this node is stopping"


def test_a_fenced_node_sends_no_more_repair_messages() -> None:
    _, reason = interrupt_exchange(lambda cluster: cluster.nodes[1].on_disk_failed(StorageError("Input/output error")))
    assert reason == "this node is in read-only mode"


def test_a_node_ends_its_exchange_when_its_ring_moves_keys() -> None:
    def change(cluster: SmallCluster) -> None:
        cluster.nodes[1].view.version += 1
        cluster.nodes[1].view.changes.invalidate_before(cluster.nodes[1].view.version)

    _, reason = interrupt_exchange(change)
    assert reason == "the ring has changed"
