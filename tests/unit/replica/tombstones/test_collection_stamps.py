"""Examples of the timestamps that record tombstone collections."""

from quorate.replica.tombstones.stamps import CollectionStamps, make_stamp, time_of

LAST_MEMBER_NUMBER = 2
"""The highest number of any member."""


def stamp_at(time_ms: int) -> int:
    """Return the stamp of a collection that all members made at this time."""
    return make_stamp(LAST_MEMBER_NUMBER, time_ms)


def record_collection(stamp: int, *stores: CollectionStamps) -> None:
    for store in stores:
        assert store.may_confirm((0,), stamp)
        store.confirm((0,), stamp)
    for store in stores:
        store.record_all_confirmed((0,), stamp)


def test_a_restored_store_detects_the_partitions_where_it_missed_a_tombstone_collection() -> None:
    one, other = CollectionStamps({}), CollectionStamps({})
    record_collection(stamp_at(10), one, other)
    snapshot = dict(one.stamps)
    record_collection(stamp_at(20), one, other)
    one = CollectionStamps(snapshot)
    assert one.merge_peer_stamps(other.stamps, 1) == [0]
    assert (
        one.missed == {0: stamp_at(20)}
        and not one.may_confirm((0,), stamp_at(30))
        and one.may_confirm((1,), stamp_at(30))
    )
    assert other.merge_peer_stamps(one.stamps, 2) == [] and not other.missed
    assert CollectionStamps(one.stamps).missed == {0: stamp_at(20)}, "also after a restart"
    one.catch_up(0)
    assert not one.missed and one.may_confirm((0,), stamp_at(30))


def test_a_tombstone_collection_that_was_confirmed_but_never_ran_does_not_count_as_missed() -> None:
    one, other = CollectionStamps({}), CollectionStamps({})
    one.confirm((0,), stamp_at(10))
    assert other.merge_peer_stamps(one.stamps, 2) == [] and not other.missed


def test_a_store_refuses_to_confirm_a_tombstone_collection_that_is_not_newer_than_its_last_one() -> None:
    """Otherwise a store that is restored to a state between the two confirmations would wrongly count as having taken
    part in the earlier collection."""
    store = CollectionStamps({})
    store.confirm((0,), stamp_at(20))
    assert not store.may_confirm((0,), stamp_at(10)) and not store.may_confirm((1, 0), stamp_at(20))


def test_the_next_collection_timestamp_exceeds_all_known_ones_whatever_the_clock_shows() -> None:
    store = CollectionStamps({1: (stamp_at(5), stamp_at(1_000))})

    def next_ms(*partitions: int) -> int:
        return time_of(store.next_stamp(partitions, LAST_MEMBER_NUMBER, 100))

    assert (next_ms(0), next_ms(0, 1)) == (100, 1_001)
    store.merge_peer_stamps({0: (stamp_at(7_000), 0)}, 1)
    store.observe_time((2,), 8_000)
    assert (next_ms(0), next_ms(0, 1, 2)) == (7_001, 8_001)
    assert store.latest_ms((0, 1)) == 7_000 and store.latest_ms((9,)) == 0


def test_a_member_that_joined_later_has_missed_no_collection() -> None:
    founder, other = CollectionStamps({}), CollectionStamps({})
    record_collection(make_stamp(1, 10), founder)
    assert other.merge_peer_stamps(founder.stamps, 2) == [] and not other.missed


def test_a_restored_founder_discards_its_single_node_collection_stamps() -> None:
    earlier, later = make_stamp(1, 10), make_stamp(1, 20)
    other = {0: (earlier, earlier), 1: (stamp_at(30), stamp_at(30)), 2: (earlier, earlier)}
    founder = CollectionStamps({0: (later, later), 1: (stamp_at(30), stamp_at(30)), 2: (later, 0), 3: (later, later)})
    assert founder.reset_single_node_stamps(other) == [0, 2, 3]
    founder.merge_peer_stamps(other, 1)
    assert founder.missed == {0: earlier, 2: earlier}
    assert founder.reset_single_node_stamps(other) == []


def test_an_empty_store_counts_as_having_missed_every_collection() -> None:
    """An empty store lacks every key, so a key's absence there does not prove that the key was deleted."""
    newcomer = CollectionStamps({})
    newcomer.merge_peer_stamps({0: (make_stamp(1, 10),) * 2}, 0)
    assert newcomer.missed
    newcomer.merge_peer_stamps({0: (make_stamp(1, 20),) * 2}, 2)
    assert newcomer.missed == {0: make_stamp(1, 10)}, "until it is filled"


def test_tombstone_collections_are_ordered_by_ring_version_before_time() -> None:
    founder, other = CollectionStamps({}), CollectionStamps({})
    record_collection(stamp_at(10), founder, other)
    founder = CollectionStamps({})  # The founder is restored to before the others joined.
    record_collection(make_stamp(1, 20), founder)
    assert other.merge_peer_stamps(founder.stamps, 2) == []
    assert founder.merge_peer_stamps(other.stamps, 1) == [0] and founder.missed == {0: stamp_at(10)}
    founder.catch_up(0)
    assert not founder.may_confirm((0,), make_stamp(1, 30)), "by that ring it collects nothing any more"
    assert not other.may_confirm((0,), stamp_at(10)) and other.may_confirm((0,), stamp_at(21))
