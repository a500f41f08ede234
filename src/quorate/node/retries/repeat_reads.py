"""Brings a coordinator's record up to date before a put, by reading the key's other replicas.

That is needed if the put is a retry (`repeats`), if its context had no room for all counter totals (`node.crdt.sums`),
or if it must keep expired members of a collection (`node.expiry.unread`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.base.errors import PeerError, StorageError
from quorate.base.failure import Failure
from quorate.dynamo.gossip.gather import Answers, ask
from quorate.dynamo.quorum.messages import Read
from quorate.dynamo.quorum.requests import GetResult
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.version_vectors import descends
from quorate.net.messages import Status
from quorate.net.waits import Wait, run, together
from quorate.node.context import NodeContext
from quorate.node.crdt.removals import overlap
from quorate.node.pages.layout import may_be_paged
from quorate.node.requests import PutRequest
from quorate.node.retries.repeats import is_repeat, is_within_call, needs_version
from quorate.storage.commit_queue import no_waiter

_NOT_LOOKED_UP: Final = "an earlier attempt may have been done, and could not be looked up; retry later"

_Found = tuple[list[bytes], list[int]]
"""The records that were read, and the replicas whose answers were needed but did not arrive."""


def catch_up(
    node: NodeContext,
    bucket: BucketView,
    placement: Placement,
    key: bytes,
    request: PutRequest,
    timeout_ms: int,
    then: Callable[[int | Failure], None],
) -> None:
    """Merge the other replicas' records into this node's. Then call `then` with the time left, or with a failure."""
    run(_catch_up(node, bucket, placement, key, request, timeout_ms), then)


async def _catch_up(
    node: NodeContext, bucket: BucketView, placement: Placement, key: bytes, request: PutRequest, timeout_ms: int
) -> int | Failure:
    clock, version = node.ports.clock, node.view.version
    ends_ms = clock.monotonic_ms() + timeout_ms
    optional = not is_repeat(request) or is_within_call(request)
    # Give the read only part of the timeout. If the network has just split, the read times out, and the put still needs
    # time to write to fallbacks.
    read_ms = max(1, timeout_ms // (4 if optional else 2))
    reads = [_read_near(node, bucket, placement, key, read_ms)]
    if not optional or _lacks_version(node, key, request):
        reads += [_read_far(node, bucket, replicas, key, timeout_ms) for replicas in placement.far]
    found = await together(reads)
    paged = [body for bodies, _ in found for body in bodies if may_be_paged(body)]
    await together([node.storage.pages.fetched(0, key, body) for body in paged])
    # Discard copies that took too long to fetch. The key may have been deleted and its tombstone purged since, and they
    # would revive it.
    if paged and clock.monotonic_ms() > ends_ms:
        return Failure("unknown", f"{_NOT_LOOKED_UP}: fetching the key's collection took too long")
    try:
        for bodies, _ in found if node.view.version == version else ():
            for body in bodies:
                node.storage.merge(key, body, bucket, no_waiter, None)
    except (StorageError, PeerError) as error:
        return Failure("unknown", f"{_NOT_LOOKED_UP}: this node cannot store what the others hold: {error}")
    silent = [member for _, members in found for member in members]
    if silent and not optional:
        return node.peers.failure("unknown", _NOT_LOOKED_UP, silent)
    return max(1, int(ends_ms - clock.monotonic_ms()))


def _lacks_version(node: NodeContext, key: bytes, request: PutRequest) -> bool:
    """True if the put must build on the version that its client read, and this replica does not have that yet."""
    context = request.context
    if context is None or not needs_version(context):
        return False
    try:
        record = node.storage.records.previous(key)[0]
    except StorageError:
        return False  # No need to read more: the put will read the same record, and fail with this error.
    return record is None or not descends(record.clock, context.clock)


def _read_near(
    node: NodeContext, bucket: BucketView, placement: Placement, key: bytes, timeout_ms: int
) -> Wait[_Found]:
    """Read the reachable replicas in this region. `repeats.judge` accounts for the unreachable ones."""
    usable = node.peers.usable
    r = min(bucket.properties.r_before_write, 1 + sum(map(usable, placement.other_read_replicas)))

    def start(resume: Callable[[_Found], None]) -> None:
        if r == 1:
            resume(([], []))
            return
        get = node.new_get(bucket, placement, key, r, timeout_ms)

        def on_read(result: GetResult | Failure) -> None:
            # The get can fail although enough replicas answered (for example, bootstrapping ones), so count the
            # answers.
            too_few = isinstance(result, Failure) and len(get.answers) < r
            resume(([get.merged] if get.merged else [], list(filter(usable, get.awaited)) if too_few else []))

        get.start(on_read)

    return Wait(start)


def _read_far(
    node: NodeContext, bucket: BucketView, replicas: tuple[int, ...], key: bytes, timeout_ms: int
) -> Wait[_Found]:
    """Read the replicas in another region, whose writes may not have arrived here yet, within `timeout_ms`."""
    peers, version = node.peers, node.view.version
    asked = list(filter(peers.usable, replicas))
    needed = min(len(asked), overlap(len(replicas), bucket.w, bucket.w))

    work_ms = (timeout_ms - peers.patience_ms(asked)) / 2

    def question(number: int) -> Read:
        return Read(number, timeout_ms, version, key, True)

    def start(resume: Callable[[_Found], None]) -> None:
        if work_ms <= 0:
            resume(([], asked))
            return

        def on_answers(answers: Answers) -> None:
            known = {member: one.body for member, one in answers.items() if one.status in (Status.OK, Status.ABSENT)}
            silent = [member for member in asked if member not in known] if len(known) < needed else []
            resume((list(dict.fromkeys(filter(None, known.values()))), silent))

        ask(peers, asked, question, work_ms, on_answers)

    return Wait(start)
