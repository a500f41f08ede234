"""Serves a get from the leader's own record while it has a lease (`values.registers.read_leases`).

A get that needs more, such as a load or the removal of an expired value, goes to the `executor`. So does a get that
finds no lease, because its round takes one.
"""

from __future__ import annotations

from quorate.base.errors import StorageError
from quorate.base.keyspace import key_hash
from quorate.dynamo.quorum.jobs import Get
from quorate.dynamo.quorum.request_outcomes import outcome_of
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.key_writes import latest_record, needs_no_write
from quorate.node.consistent.groups.service import Groups
from quorate.values.expiry.key_epochs import has_expired
from quorate.values.plain.results import got
from quorate.values.registers.read_leases import LEASE_MS


class LeasedGets:
    """Handles the gets that may use a lease, on a voter of their keys."""

    def __init__(self, node: NodeContext, groups: Groups) -> None:
        self._node = node
        self._groups = groups

    def serve(self, get: Get) -> bool:
        """Reply to `get` and return True, if that needs no wait."""
        node = self._node
        groups = self._groups
        key = get.key
        group = groups.group_of(groups.voters_of(get.placement))
        leader = group.leader
        if leader is None or key in node.queues.waiting or not (leader.has_lease() and groups.takes_part()):
            return False
        clock = node.ports.clock
        began_ms = clock.monotonic_ms()
        try:
            held = latest_record(node.storage.registers, leader.tail, leader, key)
        except StorageError:
            return False
        if not (leader.is_decided(key, held) and needs_no_write(held)) or groups.executor.must_load(leader, key, held):
            return False
        now_ms = clock.wall_ms()
        if held.register is not None and has_expired(held.register, now_ms):
            return False
        result = got(held.register, key_hash(key), now_ms, False)
        group.read_ms = began_ms
        node.ports.count("leased_reads")
        node.load.measures.gets[outcome_of(result)] += 1
        if get.request.is_internal:
            node.load.measures.internal_gets[outcome_of(result)] += 1
        node.load.measures.get_latency.record(clock.monotonic_ms() - began_ms)
        get.reply(result)
        return True

    def should_lead(self, get: Get) -> bool:
        """True if this node should run `get` as the leader, to take a lease. That pays only if more gets follow soon.

        A get does not replace a failed leader, because a majority can answer it sooner than that leader's lease ends.
        """
        node = self._node
        groups = self._groups
        group = groups.group_of(groups.voters_of(get.placement))
        now_ms = node.ports.clock.monotonic_ms()
        is_frequent = now_ms - group.read_ms < LEASE_MS
        group.read_ms = now_ms
        if not is_frequent or node.view.ring.transition is not None:
            return False
        if group.leader is not None:
            return group.leader.has_room
        is_bound = now_ms < node.storage.tails.grants.binds_until_ms(group.tail.voters, ())
        return not is_bound and groups.leads(get.placement, get.key, False)
