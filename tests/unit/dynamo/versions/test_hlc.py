"""The hybrid logical clock stays monotonic and causal under any skew and any jump."""

from hypothesis import given
from hypothesis import strategies as st

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS, HybridLogicalClock
from tests.support.project.sampling import examples

SKEW_MAX_MS = 60_000
NOW_MS = 1_750_000_000_000
HOUR_MS = 3_600_000

wall_clock_times = st.integers(NOW_MS - 2 * HOUR_MS, NOW_MS + 2 * HOUR_MS) | st.sampled_from([0, NOW_MS, 2 * NOW_MS])


def test_a_clock_tick_follows_the_wall_clock_when_that_advances() -> None:
    clock = HybridLogicalClock(SKEW_MAX_MS)
    assert clock.tick(NOW_MS) == NOW_MS << LOGICAL_BITS
    assert clock.tick(NOW_MS + 1) == NOW_MS + 1 << LOGICAL_BITS


def test_ticks_within_one_millisecond_count_up_and_carry_into_the_next() -> None:
    clock = HybridLogicalClock(SKEW_MAX_MS)
    times = [clock.tick(NOW_MS) for _ in range((1 << LOGICAL_BITS) + 3)]
    assert times == list(range(NOW_MS << LOGICAL_BITS, (NOW_MS << LOGICAL_BITS) + len(times)))
    assert clock.tick(NOW_MS + 1) == times[-1] + 1


def test_clock_ticks_increase_while_the_wall_clock_goes_back() -> None:
    clock = HybridLogicalClock(SKEW_MAX_MS)
    before = clock.tick(NOW_MS)
    assert clock.tick(NOW_MS - HOUR_MS) == before + 1


def test_the_clock_follows_a_context_within_the_allowed_skew() -> None:
    clock = HybridLogicalClock(SKEW_MAX_MS)
    after = NOW_MS + SKEW_MAX_MS - 1 << LOGICAL_BITS
    assert clock.tick(NOW_MS, after) == after + 1
    assert clock.tick(NOW_MS) == after + 2


def test_a_context_beyond_the_allowed_skew_is_accepted_without_advancing_the_clock() -> None:
    clock = HybridLogicalClock(SKEW_MAX_MS)
    far = NOW_MS + HOUR_MS << LOGICAL_BITS
    assert clock.tick(NOW_MS, far) == far + 1
    assert clock.tick(NOW_MS, far + 1) == far + 2
    assert clock.tick(NOW_MS) >> LOGICAL_BITS == NOW_MS


def test_the_clock_follows_a_peer_only_up_to_the_allowed_skew() -> None:
    clock = HybridLogicalClock(SKEW_MAX_MS)
    believable = NOW_MS + SKEW_MAX_MS << LOGICAL_BITS
    assert not clock.observe(believable + (1 << LOGICAL_BITS), NOW_MS)
    assert clock.tick(NOW_MS) == NOW_MS << LOGICAL_BITS
    assert clock.observe(believable, NOW_MS)
    assert clock.tick(NOW_MS) == believable + 1


def test_an_older_timestamp_from_a_peer_does_not_change_the_clock() -> None:
    clock = HybridLogicalClock(SKEW_MAX_MS)
    time = clock.tick(NOW_MS)
    assert clock.observe(NOW_MS - HOUR_MS << LOGICAL_BITS, NOW_MS)
    assert clock.tick(NOW_MS) == time + 1


@examples(25)
@given(st.lists(st.tuples(st.integers(0, 2), wall_clock_times, st.integers(0, 9), st.booleans()), max_size=40))
def test_an_event_is_later_than_all_that_it_has_seen_whatever_the_wall_clocks_do(
    steps: list[tuple[int, int, int, bool]],
) -> None:
    """In each step, one of three clocks observes or follows a timestamp from any of them, and then ticks."""
    clocks = [HybridLogicalClock(SKEW_MAX_MS) for _ in range(3)]
    latest = [0, 0, 0]  # The time that each clock must exceed.
    trusted_ms = [0, 0, 0]  # The furthest that each clock may get: its wall time plus the allowed skew.
    times = [0]
    for which, wall_ms, choice, observes in steps:
        clock = clocks[which]
        seen = times[-1 - choice % len(times)]
        trusted_ms[which] = max(trusted_ms[which], wall_ms + SKEW_MAX_MS)
        believable = seen >> LOGICAL_BITS <= wall_ms + SKEW_MAX_MS
        if observes:
            assert clock.observe(seen, wall_ms) == believable
        else:
            followed = clock.tick(wall_ms, seen)
            assert followed > seen, "later than what its writer had seen"
            assert followed > latest[which], "later than every earlier tick that was not dragged ahead"
            times.append(followed)
        own = clock.tick(wall_ms)
        assert own > latest[which]
        assert own > seen or not believable, "a believable time is followed"
        assert wall_ms <= own >> LOGICAL_BITS <= trusted_ms[which], "and no other is"
        latest[which] = own
        times.append(own)
