"""What a node offers to `data/` and `api/`: `KeyStore` for data, and `ClusterAdmin` for operators.

A result comes through a callback, exactly once, on the event loop's thread, possibly before the call returns. So a
request needs no future and no task.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, Protocol

import msgspec

from quorate.base.errors import CallerError
from quorate.base.failure import Code, Failure
from quorate.base.keyspace import check_bucket_name
from quorate.base.ranges import Bucket, Count, Key, Small, WaitMs
from quorate.dynamo.quorum.requests import Collection, GetRequest, GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.versions.record import Sibling
from quorate.node.crdt.changes import ALWAYS
from quorate.node.indexes.declarations import Index, IndexChange
from quorate.node.indexes.feed_protocol import FeedList, FeedRequest
from quorate.node.indexes.queries import EntriesPage, EntriesRequest, IndexesDocument
from quorate.node.pages.missing import PagesMissing
from quorate.node.pages.page_set import PageSet
from quorate.node.reports.bucket_sizes import CountRequest, SizesPage, SizesRequest
from quorate.node.requests import PutRequest
from quorate.node.restore.merged_backups import Source
from quorate.node.transactions.protocol import Transactions
from quorate.node.users.users import PasswordHash, UserChange

if TYPE_CHECKING:
    from quorate.node.transactions.snapshots import Snapshots


class ExpiryRequest(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Changes only the TTL of a key. A value that is put concurrently keeps its own TTL."""

    bucket: Bucket
    key: Key
    expiry_ms: Count = 0
    """The new expiry in Unix milliseconds, or 0 for never."""
    timeout_ms: WaitMs = 0
    strings_only: bool = False
    """If True, a collection keeps its TTL, and is returned in the result."""
    conditions: Small = ALWAYS
    """Conditions on the current TTL (`node.crdt.changes`). They need a `conflicts=none` bucket."""


