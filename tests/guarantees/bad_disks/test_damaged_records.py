"""A damaged record, hint or document is never returned, blocks no other, and is repaired."""

from collections.abc import Iterator

import msgspec
import pytest

from quorate.base.errors import StartupError
from quorate.base.limits import SCAN_CHUNK_RECORDS
from quorate.base.ports import Space
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.epochs import EPOCH_KEY
from quorate.metadata.current_ring import LEDGER_KEY
from quorate.net.waits import run
from tests.support.clusters.exchange_cluster import run_exchange
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.scenarios.collecting import (
    GRACE_HOURS,
    OPTIONS,
    QUIET_MS,
    collect_tombstones,
    is_gone_everywhere,
    put_and_delete,
)
from tests.support.scenarios.steps import configure_bucket

pytestmark = pytest.mark.cheap_cases

# --- Each stored object is corrupted and truncated at every offset. Compare bitcask#212, riak_kv#1120.


VALUE = b"the only right value"
BIT_FLIP_MASKS = (0x01, 0x80, 0xFF)


def damaged_variants(stored: bytes) -> Iterator[bytes]:
    """Yield `stored` with each byte changed in a few ways, and truncated at every offset."""
    for index in range(len(stored)):
        for mask in BIT_FLIP_MASKS:
            yield stored[:index] + bytes([stored[index] ^ mask]) + stored[index + 1 :]
        yield stored[:index]


def first_key_in_space(cluster: SmallCluster, number: int, space: Space) -> tuple[Space, bytes]:
    return next(place for place in cluster.engines[number].data if place[0] == space)


def test_a_damaged_record_is_never_returned() -> None:
    cluster = SmallCluster(options=OPTIONS)
    cluster.put(1, b"k", VALUE)
    cluster.world.run(100)
    node, data = cluster.nodes[1], cluster.engines[1].data
    place = first_key_in_space(cluster, 1, Space.DATA)
    whole = data[place]
    tried = 0
    for damaged in damaged_variants(whole):
        data[place] = damaged
        node.storage.cache.clear()
        tried += 1
        alone = cluster.get(1, b"k", r=3)
        assert not isinstance(alone, GetResult), "three answers were asked for, and one replica has none"
        assert cluster.values(1, b"k", r=2) == [VALUE]
    assert tried == (len(BIT_FLIP_MASKS) + 1) * len(whole)
    assert node.ports.counters["records_damaged"] >= tried


@pytest.mark.parametrize("offset", [0, 1, 8, 9, 16, 17, 30, -1])
@pytest.mark.parametrize("cut", [False, True])
def test_one_repair_exchange_restores_a_damaged_record(offset: int, cut: bool) -> None:
    cluster = SmallCluster(options=OPTIONS)
    cluster.put(1, b"k", VALUE)
    cluster.world.run(100)
    place = first_key_in_space(cluster, 2, Space.DATA)
    data = cluster.engines[2].data
    stored = bytearray(data[place])
    stored[offset] ^= 0x10
    data[place] = bytes(stored[:offset]) if cut else bytes(stored)
    cluster.nodes[2].storage.cache.clear()
    cluster.get(2, b"k", r=2)  # This read detects the damage.
    cluster.world.run(5_000)
    figures = run_exchange(cluster, 2, 1)
    assert figures.received == 1
    assert cluster.values(2, b"k", r=3) == [VALUE]
    assert len(set(cluster.bodies(b"k"))) == 1


def test_a_damaged_hint_never_delivers_a_wrong_value() -> None:
    cluster = SmallCluster(options=OPTIONS)
    cluster.kill(3)
    assert isinstance(cluster.put(1, b"k", VALUE), PutResult)
    data = cluster.engines[1].data
    place = first_key_in_space(cluster, 1, Space.HINTS)
    whole = data[place]
    hints = cluster.nodes[1].storage.hints
    for damaged in damaged_variants(whole):
        data[place] = damaged
        assert hints.held([3], place[1][2:]) == (None, 0)
    data[place] = whole
    assert hints.held([3], place[1][2:])[0] is not None


@pytest.mark.slow
def test_damaged_metadata_is_either_harmless_or_explained_at_startup() -> None:
    cluster = SmallCluster(options=OPTIONS)
    configure_bucket(cluster, ttl="777")
    ring = cluster.nodes[1].ring()
    assert ring.version == 2
    for index in range(20):
        cluster.put(1, b"k%d" % index, VALUE)
    cluster.world.run(61_000)
    cluster.nodes[1].stop()
    cluster.kill(1)
    kept = dict(cluster.engines[1].data)
    documents = sorted(key for space, key in kept if space == Space.META)
    assert {LEDGER_KEY, EPOCH_KEY} <= set(documents)
    refused = dict.fromkeys(documents, 0)
    tried = dict.fromkeys(documents, 0)
    for key in documents:
        for damaged in _sample_damaged_variants(kept[Space.META, key]):
            cluster.engines[1].data = {**kept, (Space.META, key): damaged}
            tried[key] += 1
            try:
                cluster.boot(1)
            except StartupError as error:
                assert "does not match its checksum" in str(error) and "move it away" in str(error)
                refused[key] += 1
                continue
            cluster.world.run(20)
            node = cluster.nodes[1]
            assert node.bucket_properties(b"b").ttl == 777
            assert node.ring() == ring
            assert _stored_epoch_ceiling(cluster) > _decode_epoch_ceiling(kept[Space.META, EPOCH_KEY])
            cluster.kill(1)
    for key in (LEDGER_KEY, EPOCH_KEY):
        assert refused[key] == tried[key] > 0, f"no damage to '{key.decode()}' goes unnoticed"
    cluster.engines[1].data = kept
    cluster.join(1)
    cluster.world.run(5_000)
    assert cluster.values(1, b"k7", r=3) == [VALUE]


