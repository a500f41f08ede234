"""The scrub on whole nodes checks records, hands over leftover copies, and survives any damage."""

import pytest

from quorate.base.errors import StorageError
from quorate.base.limits import SWEEP_CHUNK_RECORDS
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.quorum.messages import Write, WriteReply
from quorate.dynamo.requests import GetResult, PutResult
from quorate.net.messages import PeerMessage, Status
from quorate.net.waits import run
from quorate.replica.tombstones.messages import HoldsAsk, HoldsReply, HoldsTreesAsk
from quorate.storage.envelope import digest_of, pack
from tests.support.clusters.exchange_cluster import run_exchange
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.collecting import lose_hints

OPTIONS = NodeOptions(collect_quiet_ms=1_000, anti_entropy_interval_ms=0)
GRACE_HOURS = OPTIONS.grace_ms / 3_600_000


def run_scrub(cluster: SmallCluster, number: int, limit_ms: float = 60_000) -> None:
    ended: list[None] = []
    run(cluster.nodes[number].upkeep.scrub.scrub_once(), ended.append)
    begin_ms = cluster.world.now_ms
    while not ended:
        cluster.world.run(10)
        assert cluster.world.now_ms - begin_ms < limit_ms, "a pass comes to its end"


def storage_key_of(cluster: SmallCluster, number: int, key: bytes) -> tuple[Space, bytes]:
    return next(place for place in cluster.engines[number].data if place[1].endswith(b"\x01b" + key))


def test_the_scrub_finds_a_damaged_record_on_disk_although_the_cached_copy_is_intact() -> None:
    cluster = SmallCluster(options=OPTIONS)
    for index in range(10):
        cluster.put(1, b"k%d" % index, b"v")
    cluster.world.run(100)
    data = cluster.engines[2].data
    place = storage_key_of(cluster, 2, b"k7")
    data[place] = data[place][:-1] + bytes([data[place][-1] ^ 1])
    node = cluster.nodes[2]
    assert node.storage.records.read(place[1]) is not None, "from the cache"
    run_scrub(cluster, 2)
    assert node.ports.counters["records_damaged"] == 1
    assert node.upkeep.scrub.schedule.progress.records_of_last_pass == 10
    assert cluster.values(2, b"k7") == [b"v"], "the others have it"
    cluster.world.run(5_000)  # The tree of the record's partition is rebuilt without it.
    run_exchange(cluster, 2, 1)
    assert cluster.bodies(b"k7")[1] == cluster.bodies(b"k7")[0], "one exchange repaired it"
    found = node.ports.counters["records_damaged"]
    run_scrub(cluster, 2)
    assert node.ports.counters["records_damaged"] == found


def test_the_scrub_continues_past_damaged_records() -> None:
    """The stored rows are empty, truncated, intact but not a record, or in a partition that does not exist."""
    cluster = SmallCluster(options=OPTIONS)
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    read = cluster.get(1, b"k", r=3)
    assert isinstance(read, GetResult)
    cluster.delete(1, b"k", read.context)
    cluster.world.run(100)
    first = cluster.preference_list(b"k")[0][0]
    data = cluster.engines[first].data
    owned = next(p for p in range(16) if cluster.ring.owners[p] == first).to_bytes(2, "big")
    bodies = [b"\xc1 no record", b"\x92\x80", b"\x92\x80\x90" * 3]
    for number, body in enumerate(bodies):
        key = owned + b"\x01bbad%d" % number
        data[(Space.DATA, key)] = pack(digest_of(key, body), 0, body)
    data[(Space.DATA, owned + b"\x01bempty")] = b""
    key = owned + b"\x01bdamaged"
    data[(Space.DATA, key)] = pack(digest_of(key, b"body"), 0, b"body")[:-1]
    stray = b"\x03\xff\x01bnowhere"
    data[(Space.DATA, stray)] = pack(digest_of(stray, b"body"), 0, b"body")
    cluster.wait(hours=GRACE_HOURS + 1)
    run_scrub(cluster, first)
    cluster.world.run(5_000)
    node = cluster.nodes[first]
    assert node.upkeep.scrub.passes == 1
    assert node.ports.counters["records_unreadable"] >= 3
    assert node.ports.counters["records_damaged"] >= 2
    assert cluster.bodies(b"k") == [None, None, None], "and what comes after them is collected"


