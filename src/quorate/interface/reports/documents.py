"""The types of the documents in which a cluster reports on itself. The OpenAPI description is generated from them.

A newer node may add fields. Readers must ignore unknown fields.
"""

from collections.abc import Iterable
from functools import cached_property
from operator import itemgetter
from typing import Any, Literal

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import asdict, replace

from quorate.base.feature_level import FIRST_LEVEL
from quorate.base.jobs import JobReport
from quorate.base.members import Member
from quorate.base.tasks import TaskReport
from quorate.interface.reports.buckets import QuorumDocument
from quorate.interface.reports.node_report import (
    HomeHints,
    KeptHints,
    LinkReport,
    NodeReport,
    PeerHealth,
    RegionLag,
    TransferFigures,
)
from quorate.interface.reports.reply import Admin
from quorate.metadata.plans.losses import Loss
from quorate.metadata.plans.risks import Risk
from quorate.metadata.workers import named_hosts


class MemberStatus(Member, frozen=True, kw_only=True):
    """A member, with the status report that it sent."""

    tokens: int
    report: NodeReport


class AwaitedMembers(msgspec.Struct, frozen=True):
    """The members that may be lost for good, and the command that removes them."""

    members: list[str]
    remedy: str


class SpareStatus(msgspec.Struct, frozen=True):
    """A host that waits to replace a dead one. Its state is unknown for a moment after the answering node starts."""

    name: str
    state: Literal["ready", "down", "unknown"]
    workers: int = 0
    zone: str = ""
    region: str = ""
    differences: list[str] = []
    """The settings in which it differs from the members. Such a spare cannot be used, so it is `down`."""


class AutoReplaceDocument(Admin, frozen=True):
    """The setting of `quorate auto-replace`, and what it does next."""

    delay_s: int = 0
    state: Literal["off", "watching", "scheduled", "running", "blocked"] = "off"
    spares: list[SpareStatus] = []
    warnings: list[str] = []
    text: str = ""
    """What happens about a silent host and when, or why nothing can."""
    due_in_s: int | None = None


class LinkStatus(LinkReport, frozen=True, kw_only=True):
    """The sum of what the nodes in the region `source` report about one target."""

    source: str
    catch_up_s: int | None
    """The time until the backlog is gone: 0 if the link keeps up, and null if no end is in sight."""


class UnstablePair(msgspec.Struct, frozen=True):
    """Two nodes that have lost their connection several times in the last five minutes."""

    nodes: tuple[str, str]
    losses: int


class NetworkFault(msgspec.Struct, frozen=True):
    """A node that does not answer, or a link that does not work. A `silent` node may be dead or cut off."""

    kind: Literal["stopped", "silent", "partition", "cut", "one-way", "lossy", "rejected"]
    nodes: list[str]
    text: str
    advice: str


class NetworkEffect(msgspec.Struct, frozen=True):
    """What happens to the requests for some buckets."""

    kind: Literal["works", "stale", "fails"]
    text: str


class NetworkSide(msgspec.Struct, frozen=True):
    """Nodes that reach each other, directly or through others. `effects` is empty in a healthy cluster."""

    nodes: list[str]
    effects: list[NetworkEffect]


class BucketQuorum(msgspec.Struct, frozen=True):
    """The properties that decide which faults some buckets tolerate. `buckets` names them for people."""

    buckets: str
    n: int
    r: int
    w: int
    strict: bool
    consensus: bool
    accepts_alone: bool = False


class NetworkDocument(msgspec.Struct, frozen=True):
    """The faults of the network, and their effects. The first side is that of the answering node."""

    faults: list[NetworkFault] = []
    sides: list[NetworkSide] = []
    quorums: list[BucketQuorum] = []


class RegionStatus(msgspec.Struct, frozen=True):
    """A region, with its number of nodes, and how many of them are up."""

    region: str
    nodes: int
    up: int
    deciding: bool
    behind: dict[str, RegionLag]
    nodes_needed: int | UnsetType = UNSET
    """Present if the region is too small to store the buckets with the defaults."""


class RestoreStatus(msgspec.Struct, frozen=True):
    """A restore that is running, or was interrupted. In its lists of buckets, null stands for all."""

    id: int
    mode: Literal["load", "merge", "replace"]
    buckets: list[str | None]
    loading: list[str | None]
    """The buckets that refuse clients."""
    text: str
    finish_command: str
    abort_command: str


