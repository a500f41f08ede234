"""Generates random command sequences, finds where the two servers differ, and shrinks the sequence that shows it."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from random import Random
from typing import Any

from tests.oracle.comparisons import Comparison, is_equal_reply, same_error
from tests.oracle.replies import Error
from tests.oracle.sides import Side
from tests.oracle.words import Line

COMMANDS_PER_EPISODE = 500
"""The length of an episode, which begins with two empty servers."""
PIPELINE_LENGTHS = (1, 10, 100)
ATTEMPTS_MAX = 400
"""The most attempts to shorten a failing sequence."""
_REFUSAL_PHRASES = ("not supported", "conflicts=none")


@dataclass(frozen=True)
class Step:
    arguments: list[bytes]
    refused: bool = False
    """True if Quorate must refuse the command, which is then not sent to Redis."""


@dataclass(frozen=True)
class Episode:
    steps: Sequence[Step]
    protocol: int
    pipeline: int
    """The number of commands that are sent in one write."""


@dataclass(frozen=True)
class Mismatch:
    episode: Episode
    """The episode, cut off after the command whose replies differ."""
    redis: Any
    quorate: Any

    def __str__(self) -> str:
        commands = "\n".join(
            [
                f"redis-cli{' -3' * (self.episode.protocol == 3)} {as_cli_arguments(step.arguments)}"
                for step in self.episode.steps
            ]
        )
        pipelined = f" (pipelines of {self.episode.pipeline})" if self.episode.pipeline > 1 else ""
        return (
            f"the last of these replies differs{pipelined}:\n{commands}\nRedis:   {self.redis}\nQuorate: {self.quorate}"
        )


def as_cli_arguments(arguments: list[bytes]) -> str:
    """Format a command as a shell's arguments to `redis-cli`."""
    return " ".join([_quote_for_shell(argument) for argument in arguments])


def _quote_for_shell(argument: bytes) -> str:
    if re.fullmatch(rb"[\w.:@%+=,/-]+", argument):
        return argument.decode()
    if re.fullmatch(rb"[ -&(-~]*", argument):
        return f"'{argument.decode()}'"
    return "$'" + "".join([f"\\x{byte:02x}" for byte in argument]) + "'"


def random_episode(random: Random, lines: Sequence[Line], refused: Sequence[Line]) -> Episode:
    """Generate mostly commands that both servers support, and occasionally one that Quorate refuses."""
    steps = []
    for _ in range(COMMANDS_PER_EPISODE):
        refuses = random.random() < 0.02
        line = random.choice(refused if refuses else lines)
        steps.append(Step(line.draw(random), refuses))
    return Episode(steps, random.choice((2, 3)), random.choice(PIPELINE_LENGTHS))


Connect = Callable[[int], tuple[Side, Side]]
"""Opens connections to an empty Redis and an empty Quorate, with this protocol version."""


def first_mismatch(episode: Episode, connect: Connect, compared: dict[bytes, Comparison]) -> Mismatch | None:
    """Run an episode on both servers, and return the first difference in their replies, or None."""
    redis, quorate = connect(episode.protocol)
    for begin in range(0, len(episode.steps), episode.pipeline):
        steps = episode.steps[begin : begin + episode.pipeline]
        known = [step.arguments for step in steps if not step.refused]
        redis.send(known)
        quorate.send([step.arguments for step in steps])
        expected = iter(redis.receive(len(known)))
        for at, (step, reply) in enumerate(zip(steps, quorate.receive(len(steps)), strict=True)):
            wanted: Any = "(refused)" if step.refused else next(expected)
            if not _replies_agree(step, wanted, reply, compared):
                return Mismatch(replace(episode, steps=episode.steps[: begin + at + 1]), wanted, reply)
    return None


def _replies_agree(step: Step, redis: Any, quorate: Any, compared: dict[bytes, Comparison]) -> bool:
    if step.refused:
        return isinstance(quorate, Error) and any(text in quorate.message for text in _REFUSAL_PHRASES)
    if isinstance(redis, Error) and isinstance(quorate, Error):
        return same_error(redis, quorate)
    if isinstance(redis, Error) or isinstance(quorate, Error):
        return is_equal_reply(redis, quorate)
    return compared.get(step.arguments[0].upper(), is_equal_reply)(redis, quorate)


def shrink_episode(mismatch: Mismatch, look: Callable[[Episode], Mismatch | None]) -> Mismatch:
    """Shorten a failing episode: turn off pipelining and remove commands, as long as some reply still differs. It tries
    to remove half of the commands first, and then smaller runs."""
    attempts = 0
    mismatch = look(replace(mismatch.episode, pipeline=1)) or mismatch
    size = len(mismatch.episode.steps) // 2
    while size and attempts < ATTEMPTS_MAX:
        at, before = 0, len(mismatch.episode.steps)
        while at < len(mismatch.episode.steps) and attempts < ATTEMPTS_MAX:
            attempts += 1
            steps = mismatch.episode.steps
            found = look(replace(mismatch.episode, steps=[*steps[:at], *steps[at + size :]]))
            if found is None:
                at += size
            else:
                mismatch = found
        if size > 1 or len(mismatch.episode.steps) == before:
            size //= 2
    return mismatch
