"""Commits a transaction as one log entry, if all its keys are in one group.

The commit is a put of the transaction's first key, the *primary*, whose step contains the puts of the other keys. So it
is forwarded and repeated like any write, and the primary's completion record makes it run only once.

The leader reads the keys, checks their versions, and runs the puts. None of that changes a key, until the executor
appends all records together. That takes one write for each key, where intents take two.

A commit of thousands of keys (`CommitLarge`) pauses between short steps, and is refused if another request writes one
of its keys meanwhile. It leaves anything unusual to intents: a slow disk, keys that must be loaded, a plan, or a new
leader. The voters apply its entry in steps too.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final, TypeGuard

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError, Overloaded, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import storage_key
from quorate.base.limits import CHANGES_PER_STEP_MAX, ONE_ROUND_KEYS_MAX, ONE_ROUND_RECORDS_BYTES_MAX
from quorate.base.steps import run_synchronously
from quorate.dynamo.requests import Outcome, PutResult
from quorate.dynamo.versions.record_types import EMPTY_CONTEXT
from quorate.net.waits import Wait, pause, wait_ignoring_errors
from quorate.node.common.buckets.live_buckets import LiveBuckets
from quorate.node.common.context import NodeContext
from quorate.node.common.pages.incremental_writes import precompute_write
from quorate.node.common.writes.key_queues import WaitingRequest
from quorate.node.consistent.groups.commit_checks import (
    is_outdated,
    log_position_hash,
    may_commit_together,
    passes_gate,
)
from quorate.node.consistent.groups.key_writes import KeyWrite, mark_transaction
from quorate.node.consistent.groups.leader import Leader
from quorate.node.consistent.lock_table import LockTable
from quorate.values.consensus.next_values import Result
from quorate.values.elements.changes import are_well_formed
from quorate.values.pages.incremental_write import NeedsSteps
from quorate.values.pages.layout import is_paged
from quorate.values.request_parts import changes_of, step_of
from quorate.values.requests import (
    ChangeElements,
    DataWrite,
    PutRequest,
    TransactionStep,
    TransactionWrite,
    WriteRequest,
)
from quorate.values.step_types import CommitAll, CommitLarge, Validate
from quorate.values.transactions.protocol import CommitPart
from quorate.values.write_encoding import decode_write

NEEDS_INTENTS: Final = PutResult(EMPTY_CONTEXT, 0, (-1,), False)
"""The reply to a commit that cannot be done in one round, and must store a pending write (*intent*) in each key first.
Any other refusal of a commit lists the positions of the keys that have changed.
"""
KEYS_MAX: Final = 16_384
"""Sending and storing the entry cannot pause, which limits its size."""
_PAGED_KEYS_MAX: Final = 64
"""The new pages of all large collections are stored in the last step."""
_AT_A_TIME_MAX: Final = 4
_BYTES_PER_CHANGE: Final = 1_024
"""Handling this much of a record takes about as long as one change."""
_ROOM_POLL_MS: Final = 5

_split_puts: Final = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


class _NeedsIntents(Exception):
    pass


def _is_commit_part(request: WriteRequest) -> TypeGuard[CommitPart]:
    return type(request) is PutRequest or isinstance(request, ChangeElements) or type(step_of(request)) is Validate


class GroupCommit:
    """One attempt to prepare a commit."""

    def __init__(
        self,
        node: NodeContext,
        live_buckets: LiveBuckets,
        lock_table: LockTable,
        leader: Leader,
        one: WaitingRequest,
        request: TransactionWrite,
        begin: Callable[[bytes, CommitPart], KeyWrite | None],
    ) -> None:
        """`begin` prepares a key for its put, or returns None if the leader cannot use that key without a wait. Raises
        `CallerError`."""
        self._node = node
        self._live_buckets = live_buckets
        self._lock_table = lock_table
        self._leader = leader
        self.waiting = one
        self.request: Final = request
        assert isinstance(request.step, CommitAll | CommitLarge)
        self.step: Final = request.step
        self.takes_steps = type(self.step) is CommitLarge
        self._begin_key_write = begin
        self.decoded_puts = {} if self.takes_steps else dict(self._decode_puts())
        """The other keys' puts by storage key, unless they are decoded in steps. A `Validate` only checks a version."""
        self._puts: list[CommitPart] = []
        self._samples: dict[tuple[bytes, bool], tuple[bytes, CommitPart]] = {}
        """For each bucket, one key that is written and one that is only read. The bucket's rules may change."""
        self._outdated_keys: set[bytes] = set()
        self._work_in_step = 0
        self.writes: list[KeyWrite] = []
        """The keys, with the primary first. They may be appended only if `result` is done."""
        self.result: PutResult | Failure = NEEDS_INTENTS

    def run(self, primary: KeyWrite) -> None:
        """Prepare a commit that takes no steps. Raises `StorageError`, `Overloaded`."""
        self.result = run_synchronously(self._prepare(primary))

    def start(self, primary: KeyWrite, then: Callable[[GroupCommit], None]) -> None:
        """Prepare a commit that takes steps. The `writes` are valid only while `then` runs."""
        observers = self._leader.tail.write_observers
        observer = self._outdated_keys.add

        def end(_: None) -> None:
            observers.remove(observer)
            then(self)

        observers.append(observer)
        is_admitted = len(observers) <= _AT_A_TIME_MAX
        wait_ignoring_errors(self._node.ports, self._prepare_in_steps(primary, is_admitted)).start(end)

    async def _prepare_in_steps(self, primary: KeyWrite, is_admitted: bool) -> None:
        try:
            await self._pause(0)
            if is_admitted:
                self.result = await self._prepare(primary)
        except _NeedsIntents, StorageError, Overloaded, CallerError:
            self.result = NEEDS_INTENTS  # The key that caused an error then reports it.

    async def _prepare(self, primary: KeyWrite) -> PutResult | Failure:
        if self._has_log_moved():
            return _refusal_for([])
        if not await self._read_keys(primary):
            return NEEDS_INTENTS
        result = self._refusal() or await self._run_puts()
        if not (isinstance(result, PutResult) and result.done):
            return result
        commit = self.request
        assert commit.delivery is not None, "a commit without a number is refused"
        primary.value.complete(commit.delivery, commit, result)
        if self.step.is_traced:
            mark_transaction([write for write in self.writes if write.value.dot is not None])
        if not self.takes_steps:
            return result
        await self._encode_records()
        await self._pause(0)
        while not self._leader.has_room:
            await self._pause(_ROOM_POLL_MS)
        return NEEDS_INTENTS if self._node.storage.consensus_records.frozen else self._refusal() or result

    def _has_log_moved(self) -> bool:
        """True if the commit depends on a position in the log, and the log no longer ends there."""
        step = self.step
        if not isinstance(step, CommitAll) or not step.log_position:
            return False
        return bool(self._leader.records) or step.log_position != log_position_hash(self._leader.tail)

    def _decode_puts(self) -> Iterable[tuple[bytes, CommitPart]]:
        view = self._node.view
        try:
            for encoded in _split_puts(self.step.puts):
                put = decode_write(encoded)
                if view.has_bucket_epochs:
                    put = self._live_buckets.without_outdated_context(put)
                if not (_is_commit_part(put) and are_well_formed(changes_of(put))):
                    raise CallerError("a commit contains invalid changes")
                partition = self._node.place(view.bucket(put.bucket), put.bucket, put.key)[0]
                key = storage_key(partition, put.bucket, put.key)
                yield key, put
        except msgspec.DecodeError as error:
            raise CallerError(f"a commit cannot be decoded: {error}") from error

    async def _read_keys(self, primary: KeyWrite) -> bool:
        """Read each key, and check its version. Returns False if the commit needs intents."""
        self._add_key(replace(self.request.write, bucket=self.request.bucket, delivery=None), primary)
        size_bytes = primary.size_bytes
        for key, put in self._decode_puts() if self.takes_steps else self.decoded_puts.items():
            write = self._begin_key_write(key, put)
            if write is None or size_bytes > ONE_ROUND_RECORDS_BYTES_MAX or len(self.writes) == KEYS_MAX:
                return False
            self._samples[put.bucket, type(put) is TransactionStep] = (key, put)
            if not self._add_key(put, write) and self.takes_steps:
                break
            size_bytes += write.size_bytes
            if self._fills_step(write, 0):
                await self._pause(0)
        return size_bytes <= ONE_ROUND_RECORDS_BYTES_MAX

    def _add_key(self, put: CommitPart, write: KeyWrite) -> bool:
        """Returns False if the key has changed since the transaction read it."""
        self._puts.append(put)
        self.writes.append(write)
        if is_outdated(put, write.value):
            self._outdated_keys.add(write.key)
        return write.key not in self._outdated_keys

    def _refusal(self) -> PutResult | None:
        """Check the buckets' rules, and the keys' versions and locks. All of them may change during a pause."""
        node = self._node
        primary = self.writes[0].key
        checked = self.decoded_puts
        if self.takes_steps:
            checked = {primary: self._puts[0], **dict(self._samples.values())}
        are_usable = all(may_commit_together(node, self._live_buckets, key) for key in [primary, *checked])
        if not (are_usable and passes_gate(node, checked)):
            return NEEDS_INTENTS
        changed = [
            position
            for position, write in enumerate(self.writes)
            if write.key in self._outdated_keys or self._lock_table.is_locked_by_other(write.key, self.step.ticket)
        ]
        return _refusal_for(changed[:ONE_ROUND_KEYS_MAX]) if changed else None

    async def _run_puts(self) -> PutResult | Failure:
        """The result has the outcome of each unconditional put, with the primary's last."""
        outcomes: list[Outcome] = []
        for position in [*range(1, len(self.writes)), 0]:
            put = self._puts[position]
            write = self.writes[position]
            if type(put) is TransactionStep:
                continue
            result = await self._run_put_in_steps(put, write) if self.takes_steps else write.value.apply(put)
            if isinstance(result, Failure):
                return NEEDS_INTENTS if self.takes_steps else result
            if not (isinstance(result, PutResult) and result.done):
                return _refusal_for([position])
            if not put.condition:
                outcomes.append(result.outcomes[0] if result.outcomes else None)
            if self._fills_step(write, len(changes_of(put))):
                await self._pause(0)
        if self.takes_steps and outcomes.count(None) == len(outcomes):
            outcomes.clear()  # The primary's completion record would store one for each key of a large MSET.
        return PutResult(EMPTY_CONTEXT, 0, tuple(outcomes))

    # --- steps ---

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
        return self.takes_steps and self._work_in_step >= CHANGES_PER_STEP_MAX

    async def _run_put_in_steps(self, put: DataWrite, write: KeyWrite) -> Result:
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


def _refusal_for(positions: list[int]) -> PutResult:
    return PutResult(EMPTY_CONTEXT, 0, tuple(positions), False)