def _sample_damaged_variants(stored: bytes) -> Iterator[bytes]:
    """Yield every damaged form of a short document, or a sample for a long one, such as a tree's leaves."""
    if len(stored) <= 300:
        yield from damaged_variants(stored)
        return
    for index in range(0, len(stored), len(stored) // 20):
        yield stored[:index] + bytes([stored[index] ^ 0x40]) + stored[index + 1 :]
        yield stored[:index]


def _stored_epoch_ceiling(cluster: SmallCluster) -> int:
    return _decode_epoch_ceiling(cluster.engines[1].data[Space.META, EPOCH_KEY])


def _decode_epoch_ceiling(stored: bytes) -> int:
    return msgspec.msgpack.decode(stored[8:], type=list[int])[0]


# --- The sweep skips unreadable objects, and survives a kill at any point. Compare riak_kv#1659, #1824, #1039.


KEYS = [b"k%d" % index for index in range(12)]


def trees_are_exact(cluster: SmallCluster) -> bool:
    """Return whether all trees equal those rebuilt from the stored records."""
    for node in cluster.nodes.values():
        trees = node.storage.trees
        partitions = range(cluster.ring.partitions)
        before = [trees.root(partition, 3) for partition in partitions]
        trees.rebuild_all()
        cluster.world.run(5_000)
        if before != [trees.root(partition, 3) for partition in partitions]:
            return False
    return True


@pytest.mark.parametrize("bad", [b"", b"\x01", bytes(40), b"\xff" * 200])
def test_one_damaged_object_among_many_is_skipped_and_repaired(bad: bytes) -> None:
    cluster = SmallCluster(options=OPTIONS)
    for key in KEYS:
        put_and_delete(cluster, key)
    cluster.put(1, b"victim", b"v")
    cluster.world.run(100)
    data = cluster.engines[1].data
    place = next(place for place in data if place[0] == Space.DATA and place[1].endswith(b"victim"))
    data[place] = bad
    cluster.wait(hours=GRACE_HOURS + 1)
    run(cluster.nodes[1].upkeep.scrub.scrub_once())
    collect_tombstones(cluster)
    assert all(is_gone_everywhere(cluster, key) for key in KEYS)
    assert cluster.nodes[1].upkeep.scrub.passes == 1
    cluster.world.run(5_000)
    run_exchange(cluster, 1, 2)
    assert cluster.values(1, b"victim", r=3) == [b"v"]
    assert trees_are_exact(cluster)


@pytest.mark.extended
@pytest.mark.parametrize("victim", [0, 1])
@pytest.mark.parametrize(
    "after_ms", [0, 1, 2, 3, 100, QUIET_MS - 1, QUIET_MS, QUIET_MS + 1, QUIET_MS + 2, QUIET_MS + 3]
)
def test_a_node_killed_during_tombstone_collection_recovers_and_finishes_it(victim: int, after_ms: float) -> None:
    cluster = SmallCluster(options=OPTIONS)
    for key in KEYS:
        put_and_delete(cluster, key)
    cluster.put(1, b"kept", b"v")
    cluster.world.run(61_000)
    cluster.wait(hours=GRACE_HOURS + 1)
    write_replicas = cluster.preference_list(KEYS[0])[0]
    for number in write_replicas:
        run(cluster.nodes[number].upkeep.scrub.scrub_once(), lambda _: None)
    cluster.world.run(after_ms)
    cluster.kill(write_replicas[victim])
    cluster.world.run(QUIET_MS + 60_000)
    cluster.join(write_replicas[victim])
    cluster.world.run(10_000)
    for one in write_replicas:
        for other in write_replicas:
            if one != other:
                run_exchange(cluster, one, other)
    assert trees_are_exact(cluster)
    collect_tombstones(cluster)
    assert all(is_gone_everywhere(cluster, key) for key in KEYS)
    assert cluster.values(write_replicas[victim], b"kept", r=3) == [b"v"]
    assert all(cluster.values(write_replicas[victim], key, r=3) == [] for key in KEYS)


def test_the_background_sweep_yields_the_event_loop() -> None:
    """Other work runs between any two steps of the sweep, however much data it has to scan."""
    cluster = SmallCluster(size=1, options=OPTIONS)
    for index in range(2 * SCAN_CHUNK_RECORDS + 7):
        cluster.put(1, b"%d" % index, b"v")
    node = cluster.nodes[1]
    run(node.upkeep.scrub.scrub_once(), lambda _: None)
    answered = 0
    while not node.upkeep.scrub.passes:
        cluster.values(1, b"5", r=1)
        answered += 1
        cluster.world.run(1)
    assert answered > 20
