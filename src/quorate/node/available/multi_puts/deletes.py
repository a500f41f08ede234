"""Tells the origin of a multi-put whether one of its deletes has found its key."""

from __future__ import annotations

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.requests import GetResult, PutReply, PutResult
from quorate.dynamo.versions.record import Context, Record
from quorate.node.common.context import NodeContext
from quorate.node.common.requests.get import result_of


def reply_with_previous(node: NodeContext, put: Put, record: Record | None) -> PutReply:
    """Wrap the reply of `put`, to add whether the coordinator's `record` had a value, and that record's version."""
    reply = put.reply
    found = result_of(record, put.key, node.ports.clock.wall_ms(), False)
    outcomes = (int(found.found),)
    before = GetResult(Context(found.context.clock), [])

    def add_previous(result: PutResult | Failure) -> None:
        reply(replace(result, outcomes=outcomes, before=before) if isinstance(result, PutResult) else result)

    return add_previous
