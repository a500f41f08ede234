"""The documents in which a cluster tells of itself, as types: what `node.store.Store` answers and the OpenAPI document
describes.

The node makes them and the interfaces pass them on as they are, so they may have more fields than stand here; a newer
node adds some, and no reader should mind.
"""

from __future__ import annotations

from typing import Any, Literal

import msgspec

from quorate.base.members import Member
from quorate.compat.levels import FIRST_LEVEL
from quorate.node.membership.plans.losses import Loss
from quorate.node.membership.plans.risks import Risk


class MemberStatus(Member, frozen=True, kw_only=True):
    """A member, and what it says about itself."""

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
    """Where there are several: `region`, `nodes`, how many are `up`, and by the name of each other region how far it is
    `behind`: `delay_ms` until it has a write, and the `hints` that wait for it, for `hints_s` seconds."""


class RingDocument(msgspec.Struct, frozen=True, omit_defaults=True):
    """Who owns which partition, for readers. `owners[p]` is the number of the member that owns partition p."""

    cluster_id: str
    version: int
    partitions: int
    members: list[Member]
    owners: list[int]
    further: dict[str, list[int]] = {}
    """With several regions: the owners in each but the first, which `owners` are of."""


class MemberDocument(Member, frozen=True, kw_only=True):
    """A member, and what its peer thinks of it."""

    owns: int
    state: str
    reason: str
    side: Literal["stays", "joins", "leaves"]
    confirmed: int | None
    software: str | None
    wire_version: int | None


class MembersDocument(msgspec.Struct, frozen=True):
    """Who belongs to the cluster, who would like to, and who has left."""

    ring_version: int
    members: list[MemberDocument]
    candidates: list[dict[str, Any]]
    departed: list[dict[str, Any]]


class TransfersDocument(msgspec.Struct, frozen=True, omit_defaults=True):
    """The change of members or of buckets' n, r and w that is under way; without one `plan` is null and the rest is not
    there."""

    ring_version: int
    forced: int
    plan: str | None
    stage: Literal["", "connect", "read old", "read new"] = ""
    began_version: int = 0
    joining: list[str] = []
    leaving: list[str] = []
    stopped: list[str] = []
    buckets: list[dict[str, Any]] = []
    """Whose n, r and w change: `bucket` (null: the defaults), `before` and `after`."""
    waiting: list[str] = []
    blocked: list[str] = []
    """What the change cannot end without, and the way out."""
    warnings: list[str] = []
    """In the answer to a force: what is lost, and which buckets refuse requests until an operator acts."""
    losses: list[Loss] = []
    """In the answer to a force: the buckets that lose data."""
    members: list[dict[str, Any]] = []
    """`name`, `confirmed` (ring version), `filled` (null: it need not be), `partitions` to be filled,
    `partitions_left`, `received_records`, `received_bytes`, `bytes_per_s`, `seconds_left` (null: unknown),
    `waits_for`."""


class HomeHints(msgspec.Struct, frozen=True):
    """What is kept for one member."""

    hints: int
    bytes: int


class KeptHints(msgspec.Struct, frozen=True):
    """What one node keeps for others, by name."""

    bytes: int
    bytes_max: int
    homes: dict[str, HomeHints]


class HintsDocument(msgspec.Struct, frozen=True):
    """Writes that nodes keep for others that could not be reached."""

    hints: int
    bytes: int
    nodes: dict[str, KeptHints | None]
    """By holder; null if it did not answer."""
    homes: dict[str, HomeHints]
    """What is kept for each, in all."""


class Measurements(msgspec.Struct, frozen=True):
    """Answers of other replicas that one node has timed."""

    writes: int
    reads: int
    needed: int
    """Of writes, before anything is said."""
    window_s: float


class Wait(msgspec.Struct, frozen=True):
    """Quantiles in milliseconds."""

    p50: float
    p99: float
    p999: float


class Within(msgspec.Struct, frozen=True):
    """After so many milliseconds that share of reads is fresh."""

    p99: float
    p999: float
    p9999: float


class Freshness(msgspec.Struct, frozen=True):
    """What one R and W would mean."""

    r: int
    w: int
    current: bool
    """The bucket has these."""
    certain: bool
    """R + W > N: every read sees every acknowledged write, as long as no fallback replaces a replica."""
    fresh: list[float]
    """The share of reads that see a write, for each of `times_ms` after its acknowledgement."""
    fresh_elsewhere: list[float]
    """The same of reads by other replicas than the one that took the write."""
    fresh_within_ms: Within
    read_wait_ms: Wait | None
    """For the other replicas; null: no reads were measured."""
    write_wait_ms: Wait


class StalenessDocument(msgspec.Struct, frozen=True, omit_defaults=True):
    """How soon reads see writes, by what this node has measured; what follows `reason` is only there if it is ready."""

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
    """A share above 1 - resolution is to be read as "more than that"."""
    region: str = ""
    """With several regions, all figures are about reads and writes within this one."""
    regions: dict[str, dict[str, Any]] = {}
    """Of each other region, how far it is behind, as in `ClusterDocument`."""
    times_ms: list[float] = []
    configurations: list[Freshness] = []


class WhereDocument(msgspec.Struct, frozen=True):
    """Where a key lives, and what each replica holds of it right now."""

    bucket: str
    key: str
    slot: int
    partition: int
    preference_list: list[str]
    fallbacks: list[str]
    replicas: list[dict[str, Any]]


class RepairDocument(msgspec.Struct, frozen=True):
    """How far the pass of anti-entropy that was begun last on this node has come."""

    state: str


class PlanDocument(msgspec.Struct, frozen=True):
    """What a change of membership would do. `commit` it with its id, which holds for this version of the ring."""

    id: str
    kind: str
    joining: list[dict[str, Any]]
    """Names and ids of those that would become members."""
    leaving: list[dict[str, Any]]
    ring_version: int
    partitions_moved: int
    """Those that get another owner."""
    fewest_moves: int
    """How many must at least."""
    copies: int
    """Of partitions that are made."""
    bytes: int
    """About how much that is."""
    flows: list[dict[str, Any]]
    """`from`, `to` and how many `partitions`."""
    members: list[dict[str, Any]]
    """`name`, `weight`, and what it owns and copies before and after."""
    warnings: list[str]
    blocked: list[str] = []
    """Why the change could not finish now, and what to do first."""
    consequences: list[str] = []
    """Of a region that comes or goes: what happens to its data and its clients."""
    losses: list[Loss] = []
    """The buckets that lose data with members that have stopped for good."""


def hints_document(status: dict[str, Any]) -> dict[str, Any]:
    """What the document of `Store.status` says about hints, as a `HintsDocument`.

    The figures come from the holders, so one that does not answer is null: what it keeps is not counted as nothing.
    """
    nodes = {member["name"]: member["report"].get("hints") for member in status["members"]}
    homes: dict[str, dict[str, int]] = {}
    for kept in nodes.values():
        for home, count in (kept["homes"] if kept else {}).items():
            total = homes.setdefault(home, {"hints": 0, "bytes": 0})
            total["hints"] += count["hints"]
            total["bytes"] += count["bytes"]
    in_all = {what: sum(total[what] for total in homes.values()) for what in ("hints", "bytes")}
    return {**in_all, "nodes": nodes, "homes": dict(sorted(homes.items()))}
