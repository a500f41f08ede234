"""Collects the state of the cluster from the reports of its members."""

from collections.abc import Callable, Collection, Sequence
from typing import Any, Final, Protocol

import msgspec
from msgspec import UNSET, convert
from msgspec.structs import asdict, replace

from quorate import __version__
from quorate.base.databases import BUCKETS
from quorate.base.errors import StorageError
from quorate.base.failure import Code
from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.dynamo.gossip.answers import Wait, answers, serve_questions
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.interface.reports.activity import text_of
from quorate.interface.reports.availability import DEFAULT_BUCKETS, group_quorums
from quorate.interface.reports.documents import (
    AutoReplaceDocument,
    AwaitedMembers,
    BucketQuorum,
    ClusterDocument,
    MemberStatus,
)
from quorate.interface.reports.network import describe_network
from quorate.interface.reports.node_report import (
    AntiEntropyReport,
    AutoReplaceReport,
    GroupsReport,
    HistoryReport,
    HomeHints,
    KeptHints,
    NodeReport,
    PeerHealth,
    PeerLink,
    RecentLatency,
    SweepReport,
    TransferReport,
    TreesReport,
)
from quorate.interface.reports.reply import read_reply
from quorate.interface.reports.restores import restore_status
from quorate.metadata.placement.regions import owners_by_region, tokens_by_member
from quorate.metadata.plans.risks import Risk, find_risks
from quorate.metadata.restores import unfinished
from quorate.net.waits import run
from quorate.node.admin.probes import Probes
from quorate.node.admin.reports.links import combine_links, link_reports, unstable_pairs
from quorate.node.admin.reports.messages import StatusReply, StatusRequest
from quorate.node.admin.reports.overload import overload_report
from quorate.node.admin.reports.region_lag import describe_regions, region_lags
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.health.verdict import Sickness, Verdict
from quorate.node.common.ring.obstacles import lost_ring_vote_notice, lost_vote_notice, removal_command

POSSIBLY_LOST_MS: Final = 60_000.0
"""A member that is unreachable for this long is reported as possibly lost. A restart takes less time than this."""
NAMED_BUCKETS_MAX: Final = 32
"""The most buckets in one list of a node's report."""
_WITHDRAWN_TEXT: Final = "they exchange no data until a faulty disk recovers"


async def status_reports(peers: Peers, members: Sequence[int], timeout_ms: int) -> dict[int, NodeReport]:
    """Ask `members` for their reports (`Inspection.report`). Those that do not answer in time are left out."""
    found = await answers(peers, members, lambda id: StatusRequest(id, timeout_ms), timeout_ms)
    return {member: read_reply(NodeReport, msgspec.json.decode(reply.report)) for member, reply in found.items()}


class ReplacementReports(Protocol):
    """The parts of the reports that `node.admin.replacement` provides."""

    def report(self) -> AutoReplaceReport: ...

    def describe(self, members: Sequence[MemberStatus]) -> AutoReplaceDocument: ...

    def advise(self, members: Sequence[MemberStatus], lost: Collection[int]) -> str: ...


