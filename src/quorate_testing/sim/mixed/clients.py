"""Sends requests, and records each key's history in the terms of the model."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from quorate.base.limits import REQUEST_TIMEOUT_DEFAULT_MS
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.base.trace import KIND_INVOKE, KIND_RESULT, Trace
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.mixed.redis_port import (
    NOT_DONE,
    UNKNOWN,
    WRONG_BUCKET,
    RedisPorts,
    Words,
    final_reply,
    to_model_reply,
)
from quorate_testing.sim.mixed.selecting import SelectingClient
from quorate_testing.sim.mixed.traffic import KEY, TWIN, Request
from quorate_testing.sim.model.commands import Command
from quorate_testing.sim.model.facts import Moment
from quorate_testing.sim.model.search import Operation

TWIN_BUCKET: Final = "twins"
"""The bucket of the twin keys, the second keys of COPY and RENAME. It has `conflicts=none` and no `ttl`."""
SCRIPT: Final = """
local replies = {}
for i, command in ipairs(ARGV) do
  local words = {}
  for word in string.gmatch(command, '[^ ]+') do words[#words + 1] = word end
  replies[i] = redis.pcall(words[1], KEYS[1], unpack(words, 3))
end
return replies"""
"""A Lua script that runs each argument as a command."""
TIMEOUTS_MS: Final = (0, 0, 0, 250, 700, 2_000)
"""How long a client waits for a reply during faults. One with 0 never gives up."""


@dataclass
class Bucket:
    """The settings of one bucket in the mixed workload."""

    name: str
    conflicts: tuple[str, ...]
    """The `conflicts` setting. From the start of a change until the end of the round, this has both the old and the
    new one.
    """
    strict: bool = False
    ttl_s: int = 0
    regions: tuple[str, ...] = ()
    """The regions that store the bucket. Empty if the bucket does not restrict them."""


@dataclass
class KeyUnderTest:
    """One key and its history."""

    bucket: Bucket
    tag: str
    history: list[Operation] = field(default_factory=list)
    features: set[str] = field(default_factory=set)
    contexts: dict[str, tuple[str, Operation]] = field(default_factory=dict)
    attempts: dict[Command, Operation] = field(default_factory=dict)
    """The writes that have an operation id, by command, so that a retry is matched with its first attempt."""

    @property
    def name(self) -> str:
        return f"{self.bucket.name}:{self.tag}"

    def fill_placeholders(self, command: Command) -> Words:
        if command[0] == "KV.RANGE":
            return "KV.RANGE", self.name, "VALUES"
        if command[0] == "KV.GET":
            command = command[:2]
        names = {KEY: self.name, TWIN: f"{TWIN_BUCKET}:{self.tag}"}
        return [self.contexts[word][0] if word in self.contexts else names.get(word, word) for word in command]


class Clients:
    """The clients of the mixed workload."""

    def __init__(self, cluster: Cluster, trace: Trace, options: SimOptions) -> None:
        self._options = options
        self._cluster = cluster
        self._trace = trace
        self._ports = RedisPorts(cluster)
        self._timeouts = cluster.streams.stream("timeouts")
        self.counts: dict[str, int] = {}
        self.round = 0
        self.disturbed = False
        """True if this round has had faults."""
        self.ever_disturbed = False
        self.moving = False
        """True if a region joins in this round. Clients in that region may miss their own latest writes."""

    def send(self, client: int, number: int, subject: KeyUnderTest, request: Request, then: Callable[[], None]) -> None:
        """Send a request through node `number`, and call `then` once its outcome is recorded."""
        first = request.commands[0]
        if "CTX" in first and first[-1] not in subject.contexts:
            then()  # Skip the write, because the read that should have supplied its context has failed.
            return
        connection = self._ports.connect(number)
        selecting = SelectingClient(connection)

        def exchange(sent: Request, pipeline: list[Words], watch: Operation | None = None) -> None:
            told = f"c{client} n{number} {subject.name} {_describe_request(sent)}"
            began = self._trace_invocation(client, told)

            def answered(replies: list[Any]) -> None:
                operation = self._make_operation(subject, number, began, sent.commands, watch)
                self._record_reply(client, subject, sent, operation, final_reply(replies), told)
                if sent is not request and operation.replies == ["OK"]:
                    exchange(request, _build_pipeline(subject, request), operation)
                else:
                    connection.hang_up()
                    then()

            selecting.send(pipeline, answered, self._timeouts.choice(TIMEOUTS_MS) if self.disturbed else 0)

        if request.watched:
            exchange(Request((("WATCH", KEY, f"@w{len(subject.history)}.{client}"),)), [("WATCH", subject.name)])
        else:
            exchange(request, _build_pipeline(subject, request))

    def call(
        self, number: int, pipeline: Sequence[Words], then: Callable[[list[Any]], None], timeout_ms: float = 0
    ) -> None:
        """Send commands that are not checked against the model."""
        connection, told = self._ports.connect(number), f"c0 n{number} {'; '.join(map(' '.join, pipeline))}"
        self._trace_invocation(0, told)

        def answered(replies: list[Any]) -> None:
            line = f"{told} → {list(map(to_model_reply, pipeline, replies, strict=False))}"
            self._trace.event(self._cluster.loop.now_us, 0, KIND_RESULT, line.encode(), lambda: line)
            connection.hang_up()
            then(replies)

        connection.send(pipeline, answered, timeout_ms)

    def flush(self, number: int, subjects: Sequence[KeyUnderTest], then: Callable[[], None]) -> None:
        """Send FLUSHALL, and record it as a DEL of each key and its twin. The flush may skip keys that have expired."""
        connection, began = self._ports.connect(number), self._trace_invocation(0, f"c0 n{number} FLUSHALL")

        def answered(replies: list[Any]) -> None:
            for subject in subjects:
                for key in (KEY, TWIN):
                    operation = self._make_operation(subject, number, began, (("DEL", key, "IF-LISTED"),))
                    operation.any_reply = True
                    request = Request(operation.commands, ("flush",))
                    self._record_reply(
                        0, subject, request, operation, replies[0], f"c0 n{number} {subject.name} FLUSHALL"
                    )
            connection.hang_up()
            then()

        connection.send([("FLUSHALL",)], answered)

    def _trace_invocation(self, client: int, told: str) -> tuple[int, int]:
        now_us = self._cluster.loop.now_us
        self._trace.event(now_us, -client, KIND_INVOKE, told.encode(), lambda: told)
        return now_us, self._cluster.earliest_wall_ms()

    def _make_operation(
        self,
        subject: KeyUnderTest,
        number: int,
        began: tuple[int, int],
        commands: tuple[Command, ...],
        watch: Operation | None = None,
    ) -> Operation:
        cluster, bucket = self._cluster, subject.bucket
        region = cluster.machines[number].own.region
        members = sum(member.region == region for member in cluster.ring.members)
        no_fallbacks = bucket.strict or not self.disturbed or members <= cluster.defaults.n
        return Operation(
            commands,
            began_us=began[0],
            ended_us=cluster.loop.now_us,
            clock=Moment(began[1] - 1, cluster.latest_wall_ms() + 1),
            round=self.round,
            conflicts=bucket.conflicts,
            ttls_ms={KEY: 1000 * bucket.ttl_s, TWIN: 0},
            region=region,
            overlaps=bucket.conflicts == ("none",) or (no_fallbacks and not self.moving),
            one_coordinator=not (self.ever_disturbed or cluster.layout.regions),
            one_region=not cluster.layout.regions,
            disturbed=self.disturbed or self.moving,
            paged=self._options.small_pages,
            watched=watch.commands[0][-1] if watch else "",
            follows=watch or subject.contexts.get(commands[0][-1], ("", None))[1],
        )

    def _record_reply(
        self, client: int, subject: KeyUnderTest, request: Request, operation: Operation, reply: Any, told: str
    ) -> None:
        commands = request.commands
        several = bool(request.wrapper) and isinstance(reply, list)
        replies = list(map(to_model_reply, commands, reply if several else [reply] * len(commands), strict=False))
        operation.told = f"{operation.began_us / 1000:.1f}-{operation.ended_us / 1000:.1f} {told} → {replies}"
        line = f"{told} → {replies}"
        self._trace.event(operation.ended_us, -client, KIND_RESULT, line.encode(), lambda: f"{line} {reply!r:.200}")
        outcome = "unknown" if UNKNOWN in replies else "not done" if NOT_DONE in replies else "ok"
        name = f"{'get' if operation.reads_only else 'put'} {outcome}"
        self.counts[name] = self.counts.get(name, 0) + 1
        if outcome == "ok":
            subject.features.update(request.features, operation.conflicts, ["bucket ttl"] * bool(subject.bucket.ttl_s))

        if request.watched and reply is None:
            subject.history.append(operation)
        elif request.wrapper == "multi" and not operation.uses_consensus and not request.watched:
            previous = None
            for command, one in zip(commands, replies, strict=True):
                part = _part_of_multi(operation, command, previous)
                previous = part if _add_to_history(subject, part, [one]) and part.known and part.overlaps else previous
        elif "OP" in commands[0] and commands[0] in subject.attempts:
            _record_retry(subject, operation, replies)
        elif _add_to_history(subject, operation, replies):
            if "OP" in commands[0]:
                subject.attempts[commands[0]] = operation
            if commands[0][0] == "KV.GET" and len(commands[0]) > 2:
                subject.contexts[commands[0][2]] = reply[0], operation


def _add_to_history(subject: KeyUnderTest, operation: Operation, replies: list[object]) -> bool:
    """Add an operation to the history, unless its reply says that it had no effect."""
    first = operation.commands[0]
    if all(reply == NOT_DONE for reply in replies) or (WRONG_BUCKET in replies and not operation.uses_consensus):
        return False
    if UNKNOWN not in replies:
        operation.replies = replies
    elif operation.reads_only or first[0] in ("KV.GET", "WATCH"):
        return False
    else:
        operation.known = False
        operation.clock = Moment(operation.clock.earliest, operation.clock.latest + 2 * REQUEST_TIMEOUT_DEFAULT_MS)
    subject.history.append(operation)
    return True


def _record_retry(subject: KeyUnderTest, operation: Operation, replies: list[object]) -> None:
    """Record the retry of a write with an operation id.

    All attempts count as one write, so if the first one succeeded, the retry must change nothing and must not be
    refused.
    """
    first = subject.attempts[operation.commands[0]]
    if not first.known:
        subject.history.remove(first)
        operation.began_us = first.began_us
        operation.clock = Moment(first.clock.earliest, operation.clock.latest)
        _add_to_history(subject, operation, replies if replies == ["OK"] else [UNKNOWN])
    elif replies[0] not in ("OK", UNKNOWN, NOT_DONE):
        _add_to_history(subject, operation, replies)


def _part_of_multi(operation: Operation, command: Command, previous: Operation | None) -> Operation:
    """Return one command of a MULTI as its own operation. An always-writable bucket runs a MULTI's commands in order,
    but not atomically."""
    return replace(operation, commands=(command,), follows=previous, name=object())


def _build_pipeline(subject: KeyUnderTest, request: Request) -> list[Words]:
    spelled = [subject.fill_placeholders(command) for command in request.commands]
    if request.commands[0] in subject.attempts:
        # Mark the write as a retry in its TIMEOUT option, as the Python client does. The times are by the client's
        # clock.
        return [("KV.CLUSTER", "TIMEOUT", "100@1000"), (*spelled[0], "TIMEOUT", "2000@1000:2")]
    if request.wrapper == "script":
        return [("EVAL", SCRIPT, "1", subject.name, *(" ".join(command) for command in request.commands))]
    return [("MULTI",), *spelled, ("EXEC",)] if request.wrapper else spelled


def _describe_request(request: Request) -> str:
    commands = "; ".join(" ".join(command) for command in request.commands)
    return f"{request.wrapper}({commands})" if request.wrapper else commands
