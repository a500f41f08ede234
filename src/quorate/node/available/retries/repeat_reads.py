"""Reads from other nodes before a put, if the coordinator's own record is not enough.

`catch_up` reads the key's other replicas. That is needed if the put is a retry (`repeats`), if its context had no room
for all counter totals (`values.crdt.sums`), or if it must keep expired members of a collection (`values.plain.unread`).
A multi-put's delete needs it to remove and count a value that its coordinator has missed.

A replica's record then shows whether a newer write has replaced the put's first attempt. But a fallback holds only
hints, and a `values.plain.second_round` involves other nodes' versions. In those two cases, `check_not_replaced` asks
all members (`replica.retries.deduplication`).
"""

from functools import partial
from typing import Final

from quorate.base.errors import PeerError, StorageError
from quorate.base.failure import Failure
from quorate.dynamo.gossip.answers import answers
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.quorum.messages import Read
from quorate.dynamo.requests import GetResult
from quorate.dynamo.ring.view import Placement
from quorate.dynamo.versions.record import decode_record
from quorate.dynamo.versions.version_vectors import join
from quorate.net.messages import Status
from quorate.net.waits import Wait, run, together
from quorate.node.available.retries.forwarded import is_repeated_delete
from quorate.node.available.retries.repeats import is_repeat, is_within_call, lacks_versions, needs_version
from quorate.node.common.context import NodeContext
from quorate.node.common.writes.late_attempts import ReplacementQuestion
from quorate.replica.new_versions import FirstRound
from quorate.replica.retries.deduplication import covered_entries, may_have_dropped_since
from quorate.storage.commit_queue import no_waiter
from quorate.values.crdt.removals import replicas_to_overlap
from quorate.values.pages.layout import may_be_paged
from quorate.values.plain.operations import OUTCOME_FORGOTTEN, has_seen_operation
from quorate.values.requests import PutRequest
from quorate.values.versions.attempts import name_of_put
from quorate.values.versions.contexts import context_of
from quorate.values.versions.retention import may_have_dropped

_LOOKUP_FAILED_TEXT: Final = "an earlier attempt may have been done, but could not be looked up; retry later"
_INTERRUPTED_FAILURE: Final = Failure(
    "unknown", "an earlier attempt may have been done, and the search for it was interrupted; retry later"
)

_ReadOutcome = tuple[list[bytes], list[int]]
"""The records that were read, and the replicas whose answers were needed but did not arrive."""


