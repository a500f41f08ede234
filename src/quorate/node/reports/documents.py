"""The types of the documents in which a cluster reports on itself. The OpenAPI description is generated from them.

Documents are passed on as the node made them, and a newer node may add fields. Readers must ignore unknown fields.
"""

from __future__ import annotations

from typing import Any, Literal

import msgspec

from quorate.base.members import Member
from quorate.compat.levels import FIRST_LEVEL
from quorate.node.membership.plans.losses import Loss
from quorate.node.membership.plans.risks import Risk


class MemberStatus(Member, frozen=True, kw_only=True):
    """A member, with its own report."""

    tokens: int
    report: dict[str, Any]


class ClusterDocument(msgspec.Struct, frozen=True):
    """The cluster as one node sees it, with the report of every node that answers."""

    cluster_id: str
    ring_version: int
    partitions: int
    seen_by: str
    members: list[MemberStatus]
    feature_level: int = FIRST_LEVEL
    """The newest formats that nodes may store and send. `quorate level raise` raises it after an upgrade."""
    warnings: list[Risk] = []
    regions: list[dict[str, Any]] = []
    """With several regions, one entry for each: `region`, `nodes`, how many are `up`, and how far it is `behind` each
    other region. That is the `delay_ms` of a write, the `hints` that wait for it, and their age in `hints_s`."""


class RingDocument(msgspec.Struct, frozen=True, omit_defaults=True):
    """The owner of each partition. `owners[p]` is the number of the member that owns partition p."""

    cluster_id: str
    version: int
    partitions: int
    members: list[Member]
    owners: list[int]
    further: dict[str, list[int]] = {}
    """With several regions, the owners in each region but the first. `owners` has those of the first."""


class MemberDocument(Member, frozen=True, kw_only=True):
    """A member, with its state as the answering node sees it."""

    owns: int
    state: str
    reason: str
    side: Literal["stays", "joins", "leaves"]
    confirmed: int | None
    software: str | None
    wire_version: int | None


class MembersDocument(msgspec.Struct, frozen=True):
    """The members of the cluster, the nodes that are waiting to join, and those that have left."""

    ring_version: int
    members: list[MemberDocument]
    candidates: list[dict[str, Any]]
    departed: list[dict[str, Any]]


class TransfersDocument(msgspec.Struct, frozen=True, omit_defaults=True):
    """The running change of members, or of buckets' n, r and w. If there is none, `plan` is null."""

    ring_version: int
    forced: int
    plan: str | None
    stage: Literal["", "connect", "read old", "read new"] = ""
    began_version: int = 0
    joining: list[str] = []
    leaving: list[str] = []
    stopped: list[str] = []
    buckets: list[dict[str, Any]] = []
    """The buckets whose n, r or w change: `bucket` (null for the defaults), `before` and `after`."""
    waiting: list[str] = []
    blocked: list[str] = []
    """What prevents the change from finishing, and how to resolve it."""
    warnings: list[str] = []
    """In the reply to a force: what is lost, and which buckets refuse requests until an operator acts."""
    losses: list[Loss] = []
    """In the reply to a force: the buckets that lose data."""
    members: list[dict[str, Any]] = []
    """The progress of each member: `name`, `confirmed` (ring version), `filled` (null if it needs no data),
    `partitions`, `partitions_left`, `received_records`, `received_bytes`, `bytes_per_s`, `seconds_left` (null if
    unknown) and `waits_for`."""


class HomeHints(msgspec.Struct, frozen=True):
    """The number and size of the hints for one member."""

    hints: int
    bytes: int


class KeptHints(msgspec.Struct, frozen=True):
    """The hints that one node holds, by the name of the member that they are for."""

    bytes: int
    bytes_max: int
    homes: dict[str, HomeHints]


class HintsDocument(msgspec.Struct, frozen=True):
    """The writes that nodes hold for replicas which could not be reached."""

    hints: int
    bytes: int
    nodes: dict[str, KeptHints | None]
    """The hints on each node; null if it did not answer."""
    homes: dict[str, HomeHints]
    """The total of the hints for each member."""


class Measurements(msgspec.Struct, frozen=True):
    """The number of replies from other replicas that one node has timed."""

    writes: int
    reads: int
    needed: int
    """The number of timed writes that an estimate needs."""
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
    """The share of reads that see a write, for each of `times_ms` after its acknowledgement."""
    fresh_elsewhere: list[float]
    """Like `fresh`, but only for reads that another replica coordinates than the one that took the write."""
    fresh_within_ms: Within
    read_wait_ms: Wait | None
    """How long a read waits for other replicas; null if no reads were measured."""
    write_wait_ms: Wait


class StalenessDocument(msgspec.Struct, frozen=True, omit_defaults=True):
    """How soon reads see writes, by this node's measurements. The fields after `reason` are present only if `ready`."""

    bucket: str | None
    seen_by: str
    n: int
    r: int
    w: int
    measured: Measurements
    ready: bool
    reason: str
    replicas: int = 0
    computed_s_ago: float = 0.0
    trials: int = 0
    resolution: float = 0.0
    """The smallest share that the measurements can resolve. A share above 1 - resolution means only "more than
    that"."""
    region: str = ""
    """With several regions, all figures are about reads and writes within this one."""
    regions: dict[str, dict[str, Any]] = {}
    """How far each other region is behind, as in `ClusterDocument`."""
    times_ms: list[float] = []
    configurations: list[Freshness] = []


class WhereDocument(msgspec.Struct, frozen=True):
    """The replicas of a key, and what each of them holds now."""

    bucket: str
    key: str
    slot: int
    partition: int
    preference_list: list[str]
    fallbacks: list[str]
    replicas: list[dict[str, Any]]


class RepairDocument(msgspec.Struct, frozen=True):
    """The progress of the last repair that was started on this node."""

    state: str


class PlanDocument(msgspec.Struct, frozen=True):
    """What a change of membership would do. `commit` it with its id, which is valid for this version of the ring."""

    id: str
    kind: str
    joining: list[dict[str, Any]]
    """The names and ids of the nodes that would become members."""
    leaving: list[dict[str, Any]]
    ring_version: int
    partitions_moved: int
    """The number of partitions that get another owner."""
    fewest_moves: int
    """The least number of partitions that any such plan would move."""
    copies: int
    """The number of copies of partitions that would be made."""
    bytes: int
    """The estimated size of those copies."""
    flows: list[dict[str, Any]]
    """The transfers between members: `from`, `to` and the number of `partitions`."""
    members: list[dict[str, Any]]
    """Each member's `name` and `weight`, and the partitions that it owns and stores before and after."""
    warnings: list[str]
    blocked: list[str] = []
    """Why the change could not finish now, and what to do first."""
    consequences: list[str] = []
    """If a region is added or removed, what happens to its data and its clients."""
    losses: list[Loss] = []
    """The buckets that lose data with members that have stopped for good."""


def hints_document(status: dict[str, Any]) -> dict[str, Any]:
    """Extract a `HintsDocument` from the document of `Store.status`.

    A node that did not answer is null, so that its hints are not mistaken for none.
    """
    nodes = {member["name"]: member["report"].get("hints") for member in status["members"]}
    homes: dict[str, dict[str, int]] = {}
    for kept in nodes.values():
        for name, count in (kept["homes"] if kept else {}).items():
            total = homes.setdefault(name, {"hints": 0, "bytes": 0})
            total["hints"] += count["hints"]
            total["bytes"] += count["bytes"]
    in_all = {what: sum(total[what] for total in homes.values()) for what in ("hints", "bytes")}
    return {**in_all, "nodes": nodes, "homes": dict(sorted(homes.items()))}
