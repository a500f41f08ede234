"""Decides which `conflicts=none` keys a node must not hand over (*withholds*) after the operator has removed the node
as lost, with `force` or `--stopped`.

These keys may hold transactions that the cluster has lost. Handing them over key by key could apply half of one, if
other lost nodes have the remaining keys or the cluster has overwritten them. So the node neither serves nor removes any
key of a bucket that may have had transactions, unless it runs with `--accept-partial-transactions`.
"""

from quorate.base.keyspace import bucket_name, bucket_of_storage_key
from quorate.base.node_ports import Ports
from quorate.dynamo.ring.transition import Stage
from quorate.interface.partial_transactions import BUCKETS_NAMED_MAX
from quorate.metadata.placement.stages import LONG_AGO_MS
from quorate.metadata.view import NodeView
from quorate.replica.consensus.traced_buckets import TracedBuckets


class WithheldRecords:
    """Decides which records this node must not hand over after the operator has removed it as lost."""

    def __init__(self, ports: Ports, view: NodeView, traced: TracedBuckets) -> None:
        self._ports = ports
        self._view = view
        self._traced_buckets = traced
        self._is_leaving_in_order = False
        self.given_up = False
        """True if the operator has removed this node as lost. Hot paths check only this flag."""
        self.buckets: set[bytes] = set()
        """The buckets in which this node has found records to withhold since it left; at most `BUCKETS_NAMED_MAX`."""
        self.on_ring()

    def on_ring(self) -> None:
        ring, me = self._view.ring, self._ports.number
        if self._view.is_member:
            plan, given_up = ring.transition, me in ring.stopped
            self._is_leaving_in_order = plan is not None and plan.stage == Stage.READ_NEW and me in plan.leaving
            self._is_leaving_in_order &= not given_up
        else:  # `owes_since_ms` is set for a node removed as lost, but also if its whole region left normally.
            owes = any(gone.number == me and gone.owes_since_ms > LONG_AGO_MS for gone in ring.departed)
            given_up = owes and not self._is_leaving_in_order
        self.given_up = given_up and not self._ports.options.accept_partial_transactions

    def holds(self, key: bytes) -> bool:
        """True if this node must not hand over its record of `key`."""
        if not self.given_up:
            return False
        bucket = bucket_of_storage_key(key)
        return self._view.bucket(bucket).uses_consensus and self._traced_buckets.may_have_traces(bucket)

    def note(self, key: bytes) -> None:
        """Note the bucket of a withheld record, to report it to the operator."""
        if not self._view.is_member and len(self.buckets) < BUCKETS_NAMED_MAX:
            self.buckets.add(bucket_name(bucket_of_storage_key(key)))

    def may_withhold_any(self) -> bool:
        return self.given_up and self._view.has_consensus_buckets and self._traced_buckets.may_have_any_traces()