class ExpiryResult(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The values whose TTL W replicas have changed, with their previous TTL. It is empty if the key was not found."""

    siblings: list[Sibling]
    collection: Collection | None = None
    done: bool = True
    """False if the request's conditions were not met, so that nothing was changed."""


KEEPS_CHANGING: Final = Failure("overloaded", Code.KEEPS_CHANGING.value, [], 10)
TAKEN_BY_ANOTHER: Final = Failure("overloaded", Code.TAKEN_BY_ANOTHER.value, [], 10)
OTHER_SEGMENT: Final = Code.OTHER_SEGMENT.value


class KeysRequest(msgspec.Struct, frozen=True):
    """List keys that begin with `prefix`. If it contains a `{tag}`, they are all in one partition, and in order."""

    bucket: bytes
    """With `ALL_BUCKETS` there is no prefix, and the page has RESP names instead of keys."""
    prefix: bytes = b""
    limit: int = 100
    cursor: str = ""
    """The cursor of the previous page, or empty for the first page."""
    timeout_ms: int = 0
    start: bytes = b""
    """With a tag, list only the keys whose part after the prefix is at least this."""
    stop: bytes = b""
    """With a tag, list only the keys whose part after the prefix is less than this. Empty means no end."""
    reverse: bool = False
    """True to list the keys in descending order."""
    values: bool = False
    """True to read the keys' values too."""
    segment: tuple[int, int] = (0, 1)
    """(i, n): list only part i of n disjoint parts, each made of whole partitions. For prefixes without a tag."""
    after: bytes = b""
    """If there is no cursor, begin after this key. It must have a tag, but need not exist."""
    among: tuple[bytes, ...] = ()
    """With `ALL_BUCKETS`, list only these buckets (`name*` is a prefix). Other buckets' replicas may be down."""
    deleted: bool = False
    """In a `conflicts=none` bucket and without `values`, also list deleted keys whose tombstones still exist."""


class KeysPage(msgspec.Struct, frozen=True):
    keys: list[bytes]
    cursor: str
    """The cursor for the next page, or empty after the last. Any page may be short or empty."""
    results: list[GetResult] = []
    """The value of each key, if values were requested."""


FIXED_REGION: Final = "a node cannot change its region. Join a new node there, and remove this one"
MembershipChangeKind = Literal["join", "leave", "replace", "weight", "relocate", "rename"]


class Remedy(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What to do if removing lost members could leave transactions half-applied. By default, it is refused."""

    delete_buckets: tuple[str, ...] = ()
    """Delete all keys of these buckets in the same step."""
    accept_partial_transactions: bool = False
    """Keep the keys as they are."""

    def bucket_names(self) -> list[bytes]:
        """Raises `CallerError`."""
        names = [name.encode(errors="backslashreplace") for name in dict.fromkeys(self.delete_buckets)]
        for name in names:
            check_bucket_name(name)
        return names


NO_REMEDY: Final = Remedy()


class MembershipChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A change of membership that an operator requests. Nodes are given by name or id, and all workers of a host by
    their common prefix (`node.membership.workers`)."""

    kind: MembershipChangeKind
    node: str = ""
    """The candidate that joins, or the member that leaves, is replaced, or gets another weight, host or zone."""
    region: str | None = None
    """For `join` and `leave`, all nodes of this region instead of `node`. For `rename`, the old name."""
    by: str = ""
    """For `replace`, the candidate that takes the member's place. For `rename`, the new name."""
    weight: int = 0
    """For `weight`, the new weight."""
    host: str = ""
    zone: str = ""
    """For `relocate`, the new host and zone. An empty one stays as it is."""
    stopped: bool = False
    """For `leave` and `replace`: the member is lost, and data that only it holds is given up. Refused if it answers."""
    even_if_running: bool = False
    """With `stopped`, continue even if the member answers."""
    remedy: Remedy = NO_REMEDY
    """How to treat half-applied transactions. It applies only with `stopped`."""

    def check(self) -> None:
        if self.remedy != NO_REMEDY and not (self.stopped and self.kind in ("leave", "replace")):
            raise CallerError("--delete-bucket and --accept-partial-transactions need --stopped")
        if self.region is None and self.kind != "rename":
            return
        if self.kind not in ("join", "leave", "rename"):
            raise CallerError(FIXED_REGION)
        if self.node:
            raise CallerError("name a node or a region, not both")


RotationStep = Literal["status", "begin", "finish", "finish now"]
"""A step in changing the cluster's secret (`node.membership.secret_rotation`)."""


BucketEpochStep = Literal["stage", "swap", "cancel", "rollback", "prune"]
"""See `ClusterAdmin.change_bucket_epoch`."""


class Admin(msgspec.Struct, frozen=True):
    """The reply to an admin command: a JSON document of one of the types in `node.reports.documents`."""

    document: dict[str, Any]


RestoredRecord = tuple[bytes, bytes, bytes]
"""(bucket, key, body) of a record from a backup."""


class MovedCopy(Protocol):
    """The target key of a move such as RENAME, which other regions must store before the source is removed."""

    w: int
    """How many replicas, not fallbacks, must acknowledge the copy. It is 0 in a `conflicts=none` bucket."""

    def store(self, timeout_ms: int, reply: Callable[[Failure | None], None]) -> None:
        """Store the copy in those regions; call again after a failure. A `timeout_ms` of 0 is the default."""
        ...


class HistoryBounds(NamedTuple):
    """The limits on what a read can prove about a key's earlier writes."""

    grace_ms: int
    """A delete older than this may be undetectable, because its tombstone may have been purged."""
    skew_ms: int
    """The time of a write may be wrong by this much."""
    reaches_all_regions: bool
    """False if an unreachable region may have further writes."""


class KeyStore(Protocol):
    """Reads and writes keys. Every node answers for every key."""

    def get(self, request: GetRequest, reply: Callable[[GetResult | Failure], None]) -> None: ...

    def put(self, request: PutRequest, reply: Callable[[PutResult | Failure], None]) -> None: ...

    def change_expiry(self, request: ExpiryRequest, reply: Callable[[ExpiryResult | Failure], None]) -> None: ...

    def keys(self, request: KeysRequest, reply: Callable[[KeysPage | Failure], None]) -> None: ...

    def pages(self, bucket: bytes, key: bytes) -> PageSet:
        """The pages of a large collection that this node stores (`node.pages`)."""
        ...

    def fetch_pages(self, missing: PagesMissing, reply: Callable[[Failure | None], None]) -> None:
        """Fetch the `missing` pages of a large collection from other nodes."""
        ...

    def begin_move(self, source: tuple[bytes, bytes], target: tuple[bytes, bytes]) -> MovedCopy | Failure | None:
        """Call this before a move writes its target. Returns None if no other region needs the copy, and a failure if
        one that does is unreachable."""
        ...

    def history_bounds(self, bucket: bytes, key: bytes) -> HistoryBounds:
        """The limits that `data.typed.typed_puts` needs to decide whether a retried write has taken effect."""
        ...

    def transactions(self) -> Transactions:
        """The interface for changing several keys atomically."""
        ...

    def bucket_properties(self, bucket: bytes, after: bool = False) -> BucketProperties:
        """A bucket's properties; an empty name gives the defaults. `after`: once the running change has ended."""
        ...

    @property
    def serves(self) -> bool:
        """False until this node has the cluster's ring. Its buckets' properties may be wrong until then."""
        ...

    def count(self, event: str) -> None:
        """Increment the metric `event` for a front end, such as when GET resolves a conflict automatically."""
        ...


class ClusterAdmin(Protocol):
    """Inspects and changes the cluster: members, buckets, users, repair and restore."""

    def where(self, bucket: bytes, key: bytes, reply: Callable[[Admin | Failure], None]) -> None:
        """Reply with the key's slot, partition and preference list, and with what each replica holds."""
        ...

    def status(self, reply: Callable[[Admin | Failure], None]) -> None:
        """Reply with a `ClusterDocument`: the cluster as this node sees it, and every reachable node's own report."""
        ...

    def staleness(self, bucket: bytes, reply: Callable[[Admin | Failure], None]) -> None:
        """Reply with a `StalenessDocument`: the measured chance that a read sees a write acknowledged some time before.
        An empty `bucket` selects the default properties."""
        ...

    def repair(self, bucket: bytes, reply: Callable[[Admin | Failure], None]) -> None:
        """Start or join one pass of anti-entropy from this node to all others, over `bucket` or, if it is empty, over
        everything. Replies immediately, like `repair_status`."""
        ...

    def repair_status(self, reply: Callable[[Admin | Failure], None]) -> None:
        """Reply with the progress of the latest pass."""
        ...

    def buckets(self) -> dict[bytes, BucketProperties]:
        """Buckets whose properties were set."""
        ...

    def begin_restore(self, bucket: bytes, known_epoch: int, reply: Callable[[Admin | Failure], None]) -> None:
        """Prepare this node for a restore. `known_epoch` is the backup's highest actor epoch (`dynamo.versions.actor`).
        The reply's `empty` says whether this node has no keys in `bucket`, or none at all if that name is empty."""
        ...

    def restore(
        self, records: Sequence[RestoredRecord], reply: Callable[[Admin | Failure], None], source: Source | None = None
    ) -> None:
        """Merge these records into their replicas, and reply when W have each. Repeating it is harmless.

        The document counts the keys by outcome (`node.restore.restored_keys`). Unless the buckets were empty, pass the
        records' `source` (`node.restore.merged_backups`).
        """
        ...

    def hold_writes(self, bucket: bytes, duration_ms: int, reply: Callable[[Admin | Failure], None]) -> None:
        """Refuse writes to `bucket`, or to all buckets if it is empty, for this long. A duration of 0 ends the hold."""
        ...

    def set_bucket(self, bucket: bytes, changes: Mapping[str, str], reply: Callable[[Admin | Failure], None]) -> None:
        """Change a bucket's properties, or the cluster's defaults if the name is empty.

        Replies when all reachable members use the change, or sooner if data has to move first. The reply has `bucket`,
        all current properties and, while the change is under way, `becomes`: {n, r, w}.
        """
        ...

    def bucket_sizes(self, request: SizesRequest, reply: Callable[[SizesPage | Failure], None]) -> None:
        """A page of the buckets that hold keys, with estimates of their sizes."""
        ...

    def count_keys(self, request: CountRequest, reply: Callable[[int | None], None]) -> None:
        """Count the live keys exactly. Replies with None if the caller must list the keys to count them."""
        ...

    def flush_buckets(self, buckets: Sequence[bytes], reply: Callable[[Admin | Failure], None]) -> None:
        """`delete_buckets` for clients. It needs every member, so that no later write is lost. Data that is staged or
        kept for a rollback stays. Only a failure with `unknown` may have deleted anything."""
        ...

    def bucket_epoch(self, bucket: bytes) -> int:
        """The id under which the bucket's keys are stored. It changes when the bucket is deleted or replaced."""
        ...

    def delete_buckets(
        self,
        buckets: Sequence[bytes],
        reply: Callable[[Admin | Failure], None],
        if_live: int | None = None,
        force: bool = False,
    ) -> None:
        """Delete all keys of these buckets, or of `ALL_BUCKETS`, in one majority decision. Properties stay.

        Read-only buckets are kept. Fails with `caller` if one is named, or if `bucket_epoch` is not `if_live`. Without
        `force`, fails with `unavailable` if the unreachable members could acknowledge a write.
        """
        ...

    def change_bucket_epoch(
        self,
        bucket: bytes,
        step: BucketEpochStep,
        staged: int,
        reply: Callable[[Admin | Failure], None],
        force: bool = False,
    ) -> None:
        """Take a step in replacing a bucket, or `ALL_BUCKETS`. The document has the ids `live`, `previous`, `staged`.

        `stage` begins an empty bucket epoch. `swap` makes it live and `cancel` drops it, if its id is `staged`.
        `rollback` swaps the live and the previous one, and `prune` drops the previous one. A rollback takes `staged`
        as a condition, unless it is 0: the ring version of the bucket's last change. `force`: as in `delete_buckets`.
        """
        ...

    def set_user(
        self, name: str, change: UserChange, password: PasswordHash | None, reply: Callable[[Admin | Failure], None]
    ) -> None:
        """Add a user, or change a user's rights. A `password` is added to the valid ones. Replies with all users
        (`node.users.users.users_document`) when all reachable members use the change."""
        ...

    def delete_user(self, name: str, reply: Callable[[Admin | Failure], None]) -> None:
        """Delete a user. Replies like `set_user`."""
        ...

    def plan(self, change: MembershipChange, reply: Callable[[Admin | Failure], None]) -> None:
        """Reply with a `PlanDocument` that shows what `change` would do. It changes nothing."""
        ...

    def commit(self, change: MembershipChange, plan_id: str, reply: Callable[[Admin | Failure], None]) -> None:
        """Start the plan `plan_id` for `change`, and reply like `transfers` once the members have agreed on it. Fails
        with `caller` if the ring has changed since `plan`."""
        ...

    def abort(self, reply: Callable[[Admin | Failure], None]) -> None:
        """Undo the running plan if that is still possible. Replies like `transfers`."""
        ...

    def force(
        self,
        lost: list[str],
        reply: Callable[[Admin | Failure], None],
        even_if_running: bool = False,
        remedy: Remedy = NO_REMEDY,
    ) -> None:
        """Remove the members `lost` without a vote, because a majority is lost for good. Data that only they hold is
        given up. Replies like `transfers`.

        Fails with `caller` if one of them still answers, unless `even_if_running`, or if transactions could remain
        half-applied and `remedy` does not cover them.
        """
        ...

    def preview_force(
        self, lost: list[str], reply: Callable[[Admin | Failure], None], remedy: Remedy = NO_REMEDY
    ) -> None:
        """What `force` would cost, as `warnings` and `losses`, and why it would be `blocked`. It changes nothing."""
        ...

    def transfers(self, reply: Callable[[Admin | Failure], None]) -> None:
        """Reply with a `TransfersDocument`, which shows the progress of the running membership change."""
        ...

    def members(self, reply: Callable[[Admin | Failure], None]) -> None:
        """Reply with a `MembersDocument`, which lists the members and candidates."""
        ...

    def rotate_secret(self, step: RotationStep, reply: Callable[[Admin | Failure], None]) -> None:
        """Take one step in rotating the cluster's secret. Repeating a step has no effect.

        The reply has `ring_version`, `rotating`, the members that lack the new secret (`missing`), and whether a
        removed node may still have writes to hand over (`owes`). Either makes `finish` fail with `caller`, whereas
        `finish now` cuts those nodes off.
        """
        ...

    def feature_level(self, reply: Callable[[Admin | Failure], None]) -> None:
        """Reply with the cluster's `feature_level`, and each member's highest `supported` (null: no answer)."""
        ...

    def raise_feature_level(self, reply: Callable[[Admin | Failure], None]) -> None:
        """Raise the feature level to the highest that all members support, and reply like `feature_level`. Fails with
        `unavailable` if a member does not answer, and with `caller` if one supports no higher level."""
        ...

    def publish(self, channel: bytes, message: bytes, sharded: bool) -> None:
        """Send a message to the subscribers of all other nodes, best effort."""
        ...

    def on_published(self, deliver: Callable[[bytes, bytes, bool], None]) -> None:
        """From now on, call `deliver(channel, message, sharded)` with what other nodes publish."""
        ...

    def ring(self) -> Ring:
        """The current ring, including any running transition."""
        ...

    def self_number(self) -> int: ...

    def reachable(self, member: int) -> bool:
        """True if this node believes that `member` answers. For itself, True unless it is read-only or not serving."""
        ...

    def level(self) -> int:
        """The cluster's feature level, according to this node's ring."""
        ...

    def confirm_ring(self, reply: Callable[[Failure | None], None]) -> None:
        """Reply with None once a majority has this node's ring, and this node has every ring that a majority had at the
        call."""
        ...

    def lacking(self) -> str:
        """Why clients should use another node for now, or empty if this one is ready (`node.reports.readiness`)."""
        ...


class Indexes(Protocol):
    """Secondary indexes and change feeds. `data.indexes` and `data.feeds` read them through this."""

    def declared(self, bucket: bytes) -> tuple[Index, ...]: ...

    def entries(self, request: EntriesRequest, reply: Callable[[EntriesPage | Failure], None]) -> None:
        """Read a page of index entries from the replicas. Fails with `unavailable` while the index is being built."""
        ...

    def feeds(self) -> list[bytes]:
        """The buckets that have a change feed."""
        ...

    def feed_lists(self, request: FeedRequest, reply: Callable[[dict[int, FeedList] | Failure], None]) -> None:
        """Read each member's change feed after the cursor. Fails with `caller` if the cursor is too old."""
        ...

    def change(self, change: IndexChange, reply: Callable[[IndexesDocument | Failure], None]) -> None:
        """Create and drop indexes with one decision of a majority. The reply does not wait for the backfill."""
        ...

    def progress(self, bucket: bytes, reply: Callable[[IndexesDocument | Failure], None]) -> None: ...


class Store(KeyStore, ClusterAdmin, Protocol):
    """One node, with all its interfaces."""

    @property
    def indexes(self) -> Indexes: ...

    @property
    def snapshots(self) -> Snapshots: ...