async def catch_up(node: NodeContext, put: Put[PutRequest], request: PutRequest) -> Failure | None:
    """Merge the other replicas' records into this node's. Returns a failure if the put must end."""
    bucket, placement, key, timeout_ms = put.bucket, put.placement, put.key, put.timeout_ms
    version = node.view.version
    optional = not is_repeat(request) or is_within_call(request)
    # Give the read only part of the timeout. If the network has just split, the read times out, and the put still needs
    # time to write to fallbacks.
    read_ms = max(1, timeout_ms // (4 if optional else 2))
    reads = [_read_own_region(node, put, read_ms)]
    context = request.context
    if not optional or (context is not None and needs_version(context) and lacks_versions(node, key, context.clock)):
        reads += [_read_other_region(node, put, replicas) for replicas in placement.far]
    found = await together([Wait[_ReadOutcome](partial(run, read)) for read in reads])
    paged = [body for bodies, _ in found for body in bodies if may_be_paged(body)]
    await together([node.storage.page_merges.fetched(0, key, body) for body in paged])
    # Discard the other replicas' records if their pages took too long to fetch. The key may have been deleted and its
    # tombstone purged since, and those records would revive it.
    if paged and put.limit.left_ms() < 0:
        return Failure("unknown", f"{_LOOKUP_FAILED_TEXT}: fetching the key's collection took too long")
    try:
        for bodies, _ in found if node.view.version == version else ():
            for body in bodies:
                node.storage.merge(key, body, bucket, no_waiter, None)
    except (StorageError, PeerError) as error:
        return Failure("unknown", f"{_LOOKUP_FAILED_TEXT}: this node cannot store the other replicas' version: {error}")
    silent = [member for _, members in found for member in members]
    if (silent and not optional) or any(_needs_answer(node, request, member) for member in silent):
        return node.peers.failure("unknown", _LOOKUP_FAILED_TEXT, silent)
    return None


def _needs_answer(node: NodeContext, request: PutRequest, member: int) -> bool:
    """A repeated DEL reports whether its key has existed, so it cannot go on without a replica that is expected, or
    that another host may reach."""
    if not is_repeated_delete(request):
        return False
    if node.peers.outages.expects(member, 0.0):
        return True
    indirect = node.peers.indirect
    is_gone = indirect.is_confirmed_gone(member, node.ports.clock.monotonic_ms())
    return not is_gone and bool(indirect.intermediaries(node.view.other_numbers))


async def _read_own_region(node: NodeContext, put: Put[PutRequest], timeout_ms: int) -> _ReadOutcome:
    """Read the reachable replicas in this region. `repeats.earlier_outcome` accounts for the unreachable ones."""
    others = put.placement.other_read_replicas
    needed = [one for one in others if _needs_answer(node, put.request, one)]
    reachable = [one for one in others if node.peers.usable(one) or one in needed]
    r = min(put.bucket.properties.r_before_write, 1 + len(reachable))
    if r == 1:
        return [], []
    get = node.new_get(put.bucket, put.placement, put.key, r, timeout_ms)
    result: GetResult | Failure = await Wait(get.start)
    # The get can fail although enough replicas answered (for example, bootstrapping ones), so count the answers.
    too_few = isinstance(result, Failure) and len(get.tally.answers) < r
    silent = list(filter(node.peers.usable, get.tally.awaited)) if too_few else []
    if isinstance(result, Failure):
        silent += [one for one in needed if one not in get.tally.answers and one not in silent]
    return [get.merged] if get.merged else [], silent


async def _read_other_region(node: NodeContext, put: Put[PutRequest], replicas: tuple[int, ...]) -> _ReadOutcome:
    """Read the replicas in another region, whose writes may not have arrived here yet."""
    peers, version = node.peers, node.view.version
    asked = list(filter(peers.usable, replicas))
    needed = min(len(asked), replicas_to_overlap(len(replicas), put.bucket.w, put.bucket.w))
    work_ms = (put.timeout_ms - peers.patience_ms(asked)) / 2
    if work_ms <= 0:
        return [], asked
    found = await answers(peers, asked, lambda number: Read(number, put.timeout_ms, version, put.key, True), work_ms)
    known = {member: one.body for member, one in found.items() if one.status in (Status.OK, Status.ABSENT)}
    silent = [member for member in asked if member not in known] if len(known) < needed else []
    return list(dict.fromkeys(filter(None, known.values()))), silent


def build_retry_question(
    node: NodeContext, placement: Placement, key: bytes, request: PutRequest, first: FirstRound | None
) -> ReplacementQuestion | None:
    """Build a question for the members: has a newer write replaced an earlier attempt at `request`? None if there is
    no need to ask. Before a second round, `first` is the outcome of the first."""
    if first is None and (placement.coordinates or not is_repeat(request)):
        return None
    storage = node.storage
    try:
        held = (
            storage.records.previous(key).record
            if placement.coordinates
            else storage.hints.held(placement.write_replicas, key)[0]
        )
    except StorageError:
        return None  # No need to ask: the put will read the same record, and fail with this error.
    here = context_of(held)
    if first is None:
        is_open = may_have_dropped(here.ended) and not has_seen_operation(held, request.operation)
        return ReplacementQuestion(key, here.clock, [request.operation]) if is_open else None
    told = first.told
    own = decode_record(first.body).siblings[0]
    if any(may_have_dropped_since(own.ended, one.ended) for one in (told, here)):
        return ReplacementQuestion(key, join(told.clock, here.clock), [name_of_put(own)])
    return None


async def check_not_replaced(node: NodeContext, question: ReplacementQuestion, timeout_ms: int) -> Failure | None:
    """Ask the members whether the put's first attempt was replaced. Returns None if it was not."""
    version = node.view.version
    await node.late_attempts.ask(question, timeout_ms)
    try:
        if covered_entries(node.storage.deduplication.of(question.key, question.operations[0]), question.clock):
            return OUTCOME_FORGOTTEN
    except StorageError:
        return _INTERRUPTED_FAILURE
    return None if node.view.version == version else _INTERRUPTED_FAILURE
