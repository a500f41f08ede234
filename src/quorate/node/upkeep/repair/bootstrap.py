"""Tracks how this node copies the partitions that it gains during a *plan*, a staged change of the ring.

While reads still use the old replicas (the stage READ_OLD), this node runs anti-entropy with them, its *sources*. It
does so for each partition that it gains, or whose n, r or w changes. A comparison counts only if both nodes used the
plan's ring when it began (`metadata.plans.advance`, rule S). When every partition has been compared with enough
sources, the node records that durably and reports it.

Data from another region crosses the slow link only once. The first new replica in the preference list fetches it, and
the other new replicas in that region fetch it from the first. They stop waiting if no record arrives for
`FIRST_REPLICA_WAIT_MS`. Afterwards they are compared with the old replicas too, which finds few differences.
"""

import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from itertools import groupby
from typing import Final

import msgspec

from quorate.base.errors import StorageError
from quorate.base.ports import Space
from quorate.dynamo.gossip.gossip import RingRank
from quorate.dynamo.gossip.gossiper import NOT_BOOTSTRAPPED
from quorate.dynamo.ring.schemes import Scheme, sources_awaited
from quorate.dynamo.ring.transition import Stage
from quorate.interface.reports.node_report import AwaitedPartitions, TransferReport
from quorate.metadata.current_ring import BOOTSTRAPPED_KEY
from quorate.metadata.placement.joint import JointPlacement
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.storage.documents import add_checksum, load_if_intact

log = logging.getLogger(__name__)

CHECK_INTERVAL_MS: Final = 500.0
FIRST_REPLICA_WAIT_MS: Final = 30_000.0
"""How long to wait for data from this region's first new replica, before fetching it directly from the other region."""
REPORT_ROWS_MAX: Final = 64
"""The most rows in a report. Each row is a group of partitions that wait for the same members."""

PlacedPartition = tuple[Scheme, int]
"""A replica placement (`dynamo.ring.schemes`) and a partition number. Buckets with one placement are copied
together."""
_State = tuple[Scheme, JointPlacement, dict[int, bool], bool]
"""A waiting partition's scheme, placement and comparisons, and whether this node's own copy is incomplete."""


