"""Hands the requests of a running proposer to their replica group when the feature level is raised."""

from __future__ import annotations

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.feature_level import GROUPS_LEVEL
from quorate.base.keyspace import split_storage_key
from quorate.dynamo.quorum.requests import PutResult
from quorate.dynamo.versions.record import Dot
from quorate.dynamo.versions.version_vectors import covers
from quorate.node.consensus.register_values import Result
from quorate.node.context import NodeContext
from quorate.node.crdt.key_queues import WaitingRequest
from quorate.node.requests import FIRST_ATTEMPT
from quorate.node.transactions.intents import Blocked
from quorate.node.transactions.protocol import refused_put


def has_groups(node: NodeContext) -> bool:
    return node.view.level >= GROUPS_LEVEL


def hand_to_group(
    node: NodeContext, key: bytes, requests: list[WaitingRequest], proposed: list[tuple[Dot, list[Result | Blocked]]]
) -> None:
    """Answer `requests` if one of the `proposed` writes was decided, and otherwise queue them again.

    A write that the group refuses tells which. It also stores a new record, so no proposal can be decided later.
    """

    def on_refused(result: PutResult | Failure) -> None:
        if isinstance(result, Failure):
            return  # The requests time out, with an unknown outcome.
        done = [results for dot, results in proposed if covers(result.context.clock, *dot)]
        for one, outcome in zip(requests, done[0] if done else (), strict=False):
            if not isinstance(outcome, Blocked):
                one.answer(outcome)
        node.queues.resume(key, requests)

    for one in requests:
        one.hold()
        one.begun = bool(proposed)
    if not proposed:
        node.queues.resume(key, requests)
        return
    never = refused_put(*split_storage_key(key)[1:])
    operation = 1 + node.ports.rng.below(1 << 62)
    node.put(replace(never, operation=operation, repeated=True, age_ms=FIRST_ATTEMPT), on_refused)
