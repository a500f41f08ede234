"""One run of the workers workload.

Members change in every run. Some clusters stand for one that release 0.13 created, whose operator raises the feature
level and aligns the workers during the faults. At the end, every key must be readable, and each database's Sentinel
name must lead to its leader.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from quorate.base.databases import DATABASES
from quorate.base.failure import Failure
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from quorate.base.members import Member
from quorate.interface.membership import AlignWorkers
from quorate.interface.reports.documents import PlanDocument
from quorate.interface.store import Admin
from quorate.metadata.placement.pin_sizes import LARGE_BYTES_MIN
from quorate.node.node import Node
from quorate_testing.sim.base.fault_kinds import MEMBERSHIP
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.cluster.swarm import durability_of
from quorate_testing.sim.mixed.operator import Reply
from quorate_testing.sim.model.commands import Error
from quorate_testing.sim.transactions.phases import Phases
from quorate_testing.sim.workers.clients import REGISTERS, DatabaseClients, Done
from quorate_testing.sim.workers.hosts import HostChanges, draw_metadata

UPGRADED_SHARE: Final = 0.25


class WorkerSimulation(Phases[DatabaseClients]):
    """One run of the workers workload, built from its seed. It chooses its own nodes, in one region."""

    _membership_changes: HostChanges

    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        rng = Streams(seed).stream("hosts")
        level = options.level or (FEATURE_LEVEL_MIN if rng.chance(UPGRADED_SHARE) else FEATURE_LEVEL_MAX)
        durability = durability_of(rng, options)
        metadata = draw_metadata(rng, durability, level < FEATURE_LEVEL_MAX)
        options = replace(options, nodes=len(metadata.ring.members), regions=1, level=level, durability=durability)
        super().__init__(seed, options, transcript, DatabaseClients, metadata, HostChanges)

    def boot(self) -> None:
        for number in self.cluster.machines:
            self.cluster.start(number)
        self.wait(self._is_cluster_settled, "the cluster did not start")
        for key in REGISTERS:
            self._until_done(partial(self.load.write, key))
        for database in self._rng.sample(range(DATABASES), self._rng.below(6)):
            self._until_done(partial(self.load.grow, database, LARGE_BYTES_MIN * (1 + self._rng.below(3))))

    def _schedule(self) -> None:
        if MEMBERSHIP not in self._faults.enabled:
            self._membership_changes.start()
        if self.options.level < FEATURE_LEVEL_MAX:
            delay_ms = 500 * self.options.seconds * self._rng.random()
            self.loop.after_ms(delay_ms, self._operator.raise_level)
            self.loop.after_ms(delay_ms, partial(self._operator.order, self._align))
        elif self._rng.chance(0.5):
            self.loop.after_ms(
                500 * self.options.seconds * self._rng.random(), partial(self._operator.order, self._align)
            )

    def _align(self, node: Node, reply: Reply) -> None:
        """Commit plans until nothing is left to copy, because the operator aborts some."""

        def planned(plan: PlanDocument | Failure) -> None:
            if isinstance(plan, Admin) and plan.copies:
                self.load.table.count("alignments")
                node.admin.plans.commit(AlignWorkers(), plan.id, lambda reply: None)
            else:
                reply(plan)

        node.admin.plans.plan(AlignWorkers(), planned)

    def _heal(self) -> None:
        """Let the cluster settle. Faults stop many plans, so then one more runs to its end, under load."""
        self._settle()
        members = self.cluster.ring.members
        self.load.start()
        self._membership_changes.start_undisturbed()
        self.wait(lambda: self._has_other_members_than(members), "a healthy cluster finished no change of members")
        self._membership_changes.stop()
        self.load.stop()
        self._faults.stop()
        self._settle()

    def _has_other_members_than(self, members: list[Member]) -> bool:
        ring = self.cluster.ring
        return ring.transition is None and [one.id for one in ring.members] != [one.id for one in members]

    def _settle(self) -> None:
        self.wait(lambda: not self.load.turns_in_flight, "a request was never answered")
        self._await_operator_requests()
        self.wait(
            lambda: self._membership_changes.is_settled() and self._is_cluster_settled(), "the cluster did not settle"
        )

    def _run_checks(self) -> None:
        for key in REGISTERS:
            self._until_done(partial(self.load.read, key))
        self._until_done(self.load.audit)
        self.load.judge()
        self._check_no_intents_remain()
        for number in self.cluster.awaited_members():
            self.load.connect(number).hang_up()
        # Where all databases share one group, a working master stays even if a plan moves them away.
        is_pinned = self.cluster.rings.newest.metadata.buckets.defaults.placement == "together"
        if is_pinned and len(set(map(self._voters_of, range(DATABASES)))) > 1:
            self.wait(
                lambda: sum(map(self._does_master_lead, range(DATABASES))) == DATABASES,
                "the Sentinel name of a database does not lead to its preferred leader",
            )

    def _voters_of(self, database: int) -> tuple[int, ...]:
        return tuple(sorted(self.cluster.replicas(self.cluster.locate(*self.names()[database]))))

    def _does_master_lead(self, database: int) -> bool:
        master: int = self._ask(partial(self.load.find_master, database))
        node = self.cluster.machines[master].node if master else None
        if node is None:
            return False
        self._ask(partial(self.load.write, REGISTERS[database]), master)
        group = node.consensus.groups.groups.get(self._voters_of(database))
        if group is None or group.leader is None:
            return False
        return node.view.leaders.in_order(group.tail.voters)[0] == master

    def _ask(self, request: Callable[[int, Done], None], number: int = 0) -> Any:
        """Send a request to the node `number`, or to any member, and return its reply."""
        replies: list[Any] = []
        request(number or self._rng.choice(self.cluster.awaited_members()), replies.append)
        self.wait(lambda: bool(replies), "a request was never answered")
        return replies[0]

    def _until_done(self, request: Callable[[int, Done], None]) -> None:
        self.wait(lambda: not isinstance(self._ask(request), Error), "a healthy cluster kept refusing a request")
