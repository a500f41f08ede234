"""Reads a `conflicts=none` key from one copy in this node's region, without its leader or a majority.

The value may be old, but it was committed: storage holds only decided records (`node.consistent.groups`), and an open
transaction keeps its write beside the value. Keys arrive separately, so a reader may see only part of a transaction.

A copy answers even while its node has no vote, as after a reboot during a cut. While it bootstraps, it is its own
node's last resort, and cannot report "not found". If no copy answers, the get goes to the deciding region.
"""

from collections.abc import Callable
from typing import Any, Final

from quorate.base.admission.limit import CLIENT, Limit
from quorate.base.keyspace import key_hash
from quorate.base.limits import PEER_SILENCE_TIMEOUT_MS
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.quorum.jobs import Get
from quorate.dynamo.quorum.replica import Replica
from quorate.dynamo.requests import GetReply, GetRequest
from quorate.dynamo.versions.record import Record
from quorate.node.common.buckets.live_buckets import LiveBuckets
from quorate.node.common.context import NodeContext
from quorate.node.consistent.messages import LocalRead
from quorate.values.plain.results import get_result

WaitForDisk = Callable[[GetRequest, GetReply, Callable[[Any, Any], None]], bool]
"""`ColdRequests.parks_local_read`."""


class LocalReads:
    """Implements `interface.local_reads.LocalReader`."""

    def __init__(self, node: NodeContext, live_buckets: LiveBuckets, waits_for_disk: WaitForDisk) -> None:
        self._node = node
        self._live_buckets = live_buckets
        self._waits_for_disk = waits_for_disk
        self._started_ms = node.ports.clock.monotonic_ms()
        # The paper's replica answers from storage alone. Ours would first wait for the group's log.
        node.peers.dispatch.register({LocalRead: Replica(node.parts).on_read})

    def covers(self, bucket: bytes) -> bool:
        return self._node.local_copies.covers(bucket)

    def is_cut_off(self, bucket: bytes) -> bool:
        node = self._node
        is_starting = node.ports.clock.monotonic_ms() - self._started_ms < PEER_SILENCE_TIMEOUT_MS
        if is_starting or node.pressure.is_reconnecting():
            return False  # Missing connections are this node's own fault.
        return not all(map(self._reaches_most_hosts, node.local_copies.voters_of(bucket)))

    def _reaches_most_hosts(self, members: frozenset[int]) -> bool:
        node = self._node
        hosts = node.view.hosts
        reached = {hosts.get(one) for one in members if one == node.ports.number or not node.pressure.is_quiet(one)}
        return 2 * len(reached) > len({hosts.get(one) for one in members})

    def is_enabled(self, bucket: bytes) -> bool:
        return self._node.view.has_regions and self._node.local_copies.is_enabled(bucket)

    def get(self, request: GetRequest, reply: GetReply) -> None:
        node = self._node
        if not node.local_copies.covers(request.bucket) or node.view.is_loading(request.bucket):
            node.get(request, reply)
        elif not (node.storage.cold_reads.is_on and self._waits_for_disk(request, reply, self.get)):
            traffic = node.load.traffic
            traffic.countdown -= 1
            if traffic.countdown <= 0:
                traffic.sample(request.bucket, request.key, False)
            self._start(request, reply, Limit(node.ports.clock))

    def _start(self, request: GetRequest, reply: GetReply, limit: Limit) -> None:
        node = self._node
        bucket = node.local_copies.view_of(node.view.bucket(request.bucket))
        if bucket is None or node.coordinator.refusal("r", 1, 1) is not None:
            node.get(request, reply, limit)
            return
        get = Get(bucket, self._live_buckets.direct_get_to_live_epoch(request), reply, limit)
        get.timeout_ms = limit.start(node.parts.time_limits.limit_ms(request.timeout_ms))
        LocalGet(node, self._start, get).start(reply)


class LocalGet(GetOperation):
    """The paper's get with r=1, among the copies in this region."""

    def __init__(self, node: NodeContext, restart: Callable[[GetRequest, GetReply, Limit], None], get: Get) -> None:
        super().__init__(node.parts, restart, get.bucket, get.placement, get.key, 1, get.timeout_ms)
        self._node: Final = node
        self._request: Final = get.request
        self.may_extend = not get.request.timeout_ms

    def _read_local_record(self) -> int:
        if self.placement.coordinates:
            return super()._read_local_record()
        return self.tally.on_failed(self.parts.ports.number)

    def _on_own_record(self, own: int, digest: int, body: bytes) -> int:
        if body and self.parts.bootstrap.may_lack_writes(self.key) and not self._is_held_back():
            return self.tally.on_incomplete(own, digest, body)
        return super()._on_own_record(own, digest, body)

    def _send_read(self, member: int, full: bool) -> None:
        if member == self.parts.ports.number:
            self._apply_verdict(self._read_local_record())
            return
        self.outcomes.note_asked_late(member)
        message = LocalRead(self.id, max(1, int(self._remaining_ms())), self.version, self.key, True)
        if not self.parts.peers.send(member, message):
            self._apply_verdict(self.tally.on_failed(member))

    def _conclude(self, record: Record | None) -> int:
        if record is not None and len(record.siblings) > 1:
            record = self.parts.storage.values.resolved(record)
        return self._answer(get_result(record, key_hash(self.key), self.parts.ports.clock.wall_ms()))

    def _fail(self) -> None:
        left_ms = int(self._remaining_ms())
        if left_ms < 1:
            super()._fail()
            return
        self._abandon()
        self._node.get(self._request, self.reply, Limit(self.parts.ports.clock, CLIENT, left_ms))

    def _repair(self, behind: list[int]) -> None:
        """Repair nothing: the first answer need not be the latest."""
