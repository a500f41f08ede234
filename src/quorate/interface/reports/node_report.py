"""The report in which a node describes itself, for `quorate status`, the dashboard and the metrics.

Nearly every field has a default, because a node that does not answer has only `state` and `reason`, and earlier
releases report less. A field that is `UNSET` is left out of the JSON.
"""

from typing import Final, Literal

from msgspec import UNSET, Struct, UnsetType, field

from quorate.base.jobs import JobReport
from quorate.base.tasks import TaskReport
from quorate.interface.reports.reply import Admin


class HomeHints(Struct, frozen=True):
    """The number and size of the hints for one member."""

    hints: int
    bytes: int


class KeptHints(Struct, frozen=True):
    """The hints that one node holds, by the name of the member that they are for."""

    bytes: int
    bytes_max: int
    homes: dict[str, HomeHints]


class LinkReport(Struct, frozen=True, kw_only=True):
    """The writes that `target`, another region or a node in the same one, has not confirmed."""

    target: str
    between_regions: bool
    connected: bool
    writes: int
    bytes: int
    lag_s: float
    """The age of the oldest of them."""
    bytes_per_s: int
    """The recent rate of writes, hints and repair, before compression."""
    drained_bytes_per_s: int
    """How fast the backlog shrinks. Negative if it grows."""
    needs_repair: bool
    """True if further writes found no room as hints, so that anti-entropy must deliver them."""
    sends_collections: bool
    """True if large collections are crossing too. `bytes` omits their members."""


class PeerHealth(Struct, frozen=True):
    """The state of another member according to a node's failure detector."""

    state: str
    reason: str
    latency_ms: float


class PeerLink(Struct, frozen=True, omit_defaults=True):
    """What a node's operating system knows about its link to another member."""

    round_trip_ms: float | None = None
    sent: int = 0
    lost: int = 0
    """How many of the packets that were recently `sent` did not arrive."""
    sign: Literal["refused", "rejected", "calling"] | None = None
    """Without a connection: the member's port is closed (`refused`), the handshake fails (`rejected`), or its packets
    arrive, but it misses the answers (`calling`)."""


class RecentLatency(Struct, frozen=True):
    """Quantiles in milliseconds of the `count` requests in the last `window_s`. They are null without requests."""

    p50: float | None = None
    p99: float | None = None
    p999: float | None = None
    count: int = 0
    window_s: float = 0.0


class TreesReport(Struct, frozen=True):
    """The state of a node's hash trees."""

    partitions: int = 0
    ready: int = 0
    damaged_records: int = 0


class Comparison(Struct, frozen=True):
    """The last comparison of some partitions, such as "1-3 7"."""

    partitions: str
    compared_unix_s: int
    peer: str = field(name="with")
    received: int
    sent: int
    differed_unix_s: int | None


class AwaitedPartitions(Struct, frozen=True):
    """Partitions that a node has yet to receive from `members`."""

    partitions: list[int]
    members: list[str]
    reason: str


class TransferFigures(Struct, frozen=True, kw_only=True):
    """How much data a node has received for the running plan."""

    partitions: int = 0
    partitions_left: int = 0
    received_records: int = 0
    received_bytes: int = 0
    bytes_per_s: int = 0
    seconds_left: float | None = None


class TransferReport(TransferFigures, frozen=True, kw_only=True):
    waits_for: list[AwaitedPartitions] = []


class RegionLag(Struct, frozen=True):
    """How far a region is behind another."""

    delay_ms: float | None
    """How long a write takes to reach it, if that is known."""
    hints: int
    hints_s: float
    """The age of the oldest hint."""


class AntiEntropyReport(Struct, frozen=True):
    """How recently a node has compared its partitions with other replicas."""

    interval_ms: int | float = 0
    running_with: str | None = None
    partitions: int = 0
    compared: int = 0
    all_compared_within_s: float | None = None
    trees_being_built: int = 0
    received: int = 0
    sent: int = 0
    given_up: int = 0
    last_ended_because: str = ""
    comparisons: dict[str, list[Comparison]] = {}


class SweepReport(Struct, frozen=True):
    """The progress of a node's scrub, and of its removal of tombstones."""

    passes: int = 0
    last_pass_unix_ms: int = 0
    records_of_last_pass: int = 0
    records_of_this_pass: int = 0
    batches_waiting: int = 0
    records_waiting: int = 0
    backlog: int = 0
    waits_for: list[str] = []


class GroupsReport(Struct, frozen=True):
    """The replica groups that a node leads, each as the names of its members."""

    leading: list[str] = []
    tail_bytes: int = 0


BEING_FILLED: Final = "partitions are being filled from the other replicas"
"""The end of `NodeReport.not_ready_because` during a bootstrap."""


class AutoReplaceReport(Struct, frozen=True):
    """A node's part in automatic replacement. Only the node that proposes the plans sets `is_blocked` and `refusal`."""

    silent_ms: dict[str, int] = {}
    """For each disconnected member, the silence that counts towards the delay."""
    living: list[str] = []
    """The disconnected members that evidently still run."""
    is_blocked: bool = False
    refusal: str = ""
    """Why a plan that was due has not begun."""
    spares_ready: int = 0
    spares_down: int = 0
    last_began_s: int | None = None
    differences: dict[str, list[str]] = {}
    """For each waiting host, the settings that clients depend on, and in which it differs from this node."""


