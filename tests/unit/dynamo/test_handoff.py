"""Hinted handoff on whole nodes: when hints are delivered, in which order, how fast, and what counts as delivered."""

from collections import Counter
from itertools import pairwise

import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.limits import HINTS_BYTES_IN_FLIGHT_MAX, HINTS_IN_FLIGHT_MAX
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.handoff import HINT_TIMEOUT_MS, HINTS_PER_STEP_MAX
from quorate.dynamo.quorum.messages import Write, WriteReply
from quorate.dynamo.requests import PutResult
from quorate.dynamo.store import hints as store
from quorate.dynamo.versions.record import EMPTY_CONTEXT
from quorate.net.messages import PeerMessage, Status
from quorate.node.common.links.messages import Fragment
from tests.support.clusters.small_cluster import SmallCluster


def with_hints(count: int, size: int = 3, home: int = 3) -> SmallCluster:
    """A cluster where node 1 coordinated `count` puts while `home` was down."""
    cluster = SmallCluster(size=size)
    cluster.kill(home)
    for index in range(count):
        result = cluster.put(1, b"k%04d" % index, b"v", w=1)
        assert isinstance(result, PutResult)
    assert sum(by_replica.get(home, 0) for by_replica in cluster.hints().values()) == count
    return cluster


def replicas_agree(cluster: SmallCluster, count: int) -> bool:
    return all(len(set(cluster.bodies(b"k%04d" % index))) == 1 for index in range(count))


def test_hints_are_delivered_when_the_replica_returns_and_only_then_deleted() -> None:
    cluster = with_hints(20)
    cluster.world.run(5_000)
    assert cluster.hints() == {1: {3: 20}}
    cluster.join(3)
    cluster.world.run(100)
    assert cluster.hints() == {}
    assert replicas_agree(cluster, 20)
    assert cluster.counter("hints_delivered") == 20
    assert not any(place[0] == Space.HINTS for place in cluster.engines[1].data)


def test_hints_are_sent_in_key_order_a_bounded_number_at_a_time() -> None:
    cluster = with_hints(3 * HINTS_IN_FLIGHT_MAX)
    cluster.sent.clear()
    cluster.join(3)
    in_flight = most = 0
    keys: list[bytes] = []
    cluster.world.run(2_000)
    for _, _, message in cluster.sent:
        if isinstance(message, Write):
            keys.append(message.key)
            in_flight += 1
        elif isinstance(message, WriteReply):
            in_flight -= 1
        most = max(most, in_flight)
    assert keys == sorted(keys)
    assert len(keys) == 3 * HINTS_IN_FLIGHT_MAX
    assert most <= HINTS_IN_FLIGHT_MAX


@pytest.mark.extended
@pytest.mark.sources
def test_hints_are_paced_by_the_budget_for_background_work() -> None:
    cluster = with_hints(200)
    begin_ms = cluster.world.now_ms
    granted = 0

    def fifty_a_second(wanted: int, now_ms: float) -> int:
        nonlocal granted
        slice_ = min(wanted, int((now_ms - begin_ms) * 0.05) - granted)
        granted += slice_
        return slice_

    cluster.nodes[1].load.background.take = fifty_a_second  # type: ignore[method-assign]
    cluster.join(3)
    while cluster.hints():
        cluster.world.run(500)
        delivered = cluster.counter("hints_delivered")
        assert delivered <= (cluster.world.now_ms - begin_ms) * 0.05
        assert cluster.world.now_ms - begin_ms < 6_000, "and what is admitted is used"
    assert replicas_agree(cluster, 200)


@pytest.mark.sources
def test_a_timer_from_a_finished_handoff_pass_does_not_affect_the_next() -> None:
    cluster = with_hints(8)
    background = cluster.nodes[1].load.background
    answers = [4, 0, 0, 0, 0]
    take = background.take
    background.take = (  # type: ignore[method-assign]
        lambda wanted, now_ms: answers.pop(0) if answers else take(wanted, now_ms)
    )
    cluster.join(3)
    cluster.world.run(3_000)
    assert cluster.hints() == {}
    assert replicas_agree(cluster, 8)


