"""The coordinator's side of a commit whose keys are all in one replica group (`node.consistent.groups.commits`)."""

from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base import limits
from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name
from quorate.dynamo.requests import PutResult
from quorate.net.waits import pause
from quorate.node.common.buckets.live_buckets import is_replaced_bucket_failure
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.commits import KEYS_MAX, NEEDS_INTENTS
from quorate.node.consistent.groups.service import Groups
from quorate.node.consistent.transactions.steps import StepResult, send
from quorate.values.elements.changes import DELETE, adopts_tree, is_long, long_write_ms
from quorate.values.intent_types import KeyName
from quorate.values.request_parts import changes_of, with_step
from quorate.values.requests import (
    DataWrite,
    Inquiry,
    PutRequest,
    TransactionStep,
    TransactionWrite,
    WriteEnvelope,
    WriteRequest,
)
from quorate.values.step_types import CommitAll, CommitLarge, Validate
from quorate.values.transactions.protocol import CommitPart, CommitRequest, CommitResult, Group
from quorate.values.write_encoding import encode_write

_encode: Final = msgspec.msgpack.Encoder().encode
_RETRY_MS: Final = 50
_REFUSED_PRIMARIES_MAX: Final = 1_024
_PUTS_PER_STEP: Final = 1_024
_LARGE_KEYS_MIN: Final = 64
_LARGE_PUTS_BYTES_MAX: Final = 4 * limits.MIB
_RETRY_WITH_INTENTS: Final = CommitResult(False)


def _validations(request: CommitRequest) -> Iterator[TransactionStep]:
    """Yield a step that checks the version of each key that was only read."""
    for key, seen in request.reads.items():
        yield TransactionStep(*key, Validate(), context=seen)


def _fits_one_step(request: CommitRequest) -> bool:
    if len(request.writes) + len(request.reads) > limits.ONE_ROUND_KEYS_MAX:
        return False
    return not any(is_long(changes) or adopts_tree(changes) for changes in map(changes_of, request.writes) if changes)


def _may_take_steps(request: CommitRequest, primary: DataWrite) -> bool:
    if not _LARGE_KEYS_MIN <= len(request.writes) + len(request.reads) <= KEYS_MAX:
        return False
    return not adopts_tree(changes_of(primary)) and all(
        write.condition or type(write) is PutRequest or changes_of(write) == DELETE for write in request.writes
    )


def _may_have_lost_needlessly(request: CommitRequest, put: TransactionWrite, result: CommitResult | Failure) -> bool:
    """True if a commit in steps was refused although its primary is unchanged, and it overwrites keys, as MSET and DEL
    do. Another client may have written such a key meanwhile, which is no conflict for a commit with intents."""
    if type(put.step) is not CommitLarge or isinstance(result, Failure) or result.done:
        return False
    is_primary_refused = (bucket_name(put.bucket), put.key) in result.refused
    return not is_primary_refused and not all(write.condition for write in request.writes)


