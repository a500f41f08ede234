"""Lets clients talk to a node without doing IO: a client yields pipelines, and its driver sends back the replies."""

import itertools
from collections.abc import Callable, Generator, Sequence
from typing import Any, Final, NamedTuple, Protocol

import hiredis

from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN, Outcome, Violation
from quorate_testing.sim.base.random_streams import SeededRng

Words = Sequence[str]
type Dialogue[T] = Generator[Sequence[Words] | float, list[Any], T]
"""A client's conversation on one connection. It yields a pipeline and receives the replies, or yields a pause in
milliseconds. A reply that never came is `CONNECTION_LOST`.
"""

BUCKETS: Final = ("locks", "ledger")
"""The workload's two buckets, both with `conflicts=none`. The simulated operator changes the first one's n."""
YEAR_S: Final = 365 * 86_400
"""A TTL that outlasts every run."""
CONNECTION_LOST: Final = hiredis.ReplyError("UNKNOWN the connection has ended")
NOT_DONE_ERROR_CODES: Final = ("UNAVAILABLE", "OVERLOADED", "LATE", "EXECABORT")
SCRIPT: Final = """
local replies = {}
for i, command in ipairs(ARGV) do
  local words = {}
  for word in string.gmatch(command, '[^ ]+') do words[#words + 1] = word end
  replies[i] = redis.call(words[1], KEYS[tonumber(words[2])], unpack(words, 3))
end
return replies"""
"""A Lua script that runs each argument as a command on one key, which is given by its index in KEYS."""
PUBLISHING_SCRIPT: Final = SCRIPT.replace("return replies", "redis.call('PUBLISH', 'done', '') return replies")
"""Like `SCRIPT`, but ends with PUBLISH, which makes the group's leader decline it. The client's node then runs the
script itself, and commits in one round if it can.
"""


class Answer(NamedTuple):
    """The outcome of a request, and its reply if it succeeded."""

    outcome: Outcome
    value: Any = None

    @property
    def ok(self) -> bool:
        return self.outcome == OK


class Scenario(Protocol):
    """A scenario: a set of keys, the clients' operations on them, and their invariant."""

    keys: list[str]

    def set_up(self) -> Dialogue[bool]:
        """Write the initial values. Returns True on success."""

    def take_turn(self, rng: SeededRng) -> Dialogue[object]:
        """Run one transaction or command."""

    def audit(self, table: Table) -> Dialogue[bool]:
        """Read all keys, with no writer running, and report to `table`. True if all reads were answered."""


