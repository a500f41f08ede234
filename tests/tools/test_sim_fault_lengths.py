"""The lengths of faults cover every timescale."""

from quorate_testing.sim.base.fault_lengths import fault_length_ms
from quorate_testing.sim.base.random_streams import SeededRng


def test_each_factor_of_three_gets_an_equal_share_of_faults() -> None:
    rng = SeededRng(1)
    lengths_ms = [fault_length_ms(rng) for _ in range(10_000)]
    assert min(lengths_ms) == 10
    assert 29_000 < max(lengths_ms) <= 30_000
    for low_ms in (10, 100, 1_000, 10_000):
        assert 1_200 < sum(low_ms <= length_ms < 3 * low_ms for length_ms in lengths_ms) < 1_500
