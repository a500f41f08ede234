"""The JSON documents of requests and answers, as types: what is read is checked by them, and the OpenAPI document is
made of them. Those in which the cluster tells of itself are in `node.reports.documents`.

Names of buckets and keys are bytes. In JSON they are strings where they are UTF-8, and `{"base64": …}` where not: the
usual case stays easy to read, and the rest is exact. (Escaping as in URLs was rejected: every reader would have to
undo it, and those who forgot would not notice until a key had a percent sign.)
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Annotated, Literal

import msgspec

from quorate.base.limits import MEMBER_TEXT_CHARACTERS_MAX, MEMBERS_MAX, REGIONS_MAX, REPLICAS_MAX
from quorate.dynamo.ring.buckets import TTL_S_MAX, BucketProperties, Conflicts, Durability
from quorate.node.membership.plans.losses import Loss

NAME_LENGTH_MAX = 256
"""Of a name or an id by which a member is called."""
WEIGHT_MAX = 1_000

NodeName = Annotated[str, msgspec.Meta(min_length=1, max_length=NAME_LENGTH_MAX)]
Label = Annotated[str, msgspec.Meta(max_length=MEMBER_TEXT_CHARACTERS_MAX)]
PlanId = Annotated[str, msgspec.Meta(pattern="^[0-9A-Za-z]{1,64}$")]
RegionList = Annotated[str, msgspec.Meta(max_length=REGIONS_MAX * MEMBER_TEXT_CHARACTERS_MAX)]
Replicas = Annotated[int, msgspec.Meta(ge=1, le=REPLICAS_MAX)]
Seconds = Annotated[int, msgspec.Meta(ge=0, le=TTL_S_MAX)]
Weight = Annotated[int, msgspec.Meta(ge=1, le=WEIGHT_MAX)]


def timestamp(unix_ms: int) -> str:
    """A time in RFC 3339, to the millisecond."""
    moment = datetime.fromtimestamp(unix_ms / 1000, UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


class Base64(msgspec.Struct, frozen=True):
    """Bytes that are not UTF-8 text."""

    base64: bytes


Name = str | Base64


def name_of(raw: bytes) -> Name:
    """A bucket's name or a key, for JSON."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return Base64(raw)


class SiblingDocument(msgspec.Struct, frozen=True, omit_defaults=True):
    """One of several concurrent values."""

    content_type: str
    last_modified: str
    value: str | msgspec.UnsetType = msgspec.UNSET
    """The value, if it is UTF-8 text."""
    value_base64: bytes | msgspec.UnsetType = msgspec.UNSET
    """The value, if it is not."""


class SiblingsDocument(msgspec.Struct, frozen=True):
    """All concurrent values of a key. A put with this context replaces all of them."""

    context: str
    siblings: list[SiblingDocument]


class KeysDocument(msgspec.Struct, frozen=True):
    """A page of a bucket's keys."""

    keys: list[Name]
    cursor: str | None
    """Where the next page begins; null: this was the last. A page may be short or empty and have one."""


class RangeEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """A key of a range, and with `values` what it holds."""

    key: Name
    context: str | msgspec.UnsetType = msgspec.UNSET
    siblings: list[SiblingDocument] | msgspec.UnsetType = msgspec.UNSET


class RangeDocument(msgspec.Struct, frozen=True):
    """A page of the keys that share a tag, in order."""

    entries: list[RangeEntry]
    cursor: str | None
    """Where the next page begins; null: this was the last. A page may be short or empty and have one."""


class QuorumDocument(msgspec.Struct, frozen=True):
    """A bucket's properties after the change in progress."""

    n: int
    r: int
    w: int
    regions: str | msgspec.UnsetType = msgspec.UNSET
    """Only if other regions are to store it."""


class BucketDocument(msgspec.Struct, frozen=True):
    """A bucket and its properties."""

    bucket: Name
    properties: BucketProperties
    becomes: QuorumDocument | msgspec.UnsetType = msgspec.UNSET
    """Only while data moves for other n, r or w: `GET /v1/cluster/transfers` says how far that is."""


class DefaultsDocument(msgspec.Struct, frozen=True):
    """The default properties of all buckets."""

    properties: BucketProperties
    becomes: QuorumDocument | msgspec.UnsetType = msgspec.UNSET


