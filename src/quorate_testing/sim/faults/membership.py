"""A simulated operator who adds, removes and replaces nodes during other faults.

The operator requests a plan from a random node and commits it there, sometimes two at once on different nodes. The
operator also aborts plans, changes weights, addresses and bucket settings, declares a member permanently lost, and
restarts removed members from their old disks. Nodes are killed along the way: the one that took the request, new
members, and senders or receivers of a plan's messages.

A *candidate*, a node that waits to join, has no process, only a `Candidacy` that is passed to the node that makes the
plan. Its machine starts, promptly or late, when a decided ring contains it.

These actions stay within what the store guarantees. A member leaves only if every acknowledged write survives without
its disk. From then on no fault may rely on that disk, because the plan does not wait for it. Reads and writes below the
bucket's r and w have no guarantee during a plan, and are not checked (`metadata.plans.advance`).
"""

from collections.abc import Callable, Collection, Sequence

import msgspec

from quorate.base.failure import Failure
from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.base.members import Member, host_votes
from quorate.base.ports import Space
from quorate.dynamo.ring.transition import StagedRing, Transition
from quorate.dynamo.store.hint import split_hint_key
from quorate.interface.membership import Join, Leave, Region, Remedy, Removal, Replace, SetWeight, SwitchRegion
from quorate.interface.reports.documents import PlanDocument
from quorate.interface.store import Admin
from quorate.metadata.placement.regions import member_counts_by_region
from quorate.metadata.placement.stages import FORCED_VERSION_JUMP
from quorate.metadata.workers import workers_of
from quorate.net.messages import PeerMessage
from quorate.node.node import Node
from quorate_testing.sim.base.fault_kinds import LARGE_HOST, MEMBERSHIP, PROPERTIES
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.cluster.candidates import Candidates, region_plan
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.faults.context import FaultInstance
from quorate_testing.sim.faults.schedule import Faults
from quorate_testing.sim.observers.observer import hinted_clock, readable_hint
from quorate_testing.sim.registers.history import Value
from quorate_testing.sim.registers.metadata import PLAN_REGISTER, OperatorLog

MEMBERS_MIN = 3
MEMBERS_MAX = 7
BUCKET_UNUSED = b"spare"
"""A bucket without writes, whose settings the operator changes."""
UNUSED_BUCKET_TTL_REGISTER = "the lifetime of what is in the spare bucket"
RETRY_MS = 1_500.0
TRIGGER_MESSAGES = (
    "Prepare",
    "Promise",
    "Accept",
    "Assent",
    "Announcement",
    "RingAsk",
    "LeafKeysReply",
    "TreeRootsReply",
    "StandingAsk",
    "StandingReply",
    "GossipStates",
)
"""Types of messages that can trigger a fault at their sender or receiver."""
OPERATOR_ACTIONS = (
    "join",
    "join",
    "leave",
    "leave",
    "replace",
    "replace",
    "weight",
    "stopped",
    "move",
    "property",
    "abort",
    "two at once",
    "revive",
)

REGIONS_SHARE = 0.3
"""Share of actions that add or remove a whole region, if there are several."""
SWITCH_SHARE = 0.6
"""Share of the other actions that switch the deciding region."""
ACTIONS_DURING_PLAN = ("move", "property", "abort", "revive", "wait", "wait", "wait")
"""The usual actions while a plan is in progress."""

_Change = Join | Leave | Replace | SetWeight | SwitchRegion


