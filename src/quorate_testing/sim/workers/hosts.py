"""Draws a cluster of hosts with workers, and changes it by whole hosts and by single workers."""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from quorate.base.feature_level import FEATURE_LEVEL_MAX, LEVEL_0_13
from quorate.base.members import Member
from quorate.dynamo.ring.buckets import BucketSettings, Durability
from quorate.dynamo.ring.claim import claim
from quorate.interface.membership import Join, Leave, Replace, SetWeight
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.messages import Candidacy
from quorate.metadata.placement.lanes import hosts_of
from quorate.metadata.workers import nodes_named, worker_name
from quorate.node.node import Node
from quorate_testing.sim.base.founding import new_metadata, with_defaults
from quorate_testing.sim.base.layout import CLUSTER_ID, make_member
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.cluster.candidates import Candidates
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.faults.context import FaultInstance
from quorate_testing.sim.faults.membership import RETRY_MS, MembershipChanges
from quorate_testing.sim.faults.schedule import Faults

SPREAD_BUCKET: Final = "spread"
PINNED_BUCKET: Final = "pinned"
SHAPES: Final = ((2, 2, 2), (2, 2, 2), (3, 3, 3), (1, 1, 1), (3, 2, 1), (2, 2, 2, 2))
"""The numbers of workers of the founding hosts."""
PARTITIONS: Final = 64
N: Final = 3
MEMBERS_MAX: Final = 9
"""No host or worker joins a cluster of this size."""


def _make_worker(number: int, host: str, zone: str) -> Member:
    return replace(make_member(number), name=worker_name(host, number), host=host, zone=zone)


def draw_metadata(rng: SeededRng, durability: Durability, is_from_0_13: bool) -> ClusterMetadata:
    """Return the first metadata of a cluster with `as_redis`. Release 0.13 mixed the workers, and chose no pins."""
    zones = rng.choice((1, 1, 3))
    hosts = [host for host, count in enumerate(rng.choice(SHAPES), 1) for _ in range(count)]
    members = [_make_worker(number, f"h{host}", f"zone{host % zones}") for number, host in enumerate(hosts, 1)]
    level = LEVEL_0_13 if is_from_0_13 else FEATURE_LEVEL_MAX
    metadata = new_metadata(CLUSTER_ID, tuple(members), PARTITIONS, as_redis=True, founding_level=level)
    buckets = {
        SPREAD_BUCKET.encode(): BucketSettings(placement="spread"),
        PINNED_BUCKET.encode(): BucketSettings(placement="together"),
    }
    if is_from_0_13:
        metadata = replace(metadata, ring=replace(metadata.ring, owners=claim(None, members, PARTITIONS, N)))
    metadata = with_defaults(metadata, durability=durability)
    return replace(metadata, buckets=replace(metadata.buckets, buckets=buckets))


class _WaitingWorkers(Candidates):
    """The workers that wait to join. A lost member's replacement runs on a host of its own."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster.layout)
        self._workers: list[Member] = []

    def create_workers(self, count: int, zone: str, host: str = "") -> str:
        """Create the workers of a new host, or one more of `host`. Returns the name by which they join."""
        first = 100 + len(self._workers)
        self._workers += [_make_worker(number, host or f"h{first}", zone) for number in range(first, first + count)]
        return self._workers[-1].name if host else f"h{first}"

    def create_candidate(self, region: str | None = None) -> str:
        return self.create_workers(1, "zone0")

    def introduce(self, node: Node, names: Iterable[str]) -> None:
        for worker in [one for name in names for one in nodes_named(self._workers, name)]:
            fields = {field: getattr(worker, field) for field in Candidacy.__struct_fields__ if hasattr(worker, field)}
            node.on_candidacy(Candidacy(**{**fields, "software": "", "engine": ""}), lambda reply: None)


class HostChanges(MembershipChanges):
    """Applies each change to a whole host, or to one of its workers."""

    def __init__(self, cluster: Cluster, faults: Faults, streams: Streams) -> None:
        super().__init__(cluster, faults, streams)
        self._candidates: _WaitingWorkers = _WaitingWorkers(cluster)
        faults.scene.may_lose_ring_votes = self._may_lose_ring_votes
        self._is_undisturbed = False

    def start_undisturbed(self) -> None:
        """Like `start`, but only add, remove or replace members, and crash no node."""
        self._running = True
        self._is_undisturbed = True
        self._crashes_during_plans = False
        assert self.is_settled()
        self._cluster.copies.leaving.clear()  # A plan that was lost with its node can no longer begin.
        self._request_while_steady()

    def _run_random_action(self) -> None:
        if not self._is_undisturbed:
            super()._run_random_action()

    def _request_while_steady(self) -> None:
        if not self._running:
            return
        self._schedule_step(RETRY_MS, self._request_while_steady)
        self._action_count += 1
        fault = self._faults.scene.fault_named(f"m{self._action_count}")
        if fault is not None and self.is_settled():
            self._request_plan(fault, fault.rng.choice(("join", "leave", "replace")))

    def _request_plan(self, fault: FaultInstance, kind: str) -> None:
        rng = fault.rng
        members = self._cluster.ring.members
        workers = rng.choice(hosts_of(members))
        worker = rng.choice(workers)
        if rng.chance(0.5):
            unit = "host"
            name = worker.host
            newcomer = self._candidates.create_workers(rng.choice((len(workers), 2)), worker.zone)
        else:
            unit = "worker"
            name = worker.name
            newcomer = self._candidates.create_workers(1, worker.zone, worker.host)
        leaving = [one.number for one in nodes_named(members, name)]
        if kind == "weight":
            self._begin_plan(fault, SetWeight(name, 1 + rng.below(2)), f"{unit} weight")
        elif kind == "join" and len(members) < MEMBERS_MAX:
            self._begin_plan(fault, Join(newcomer), f"{unit} join")
        elif not all(map(self._may_leave, leaving)):
            self._count_outcome(kind, "withheld")
        elif kind != "replace" and len({one.host for one in members if one.number not in leaving}) >= N:
            self._begin_plan(fault, Leave(name), f"{unit} leave", *leaving)
        else:
            self._begin_plan(fault, Replace(name, newcomer), f"{unit} replace", *leaving)
