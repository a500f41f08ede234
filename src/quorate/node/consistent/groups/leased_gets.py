"""Serves a get from the leader's own decided record, once the leader has proof that it still leads.

The proof is a round that begins after the get has arrived, as with Raft's *read index*. All gets and writes of one
iteration of the event loop share that round. With `read_lease=true`, a lease spares it
(`values.consensus.read_leases`).

A get that needs more, such as a load or the removal of an expired value, goes to the `executor`. So does one that a
follower has forwarded, because its reply can travel in the `Accept` (`rounds`).
"""

from typing import Final

from quorate.base.errors import StorageError
from quorate.base.keyspace import key_hash
from quorate.dynamo.quorum.jobs import Get
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.key_writes import latest_record, needs_no_write
from quorate.node.consistent.groups.rounds import Read
from quorate.node.consistent.groups.service import Groups
from quorate.values.expiry.key_epochs import has_expired
from quorate.values.plain.results import get_result

_FREQUENT_GETS_MIN: Final = 64
"""Without a lease, a leader is the cheaper way only for gets that share rounds: at least this many in `LEASE_MS`."""


class LeaderGets:
    """Handles the gets that name no `r`, on a voter of their keys."""

    def __init__(self, node: NodeContext, groups: Groups) -> None:
        self._node = node
        self._groups = groups

    def serve(self, get: Get) -> bool:
        """Reply to `get`, now or after the next round. Returns False if it needs more than that."""
        node = self._node
        groups = self._groups
        key = get.key
        group = groups.group_of(groups.voters_of(get.placement))
        leader = group.leader
        if leader is None or not leader.first or key in node.queues.waiting or not groups.takes_part():
            return False
        has_lease = get.bucket.properties.read_lease is True and leader.has_lease()
        if not has_lease and (get.is_routed or leader.hands_over_keys):
            return False
        clock = node.ports.clock
        began_ms = clock.monotonic_ms()
        try:
            held = latest_record(node.storage.consensus_records, leader.tail, leader, key)
        except StorageError:
            return False
        if not (leader.is_decided(key, held) and needs_no_write(held)) or groups.executor.must_load(leader, key, held):
            return False
        now_ms = clock.wall_ms()
        if held.record is not None and has_expired(held.record, now_ms):
            return False
        read = Read(get, get_result(held.record, key_hash(key), now_ms, False), began_ms)
        group.count_get(began_ms)
        if has_lease:
            node.ports.count("leased_reads")
            read.answer(node.load, clock.monotonic_ms())
        elif leader.hold_read(read):
            groups.schedule_group_check()
        return True

    def should_lead(self, get: Get) -> bool:
        """True if this node should run `get` as the leader, so that `serve` can take later ones. That pays only if more
        gets follow soon.

        A get does not replace a failed leader, because a majority can answer it sooner than that leader's lease ends.
        """
        node = self._node
        groups = self._groups
        group = groups.group_of(groups.voters_of(get.placement))
        now_ms = node.ports.clock.monotonic_ms()
        gets_min = 2 if get.bucket.properties.read_lease is True else _FREQUENT_GETS_MIN
        if group.count_get(now_ms) < gets_min or node.view.ring.transition is not None:
            return False
        if group.leader is not None:
            return group.leader.has_room
        is_bound = now_ms < node.storage.tails.grants.binds_until_ms(group.tail.voters, ())
        return not is_bound and groups.leads(get.placement, get.key, False)