class ListedBucket(BucketDocument, frozen=True):
    """A bucket, with estimates of its size if this page has counted any of its keys."""

    keys: int | msgspec.UnsetType = msgspec.UNSET
    size_bytes: int | msgspec.UnsetType = msgspec.field(default=msgspec.UNSET, name="bytes")


class BucketsDocument(msgspec.Struct, frozen=True):
    """A page of the buckets that hold keys. The first page also has all buckets whose properties were set."""

    buckets: list[ListedBucket]
    defaults: BucketProperties
    cursor: str | msgspec.UnsetType = msgspec.UNSET
    """Where the next page begins; absent on the last."""
    incomplete: bool | msgspec.UnsetType = msgspec.UNSET
    """True if some partitions could not be counted."""


class BucketChanges(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The properties to change. Omitted ones stay as they are, and `null` resets one to the default."""

    n: Replicas | msgspec.UnsetType | None = msgspec.UNSET
    r: Replicas | msgspec.UnsetType | None = msgspec.UNSET
    w: Replicas | Literal["each"] | msgspec.UnsetType | None = msgspec.UNSET
    """`each`, with several regions: a majority in each of them."""
    conflicts: Conflicts | msgspec.UnsetType | None = msgspec.UNSET
    ttl: Seconds | msgspec.UnsetType | None = msgspec.UNSET
    durability: Durability | msgspec.UnsetType | None = msgspec.UNSET
    strict: bool | msgspec.UnsetType | None = msgspec.UNSET
    regions: RegionList | msgspec.UnsetType | None = msgspec.UNSET
    """With several regions: the names of those that store the bucket, separated by commas."""
    read_only: bool | msgspec.UnsetType | None = msgspec.UNSET


class IntentDocument(msgspec.Struct, frozen=True):
    """The plan of an action. Send its id as `commit` to start it."""

    id: str
    kind: str
    ring_version: int
    warnings: list[str]
    losses: list[Loss] | msgspec.UnsetType = msgspec.UNSET
    """Of a force: the buckets that would lose data."""
    blocked: list[str] | msgspec.UnsetType = msgspec.UNSET
    """Of a force: why it would be refused."""


class HealthDocument(msgspec.Struct, frozen=True):
    """The check passed."""

    status: Literal["ok"]


# What operators ask for: without `commit` it is planned, with it done.


class Request(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """What all operators' actions have."""

    commit: PlanId | None = None
    """The id of the plan that the same request gave without it; then it is done."""


class JoinRequest(Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Join a candidate to the cluster, or all candidates in a region."""

    node: NodeName | msgspec.UnsetType = msgspec.UNSET
    region: Label | msgspec.UnsetType = msgspec.UNSET
    """Instead of `node`."""


class Loses(Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request that gives up members. If transactions could remain half-applied, it needs one of these fields."""

    delete_buckets: tuple[str, ...] = ()
    """Delete all keys of these buckets in the same step."""
    accept_partial_transactions: bool = False
    """Keep the keys as they are."""


class _Removal(Loses, frozen=True, forbid_unknown_fields=True, kw_only=True):
    stopped: bool = False
    """It has stopped for good, and what only it holds is given up. Refused if it answers."""
    even_if_running: bool = False
    """With `stopped`: go on although it answers."""


class LeaveRequest(_Removal, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Remove a member, or all members in a region."""

    node: NodeName | msgspec.UnsetType = msgspec.UNSET
    region: Label | msgspec.UnsetType = msgspec.UNSET
    """Instead of `node`."""


class ReplaceRequest(_Removal, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Replace a member with a candidate."""

    node: NodeName
    by: NodeName


class WeightRequest(Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Change a member's share of the data."""

    node: NodeName
    weight: Weight


class RelocateRequest(Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Change a member's host or zone."""

    node: NodeName
    host: Label = ""
    zone: Label = ""


class RepairRequest(Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Compare this node's replicas with all others, now."""

    bucket: str | None = None
    """Only this one."""


class AbortRequest(Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Abort the change in progress."""


class ForceRequest(Loses, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Remove permanently lost members without a majority."""

    lost: Annotated[list[NodeName], msgspec.Meta(min_length=1, max_length=MEMBERS_MAX)]
    even_if_running: bool = False
    """Also if they answer. Without this, such a request is refused."""
