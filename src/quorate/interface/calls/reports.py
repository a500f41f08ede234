"""The calls that report the state and activity of the cluster."""

from typing import Annotated, Final

import msgspec
from msgspec import UNSET, UnsetType

from quorate.base.feature_level import FEATURE_LEVEL_MIN
from quorate.base.keyspace import canonical_name
from quorate.dynamo.ring.transition import StagedRing
from quorate.interface.calls.arguments import Argument, BucketName, Bytes, integer
from quorate.interface.calls.call import AdminCall, HttpRoute
from quorate.interface.calls.need import Need
from quorate.interface.reports.activity import HistoryDocument, TopDocument
from quorate.interface.reports.buckets import ShownProperties
from quorate.interface.reports.documents import (
    ClusterDocument,
    HintsDocument,
    RingDocument,
    StalenessDocument,
    TasksDocument,
    WhereDocument,
)
from quorate.interface.reports.reply import Admin
from quorate.interface.reports.usage import UsageDocument

_NO_HISTORY: Final = "this node does not record a history of its metrics"


class ShowStatus(AdminCall[ClusterDocument]):
    """Show the cluster as this node sees it."""

    syntax = "KV.STATUS"
    route = HttpRoute("GET", "/v1/cluster", "getCluster")
    need = Need.ADMIN


class ShowHints(AdminCall[HintsDocument]):
    """Show the hints on each node."""

    route = HttpRoute("GET", "/v1/cluster/hints", "getHints")
    need = Need.ADMIN


class ShowTasks(AdminCall[TasksDocument]):
    """Show each node's background tasks."""

    route = HttpRoute("GET", "/v1/cluster/tasks", "getTasks")
    need = Need.ADMIN


class ShowOwners(AdminCall[RingDocument]):
    """Show the owner of each partition."""

    route = HttpRoute("GET", "/v1/cluster/ring", "getRing")
    need = Need.NOTHING


class RingReply(StagedRing, Admin, frozen=True, kw_only=True):
    """The ring, with what clients need to route their requests. The optional fields are set if they affect that."""

    default_n: int
    groups: list[tuple[int, ...]] | UnsetType = UNSET
    """The replica groups of `conflicts=none` buckets, each with its leader first."""
    database_pins: dict[str, int] | UnsetType = UNSET
    defaults: ShownProperties | UnsetType = UNSET
    has_slow_disk: bool | UnsetType = UNSET
    """Set while the node's syncs take so long that a client should not give up an attempt at a write early."""
    avoided: list[int] | UnsetType = UNSET
    """The members that are sick or far, or have been in the last minute. Clients should prefer the others."""
    level: int = FEATURE_LEVEL_MIN
    """The cluster's feature level, which shows the options that every node accepts."""


class ShowRing(AdminCall[RingReply]):
    """Return the ring."""

    syntax = "KV.RING"
    need = Need.NOTHING


class ShowNewerRing(AdminCall[RingReply | None]):
    """With a version, return null if that is current. With `AVOIDED`, the reply's `avoided` must be current too: give
    its numbers in their order, joined by commas."""

    syntax = "KV.RING version [AVOIDED avoided]"
    need = Need.NOTHING
    version: Annotated[int, integer("the version", 0, (1 << 63) - 1)]
    avoided: Annotated[bytes | None, Argument(bytes)] = None


class EstimateStaleness(AdminCall[StalenessDocument]):
    """Estimate how soon reads see writes, from this node's measurements."""

    syntax = "KV.STALENESS [bucket]"
    route = HttpRoute("GET", "/v1/cluster/staleness", "getStaleness")
    need = Need.ADMIN
    bucket: BucketName = b""


class LocateKey(AdminCall[WhereDocument]):
    """Show a key's replicas, and what each holds."""

    syntax = "KV.WHERE key"
    route = HttpRoute("GET", "/v1/where/{bucket}/{key}", "getWhere")
    need = Need.READ
    key: Bytes
    bucket: BucketName = b""
    """A command has one name for both, which the connection splits."""

    def words(self) -> list[bytes]:
        return [*super().words()[:-1], canonical_name(self.bucket, self.key)]


class ShowTop(AdminCall[TopDocument]):
    """Show the cluster's hot keys, large keys and slow commands."""

    syntax = "KV.TOP"
    route = HttpRoute("GET", "/v1/cluster/top", "getTop")
    need = Need.ADMIN
    unserved = _NO_HISTORY


class ShowUsage(AdminCall[UsageDocument]):
    """Show the usage of buckets and users."""

    route = HttpRoute("GET", "/v1/cluster/usage", "getUsage")
    need = Need.ADMIN
    unserved = _NO_HISTORY


class ShowActivity(AdminCall[HistoryDocument]):
    """Show an hour of figures, and recent events."""

    route = HttpRoute("GET", "/v1/cluster/history", "getHistory")
    need = Need.ADMIN
    unserved = _NO_HISTORY
    since_ms: Annotated[int, integer("since_ms", 0)] = 0


class TablesByOption(msgspec.Struct, frozen=True):
    encryption: list[str]
    point_in_time_recovery: list[str]


class EchoedOptions(Admin, frozen=True):
    tables: TablesByOption


class ListEchoedOptions(AdminCall[EchoedOptions]):
    """List the DynamoDB tables that report options without having them."""

    syntax = "KV.ECHOED"
    need = Need.ADMIN
