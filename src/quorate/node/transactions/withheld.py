"""The registers that a node withholds once the operator has given it up, by `force` or with `--stopped`.

They may hold transactions that the cluster has lost. Handed over key by key, they could apply half of one: other lost
nodes have the remaining keys, or the cluster has overwritten these. So the node neither shows nor removes any register
of a bucket that may have had transactions, unless it runs with `--accept-partial-transactions`.
"""

from __future__ import annotations

from quorate.base.keyspace import bucket_name, split_storage_key
from quorate.base.node_ports import Ports
from quorate.dynamo.ring.transition import LONG_AGO_MS, Stage
from quorate.dynamo.ring.view import ClusterView
from quorate.node.transactions.partial_transactions import BUCKETS_NAMED_MAX
from quorate.node.transactions.traced_buckets import TracedBuckets


class Withheld:
    """Of one node."""

    def __init__(self, ports: Ports, view: ClusterView, traced: TracedBuckets) -> None:
        self._ports = ports
        self._view = view
        self._traced = traced
        self._leaves_in_order = False
        self.given_up = False
        """False in a healthy node: that is all that the hot path looks at."""
        self.buckets: set[bytes] = set()
        """The first names of those in which a node that has left has found records to withhold."""
        self.on_ring()

    def on_ring(self) -> None:
        ring, me = self._view.ring, self._ports.number
        if self._view.is_member:
            plan, given_up = ring.transition, me in ring.stopped
            self._leaves_in_order = plan is not None and plan.stage == Stage.READ_NEW and me in plan.leaving
            self._leaves_in_order &= not given_up
        else:  # A region that leaves in good order owes its last writes too.
            owes = any(gone.number == me and gone.owes_since_ms > LONG_AGO_MS for gone in ring.departed)
            given_up = owes and not self._leaves_in_order
        self.given_up = given_up and not self._ports.options.accept_partial_transactions

    def holds(self, key: bytes) -> bool:
        """Is the record or hint under this storage key withheld?"""
        if not self.given_up:
            return False
        bucket = split_storage_key(key)[1]
        return self._view.bucket(bucket).serialised and self._traced.may_have(bucket)

    def note(self, key: bytes) -> None:
        """A withheld record stays under this storage key."""
        if not self._view.is_member and len(self.buckets) < BUCKETS_NAMED_MAX:
            self.buckets.add(bucket_name(split_storage_key(key)[1]))

    def may_hold_any(self) -> bool:
        return self.given_up and self._view.has_registers and self._traced.may_have_any()