class OneRoundCommits:
    """Commits a transaction with a single put to the leader of its keys' group."""

    def __init__(
        self,
        node: NodeContext,
        groups: Groups,
        label: Callable[[TransactionWrite], tuple[TransactionWrite, Callable[[], None]]],
        inquiry: Callable[[WriteEnvelope], Inquiry],
    ) -> None:
        """`label` numbers a put, so that its retries count as one write. `inquiry` builds the request that asks for
        such a put's outcome."""
        self._node = node
        self._groups = groups
        self._label_put = label
        self._make_inquiry = inquiry
        self._refused_primaries: set[KeyName] = set()
        """The primary keys of the commits that a leader has refused to run in one round. The next commit of such a key
        uses intents."""

    def group_of(self, keys: list[KeyName]) -> Group:
        """The replica group that stores all these keys, or () if no single group does."""
        node, found = self._node, set()
        for name, key in keys:
            bucket = node.view.bucket(name)
            if not bucket.uses_consensus or bucket.converting or bucket.read_only or node.view.is_loading(name):
                return ()
            found.add(self._groups.voters_of(node.place(bucket, name, key)[1]))
        return found.pop() if len(found) == 1 else ()

    async def one_round_put(self, request: CommitRequest, primary: DataWrite) -> TransactionWrite | None:
        """The put that commits `request` in one round, or None if that needs intents."""
        fits_one_step = _fits_one_step(request)
        may_take_steps = _may_take_steps(request, primary)
        if not (fits_one_step or may_take_steps) or (primary.bucket, primary.key) in self._refused_primaries:
            return None
        bytes_max = _LARGE_PUTS_BYTES_MAX if may_take_steps else limits.ONE_ROUND_WRITES_BYTES_MAX
        puts = await self._encode_other_puts(request, primary, min(bytes_max, self._node.ports.options.value_bytes_max))
        if puts is None:
            return None
        if not may_take_steps or (fits_one_step and len(puts) <= limits.ONE_ROUND_WRITES_BYTES_MAX):
            small = CommitAll(puts, request.ticket, is_traced=request.is_traced)
            return with_step(replace(primary, publication=request.publication), small)
        changes = len(request.reads) + sum([1 + len(changes_of(write)) for write in request.writes])
        timeout_ms = min(long_write_ms(self._node.parts.time_limits.limit_ms(), changes), limits.COMMIT_MS_MAX)
        large = CommitLarge(puts, request.ticket, request.is_traced)
        return with_step(replace(primary, timeout_ms=timeout_ms, publication=request.publication), large)

    async def _encode_other_puts(self, request: CommitRequest, primary: DataWrite, room_bytes: int) -> bytes | None:
        """Returns None if the puts do not fit, or are not all in one group with the primary."""
        group = self.group_of([(primary.bucket, primary.key)])
        if not group:
            return None
        others: Iterator[CommitPart] = chain(
            [write for write in request.writes if write is not primary], _validations(request)
        )
        encoded: list[msgspec.Raw] = []
        while part := list(islice(others, _PUTS_PER_STEP)):
            if self.group_of([(put.bucket, put.key) for put in part]) != group:
                return None
            for put in part:
                encoded.append(msgspec.Raw(encode_write(put)))
                room_bytes -= len(encoded[-1])
                if room_bytes < 0:
                    return None
            if len(encoded) >= _PUTS_PER_STEP:
                await pause(self._node.ports, 0)
        return _encode(encoded)

    def on_intents_used(self, primary: DataWrite) -> None:
        """Let the next commit with this primary key try one round again."""
        self._refused_primaries.discard((primary.bucket, primary.key))

    async def try_commit(self, request: CommitRequest, put: TransactionWrite) -> CommitResult | Failure | None:
        """Like `commit`. Returns None if the caller should go on with intents, which saves running a long script again.
        A commit that the caller has numbered cannot go on, because its number is used up."""
        result = await self.commit(request, put)
        needs_intents = result is _RETRY_WITH_INTENTS or _may_have_lost_needlessly(request, put, result)
        return None if needs_intents and put.delivery is None else result

    async def commit(self, request: CommitRequest, put: TransactionWrite) -> CommitResult | Failure:
        # The caller has numbered the commit already, and resolves an unknown outcome itself.
        if put.delivery is not None:
            return self._commit_result(request, put, await send(self._node, put))
        put, close = self._label_put(put)
        answer = await send(self._node, put)
        if isinstance(answer, Failure) and answer.kind == "unknown":
            answer = await self._resolve_unknown(put, answer)
        close()
        return self._commit_result(request, put, answer)

    async def _resolve_unknown(self, put: WriteRequest, unknown: Failure) -> StepResult:
        """Ask the primary whether a commit that got no answer took effect."""
        clock = self._node.ports.clock
        ends_ms = clock.monotonic_ms() + limits.ISOLATED_MS_MAX
        while clock.monotonic_ms() < ends_ms and not unknown.is_final:
            await pause(self._node.ports, _RETRY_MS)
            put = self._make_inquiry(put)
            answer = await send(self._node, put)
            if isinstance(answer, PutResult):
                return answer
            if answer.kind == "caller" or answer.is_final:
                break
        return unknown

    def _commit_result(
        self, request: CommitRequest, put: TransactionWrite, answer: StepResult
    ) -> CommitResult | Failure:
        if isinstance(answer, Failure):
            return CommitResult(False) if is_replaced_bucket_failure(answer) else answer
        if answer.done:
            return CommitResult(True, [() if outcome is None else (outcome,) for outcome in answer.outcomes])
        primary = (put.bucket, put.key)
        if answer.outcomes == NEEDS_INTENTS.outcomes:
            if len(self._refused_primaries) >= _REFUSED_PRIMARIES_MAX:
                self._refused_primaries.clear()
            self._refused_primaries.add(primary)
            return _RETRY_WITH_INTENTS
        written = [(write.bucket, write.key) for write in request.writes]
        keys = [primary, *[key for key in written if key != primary], *request.reads]
        positions = set(answer.outcomes)
        refused = [key for position, key in enumerate(keys) if position in positions]
        return CommitResult(False, refused=[(bucket_name(bucket), key) for bucket, key in refused])
