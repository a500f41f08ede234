"""Prepares a commit of thousands of keys in short steps, so that it can be one log entry like any other (`commits`).

The leader reads the keys, runs the puts and encodes the new records, while it serves other requests. None of that
changes a key. It then appends all records together, unless another request has written one of the keys in the meantime.
That takes one write for each key, where intents take two. The voters apply such an entry in steps too.

Anything unusual is left to intents: a slow disk, keys that must be loaded, a plan, a new leader, or too many bytes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError, Overloaded, StorageError
from quorate.base.failure import Failure
from quorate.base.limits import CHANGES_PER_STEP_MAX, MIB, ONE_ROUND_RECORDS_BYTES_MAX
from quorate.dynamo.requests import PutResult
from quorate.dynamo.versions.record_types import EMPTY_CONTEXT
from quorate.net.waits import Wait, pause, wait_ignoring_errors
from quorate.node.common.buckets.live_buckets import LiveBuckets
from quorate.node.common.context import NodeContext
from quorate.node.common.pages.incremental_writes import precompute_write
from quorate.node.common.parts.key_queues import WaitingRequest
from quorate.node.consistent.groups.commits import (
    NEEDS_INTENTS,
    is_outdated,
    may_commit_together,
    passes_gate,
    puts_by_key,
)
from quorate.node.consistent.groups.key_writes import KeyWrite, mark_transaction
from quorate.node.consistent.groups.leader import Leader
from quorate.node.consistent.lock_table import LockTable
from quorate.values.pages.incremental_write import NeedsSteps
from quorate.values.pages.layout import is_paged
from quorate.values.registers.register_values import Result
from quorate.values.requests import PutRequest
from quorate.values.step_types import CommitLarge, Validate

KEYS_MIN: Final = 64
KEYS_MAX: Final = 16_384
"""Sending and storing the entry cannot pause, which limits its size."""
PUTS_BYTES_MAX: Final = 4 * MIB
COMMITTED: Final = PutResult(EMPTY_CONTEXT, 0, ())
_PAGED_KEYS_MAX: Final = 64
"""The new pages of all large collections are stored in the last step."""
_AT_A_TIME_MAX: Final = 4
_BYTES_PER_CHANGE: Final = 1_024
"""Handling this much of a record takes about as long as one change."""
_ROOM_POLL_MS: Final = 5

_decode_put: Final = msgspec.msgpack.Decoder(PutRequest).decode
_split_puts: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


class _NeedsIntents(Exception):
    pass


class LargeCommit:
    """One attempt to prepare a commit, all of whose puts are conditional."""

    def __init__(
        self,
        node: NodeContext,
        live_buckets: LiveBuckets,
        lock_table: LockTable,
        leader: Leader,
        one: WaitingRequest,
        begin: Callable[[bytes, PutRequest], KeyWrite | None],
    ) -> None:
        """`begin` prepares a key for its put, or returns None if the leader cannot use that key without a wait."""
        self._node = node
        self._live_buckets = live_buckets
        self._lock_table = lock_table
        self._leader = leader
        self.waiting = one
        self._step: CommitLarge = one.request.step
        self._begin_key_write = begin
        self._puts: list[PutRequest] = []
        self._samples: dict[tuple[bytes, bool], tuple[bytes, PutRequest]] = {}
        """For each bucket, one key that is written and one that is only read. The bucket's rules may change."""
        self._written_by_others: set[bytes] = set()
        self._work_in_step = 0
        self.writes: list[KeyWrite] = []
        self.result = NEEDS_INTENTS

    def start(self, primary: KeyWrite, then: Callable[[LargeCommit], None]) -> None:
        """Take all steps. If `result` is then `COMMITTED`, the `writes` are valid while `then` runs."""
        observers = self._leader.tail.write_observers
        observer = self._written_by_others.add

        def end(_: None) -> None:
            observers.remove(observer)
            then(self)

        observers.append(observer)
        is_admitted = len(observers) <= _AT_A_TIME_MAX
        wait_ignoring_errors(self._node.ports, self._prepare(primary, is_admitted)).start(end)

    async def _prepare(self, primary: KeyWrite, is_admitted: bool) -> None:
        try:
            await self._pause(0)
            if is_admitted:
                self.result = await self._read_keys(primary) or await self._write_keys()
        except (_NeedsIntents, StorageError, Overloaded, CallerError, msgspec.DecodeError):
            self.result = NEEDS_INTENTS  # The key that caused an error then reports it.

    async def _pause(self, delay_ms: float) -> None:
        node = self._node
        self._work_in_step = 0
        await pause(node.ports, delay_ms)
        has_ended = self._leader.has_ended or self._leader.term.ring_version != node.view.version
        is_late = self.waiting.answered or self.waiting.limit.left_ms() <= 0
        if has_ended or is_late or node.view.ring.transition is not None or node.storage.cold_reads.is_on:
            raise _NeedsIntents

    def _fills_step(self, write: KeyWrite, changes: int) -> bool:
        """Count the work on one key, and return True if a pause is due."""
        self._work_in_step += 1 + changes + write.size_bytes // _BYTES_PER_CHANGE
        return self._work_in_step >= CHANGES_PER_STEP_MAX

    async def _read_keys(self, primary: KeyWrite) -> PutResult | None:
        """Read each key, and check its version. Returns a refusal at the first that has changed."""
        if not self._add_key(replace(self.waiting.request, step=None, delivery=None), primary):
            return _refusal_for([0])
        size_bytes = primary.size_bytes
        for encoded in _split_puts(self._step.puts):
            ((key, put),) = puts_by_key(self._node, self._live_buckets, [_decode_put(encoded)]).items()
            write = self._begin_key_write(key, put)
            if write is None or size_bytes > ONE_ROUND_RECORDS_BYTES_MAX or len(self.writes) == KEYS_MAX:
                raise _NeedsIntents
            if not self._add_key(put, write):
                return _refusal_for([len(self.writes) - 1])
            size_bytes += write.size_bytes
            if self._fills_step(write, 0):
                await self._pause(0)
        return None

    def _add_key(self, put: PutRequest, write: KeyWrite) -> bool:
        self._puts.append(put)
        self.writes.append(write)
        self._samples[put.bucket, put.step is None] = (write.key, put)
        return not is_outdated(put, write.value)

    async def _write_keys(self) -> PutResult:
        for put, write in zip(self._puts, self.writes, strict=True):
            if type(put.step) is Validate:
                continue
            result = await self._run_put(put, write)
            if not (isinstance(result, PutResult) and result.done):
                raise _NeedsIntents
            if self._fills_step(write, len(put.changes)):
                await self._pause(0)
        commit = self.waiting.request
        self.writes[0].value.complete(commit.delivery, commit, COMMITTED)
        if self._step.is_traced:
            mark_transaction([write for write in self.writes if write.value.dot is not None])
        await self._encode_records()
        await self._pause(0)
        while not self._leader.has_room:
            await self._pause(_ROOM_POLL_MS)
        return self._final_verdict()

    async def _run_put(self, put: PutRequest, write: KeyWrite) -> Result:
        value = write.value
        marker = write.events.marker
        value.pages.requires_steps = bool(value.fanout)
        try:
            return value.apply(put)
        except NeedsSteps as error:
            incremental = error.incremental
            rules = error.rules
        # Repeat the put with the same actor, or it would not match the precomputed write.
        write.events.minted = 0 if write.events.marker == marker else write.events.marker
        write.events.marker = marker
        precompute = partial(precompute_write, self._node, value.pages, incremental, rules, self.waiting)
        failure: Failure | None = await Wait(precompute)
        value.pages.requires_steps = False
        return failure or value.apply(put)

    async def _encode_records(self) -> None:
        size_bytes = paged_keys = 0
        for write in self.writes:
            if not write.encode_ahead(self._node):
                raise _NeedsIntents
            size_bytes += len(write.body)
            paged_keys += bool(write.body) and is_paged(write.value.record)
            if size_bytes > ONE_ROUND_RECORDS_BYTES_MAX or paged_keys > _PAGED_KEYS_MAX:
                raise _NeedsIntents
            if self._fills_step(write, 0):
                await self._pause(0)

    def _final_verdict(self) -> PutResult:
        """Check everything that may have changed during the steps."""
        node = self._node
        samples = dict(self._samples.values())
        are_usable = all(may_commit_together(node, self._live_buckets, key) for key in samples)
        if node.storage.registers.frozen or not (are_usable and passes_gate(node, samples)):
            return NEEDS_INTENTS
        changed = [
            position
            for position, write in enumerate(self.writes)
            if write.key in self._written_by_others or self._lock_table.is_locked_by_other(write.key, self._step.ticket)
        ]
        return _refusal_for(changed[:KEYS_MIN]) if changed else COMMITTED


def _refusal_for(positions: list[int]) -> PutResult:
    return PutResult(EMPTY_CONTEXT, 0, tuple(positions), False)