class Inspection(Component):
    """Builds the document behind `quorate status`."""

    replacement: ReplacementReports

    def __init__(
        self,
        node: NodeContext,
        probes: Probes,
        verdict: Verdict,
        *,
        writable_bytes: Callable[[], int | None],
        anti_entropy: Callable[[], dict[str, Any]],
        sweep: Callable[[], dict[str, Any]],
        transfer: Callable[[], TransferReport],
        out_of_touch: Callable[[], str],
        lacking: Callable[[], str],
        groups: Callable[[], dict[str, Any]],
        history: Callable[[], HistoryReport | None],
    ) -> None:
        super().__init__(node)
        self._probes = probes
        self._verdict = verdict
        self._writable_bytes = writable_bytes
        self._anti_entropy_report = anti_entropy
        self._sweep_report = sweep
        self._plan_bootstrap_report = transfer
        self._out_of_touch_advice = out_of_touch
        self._not_ready_reason = lacking
        self._groups_report = groups
        self._history_report = history
        self.last_backup_s = 0
        """When the last backup that contains every acknowledged write began, in Unix seconds, or 0. Set by the
        server."""
        self.is_local = False
        """True under `quorate up`. Set by the server."""
        self._started_ms = node.ports.clock.monotonic_ms()
        self._risks: list[Risk] = []
        self._risks_ring_version = -1
        """The ring version for which `_risks` was computed."""
        serve_questions(node.peers, StatusRequest, self._answer_status_request)

    async def _report_with_links(self) -> NodeReport:
        if self._probes.measure_links is None:
            return self.report()
        links = await Wait[dict[int, PeerLink]](self._probes.measure_links)
        named = {self._view.names[number]: link for number, link in links.items() if number in self._view.names}
        return replace(self.report(), network=named)

    def report(self) -> NodeReport:
        now_ms = self._ports.clock.monotonic_ms()
        state = "fenced" if self._read_only_mode.no_growth_reason else "up" if self._view.is_member else "left"
        reason = self._read_only_mode.no_growth_reason
        if state == "up" and not self._view.serves:
            state, reason = "waiting", self._rings.why_not_serving
        notices = [self._out_of_touch_advice(), self._peers.clocks.notice, lost_vote_notice(self._node)]
        reason = "; ".join(filter(None, dict.fromkeys([reason, self._verdict.describe(), *notices])))
        sickness = self._verdict.sickness
        regions = region_lags(self._node)
        connected = [number for number in self._view.other_numbers if self._ports.transport.connected(number)]
        sizes = self._node.sizes.report()
        latencies = {kind: recent.describe(now_ms) for kind, recent in self._load.measures.recent.items()}
        groups = convert(self._groups_report(), GroupsReport)
        full = [one.message for one in self._node.quotas.full.values() if one.code is Code.BUCKET_FULL]
        return NodeReport(
            name=self._peers.names([self._ports.number])[0],
            state=state,
            reason=reason,
            not_ready_because=self._not_ready_reason(),
            cannot_vote_because=lost_ring_vote_notice(self._node) or UNSET,
            version=__version__,
            feature_level=self._view.metadata.level,
            feature_level_max=FEATURE_LEVEL_MAX,
            uptime_s=round((now_ms - self._started_ms) / 1000, 1),
            ring_version=self._view.version,
            in_flight_requests=self._load.in_flight,
            requests=self._load.measures.requests(),
            latency_ms=convert(latencies, dict[str, RecentLatency]),
            disk_free_fraction=self._free_disk_fraction(),
            disk_wait_s=round(self._ports.engine.reads.waited_ms / 1000, 3),
            disk_state=(Sickness.NONE if sickness is Sickness.FAR else sickness).value,
            is_far=sickness is Sickness.FAR or UNSET,
            sync_ms=round(self._verdict.syncs.sync_ms),
            connected_to=self._peers.names(connected),
            peers=self._peers_document(),
            hints=self._kept_hints(),
            single_copy_writes=self._node.lone_copies.count or UNSET,
            partitions_being_filled=len(self._bootstrap.partitions),
            filling_waits_for=self._peers.names(self._bootstrap.waits_for()),
            awaits_hints_from=self._peers.names(list(self._bootstrap.peers_with_hints)),
            trees=convert(self._storage.trees.report(), TreesReport),
            store_damage=self._storage.records.damage.notice,
            certificate_fault=self._probes.certificate_fault() or UNSET,
            admin_port_fault=self._probes.admin_port_fault() or UNSET,
            partial_transactions=self._storage.emptied.notice,
            emptied_by_ring_version=self._storage.emptied.version or UNSET,
            anti_entropy=convert(self._anti_entropy_report(), AntiEntropyReport),
            sweep=convert(self._sweep_report(), SweepReport),
            transfer=self._plan_bootstrap_report(),
            change_in_progress=self._view.ring.transition is not None,
            data_bytes=self._ports.engine.data_bytes(),
            live_bytes=sizes.get("live_bytes", UNSET),
            dead_bytes=sizes.get("dead_bytes", UNSET),
            spreading_advice=self._node.sizes.spreading_advice() or UNSET,
            requests_in_flight_max=self._load.queue.window if self._load.queue.is_full() else self._load.limit(),
            overload=overload_report(self._load),
            clients_held_bytes=self._load.memory.held_bytes + self._load.memory.reading_bytes,
            clients_held_bytes_max=self._load.memory.bytes_max,
            background_rate_per_s=round(self._load.background.rate_per_s),
            open_intents=sum(one.intent is not None for one in self._storage.consensus_records.open.values()),
            groups=groups,
            tasks=self._ports.tasks.report(),
            jobs=self._ports.tasks.jobs.report(),
            counters=dict(sorted(self._ports.counters.items())),
            regions=regions or UNSET,
            links=link_reports(self._node) or UNSET,
            lost_connections=self._node.cross_region.links.lost_connections() or UNSET,
            last_backup_s=self.last_backup_s or UNSET,
            unfinished_restores=len(unfinished(self._view.bucket_epochs)) or UNSET,
            history=self._history_report() or UNSET,
            led_buckets=self._led_buckets(groups) or UNSET,
            writable_bytes=self._writable_bytes(),
            auto_replace=self.replacement.report(),
            full_limits=full[:NAMED_BUCKETS_MAX] or UNSET,
        )

    def _led_buckets(self, groups: GroupsReport) -> list[str | None]:
        """The buckets whose keys all belong to one replica group that this node leads."""
        pins = self._view.metadata.buckets.pins
        # A database that shares the pin of database 0 has no named view.
        databases = list(BUCKETS.values()) if pins and pins.databases else []
        buckets = {name: self._view.bucket(name) for name in (DEFAULTS, *databases)} | self._view.named()
        return [
            None if name == DEFAULTS else text_of(name)
            for name, bucket in buckets.items()
            if bucket.uses_consensus
            and bucket.properties.placement
            and " ".join(self._peers.names(sorted(bucket.placements[0].read_replicas))) in groups.leading
        ][:NAMED_BUCKETS_MAX]

    def _free_disk_fraction(self) -> float:
        try:
            return round(self._ports.engine.free_fraction(), 4)
        except StorageError:
            return 0.0

    def _kept_hints(self) -> KeptHints:
        """The hints that this node holds, by the name of the replica that they are for."""
        by_name = {
            self._peers.names([replica])[0]: HomeHints(count.hints, count.size_bytes)
            for replica, count in sorted(self._storage.hints.backlog_by_replica.items())
        }
        return KeptHints(self._storage.hints.size_bytes, self._ports.options.hints_bytes_max, by_name)

    def _peers_document(self) -> dict[str, PeerHealth]:
        """The state of each other member according to this node's failure detector, with the reason."""
        peers = {}
        for number in self._view.other_numbers:
            opinion = self._peers.detector.view(number, self._ports.clock.monotonic_ms())
            reason = _WITHDRAWN_TEXT if number in self._peers.dispatch.barred else opinion.reason
            peers[self._view.names[number]] = PeerHealth(opinion.state, reason, round(opinion.latency_ms, 3))
        return peers

    def status(self, reply: Callable[[ClusterDocument], None]) -> None:
        """Reply with the report of every member, or with the reason why it sent none."""
        run(self._all_reports(), lambda found: reply(self._status_document(found)))

    async def _all_reports(self) -> dict[int, NodeReport]:
        others = await self._reports_of_others()
        return others | {self._ports.number: await self._report_with_links()}

    async def _reports_of_others(self) -> dict[int, NodeReport]:
        """Late members are asked again if they still send, or are so distant that a lost packet explains the delay."""
        timeout_ms = self._ports.options.request_timeout_ms // 2
        asked_ms = self._ports.clock.monotonic_ms()
        reports = await status_reports(self._peers, self._view.other_numbers, timeout_ms)
        late = [
            member
            for member in self._view.other_numbers
            if member not in reports
            and (member in self._peers.detector.distant or self._ports.transport.heard_ms(member) > asked_ms)
        ]
        if late:
            reports |= await status_reports(self._peers, late, 2 * timeout_ms)
        return reports

    def _status_document(self, reports: dict[int, NodeReport]) -> ClusterDocument:
        ring = self._view.ring
        tokens = tokens_by_member(ring)
        members = [
            MemberStatus(
                **asdict(one),
                tokens=tokens[one.number],
                report=reports.get(one.number) or self._missing_report(one.number),
            )
            for one in ring.members
        ]
        defaults = self._view.bucket(DEFAULTS)
        status = ClusterDocument(
            ring.cluster_id,
            ring.version,
            ring.partitions,
            self._peers.names([self._ports.number])[0],
            members,
            feature_level=self._view.metadata.level,
            regions=describe_regions(members, defaults.properties, next(iter(owners_by_region(ring)))) or UNSET,
            awaited=self._possibly_lost_members(members),
            auto_replace=self.replacement.describe(members),
            secret_rotating=len(self._view.metadata.secrets) > 1,
            links=combine_links(members),
            unstable_pairs=unstable_pairs(members),
            is_local=self.is_local,
            unix_ms=self._ports.clock.wall_ms(),
            quorums_overlap=defaults.r + defaults.w > defaults.properties.n,
            restores=[restore_status(*one) for one in unfinished(self._view.bucket_epochs).items()],
        )
        return replace(
            status, warnings=self._warnings(status), network=describe_network(status, self._bucket_quorums())
        )

    def _missing_report(self, member: int) -> NodeReport:
        """Its JSON has only two fields, so that no reader takes the other fields' defaults for figures."""
        document = {"state": "unreachable", "reason": "no connection"}
        if self._ports.transport.connected(member):
            document = {"state": "silent", "reason": "connected, but did not answer in time"}
        return read_reply(NodeReport, document)

    def _bucket_quorums(self) -> list[BucketQuorum]:
        named = {text_of(name): bucket.properties for name, bucket in self._view.named().items() if name != DEFAULTS}
        return group_quorums({DEFAULT_BUCKETS: self._view.bucket(DEFAULTS).properties} | named)

    def _warnings(self, status: ClusterDocument) -> list[Risk]:
        """Warnings about the data or availability that the failure of one host could cost
        (`metadata.plans.risks`), each with a remedy."""
        view = self._view
        if not view.serves:
            return []  # Give no warnings: a node that is not serving may have an outdated ring.
        if self._risks_ring_version != view.version:
            self._risks_ring_version, self._risks = view.version, find_risks(view.metadata, view.joint)
        bootstrapping = status.shorten(one.name for one in status.members if one.report.partitions_being_filled)
        if not bootstrapping:
            return self._risks
        text = f"the replicas on {', '.join(bootstrapping)} are still being filled"
        remedy = "Wait until they are filled; `quorate status` shows the progress."
        return [*self._risks, Risk(None, text, remedy)]

    def _possibly_lost_members(self, members: list[MemberStatus]) -> AwaitedMembers | None:
        """The members that may be lost for good, and the command that removes them, or None. A member is listed if it
        has long been unreachable, or blocks tombstone removal or a bootstrap."""
        reports = [member.report for member in members]
        reached = {name: True for report in reports for name in report.connected_to}
        away_since_ms = self._ports.clock.monotonic_ms() - POSSIBLY_LOST_MS
        away = [number for number, since_ms in self._peers.disconnected.items() if since_ms <= away_since_ms]
        witnesses = [one for one in reports if not one.has_faulty_disk]  # A withdrawn node misses healthy members.
        names = {name: True for report in witnesses for name in [*report.sweep.waits_for, *report.filling_waits_for]}
        names |= {name: True for name in self._peers.names(away) if name not in reached}
        lost = [member.number for member in members if member.name in names]
        # The remedy depends on whether a majority can vote on a ring change. A bootstrapping member does not count,
        # because it may have lost its disk.
        voting = [one.number for one in members if one.report.state == "up" and not one.report.partitions_being_filled]
        majority = self._rings.chain.votes.is_majority(voting)
        if not lost or (majority and self._view.ring.transition is not None):
            return None  # `quorate transfers` already shows what a running membership change waits for.
        advice = self.replacement.advise(members, lost) if majority else ""
        remedy = advice or f"run {removal_command(self._view, lost, may_plan=majority)}"
        return AwaitedMembers([member.name for member in members if member.name in names], remedy)

    async def _answer_status_request(self, question: StatusRequest) -> StatusReply:
        return StatusReply(question.id, msgspec.json.encode((await self._report_with_links()).document))
