"""Sends *programs*, whole commands and transactions, to the leaders of their keys (`node.consistent.groups.batches`).

The programs of one iteration of the event loop travel together, in one batch for each group. Whatever a leader declines
goes through `runner`.

A `Sequence` keeps the order of one connection's commands. It sends its next programs only when all commands before them
have ended, also those that were declined or have an unknown outcome. So no takeover can reorder them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from collections.abc import Sequence as Items
from functools import partial
from heapq import heappop, heappush
from typing import Any, Final, cast

from quorate.base import limits, steps
from quorate.base.failure import Failure
from quorate.data.database import Database
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.transactions.in_doubt import InDoubtCommit
from quorate.dynamo.requests import PutResult
from quorate.values.requests import PutRequest
from quorate.values.transactions.protocol import DECLINED, OWN_BATCH, Group

READS: Final = 0
WRITES: Final = 1
COMMITS: Final = 2
"""What a program may do, where `COMMITS` is to write several keys. Each kind has its own batches, because the replies
to writes must be stored, and those to commits wait for a sync."""

LEFT: Final = Failure("unavailable", "not done: the client has closed its side of the connection")

Result = bytes | Failure | None
"""A program's result, or None if no leader has run it or ever will. The caller must then run it on this node."""


class Submission:
    """A program that waits for its result. If it has no `keys`, it only waits for its turn, and is then declined."""

    __slots__ = ("group", "keys", "kind", "program", "resume", "session", "since_ms")

    def __init__(self, session: Session, keys: Items[Key], program: bytes, kind: int, group: Group = ()) -> None:
        """`group` is that of the keys, if the caller has just looked it up."""
        self.group = group
        self.session = session
        self.keys = keys
        self.program = program
        self.kind = kind
        self.since_ms = session.database.clock.monotonic_ms()
        self.resume: Callable[[Result], None]


class Sequence:
    """Commands that must take effect in order. Each is submitted once, and calls `Outbox.on_ended` after its reply."""

    __slots__ = ("needs_own_batch", "refusal", "running", "waiting")

    def __init__(self) -> None:
        self.waiting: deque[Submission] = deque()
        self.running = 0
        """How many commands have left `waiting`, and have not ended."""
        self.needs_own_batch = False
        self.refusal: Failure | None = None
        """If set, the waiting commands fail with it."""


_Part = tuple[Sequence, list[Submission]]
"""The programs that one sequence has in a batch."""


class _Batch:
    __slots__ = ("count", "group", "kind", "parts", "size_bytes")

    def __init__(self, group: Group, kind: int) -> None:
        self.group = group
        self.kind = kind
        self.parts: list[_Part] = []
        self.count = self.size_bytes = 0


