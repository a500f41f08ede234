"""Streams: equal for equal seed and path, independent otherwise, and the same in every process."""

import pytest

from quorate_testing.sim.base.random_streams import SeededRng, Streams


def draws(rng: SeededRng, count: int = 20) -> list[float]:
    return [rng.random() for _ in range(count)]


def test_a_random_stream_depends_only_on_its_seed_and_path() -> None:
    assert draws(Streams(1).stream("link", 1, 2)) == draws(Streams(1).stream("link", 1, 2))
    others = [Streams(2).stream("link", 1, 2), Streams(1).stream("link", 2, 1), Streams(1).stream("link")]
    assert all(draws(other) != draws(Streams(1).stream("link", 1, 2)) for other in others)


def test_draws_of_one_stream_do_not_disturb_another() -> None:
    streams = Streams(7)
    undisturbed = draws(Streams(7).stream("b"))
    first, second = streams.stream("a"), streams.stream("b")
    mixed = []
    for _ in range(20):
        first.random()
        mixed.append(second.random())
    assert mixed == undisturbed


def test_a_random_stream_yields_the_same_fixed_numbers_in_every_process() -> None:
    rng = Streams(42).stream("faults")
    # These values are fixed, because a change would give every known seed a different run.
    assert [rng.below(1_000) for _ in range(4)] == [388, 446, 894, 911]


@pytest.mark.parametrize("bound", [1, 2, 7, 1 << 40])
def test_a_random_draw_stays_below_its_bound(bound: int) -> None:
    rng = Streams(3).stream("x")
    drawn = [rng.below(bound) for _ in range(300)]
    assert all(0 <= number < bound for number in drawn)
    assert len(set(drawn)) > min(bound, 7) - 1


def test_sample_draws_different_items() -> None:
    rng = Streams(3).stream("x")
    for _ in range(50):
        drawn = rng.sample([1, 2, 3, 4, 5], 3)
        assert len(set(drawn)) == 3
    assert len(rng.token_bytes(9)) == 9
