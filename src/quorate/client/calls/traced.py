"""OpenTelemetry spans for the requests of both clients. Only `connect(tracing=…)` imports this module.

A span covers a request with all its retries, or one batch of requests. It has the attributes that the semantic
conventions define for databases. It records only the class of an error, because a message can quote a key or a value.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from quorate import __version__
from quorate.base.errors import CallerError, QuorateError
from quorate.base.keyspace import split_name
from quorate.client.wire.protocol import NO_SLOT, Command, Reply
from quorate.net.address import split_address

try:
    from opentelemetry import trace
except ImportError:  # Tools that import every module of a package must not fail here.
    trace = None  # type: ignore[assignment]


class TracedCalls:
    """Adds spans to `SyncCalls` or `AsyncCalls`."""

    def __init__(self, calls: Any, provider: Any, with_keys: bool) -> None:
        if not trace:
            raise CallerError("tracing needs OpenTelemetry: pip install opentelemetry-api")
        if provider is not True and not hasattr(provider, "get_tracer"):
            raise CallerError(f"tracing must be True or a TracerProvider; got a {type(provider).__name__}")
        self._tracer = trace.get_tracer("quorate", __version__, None if provider is True else provider)
        self._calls = calls
        self._with_keys = with_keys
        self.timeout_ms = calls.timeout_ms
        self.indexed_fields = calls.indexed_fields
        self.level = calls.level
        self.can_wait = calls.can_wait
        self.index_checks = calls.index_checks
        self.start, self.close, self.sleep = calls.start, calls.close, calls.sleep
        self.with_own_connections = calls.with_own_connections

    def __str__(self) -> str:
        return str(self._calls)

    def __reduce__(self) -> Any:
        return self._calls.__reduce__()

    def run(self, command: Command, bucket: bytes, timeout_ms: float | None) -> Reply:
        with self._start_span([command], bucket):
            return self._calls.run(command, bucket, timeout_ms)

    async def execute(self, command: Command, bucket: bytes, timeout_ms: float | None) -> Reply:
        with self._start_span([command], bucket):
            return await self._calls.execute(command, bucket, timeout_ms)

    async def execute_exclusively(self, command: Command, bucket: bytes, wait_ms: float) -> Reply:
        with self._start_span([command], bucket):
            return await self._calls.execute_exclusively(command, bucket, wait_ms)

    async def execute_many(self, batch: Sequence[Command], bucket: bytes, timeout_ms: float | None) -> list[Reply]:
        with self._start_span(batch, bucket) as span:
            outcomes: list[Reply] = await self._calls.execute_many(batch, bucket, timeout_ms)
            for command, outcome in zip(batch, outcomes, strict=True):
                if isinstance(outcome, QuorateError):
                    _mark_failed(span, outcome, command)
                    break
            return outcomes

    @contextmanager
    def _start_span(self, commands: Sequence[Command], bucket: bytes) -> Iterator[trace.Span]:
        verb, name = _argument_at(commands[0], 0).decode(), bucket.decode("utf-8", "replace")
        attributes: dict[str, Any] = {"db.system.name": "quorate", "db.operation.name": verb}
        if name:
            attributes["db.collection.name"] = name
        if len(commands) > 1:
            attributes["db.operation.batch.size"] = len(commands)
        if self._with_keys and commands[0].slot != NO_SLOT and verb != "KV.TRANSACT":
            attributes["quorate.keys"] = [
                split_name(_key_argument(one))[1].decode("utf-8", "replace") for one in commands
            ]
        span = self._tracer.start_span(f"{verb} {name}".strip(), kind=trace.SpanKind.CLIENT, attributes=attributes)
        try:
            yield span
        except Exception as error:
            _mark_failed(span, error, commands[0])
            raise
        finally:
            if commands[-1].address:
                host, port = split_address(commands[-1].address)
                span.set_attributes({"server.address": host, "server.port": port})
            span.end()


def _mark_failed(span: trace.Span, error: Exception, command: Command) -> None:
    if command.error_code:
        span.set_attribute("db.response.status_code", command.error_code)
    span.set_attribute("error.type", type(error).__name__)
    span.set_status(trace.StatusCode.ERROR)


def _key_argument(command: Command) -> bytes:
    if command.verb in ("XREAD", "XREADGROUP"):  # These end with the key and an id.
        return _argument_at(command, int(command.head[1 : command.head.index(b"\r\n")]) - 2)
    return _argument_at(command, 2 if command.verb == "XGROUP" else 1)


def _argument_at(command: Command, number: int) -> bytes:
    """Return one argument of an encoded command. Argument 0 is the command's name."""
    head = command.head
    start = end = head.index(b"\r\n")
    for _ in range(number + 1):
        start = head.index(b"\r\n", end + 2) + 2
        end = start + int(head[end + 3 : start - 2])
    return head[start:end]
