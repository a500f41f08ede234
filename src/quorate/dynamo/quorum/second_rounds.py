"""Between the two rounds of a put (`dynamo.quorum.second_round`): joins what the replicas have reported, and fetches
the trees that become its marks (`node.pages.conflicts`).

The put is stored by then, so each failure is "unknown".
"""

from __future__ import annotations

from collections.abc import Callable
from functools import reduce
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from quorate.base.errors import PeerError
from quorate.base.failure import Failure
from quorate.dynamo.quorum.messages import Conflict
from quorate.dynamo.quorum.requests import PutResult
from quorate.dynamo.versions.record import Context, Record, decode_record, encode_record, record_of_peer
from quorate.node.pages.conflicts import reset_of
from quorate.node.pages.layout import roots_of
from quorate.node.versions.contexts import join_contexts
from quorate.storage.element_types import Paged

if TYPE_CHECKING:
    from quorate.node.router import Router

_TOO_LATE: Final = "the write is stored, and there was no time left to replace what was there"
_NOT_FETCHED: Final = "the write is stored, and the collection that it replaces could not be fetched from the replicas"


def prefetch(coordinator: Router, key: bytes, member: int, message: Conflict) -> None:
    """Begin to fetch the trees in `message`. Its sender may be a fallback, which `begin` would not ask.

    Raises `PeerError`.
    """
    copy = record_of_peer(message.held)
    if not copy.elements or not all(isinstance(element.value, Paged) for element in copy.elements):
        raise PeerError("a peer contested a put with a record that has more than trees")
    coordinator.storage.pages.fetch(key, roots_of(copy.elements), member, lambda fetched: None)


def joined(sent: Record, reports: list[Context]) -> Context:
    """All `reports` as one. The put's own id forbids its second round, so other ids must not push it out."""
    told, operation = reduce(join_contexts, reports), sent.siblings[0].operation
    if operation not in told.ended and any(operation in report.ended for report in reports):
        return replace(told, ended=(operation, *told.ended))
    return told


def begin(
    coordinator: Router,
    key: bytes,
    body: bytes,
    contested: list[Conflict],
    w: int,
    left_ms: int,
    strict: bool,
    reply: Callable[[PutResult | Failure], None],
) -> None:
    """Begin the second round of the put that has sent `body`, as soon as this node has the pages for it."""
    told, clock = joined(decode_record(body), [message.others for message in contested]), coordinator.ports.clock
    copies = [decode_record(message.held) for message in contested if message.held]
    ends_ms, waiting = clock.monotonic_ms() + left_ms, [reply]

    def fail(text: str) -> None:
        if waiting:
            waiting.pop()(coordinator.load.put_failed(Failure("unknown", text)))

    def go_on(reset: Record | None, rest_ms: int) -> None:
        if rest_ms <= 0:
            fail(_TOO_LATE)
        elif waiting:
            coordinator.begin_second_round(key, body, told, w, rest_ms, strict, waiting.pop(), reset)

    if not copies or left_ms <= 0:
        go_on(None, left_ms)
        return
    reset = reset_of(decode_record(body), told, copies)
    coordinator.ports.scheduler.call_later(left_ms, lambda: fail(_TOO_LATE))
    coordinator.storage.pages.fetched(0, key, encode_record(reset)).start(
        lambda fetched: go_on(reset, int(ends_ms - clock.monotonic_ms())) if fetched else fail(_NOT_FETCHED)
    )
