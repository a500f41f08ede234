"""No actor or epoch is issued twice, across restarts, crashes and wiped disks."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.errors import StartupError
from quorate.dynamo.versions.actor import (
    EPOCH_MASK,
    FIRST_EPOCH_RANDOM_BITS,
    EpochCounter,
    epoch_of,
    first_epoch,
    make_actor,
    may_reuse_marker,
    member_of,
)
from tests.support.project.sampling import examples

NOW_MS = 1_750_000_000_000


@examples(30)
@given(st.integers(1, 65_535), st.integers(0, EPOCH_MASK))
def test_an_actor_id_encodes_its_member_and_its_epoch(member: int, epoch: int) -> None:
    actor = make_actor(member, epoch)
    assert (member_of(actor), epoch_of(actor)) == (member, epoch)
    assert 0 < actor < 1 << 64


@pytest.mark.parametrize(("member", "epoch"), [(0, 1), (65_536, 1), (1, -1), (1, EPOCH_MASK + 1)])
def test_values_that_do_not_fit_an_actor_raise_an_assertion(member: int, epoch: int) -> None:
    with pytest.raises(AssertionError):
        make_actor(member, epoch)


def test_a_member_reuses_only_its_own_current_actor_ids() -> None:
    assert may_reuse_marker(make_actor(3, 10), 10, 3)
    assert may_reuse_marker(make_actor(3, 11), 10, 3)
    assert not may_reuse_marker(make_actor(3, 9), 10, 3), "from before an unclean stop"
    assert not may_reuse_marker(make_actor(4, 11), 10, 3), "another member's"
    assert not may_reuse_marker(0, 0, 3), "no marker"
    assert not may_reuse_marker(0, 0, 0), "no marker is nobody's"


def test_epochs_are_issued_in_order_and_only_below_the_reserved_ceiling() -> None:
    counter = EpochCounter(member=5, next_epoch=100)
    assert counter.needs_reservation(1)
    with pytest.raises(AssertionError, match="reserved durably"):
        counter.mint()
    assert counter.reserve(3) == 103
    assert not counter.needs_reservation(3)
    assert counter.needs_reservation(4)
    assert [counter.mint() for _ in range(3)] == [make_actor(5, epoch) for epoch in (100, 101, 102)]
    with pytest.raises(AssertionError, match="reserved durably"):
        counter.mint()
    assert counter.reserve(2) == 105
    assert epoch_of(counter.mint()) == 103
    assert counter.next_epoch == 104


@examples(30)
@given(st.lists(st.tuples(st.integers(1, 5), st.integers(0, 9)), max_size=20))
def test_no_actor_id_is_issued_twice_over_any_number_of_crashes(incarnations: list[tuple[int, int]]) -> None:
    """Each incarnation reserves a block of epochs, issues some of them, and crashes. Only the block's end is
    durable."""
    durable = first_epoch(NOW_MS, 1)
    minted = []
    for block, count in incarnations:
        counter = EpochCounter(member=1, next_epoch=durable)
        for _ in range(count):
            if counter.needs_reservation(1):
                durable = counter.reserve(block)
            minted.append(counter.mint())
    assert minted == sorted(set(minted))


def test_a_new_store_starts_above_every_epoch_of_the_nodes_former_incarnation() -> None:
    former = first_epoch(NOW_MS, (1 << FIRST_EPOCH_RANDOM_BITS) - 1)
    assert first_epoch(NOW_MS + 2_000, 0) > former + 100_000


def test_the_epochs_of_two_stores_created_in_one_second_differ_only_in_the_random_bits() -> None:
    births = {first_epoch(NOW_MS, bits) for bits in range(1 << FIRST_EPOCH_RANDOM_BITS)}
    assert len(births) == 1 << FIRST_EPOCH_RANDOM_BITS
    assert max(births) < first_epoch(NOW_MS + 1_000, 0)


def test_epoch_numbers_do_not_run_out_for_decades() -> None:
    in_2080_ms = 3_471_292_800_000
    assert first_epoch(in_2080_ms, 0) <= EPOCH_MASK - (1 << 32)


@pytest.mark.parametrize("wall_ms", [0, 1_577_836_799_999, 4_102_444_800_000])
def test_no_store_is_created_with_an_implausible_clock(wall_ms: int) -> None:
    with pytest.raises(StartupError, match="Set the clock"):
        first_epoch(wall_ms, 0)