def test_a_disk_failure_ends_only_the_current_scrub_and_the_next_one_completes() -> None:
    cluster = SmallCluster(options=OPTIONS)
    cluster.put(1, b"k", b"v")
    engine = cluster.engines[1]
    scan = engine.scan

    def failing(space: Space, start: bytes, end: bytes) -> object:
        raise StorageError("EIO: input/output error")

    engine.scan = failing  # type: ignore[method-assign, assignment]
    run_scrub(cluster, 1)
    assert cluster.nodes[1].upkeep.scrub.passes == 0
    engine.scan = scan  # type: ignore[method-assign]
    run_scrub(cluster, 1)
    assert cluster.nodes[1].upkeep.scrub.passes == 1
    assert cluster.nodes[1].upkeep.scrub.schedule.progress.records_of_last_pass == 1


@pytest.mark.sources
def test_the_scrub_reads_in_bounded_chunks_and_is_paced_by_the_background_budget() -> None:
    cluster = SmallCluster(size=1, options=OPTIONS)
    for index in range(3 * SWEEP_CHUNK_RECORDS):
        cluster.put(1, b"%04d" % index, b"v")
    background, taken = cluster.nodes[1].load.background, []
    take = background.take

    def counted(wanted: int, now_ms: float) -> int:
        granted = take(wanted, now_ms)
        taken.append(granted)
        return granted

    background.take = counted  # type: ignore[method-assign]
    steps: list[int] = []
    node = cluster.nodes[1]
    run(node.upkeep.scrub.scrub_once(), lambda _: None)
    while node.upkeep.scrub.passes == 0:
        steps.append(node.upkeep.scrub.schedule.progress.records)
        cluster.world.run(1)
    seen = [after - before for before, after in zip([0, *steps], steps, strict=False) if after != before]
    assert len(steps) >= 100, "with pauses"
    assert len(seen) >= 2 and all(0 < count <= SWEEP_CHUNK_RECORDS for count in seen)
    assert node.upkeep.scrub.schedule.progress.records_of_last_pass == 3 * SWEEP_CHUNK_RECORDS
    assert sum(taken) >= 3


def test_the_scrub_adds_no_records_to_the_cache() -> None:
    cluster = SmallCluster(options=OPTIONS)
    for index in range(20):
        cluster.put(1, b"k%d" % index, b"v")
    cluster.world.run(100)
    cluster.nodes[1].storage.cache.clear()
    run_scrub(cluster, 1)
    cache = cluster.nodes[1].storage.cache
    assert not cache._young_generation and not cache._old_generation


# --- nodes that are no longer replicas ---


def lower_replica_count(cluster: SmallCluster, n: int) -> None:
    changes = {"n": f"{n}", "r": "1", "w": "1"}
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", changes, reply))
    cluster.world.run(3_000)
    assert cluster.nodes[1].view.bucket(b"b").n == n


def test_lowering_n_and_raising_it_again_brings_back_nothing_deleted() -> None:
    cluster = SmallCluster(options=OPTIONS)
    cluster.put(1, b"k", b"v")
    write_replicas = cluster.preference_list(b"k")[0]
    lower_replica_count(cluster, 2)
    assert cluster.preference_list(b"k")[0] == write_replicas[:2]
    assert cluster.bodies(b"k")[write_replicas[2] - 1] is None, "it does not wait for the next sweep"
    assert cluster.counter("strays_handed_over") == 1
    read = cluster.get(write_replicas[0], b"k")
    assert isinstance(read, GetResult)
    cluster.delete(write_replicas[0], b"k", read.context)
    cluster.world.run(100)
    cluster.wait(hours=GRACE_HOURS + 1)
    for number in write_replicas:
        run_scrub(cluster, number)
    cluster.world.run(5_000)
    assert cluster.bodies(b"k") == [None, None, None]
    lower_replica_count(cluster, 3)
    assert cluster.values(write_replicas[2], b"k", r=3) == []


