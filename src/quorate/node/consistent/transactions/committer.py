"""Coordinates a transaction (`values.transactions.protocol`): stores its *intents* (pending writes), commits it by
writing its *primary* key, and then applies the intents.

The commit leaves a *commit record* in the primary. The coordinator never waits for another transaction: if one holds a
key, the coordinator discards its own intents, and the data layer retries.
"""

import heapq
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base import limits
from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name
from quorate.dynamo.requests import GetResult, Outcomes, PutResult
from quorate.net.waits import pause, run
from quorate.node.common.buckets.live_buckets import is_replaced_bucket_failure
from quorate.node.common.context import NodeContext
from quorate.node.common.pages.tree_builder import TreeBuilder
from quorate.node.consistent.groups.service import Groups
from quorate.node.consistent.transactions.backup_pause import BackupPause
from quorate.node.consistent.transactions.bulk_reads import BulkReads
from quorate.node.consistent.transactions.commit_records import OwnCommitRecords
from quorate.node.consistent.transactions.guarded_deletes import GuardedDeletes
from quorate.node.consistent.transactions.one_round import OneRoundCommits
from quorate.node.consistent.transactions.program_batches import ProgramBatches
from quorate.node.consistent.transactions.speculative_reads import read_speculatively
from quorate.node.consistent.transactions.steps import (
    StepResult,
    ask_primary,
    convert_in_slices,
    in_chunks,
    in_live_epoch,
    keys_per_chunk,
    send,
    send_some,
    send_to_all,
)
from quorate.node.consistent.watches import Watches
from quorate.values.consensus.completions import ForwardedWrites
from quorate.values.elements.changes import long_write_ms
from quorate.values.intent_types import CommitRecord, Intent, KeyName
from quorate.values.request_parts import changes_of, condition_of, with_step
from quorate.values.requests import DataWrite, Inquiry, TransactionStep, WriteEnvelope
from quorate.values.step_types import (
    Abort,
    Apply,
    Commit,
    Conclude,
    Discard,
    Guard,
    Prepare,
    Release,
    Reserve,
)
from quorate.values.transactions.protocol import (
    ABORTED,
    COMMITTED,
    CommitPart,
    CommitRequest,
    CommitResult,
    primary_of,
)

_RETRY_RESULT: Final = CommitResult(False)
_RETRY_MS: Final = 50
_ABORT_RETRY_MS: Final = 500
_KEYS_RECORDED_PER_MS_MIN: Final = 25
_ATTEMPTS_PER_PUT: Final = 1 << 10
"""`inquiry` adds this to a put's attempt number, so that its request outranks every resend of that put."""
_KEY_NAMES_TOO_LONG_ERROR: Final = (
    f"the names of a transaction's keys may have at most {limits.COMMIT_NAMES_BYTES_MAX} bytes in total; use fewer keys"
)


