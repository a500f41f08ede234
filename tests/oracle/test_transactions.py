"""Random transactions get the same replies from Quorate and from Redis 7."""

from contextlib import suppress
from random import Random
from typing import Any

import pytest

from quorate.api.resp.commands import ALL_COMMANDS
from quorate.api.resp.shapes.classify import Shape, ShapeFinder
from quorate.base.errors import CallerError
from tests.oracle.comparisons import (
    LIFETIME_MIN,
    Comparison,
    in_any_order,
    is_equal_reply,
    same_count_and_types,
    same_error,
    same_type,
    similar_ttl_ms,
)
from tests.oracle.episodes import Connect, Episode, Step, first_mismatch, shrink_episode
from tests.oracle.known import COMPARED, SUPPORTED_LINES
from tests.oracle.replies import Error

pytestmark = [pytest.mark.extended, pytest.mark.foreign, pytest.mark.needs("redis-server-7.4")]

EPISODE_COUNT = 20
TRANSACTIONS_PER_EPISODE = 30
_DETERMINISTIC_LINES = [
    line
    for line in SUPPORTED_LINES
    if COMPARED.get(line.text.split()[0].encode()) not in (same_count_and_types, same_type)
]
"""The commands, except those whose replies are random."""
_COMMANDS_ON_ALL_KEYS = (b"SCAN", b"KEYS", b"DBSIZE", b"FLUSHDB", b"FLUSHALL")
"""Commands on the whole keyspace, which a `conflicts=none` bucket refuses in the middle of a transaction."""


def is_same_batch(redis: Any, quorate: Any) -> bool:
    """Compare the two servers' replies to EXEC, element by element."""
    if not isinstance(redis, list) or not isinstance(quorate, list):
        return is_equal_reply(redis, quorate)
    return len(redis) == len(quorate) and all(map(_is_same_reply, redis, quorate, strict=False))


def _is_same_reply(redis: Any, quorate: Any) -> bool:
    if isinstance(redis, Error) and isinstance(quorate, Error):
        return same_error(redis, quorate)
    if isinstance(redis, int) and redis > LIFETIME_MIN:
        return similar_ttl_ms(redis, quorate)
    if isinstance(redis, list) and isinstance(quorate, list) and any(isinstance(part, list) for part in redis):
        return is_same_batch(redis, quorate)
    return in_any_order(redis, quorate)


def needs_transaction(batch: list[list[bytes]]) -> bool:
    """True if an always-writable bucket refuses the batch."""
    finder = ShapeFinder(is_watched=False)
    for place, arguments in enumerate(batch):
        command = ALL_COMMANDS[arguments[0].upper()]
        if command.arguments_min <= len(arguments) <= command.arguments_max:
            with suppress(CallerError):  # An invalid command fits every shape.
                finder.add(place, command, arguments, [(b"", name) for name in command.keys(arguments)], set())
    return finder.shape() is Shape.NOT_ATOMIC


def random_batch(random: Random, is_always_writable: bool) -> list[list[bytes]]:
    batch: list[list[bytes]] = []
    for _ in range(random.randrange(40 if is_always_writable else 8)):
        arguments = random.choice(_DETERMINISTIC_LINES).draw(random)
        if not (is_always_writable and needs_transaction([*batch, arguments])):
            batch.append(arguments)
    return batch


def random_transactions(random: Random, is_always_writable: bool) -> Episode:
    steps: list[Step] = []
    for _ in range(TRANSACTIONS_PER_EPISODE):
        batch = random_batch(random, is_always_writable)
        batch[1:-1] = [one for one in batch[1:-1] if one[0].upper() not in _COMMANDS_ON_ALL_KEYS]
        if random.random() < 0.1:
            batch.append([random.choice([b"MULTI", b"UNWATCH", b"NONSENSE"])])
        ending = random.choice([b"EXEC"] * 5 + [b"DISCARD"])
        after = [random.choice(_DETERMINISTIC_LINES).draw(random), [random.choice([b"PING", b"EXEC", b"DISCARD"])]]
        steps += [Step(arguments) for arguments in ([b"MULTI"], *batch, [ending], *after)]
    return Episode(steps, random.choice((2, 3)), random.choice((1, 10, 100)))


@pytest.mark.parametrize(
    ("connect", "is_always_writable"), [("siblings", True), ("none", False), ("as_redis", False)], indirect=["connect"]
)
def test_random_transactions_get_the_replies_of_redis(connect: Connect, is_always_writable: bool) -> None:
    compared: dict[bytes, Comparison] = {**COMPARED, b"EXEC": is_same_batch}
    for seed in range(EPISODE_COUNT):
        mismatch = first_mismatch(random_transactions(Random(seed), is_always_writable), connect, compared)
        if mismatch is not None:
            shortest = shrink_episode(mismatch, lambda episode: first_mismatch(episode, connect, compared))
            pytest.fail(f"seed {seed}: {shortest}", pytrace=False)
