"""The JSON documents of requests and responses. These types validate requests, and generate the OpenAPI document.

Bucket names and keys are bytes. In JSON they are strings if they are valid UTF-8, and `{"base64": …}` otherwise. So the
usual case is easy to read, and no reader has to undo an escaping.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Annotated, Literal

import msgspec

from quorate.base.limits import MEMBER_TEXT_CHARACTERS_MAX, MEMBERS_MAX, REGIONS_MAX, REPLICAS_MAX
from quorate.dynamo.ring.buckets import TTL_S_MAX, BucketProperties, Conflicts, Durability, PlacementMode
from quorate.node.membership.plans.losses import Loss

NAME_LENGTH_MAX = 256
"""The limit on the name or id with which a request refers to a member."""
WEIGHT_MAX = 1_000

NodeName = Annotated[str, msgspec.Meta(min_length=1, max_length=NAME_LENGTH_MAX)]
Label = Annotated[str, msgspec.Meta(max_length=MEMBER_TEXT_CHARACTERS_MAX)]
PlanId = Annotated[str, msgspec.Meta(pattern="^[0-9A-Za-z]{1,64}$")]
RegionList = Annotated[str, msgspec.Meta(max_length=REGIONS_MAX * MEMBER_TEXT_CHARACTERS_MAX)]
Replicas = Annotated[int, msgspec.Meta(ge=1, le=REPLICAS_MAX)]
Seconds = Annotated[int, msgspec.Meta(ge=0, le=TTL_S_MAX)]
Weight = Annotated[int, msgspec.Meta(ge=1, le=WEIGHT_MAX)]


def timestamp(unix_ms: int) -> str:
    """Format a time as in RFC 3339, with milliseconds."""
    moment = datetime.fromtimestamp(unix_ms / 1000, UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


class Base64(msgspec.Struct, frozen=True):
    """Bytes that are not UTF-8 text."""

    base64: bytes


Name = str | Base64


def name_of(raw: bytes) -> Name:
    """The JSON form of a bucket name or key."""
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return Base64(raw)


def bytes_of(name: Name) -> bytes:
    return name.encode() if isinstance(name, str) else name.base64


class SiblingDocument(msgspec.Struct, frozen=True, omit_defaults=True):
    """One of several concurrent values."""

    content_type: str
    last_modified: str
    value: str | msgspec.UnsetType = msgspec.UNSET
    """The value, if it is UTF-8 text."""
    value_base64: bytes | msgspec.UnsetType = msgspec.UNSET
    """The value in base64, if it is not UTF-8 text."""


class SiblingsDocument(msgspec.Struct, frozen=True):
    """All concurrent values of a key. A put with this context replaces all of them."""

    context: str
    siblings: list[SiblingDocument]


class KeysDocument(msgspec.Struct, frozen=True):
    """A page of a bucket's keys."""

    keys: list[Name]
    cursor: str | None
    """The cursor of the next page, or null on the last one. A page can be short or empty and still have a cursor."""


class RangeEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """A key, with its context and siblings if the request has asked for `values`."""

    key: Name
    context: str | msgspec.UnsetType = msgspec.UNSET
    siblings: list[SiblingDocument] | msgspec.UnsetType = msgspec.UNSET


class RangeDocument(msgspec.Struct, frozen=True):
    """A page of the keys that share a tag, in order."""

    entries: list[RangeEntry]
    cursor: str | None
    """The cursor of the next page, or null on the last one. A page can be short or empty and still have a cursor."""


class QuorumDocument(msgspec.Struct, frozen=True):
    """A bucket's properties after the change in progress."""

    n: int
    r: int
    w: int
    regions: str | msgspec.UnsetType = msgspec.UNSET
    """Present only if the change moves the bucket to other regions."""
    placement: PlacementMode | msgspec.UnsetType = msgspec.UNSET
    """Present only if the change gives the bucket another placement."""