class Table:
    """The state that all clients share: the time, unique numbers, counts of outcomes, and violations. It is not a
    database table."""

    def __init__(self, now_us: Callable[[], int], backup_began_us: int | None = None) -> None:
        """If `backup_began_us` is set, the keys come from a restored backup that began at that time."""
        self.now_us = now_us
        self.backup_began_us = backup_began_us
        self.restored_second: tuple[int, int] | None = None
        """If the backup is a second of a history, that second, and the time after which it can have no write."""
        self.buckets: Sequence[str] = BUCKETS
        self.pad: Callable[[str], str] = lambda value: value
        """Gives a value its size."""
        self.blackout_us = -1
        """The time of the last blackout that may have lost acknowledged writes of single keys."""
        self.commits_unsynced: Callable[[Sequence[str]], bool] = lambda keys: False
        """True if a transaction on these keys may now be acknowledged without a sync, like a write of one key."""
        self.numbers = itertools.count(1)
        self.counts: dict[str, int] = {}
        self.violations: list[Violation] = []

    def spread_keys(self, name: str, count: int) -> list[str]:
        """Return keys in different slots of both buckets."""
        return [f"{self.buckets[number % 2]}:{name}{number}" for number in range(count)]

    def must_be_present(self, began_us: int, ended_us: int) -> bool:
        """True if an acknowledged write of one key must be present now. The write may be missing if it came after a
        restored backup began, or before a blackout.
        """
        return began_us > self.blackout_us and (self.backup_began_us is None or ended_us < self.backup_began_us)

    def count(self, what: str) -> None:
        self.counts[what] = self.counts.get(what, 0) + 1

    def report_violation(self, check: str, message: str) -> None:
        if self.restored_second is not None:
            check, message = "history", f"second {self.restored_second[0]}: {check}: {message}"
        elif self.backup_began_us is not None:
            check, message = "backup", f"{check}: {message}"
        self.violations.append(Violation(check, f"at {self.now_us() / 1000:.1f} ms, {message}"))

    def command(self, *words: str) -> Dialogue[Answer]:
        (reply,) = yield [words]
        return self._to_answer("command", [words], reply)

    def pipeline(self, commands: Sequence[Words]) -> Dialogue[list[Answer]]:
        replies = yield commands
        return [self._to_answer("pipelined", [words], reply) for words, reply in zip(commands, replies, strict=True)]

    def pipelined_multis(self, transactions: Sequence[Sequence[Words]]) -> Dialogue[list[Answer]]:
        """Send several `MULTI`s in one pipeline. Each answer has the reply to its first command."""
        commands = [words for one in transactions for words in [("MULTI",), *one, ("EXEC",)]]
        replies = yield commands
        ends = [reply for words, reply in zip(commands, replies, strict=True) if words == ("EXEC",)]
        return [self._to_answer("pipelined multi", commands, one[0] if isinstance(one, list) else one) for one in ends]

    def multi(self, commands: Sequence[Words]) -> Dialogue[Answer]:
        """Run commands in `MULTI`. The outcome is also `FAILED` if a watched key has changed."""
        *_, reply = yield [("MULTI",), *commands, ("EXEC",)]
        if reply is None:
            return self._count_answer("multi", Answer(FAILED))
        if isinstance(reply, list) and any(isinstance(one, hiredis.ReplyError) for one in reply):
            self.report_violation("reply", f"a transaction was only partly applied: {commands} → {reply}")
            return Answer(UNKNOWN)
        return self._to_answer("multi", commands, reply)

    def script(self, source: str, keys: Sequence[str], *arguments: str) -> Dialogue[Answer]:
        (reply,) = yield [("EVAL", source, str(len(keys)), *keys, *arguments)]
        return self._to_answer("script", [keys, arguments], reply)

    def atomically(self, commands: Sequence[Words], rng: SeededRng) -> Dialogue[Answer]:
        """Run commands that have one key each, with `MULTI` or in a script."""
        if rng.chance(0.5):
            return (yield from self.multi(commands))
        keys = list(dict.fromkeys(words[1] for words in commands))
        lines = [" ".join([name, str(keys.index(key) + 1), *rest]) for name, key, *rest in commands]
        return (yield from self.script(rng.choice((SCRIPT, PUBLISHING_SCRIPT)), keys, *lines))

    def _to_answer(self, kind: str, request: object, reply: Any) -> Answer:
        if not isinstance(reply, hiredis.ReplyError):
            return self._count_answer(kind, Answer(OK, reply))
        code = str(reply).split()[0]
        if code != "UNKNOWN" and code not in NOT_DONE_ERROR_CODES:
            self.report_violation("reply", f"{request} → {reply}")
        return self._count_answer(kind, Answer(FAILED if code in NOT_DONE_ERROR_CODES else UNKNOWN))

    def _count_answer(self, kind: str, answer: Answer) -> Answer:
        self.count(f"{kind} {answer.outcome}")
        return answer


def in_buckets(pipeline: Sequence[Words], buckets: Sequence[str], suffix: str) -> Sequence[Words]:
    """Rewrite the commands for the buckets whose names end in `suffix`, into which a backup was restored."""
    if not suffix:
        return pipeline
    prefixes = tuple(f"{bucket}:" for bucket in buckets)
    return [
        [word.replace(":", f"{suffix}:") if word.startswith(prefixes) else word for word in one] for one in pipeline
    ]