class MembershipChanges:
    """Changes the membership at random times. `counts` has the actions and their outcomes."""

    def __init__(self, cluster: Cluster, faults: Faults, streams: Streams) -> None:
        self._cluster = cluster
        self._faults = faults
        self._streams = streams
        self._rng = rng = streams.stream("changes")
        self._action_count = 0
        """Number of actions so far, from which each action gets its name."""
        self._mean_interval_ms = rng.uniform(400.0, 3_000.0)
        self._crashes_during_plans = rng.chance(0.7)
        """True if nodes are crashed on purpose during plans."""
        self._running = False
        self._actions_by_name: dict[str, Callable[[FaultInstance], None]] = {
            "stopped": self._kill_permanently,
            "move": self._move_member,
            "property": self._change_spare_bucket_ttl,
            "abort": self._abort_plan,
            "revive": self._restart_removed,
            "region": self._change_regions,
            "switch": self._switch_region,
        }
        self._candidates = Candidates(cluster.layout)
        self._kinds_by_plan: dict[str, str] = {}
        """The kind of change that each plan makes."""
        self._lost_member = 0
        """The member that was permanently killed and is not yet removed, or 0."""
        self._destroyed_members: list[int] = []
        """All members that were permanently killed."""
        self.log = OperatorLog({UNUSED_BUCKET_TTL_REGISTER: 0})
        self._request_numbers_by_plan: dict[str, int] = {}
        """For each plan, the number of its request in `log`."""
        self._spare_bucket_ttl_s = 0
        self._newest_version = 0
        self.removals = 0
        self.violations: list[Violation] = []
        self.counts: dict[str, int] = {}
        # Changes of members and of bucket settings start plans, so faults must leave a majority of the ring's voters.
        if MEMBERSHIP in faults.enabled or PROPERTIES in faults.enabled:
            faults.scene.may_lose_ring_votes = self._may_lose_ring_votes
        cluster.rings.on_newest.append(self._on_newest_ring)
        cluster.on_departed = self._on_departed

    def start(self) -> None:
        self._running = True
        self._schedule_next_action()

    def stop(self) -> None:
        """Start no more changes. A plan in progress continues, and a permanently killed member is still removed."""
        self._running = False
        self._cluster.network.on_deliver = None

    def is_settled(self) -> bool:
        """True if no plan is in progress, no member awaits removal, and no proposed ring can still be decided."""
        if self._cluster.ring.transition is not None or self._lost_member:
            return False
        nodes = [self._cluster.machines[number].node for number in self._cluster.awaited_members()]
        return not any(node is None or _is_deciding_ring(node) for node in nodes)

    def _schedule_next_action(self) -> None:
        self._schedule_step(self._rng.exponential(self._mean_interval_ms), self._run_random_action)

    def _schedule_step(self, delay_ms: float, step: Callable[[], None]) -> None:
        self._cluster.loop.after_ms(delay_ms, step)

    def _run_random_action(self) -> None:
        if not self._running:
            return
        self._schedule_next_action()
        self._action_count += 1
        fault = self._faults.scene.fault_named(f"m{self._action_count}")
        if fault is None or self._faults.skipping:
            return
        rng = fault.rng
        steady = self._cluster.ring.transition is None
        act = rng.choice(OPERATOR_ACTIONS if steady or rng.chance(0.2) else ACTIONS_DURING_PLAN)
        if steady and self._cluster.layout.regions and rng.chance(REGIONS_SHARE):
            act = "region"
        elif steady and self._regions_that_can_decide() and rng.chance(SWITCH_SHARE):
            act = "switch"
        if (
            steady
            and LARGE_HOST in self._faults.enabled
            and self._cluster.rings.newest.metadata.level < FEATURE_LEVEL_MAX
        ):
            self._raise_level(fault)
            act = act if rng.chance(0.3) else "wait"  # A rival plan usually wins, and then blocks the level.
        if act == "two at once":
            for _ in range(2):
                self._request_plan(fault, rng.choice(("join", "leave", "replace", "weight")))
        elif act in self._actions_by_name:
            self._actions_by_name[act](fault)
        elif act != "wait":
            self._request_plan(fault, act)

    # --- plans ---

    def _request_plan(self, fault: FaultInstance, kind: str) -> None:
        """Request a plan from a random node, and start it there."""
        rng = fault.rng
        ring = self._cluster.ring
        members = [member for member in ring.members if member.number != self._lost_member]
        size = len(ring.members)
        if size < MEMBERS_MIN:
            kind = "join"
        elif (kind == "join" and size >= MEMBERS_MAX) or (kind == "leave" and size <= MEMBERS_MIN):
            kind = "replace"
        if kind == "weight":
            self._begin_plan(fault, SetWeight(rng.choice(members).name, weight=1 + rng.below(3)), kind)
            return
        if kind == "join":
            self._begin_plan(fault, Join(self._candidates.create_candidate()), kind)
            return
        for victim in rng.sample(members, len(members)):
            if self._may_leave(victim.number):
                by = self._candidates.create_candidate() if kind == "replace" else ""
                name, leaving = self._worker_or_host(fault, victim)
                change = Leave(name) if kind == "leave" else Replace(name, by)
                self._begin_plan(fault, change, kind, *leaving)
                return
        self._count_outcome(kind, "withheld")

    def _worker_or_host(self, fault: FaultInstance, victim: Member) -> tuple[str, list[int]]:
        """Choose whether `victim` leaves alone or with its host. Returns the name, and the members that it means."""
        workers = [one.number for one in workers_of(self._cluster.ring.members, victim.host).values()]
        is_wanted = LARGE_HOST in self._faults.enabled and workers and fault.rng.chance(0.5)
        if is_wanted and self._faults.scene.can_lose_host(workers):
            return victim.host, workers
        return victim.name, [victim.number]

    def _change_regions(self, fault: FaultInstance) -> None:
        """Add or remove a whole region."""
        chosen = region_plan(fault.rng, self._cluster, self._candidates, self._faults.scene.promised)
        if chosen is None or self._lost_member or self._cluster.copies.leaving:
            self._count_outcome("region", "withheld")
        else:
            kind = "region join" if isinstance(chosen[0], Join) else "region leave"
            self._begin_plan(fault, chosen[0], kind, *chosen[1], newcomers=chosen[2])

    def _regions_that_can_decide(self) -> list[str]:
        n = self._cluster.rings.newest.metadata.buckets.properties(BUCKET_UNUSED).n
        _, *others = member_counts_by_region(self._cluster.ring).items()
        return [region for region, size in others if size >= n]

    def _switch_region(self, fault: FaultInstance) -> None:
        region = fault.rng.choice(self._regions_that_can_decide())
        self._begin_plan(fault, SwitchRegion(Region(region)), "region switch")

    def _may_leave(self, number: int) -> bool:
        """True if every acknowledged write would survive without this member."""
        busy = self._lost_member or self._cluster.copies.leaving
        return not busy and self._faults.scene.can_lose_disk(number)

    def _may_lose_ring_votes(self, numbers: Collection[int]) -> bool:
        """True if a majority of the ring's votes would remain if these members lost their disks.

        Otherwise only `quorate force` could change the ring again.
        """
        cluster = self._cluster
        transition = cluster.ring.transition
        sides = [cluster.ring.members] if transition is None else [transition.before.members, transition.after.members]
        for side in sides:
            voters = [member.number for member in side]
            left = [one for one in voters if one not in (*numbers, self._lost_member) and cluster.has_ring_votes(one)]
            if any(one in voters for one in numbers) and not host_votes(side).is_majority(left):
                return False
        return True

    def _raise_level(self, fault: FaultInstance) -> None:
        """Raise the feature level, while plans and faults go on."""
        number, node = self._any_ready_node(fault)
        if node is None:
            return

        def replied(reply: Admin | Failure) -> None:
            self._count_outcome("level", "raised" if isinstance(reply, Admin) else "not raised")

        self._faults.scene.trace_action(fault, "membership", f"level raise at n{number}")
        node.admin.levels.raise_level(replied)
        self._inject_plan_faults(fault, number)

    def _begin_plan(
        self,
        fault: FaultInstance,
        change: _Change,
        kind: str,
        *leaving: int,
        newcomers: Sequence[str] = (),
    ) -> None:
        """Start a plan for `change`. `newcomers` are the nodes of a joining region."""
        number, node = self._any_ready_node(fault)
        if node is None:
            return
        name = change.target.name if isinstance(change.target, Region) else change.target
        by = change.by if isinstance(change, Replace) else ""
        if isinstance(change.target, str) or newcomers:
            alone = [by or name] if isinstance(change, Join | Replace) else []
            self._candidates.introduce(node, newcomers or alone)

        def planned(reply: PlanDocument | Failure) -> None:
            if isinstance(reply, Failure):
                self._count_outcome(kind, "refused as a plan")
            elif self._is_still_allowed(change, leaving):
                text = f"{kind} {name}{f' by {by}' if by else ''} at n{number}, {reply.id}"
                self._faults.scene.trace_action(fault, "membership", text)
                self._commit_plan(fault, node, change, kind, leaving, reply)
            else:
                self._count_outcome(kind, "withheld")

        node.admin.plans.plan(change, planned)

    def _is_still_allowed(self, change: _Change, leaving: tuple[int, ...]) -> bool:
        """Planning asks the members for their sizes, and other faults may strike in the meantime."""
        if self._faults.skipping:
            return False
        if isinstance(change, Removal) and change.stopped:
            return True
        if isinstance(change.target, Region):
            return self._running and not (self._lost_member or self._cluster.copies.leaving)
        return self._running and all(map(self._may_leave, leaving))

    def _commit_plan(
        self,
        fault: FaultInstance,
        node: Node,
        change: _Change,
        kind: str,
        leaving: tuple[int, ...],
        planned: PlanDocument,
    ) -> None:
        name = change.target.name if isinstance(change.target, Region) else change.target
        plan = planned.id
        self._kinds_by_plan[plan] = kind
        copies = self._cluster.copies
        log = self.log
        loop = self._cluster.loop
        moves = planned.copies > 0
        order = self._request_numbers_by_plan.get(plan, -1)
        first = order < 0
        if first:
            order = self._request_numbers_by_plan[plan] = log.record_request(
                PLAN_REGISTER, plan, loop.now_us, by=fault.name, moves=moves
            )
        else:
            log.record_retry(order)
        copies.leaving.update(dict.fromkeys(leaving, True))

        def replied(reply: Admin | Failure) -> None:
            if first:
                log.record_reply(order, reply, loop.now_us)
            if isinstance(reply, Admin):
                self._count_outcome(kind, "decided")
                return
            self._count_outcome(
                kind, {"caller": "refused", "unknown": "outcome unknown"}.get(reply.kind, "unavailable")
            )
            for number in leaving if reply.kind != "unknown" else ():
                if number != self._lost_member:
                    copies.leaving.pop(number, None)
            if isinstance(change, Removal) and change.stopped and self._advises_force(reply, name):
                self._force_removal(fault, name, change.remedy)

        node.admin.plans.commit(change, plan, replied)
        self._inject_plan_faults(fault, node.ports.number)

    def _any_ready_node(self, fault: FaultInstance) -> tuple[int, Node | None]:
        """Return a random node that accepts requests."""
        machines = self._cluster.machines
        ready = [number for number, machine in machines.items() if machine.ready and not machine.is_removed]
        if not ready:
            return 0, None
        number = fault.rng.choice(ready)
        return number, machines[number].node

    def _abort_plan(self, fault: FaultInstance) -> None:
        _, node = self._any_ready_node(fault)
        if node is None or self._cluster.ring.transition is None:
            return

        def replied(reply: Admin | Failure) -> None:
            self._count_outcome("abort", "decided" if isinstance(reply, Admin) else f"not done, {reply.kind}")

        self._faults.scene.trace_action(fault, "membership", "abort")
        node.admin.plans.abort(replied)

    def _change_spare_bucket_ttl(self, fault: FaultInstance) -> None:
        _, node = self._any_ready_node(fault)
        if node is not None:
            self._spare_bucket_ttl_s += 1  # Each value is unique, so it identifies the request that set it.
            log = self.log
            cluster = self._cluster
            order = log.record_request(
                UNUSED_BUCKET_TTL_REGISTER, self._spare_bucket_ttl_s, cluster.loop.now_us, by=fault.name
            )

            def replied(reply: Admin | Failure) -> None:
                log.record_reply(order, reply, cluster.loop.now_us)
                self._count_outcome("property", "decided" if isinstance(reply, Admin) else f"not done, {reply.kind}")

            self._faults.scene.trace_action(fault, "membership", "a bucket's property changes")
            node.admin.set_bucket(BUCKET_UNUSED, {"ttl": str(self._spare_bucket_ttl_s)}, replied)

    # --- members that die permanently, move, or return ---

    def _kill_permanently(self, fault: FaultInstance) -> None:
        """Destroy a machine permanently. Its member is removed or replaced later."""
        ring = self._cluster.ring
        if ring.transition is not None:
            return
        victim = fault.rng.choice(ring.members).number
        machine = self._cluster.machines.get(victim)
        if machine is None or not self._may_leave(victim):
            return
        self._lost_member = victim
        self._destroyed_members.append(victim)
        self._cluster.copies.leaving[victim] = machine.is_removed = True
        if machine.up:
            self._cluster.kill(victim)
        self._count_outcome("stopped", "killed")
        self._faults.scene.trace_action(fault, "membership", f"n{victim} has stopped for good")
        self._schedule_step(fault.rng.uniform(200.0, 4_000.0), lambda: self._remove_lost(fault, victim))

    def _remove_lost(self, fault: FaultInstance, victim: int) -> None:
        """Remove or replace a permanently killed member, and retry until the ring no longer lists it."""
        ring = self._cluster.ring
        names = {member.number: member.name for member in ring.members}
        if victim not in names:
            return
        self._schedule_step(RETRY_MS, lambda: self._remove_lost(fault, victim))
        if ring.transition is not None and victim not in ring.transition.stopped:
            self._abort_plan(fault)  # The plan in progress may be waiting for the dead member.
        elif ring.transition is None and not self._faults.skipping:
            leave = len(names) > MEMBERS_MIN and fault.rng.chance(0.5)
            by = "" if leave else self._candidates.create_replacement(self._cluster.machines[victim].own.region)
            # `_may_leave` has already checked that no acknowledged write is lost.
            remedy = Remedy(accept_partial_transactions=True)
            change = Leave(names[victim]) if leave else Replace(names[victim], by)
            self._begin_plan(fault, msgspec.structs.replace(change, stopped=True, remedy=remedy), "stopped", victim)

    def _advises_force(self, refusal: Failure, lost: str) -> bool:
        """True if `refusal` recommends `quorate force --lost` for the member `lost`, and the advice applies now."""
        cluster = self._cluster
        if "If no node can vote" in refusal.message and (
            self._running or any(map(cluster.has_ring_votes, cluster.awaited_members()))
        ):
            return False
        return f"`quorate force --lost {lost}`" in refusal.message

    def _force_removal(self, fault: FaultInstance, lost: str, remedy: Remedy) -> None:
        """Remove the lost member with `force`, as the error for the normal removal advised. That is needed if a
        blackout has left no majority that can vote.
        """
        number, node = self._any_ready_node(fault)
        if node is None or not self._lost_member:
            return

        def replied(reply: Admin | Failure) -> None:
            self._count_outcome("stopped", "forced" if isinstance(reply, Admin) else "force refused")

        self._faults.scene.trace_action(fault, "membership", f"force --lost {lost} at n{number}")
        node.admin.plans.force([lost], replied, remedy=remedy)

    def _move_member(self, fault: FaultInstance) -> None:
        """Restart a member at other addresses."""
        cluster = self._cluster
        number = fault.rng.choice(cluster.awaited_members())
        machine = cluster.machines.get(number)
        if machine is None or not machine.up or machine.is_removed:
            return
        port = 10_000 + fault.rng.below(20_000)
        machine.own = msgspec.structs.replace(
            machine.own, peer_address=f"127.0.0.1:{port}", client_address=f"127.0.0.1:{port + 1}"
        )
        self._count_outcome("move", "restarted")
        self._faults.scene.trace_action(fault, "membership", f"n{number} moves to port {port}")
        cluster.stop(number)
        cluster.start(number)

    def moved_members(self) -> list[int]:
        """Return the members that have restarted at an address that the newest ring does not list yet."""
        machines = self._cluster.machines
        members = self._cluster.ring.members
        return [one.number for one in members if _addresses(one) != _addresses(machines[one.number].own)]

    def _restart_removed(self, fault: FaultInstance) -> None:
        """Start a removed member from its old disk. It must have no effect on the cluster."""
        cluster = self._cluster
        gone = [one.number for one in cluster.ring.departed if one.number in cluster.machines]
        # A member that was declared lost must stay down until all nodes know of its removal.
        if not self._all_use_newest_ring():
            gone = [number for number in gone if number not in self._destroyed_members]
        if not gone:
            return
        number = fault.rng.choice(gone)
        if cluster.machines[number].up:
            cluster.kill(number)
            self._count_outcome("revive", "killed while it left")
        self._count_outcome("revive", "started")
        self._faults.scene.trace_action(fault, "membership", f"n{number}, which was removed, is started again")
        self._schedule_step(fault.rng.uniform(0.0, 1_000.0), lambda: self._start_removed(fault, number))

    def _start_removed(self, fault: FaultInstance, number: int) -> None:
        machine = self._cluster.machines[number]
        if not machine.up:
            self._cluster.start(number)
            incarnation = machine.incarnations
            delay_ms = fault.rng.uniform(2_000.0, 20_000.0)
            self._schedule_step(
                delay_ms, lambda: self._stop_revived_node(number) if machine.incarnations == incarnation else None
            )

    def _stop_revived_node(self, number: int) -> None:
        machine = self._cluster.machines[number]
        if machine.up:
            refused = machine.node is not None and bool(machine.node.read_only_mode.reason)
            self._count_outcome("revive", "refused" if refused else "alone")
            self._cluster.kill(number)

    def _all_use_newest_ring(self) -> bool:
        """True if all members use the newest ring."""
        cluster = self._cluster
        nodes = [cluster.machines[number].node for number in cluster.awaited_members() if number in cluster.machines]
        return all(node is not None and node.view.version == cluster.ring.version for node in nodes)

    # --- outcomes ---

    def _on_newest_ring(self, before: Transition | None, ring: StagedRing) -> None:
        """Handle the first adoption of a new ring by any node."""
        cluster = self._cluster
        now = _membership_plan(ring.transition)
        before = _membership_plan(before)
        properties: dict[str, Value] = {
            UNUSED_BUCKET_TTL_REGISTER: cluster.rings.newest.metadata.buckets.properties(BUCKET_UNUSED).ttl
        }
        if now is not None and ring.version >= self._newest_version + FORCED_VERSION_JUMP:
            self.log.record_force(now.plan, cluster.loop.now_us)
        self._newest_version = ring.version
        self.log.newest(now.plan if now is not None else None, properties, cluster.loop.now_us)
        if before is not None and now is None:
            finished = [member.number for member in ring.members] == [m.number for m in before.after.members]
            same = [member.number for member in before.before.members] == [m.number for m in before.after.members]
            finished = finished and (not same or ring.owners == before.after.owners)
            self._count_outcome(self._kinds_by_plan.get(before.plan, "change"), "finished" if finished else "aborted")
        elif before is None and now is not None:
            self._count_outcome(self._kinds_by_plan.get(now.plan, "change"), "begun")
        members = {member.number: member for member in ring.members}
        for number, member in members.items():
            if number not in cluster.machines:
                self._start_new_member(member)
        if now is None:
            for number, machine in cluster.machines.items():
                if number not in members and number not in cluster.copies.removed_members:
                    machine.is_removed = cluster.copies.removed_members[number] = True
                    machine.left_with_data = all(member.region != machine.own.region for member in ring.members)
                    self.removals += 1
                    self._lost_member = 0 if number == self._lost_member else self._lost_member
            cluster.copies.leaving = {self._lost_member: True} if self._lost_member else {}

    def _start_new_member(self, member: Member) -> None:
        """Start the node of a candidate that a decided ring contains, immediately or after a delay."""
        cluster = self._cluster
        name = f"j{member.number}"
        cluster.add(member, cluster.rings.newest.value)
        fault = self._faults.scene.fault_named(name)
        rng = self._streams.stream("newcomer", member.number)
        late = rng.chance(0.3)

        def start() -> None:
            machine = cluster.machines[member.number]
            if not machine.up and not machine.is_removed:
                cluster.start(member.number)
                if fault is not None and self._running and self._crashes_during_plans and fault.rng.chance(0.3):
                    how = fault.rng.choice(("kill", "power", "wipe"))
                    self._schedule_step(
                        fault.rng.uniform(5.0, 4_000.0), lambda: self._inject_fault(fault, member.number, how)
                    )

        self._schedule_step(rng.uniform(2_000.0, 9_000.0) if late else rng.uniform(5.0, 1_000.0), start)

    def _on_departed(self, number: int, has_failed: bool) -> None:
        """Check that a node which left and exited has handed over all its data."""
        disk = self._cluster.machines[number].disk
        hints = {} if disk.detached else disk.values[Space.HINTS]  # A detached disk cannot delete delivered hints.
        if has_failed:
            # The disk failed to delete these hints. Check that they were delivered, as for any deleted hint.
            for stored_key, stored in hints.items():
                clock = hinted_clock(readable_hint(stored_key, stored))
                self._cluster.observer.on_hint_removed(number, *split_hint_key(stored_key), clock)
        elif hints:
            self.violations.append(Violation("hint", f"n{number} has left the cluster with {len(hints)} hints"))
        self._count_outcome("departure", "in good order")

    # --- disturbances ---

    def _inject_plan_faults(self, fault: FaultInstance, proposer: int) -> None:
        rng = fault.rng
        if rng.chance(0.25):
            self._schedule_step(
                rng.choice((0.0, rng.uniform(1.0, 300.0), rng.uniform(500.0, 8_000.0))), lambda: self._abort_plan(fault)
            )
        if not self._crashes_during_plans:
            return
        how = rng.choice(("kill", "kill", "power", "wipe"))
        if rng.chance(0.3):
            process = self._cluster.machines[proposer].process
            assert process is not None
            process.call_before_callback(1 + rng.below(80), lambda: self._inject_fault(fault, proposer, how))
        if rng.chance(0.6):
            self._inject_on_message(fault, rng.choice(TRIGGER_MESSAGES), 1 + rng.below(6), rng.chance(0.5), how)

    def _inject_on_message(self, fault: FaultInstance, name: str, times: int, at_sender: bool, how: str) -> None:
        """Inject a fault at the sender or receiver after `times` more messages of this type."""
        left = times

        def on_deliver(source: int, target: int, message: PeerMessage) -> None:
            nonlocal left
            if type(message).__name__ != name:
                return
            left -= 1
            if left == 0:
                self._cluster.network.on_deliver = None
                victim = source if at_sender else target
                self._schedule_step(0.0, lambda: self._inject_fault(fault, victim, how))

        self._cluster.network.on_deliver = on_deliver

    def _inject_fault(self, fault: FaultInstance, number: int, how: str) -> None:
        if self._running:
            self._faults.processes.inject_at(number, how, fault)

    def _count_outcome(self, kind: str, outcome: str) -> None:
        name = f"membership: {kind} {outcome}"
        self.counts[name] = self.counts.get(name, 0) + 1


def _is_deciding_ring(node: Node) -> bool:
    decisions = node.ring_service.decisions
    return node.rings.chain.undecided_ring is not None or decisions.is_deciding


def _membership_plan(transition: Transition | None) -> Transition | None:
    """Return `transition` if it changes the membership. None if it changes only bucket settings."""
    return transition if transition is not None and transition.before != transition.after else None


def _addresses(member: Member) -> tuple[str, str]:
    return member.peer_address, member.client_address
