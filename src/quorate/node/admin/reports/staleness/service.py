"""Estimates how likely a read is to be stale, by Monte Carlo simulation (`trials`) of this node's measured latencies.

One computation runs at a time, in slices of about a millisecond, and its result is reused for `STALENESS_KEPT_MS`.
Round trips to peers do not show how long the coordinator's local write takes, so this module times a few local commits.
"""

from typing import NamedTuple

from msgspec import UNSET, convert
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.keyspace import check_bucket_name
from quorate.base.limits import (
    STALENESS_COMMITS,
    STALENESS_DURATION_MS_MAX,
    STALENESS_GROUPS_MAX,
    STALENESS_KEPT_MS,
    STALENESS_SAMPLES_MIN,
    STALENESS_SLICE_PAUSE_MS,
    STALENESS_SLICE_REPLICAS,
    STALENESS_TRIALS,
    STALENESS_WAITING_MAX,
)
from quorate.dynamo.ring.view import BucketView
from quorate.interface.reports.documents import Freshness, Measurements, StalenessDocument
from quorate.net.waits import pause, run
from quorate.node.admin.reports.region_lag import region_lags
from quorate.node.admin.reports.staleness.figures import configurations, links_of, resolution
from quorate.node.admin.reports.staleness.trials import REPORTED_DELAYS_MS, Trials
from quorate.node.common.component import Component, Reply
from quorate.node.common.context import NodeContext
from quorate.node.common.peers.one_way_latencies import LatencySummary

_BucketKind = tuple[int, bool]
"""A bucket's n, and whether its writes are fsynced. Buckets that agree in both share one simulation."""


class _ComputedFigures(NamedTuple):
    """The cached result of one simulation, with its time and the latencies that it used."""

    at_ms: float
    measured: LatencySummary
    trials: Trials


class Staleness(Component):
    """Answers requests for staleness estimates, and caches the results."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._figures_by_kind: dict[_BucketKind, _ComputedFigures] = {}
        self._queued_requests: list[tuple[bytes, Reply[StalenessDocument]]] = []
        self._is_computing = False

    def ask(self, bucket: bytes, reply: Reply[StalenessDocument]) -> None:
        """Reply with the staleness estimate for `bucket`. An empty name selects the default bucket settings."""
        try:
            if bucket:
                check_bucket_name(bucket)
        except CallerError as error:
            reply(Failure("caller", str(error)))
            return
        if len(self._queued_requests) >= STALENESS_WAITING_MAX:
            text = "too many staleness estimates are already queued; try again later"
            reply(Failure("overloaded", text, retry_after_ms=STALENESS_KEPT_MS))
            return
        self._queued_requests.append((bucket, reply))
        if not self._is_computing:
            self._is_computing = True
            run(self._compute_queued())

    async def _compute_queued(self) -> None:
        while self._queued_requests:
            bucket, reply = self._queued_requests.pop(0)
            reply(await self._estimate_staleness(bucket))
        self._is_computing = False

    async def _estimate_staleness(self, bucket: bytes) -> StalenessDocument | Failure:
        view = self._view.bucket(bucket)
        kind = (view.properties.n, view.synced)
        now_ms = self._ports.clock.monotonic_ms()
        self._figures_by_kind = {
            known: found for known, found in self._figures_by_kind.items() if now_ms - found.at_ms < STALENESS_KEPT_MS
        }
        if kind not in self._figures_by_kind:
            reason = await self._run_trials(view, kind)
            if reason:
                measured = self._peers.latencies.measured(now_ms, ())
                return self._document_header(bucket, view, measured, reason)
            now_ms = self._ports.clock.monotonic_ms()
        found = self._figures_by_kind[kind]
        trials = found.trials
        return replace(
            self._document_header(bucket, view, found.measured, ""),
            replicas=trials.replicas,
            computed_s_ago=round((now_ms - found.at_ms) / 1000, 1),
            trials=trials.done,
            resolution=resolution(trials, found.measured.write_count),
            times_ms=list(REPORTED_DELAYS_MS),
            configurations=convert(configurations(trials, view.r, view.w), list[Freshness]),
        )

    def _document_header(
        self, bucket: bytes, view: BucketView, measured: LatencySummary, reason: str
    ) -> StalenessDocument:
        regions, window_s = region_lags(self._node), round(measured.window_ms / 1000, 1)
        return StalenessDocument(
            bucket=bucket.decode(errors="backslashreplace") if bucket else None,
            seen_by=self._peers.names([self._ports.number])[0],
            n=view.properties.n,
            r=view.r,
            w=view.w,
            measured=Measurements(measured.write_count, measured.read_count, STALENESS_SAMPLES_MIN, window_s),
            ready=not reason,
            reason=reason,
            region=(self._view.region or "") if regions else UNSET,
            regions=regions or UNSET,
        )

    async def _run_trials(self, view: BucketView, kind: _BucketKind) -> str:
        """Run the trials for buckets of this `kind`, and cache the result. Returns an empty string on success, and
        otherwise the reason why there is no estimate."""
        groups = self._sample_replica_sets(view)
        if not groups:
            return "this node is not a replica of any key of this bucket; use another node"
        peers = sorted({peer for group in groups for peer in group})
        measured = self._peers.latencies.measured(self._ports.clock.monotonic_ms(), peers)
        if groups[0] and measured.write_count < STALENESS_SAMPLES_MIN:
            return f"not enough measurements yet ({measured.write_count} of {STALENESS_SAMPLES_MIN})"
        began_ms = self._ports.clock.monotonic_ms()
        commits = await self._time_commits(view.synced, began_ms + STALENESS_DURATION_MS_MAX / 4)
        if not commits:
            return f"this node is not accepting writes: {self._read_only_mode.reason}"
        links = links_of(measured, peers)
        linked = [[links[peer] for peer in group] for group in groups]
        trials = Trials(lambda chance: commits[int(chance * len(commits))], linked, self._ports.rng.random)
        slice_trials = max(1, STALENESS_SLICE_REPLICAS // trials.replicas)
        while trials.done < STALENESS_TRIALS:
            trials.run(min(slice_trials, STALENESS_TRIALS - trials.done))
            if self._ports.clock.monotonic_ms() - began_ms >= STALENESS_DURATION_MS_MAX:
                break
            await pause(self._ports, STALENESS_SLICE_PAUSE_MS)
        self._figures_by_kind[kind] = _ComputedFigures(self._ports.clock.monotonic_ms(), measured, trials)
        return ""

    def _sample_replica_sets(self, view: BucketView) -> list[tuple[int, ...]]:
        """Pick an evenly spaced sample of the partitions that this node coordinates, and return the other replicas of
        each.
        """
        own = [placement.other_read_replicas for placement in view.placements if placement.coordinates]
        if not own:
            return []
        most = max(len(others) for others in own)
        whole = [others for others in own if len(others) == most]
        return whole[:: -(-len(whole) // STALENESS_GROUPS_MAX)]

    async def _time_commits(self, synced: bool, until_ms: float) -> list[float]:
        """The durations of a few local commits, in milliseconds. Empty if this node cannot commit."""
        found = []
        for _ in range(STALENESS_COMMITS):
            began_ms = self._ports.clock.monotonic_ms()
            if not await self._storage.commits.committed(synced):
                return []
            found.append(self._ports.clock.monotonic_ms() - began_ms)
            if self._ports.clock.monotonic_ms() >= until_ms:
                break
            await pause(self._ports, STALENESS_SLICE_PAUSE_MS)
        return found
