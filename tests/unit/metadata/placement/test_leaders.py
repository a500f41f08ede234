"""The preferred leaders are spread over hosts and workers."""

from collections import Counter
from random import Random

import pytest

from tests.unit.metadata.placement.shapes import Shape

pytestmark = pytest.mark.cheap_cases


@pytest.mark.parametrize(("hosts", "workers"), [(4, 1), (5, 1), (6, 1), (12, 1), (4, 8), (5, 8), (10, 10)])
def test_equal_members_lead_nearly_equal_shares(hosts, workers):
    shape = Shape([workers] * hosts)
    led = shape.led(shape.groups())
    assert len(led) == hosts * workers and max(led.values()) <= 1.2 * 1024 / len(led)


@pytest.mark.parametrize("workers", [3, 8, 16])
def test_three_hosts_take_turns_to_lead_their_lanes(workers):
    shape = Shape([workers] * 3, regions=("eu", "us"))
    by_host = Counter(shape.ring.member(number).host for number in shape.led(shape.groups("us")).elements())
    assert len(by_host) == 3 and max(by_host.values()) - min(by_host.values()) <= 1024 / workers


@pytest.mark.sample(2)
@pytest.mark.parametrize("seed", range(20))
def test_no_group_of_any_shape_has_a_voter_that_would_be_less_busy_than_its_leader(seed):
    rng = Random(seed)
    shape = Shape([rng.randint(1, 4) for _ in range(rng.randint(3, 5))], rng.randint(1, 3), partitions=256)
    shape.change_at_random(rng)
    weights = {member.number: member.weight for member in shape.ring.members}
    led = shape.led(shape.groups())
    for group, size in Counter(shape.groups()).items():
        (leader,) = shape.led([group])
        assert all((led[voter] + size) / weights[voter] >= led[leader] / weights[leader] for voter in group)