class PlanBootstrap(Component):
    """The partitions that this node must still fetch or compare for the current plan."""

    def __init__(self, node: NodeContext, on_bootstrapped: Callable[[RingRank], None]) -> None:
        """`on_bootstrapped` is called once all data is copied, and the completion is on disk. Its argument identifies
        the ring that began the plan."""
        super().__init__(node)
        self._on_bootstrapped = on_bootstrapped
        self._plan_rank: RingRank = NOT_BOOTSTRAPPED
        """Identifies the current plan by its first ring: (count of `quorate force` changes, ring version)."""
        self.total = 0
        """The number of partitions that this node must fetch or compare for the current plan."""
        self.waiting: dict[PlacedPartition, dict[int, bool]] = {}
        """For each unfinished partition, the members that it has been compared with. The value is True if that member's
        copy was complete."""
        self._just_compared: dict[PlacedPartition, bool] = {}
        """The partitions whose comparison has just finished, and that `_finish_just_compared` has yet to check."""
        self._has_work = False
        """True if the current plan requires this node to copy or convert any data."""
        self.urgent = False
        """True if a replica from which this node must still copy data is reachable. Anti-entropy then runs without
        pauses.
        """
        self._began_ms = 0.0
        self._last_received_ms = 0.0
        """When this node last received records, or completed a partition."""
        self._awaits_first_replica = True
        self._converted_rank: RingRank = NOT_BOOTSTRAPPED
        """Identifies the last plan for which this node has converted its records to a bucket's new `conflicts` mode."""
        self._has_begun_saving = False
        """True once this node has begun to write to disk that its bootstrap for the current plan is complete."""
        self._records_at_start = self._bytes_at_start = 0
        node.ports.tasks.add(
            "rebalance",
            self._check_progress,
            0,
            lambda: f"partitions left: {self._partitions_left():,}" if self.waiting else "",
        )
        raw = load_if_intact(node.ports.engine, BOOTSTRAPPED_KEY)
        self.bootstrapped: RingRank = (
            NOT_BOOTSTRAPPED if raw is None else msgspec.msgpack.decode(raw, type=tuple[int, int])
        )

    def start(self) -> None:
        if self.bootstrapped != NOT_BOOTSTRAPPED:
            self._on_bootstrapped(self.bootstrapped)
        self.on_ring()

    def partitions_wanted_from(self, peer: int) -> dict[PlacedPartition, bool]:
        """Return the partitions that this node should now compare with `peer`."""
        wanted: dict[PlacedPartition, bool] = {}
        for (_, placed, compared, _), run in self._runs_of(self.waiting):
            if not compared.get(peer) and self._is_due(peer, placed, compared):
                wanted.update(dict.fromkeys(run, True))
        return wanted

    def _runs_of(self, parts: Collection[PlacedPartition]) -> Iterator[tuple[_State, Iterator[PlacedPartition]]]:
        """Group consecutive `parts` that are in the same state, so that each run is examined once.

        Every database that moves adds all partitions of the ring, and they all have the same replicas.
        """
        joint = self._view.joint
        incomplete = self._bootstrap.partitions

        def state_of(part: PlacedPartition) -> _State:
            scheme, partition = part
            return scheme, joint.of(partition, scheme), self.waiting[part], partition in incomplete

        return groupby(parts, state_of)

    def _is_due(self, peer: int, placed: JointPlacement, compared: Mapping[int, bool]) -> bool:
        """True if the partition should be compared with `peer` now.

        If all old replicas are in other regions, only one new replica in this region fetches from them at first. The
        others copy from that one.
        """
        before, after = placed.bootstrap
        first = self._peers.first_usable(after)
        nearby = any(self._view.is_near(member) for sources in (before, *placed.given_up) for member in sources)
        if nearby or first in (0, self._ports.number) or compared.get(first) or not self._awaits_first_replica:
            return any(peer in sources for sources in _source_groups(placed))
        return peer == first

    def is_new_in(self, partition: int, n: int) -> bool:
        """True if this node is a new replica of the partition, and has not yet received a complete copy of it."""
        compared = self.waiting.get((n, partition))
        if compared is None or any(compared.values()):
            return False
        return self._ports.number not in self._view.joint.of(partition, n).bootstrap[0]

    def on_ring(self) -> None:
        """Start the bootstrap if the new ring begins the stage READ_OLD, and drop it if that stage is over."""
        transition = self._view.ring.transition
        if transition is None or transition.stage != Stage.READ_OLD:
            self.waiting, self.total, self.urgent, self._has_work = {}, 0, False, False
            return
        rank = (self._rings.chain.confirmed.forced, transition.began)
        if rank in (self._plan_rank, self.bootstrapped):
            return
        self._plan_rank, self._has_begun_saving = rank, False
        self.waiting = {part: {} for part in self._parts()}
        self._has_work = bool(self.waiting) or self._view.converting is not None
        for (_, placed, _, _), run in self._runs_of(list(self.waiting)):
            if all(member in transition.stopped for before in _source_groups(placed) for member in before):
                # The operator has declared all sources of these partitions lost, so there is nothing to copy.
                for part in run:
                    del self.waiting[part]
        self._began_ms = self._last_received_ms = self._ports.clock.monotonic_ms()
        self._awaits_first_replica = True
        self._records_at_start = self._ports.counters.get("records_received_in_repair", 0)
        self._bytes_at_start = self._ports.counters.get("exchange_bytes", 0)
        self.urgent = self._finish_if_complete(list(self.waiting))
        self.total = len(self.waiting)
        if self.waiting:
            log.info("bootstrapping or comparing %d partitions", self.total)

    def _parts(self) -> Iterator[PlacedPartition]:
        """Yield the partitions that this node must bootstrap for the current plan."""
        view, me = self._view, self._ports.number
        changed = dict.fromkeys(quorum.scheme for quorum in view.quorums if quorum.former is not None)
        for scheme in dict.fromkeys(quorum.scheme for quorum in view.quorums) if view.joint.moves else changed:
            for placed, partitions in view.joint.partitions_by_placement(scheme).items():
                before, after = placed.bootstrap
                if me in after and (scheme in changed or me not in before or placed.given_up):
                    yield from ((scheme, partition) for partition in partitions)

    def on_compared(self, peer: int, partition: int, n: int, whole: bool) -> None:
        """Record that a comparison has finished: this node now has everything that `peer` held of the partition.

        `whole` is false if the peer is itself bootstrapping, so that its copy may be incomplete.
        """
        compared = self.waiting.get((n, partition))
        if compared is not None:
            compared[peer] = whole
            if whole:
                self._last_received_ms = self._ports.clock.monotonic_ms()
            if not self._just_compared:
                self._ports.scheduler.call_soon(self._finish_just_compared)
            self._just_compared[n, partition] = True

    def on_records_received(self) -> None:
        """Keep waiting for the first new replica. Over a narrow link, one partition can take minutes."""
        self._awaits_first_replica = True
        self._last_received_ms = self._ports.clock.monotonic_ms()

    def on_converted(self, rank: RingRank) -> None:
        """Record that this node has converted its records to a bucket's new `conflicts` mode. `rank` identifies the
        plan."""
        self._converted_rank = rank
        self._record_completion()

    def _finish_just_compared(self) -> None:
        """Check which of the partitions just compared are finished. They are checked together, since thousands of
        comparisons can end at the same time."""
        compared, self._just_compared = self._just_compared, {}
        self._finish_if_complete([part for part in compared if part in self.waiting])

    def _check_progress(self) -> float:
        if self._ports.clock.monotonic_ms() - self._last_received_ms >= FIRST_REPLICA_WAIT_MS:
            self._awaits_first_replica = False
        self.urgent = self._finish_if_complete(list(self.waiting))
        return CHECK_INTERVAL_MS

    def _members_awaited(self, parts: Collection[PlacedPartition]) -> dict[PlacedPartition, list[int]]:
        """Return the members with which each of `parts` must still be compared. Empty once the plan is over."""
        view, me, stopped = self._view, self._ports.number, self._view.ring.stopped
        if view.ring.transition is None:
            return {}
        down = self._peers.unusable()
        found: dict[PlacedPartition, list[int]] = {}
        known: dict[tuple[object, ...], list[int]] = {}
        for (scheme, placed, compared, incomplete), run in self._runs_of(parts):
            before, *given_up = _source_groups(placed)
            stays = me in before
            alike = (scheme, before, *given_up, incomplete, *compared.items())
            if alike not in known:
                quorums = [found for found in view.quorums if found.scheme == scheme and (found.former or not stays)]
                whole = [peer for peer, is_whole in compared.items() if is_whole]
                lost = [*stopped, *(peer for peer, is_whole in compared.items() if not is_whole)]
                if stays or any(me in replicas for replicas in given_up):
                    (lost if incomplete else whole).append(me)
                awaited = sources_awaited(before, whole, lost, down, quorums, stays)
                for replicas in given_up:
                    every = [found for found in view.quorums if found.scheme == scheme]
                    awaited += sources_awaited(replicas, whole, lost, down, every, stays=True)
                known[alike] = sorted(awaited, key=lambda member: member in down)
            found.update(dict.fromkeys(run, known[alike]))
        return found

    def _finish_if_complete(self, parts: Collection[PlacedPartition]) -> bool:
        """Mark as finished those `parts` that need no more comparisons. Returns True if an unfinished one has a
        reachable source."""
        in_reach = False
        for part, awaited in self._members_awaited(parts).items():
            if awaited:
                in_reach = in_reach or self._peers.usable(awaited[0])
            else:
                del self.waiting[part]
        self._record_completion()
        return in_reach

    def _record_completion(self) -> None:
        """If all partitions are finished, record that durably, and then report it."""
        if self.waiting or not self._has_work or self._has_begun_saving or self._read_only_mode.reason:
            return
        if self._view.converting is not None and self._converted_rank != self._plan_rank:
            return
        rank, self._has_begun_saving = self._plan_rank, True
        seconds = (self._ports.clock.monotonic_ms() - self._began_ms) / 1000
        log.info("finished the bootstrap for the plan of ring version %d in %.1f s", rank[1], seconds)

        def synced(error: StorageError | None) -> None:
            if error is None:
                self.bootstrapped = rank
                self._on_bootstrapped(rank)

        try:
            self._storage.commits.flush()
            self._ports.engine.write([(Space.META, BOOTSTRAPPED_KEY, add_checksum(msgspec.msgpack.encode(rank)))])
            self._ports.engine.sync(synced)
        except StorageError as error:
            self._has_begun_saving = False
            log.error("could not record the end of the bootstrap: %s", error)

    # --- reports for operators ---

    def report(self) -> TransferReport:
        """Return this node's progress for `quorate transfers`, and the members that its partitions wait for."""
        elapsed_s = max(0.001, (self._ports.clock.monotonic_ms() - self._began_ms) / 1000)
        received = self._ports.counters.get("records_received_in_repair", 0) - self._records_at_start
        size_bytes = self._ports.counters.get("exchange_bytes", 0) - self._bytes_at_start
        job = self._ports.tasks.jobs.find("rebalance")
        return TransferReport(
            partitions=self.total,
            partitions_left=self._partitions_left(),
            received_records=received if self.total else 0,
            received_bytes=size_bytes if self.total else 0,
            bytes_per_s=round(size_bytes / elapsed_s) if self.waiting else 0,
            seconds_left=job.seconds_left if job is not None and self.waiting else None,
            waits_for=self._report_rows(),
        )

    def _partitions_left(self) -> int:
        """The partitions that have not had their first comparison, in which nearly all data arrives. It is 0 only when
        the later comparisons are over too."""
        uncopied = sum(not any(compared.values()) for compared in self.waiting.values())
        return max(1, uncopied) if self.waiting else 0

    def _report_rows(self) -> list[AwaitedPartitions]:
        groups: dict[tuple[int, ...], list[int]] = {}
        for (_, partition), awaited in self._members_awaited(sorted(self.waiting)).items():
            groups.setdefault(tuple(awaited), []).append(partition)
        return [
            AwaitedPartitions(
                partitions=sorted(set(partitions)),
                members=self._peers.names(list(members)),
                reason="to be compared with, or copied from, these replicas",
            )
            for members, partitions in sorted(groups.items())[:REPORT_ROWS_MAX]
        ]


def _source_groups(placed: JointPlacement) -> tuple[tuple[int, ...], ...]:
    """Return the groups of members to copy a partition from: its old replicas, and any further ones in other
    regions."""
    return (placed.bootstrap[0], *placed.given_up)