class ClusterDocument(Admin, frozen=True):
    """The cluster as one node sees it, with the report of every node that answers."""

    cluster_id: str
    ring_version: int
    partitions: int
    seen_by: str
    members: list[MemberStatus]
    feature_level: int = FIRST_LEVEL
    """The feature level, which limits the data and message formats that nodes may use. Raise it with `quorate level
    raise` after an upgrade."""
    warnings: list[Risk] = []
    regions: list[RegionStatus] | UnsetType = UNSET
    """Present if the cluster has several."""
    awaited: AwaitedMembers | None = None
    secret_rotating: bool = False
    links: list[LinkStatus] = []
    unstable_pairs: list[UnstablePair] = []
    auto_replace: AutoReplaceDocument = msgspec.field(default_factory=AutoReplaceDocument)
    network: NetworkDocument = msgspec.field(default_factory=NetworkDocument)
    is_local: bool = False
    """True if `quorate up` or `quorate.local()` runs the answering node."""
    unix_ms: int = 0
    """The time by the answering node's clock."""
    quorums_overlap: bool = False
    """True if r + w > n in buckets with the defaults."""
    restores: list[RestoreStatus] = []
    """The restores that are neither finished nor aborted."""

    @cached_property
    def document(self) -> dict[str, Any]:
        """Passes on the reports as they came, because a newer node may have added fields."""
        members = [msgspec.to_builtins(one) | {"report": one.report.document} for one in self.members]
        return {**msgspec.to_builtins(replace(self, members=[])), "members": members}

    @property
    def jobs(self) -> list[NodeJob]:
        return [NodeJob(**asdict(job), node=one.name) for one in self.members for job in one.report.jobs]

    @property
    def hosts(self) -> list[tuple[str, list[MemberStatus]]]:
        """Each host's name, with its workers. A node that is not a worker counts as a host."""
        return named_hosts(self.members)

    @property
    def peer_health(self) -> dict[str, PeerHealth]:
        """The other members, as the answering node sees them."""
        return next((member.report.peers for member in self.members if member.name == self.seen_by), {})

    def shorten(self, names: Iterable[str]) -> list[str]:
        """Return the node `names`, with a host's name in place of its workers if all of them are included."""
        short = {name: name for name in names}
        for host, workers in self.hosts:
            if all(one.name in short for one in workers):
                short |= {one.name: host for one in workers}
        return list(dict.fromkeys(short.values()))


class RingDocument(Admin, frozen=True, omit_defaults=True):
    """The owner of each partition. `owners[p]` is the number of the member that owns partition p."""

    cluster_id: str
    version: int
    partitions: int
    members: list[Member]
    owners: list[int]
    further: dict[str, list[int]] = {}
    """The partition owners in each additional region, by region name. `owners` describes only the first region."""


class MemberDocument(Member, frozen=True, kw_only=True):
    """A member, with its state as the answering node sees it."""

    owns: int
    state: str
    reason: str
    side: Literal["stays", "joins", "leaves"]
    confirmed: int | None
    software: str | None
    wire_version: int | None


class CandidateDocument(msgspec.Struct, frozen=True, omit_defaults=True):
    """A node that is waiting to join."""

    name: str
    id: str
    host: str
    zone: str
    weight: int
    peer_address: str
    client_address: str
    heard_s_ago: float
    region: str = ""
    spare: bool = False


class FormerMember(msgspec.Struct, frozen=True):
    number: int
    id: str


class MembersDocument(Admin, frozen=True):
    """The members of the cluster, the nodes that are waiting to join, and those that have left."""

    ring_version: int
    members: list[MemberDocument]
    candidates: list[CandidateDocument]
    departed: list[FormerMember]
    deciding_region: str | msgspec.UnsetType = msgspec.UNSET
    """Set if the cluster has several regions."""


class NodeJob(JobReport, frozen=True):
    """The progress of a long job on one node. `total` may be an estimate. It and `seconds_left` are null if unknown."""

    node: str


class BucketChange(msgspec.Struct, frozen=True):
    """A bucket whose replication changes. Null stands for the defaults."""

    bucket: str | None
    before: QuorumDocument
    after: QuorumDocument


class TransferWait(msgspec.Struct, frozen=True):
    """Why a member has not received some partitions, such as "1-3 7"."""

    partitions: str
    members: list[str]
    reason: str


class MemberTransfer(TransferFigures, frozen=True, kw_only=True):
    """The progress of one member."""

    name: str
    confirmed: int | None
    """Its ring version."""
    filled: bool | None
    """True if it has received all its data, and null if it needs none."""
    waits_for: list[TransferWait]