class Committer:
    """Runs this node's transactions. `values.transactions.protocol.Transactions` describes the methods."""

    def __init__(
        self, node: NodeContext, groups: Groups, deliveries: ForwardedWrites, backup_pause: BackupPause
    ) -> None:
        self._node = node
        self._forwarded_writes = deliveries
        self._backup_pause = backup_pause
        self._read_speculatively = partial(read_speculatively, node, groups)
        self._one_round = OneRoundCommits(node, groups, self.label, self.inquiry)
        deletes = GuardedDeletes(node, groups, self._one_round, backup_pause)
        self.log_position = deletes.log_position
        self.delete_at = deletes.delete_at
        self.read_decided = BulkReads(node).read
        self.watches = Watches(node, groups)
        self.batches = ProgramBatches(node, groups, self._one_round, backup_pause, self.label)
        self._tree_builder = TreeBuilder(node)
        self._commit_records = OwnCommitRecords(node, backup_pause)

    def commit(self, request: CommitRequest, reply: Callable[[CommitResult | Failure], None]) -> None:
        run(self._commit_transaction(request, reply))

    async def _commit_transaction(
        self, request: CommitRequest, reply: Callable[[CommitResult | Failure], None]
    ) -> None:
        node = self._node
        if sum(await convert_in_slices(node, request.writes, _name_sizes)) > limits.COMMIT_NAMES_BYTES_MAX:
            reply(Failure("caller", _KEY_NAMES_TOO_LONG_ERROR))
            return
        if node.view.has_bucket_epochs:
            request = await self._in_live_epochs(request)
        candidates = await convert_in_slices(node, request.writes, _candidates_for_primary)
        primary = primary_of(candidates) if candidates else request.writes[0]
        if (put := await self._one_round.one_round_put(request, primary)) is not None:
            result = await self._backup_pause.outside(partial(self._one_round.try_commit, request, put))
            if result is not None:
                reply(result)
                return
        self._one_round.on_intents_used(primary)
        if not candidates:
            reply(_RETRY_RESULT)  # Intents need the version of their primary.
            return
        commit = _CommitAttempt(node, request, primary, self._rounds_allowance_ms(), self._commit_limit_ms(request))
        await self._backup_pause.outside(partial(self._run_attempt, commit, reply))

    async def _in_live_epochs(self, request: CommitRequest) -> CommitRequest:
        node = self._node
        live = self._node.view.bucket_epochs.live
        writes = await convert_in_slices(
            node, request.writes, lambda part: [replace(one, bucket=live(one.bucket)) for one in part]
        )
        seen = request.reads
        reads = await convert_in_slices(
            node, list(seen), lambda part: [((live(key[0]), key[1]), seen[key]) for key in part]
        )
        return request._replace(writes=writes, reads=dict(reads))

    def _commit_limit_ms(self, request: CommitRequest) -> int:
        """Return the time within which a transaction must commit. The tombstone that records an abort must be kept for
        longer than this."""
        keys = len(request.writes) + len(request.reads)
        if keys <= limits.ATOMIC_COMMAND_KEYS_MAX:
            return limits.COMMIT_MS_MAX  # Every tombstone lasts for `COLLECT_QUIET_MS`, which is longer.
        kept_ms = map(self.completion_records_last_ms, {write.bucket for write in request.writes})
        return min([limits.COMMIT_MS_MAX + keys * limits.COMMIT_MS_PER_KEY, *kept_ms])

    def read_speculatively(self, key: KeyName) -> GetResult | None:
        return self._read_speculatively(in_live_epoch(self._node, key))

    def in_one_group(self, keys: Sequence[KeyName]) -> bool:
        return bool(self._one_round.group_of([in_live_epoch(self._node, key) for key in keys]))

    def reserve(
        self, key: KeyName, ticket: int, lease_ms: int, may_speculate: bool, reply: Callable[[GetResult | None], None]
    ) -> None:
        """Lock `key` at its leader for the transaction with this `ticket`."""
        most_ms = max(lease_ms, limits.INTENT_WAIT_MS_MAX)
        timeout_ms = min(2 * most_ms, limits.REQUEST_TIMEOUT_MAX_MS)
        lease_ms = min(lease_ms + self._rounds_allowance_ms(), most_ms)
        step = Reserve(self._node.ports.number, ticket, lease_ms, may_speculate)
        request = TransactionStep(*in_live_epoch(self._node, key), step, timeout_ms=timeout_ms)
        self._node.put(request, lambda answer: reply(answer.before if isinstance(answer, PutResult) else None))

    def release(self, keys: Sequence[KeyName], ticket: int) -> None:
        """Release the locks that `ticket` holds on `keys`."""
        run(send_to_all(self._node, [in_live_epoch(self._node, key) for key in keys], Release(ticket=ticket)))

    def label[W: WriteEnvelope](self, request: W) -> tuple[W, Callable[[], None]]:
        """Number a put, so that its retries count as one write. Call the returned function after the last retry."""
        node = self._node
        born = node.storage.epochs.born
        version = node.view.version
        # Add the bucket's epoch (`metadata.bucket_epochs`) to its name now. A retry that lacks the epoch is
        # refused.
        if request.bucket == bucket_name(request.bucket):  # Otherwise it already names its epoch.
            request = replace(request, bucket=in_live_epoch(self._node, _key_name_of(request))[0])
        request, close = self._forwarded_writes.open(request, lambda result: None, born, version)
        return request, lambda: close(None)

    def inquiry(self, labelled: WriteEnvelope) -> Inquiry:
        view = self._node.view
        delivery = labelled.delivery
        assert delivery is not None, "it has a label"
        # If the bucket's `conflicts` has changed since the put, its stored reply may be gone. Keep the put's ring
        # version then, so that the Paxos proposer can detect this. Otherwise use the current version.
        version = view.version if view.conflicts_version <= delivery.ring_version else delivery.ring_version
        delivery = replace(delivery, attempt=delivery.attempt + _ATTEMPTS_PER_PUT, ring_version=version)
        return Inquiry(labelled.bucket, labelled.key, delivery=delivery)

    def bucket_epoch(self, bucket: bytes) -> int:
        return self._node.view.bucket_epochs.entry(bucket).live

    def completion_records_last_ms(self, bucket: bytes) -> int:
        return max(self._node.grace.trusted_ms(bucket), limits.COLLECT_QUIET_MS) // 2

    def builder(self) -> TreeBuilder | None:
        """The builder of large collections' page trees, or None if paging is disabled."""
        return self._tree_builder if self._tree_builder.fanout else None

    def _rounds_allowance_ms(self) -> int:
        """Return the extra time that a commit's rounds may take because members are far away, or disks slow."""
        node = self._node
        return int(4 * (node.peers.patience_ms(node.view.other_numbers) + node.parts.time_limits.quorum_ms()))

    async def _run_attempt(self, commit: _CommitAttempt, reply: Callable[[CommitResult | Failure], None]) -> None:
        node = self._node
        intent = commit.intent
        commit_records = self._commit_records
        unsynced = commit_records.unsynced(intent.primary)
        syncs_later = False
        result = await commit.prepare()
        if result is None:
            finished = commit_records.removable(intent.primary, unsynced, commit.prepared)
            result = await commit.decide(tuple(finished))
            if isinstance(result, CommitResult) and result.done:
                commit_record = CommitRecord(intent.transaction, commit.written)
                syncs_later = commit_records.on_committed(intent.primary, commit_record, finished)
        if isinstance(result, Failure) and result.kind == "unknown":
            reply(result)  # The intents stay, and `recovery` resolves them.
            return
        done = isinstance(result, CommitResult) and result.done
        # A large transaction replies only after its intents are resolved. Otherwise a client could start transactions
        # faster than they are resolved, or its next request could time out behind a long write.
        is_long = commit.changes_max > limits.CHANGES_PER_STEP_MAX
        replies_first = len(commit.prepared) <= limits.FAN_OUT_REQUESTS_MAX and not is_long
        if replies_first:
            node.ports.scheduler.call_soon(partial(reply, result))
        timeout_ms = long_write_ms(node.parts.time_limits.limit_ms(), commit.changes_max) if is_long else 0
        # If no intent holds a write, discard them even after a commit. That has the same effect as applying them, and
        # needs no sync.
        step = Apply(intent.transaction, syncs_later) if done and commit.written else Discard(intent.transaction)
        resolved = await send_to_all(node, commit.prepared, step, timeout_ms, commit.chunk_keys)
        if done and resolved and not syncs_later:
            commit_records.on_finished(intent.primary, intent.transaction)
        if not (done or resolved) and intent.patience_ms >= limits.COMMIT_MS_MAX:
            run(self._abort_transaction(intent))
        if not replies_first:
            reply(result)

    async def _abort_transaction(self, intent: Intent) -> None:
        """Abort a large transaction whose intents were not discarded, so that others need not wait for its timeout."""
        for _ in range(intent.patience_ms // _ABORT_RETRY_MS):
            if await self._backup_pause.outside(partial(ask_primary, self._node, intent, Abort)) is not None:
                return
            await pause(self._node.ports, _ABORT_RETRY_MS)


class _CommitAttempt:
    """One attempt to commit a transaction. Each attempt has its own transaction id."""

    def __init__(
        self, node: NodeContext, request: CommitRequest, primary: DataWrite, rounds_ms: int, limit_ms: int
    ) -> None:
        self._node = node
        self._request = request
        self._outcomes: list[Outcomes] = []
        self._ring_version = node.view.version
        self._elapsed_ms = _start_stopwatch(node)
        self._primary = primary
        self._limit_ms = limit_ms
        assert primary.context is not None, "the primary was read"
        keys = len(request.writes) + len(request.reads)
        patience_ms = limits.INTENT_PATIENCE_MS + keys + rounds_ms + request.waited_ms
        if keys > limits.ATOMIC_COMMAND_KEYS_MAX:
            patience_ms = limit_ms  # Allow the most time, or `recovery` could abort this large transaction.
        ports = node.ports
        self.intent = Intent(
            ports.rng.below(1 << 63), ports.number, _key_name_of(primary), primary.context.clock, patience_ms
        )
        self.written: tuple[KeyName, ...] = ()
        """The keys whose intents hold a write."""
        self.prepared: list[KeyName] = []
        """The keys that may have an intent."""
        self.changes_max = max([len(changes_of(write)) for write in request.writes if write is not primary], default=0)
        """The largest number of changes in any one intent."""
        # A chunk above the node's own limit would be refused in part, in every attempt.
        self.chunk_keys = min(keys_per_chunk(request.writes), max(1, node.load.limit() // 2))

    async def prepare(self) -> CommitResult | Failure | None:
        """Store the intents. Return None on success, or else the result of this attempt, which has written nothing."""
        node = self._node
        request = self._request
        others = [write for write in request.writes if write is not self._primary]
        self.written = tuple(await convert_in_slices(node, others, partial(map, _key_name_of)))
        step = Prepare(self.intent, request.ticket)
        guard = Guard(self.intent, request.ticket)
        seen = request.reads

        def guards(keys: Sequence[KeyName]) -> list[CommitPart]:
            return [TransactionStep(*key, guard, context=seen[key]) for key in keys]

        puts: list[CommitPart] = [*others, *await convert_in_slices(node, list(seen), guards)]
        ordered: Iterable[CommitPart] = puts
        # Sort the puts by key, unless all of them are unconditional. In that case, keep the order that the caller
        # chose.
        if any(map(condition_of, puts)):
            ordered = heapq.merge(
                *await convert_in_slices(node, puts, lambda part: [sorted(part, key=_key_name_of)]), key=_key_name_of
            )
        left = (put if type(put) is TransactionStep else with_step(put, step) for put in ordered)
        for chunk in in_chunks(node, left, self.chunk_keys):
            if self._elapsed_ms() > self._limit_ms:
                return _RETRY_RESULT
            retries = bool(self.prepared) or (request.ticket > 0 and len(puts) > len(chunk))
            answers = await send_some(node, chunk, retries)
            if (result := self._note_answers(chunk, answers)) is not None:
                return result
        return None

    def _note_answers(self, puts: Sequence[WriteEnvelope], answers: list[StepResult]) -> CommitResult | Failure | None:
        """Note which puts may have stored an intent. Return None if all did, or else the result of this attempt."""
        refused: list[WriteEnvelope] = []
        failure = None
        for put, answer in zip(puts, answers, strict=True):
            if isinstance(answer, PutResult):
                self._outcomes.append(answer.outcomes)
                if answer.done:
                    self.prepared.append(_key_name_of(put))
                    continue
            else:
                self.prepared.append(_key_name_of(put))
                if failure is None and answer.kind != "unknown":
                    failure = answer
            refused.append(put)
        if failure is not None:
            return _RETRY_RESULT if is_replaced_bucket_failure(failure) else failure
        return _refusal_result(refused) if refused else None

    async def decide(self, finished: tuple[int, ...]) -> CommitResult | Failure:
        """Commit by writing the primary key. If that write gets no answer, ask the primary whether it took effect."""
        if self._elapsed_ms() > self._limit_ms:
            # Too late to commit: another node may have aborted this attempt, and the record of that abort may be gone.
            return _RETRY_RESULT
        table = self._node.view.bucket_epochs
        if table.changed and any(map(table.is_retired, {bucket for bucket, _ in self.prepared})):
            return _RETRY_RESULT
        step = Commit(self.intent.transaction, self._request.ticket, keys=self.written, finished=finished)
        since_sent = _start_stopwatch(self._node)
        put = with_step(replace(self._primary, publication=self._request.publication), step)
        if put.delivery is not None:
            # As a retry, the put leaves a completion record even if the primary key's value is unchanged.
            put = replace(put, delivery=replace(put.delivery, attempt=1))
        if len(self.written) > limits.ISOLATED_KEYS_MAX:  # The commit record takes a while to encode and to store.
            usual_ms = long_write_ms(self._node.parts.time_limits.limit_ms(), len(changes_of(put)))
            put = replace(put, timeout_ms=usual_ms + len(self.written) // _KEYS_RECORDED_PER_MS_MIN)
        answer: StepResult = await send(self._node, put)
        if isinstance(answer, PutResult):
            return CommitResult(True, self._outcomes) if answer.done else _refusal_result([self._primary])
        if answer.kind != "unknown":
            return _RETRY_RESULT if is_replaced_bucket_failure(answer) else answer
        while since_sent() < limits.ISOLATED_MS_MAX + put.timeout_ms:
            verdict = await ask_primary(self._node, self.intent, Conclude)
            if verdict == COMMITTED:
                return CommitResult(True, self._outcomes)
            if verdict == ABORTED:
                return _RETRY_RESULT if self._commit_record_would_remain(since_sent()) else answer
            await pause(self._node.ports, _RETRY_MS)
        return answer

    def _commit_record_would_remain(self, sent_ms_ago: float) -> bool:
        """True if the primary would still have the commit record, had the commit succeeded.

        A commit record is removed when it is old, or when `conflicts` is changed and changed back.
        """
        return sent_ms_ago < limits.COMMIT_RECORD_KEPT_MS / 2 and self._node.view.version < self._ring_version + 2


def _start_stopwatch(node: NodeContext) -> Callable[[], float]:
    """Return a function that gives the milliseconds since this call.

    It uses the wall clock if that has advanced more, because the monotonic clock may stop while the machine is
    suspended.
    """
    clock = node.ports.clock.system
    monotonic_ms = clock.monotonic_ms()
    wall_ms = clock.wall_ms()
    return lambda: max(clock.monotonic_ms() - monotonic_ms, clock.wall_ms() - wall_ms)


def _name_sizes(writes: Sequence[DataWrite]) -> list[int]:
    """Return the length of each write's bucket name plus key."""
    return [len(write.bucket) + len(write.key) for write in writes]


def _candidates_for_primary(writes: Sequence[DataWrite]) -> list[DataWrite]:
    """Return the write that would be the primary among `writes`, as a list of one. Empty if none is conditional."""
    return [primary_of(writes)] if any(write.condition for write in writes) else []


def _refusal_result(puts: Sequence[WriteEnvelope]) -> CommitResult:
    return CommitResult(False, refused=[(bucket_name(put.bucket), put.key) for put in puts])


def _key_name_of(request: WriteEnvelope) -> KeyName:
    return request.bucket, request.key
