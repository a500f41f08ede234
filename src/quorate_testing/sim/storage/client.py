"""A simulated client that sends one random request at a time, and remembers the contexts that it receives.

A put uses the latest context, an old one, the empty one, or none (which replaces everything). Some writes carry an
operation id, and are retried through another node if their outcome is unknown. Every value is unique, so it identifies
its write.

Most requests go to a few hot keys, so clients conflict. The others go to many cold keys, whose replicas converge only
through background repair. Some values expire, by their own TTL or their bucket's.
"""

from typing import Final

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.versions.record import EMPTY_CONTEXT, Context
from quorate.interface.store import KeysPage, KeysRequest
from quorate.values.requests import PutRequest
from quorate.values.versions.contexts import without_unread_strings
from quorate_testing.sim.base.history import Ack, ListEntry, ReadEntry, Source, WriteEntry
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.storage.dispatcher import Attempt, Dispatcher, Request, Result

ATTEMPTS_MAX = 4
CONTEXTS_REMEMBERED = 4
LISTED_KEYS_MAX: Final = 1_000
COLD_KEY_SHARE = 0.2
OVERWRITE_SHARE: Final = 0.15
"""Share of acknowledged puts after which the client immediately overwrites the key, through any node."""
OVERWRITE_DELAY_MAX_MS: Final = 0.5
BURST_INTERVAL_US: Final = 100_000
LISTING_SHARE = 0.01
TTL_MAX_MS = 6_000

ContextOrigin = WriteEntry | ReadEntry | None
"""The client's put or read whose reply supplied a context."""


