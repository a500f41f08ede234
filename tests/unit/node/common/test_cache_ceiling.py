"""When the writers of a cache wait. The limit is 1,000 bytes, and a measure comes every four seconds."""

import pytest

from quorate.node.common.limits.cache_ceiling import CacheCeiling


@pytest.mark.parametrize(
    ("sizes", "states"),
    [
        pytest.param([0, 1_100, 1_200, 1_090], "open open wait open", id="a burst"),
        pytest.param([4_000, 4_010, 3_900, 3_800, 3_700], "open open open open open", id="a lowered limit"),
        pytest.param([4_000, 3_000, 3_300, 3_000, 2_900], "open open wait wait open", id="a heavy writer"),
        pytest.param([0, 9_000, 8_900, 8_800, 8_700, 8_750], "open wait wait wait open open", id="a restore"),
        pytest.param([0, 2_000, 2_000, 2_000, 2_000, 1_500], "open wait wait wait stuck open", id="no eviction"),
    ],
)
def test_writers_wait_only_if_they_outrun_eviction(sizes, states):
    ceiling = CacheCeiling(1_000)
    assert [ceiling.judge(size, 4_000 * at) for at, size in enumerate(sizes)] == states.split()