class TransfersDocument(Admin, frozen=True):
    """The progress of the running change to the membership, or to buckets' n, r and w. `plan` is null if no change is
    running."""

    ring_version: int
    forced: int
    plan: str | None
    stage: Literal["", "connect", "read old", "read new"] = ""
    began_version: int = 0
    joining: list[str] = []
    leaving: list[str] = []
    stopped: list[str] = []
    buckets: list[BucketChange] = []
    waiting: list[str] = []
    blocked: list[str] = []
    """What prevents the change from finishing, and how to resolve it."""
    warnings: list[str] = []
    """Only in the reply to a forced removal of members: what data is lost, and which buckets refuse requests until an
    operator acts."""
    losses: list[Loss] = []
    """Only in the reply to a forced removal of members: the buckets that lose data."""
    members: list[MemberTransfer] = []
    jobs: list[NodeJob] = []
    """The long jobs of all nodes, while a change is running."""
    abort_reason: str | UnsetType = UNSET
    """Present if the nodes have aborted the last change themselves."""

    def abort_warnings(self) -> list[str]:
        if self.plan is None:
            return []
        joining = [f"{', '.join(self.joining)}: can then join again only with an empty data directory"]
        return [
            f"this aborts plan {self.plan}, and discards the copies made for it",
            *(joining if self.joining else ()),
        ]


class HintsDocument(Admin, frozen=True):
    """The writes that nodes hold for replicas which could not be reached."""

    hints: int
    bytes: int
    nodes: dict[str, KeptHints | None]
    """The hints on each node; null if it did not answer."""
    homes: dict[str, HomeHints]
    """The hints on all nodes added up, by the name of the member that they are for."""


class TasksDocument(Admin, frozen=True):
    """The background tasks of all nodes."""

    nodes: dict[str, list[TaskReport]]
    missing: dict[str, str]
    """The nodes whose tasks are unknown, each with the reason."""
    jobs: list[NodeJob] = []


class Measurements(msgspec.Struct, frozen=True):
    """How many round trips to other replicas this node has measured for its staleness estimate."""

    writes: int
    reads: int
    needed: int
    """The number of measured writes that the node needs before it can give an estimate."""
    window_s: float


class Wait(msgspec.Struct, frozen=True):
    """Quantiles of the time that a request waits, in milliseconds."""

    p50: float
    p99: float
    p999: float


class Within(msgspec.Struct, frozen=True):
    """The milliseconds after a write within which 99%, 99.9% and 99.99% of reads see it."""

    p99: float
    p999: float
    p9999: float


class Freshness(msgspec.Struct, frozen=True):
    """The freshness and latency that one combination of R and W would give."""

    r: int
    w: int
    current: bool
    """True if the bucket has this R and W now."""
    certain: bool
    """True if R + W > N: every read sees every acknowledged write, unless a fallback replaces a replica."""
    fresh: list[float]
    """For each delay in `times_ms`, the fraction of reads that see a write when they start that long after its
    acknowledgement."""
    fresh_elsewhere: list[float]
    """Like `fresh`, but only for reads whose coordinator differs from the write's coordinator."""
    fresh_within_ms: Within
    read_wait_ms: Wait | None
    """How long a read waits for other replicas; null if no reads were measured."""
    write_wait_ms: Wait


class StalenessDocument(Admin, frozen=True, omit_defaults=True):
    """An estimate of how soon reads see writes, from this node's measurements. If `ready` is false, `reason` says why,
    and the estimate is omitted."""

    bucket: str | None
    seen_by: str
    n: int
    r: int
    w: int
    measured: Measurements
    ready: bool
    reason: str
    replicas: int = 0
    computed_s_ago: float | UnsetType = UNSET
    trials: int = 0
    resolution: float = 0.0
    """The smallest fraction of stale reads that the measurements can detect. Read any fraction of fresh reads above `1
    - resolution` as "at least `1 - resolution`"."""
    region: str | UnsetType = UNSET
    """The answering node's region, if the cluster has several. The estimate covers only reads and writes within this
    region."""
    regions: dict[str, RegionLag] | UnsetType = UNSET
    times_ms: list[float] = []
    configurations: list[Freshness] = []


class SiblingCopy(msgspec.Struct, frozen=True):
    """A value or tombstone in a stored record."""

    dot: str
    tombstone: bool
    unix_ms: int
    expiry_ms: int
    content_type: str
    value_bytes: int
    preview: str | None
    """The beginning of the value, or null if it is not live."""
    writer: str = ""
    short_dot: str = ""


