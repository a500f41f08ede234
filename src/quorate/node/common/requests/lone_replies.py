"""Checks the writes of a bucket with `when_alone=accept`, on the client's node. Another worker may coordinate them.

A write that names its own w has asked for that many copies, so the property does not apply to it.
"""

from collections.abc import Callable

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.dynamo.quorum.put_decision import TOO_FEW_COPIES
from quorate.dynamo.requests import PutReply, PutResult
from quorate.interface.store import ExpiryResult
from quorate.node.common.context import NodeContext


def check_put_reply(node: NodeContext, w: int, reply: PutReply, result: PutResult | Failure) -> None:
    if isinstance(result, PutResult) and result.is_alone:
        node.lone_copies.note_reply()
        if w > 1:
            result = Failure("unknown", TOO_FEW_COPIES.format(stored=1, needed=w))
    reply(result)


def mark_expiry_reply(
    node: NodeContext, began_ms: float, reply: Callable[[ExpiryResult | Failure], None], result: ExpiryResult | Failure
) -> None:
    """Mark a change of a TTL if this node has acknowledged any write alone since it began."""
    is_alone = node.lone_copies.last_reply_ms >= began_ms
    reply(replace(result, is_alone=True) if is_alone and isinstance(result, ExpiryResult) else result)
