"""Long histories of a few streams, alone and in transactions, get the same replies from Quorate and from Redis 7."""

import re
from random import Random
from typing import Any

import pytest

from tests.oracle.comparisons import is_equal_reply
from tests.oracle.episodes import Connect, Episode, Step, first_mismatch, shrink_episode
from tests.oracle.families.streams import equal_except_volatile_fields, without_fields
from tests.oracle.known import COMPARED, CONDITIONAL_LINES

pytestmark = [pytest.mark.extended, pytest.mark.foreign, pytest.mark.needs("redis-server-7.4")]

_STREAM_LINES = [line for line in CONDITIONAL_LINES if " stream" in line.text and "NONSENSE" not in line.text]
"""Stream commands, except unknown subcommands: Redis refuses one when it is queued, and Quorate when it runs."""
BATCH_COUNT = 100


def is_same_batch(redis: Any, quorate: Any) -> bool:
    if not isinstance(redis, list) or not isinstance(quorate, list):
        return bool(redis == quorate)
    return len(redis) == len(quorate) and all(map(equal_except_volatile_fields, redis, quorate, strict=False))


@pytest.mark.parametrize("connect", ["none", "as_redis"], indirect=True)
@pytest.mark.parametrize("seeds", [range(4), pytest.param(range(4, 30), marks=pytest.mark.slow)], ids=["few", "many"])
def test_streams_reply_as_in_redis(connect: Connect, seeds: range) -> None:
    compared = {**COMPARED, b"EXEC": is_same_batch}
    for seed in seeds:
        random, commands = Random(seed), list[list[bytes]]()
        for _ in range(BATCH_COUNT):
            batch = [random.choice(_STREAM_LINES).draw(random) for _ in range(3)]
            commands += [[b"MULTI"], *batch, [b"EXEC"]] if seed % 4 == 3 else batch
        mismatch = first_mismatch(Episode([Step(one) for one in commands], 2 + seed % 2, 10), connect, compared)
        if mismatch is not None:
            shortest = shrink_episode(mismatch, lambda episode: first_mismatch(episode, connect, compared))
            pytest.fail(f"seed {seed}: {shortest}", pytrace=False)


@pytest.mark.parametrize("connect", ["none"], indirect=True)
def test_consumer_group_progress_matches_redis_while_no_entry_is_removed(connect: Connect) -> None:
    lines = [line for line in _STREAM_LINES if not re.search("XDEL|XSETID|MAXLEN|MINID|ENTRIESREAD", line.text)]
    compared = {
        **COMPARED,
        b"XINFO": lambda redis, quorate: is_equal_reply(without_fields(redis), without_fields(quorate)),
    }
    for seed in range(2):
        random = Random(seed)
        steps = [Step(random.choice(lines).draw(random)) for _ in range(3 * BATCH_COUNT)]
        mismatch = first_mismatch(Episode(steps, 2 + seed, 10), connect, compared)
        assert mismatch is None, str(mismatch)