class CollectionCopy(msgspec.Struct, frozen=True):
    """The elements of one type in a stored record. A counter has one for each node that has incremented it."""

    type: str
    count: int
    unix_ms: int
    expiry_ms: int
    preview: str | None


class KeyCopy(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a node holds of a key. The fields from `digest` on are present if it has a record."""

    node: str
    state: str
    region: str | None = None
    replica: str = msgspec.field(default="", name="for")
    """The replica that a hint is for."""
    lacks: list[str] | None = None
    """The dots of the writes that another copy includes, and this replica does not."""
    digest: str = ""
    record_bytes: int = 0
    clock: dict[str, int] | None = None
    short_clock: str = ""
    siblings: list[SiblingCopy] | None = None
    cells: list[CollectionCopy] | None = None


class WhereDocument(Admin, frozen=True):
    """The replicas of a key, and what each of them holds now."""

    bucket: str
    key: str
    slot: int
    partition: int
    preference_list: list[str]
    fallbacks: list[str]
    replicas: list[KeyCopy]
    hints: list[KeyCopy] = []
    sides: list[list[str]] = []
    """The members that the answering node reaches. Further lists are other sides of a partition, if they were asked."""
    summary: str = ""


class NamedNode(msgspec.Struct, frozen=True):
    name: str
    id: str


class Flow(msgspec.Struct, frozen=True):
    """The number of partitions that one member would copy to another."""

    source: str = msgspec.field(name="from")
    target: str = msgspec.field(name="to")
    partitions: int


class ForceCost(Admin, frozen=True):
    warnings: list[str]
    losses: list[Loss]
    blocked: list[str] = []
    options: list[str] = []
    delete_buckets: list[str] = []
    """These three are as in a `PlanDocument`."""


class PlannedShare(msgspec.Struct, frozen=True):
    """The partitions that a member owns and stores, and their size, before and after a plan."""

    name: str
    weight: int
    owns_before: int
    owns_after: int
    copies_before: int
    copies_after: int
    bytes_before: int = 0
    bytes_after: int = 0


class PlanDocument(Admin, frozen=True, omit_defaults=True):
    """A preview of a membership change. To apply it, commit its `id`, which is valid only until the ring changes."""

    id: str
    kind: str
    joining: list[NamedNode]
    leaving: list[NamedNode]
    ring_version: int
    partitions_moved: int
    """The number of partitions that get another owner."""
    fewest_moves: int
    """The fewest partitions that any plan for this change could move, for comparison with `partitions_moved`."""
    copies: int
    """The number of partition replicas that would be copied to another node."""
    bytes: int
    """The estimated size of the data that would be copied."""
    flows: list[Flow]
    members: list[PlannedShare]
    warnings: list[str]
    blocked: list[str]
    """Why the change could not finish now, and what to do first."""
    consequences: list[str] = []
    """What happens to the data and the clients of a region that is added or removed, and where databases move."""
    losses: list[Loss] = []
    """The buckets that would or might lose data, because members that store it are permanently down."""
    bytes_unknown: bool = False
    """True if `bytes` is 0 because the members cannot count their data now."""
    n_before: int = 0
    n_after: int = 0
    """The default n, which follows the number of hosts."""
    layout_before: str = ""
    """A digest of where all keys are stored now."""
    layout_after: str = ""
    """The same digest after the change."""
    options: list[str] = []
    """Fields that the operator may want to add to the request: `stopped` if the member does not answer, and
    `delete_buckets` or `accept_partial_transactions` if transactions could remain half-applied."""
    delete_buckets: list[str] = []
    """The value for the option of that name."""


def tasks_document(status: ClusterDocument) -> TasksDocument:
    nodes = {one.name: one.report.tasks for one in status.members if one.report.has_answered}
    missing = {one.name: one.report.reason for one in status.members if one.name not in nodes}
    return TasksDocument(nodes, missing, status.jobs)


def hints_document(status: ClusterDocument) -> HintsDocument:
    """A node that did not answer appears as null, so that it is not mistaken for a node without hints."""
    nodes = {one.name: one.report.hints if one.report.has_answered else None for one in status.members}
    homes: dict[str, HomeHints] = {}
    for name, count in sorted((home for one in nodes.values() if one for home in one.homes.items()), key=itemgetter(0)):
        total = homes.get(name, HomeHints(0, 0))
        homes[name] = HomeHints(total.hints + count.hints, total.bytes + count.bytes)
    return HintsDocument(
        sum(one.hints for one in homes.values()), sum(one.bytes for one in homes.values()), nodes, homes
    )