class BucketDocument(msgspec.Struct, frozen=True):
    """A bucket and its properties."""

    bucket: Name
    properties: BucketProperties
    becomes: QuorumDocument | msgspec.UnsetType = msgspec.UNSET
    """Present only while data moves for a new n, r or w. `GET /v1/cluster/transfers` shows the progress."""
    may_write: bool | msgspec.UnsetType = msgspec.UNSET
    """Present, and false, only if the user lacks the right to write."""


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
    """The cursor of the next page. It is absent on the last one."""
    incomplete: bool | msgspec.UnsetType = msgspec.UNSET
    """True if some partitions could not be counted."""


class BucketChanges(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The properties to change. Omitted ones stay as they are, and `null` resets one to the default."""

    n: Replicas | msgspec.UnsetType | None = msgspec.UNSET
    r: Replicas | msgspec.UnsetType | None = msgspec.UNSET
    w: Replicas | Literal["each"] | msgspec.UnsetType | None = msgspec.UNSET
    """With several regions, `each` waits for a majority in each of them."""
    conflicts: Conflicts | msgspec.UnsetType | None = msgspec.UNSET
    ttl: Seconds | msgspec.UnsetType | None = msgspec.UNSET
    durability: Durability | msgspec.UnsetType | None = msgspec.UNSET
    strict: bool | msgspec.UnsetType | None = msgspec.UNSET
    regions: RegionList | msgspec.UnsetType | None = msgspec.UNSET
    """With several regions: the names of those that store the bucket, separated by commas."""
    read_only: bool | msgspec.UnsetType | None = msgspec.UNSET
    placement: PlacementMode | msgspec.UnsetType | None = msgspec.UNSET


class IntentDocument(msgspec.Struct, frozen=True):
    """The plan of an action. Send its id as `commit` to start it."""

    id: str
    kind: str
    ring_version: int
    warnings: list[str]
    losses: list[Loss] | msgspec.UnsetType = msgspec.UNSET
    """For `force`, the buckets that would lose data."""
    blocked: list[str] | msgspec.UnsetType = msgspec.UNSET
    """For `force`, the reasons why it would be refused."""


class HealthDocument(msgspec.Struct, frozen=True):
    """The response to a health check that has passed."""

    status: Literal["ok"]


class Request(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """An operator's action. Without `commit` it only returns a plan, and with `commit` it starts that plan."""

    commit: PlanId | None = None
    """The id of the plan that the same request returned without `commit`."""


class JoinRequest(Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Join a candidate to the cluster, or all candidates in a region."""

    node: NodeName | msgspec.UnsetType = msgspec.UNSET
    region: Label | msgspec.UnsetType = msgspec.UNSET
    """A region whose candidates all join. Give either this or `node`."""


class Loses(Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """An action that gives up members' data. If transactions could remain half-applied, it needs one of these
    fields."""

    delete_buckets: tuple[str, ...] = ()
    """Delete all keys of these buckets in the same step."""
    accept_partial_transactions: bool = False
    """Keep all keys, even if some transactions are half-applied."""


class _Removal(Loses, frozen=True, forbid_unknown_fields=True, kw_only=True):
    stopped: bool = False
    """The member has stopped permanently, and data that only it holds is given up. This is refused if the member
    answers."""
    even_if_running: bool = False
    """With `stopped`, proceed even if the member answers."""


class LeaveRequest(_Removal, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Remove a member, or all members in a region."""

    node: NodeName | msgspec.UnsetType = msgspec.UNSET
    region: Label | msgspec.UnsetType = msgspec.UNSET
    """A region whose members all leave. Give either this or `node`."""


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
    """Repair only this bucket."""


class AbortRequest(Request, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Abort the change in progress."""


class ForceRequest(Loses, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Remove permanently lost members without a majority."""

    lost: Annotated[list[NodeName], msgspec.Meta(min_length=1, max_length=MEMBERS_MAX)]
    even_if_running: bool = False
    """Proceed even if the lost members answer."""
