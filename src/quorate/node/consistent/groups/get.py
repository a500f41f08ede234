"""A get of a `conflicts=none` key, which needs no leader if a majority stores the same decided value."""

from collections.abc import Callable

from quorate.base.admission.limit import CLIENT, Limit
from quorate.base.keyspace import key_hash, split_storage_key
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.quorum.get_tally import DONE
from quorate.dynamo.quorum.jobs import Get
from quorate.dynamo.quorum.messages import ReadReply
from quorate.dynamo.quorum.request_outcomes import outcome_of
from quorate.dynamo.requests import GetRequest
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.record import Record
from quorate.node.common.context import NodeContext
from quorate.values.consensus.read_leases import r_without_lease
from quorate.values.consensus.records import is_being_written
from quorate.values.expiry.key_epochs import holds_values
from quorate.values.plain.results import get_result


class ConsensusGet(GetOperation):
    """Replies if a majority of the replicas has the same decided value, and otherwise passes the get to the leader."""

    def __init__(
        self,
        node: NodeContext,
        read_at_leader: Callable[[Get], None],
        bucket: BucketView,
        placement: Placement,
        key: bytes,
        r: int,
        timeout_ms: int,
    ) -> None:
        super().__init__(node.parts, node.coordinator.restart_get, bucket, placement, key, r, timeout_ms)
        self.node = node
        self.is_internal = False
        self._read_at_leader = read_at_leader

    def _is_usable(self, member: int, message: ReadReply) -> bool:
        merges = self.node.storage.page_merges
        return super()._is_usable(member, message) and not merges.defers(member, message, 0.0, self.key, message.body)

    def _on_own_record(self, own: int, digest: int, body: bytes) -> int:
        storage = self.node.storage
        if (
            self.key in storage.consensus_records.syncing
            or self.node.abstention.covers(self.key)
            or storage.tails.has_key(self.key)
        ):
            return self.tally.on_failed(own)
        return self.tally.on_answer(own, digest, body)

    def _on_slow(self, waited_ms: float, hedge_ms: float, retry_ms: float) -> None:
        """Hand the get to the leader if one replica has failed to answer and the remaining ones are late."""
        lacks_vote = len(self.tally.answers) + len(self.tally.awaited) < len(self.placement.read_replicas)
        silent = self.node.peers.detector.silent
        are_late = waited_ms >= retry_ms or all(member in silent for member in self.tally.awaited)
        if lacks_vote and are_late and not self.answered and not self.tally.unasked:
            self._ask_leader()
        else:
            super()._on_slow(waited_ms, hedge_ms, retry_ms)

    def _fetch(self) -> None:
        self._ask_leader()

    def _fail(self) -> None:
        if self._remaining_ms() >= 1:
            self._ask_leader()
        else:
            super()._fail()

    def _finish(self) -> int:
        if len(self.tally.digests) > 1 and self.tally.behind(next(iter(self.tally.answers.values()))):
            return self._ask_leader()
        return super()._finish()

    def _conclude(self, record: Record | None) -> int:
        if is_being_written(self.merged):
            return self._ask_leader()  # The leader finds out whether the key's open transaction has committed.
        if record is not None and len(record.siblings) > 1:
            record = self.node.storage.values.resolved(record)
        # Omit `Context.shown`, because clients compare these contexts for equality.
        result = get_result(record, key_hash(self.key), self.node.ports.clock.wall_ms(), False)
        if not result.siblings and result.collection is None and record is not None and holds_values(record):
            return self._ask_leader()  # Removing an expired value is a write, so the leader must do it.
        step = self._answer(result)
        if self.is_internal and self.answered:
            self.node.load.measures.internal_gets[outcome_of(result)] += 1
        return step

    def _ask_leader(self) -> int:
        left_ms = max(1, int(self._remaining_ms()))
        limit = Limit(self.node.ports.clock, CLIENT, left_ms)
        self._abandon()
        _, name, own_key = split_storage_key(self.key)
        bucket = self.node.view.bucket(name)
        request = GetRequest(
            name, own_key, r_without_lease(bucket.properties), self._limit_to_ask_for(), self.is_internal
        )
        get = Get(bucket, request, self.reply, limit)
        get.timeout_ms = left_ms
        self._read_at_leader(get)
        return DONE