class Client:
    """Sends one random request at a time, with pauses in between, and remembers contexts."""

    def __init__(self, number: int, workload: Dispatcher, rng: SeededRng, pace: float) -> None:
        self.number = number
        self.rng = rng
        self._workload = workload
        self._contexts: dict[bytes, list[tuple[Context, Source, ContextOrigin]]] = {}
        self._write_count = 0
        self._attempt_count = 0
        self._next_overwrite: tuple[bytes, bytes] | None = None
        """The bucket and key that the client overwrites next."""
        self.resting = False
        """True while the client is paused."""
        self._think_min_ms = 20.0 * pace
        self._think_mean_ms = rng.uniform(60.0, 180.0) * pace

    def schedule_request(self) -> None:
        if self._next_overwrite is not None:
            delay_ms = self.rng.uniform(0.0, OVERWRITE_DELAY_MAX_MS)
        else:
            delay_ms = self._think_min_ms + self.rng.exponential(self._think_mean_ms)
        loop = self._workload.cluster.loop
        time_us = loop.now_us + int(delay_ms * 1000)
        if self._workload.bursts and self._next_overwrite is None:
            time_us = max(loop.now_us // BURST_INTERVAL_US + 1, round(time_us / BURST_INTERVAL_US)) * BURST_INTERVAL_US
        loop.at(time_us, self._send_request)

    def _send_request(self) -> None:
        workload = self._workload
        self.resting = workload.resting
        if not workload.issuing or self.resting:
            return
        rng = self.rng
        self._attempt_count = 1
        bucket = rng.choice(workload.buckets)
        cold = bool(workload.cold_keys) and rng.chance(COLD_KEY_SHARE)
        key = rng.choice(workload.cold_keys if cold else workload.keys)
        timeout_ms = 300 + rng.below(700)
        node = self._any_node()
        kind = rng.random()
        in_haste, self._next_overwrite = self._next_overwrite, None
        if in_haste is not None:
            (bucket, key), kind = in_haste, 1.0
        if kind < LISTING_SHARE:
            workload.send(self, node, KeysRequest(bucket, b"", LISTED_KEYS_MAX, "", timeout_ms), None)
            return
        if kind < (0.2 if cold else 0.4):
            r = workload.quorum_for(bucket, rng.choice((0, 0, 0, 0, 0, 0, 0, 1, 2, 3)))
            request = GetRequest(bucket, key, r, timeout_ms)
            self._workload.send(self, node, request, None)
            return
        put, entry = self._make_write(bucket, key, timeout_ms, 0.3 if cold else 0.15, in_haste is not None)
        self._workload.history.writes.append(entry)
        self._workload.send(self, node, put, entry)

    def _make_write(
        self, bucket: bytes, key: bytes, timeout_ms: int, deletes: float, in_haste: bool
    ) -> tuple[PutRequest, WriteEntry]:
        rng = self.rng
        cluster = self._workload.cluster
        self._write_count += 1
        stored_key = cluster.locate(bucket, key)
        style = 0.7 if in_haste else rng.random()
        delete = rng.chance(deletes)
        operation = self.number << 32 | self._write_count if delete or rng.chance(0.5) else 0
        context, source, answered = self._choose_context(stored_key, style)  # An immediate overwrite has no context.
        w = self._workload.quorum_for(bucket, rng.choice((0, 0, 0, 0, 0, 0, 1, 1, 2, 3)))
        strict = rng.chance(0.1)
        lifetime = rng.random()
        ttl_ms = 200 + rng.below(TTL_MAX_MS) if lifetime < 0.1 else 0 if lifetime < 0.15 else -1
        value = b"" if delete else b"c%d-%d" % (self.number, self._write_count)
        put = PutRequest(
            bucket=bucket,
            key=key,
            value=value,
            context=context,
            w=w,
            ttl_ms=ttl_ms,
            operation=operation,
            timeout_ms=timeout_ms,
            delete=delete,
            strict=strict,
        )
        entry = WriteEntry(
            number=len(self._workload.history.writes),
            storage_key=stored_key,
            value=value,
            delete=delete,
            operation=operation,
            context=without_unread_strings(context).clock if context is not None else None,
            w=self._workload.quorum_for(bucket, w or cluster.defaults.w),
            strict=strict or bucket in self._workload.strict_buckets,
            invoked_us=cluster.loop.now_us,
            session=self.number,
            context_source=source,
            follows=answered if isinstance(answered, WriteEntry) else None,
            shown=answered.siblings if isinstance(answered, ReadEntry) else [],
            region=self._workload.region_of(self.number),
            everywhere=bucket in self._workload.every_region,
        )
        return put, entry

    def _choose_context(self, stored_key: bytes, style: float) -> tuple[Context | None, Source, ContextOrigin]:
        """Choose the key's latest context, an old one, the empty one, or none. Also returns where it came from."""
        contexts = self._contexts.get(stored_key, [])
        if style < 0.55 and contexts:
            return contexts[-1]
        if style < 0.65 and contexts:
            return self.rng.choice(contexts)
        return (None if style < 0.85 else EMPTY_CONTEXT), "", None

    def on_answer(
        self,
        attempt: Attempt | None,
        request: Request,
        entry: WriteEntry | None,
        result: Result | None,
        invoked_us: int,
    ) -> None:
        """Handle a reply. `attempt` is None if the request was never sent, and `result` is None if its outcome is
        unknown."""
        now_us = self._workload.cluster.loop.now_us
        if isinstance(request, GetRequest):
            if isinstance(result, GetResult) and attempt is not None:
                self._on_read(request, result, attempt, now_us)
            self._workload.count("get ok" if isinstance(result, GetResult) else "get unanswered")
            self.schedule_request()
            return
        if isinstance(request, KeysRequest):
            if isinstance(result, KeysPage) and attempt is not None:
                self._on_listed(request, result, attempt, now_us)
            self._workload.count("list ok" if isinstance(result, KeysPage) else "list unanswered")
            self.schedule_request()
            return
        assert entry is not None and isinstance(request, PutRequest)
        unknown = result is None or (isinstance(result, Failure) and result.kind == "unknown")
        if isinstance(result, PutResult):
            self._workload.count("put ok")
            entry.acks.append(Ack(invoked_us, now_us, result.context.clock))
            self._on_acknowledged(attempt, entry, result)
            if self.rng.chance(0.5):
                self._remember_context(entry.storage_key, result.context, "put", entry)
            if self.rng.chance(OVERWRITE_SHARE):
                self._next_overwrite = request.bucket, request.key
        elif unknown:
            self._workload.count("put unknown")
            entry.attempts_unknown += 1
        else:
            self._workload.count("put not done")
        repeatable = not unknown or request.operation != 0
        wanted = not isinstance(result, PutResult) or (request.operation != 0 and self.rng.chance(0.05))
        if wanted and repeatable and self._attempt_count < ATTEMPTS_MAX and self.rng.chance(0.7):
            self._attempt_count += 1
            if unknown or isinstance(result, PutResult):
                request = replace(request, repeated=True)
            self._workload.count("put repeated")
            self._workload.cluster.loop.after_ms(
                10 + self.rng.below(200), lambda: self._workload.send(self, self._any_node(), request, entry)
            )
        else:
            self.schedule_request()

    def _on_acknowledged(self, attempt: Attempt | None, entry: WriteEntry, result: PutResult) -> None:
        assert attempt is not None, "only a node acknowledges"
        entry.region = self._workload.written_in(attempt.node, entry, result.context.clock, self._attempt_count > 1)
        self._workload.acknowledged(entry, result.context.clock, attempt.invoked_us)

    def _on_listed(self, request: KeysRequest, result: KeysPage, attempt: Attempt, now_us: int) -> None:
        """Record a listing, but only of a strict bucket, because listings do not include fallbacks."""
        if request.bucket in self._workload.strict_buckets and not result.cursor:
            wall_ms = self._workload.wall_time_reached(attempt)
            self._workload.history.listings.append(
                ListEntry(
                    request.bucket,
                    attempt.invoked_us,
                    now_us,
                    result.keys,
                    wall_ms,
                    self._workload.serving_region(attempt.node, self._workload.locate(request.bucket, b"")),
                )
            )

    def _on_read(self, request: GetRequest, result: GetResult, attempt: Attempt, now_us: int) -> None:
        stored_key = self._workload.cluster.locate(request.bucket, request.key)
        r = self._workload.quorum_for(request.bucket, request.r or self._workload.cluster.defaults.r)
        read = ReadEntry(
            stored_key,
            r,
            attempt.invoked_us,
            now_us,
            result.context.clock,
            result.siblings,
            strict=request.bucket in self._workload.strict_buckets,
            wall_ms=self._workload.wall_time_reached(attempt),
            session=self.number,
            region=self._workload.serving_region(attempt.node, stored_key),
        )
        self._workload.history.reads.append(read)
        self._remember_context(stored_key, result.context, "read", read)

    def _remember_context(self, stored_key: bytes, context: Context, source: Source, answered: ContextOrigin) -> None:
        contexts = self._contexts.setdefault(stored_key, [])
        contexts.append((context, source, answered))
        del contexts[:-CONTEXTS_REMEMBERED]

    def _any_node(self) -> int:
        """Choose a node: usually one that is ready, and sometimes one that may be down."""
        machines = self._workload.cluster.machines
        numbers = self._workload.nodes_of(self.number)
        ready = [number for number in numbers if machines[number].ready]
        burst, since_us = divmod(self._workload.cluster.loop.now_us, BURST_INTERVAL_US)
        if self._workload.bursts and ready and not since_us:
            return ready[burst % len(ready)]
        return self.rng.choice(ready) if ready and self.rng.chance(0.9) else self.rng.choice(numbers)