def test_a_former_replica_confirms_leftover_keys_by_hash_tree_instead_of_one_by_one() -> None:
    cluster = SmallCluster(options=OPTIONS)
    for index in range(20):
        cluster.put(1, b"k%d" % index, b"v")
    lower_replica_count(cluster, 2)
    assert all(cluster.bodies(b"k%d" % index).count(None) == 1 for index in range(20))
    asked = {type(message) for _, _, message in cluster.sent} & {HoldsAsk, HoldsTreesAsk}
    assert asked == {HoldsTreesAsk}


def test_a_key_that_reaches_a_former_replica_during_its_cleanup_is_handed_over() -> None:
    cluster = SmallCluster(options=OPTIONS)
    cluster.put(1, b"{k}", b"v", w=3)
    leaver, transmit = cluster.preference_list(b"{k}")[0][2], cluster.transmit
    node, key, body = cluster.nodes[leaver], storage_key_of(cluster, leaver, b"{k}")[1], cluster.bodies(b"{k}")[0]

    def arriving(sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, HoldsTreesAsk):
            node.storage.merge(key + b"late", body, node.view.bucket(b"b"), lambda *_: None, None)
        transmit(sender, target, message)

    cluster.transmit = arriving
    lower_replica_count(cluster, 2)
    assert cluster.bodies(b"{k}late") == [None if number == leaver else body for number in (1, 2, 3)]


def test_the_only_copy_of_a_key_is_handed_over_before_it_is_dropped() -> None:
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = cluster.preference_list(b"k")[0]
    cluster.cut(write_replicas[2], write_replicas[0])
    cluster.cut(write_replicas[2], write_replicas[1])
    assert isinstance(cluster.put(write_replicas[2], b"k", b"v", w=1), PutResult)
    lose_hints(cluster, write_replicas[2])
    cluster.heal()
    cluster.world.run(3_000)
    assert cluster.bodies(b"k").count(None) == 2
    lower_replica_count(cluster, 2)
    run_scrub(cluster, write_replicas[2])
    held = cluster.bodies(b"k")
    assert held[write_replicas[2] - 1] is None
    assert held[write_replicas[0] - 1] == held[write_replicas[1] - 1] != None  # noqa: E711


@pytest.mark.sample(2)
@pytest.mark.parametrize("status", [Status.FENCED, None])
@pytest.mark.parametrize("refused", [HoldsAsk, Write])
def test_a_leftover_copy_that_a_replica_does_not_accept_is_kept(
    refused: type[PeerMessage], status: Status | None
) -> None:
    """One replica ignores the offer, or reports that it lacks the record and then does not accept it."""
    cluster = SmallCluster(options=OPTIONS)
    cluster.put(1, b"k", b"v")
    cluster.world.run(100)
    write_replicas = cluster.preference_list(b"k")[0]
    transmit = cluster.transmit
    asked: list[type] = []

    def refusing(sender: int, target: int, message: PeerMessage) -> None:
        if target == write_replicas[1] and isinstance(message, HoldsTreesAsk):
            transmit(target, sender, HoldsReply(message.id, Status.OK, []))
            return
        if target != write_replicas[1] or not isinstance(message, (HoldsAsk, Write)):
            transmit(sender, target, message)
            return
        asked.append(type(message))
        if isinstance(message, Write):
            if status is not None:
                transmit(target, sender, WriteReply(message.id, status))
        elif refused is Write:
            transmit(target, sender, HoldsReply(message.id, Status.OK, []))
        elif status is not None:
            transmit(target, sender, HoldsReply(message.id, status, []))

    cluster.transmit = refusing  # type: ignore[method-assign]
    lower_replica_count(cluster, 2)
    run_scrub(cluster, write_replicas[2])
    assert refused in asked
    assert cluster.bodies(b"k")[write_replicas[2] - 1] is not None
    assert cluster.counter("strays_handed_over") == 0