@pytest.mark.sample(2)
@pytest.mark.parametrize("status", [Status.FENCED, Status.OVERLOADED, Status.STALE_RING])
def test_a_refused_hint_does_not_count_as_delivered(status: Status) -> None:
    cluster = with_hints(5)
    transmit = cluster.transmit
    refusing = True

    def refuse(sender: int, target: int, message: PeerMessage) -> None:
        if refusing and isinstance(message, WriteReply):
            message = WriteReply(message.id, status)
        transmit(sender, target, message)

    cluster.transmit = refuse  # type: ignore[method-assign]
    cluster.join(3)
    cluster.world.run(5_000)
    assert cluster.hints() == {1: {3: 5}}
    refusing = False
    cluster.world.run(2_000)
    assert cluster.hints() == {}


def test_an_unanswered_hint_is_sent_again() -> None:
    cluster = with_hints(5)
    cluster.join(3)
    cluster.muted = {3}
    cluster.world.run(10_000)
    assert cluster.hints() == {1: {3: 5}}
    cluster.muted = set()
    cluster.world.run(10_000)
    assert cluster.hints() == {}
    assert replicas_agree(cluster, 5)


@pytest.mark.extended
def test_a_replica_that_dies_during_delivery_gets_the_rest_after_its_return() -> None:
    cluster = with_hints(100)
    cluster.join(3)
    cluster.world.run(2.5)
    cluster.kill(3)
    cluster.world.run(3_000)
    assert cluster.hints()[1][3] > 0
    cluster.join(3)
    cluster.world.run(3_000)
    assert cluster.hints() == {}
    assert replicas_agree(cluster, 100)


def test_a_hint_that_was_updated_in_flight_is_kept_and_sent_again() -> None:
    cluster = with_hints(1)
    cluster.join(3)
    cluster.world.run(0.5)
    node = cluster.nodes[1]
    key = next(key for space, key in cluster.engines[1].data if space == Space.HINTS)[2:]
    other = with_hints(1)
    ((_, stored),) = other.nodes[1].storage.hints.page(3, b"", 1)
    from quorate.dynamo.store.hint import hint_key, unpack_hint
    from quorate.dynamo.versions.record import decode_record, encode_record

    theirs = decode_record(unpack_hint(hint_key(3, key), stored).body)
    ours = type(theirs)({5: 1}, [type(theirs.siblings[0])(5, 1, 1 << 16, b"more")])
    node.storage.hints.keep(3, key, encode_record(ours), 0, 0)
    cluster.world.run(3)
    assert cluster.hints() == {1: {3: 1}}
    cluster.world.run(2_000)
    assert cluster.hints() == {}
    assert b"more" in cluster.values(3, b"k0000", r=1)


def test_hints_survive_a_restart_of_the_fallback_and_of_the_replica() -> None:
    cluster = with_hints(30)
    cluster.kill(1)
    cluster.boot(1)
    assert cluster.hints() == {1: {3: 30}}
    cluster.join(3)
    cluster.world.run(2_000)
    assert cluster.hints() == {}
    cluster.kill(3)
    cluster.boot(3)
    assert replicas_agree(cluster, 30)


def test_a_damaged_hint_is_reported_and_does_not_hold_up_the_others() -> None:
    cluster = with_hints(3)
    data = cluster.engines[1].data
    place = min(place for place in data if place[0] == Space.HINTS)
    data[place] = data[place][:-1] + bytes([data[place][-1] ^ 1])
    cluster.join(3)
    cluster.world.run(2_000)
    assert cluster.hints() == {}
    assert cluster.counter("hints_damaged") > 0
    assert cluster.counter("hints_delivered") == 2


def test_a_fenced_fallback_neither_delivers_nor_drops_hints() -> None:
    cluster = with_hints(3)
    cluster.nodes[1].on_disk_failed(StorageError("Input/output error"))
    cluster.join(3)
    cluster.world.run(3_000)
    assert cluster.hints() == {1: {3: 3}}


