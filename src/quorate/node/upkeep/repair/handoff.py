"""Extends hinted handoff (`dynamo.handoff`) for regions, nodes that leave, and buckets that are deleted or
change `conflicts`."""

from collections.abc import Callable

from quorate.dynamo.handoff import HINTS_PER_STEP_MAX, PASS_INTERVAL_MS, Delivery, Handoff
from quorate.dynamo.store.hint import Hint, split_hint_key
from quorate.net.messages import PeerMessage
from quorate.node.common.context import NodeContext
from quorate.node.common.regions.messages import FarWrite
from quorate.values.consensus.records import trace_in


class NodeHandoff(Handoff):
    """Decides for each hint whether to delay it, drop it, or send it to members other than its intended replica."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node.parts)
        self._node = node
        self.on_long_delivery: list[Callable[[int], None]] = []
        """Called now and then while a delivery that has taken over a second makes progress."""

    def _send(self, delivery: Delivery, stored_key: bytes, stored: bytes, hint: Hint) -> None:
        key, storage = split_hint_key(stored_key)[1], self._node.storage
        # Keep the hint: its bucket was replaced, and its writes may need copying to the new one
        # (`node.upkeep.buckets.late_writes`).
        if storage.lone_spans.holds(key):
            self._on_outcome(delivery, stored_key, stored, gone=False)
        elif self._view.discards(key):
            self._on_outcome(delivery, stored_key, stored, gone=True)
        elif self._withholds(key, hint) and not self._view.is_member:
            storage.withheld.note(key)
            # This key may hold part of a transaction, and must not be sent. Store the hint as a local record.
            self._merge_locally(delivery, stored_key, stored, hint)
        else:
            super()._send(delivery, stored_key, stored, hint)

    def _delivered(self, delivery: Delivery, stored_key: bytes, stored: bytes) -> None:
        if self._node.storage.on_merged is not None:
            self._node.storage.on_merged(split_hint_key(stored_key)[1])
        is_long = self._ports.clock.monotonic_ms() - delivery.began_ms > PASS_INTERVAL_MS
        if is_long and not delivery.redirected and delivery.delivered_count % HINTS_PER_STEP_MAX == 0:
            for listener in self.on_long_delivery:
                listener(delivery.replica)
        super()._delivered(delivery, stored_key, stored)

    def _withholds(self, key: bytes, hint: Hint) -> bool:
        """True if `key` must not be sent to other nodes, because it may hold only part of a transaction
        (`replica.consensus.withheld`)."""
        storage = self._node.storage
        if storage.withheld.given_up and (trace := trace_in(hint.body)):
            storage.consensus_records.traced.note(key, trace)
        return storage.withheld.holds(key)

    def _targets(self, delivery: Delivery, key: bytes) -> list[int]:
        """The members that should receive the hint for `key`. Empty if it must not be sent now."""
        view, replica, placement = self._node.view, delivery.replica, self._view.placement_of(key)
        if key[0] << 8 | key[1] in self._node.bootstrap.held_back or self._node.storage.withheld.holds(key):
            return []
        if view.is_member and view.bucket_of(key).converting:
            # Send nothing: while `conflicts` is changing, `node.upkeep.buckets.conversion` delivers the hint to all
            # replicas.
            return []
        if not view.is_member and not (replica in placement.all_replicas and self._peers.usable(replica)):
            # Send to the reachable replicas. This node has left the cluster, and its peers will soon refuse it, so it
            # cannot wait for the intended replica.
            return [member for member in placement.write_replicas if self._peers.usable(member)]
        if replica not in placement.all_replicas:
            far = [self._peers.first_usable(region) or region[0] for region in placement.far]
            return [*placement.write_replicas, *far]
        for region in placement.far:
            if delivery.redirected and replica in region:
                return [member for member in region if member != replica]
        return super()._targets(delivery, key)

    def _message(self, number: int, member: int, key: bytes, hint: Hint, timeout_ms: int) -> PeerMessage:
        """The message that delivers a hint to `member`. A replica in another region gets a `FarWrite`, which it
        forwards to the other replicas there."""
        placement = self._view.placement_of(key)
        if member in placement.write_replicas or (
            self._ports.number in placement.copies and member in placement.copies
        ):
            return super()._message(number, member, key, hint, timeout_ms)
        return FarWrite(number, timeout_ms, self._view.version, key, hint.body, self._view.bucket_of(key).flags)
