"""Commands that Redis 7 lacks reply as in Redis 8. They are mixed with commands that create, change and copy their
keys."""

from random import Random

import pytest

from tests.oracle.episodes import Connect, Episode, Step, first_mismatch, shrink_episode
from tests.oracle.known import COMPARED, CONDITIONAL_LINES, REDIS_8, SUPPORTED_LINES

REDIS = "redis-server-8"
pytestmark = [pytest.mark.extended, pytest.mark.foreign, pytest.mark.needs(REDIS)]

_RELATED_COMMANDS = {"HSET", "HSETNX", "HINCRBY", "HDEL", "HGETALL", "HLEN", "COPY", "RENAME", "EXISTS", "GET"}


@pytest.mark.parametrize("connect", ["none", "as_redis"], indirect=True)
@pytest.mark.parametrize("seeds", [range(2), pytest.param(range(2, 12), marks=pytest.mark.slow)], ids=["few", "many"])
def test_commands_that_redis_7_lacks_reply_as_in_redis_8(connect: Connect, seeds: range) -> None:
    known = [
        *REDIS_8,
        *[line for line in (*SUPPORTED_LINES, *CONDITIONAL_LINES) if line.text.split()[0] in _RELATED_COMMANDS],
    ]
    for seed in seeds:
        random = Random(seed)
        episode = Episode([Step(random.choice(known).draw(random)) for _ in range(800)], 2 + seed % 2, 10)
        if mismatch := first_mismatch(episode, connect, COMPARED):
            pytest.fail(
                str(shrink_episode(mismatch, lambda one: first_mismatch(one, connect, COMPARED))), pytrace=False
            )