def test_a_write_is_refused_with_a_retry_delay_if_the_hint_store_is_full() -> None:
    cluster = SmallCluster(size=5, options=NodeOptions(hints_bytes_max=60))
    write_replicas, fallbacks = cluster.preference_list(b"k")
    for number in cluster.nodes:
        if number != fallbacks[0]:
            cluster.kill(number)
    result = cluster.put(fallbacks[0], b"k", b"v" * 100, w=1)
    assert result.kind == "overloaded"  # type: ignore[union-attr]
    assert result.retry_after_ms > 0  # type: ignore[union-attr]
    assert cluster.counter("hints_refused") == 1
    node = cluster.nodes[fallbacks[0]]
    assert node.load.in_flight == node.load.in_flight_bytes == 0
    assert not node.peers.requests.pending
    assert isinstance(cluster.get(fallbacks[0], b"k", r=1), Failure)
    assert write_replicas


def test_a_hint_that_its_replica_never_accepts_does_not_block_others() -> None:
    cluster = with_hints(2 * HINTS_IN_FLIGHT_MAX)
    transmit = cluster.transmit

    def losing(sender: int, target: int, message: PeerMessage) -> None:
        if not (isinstance(message, Write) and message.key.endswith(b"k0003")):
            transmit(sender, target, message)

    cluster.transmit = losing  # type: ignore[method-assign]
    cluster.join(3)
    cluster.world.run(3 * HINT_TIMEOUT_MS)
    assert cluster.hints() == {1: {3: 1}}
    cluster.transmit = transmit  # type: ignore[method-assign]
    cluster.world.run(2 * HINT_TIMEOUT_MS)
    assert cluster.hints() == {}
    assert replicas_agree(cluster, 2 * HINTS_IN_FLIGHT_MAX)


@pytest.mark.slow
def test_large_hints_are_sent_a_few_at_a_time() -> None:
    cluster = SmallCluster()
    cluster.kill(3)
    value = b"v" * (HINTS_BYTES_IN_FLIGHT_MAX // 4)
    for index in range(12):
        assert isinstance(cluster.put(1, b"k%04d" % index, value, w=1), PutResult)
    cluster.sent.clear()
    cluster.join(3)
    in_flight: list[int] = [0]
    while cluster.hints():
        cluster.world.run(1)
        writes = sum(isinstance(message, Fragment) and not message.offset for _, _, message in cluster.sent)
        answers = sum(isinstance(message, WriteReply) and sender == 3 for sender, _, message in cluster.sent)
        in_flight.append(writes - answers)
    assert 0 < max(in_flight) <= 8, "another page is read when less than the bound is on its way"
    assert replicas_agree(cluster, 12)


@pytest.mark.sources
def test_a_hint_too_large_to_deliver_is_never_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store, "EXCHANGE_RECORD_BYTES_MAX", 1_000)
    cluster = with_hints(1)
    before = cluster.nodes[1].storage.hints.page(3, b"", 1)
    assert isinstance(cluster.put(1, b"k0000", b"v" * 2_000, EMPTY_CONTEXT, w=1), PutResult)
    assert cluster.nodes[1].storage.hints.page(3, b"", 1) == before
    assert cluster.counter("hints_refused") == 1
    cluster.join(3)
    cluster.world.run(100)
    assert cluster.hints() == {}


def test_handoff_sends_one_slice_per_iteration_and_then_yields_to_clients() -> None:
    cluster = with_hints(4 * HINTS_PER_STEP_MAX)
    cluster.world.run(1_000)
    node, transmit = cluster.nodes[1], cluster.transmit
    sent_ms: list[float] = []

    def note(sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, Write):
            sent_ms.append(cluster.world.now_ms)
        transmit(sender, target, message)

    share, on_step = node.load.transfers.share, node.load.transfers.share.on_step

    def take_4_ms(began_ms: float, ended_ms: float, size_bytes: int, percent: int) -> None:
        share.has_clients = True
        on_step(began_ms, ended_ms + 4, size_bytes, percent)

    cluster.transmit, share.on_step = note, take_4_ms
    cluster.come_back(3)
    cluster.run_until(lambda: not cluster.hints(), "the hints are delivered")
    slices = Counter(sent_ms)
    assert list(slices.values()) == [HINTS_PER_STEP_MAX] * 4
    assert all(later - earlier > 8 for earlier, later in pairwise(slices))
