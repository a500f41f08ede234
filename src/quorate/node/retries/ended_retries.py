"""Stops a repeated put from overwriting newer writes, which have replaced its first attempt.

A put is repeated when a client retries it, or when its coordinator sends it again to replace versions that it had
missed (`node.plain.second_round`). A replica's own record shows whether the first attempt was replaced (`repeats`). But
a fallback holds only hints, and a second round involves other nodes' versions. In these cases the node asks all members
(`deduplication`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.dynamo.quorum.requests import PutReply
from quorate.dynamo.ring.view import Placement
from quorate.dynamo.versions.record import decode_record
from quorate.dynamo.versions.version_vectors import join
from quorate.net.waits import run
from quorate.node.context import NodeContext
from quorate.node.requests import PutRequest
from quorate.node.retries.attempts import name_of_put
from quorate.node.retries.deduplication import covered, may_have_dropped_since
from quorate.node.retries.late_attempts import Question
from quorate.node.retries.operations import FORGOTTEN, shows
from quorate.node.retries.repeats import is_repeat
from quorate.node.retries.retention import may_have_dropped
from quorate.node.versions.contexts import context_of
from quorate.node.versions.new_versions import FirstRound

_INTERRUPTED: Final = "an earlier attempt may have been done, and the search for it was interrupted; retry later"


def question_before(
    node: NodeContext, placement: Placement, key: bytes, request: PutRequest, first: FirstRound | None
) -> Question | None:
    """The question to ask the members before writing `request`, or None if there is no need. For a second round,
    `first` is the put's first round."""
    if first is None and (placement.coordinates or not is_repeat(request)):
        return None
    storage = node.storage
    try:
        held = (
            storage.records.previous(key)[0]
            if placement.coordinates
            else storage.hints.held(placement.write_replicas, key)[0]
        )
    except StorageError:
        return None  # No need to ask: the put will read the same record, and fail with this error.
    here = context_of(held)
    if first is None:
        is_open = may_have_dropped(here.ended) and not shows(held, request.operation)
        return Question(key, here.clock, [request.operation]) if is_open else None
    body, told, _ = first
    own = decode_record(body).siblings[0]
    if any(may_have_dropped_since(own.ended, one.ended) for one in (told, here)):
        return Question(key, join(told.clock, here.clock), [name_of_put(own)])
    return None


def unless_ended(
    node: NodeContext, question: Question, timeout_ms: int, reply: PutReply, go_on: Callable[[int], None]
) -> None:
    """Ask the members whether the put's first attempt was replaced. If it may have been, reply "unknown". Otherwise
    call `go_on` with the time left."""
    clock, version = node.ports.clock, node.view.version
    ends_ms = clock.monotonic_ms() + timeout_ms

    def on_answers(is_complete: bool) -> None:
        left_ms = int(ends_ms - clock.monotonic_ms())
        refusal = _INTERRUPTED if left_ms <= 0 or node.view.version != version else ""
        try:
            if covered(node.storage.deduplication.of(question.key, question.operations[0]), question.clock):
                refusal = FORGOTTEN
        except StorageError:
            refusal = _INTERRUPTED
        if refusal:
            reply(node.load.put_failed(Failure("unknown", refusal)))
        else:
            go_on(left_ms)

    run(node.late_attempts.ask(question, timeout_ms), on_answers)