def test_status_reports_the_progress_of_the_sweep() -> None:
    cluster = SmallCluster(options=OPTIONS)
    cluster.put(1, b"k", b"v")
    cluster.world.run(100)
    run_scrub(cluster, 1)
    members = cluster.call(cluster.nodes[2].admin.inspection.status).document["members"]
    told = members[0]["report"]["sweep"]
    assert (told["passes"], told["records_of_last_pass"], told["batches_waiting"]) == (1, 1, 0)
    assert told["last_pass_unix_ms"] <= cluster.ports[1].wall_ms()
    assert members[1]["report"]["sweep"]["passes"] == 0


@pytest.mark.parametrize("held", [HoldsReply, WriteReply])
def test_a_former_replica_ignores_a_confirmation_from_an_older_ring(held: type[PeerMessage]) -> None:
    """Under the next ring, this node may own the record again, and may already count as filled with it."""
    cluster = SmallCluster(options=OPTIONS)
    write_replicas, leaver = cluster.preference_list(b"k")[0][:2], cluster.preference_list(b"k")[0][2]
    for home in write_replicas:
        cluster.cut(leaver, home)
    assert isinstance(cluster.put(leaver, b"k", b"v", w=1), PutResult)
    lose_hints(cluster, leaver)
    cluster.heal()
    cluster.world.run(3_000)
    transmit = cluster.transmit
    late: list[tuple[int, int, PeerMessage]] = []
    kinds = [held]

    def holding(sender: int, target: int, message: PeerMessage) -> None:
        if isinstance(message, tuple(kinds)) and target == leaver:
            late.append((sender, target, message))
        else:
            transmit(sender, target, message)

    cluster.transmit = holding  # type: ignore[method-assign]
    lower_replica_count(cluster, 2)
    assert late, "it has offered what it keeps no more"
    version = cluster.nodes[leaver].view.version
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"r": "1", "w": "2"}, reply))
    assert not cluster.nodes[leaver].view.is_placed_as_in(version)
    kinds += [HoldsReply, WriteReply]  # Also delay the replies that the node gets under the next ring.
    for one in late.copy():
        transmit(*one)
    cluster.world.run(20)
    assert cluster.bodies(b"k")[leaver - 1] is not None
    cluster.transmit = transmit  # type: ignore[method-assign]
    cluster.world.run(5_000)
    run_scrub(cluster, leaver)
    cluster.world.run(100)
    assert [body is None for body in cluster.bodies(b"k")] == [number == leaver for number in (1, 2, 3)]


def test_a_damaged_record_of_a_partition_that_the_node_no_longer_owns_is_removed() -> None:
    """No exchange covers the record, so nothing would ever repair it, and every pass would report it."""
    cluster = SmallCluster(options=OPTIONS)
    write_replicas = cluster.preference_list(b"k")[0]
    cluster.put(1, b"k", b"v")
    cluster.world.run(100)
    data, place = cluster.engines[write_replicas[2]].data, storage_key_of(cluster, write_replicas[2], b"k")
    data[place] = data[place][:-1] + bytes([data[place][-1] ^ 1])
    run_scrub(cluster, write_replicas[2])
    cluster.world.run(5_000)  # The tree of the record's partition is rebuilt without it.
    assert place in data, "as long as it is kept, an exchange may mend it"
    lower_replica_count(cluster, 2)
    run_scrub(cluster, write_replicas[2])
    cluster.world.run(100)
    assert place not in data
    assert cluster.values(write_replicas[0], b"k", r=2) == [b"v"]
