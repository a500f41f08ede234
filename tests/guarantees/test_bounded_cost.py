"""The cost of a request is bounded, whatever was deleted before and however large a record has grown."""

from itertools import chain

import pytest

from quorate.base.failure import Failure
from quorate.base.limits import EXCHANGE_BYTES_MAX, EXCHANGE_RECORD_BYTES_MAX, MIB, RECORD_BYTES_MAX
from quorate.base.options import NodeOptions
from quorate.dynamo.repair import exchange as exchange_module
from quorate.dynamo.repair import exchange_responder
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.record import EMPTY_CONTEXT, TOMBSTONE, VALUE, Record, Sibling
from quorate.interface.store import KeysPage, KeysRequest
from quorate.net.messages import PeerMessage
from quorate.node.queries.listing import listing, scanner
from tests.support.clusters.exchange_cluster import damage_record, plant_record, record_of, run_exchange, stored_bodies
from tests.support.clusters.small_cluster import SmallCluster, Wire

# --- A page of a listing does bounded work. It may be short or empty, and the listing always ends. Compare
# scylladb#7873, openzipkin/zipkin#872.


DEAD_KEY_COUNT = 6_000
LONG_AGO_MS = 1_700_000_000_000
ACTOR = make_actor(1, 7)
DELETED_RECORD = Record({ACTOR: 2}, [Sibling(ACTOR, 2, LONG_AGO_MS << 16, b"", "", TOMBSTONE)])
EXPIRED_RECORD = Record({ACTOR: 1}, [Sibling(ACTOR, 1, LONG_AGO_MS << 16, b"v", "", VALUE, LONG_AGO_MS + 1)])


def list_all_pages(cluster: SmallCluster, limit: int, node: int = 1, timeout_ms: int = 0) -> list[list[bytes]]:
    found: list[list[bytes]] = []
    cursor = ""
    while cursor or not found:
        request = KeysRequest(b"b", b"", limit, cursor, timeout_ms)
        page = cluster.call(lambda reply, request=request: cluster.nodes[node].keys(request, reply))
        assert isinstance(page, KeysPage), page
        assert not page.cursor or page.cursor != cursor, "each page ends further on than it began"
        found.append(page.keys)
        cursor = page.cursor
    return found


def list_one_page(cluster: SmallCluster, node: int, cursor: str) -> KeysPage | Failure:
    request = KeysRequest(b"b", b"", 1_000, cursor)
    page: KeysPage | Failure = cluster.call(lambda reply: cluster.nodes[node].keys(request, reply))
    return page


@pytest.mark.slow
@pytest.mark.parametrize("dead", [DELETED_RECORD, EXPIRED_RECORD], ids=["deleted", "expired"])
def test_a_listing_finds_one_key_among_thousands_of_deleted_ones(dead: Record) -> None:
    cluster = SmallCluster()
    for number in cluster.nodes:
        for index in range(DEAD_KEY_COUNT):
            plant_record(cluster, number, b"job%d" % index, dead)
        plant_record(cluster, number, b"left", record_of(b"v"))
    for limit in (1, 10, 1_000):
        assert list(chain(*list_all_pages(cluster, limit))) == [b"left"]


