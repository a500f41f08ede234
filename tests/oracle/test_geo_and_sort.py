"""Geo and sort commands reply as in Redis. They get their own runs, because mixed runs rarely combine them."""

from random import Random

import pytest

from tests.oracle.episodes import Connect, Episode, Step, first_mismatch, shrink_episode
from tests.oracle.families import geo, sorting
from tests.oracle.known import COMPARED
from tests.oracle.words import parse_lines

pytestmark = [pytest.mark.extended, pytest.mark.foreign, pytest.mark.needs("redis-server-7.4")]


@pytest.mark.parametrize("connect", ["none"], indirect=True)
@pytest.mark.parametrize("family", [geo, sorting], ids=["geo", "sorting"])
@pytest.mark.parametrize("seeds", [range(2), pytest.param(range(2, 12), marks=pytest.mark.slow)], ids=["few", "many"])
def test_geo_and_sort_commands_reply_as_in_redis(connect: Connect, family, seeds: range) -> None:
    known = parse_lines(family.COMMANDS + family.CONDITIONAL, family.WORDS)
    for seed in seeds:
        random = Random(seed)
        episode = Episode([Step(random.choice(known).draw(random)) for _ in range(400)], 2 + seed % 2, 10)
        if mismatch := first_mismatch(episode, connect, COMPARED):
            pytest.fail(
                str(shrink_episode(mismatch, lambda one: first_mismatch(one, connect, COMPARED))), pytrace=False
            )
