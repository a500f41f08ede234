"""Runs a put's *second round*: another write, which replaces versions its coordinator had missed
(`values.plain.second_round`).

The first round has already stored the put, so any failure of the second is reported as an unknown outcome.
"""

from functools import partial, reduce
from typing import Final

from msgspec.structs import replace

from quorate.base.admission.limit import Limit
from quorate.base.errors import PeerError
from quorate.base.failure import NOW_CONFLICTS_NONE_ERROR, Code, Failure
from quorate.base.feature_level import LEVEL_0_18
from quorate.base.keyspace import split_storage_key
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.quorum.messages import Conflict
from quorate.dynamo.quorum.routing import OUTDATED_DATA_ERROR
from quorate.dynamo.requests import PutReply, PutResult
from quorate.dynamo.ring.view import BucketView
from quorate.dynamo.versions.record import Context, Record, decode_record, encode_record, record_of_peer
from quorate.net.waits import within
from quorate.node.available.plain.put import ExtendedPut, SecondRound
from quorate.node.available.witnesses import Witnesses
from quorate.node.common.buckets.live_buckets import BUCKET_REPLACED
from quorate.node.common.context import NodeContext
from quorate.replica.new_versions import FirstRound
from quorate.storage.element_types import Paged
from quorate.values.collections.conflicts import make_follow_up_record
from quorate.values.pages.layout import roots_of
from quorate.values.requests import PutRequest
from quorate.values.versions.contexts import join_contexts

_TIMED_OUT_TEXT: Final = "the write is stored, but timed out before it replaced the older values; read the key"
_NOT_FETCHED_TEXT: Final = (
    "the write is stored, but the collection that it replaces could not be fetched from the replicas; read the key"
)


class PlainPut(Put[PutRequest]):
    """A put or delete of a whole value in an always-writable bucket."""

    def __init__(
        self, bucket: BucketView, request: PutRequest, reply: PutReply, limit: Limit, has_caught_up: bool
    ) -> None:
        super().__init__(bucket, request, reply, limit, len(request.value))
        self.has_caught_up = has_caught_up
        """True if the coordinator has already read the other replicas for this put."""
        self.first_round: FirstRound | None = None
        """The outcome of the first round, if this put is the second."""
        self.witnesses: Witnesses | None = None


class ReplacingRound(SecondRound):
    """The second round of a whole value. It has no state, so all puts share `REPLACING_ROUND`."""

    def awaits_pages(self, put: ExtendedPut, member: int, report: Conflict) -> bool:
        """Start fetching the large collection that a replica has reported. Returns False, so that the replica's reply
        counts immediately. Otherwise the put could time out on this replica and use a fallback."""
        copy = record_of_peer(report.held)
        if not copy.elements or not all(isinstance(element.value, Paged) for element in copy.elements):
            raise PeerError("a peer sent an invalid conflict report for a large collection")
        put.node.storage.pages.source().fetch(put.key, roots_of(copy.elements), member, lambda fetched: None)
        return False

    def begin(self, put: ExtendedPut, body: bytes) -> None:
        put.node.pressure.when_decided(put.limits, partial(self._prepare, put, body))

    def _prepare(self, put: ExtendedPut, body: bytes, is_allowed: bool) -> None:
        """Begin the second round once this node has the pages of the large collections that the put replaces."""
        node = put.node
        sent = decode_record(body)
        reported = merge_conflict_reports(sent, [message.others for message in put.conflicts])
        copies = [decode_record(message.held) for message in put.conflicts if message.held]

        def fail(text: str) -> None:
            put.reply(node.load.count_failed_put(Failure("unknown", text)))

        def go_on(reset: Record | None) -> None:
            first = FirstRound(body, reported, reset)
            begin_second_round(node, put.key, first, put.tally.needed, limit, put.plan.strict, put.reply)

        if not (is_allowed and put.limits):
            fail(_TIMED_OUT_TEXT)
            return
        limit = put.limits[0]
        if not copies:
            go_on(None)
            return
        reset = make_follow_up_record(sent, reported, copies)
        fetching = node.storage.page_merges.fetched(0, put.key, encode_record(reset))
        within(node.ports, fetching, max(1, limit.left_ms()), late=False).start(
            lambda fetched: go_on(reset) if fetched else fail(_NOT_FETCHED_TEXT)
        )


REPLACING_ROUND: Final = ReplacingRound()


def merge_conflict_reports(sent: Record, reports: list[Context]) -> Context:
    """Merge the replicas' reports of versions that the put has missed. The merged list of replaced writes (`ended`) has
    a size limit, but always keeps this put's own id, because that id cancels the second round.
    """
    reported = reduce(join_contexts, reports)
    operation = sent.siblings[0].operation
    if operation not in reported.ended and any(operation in report.ended for report in reports):
        return replace(reported, ended=(operation, *reported.ended))
    return reported


def _rival_code(node: NodeContext) -> Code:
    return Code.RIVAL_DELETE if node.view.metadata.level >= LEVEL_0_18 else Code.TAKEN_BY_ANOTHER


def begin_second_round(
    node: NodeContext,
    key: bytes,
    first: FirstRound,
    w: int,
    limit: Limit,
    strict: bool,
    reply: PutReply,
) -> None:
    def or_unknown(result: PutResult | Failure) -> None:
        if isinstance(result, Failure) and result.kind != "unknown":
            unknown = result.after("the write is stored, but may not have replaced the older values")
            result = replace(unknown, code=_rival_code(node)) if result.code is Code.RIVAL_DELETE else unknown
        reply(result)

    partition, name, own_key = split_storage_key(key)
    bucket = node.view.bucket(name)
    obstacle: Failure | None = None
    if partition in node.bootstrap.held_back:
        obstacle = Failure("unavailable", OUTDATED_DATA_ERROR)
    elif bucket.uses_consensus:
        obstacle = Failure("unavailable", NOW_CONFLICTS_NONE_ERROR)
    elif node.view.is_retired(key):
        obstacle = BUCKET_REPLACED
    elif not limit.may_write(node.pressure):
        obstacle = limit.failure()
    if obstacle is not None:
        or_unknown(node.load.count_failed_put(obstacle))
        return
    node.ports.count("puts_in_two_rounds")
    if node.on_second_round is not None:
        node.on_second_round(key, first.body, first.told)
    request = PutRequest(name, own_key, strict=strict)
    put = PlainPut(bucket, request, or_unknown, limit, False)
    put.timeout_ms = max(1, limit.left_ms())
    put.w = w
    put.first_round = first
    node.coordinator.coordinate_put(put)