@pytest.mark.extended
@pytest.mark.sources
def test_a_listing_page_finishes_in_time_despite_many_deleted_keys(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(scanner, "LISTED_RECORDS_MAX", 3)
    monkeypatch.setattr(listing, "LIST_PAGE_MS", 20)
    cluster = SmallCluster()
    for number in cluster.nodes:
        for index in range(300):
            plant_record(cluster, number, b"k%d" % index, record_of(b"v") if index % 100 == 0 else DELETED_RECORD)
    found = list_all_pages(cluster, 10, timeout_ms=100)
    assert sorted(chain(*found)) == [b"k0", b"k100", b"k200"]
    assert [] in found, "a page may be empty, and not the last"


def test_a_listing_page_that_reaches_an_unavailable_partition_returns_the_keys_found_so_far() -> None:
    """Three of six nodes are down, including all replicas of some partitions. The next page reports that."""
    cluster = SmallCluster(6)
    for index in range(200):
        cluster.put(1, b"k%d" % index, b"v")
    cluster.world.run(100)
    placements = cluster.nodes[1].view.bucket(b"b").placements
    first = placements[0].read_replicas
    for member in next(found.read_replicas for found in placements if not set(found.read_replicas) & set(first)):
        cluster.kill(member)
    page = list_one_page(cluster, first[0], "")
    assert isinstance(page, KeysPage) and page.keys and page.cursor
    failure = list_one_page(cluster, first[0], page.cursor)
    assert isinstance(failure, Failure) and "cannot be listed" in failure.message


def test_a_listing_continues_past_a_damaged_record_and_omits_no_key() -> None:
    cluster = SmallCluster()
    for index in range(20):
        cluster.put(1, b"k%d" % index, b"v", w=3)
    cluster.world.run(100)
    for index in range(0, 20, 2):
        damage_record(cluster, 1 + index % 3, b"k%d" % index)
    assert sorted(chain(*list_all_pages(cluster, 7))) == sorted(b"k%d" % index for index in range(20))


# --- A put that would make a record too large to send is refused. Merged records above that limit still replicate.


LARGE_VALUE = b"v" * (8 * MIB - 10)


def add_siblings_until_refused(cluster: SmallCluster, node: int, **more: int) -> int:
    """Add siblings until one is refused, and return how many were accepted."""
    for count in range(100):
        result = cluster.put(node, b"k", b"%d %d" % (node, count) + LARGE_VALUE, EMPTY_CONTEXT, **more)
        if isinstance(result, Failure):
            assert result.kind == "caller" and "merge its values" in result.message
            return count
    raise AssertionError("there is no limit")


@pytest.mark.extended
def test_a_put_that_makes_the_record_too_large_is_refused_with_advice_that_works() -> None:
    cluster = SmallCluster()
    taken = add_siblings_until_refused(cluster, 1)
    assert taken == RECORD_BYTES_MAX // len(LARGE_VALUE) == 2
    assert len(cluster.values(2, b"k", r=3)) == taken, "nothing acknowledged is lost"
    read = cluster.get(2, b"k")
    assert isinstance(read, GetResult)
    assert isinstance(cluster.put(3, b"k", b"merged", read.context), PutResult)
    assert cluster.values(1, b"k", r=3) == [b"merged"]


@pytest.mark.slow
def test_an_oversized_record_merged_after_a_partition_can_be_replicated_and_resolved() -> None:
    cluster = SmallCluster()
    for one, other in ((1, 2), (1, 3), (2, 3)):
        cluster.cut(one, other)
    taken = sum(add_siblings_until_refused(cluster, node, w=1) for node in (1, 2, 3))
    cluster.heal()
    cluster.world.run(20_000)
    for one, other in ((1, 2), (2, 3), (1, 3)):
        run_exchange(cluster, one, other)
    bodies = cluster.bodies(b"k")
    assert len(set(bodies)) == 1 and bodies[0] is not None
    assert RECORD_BYTES_MAX < len(bodies[0]) < EXCHANGE_RECORD_BYTES_MAX
    assert cluster.hints() == {}
    assert len(cluster.values(2, b"k", r=3)) == taken == 6
    assert add_siblings_until_refused(cluster, 3) == 0, "it grows no more"
    read = cluster.get(3, b"k")
    assert isinstance(read, GetResult)
    assert isinstance(cluster.put(2, b"k", b"merged", read.context), PutResult)
    assert cluster.values(1, b"k", r=3) == [b"merged"]


def test_a_read_does_not_hang_on_a_record_that_is_too_large_to_send(monkeypatch: pytest.MonkeyPatch) -> None:
    """The record is too large for one frame, so it is read through a node that holds it, and merged."""
    send = Wire.send

    def limited(self: Wire, member: int, message: PeerMessage) -> bool:
        return len(getattr(message, "body", b"")) < MIB and send(self, member, message)

    monkeypatch.setattr(Wire, "send", limited)
    cluster = SmallCluster()
    write_replicas = cluster.preference_list(b"k")[0]
    plant_record(cluster, write_replicas[0], b"k", record_of(LARGE_VALUE))
    began_ms = cluster.world.now_ms
    failure = cluster.get(write_replicas[1], b"k", r=3)
    assert isinstance(failure, Failure) and failure.kind == "unavailable"
    assert cluster.world.now_ms - began_ms < 100
    read = cluster.get(write_replicas[0], b"k", r=3)
    assert isinstance(read, GetResult) and len(read.siblings) == 1
    assert isinstance(cluster.put(write_replicas[0], b"k", b"merged", read.context), PutResult)
    assert cluster.values(write_replicas[1], b"k", r=3) == [b"merged"]


# --- The size limit applies to clients. Repair carries whatever was once accepted. Compare riak_kv#1156.


def test_a_value_above_a_lowered_limit_is_still_read_and_repaired() -> None:
    cluster = SmallCluster()
    cluster.kill(3)
    cluster.put(1, b"k", b"v" * 1_000)
    cluster.options = NodeOptions(value_bytes_max=10)
    for number in (1, 2):
        cluster.kill(number)
        cluster.join(number)
    cluster.come_back(3)
    refused = cluster.put(1, b"other", b"v" * 11)
    assert isinstance(refused, Failure)
    assert "limit is 10" in refused.message
    assert cluster.values(3, b"k", r=3) == [b"v" * 1_000]
    cluster.world.run(20)
    assert len(set(cluster.bodies(b"k"))) == 1


def test_a_repair_exchange_moves_oversized_records_in_both_directions() -> None:
    """Stored records exceed a lowered limit, and one of them is larger than a usual reply."""
    sizes = {b"small": 5, b"medium": 1_000, b"large": 3 * EXCHANGE_BYTES_MAX}
    for holder, other in ((1, 2), (2, 1)):
        cluster = SmallCluster(size=2, partitions=2, options=NodeOptions(value_bytes_max=10))
        for name, size_bytes in sizes.items():
            for index in range(3):
                plant_record(cluster, holder, b"%s %d" % (name, index), record_of(b"v" * size_bytes))
        figures = run_exchange(cluster, 1, 2)
        assert figures.complete, figures.ended_because
        assert figures.received + figures.sent == 9
        assert stored_bodies(cluster, other) == stored_bodies(cluster, holder)
        assert cluster.values(other, b"large 2", r=2) == [b"v" * sizes[b"large"]]


def test_a_repair_exchange_skips_a_record_that_is_too_large_to_send_and_moves_all_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(exchange_module, "EXCHANGE_RECORD_BYTES_MAX", 5_000)
    monkeypatch.setattr(exchange_responder, "EXCHANGE_RECORD_BYTES_MAX", 5_000)
    for holder in (1, 2):
        cluster = SmallCluster(size=2, partitions=2)
        for index in range(50):
            plant_record(cluster, holder, b"k%d" % index, record_of(b"v" * (6_000 if index == 7 else 100)))
        figures = run_exchange(cluster, 1, 2)
        assert figures.received + figures.sent == 49
        assert cluster.counter("records_too_large_to_send") == 1
