"""The record cache never returns a wrong value, stays within its limit, and keeps recently used entries."""

import gc

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import astuple

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.storage.record_cache import ENTRY_OVERHEAD_BYTES, RecordCache
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.project.sampling import examples

BYTES_MAX = 20_000
cache_operations = st.lists(
    st.tuples(
        st.sampled_from(["put", "get", "forget", "clear"]),
        st.integers(0, 30).map(lambda number: b"key%d" % number),
        st.integers(0, 1_500),
    ),
    max_size=200,
)


@examples(30)
@given(cache_operations)
def test_the_cache_acts_like_a_lossy_dictionary_and_stays_within_its_limit(
    steps: list[tuple[str, bytes, int]],
) -> None:
    cache = RecordCache(BYTES_MAX)
    twin: dict[bytes, tuple[int, int, bytes]] = {}
    for number, (step, key, size) in enumerate(steps):
        if step == "put":
            stored = (number, 0, bytes(size))
            cache.put(key, stored)
            twin[key] = stored
        elif step == "get":
            assert cache.get(key) in (None, twin.get(key))
        elif step == "forget":
            cache.forget(key)
            twin.pop(key, None)
            assert cache.get(key) is None
        else:
            cache.clear()
            twin.clear()
        held = {**cache._old_generation, **cache._young_generation}
        assert all(twin[key] == astuple(found) for key, found in held.items())
        total = sum(
            len(f.body) + len(k) + ENTRY_OVERHEAD_BYTES
            for k, f in [*cache._old_generation.items(), *cache._young_generation.items()]
        )
        assert total == cache._bytes <= BYTES_MAX
        assert not cache._old_generation.keys() & cache._young_generation.keys()


def test_a_cache_insert_evicts_no_more_than_it_needs() -> None:
    """Evicting a whole generation at once would stall all requests for tens of milliseconds."""
    cache = RecordCache(1_000_000)
    most = held = 0
    for number in range(10_000):
        cache.put(b"key%05d" % number, (number, 0, bytes(100)))
        held, before = len(cache._old_generation) + len(cache._young_generation), held
        assert before - held <= 1
        most = max(most, held)
    assert held == most, "it is full, and stays so"


def test_cache_entries_are_not_tracked_by_the_garbage_collector() -> None:
    cache = RecordCache(20_000)
    cache.put(b"key", (1, 0, bytes(100)))
    assert [gc.is_tracked(entry) for entry in cache._young_generation.values()] == [False]


def test_recently_used_cache_entries_outlive_unused_ones() -> None:
    cache = RecordCache(20_000)
    cache.put(b"hot", (1, 0, bytes(100)))
    for number in range(500):
        cache.put(b"cold%d" % number, (2, 0, bytes(100)))
        assert cache.get(b"hot") == (1, 0, bytes(100))
    assert cache.get(b"cold0") is None


def test_a_write_that_failed_is_not_answered_from_the_cache() -> None:
    cluster = SmallCluster()
    cluster.put(1, b"k", b"old")
    cluster.engines[1].failure = StorageError("Input/output error")
    cluster.put(1, b"k", b"new")
    assert not isinstance(cluster.get(1, b"k", r=1), Failure)
    assert cluster.values(1, b"k", r=1) == [b"old"]
