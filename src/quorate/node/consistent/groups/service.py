"""Manages a node's replica groups: passes each request to its group's leader, and routes the groups' messages.

Leaders are chosen on demand, so an idle group costs nothing. A voter follows the leader of the highest term that it
knows. It takes over only if that leader has failed, and a request or a reader is waiting (`election`).
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from quorate.base.admission.limit import FORMER_LEADER
from quorate.base.errors import PeerError, StorageError
from quorate.base.failure import INTERNAL_ERROR, NOW_ALWAYS_WRITABLE_ERROR, Code
from quorate.dynamo.requests import GetRequest
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.view import Placement
from quorate.node.common.buckets.live_buckets import BUCKET_REPLACED, LiveBuckets
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.election import LEADER_SILENCE_MS, Election
from quorate.node.consistent.groups.executor import Executor, Job, fail, no_majority_text
from quorate.node.consistent.groups.follower import Follower, check_term
from quorate.node.consistent.groups.group import Group
from quorate.node.consistent.groups.handover import copy_targets, former_groups, former_voters
from quorate.node.consistent.groups.key_writes import latest_record
from quorate.node.consistent.groups.leader import Leader
from quorate.node.consistent.groups.loads import Loads
from quorate.node.consistent.groups.pause import LeaderPause
from quorate.node.consistent.lock_table import LockTable
from quorate.replica.consensus.messages import (
    Accept,
    Accepted,
    Drained,
    EditedAccept,
    GroupMessage,
    Hurry,
    LeaderSynced,
    Prepare,
    Promise,
)
from quorate.replica.consensus.record_edits import restore_records
from quorate.replica.consensus.record_store import Held
from quorate.replica.consensus.tail import Tail
from quorate.values.consensus.record_types import NO_BALLOT

CHECK_INTERVAL_MS: Final = 50.0
_NEEDS_ALL_REPLICAS: Final = "conflicts is being changed, so every replica is needed, and cannot be reached: "


class Groups:
    """Holds this node's replica groups, and routes requests and messages to them."""

    def __init__(self, node: NodeContext, live_buckets: LiveBuckets, lock_table: LockTable) -> None:
        self._node = node
        self._view = node.view
        self._store = node.storage.tails
        self._live_buckets = live_buckets
        self._lock_table = lock_table
        self.loads = Loads(node)
        self.executor = Executor(node, live_buckets, lock_table, self.loads, self._serves_key, self.serve)
        self._follower = Follower(node)
        self.groups: dict[tuple[int, ...], Group] = {}
        self._voters_by_placement: dict[Placement, tuple[int, ...]] = {}
        self._ring_version = node.view.version
        self._drained_groups: set[tuple[int, ...]] = set()
        """The former groups that are known to have handed over all their log entries under this ring (`handover`)."""
        self._hurried_ms: dict[tuple[int, ...], float] = {}
        self.pause = LeaderPause(node, self.groups)
        self.preferred_leader: Callable[[tuple[int, ...]], int] = lambda voters: 0
        """Returns the voter that a group's clients are sent to, or 0 to prefer the group's first voter."""
        self._is_stopping = False
        self._last_terms: list[Leader] = []
        """The terms that this node led when it began to stop. Only these are handed over, or nodes that stop together
        would pass the lead back and forth."""
        self._task = node.ports.tasks.add("group-leaders", self._check_groups)
        self._store.on_awaited.append(self._on_awaited)
        self._store.on_gap.append(self.loads.forget)
        self._store.on_forgot.append(self.schedule_group_check)
        self._store.on_applied.append(self._send_to_regions)
        handlers: dict[type, Callable[[int, Any, Group, float], None]] = {
            Prepare: self._on_prepare,
            Promise: self._on_promise,
            Accept: self._on_accept,
            EditedAccept: self._on_edited_accept,
            Accepted: self._on_accepted,
            LeaderSynced: self._on_leader_synced,
            Hurry: self._on_hurry,
        }
        node.peers.dispatch.register({kind: partial(self._receive, one) for kind, one in handlers.items()})
        node.peers.dispatch.register({Drained: self._on_drained_message})
        self.schedule_group_check()

    # --- finding groups and leaders ---

    def voters_of(self, placement: Placement) -> tuple[int, ...]:
        if self._ring_version != self._view.version:
            self.on_ring()
        voters = self._voters_by_placement.get(placement)
        if voters is None:
            voters = self._voters_by_placement[placement] = tuple(sorted(placement.read_replicas))
        return voters

    def group_of(self, voters: tuple[int, ...]) -> Group:
        group = self.groups.get(voters)
        if group is None:
            tail = self._store.of(voters)
            group = Group(self._node, tail, self.executor, self._lock_table, self.serve, self._on_drained)
            self.groups[voters] = group
        return group

    def takes_part(self) -> bool:
        """True if this node can act as a voter: it serves, its disk works, and it has forgotten no vote cast under the
        current ring.
        """
        node = self._node
        return node.view.serves and not node.read_only_mode.broken and not node.abstention.covers_all()

    def can_vote(self) -> bool:
        """True if this node can act as a voter (`takes_part`), and has recovered every group's log that it may have
        lost.
        """
        return self.takes_part() and not self._forgotten_tails()

    def known_leader(self, voters: tuple[int, ...]) -> int:
        """The group's leader as far as this node knows, which may be itself. 0 if it is unknown or unreachable."""
        tail = self._store.tails.get(voters)
        if tail is None or tail.promised.ring_version <= self._store.forgot:
            return 0
        leader = tail.promised.proposer
        if leader in voters and (self._node.peers.usable(leader) or self.group_of(voters).election.leader_answers()):
            return leader
        return 0

    def answering_leader(self, placement: Placement) -> int:
        """The leader of a partition's group, if that is another voter and still answers; otherwise 0."""
        voters = self.voters_of(placement)
        leader = self.known_leader(voters)
        return leader if leader and self.group_of(voters).election.leader_answers() else 0

    def election_of(self, placement: Placement) -> Election:
        """Return the `Election` of the partition's group, in which this node must be a voter."""
        return self.group_of(self.voters_of(placement)).election

    def route(self, voters: tuple[int, ...]) -> list[int]:
        """The voters to which this node's own requests go, in order.

        If the leader is out of reach, another voter comes first, as only the link to the leader may have failed.
        """
        node, own = self._node, self._node.ports.number
        tail, leader = self._store.tails.get(voters), self.known_leader(voters)
        if leader == own and not node.peers.is_fit_to_lead(own) and self.group_of(voters).leader is None:
            leader = 0  # Another voter has probably taken over while this node was withdrawn.
        usable = [voter for voter in self._view.leaders.in_order(voters) if voter == leader or node.peers.usable(voter)]
        if not leader and tail is not None and tail.promised.proposer:
            usable.sort(key=lambda voter: voter == own)
        if demoted := node.peers.detector.demoted:
            usable.sort(key=lambda voter: voter in demoted)
        if leader:
            usable.sort(key=lambda voter: voter != leader)
        return usable if self.takes_part() else [voter for voter in usable if voter != own]

    def first_other_voter(self, voters: tuple[int, ...]) -> list[int]:
        """Return a list with the first voter in `route` other than this node. It is empty if there is none."""
        leader, own = self.known_leader(voters), self._node.ports.number
        return [leader] if leader and leader != own else [voter for voter in self.route(voters) if voter != own][:1]

    def leads(self, placement: Placement, key: bytes, is_routed: bool) -> bool:
        """True if this node should run a request of `key` itself. It takes over if necessary."""
        voters = self.voters_of(placement)
        if not placement.coordinates or not self.takes_part():
            return False
        group, own = self.group_of(voters), self._node.ports.number
        if group.leader is not None:
            return True
        leader = self.known_leader(voters)
        if leader and leader != own:
            return self._is_due_to_lead(group, key) and group.take_over()
        return is_routed or self.route(voters)[:1] == [own]

    def _is_due_to_lead(self, group: Group, key: bytes | None) -> bool:
        """True if this node is the group's preferred leader, and is ready to take the lead back and serve `key`."""
        node, voters = self._node, group.tail.voters
        preferred = self.preferred_leader(voters) or self._view.leaders.in_order(voters)[0]
        if preferred != node.ports.number or node.read_only_mode.no_growth_reason or self._is_stopping:
            return False
        is_healthy = group.election.may_take_back(group.term_ms)
        return is_healthy and (key is None or self.loads.is_complete(key, self._view.bucket_of(key).scheme))

    def take_over(self, placement: Placement) -> bool:
        """Begin to lead a partition's group. False if this node cannot vote there, or reaches no majority."""
        return placement.coordinates and self.takes_part() and self.group_of(self.voters_of(placement)).take_over()

    def hand_over(self) -> bool:
        """Ask other voters to lead this node's groups, because it is about to stop. Call this repeatedly until it
        returns True."""
        if not self._is_stopping:
            self._is_stopping = True
            self._last_terms = [group.leader for group in self.groups.values() if group.leader is not None]
        is_done = True
        for group in self.groups.values():
            if group.leader in self._last_terms and self._ask_successor(group):
                is_done = False
        return is_done

    def _ask_successor(self, group: Group) -> bool:
        """Ask another voter to take the lead of `group`. False if this node does not lead it, or no voter is fit."""
        successor = 0 if group.leader is None else group.leader.successor()
        if not successor or not (self._is_stopping or self._node.peers.is_fit_to_lead(successor)):
            return False
        self._node.peers.send(successor, Hurry(self._ring_version, group.tail.voters, group.tail.promised))
        return True

    def latest(self, placement: Placement, key: bytes) -> Held:
        """This voter's latest record of a key, which may be outdated or undecided. Raises `StorageError`."""
        records, group = self._node.storage.consensus_records, self.groups.get(self.voters_of(placement))
        return records.held(key) if group is None else latest_record(records, group.tail, group.leader, key)

    def leader_of(self, placement: Placement) -> int:
        """The replica that probably runs the writes of a partition; 0 if none is usable."""
        return next(iter(self.route(self.voters_of(placement))), 0)

    def update_follower(self, key: bytes, member: int) -> None:
        """Bring `member` up to date, if this node leads the group of `key` and `member` is a follower."""
        group = self.groups.get(self.voters_of(self._view.placement_of(key)))
        if group is not None and group.leader is not None:
            group.leader.update(member)

    def report(self) -> dict[str, Any]:
        """The part of `status` that names the groups which this node leads."""
        led = sorted(voters for voters, group in self.groups.items() if group.leader is not None and group.leader.first)
        return {
            "leading": [" ".join(self._node.peers.names(list(voters))) for voters in led],
            "tail_bytes": sum([tail.size_bytes for tail in self._store.busy]),
        }

    # --- requests ---

    def serve(self, job: Job) -> None:
        """Run a job's requests, or pass them on. The key is released even after an unexpected exception, or later
        requests for it would wait forever."""
        load = self._node.load
        if job.is_paused:
            load.in_flight -= 1
            for one in job.requests:
                one.refuse_if_abandoned()
        job.is_paused = job.awaits_former_group = False
        try:
            is_done = self._serve_job(job)
        except Exception:
            fail(self._node, job.requests, "unknown", INTERNAL_ERROR)
            job.done(job.key)
            raise
        if is_done:
            job.done(job.key)
        else:
            job.is_paused = True
            load.in_flight += 1

    def _serve_job(self, job: Job) -> bool:
        """Return True if the job has ended, and False if it has paused."""
        node, view, key = self._node, self._view, job.key
        job.requests = [one for one in job.requests if not one.answered]
        bucket = view.bucket_of(key)
        placement = bucket.placement_of(key)
        voters = self.voters_of(placement)
        # A read-only leader fails writes but still serves reads, as the other disks may be full too.
        if why := node.read_only_mode.reason:
            writes = [one for one in job.requests if type(one.request) is not GetRequest]
            fail(node, writes, "unavailable", f"this node is read-only: {why}")
            job.requests = [one for one in job.requests if not one.answered]
        if not job.requests:
            return True
        if not bucket.uses_consensus:
            return self._refuse_job(job, NOW_ALWAYS_WRITABLE_ERROR)
        if view.has_bucket_epochs and self._live_buckets.ends(key, job.requests):
            return self._refuse_job(job, BUCKET_REPLACED.message, Code.BUCKET_REPLACED)
        group = self.group_of(voters) if placement.coordinates and self.takes_part() else None
        if group is None or (group.leader is None and self.known_leader(voters) not in (0, node.ports.number)):
            return self._forward_to_leader(job, placement)
        if (view.ring.transition is not None or bucket.converting) and (missing := self._missing_in_plan(key, voters)):
            needed = _NEEDS_ALL_REPLICAS + ", ".join(node.peers.names(missing))
            return self._refuse_job(job, needed if bucket.converting else no_majority_text(node, missing))
        if not group.take_over():
            return self._refuse_job(
                job, no_majority_text(node, [one for one in voters if not node.peers.connected(one)])
            )
        self.schedule_group_check()
        while job.requests:
            leader = group.leader
            job.awaits_former_group = bool(placement.sides) and not self._has_former_group_drained(placement)
            if leader is None or not leader.has_room or job.awaits_former_group or self.pause.version == view.version:
                if leader is None or job.awaits_former_group or not self.executor.load_early(leader, job):
                    group.parked.append(job)
                return False
            if not self.executor.step(leader, job):
                return False
        return True

    def _refuse_job(self, job: Job, message: str, code: Code | None = None) -> bool:
        fail(self._node, job.requests, "unavailable", message, code)
        return True

    def _forward_to_leader(self, job: Job, placement: Placement) -> bool:
        """Send the requests to the node that leads their key's group now."""
        node = self._node
        if placement.coordinates and not self.takes_part():
            why = node.read_only_mode.reason
            return self._refuse_job(job, f"this node is read-only: {why}" if why else "this node is still recovering")
        for one in job.requests:
            one.begun = True
            limit = one.limit.branch(FORMER_LEADER)
            if type(one.request) is not GetRequest:
                node.route_put(one.request, one.answer, limit)
            else:
                node.get(one.request, one.answer, limit)
        return True

    def _missing_in_plan(self, key: bytes, voters: tuple[int, ...]) -> list[int]:
        """The unreachable members that prevent a write of `key` during a plan. Empty if the write can proceed."""
        view, peers = self._view, self._node.peers
        stopped = [voter for voter in voters if voter in view.ring.stopped]
        if 2 * len(stopped) >= len(voters):
            return stopped
        members, needed = copy_targets(view, key, voters)
        missing = [member for member in members if not peers.connected(member)]
        return missing if len(members) - len(missing) < needed else []

    def _serves_key(self, leader: Leader, key: bytes) -> bool:
        """True if `key` belongs to the group of `leader`, and no running plan prevents a write of it."""
        placement = self._view.placement_of(key)
        if self.voters_of(placement) != leader.tail.voters:
            return False
        return not placement.sides or (
            self._has_former_group_drained(placement) and not self._missing_in_plan(key, leader.tail.voters)
        )

    # --- plans ---

    def _has_former_group_drained(self, placement: Placement) -> bool:
        former = former_voters(self._view, placement)
        if former and former not in self._drained_groups:
            self._hurry_group(former)
        return not former or former in self._drained_groups

    def undrained(self) -> list[tuple[int, ...]]:
        """Return the former groups that still have to hand over their log entries before the plan can end, and ask them
        to do so.
        """
        self.on_ring()
        found = [voters for voters in former_groups(self._view) if voters not in self._drained_groups]
        for voters in found:
            self._hurry_group(voters)
        return found

    def _on_drained(self, voters: tuple[int, ...]) -> None:
        if voters not in self._drained_groups:
            self._drained_groups.add(voters)
            self.loads.forget()
            for group in self.groups.values():
                group.unpark()

    def _on_drained_message(self, member: int, message: Drained, age_ms: float) -> None:
        self.on_ring()
        if message.ring_version == self._ring_version:
            self._on_drained(message.voters)

    def _send_to_regions(self, tail: Tail, key: bytes, body: bytes, previous: bytes) -> None:
        """Send a record that the leader has applied to the non-voting copies in other regions."""
        bucket = self._view.bucket_of(key)
        # In the last stage of the plan that sets `conflicts=none`, the scheme does not show the copies yet.
        has_copies = self._view.has_regions and bucket.uses_consensus and not bucket.properties.regions
        if has_copies and tail.promised.proposer == self._node.ports.number:
            self._node.cross_region.send(key, body, bucket.flags, bucket.placement_of(key), None, previous)

    # --- events ---

    def on_ring(self) -> None:
        """End this node's terms if the ring has a new version. The next request begins a new one."""
        view = self._view
        if self._ring_version == view.version:
            return
        self._ring_version, self._voters_by_placement, self._drained_groups, self._hurried_ms = (
            view.version,
            {},
            set(),
            {},
        )
        self.loads.forget()
        if view.conflicts_version == view.version:
            self.executor.use_new_actors()
        for group in list(self.groups.values()):
            group.step_down()
            group.heard_ms -= LEADER_SILENCE_MS
        self.schedule_group_check()

    def on_disconnected(self, member: int) -> None:
        for group in list(self.groups.values()):
            if group.leader is not None and not group.leader.is_connected():
                group.step_down()

    def apply_stable(self) -> None:
        for tail in list(self._store.busy):
            self._store.apply(tail, tail.stable)

    def _on_awaited(self, tail: Tail) -> None:
        self._node.ports.scheduler.call_soon(partial(self._hurry_group, tail.voters, True))
        self.schedule_group_check()

    def _hurry_group(self, voters: tuple[int, ...], is_urgent: bool = False) -> None:
        """Ask the group's leader, or a voter that can take the lead, to make the log entries stable and hand over any
        that a plan moves.
        """
        self.on_ring()
        node, now_ms = self._node, self._node.ports.clock.monotonic_ms()
        if not is_urgent and now_ms < self._hurried_ms.get(voters, -CHECK_INTERVAL_MS) + CHECK_INTERVAL_MS / 2:
            return
        self._hurried_ms[voters] = now_ms
        own = node.ports.number
        route = self.route(voters) or [
            voter for voter in self._view.leaders.in_order(voters) if node.peers.connected(voter)
        ]
        # A node outside the group cannot know who leads, so it asks all voters.
        is_voter = own in voters and self.takes_part()
        for member in route[:1] if is_voter else route:
            if member != own:
                term = self._store.of(voters).promised if is_voter else NO_BALLOT
                node.peers.send(member, Hurry(self._ring_version, voters, term))
            elif self.takes_part():
                self.group_of(voters).hurry(own)

    def schedule_group_check(self) -> None:
        if self._view.has_consensus_buckets or self._store.busy:
            self._task.wake(CHECK_INTERVAL_MS)

    def _check_groups(self) -> None:
        """Fail the requests that have timed out, and find a leader for each group that has work left."""
        self.on_ring()
        now_ms = self._node.ports.clock.monotonic_ms()
        has_work = True in [group.expire(now_ms) for group in list(self.groups.values())]
        self._store.wake_readers()
        if self._node.ports.number in self._node.peers.detector.demoted:
            for group in self.groups.values():
                self._ask_successor(group)
        unfinished = [*self._store.busy, *self._forgotten_tails()]
        for tail in unfinished if self.takes_part() else ():
            self._ensure_group_has_leader(self.group_of(tail.voters), now_ms)
        if has_work or unfinished or self._store.readers:
            self.schedule_group_check()

    def _ensure_group_has_leader(self, group: Group, now_ms: float) -> None:
        tail, own = group.tail, self._node.ports.number
        silent_ms = now_ms - group.heard_ms - 2 * self._node.peers.patience_ms(tail.voters)
        if group.leader is None and not any(self._node.peers.connected(one) for one in tail.voters if one != own):
            self._store.fail_readers(tail)  # Their coordinators then ask other replicas.
        if group.leader is None and self.preferred_leader(tail.voters) == own and self._is_due_to_lead(group, None):
            group.take_over()  # Clients that stay connected to the former master would never send a request here.
        elif group.leader is not None or silent_ms < LEADER_SILENCE_MS:
            if self._store.is_awaited(tail) or not self._store.remembers(tail):
                self._hurry_group(tail.voters)
        elif self._view.ring.transition is None and tail.voters not in self._own_groups(False):
            group.abandon()
        elif (
            silent_ms > 2 * LEADER_SILENCE_MS
            and (self._store.is_awaited(tail) or self.known_leader(tail.voters))
            and group.election.is_leader_stuck()
            and not group.election.is_backing_off()
        ):
            group.hurry(own)  # The leader does not answer, so take over.
        else:
            self._hurry_group(tail.voters)

    def _own_groups(self, only_with_consensus: bool) -> set[tuple[int, ...]]:
        view = self._view
        buckets = [view.bucket(DEFAULTS), *view.named().values()]
        schemes = {bucket.scheme for bucket in buckets if bucket.uses_consensus or not only_with_consensus}
        return {self.voters_of(placement) for placement in view.distinct_placements(schemes) if placement.coordinates}

    def _forgotten_tails(self) -> list[Tail]:
        """The tails that this node must get from a leader again, because it may have lost entries."""
        if not self._store.forgot:
            return []
        tails = [self._store.of(voters) for voters in sorted(self._own_groups(True))]
        tails = [tail for tail in tails if not self._store.remembers(tail)]
        if not tails and self._view.ring.transition is None and self.takes_part():
            try:
                self._node.storage.commits.flush()
                self._store.set_forgotten_version(0)
            except StorageError:
                return []
        return tails

    # --- messages ---

    def _receive(
        self, handle: Callable[[int, Any, Group, float], None], member: int, message: GroupMessage, age_ms: float
    ) -> None:
        node = self._node
        is_ignored = message.ring_version != self._view.version or not self.takes_part()
        if is_ignored and isinstance(message, Accept | LeaderSynced):
            self._follower.pass_on(member, message, False)
        if message.ring_version != self._view.version:
            node.rings.admits(member, message, age_ms)
            return
        if self._ring_version != message.ring_version:
            self.on_ring()
        group = self.groups.get(message.voters)
        if group is None:
            if node.ports.number not in message.voters or list(message.voters) != sorted(set(message.voters)):
                raise PeerError(f"a peer named {message.voters} as a group of this node")
            group = self.group_of(message.voters)
        if member not in message.voters and not isinstance(message, Hurry):
            raise PeerError(f"member {member} sent a message for the group {message.voters}, in which it has no vote")
        if not is_ignored:
            handle(member, message, group, age_ms)

    def _on_prepare(self, member: int, message: Prepare, group: Group, age_ms: float) -> None:
        check_term(member, message.term, message.ring_version)
        group.on_term(message.term)
        self._follower.on_prepare(member, message, group.tail)

    def _on_promise(self, member: int, message: Promise, group: Group, age_ms: float) -> None:
        self._on_reported_term(message, message.promised, group)
        leader = group.leader
        if leader is None or leader.term != message.promised:
            return
        if not self._follower.lacks_pages(member, message, age_ms, message.entries):
            leader.on_promise(member, message)

    def _on_accept(self, member: int, message: Accept, group: Group, age_ms: float) -> None:
        check_term(member, message.term, message.ring_version)
        group.on_term(message.term)
        is_accepted = self._follower.on_accept(member, message, group.tail, age_ms)
        if group.tail.promised == message.term:
            group.heard_ms = self._node.ports.clock.monotonic_ms()
            group.election.on_accept(message, age_ms)
            group.on_stable()
        if is_accepted:
            if group.tail.outbox.entries:
                group.publisher.on_accept(message)
            self._follower.answer(member, message, group.tail)
            self.schedule_group_check()
        else:
            self._follower.pass_on(member, message, False)

    def _on_edited_accept(self, member: int, message: EditedAccept, group: Group, age_ms: float) -> None:
        whole = restore_records(message, group.tail, self._node.storage.records)
        self._on_accept(member, message if whole is None else whole, group, age_ms)

    def _on_accepted(self, member: int, message: Accepted, group: Group, age_ms: float) -> None:
        self._on_reported_term(message, message.promised, group)
        if group.leader is not None and group.leader.term == message.promised:
            group.leader.on_accepted(member, message)

    def _on_leader_synced(self, member: int, message: LeaderSynced, group: Group, age_ms: float) -> None:
        self._follower.on_leader_synced(member, message, group.tail)

    def _on_reported_term(self, message: GroupMessage, term: Any, group: Group) -> None:
        if term > group.tail.promised:
            check_term(term.proposer, term, message.ring_version)
            group.on_term(term)

    def _on_hurry(self, member: int, message: Hurry, group: Group, age_ms: float) -> None:
        """Handle a request to take the lead. If the sender knows the current term, it is asking because it cannot reach
        the leader, so this node takes over. A sender with an older term is told the current one, unless that term
        belongs to an earlier ring version.
        """
        tail, version, leader = group.tail, message.ring_version, self.known_leader(group.tail.voters)
        # A leader that can no longer vote sends `NO_BALLOT`. If the leader sends an older term instead, it sent the
        # request before it took the lead.
        has_no_leader = leader in (0, self._node.ports.number) or (leader == member and message.term == NO_BALLOT)
        has_no_leader |= member in tail.voters and tail.promised.ring_version < version
        if group.leader is not None or has_no_leader or message.term >= tail.promised:
            group.hurry(member)
        elif member in tail.voters and member != leader:
            self._node.peers.send(member, Accepted(version, tail.voters, tail.promised, 0, tail.last, True))