class OverloadReport(Struct, frozen=True):
    """Whether a node is overloaded, and by whom. The rates, the longest wait and the shares describe the last few
    seconds, and are set only while it is."""

    is_overloaded: bool = False
    overloaded_s: float = 0.0
    """The total time for which the node has been overloaded since it started."""
    gave_up: int = 0
    """The clients that have closed their connections while they waited for a reply, since the node started."""
    waiting: int = 0
    """The connections that now wait for their turn."""
    gave_up_per_s: float = 0.0
    refused_per_s: float = 0.0
    longest_wait_s: float = 0.0
    users: dict[str, float] = {}
    """The users with the largest shares, from 0 to 1, of the requests that run or wait."""
    addresses: dict[str, float] = {}
    """The same by the clients' IP addresses."""


class HistoryReport(Struct, frozen=True):
    """The archive of changes from which `restore --to` loads any second."""

    destination: str
    key_id: str
    earliest_s: int | None
    latest_s: int | None
    """The first and last second that the cluster can restore, as far as this node has learned."""
    spooled_bytes: int
    problem: str
    """Why this node's changes do not reach the history, or empty."""
    incomplete_buckets: list[str] | UnsetType = UNSET
    """The buckets that may lack writes at `latest_s`, because they tolerate no lost host. `*` stands for all without
    settings of their own. Since level 16."""
    complete_s: int | UnsetType = UNSET
    """With `incomplete_buckets`, the last second that has all their writes, or 0."""

    @property
    def latest_complete_s(self) -> int:
        """The latest second that can be restored for all buckets, or 0."""
        return (self.latest_s or 0) if self.complete_s is UNSET else self.complete_s


class NodeReport(Admin, frozen=True, kw_only=True):
    """A node's report about itself. If it is `silent` or `unreachable`, only `state` and `reason` are present."""

    name: str = ""
    state: str
    reason: str = ""
    not_ready_because: str = ""
    cannot_vote_because: str | UnsetType = UNSET
    """Set while the node serves, but has no vote on the ring after the loss of its disk."""
    version: str = ""
    feature_level: int = 0
    feature_level_max: int = 0
    uptime_s: float = 0.0
    ring_version: int = 0
    in_flight_requests: int = 0
    requests: dict[str, dict[str, int]] = {}
    """The number of gets and of puts since the start, by result."""
    latency_ms: dict[str, RecentLatency] = {}
    disk_free_fraction: float = 1.0
    disk_wait_s: float = 0.0
    disk_state: str = "healthy"
    """`slow` if the disk syncs far more slowly than those of the other hosts, `hung`, `unreadable` or `unwritable`.
    `reason` describes it."""
    is_far: bool | UnsetType = UNSET
    """True if the disk is healthy, but the host has handed over its leads because it is far from the others."""
    sync_ms: int = 0
    """The mean time of recent syncs, or the age of an unfinished one if that is greater. In steps of 20 ms."""
    connected_to: list[str] = []
    peers: dict[str, PeerHealth] = {}
    network: dict[str, PeerLink] | UnsetType = UNSET
    hints: KeptHints = field(default_factory=lambda: KeptHints(0, 0, {}))
    single_copy_writes: int | UnsetType = UNSET
    """Writes that this node has acknowledged alone (`when_alone=accept`), and that no other host has yet."""
    partitions_being_filled: int = 0
    filling_waits_for: list[str] = []
    awaits_hints_from: list[str] = []
    trees: TreesReport = field(default_factory=TreesReport)
    store_damage: str = ""
    certificate_fault: str | UnsetType = UNSET
    admin_port_fault: str | UnsetType = UNSET
    partial_transactions: str = ""
    emptied_by_ring_version: int | UnsetType = UNSET
    anti_entropy: AntiEntropyReport = field(default_factory=AntiEntropyReport)
    sweep: SweepReport = field(default_factory=SweepReport)
    transfer: TransferReport = field(default_factory=TransferReport)
    change_in_progress: bool = False
    data_bytes: int = 0
    live_bytes: int | UnsetType = UNSET
    """Left out, like `dead_bytes`, while the node recounts its sizes."""
    dead_bytes: int | UnsetType = UNSET
    spreading_advice: str | UnsetType = UNSET
    """Set if most of this node's data is kept together, so that a new host would not relieve its disk."""
    requests_in_flight_max: int = 0
    """The window while clients wait for their turn, and otherwise the node's hard bound."""
    overload: OverloadReport = field(default_factory=OverloadReport)
    clients_held_bytes: int = 0
    clients_held_bytes_max: int = 0
    background_rate_per_s: int = 0
    open_intents: int = 0
    groups: GroupsReport = field(default_factory=GroupsReport)
    tasks: list[TaskReport] = []
    jobs: list[JobReport] = []
    counters: dict[str, int] = {}
    regions: dict[str, RegionLag] | UnsetType = UNSET
    links: list[LinkReport] | UnsetType = UNSET
    lost_connections: dict[str, int] | UnsetType = UNSET
    """How often the connection to each member has ended in the last five minutes."""
    last_backup_s: int | UnsetType = UNSET
    unfinished_restores: int | UnsetType = UNSET
    history: HistoryReport | UnsetType = UNSET
    led_buckets: list[str | None] | UnsetType = UNSET
    """The buckets with `placement=together` that this node leads. Null stands for those with the defaults."""
    full_limits: list[str] | UnsetType = UNSET
    """The error of each `max_size` or `maxmemory` that now refuses writes."""
    writable_bytes: int | None = None
    """How much the disk can still take before writes are refused, if that is known."""
    auto_replace: AutoReplaceReport = field(default_factory=AutoReplaceReport)

    @property
    def has_faulty_disk(self) -> bool:
        """True if the disk hangs or fails, so that the node may have withdrawn."""
        return self.disk_state not in ("healthy", "slow")

    @property
    def has_answered(self) -> bool:
        return self.state not in ("silent", "unreachable")
