"""Tells the sizes of this node and of the whole cluster, from counters (`replica.sizes`). It reads no record.

Each partition is counted by its first replica that is reachable and has all its data. Members are asked only while
someone uses the result, so an idle cluster sends nothing.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from math import inf
from typing import Final

from quorate.base.admission.background import BackgroundAdmission
from quorate.base.keyspace import ALL_BUCKETS
from quorate.base.node_ports import Ports
from quorate.dynamo.gossip.answers import answers_with_own, serve_questions
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.store.bootstrap import Bootstrap
from quorate.interface.reports.bucket_sizes import EVERY_BUCKET, ClusterSizes, Size
from quorate.metadata.placement.pin_sizes import spreading_advice
from quorate.metadata.view import NodeView
from quorate.net.messages import Status
from quorate.net.waits import Wait, pause, run, within
from quorate.node.common.limits.messages import SizesAsk, SizesReply
from quorate.node.common.peers.needed_members import needed_members
from quorate.node.common.peers.node_peers import NodePeers
from quorate.replica.sizes.counters import OTHERS
from quorate.replica.sizes.recount import Recount
from quorate.replica.sizes.sums import Sums, counting_member
from quorate.replica.storage import NodeStorage

REFRESH_MS: Final = 2_000
EXPIRY_INTERVAL_MS: Final = 20_000
"""Sums are made on demand, and this often besides, because only they free the counters of TTLs that have ended."""
TIMEOUT_MS: Final = 1_000
SYNC_WAIT_MS: Final = 500
TALLIES_PER_STEP: Final = 2_048
ROUNDS_MAX: Final = 4
COMPARISONS_MAX: Final = 3
"""Writes in flight make replicas differ for a moment. A difference that lasts may be one of missed writes."""
OUTLIERS_MAX: Final = 16
DOMINANT_SHARE: Final = 0.6


class Sizes:
    """Adds up this node's counters, and collects the other members' sums."""

    def __init__(
        self,
        ports: Ports,
        view: NodeView,
        peers: NodePeers,
        storage: NodeStorage,
        bootstrap: Bootstrap,
        budget: BackgroundAdmission,
    ) -> None:
        self._ports = ports
        self._view = view
        self._peers = peers
        self._storage = storage
        self._bootstrap = bootstrap
        self._sums: Sums | None = None
        self.recount = Recount(ports, view, budget, storage, storage.sizes)
        ports.tasks.add("sizes", self._drop_expired_slots, 0)
        serve_questions(peers, SizesAsk, self._answer)

    def report(self) -> dict[str, int]:
        """This node's own bytes, for its status. Empty while they are being recounted. With more than
        `TALLIES_PER_STEP` tallies, the sums are those that the previous call has asked for."""
        run(self.own_sums(REFRESH_MS))
        if self._sums is None or not self._sums.is_complete:
            return {}
        return {"live_bytes": self._sums.local.live_bytes, "dead_bytes": self._sums.local.dead_bytes}

    def spreading_advice(self) -> str:
        """What to spread so that a new host relieves this node's disk, by the sums of `report`. Usually empty."""
        sizes = {} if self._sums is None else self._sums.local_bytes_by_name()
        return spreading_advice(self._view.metadata.buckets, sizes, DOMINANT_SHARE)

    async def collect(
        self, age_ms_max: int = 0, among: tuple[bytes, ...] = EVERY_BUCKET, may_estimate: bool = False
    ) -> ClusterSizes | None:
        """Ask the members now. None if some partition has no replica that can count it."""
        replies = await self._survey_healthy(age_ms_max, among, may_estimate)
        replies = replies or await self.survey(age_ms_max, among, may_estimate)
        sizes = sizes_by_name(replies.values())
        others = sizes.pop(OTHERS, Size())
        return ClusterSizes(sizes, others, may_estimate) if replies else None

    async def collect_or_estimate(self, among: tuple[bytes, ...]) -> ClusterSizes | None:
        among = EVERY_BUCKET if b"*" in among else among
        return await self.collect(0, among) or await self.collect(REFRESH_MS // 2, among, may_estimate=True)

    async def _survey_healthy(
        self, age_ms_max: int, among: tuple[bytes, ...], may_estimate: bool
    ) -> dict[int, SizesReply]:
        """Like `survey`, but without the demoted members. Empty if there are none, or if they are needed: to count a
        partition, or to decide between replicas that differ."""
        view, peers = self._view, self._peers
        others = needed_members(view, peers, view.listed(ALL_BUCKETS, among))
        if not view.serves or others == list(filter(peers.usable, view.other_numbers)):
            return {}
        members = sorted([self._ports.number, *others])
        for _ in range(COMPARISONS_MAX):
            found = await self._ask(members, age_ms_max, among, may_estimate, not age_ms_max)
            if not _outliers(found):
                return found if self._able_to_count(found, among) == members else {}
        return {}

    async def survey(
        self,
        age_ms_max: int,
        among: tuple[bytes, ...] = EVERY_BUCKET,
        may_estimate: bool = False,
    ) -> dict[int, SizesReply]:
        """The share of each member that can count. Empty if the survey has failed."""
        view = self._view
        if not view.serves:
            return {}
        members = sorted([self._ports.number, *filter(self._peers.usable, view.other_numbers)])
        should_compare = not age_ms_max
        for _ in range(ROUNDS_MAX):
            if not self._have_all_partitions(members, among):
                break
            found = await self._ask(members, age_ms_max, among, may_estimate, should_compare)
            able = self._able_to_count(found, among)
            if able == members and should_compare:
                should_compare = False
                for outlier in _outliers(found):
                    rest = [member for member in able if member != outlier]
                    able = rest if self._have_all_partitions(rest, among) else able
            if able == members:
                return found
            members = able
        return {}

    async def _ask(
        self, members: list[int], age_ms_max: int, among: tuple[bytes, ...], may_estimate: bool, compares: bool
    ) -> dict[int, SizesReply]:
        ask = partial(
            SizesAsk, members=members, age_ms_max=age_ms_max, among=among, may_estimate=may_estimate, compares=compares
        )
        others = [member for member in members if member != self._ports.number]
        found = await answers_with_own(self._peers, others, ask, TIMEOUT_MS, self._answer)
        return {member: found[member] for member in members if member in found}  # This node may be an outlier.

    def _able_to_count(self, replies: dict[int, SizesReply], among: tuple[bytes, ...]) -> list[int]:
        """A read-only member misses writes, so it counts only if the others lack some partition."""
        writable = sorted(member for member, reply in replies.items() if reply.status == Status.OK)
        read_only = [member for member, reply in replies.items() if reply.status == Status.FENCED]
        if read_only and not (writable and self._have_all_partitions(writable, among)):
            return sorted(writable + read_only)
        return writable

    def _have_all_partitions(self, members: list[int], among: tuple[bytes, ...]) -> bool:
        return set(members) >= set(self._view.names) or all(
            counting_member(one, members)
            for bucket in self._view.listed(ALL_BUCKETS, among)
            for one in self._view.partitions_by_placement(bucket.scheme)
        )

    async def own_sums(self, age_ms_max: int) -> Sums:
        return await self._sum([] if self._sums is None else self._sums.members, age_ms_max)

    async def estimate_keys(self) -> float:
        """Extrapolate the cluster's keys from this node's, without a message. Infinite during a recount."""
        sums = await self.own_sums(REFRESH_MS)
        share = min(1.0, self._view.bucket(DEFAULTS).n / len(self._view.names))
        return sums.local.keys / share if sums.is_complete else inf

    async def _drop_expired_slots(self) -> float:
        await self.own_sums(REFRESH_MS)
        return EXPIRY_INTERVAL_MS

    async def _sum(self, members: list[int], age_ms_max: int) -> Sums:
        now_ms = self._ports.clock.wall_ms()
        sums = self._sums
        if sums and sums.members == members and sums.is_current(now_ms, age_ms_max):
            return sums
        self._sums = await self._sum_afresh(members, EVERY_BUCKET)
        return self._sums

    async def _sum_afresh(self, members: list[int], among: tuple[bytes, ...]) -> Sums:
        sums = Sums(self._storage.sizes, self._view, self._ports.number, members, self._ports.clock.wall_ms(), among)
        while sums.advance(TALLIES_PER_STEP):
            await pause(self._ports, 0)
        return sums

    async def _answer(self, ask: SizesAsk) -> SizesReply:
        # An exact answer includes the latest writes of `conflicts=none` keys.
        is_applied = bool(ask.age_ms_max) or await self._storage.tails.applied(ALL_BUCKETS)
        if ask.among == EVERY_BUCKET:
            sums = await self._sum(list(ask.members), ask.age_ms_max)
        else:
            sums = await self._sum_afresh(list(ask.members), ask.among)
        is_synced = bool(ask.age_ms_max) or await self._wait_for_counted_writes()
        scale = 1.0 if sums.is_complete else sums.extrapolation() if ask.may_estimate else None
        if (
            scale is None
            or sums.is_ambiguous
            or not (is_applied and is_synced and self._view.serves)
            or self._bootstrap.lacks_writes()
            or (self._storage.commits.failed and not ask.may_estimate)  # Its counters include the batch that failed.
        ):
            return SizesReply(ask.id, Status.NOT_READY, [])
        rows = [(name, *one.figures(scale)) for name, one in sums.share.items()]
        held = [(list(replicas), keys) for replicas, keys in sums.keys_by_replicas.items()] if ask.compares else []
        is_writable = self._peers.usable(self._ports.number)
        return SizesReply(ask.id, Status.OK if is_writable else Status.FENCED, rows, held)

    async def _wait_for_counted_writes(self) -> bool:
        """The counters include writes that a power cut could undo, so wait for the sync that the last of them has
        asked for. False if that takes too long."""
        commits = self._storage.commits
        commits.flush()
        unsynced = commits.unsynced
        if commits.failed or not unsynced.sync_by_batch:
            return True
        latest = unsynced.sync_by_batch[max(unsynced.sync_by_batch)]

        def wait(resume: Callable[[bool], None]) -> None:
            if not unsynced.wait(latest, resume):
                resume(False)

        return not self._peers.has_withdrawn and await within(self._ports, Wait(wait), SYNC_WAIT_MS, late=False)


def _outliers(replies: dict[int, SizesReply]) -> list[int]:
    """The members whose counts differ from the median of their fellow replicas, farthest first.

    A replica may not know that it has missed writes. If three count 60, 43 and 60 keys, the second has.
    """
    counts: dict[frozenset[int], Counter[int]] = {}
    for member, reply in replies.items():
        for numbers, keys in reply.keys_by_replicas:
            if member in numbers:
                counts.setdefault(frozenset(numbers), Counter())[member] += keys
    distances: Counter[int] = Counter()
    for replicas, by_member in counts.items():
        asked = sorted(replicas & replies.keys())
        median = sorted([by_member[member] for member in asked])[len(asked) // 2]
        for member in asked:
            distances[member] += abs(by_member[member] - median)
    return [member for member, distance in distances.most_common(OUTLIERS_MAX) if distance]


def sizes_by_name(replies: Iterable[SizesReply]) -> dict[bytes, Size]:
    sizes: dict[bytes, Size] = {}
    for reply in replies:
        for row in reply.sizes:
            sizes[row[0]] = sizes.get(row[0], Size()) + Size(*row[1:])
    return sizes