class Outbox:
    def __init__(self, database: Database) -> None:
        self._database = database
        self._ready: deque[Sequence] = deque()
        """The sequences that have waiting commands, and no running ones."""
        self._is_due = False
        self._free_slots = list(range(limits.BATCHES_MAX))
        """A heap, so that few batch keys are in use."""

    @property
    def program_bytes_max(self) -> int:
        return min(limits.ONE_ROUND_WRITES_BYTES_MAX, self._database.value_bytes_max)

    def submit(self, sequence: Sequence, submission: Submission, resume: Callable[[Result], None]) -> None:
        """`resume` gets a failure if the outcome stays unknown for the session's `resolve_ms`, and for as long as the
        session keeps resolving."""
        submission.resume = resume
        sequence.waiting.append(submission)
        if len(sequence.waiting) == 1 and not sequence.running:
            self._ready.append(sequence)
            self._flush_soon()

    def on_ended(self, sequence: Sequence, count: int = 1) -> None:
        sequence.running -= count
        if sequence.waiting and not sequence.running:
            self._ready.append(sequence)
            self._flush_soon()

    def _flush_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._database.scheduler.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_due = False
        batches: dict[tuple[Group, int], _Batch] = {}
        shares = self._database.store.transactions().takes_batches()
        for _ in range(len(self._ready)):
            if len(self._free_slots) <= len(batches):
                break
            sequence = self._ready.popleft()
            part = self._next_part(sequence, limits.BATCH_PROGRAMS_MAX if shares else 1)
            if part is None:
                continue
            name, batch = (part.group, part.kind), batches.get((part.group, part.kind))
            if sequence.needs_own_batch or not shares:
                sequence.needs_own_batch = False
                self._send(part)
            elif batch is None or not self._joins(part, batch):
                batches[name] = part
                if batch is not None:
                    self._send(batch)
        for batch in batches.values():
            self._send(batch)

    def _next_part(self, sequence: Sequence, count_max: int) -> _Batch | None:
        """Take the first programs of a sequence that can travel together. If the first cannot be sent, end its wait."""
        waiting, group_for = sequence.waiting, self._database.store.transactions().group_for
        part, taken, bytes_max = _Batch((), READS), list[Submission](), self.program_bytes_max
        refusal = sequence.refusal
        while waiting and len(taken) < count_max and refusal is None:
            one = waiting[0]
            if one.session.has_left():
                refusal = LEFT
                break
            group, one.group = one.group or group_for(one.keys), ()
            if not group or (taken and group != part.group) or part.size_bytes + len(one.program) > bytes_max:
                break
            taken.append(waiting.popleft())
            part.group, part.kind = group, max(part.kind, one.kind)
            part.size_bytes += len(one.program)
        sequence.running = part.count = len(taken) or 1
        if not taken:
            waiting.popleft().resume(refusal)
            return None
        part.parts.append((sequence, taken))
        return part

    def _joins(self, part: _Batch, batch: _Batch) -> bool:
        count, size_bytes = batch.count + part.count, batch.size_bytes + part.size_bytes
        if count > limits.BATCH_PROGRAMS_MAX or size_bytes > self.program_bytes_max:
            return False
        batch.parts += part.parts
        batch.count, batch.size_bytes = count, size_bytes
        return True

    def _send(self, batch: _Batch) -> None:
        slot = heappop(self._free_slots)
        steps.run(self._outcomes(batch, slot), partial(self._on_outcomes, batch, slot))

    async def _outcomes(self, batch: _Batch, slot: int) -> Items[Any] | Failure:
        transactions = self._database.store.transactions()
        if transactions.takes_batches():
            programs = [[one.program for one in taken] for _, taken in batch.parts]
            uses = [(one.keys[0], one.kind != READS) for _, taken in batch.parts for one in taken]
            result = await self._put(batch, *transactions.label_batch(batch.group, slot, programs, uses))
        else:
            alone = batch.parts[0][1][0]
            result = await self._put(batch, *transactions.label_program(alone.keys[0], alone.program))
            if isinstance(result, PutResult) and not result.done and result.outcomes:  # It names a better key.
                key = cast(Key, result.outcomes)
                result = await self._put(batch, *transactions.label_program(key, alone.program))
        if isinstance(result, Failure):
            return result
        return result.outcomes if result.done else [DECLINED] * len(batch.parts)

    async def _put(self, batch: _Batch, request: PutRequest, close: Callable[[], None]) -> PutResult | Failure:
        database = self._database
        sent_ms = database.clock.monotonic_ms()
        result: PutResult | Failure = await steps.Wait(partial(database.store.put, request))
        if isinstance(result, Failure) and result.kind == "unknown" and batch.kind != READS:
            in_doubt = InDoubtCommit(database, request, sent_ms, close, result)
            is_wanted = partial(self._is_wanted, batch, sent_ms, result)
            resolved = await in_doubt.resolve(is_wanted)
            if isinstance(resolved, PutResult) and (resolved.done or is_wanted()):
                result = resolved
        close()
        return result

    def _is_wanted(self, batch: _Batch, sent_ms: float, unknown: Failure) -> bool:
        """True if any command still waits for the outcome of `batch`. The sequences of the others get `unknown`."""
        age_ms, is_wanted = self._database.clock.monotonic_ms() - sent_ms, False
        for _, taken in batch.parts:
            # Ask every session, because one that goes on without its client sends the reply then.
            if True in [age_ms < one.session.resolve_ms or one.session.keeps_resolving() for one in taken]:
                is_wanted = True
                continue
            for one in taken:
                resume, one.resume, one.session = one.resume, _ignore, Session(self._database)
                resume(unknown)
        return is_wanted

    def _on_outcomes(self, batch: _Batch, slot: int, outcomes: Items[Any] | Failure) -> None:
        heappush(self._free_slots, slot)
        if self._ready:
            self._flush_soon()
        if isinstance(outcomes, Failure):
            for sequence, taken in batch.parts:
                self._on_failure(sequence, taken, outcomes, batch.kind)
            return
        end = 0
        for sequence, taken in batch.parts:
            begin, last = end, end + len(taken)
            while end < last and type(outcomes[end]) is bytes:
                end += 1
            results: list[Result] = list(outcomes[begin:end])
            if end < last:
                sequence.needs_own_batch = outcomes[end] == OWN_BATCH
                results += [None] if outcomes[end] == DECLINED else []
                end += 1
            self._resume(sequence, taken, results)

    def _on_failure(self, sequence: Sequence, taken: list[Submission], failure: Failure, kind: int) -> None:
        """After a refusal, the first command tries the other way, which retries or finds the exact error."""
        if failure.kind == "unknown" and kind != READS:
            self._resume(sequence, taken, [failure] * len(taken))
            return
        since_ms = self._database.clock.monotonic_ms() - limits.PIPELINE_PATIENCE_MS
        late = [failure for one in taken if one.since_ms < since_ms and failure.kind in ("unavailable", "overloaded")]
        self._resume(sequence, taken, late or [None])

    def _resume(self, sequence: Sequence, taken: list[Submission], results: Items[Result]) -> None:
        """Pass on the results of the first programs in `taken`. The others wait again."""
        if again := [one for one in taken[len(results) :] if one.resume is not _ignore]:
            sequence.waiting.extendleft(reversed(again))
            self.on_ended(sequence, len(again))
        for one, result in zip(taken, results, strict=False):
            if result is None:
                self._database.store.count("transactions_declined")
            one.resume(result)


def _ignore(result: Result) -> None:
    """Stands in for the callback of a command that has already ended."""
