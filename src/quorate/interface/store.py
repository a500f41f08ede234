"""What a node offers to `data/` and `api/`: `KeyStore` for data, and `ClusterAdmin` for operators.

A result comes through a callback, exactly once, on the event loop's thread, possibly before the call returns. So a
request needs no future and no task. "Fails with `caller`" means a reply with a `Failure` of that kind.

Buckets with `conflicts=none` order their writes by consensus. A counter is stored as *shards*, one for each node that
adds to it.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol, final

import msgspec

from quorate.base.admission.limit import GaveUp
from quorate.base.admission.pressure import Pressure
from quorate.base.failure import Code, Failure
from quorate.base.ranges import Body, Bucket, Count, Key, Small, WaitMs
from quorate.dynamo.requests import Collection, GetRequest, GetResult, PutReply, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.versions.record import Sibling
from quorate.interface.calls.call import AdminCall, Reply
from quorate.interface.calls.restores import RestoredKeys
from quorate.interface.durability import Durability
from quorate.interface.feeds import FeedList, FeedRequest
from quorate.interface.index_queries import EntriesPage, EntriesRequest, IndexesDocument
from quorate.interface.local_reads import LocalReader
from quorate.interface.merged_backups import Source
from quorate.interface.multi_puts import MultiPuts as MultiPuts  # noqa: PLC0414
from quorate.interface.notifications.protocol import Notifications as Notifications  # noqa: PLC0414
from quorate.interface.quotas import QuotaState
from quorate.interface.reports.bucket_sizes import EVERY_BUCKET, ClusterSizes, SizesPage, SizesRequest
from quorate.interface.reports.buckets import EpochIds, ShownProperties
from quorate.interface.reports.reply import Admin as Admin  # noqa: PLC0414
from quorate.interface.undo import UndoAdmin
from quorate.metadata.bucket_epochs import Author
from quorate.values.elements.changes import ALWAYS
from quorate.values.indexes.declarations import Index, IndexChange
from quorate.values.pages.missing import PagesMissing
from quorate.values.pages.page_set import PageSet
from quorate.values.requests import ChangeElements, DataWrite, WriteRequest
from quorate.values.transactions.protocol import Transactions

if TYPE_CHECKING:
    from quorate.interface.snapshots import Snapshots


@final
class ExpiryRequest(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Changes only the TTL of a key. A value that is put concurrently keeps its own TTL."""

    bucket: Bucket
    key: Key
    expiry_ms: Count = 0
    """The new expiry in Unix milliseconds, or 0 for never."""
    timeout_ms: WaitMs = 0
    strings_only: bool = False
    """If True and the key holds a collection, leave its TTL unchanged, and return the collection in the result."""
    conditions: Small = ALWAYS
    """Conditions on the current TTL, like NX or GT in Redis's EXPIRE. They need a `conflicts=none` bucket."""
    publication: Body = b""
    """As in `PutRequest`."""


class ExpiryResult(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The result of a TTL change: the affected values, each with its previous TTL. Empty if the key was not found."""

    siblings: list[Sibling]
    collection: Collection | None = None
    done: bool = True
    """False if the request's conditions were not met, so that nothing was changed."""
    is_alone: bool = False
    """True if only one host may have the change (`when_alone=accept`)."""


def own_quorum_failure(name: str, quorum: int) -> Failure:
    """The failure of a request that names its own r or w (`name`), on a host that serves its bucket alone."""
    return Failure("unavailable", f"the request has {name}={quorum}, but this host reaches no other. Leave out {name}")


KEEPS_CHANGING: Final = Failure(
    "overloaded", "other clients keep changing the data; nothing was taken", [], 10, code=Code.KEEPS_CHANGING
)
TAKEN_BY_ANOTHER: Final = Failure(
    "overloaded", "another client has taken the data first; nothing was taken", [], 10, code=Code.TAKEN_BY_ANOTHER
)
OTHER_SEGMENT: Final = "the key to begin after is in another segment"


class KeysRequest(msgspec.Struct, frozen=True):
    """A request to list the keys that begin with `prefix`. They are sorted only if the prefix contains a Redis Cluster
    `{tag}`, which puts them all in one partition."""

    bucket: bytes
    """`ALL_BUCKETS` lists every bucket. `prefix` must then be empty, and keys are returned as `bucket:key` names."""
    prefix: bytes = b""
    limit: int = 100
    cursor: str = ""
    """The cursor of the previous page, or empty for the first page."""
    timeout_ms: int = 0
    start: bytes = b""
    """If `prefix` has a `{tag}`, list only the keys from `prefix + start` on."""
    stop: bytes = b""
    """If `prefix` has a `{tag}`, list only the keys below `prefix + stop`. Empty means no upper bound."""
    reverse: bool = False
    """True to list the keys in descending order."""
    values: bool = False
    """True to read the keys' values too."""
    segment: tuple[int, int] = (0, 1)
    """(i, n): split the partitions into n groups, and list only group i. It applies to prefixes without a `{tag}`."""
    after: bytes = b""
    """Without a `cursor`, begin after this key. The key must contain a `{tag}`, but need not exist."""
    among: tuple[bytes, ...] = ()
    """With `ALL_BUCKETS`, list only these buckets; `name*` matches a prefix. Only their replicas must be reachable."""
    deleted: bool = False
    """True to also list deleted keys that still have a tombstone. Only for `conflicts=none`, and without `values`."""
    local: bool = False
    """True to read the copies in this node's region, which may be old (`interface.local_reads`)."""
    hidden: tuple[bytes, ...] = ()
    """In a listing of all buckets, the buckets to leave out."""


def partitions_of_segment(segment: tuple[int, int], partitions: int) -> range:
    index, count = segment
    return range(index * partitions // count, (index + 1) * partitions // count)


class KeysPage(msgspec.Struct, frozen=True):
    """One page of a listing of keys."""

    keys: list[bytes]
    cursor: str
    """The cursor for the next page, or empty after the last. Any page may be short or empty."""
    results: list[GetResult] = []
    """The value of each key, if values were requested."""
    incomplete: bool = False
    """True if too few replicas have answered a partial index query, so that keys may be missing or outdated."""


RestoredRecord = tuple[bytes, bytes, bytes]
"""(bucket, key, body) of a record from a backup."""


class HistoryBounds(NamedTuple):
    """The limits within which a read can show whether an earlier write to a key has taken effect."""

    grace_ms: int
    """A delete older than this may be undetectable, because its tombstone may have been purged."""
    skew_ms: int
    """The most by which a write's timestamp may be wrong, because of clock skew."""
    reaches_all_regions: bool
    """False if a region is unreachable, so that it may hold writes which the read did not see."""


class Gate(Protocol):
    """The rules by which buckets refuse requests (`node.common.writes.write_gate`)."""

    def table_buckets(self) -> Mapping[bytes, None]:
        """The buckets that are reserved for DynamoDB's API (`data.tables.internal_keys`)."""

    def refusal_by_name(self, request: DataWrite, checks_quota: bool) -> Failure | None:
        """The failure that `request` would get from its bucket now."""

    def read_refusal(self, bucket: bytes) -> Failure | None:
        """The failure for reads of a bucket that is being restored. `ALL_BUCKETS` gets it only if all are."""

    def listing_refusal(self, request: KeysRequest) -> Failure | None:
        """The failure for a listing that includes a bucket that is being restored."""

    def export_refusal(self, bucket: bytes) -> Failure | None:
        """The failure for an export, which would pass for complete even while the bucket serves during a merge."""


class Refusals(Protocol):
    """Remembers refused attempts, numbered from 1. `request` is a digest that all attempts at one request share."""

    def note(self, request: bytes, attempt: int) -> None:
        """Record that this attempt has ended, and has written nothing."""

    def forget(self, request: bytes) -> None: ...

    def has_refused_before(self, request: bytes, attempt: int) -> bool:
        """True if this node has refused all earlier attempts."""

    def were_refused_before(self, request: bytes, attempt: int) -> Awaitable[bool]:
        """True if some member has refused each earlier attempt. This asks all members."""


class KeyStore(Protocol):
    """Reads and writes keys. Every node answers for every key."""

    def get(self, request: GetRequest, reply: Callable[[GetResult | Failure], None]) -> None: ...

    def put(
        self, request: DataWrite, reply: Callable[[PutResult | Failure], None], gave_up: GaveUp | None = None
    ) -> None: ...

    def change_expiry(
        self, request: ExpiryRequest, reply: Callable[[ExpiryResult | Failure], None], gave_up: GaveUp | None = None
    ) -> None: ...

    def keys(self, request: KeysRequest, reply: Callable[[KeysPage | Failure], None]) -> None:
        """Reply with one page of a bucket's keys."""

    def pages(self, bucket: bytes, key: bytes) -> PageSet:
        """This node's local pages of the key. A large collection is stored outside its record, in a tree of pages."""

    def fetch_pages(self, missing: PagesMissing, reply: Callable[[Failure | None], None]) -> None:
        """Fetch the `missing` pages of a large collection from other nodes."""

    def guard_pop(
        self, request: ChangeElements, reply: PutReply, has_left: Callable[[], bool]
    ) -> tuple[ChangeElements, PutReply]:
        """Wrap a pop or GETDEL and its reply callback, so that it removes nothing once its client has disconnected."""

    def history_bounds(self, bucket: bytes, key: bytes) -> HistoryBounds:
        """Return the limits within which a read of this key can show whether a retried write has already taken
        effect."""

    def transactions(self) -> Transactions:
        """The interface for changing several keys atomically."""

    def bucket_properties(self, bucket: bytes, after: bool = False) -> BucketProperties:
        """A bucket's properties, or the defaults for an empty name. While the properties are being changed, `after`
        selects the new ones."""

    @property
    def serves(self) -> bool:
        """False until this node has received the cluster's ring. Before that, `bucket_properties` may be wrong."""

    @property
    def notifications(self) -> Notifications: ...

    @property
    def multi_puts(self) -> MultiPuts: ...

    @property
    def quotas(self) -> QuotaState: ...

    @property
    def gate(self) -> Gate: ...

    def count(self, event: str) -> None:
        """Increment the metric `event`. The RESP and HTTP servers use this, for example when GET resolves siblings."""


class ClusterMember(Protocol):
    """What a node knows about its cluster, and the messages that it passes to the other members."""

    def ring(self) -> Ring:
        """The current ring, including any change of membership or replication that is in progress."""

    def self_number(self) -> int: ...

    def reachable(self, member: int) -> bool:
        """True if `member` seems to be up. This node itself counts as up unless it is read-only or not serving."""

    def is_fit_to_lead(self, member: int) -> bool:
        """False if `member` is sick or far from the others, or has been in the last minute."""

    def level(self) -> int:
        """The cluster's feature level, which selects the data formats in use (`base.feature_level`)."""

    def buckets(self) -> dict[bytes, BucketProperties]:
        """The properties of each bucket that was configured explicitly, by name."""

    def confirm_ring(self, reply: Callable[[Failure | None], None]) -> None:
        """Make sure that this node's ring is up to date. Replies with None once two things hold: its ring is at least
        as new as any that a majority had when the call began, and a majority has its ring."""

    def unready_reason(self, bucket: bytes | None = None) -> str:
        """Return the reason why this node is not ready for clients, or an empty string if it is ready
        (`node.admin.reports.readiness`). With a `bucket`, ask only whether it can serve that bucket."""

    def is_isolated(self) -> bool:
        """True if this node is not ready because it is cut off, or its disk is faulty."""

    def publish(self, channel: bytes, message: bytes, sharded: bool) -> None:
        """Send a message to the front ends of all other nodes. Delivery is not guaranteed."""

    def on_published(self, deliver: Callable[[bytes, bytes, bool], None]) -> None:
        """From now on, call `deliver(channel, message, sharded)` for each Pub/Sub message from another node."""


class HistoryWindow(Protocol):
    """What a node reports to front ends about the cluster's history."""

    @property
    def destination(self) -> str:
        """Empty if the cluster keeps no history."""

    @property
    def window(self) -> tuple[int, int] | None:
        """The earliest and the latest second that can be restored, or None if there is none."""


class ClusterAdmin(Protocol):
    """Takes the operators' calls, and the changes of whole buckets that data commands need too."""

    def call[R](self, call: AdminCall[R], reply: Reply[R]) -> None:
        """Carry out an operator's call (`interface.calls`) that needs no user's session."""

    def restore(
        self, records: Sequence[RestoredRecord], reply: Reply[RestoredKeys], source: Source | None = None
    ) -> None:
        """Merge `records` from a backup into their replicas, and reply when W replicas have each. It is idempotent.

        The reply counts the keys by outcome. `source` describes the backup, and is needed when restoring into buckets
        that already hold keys (`interface.merged_backups`).
        """

    def set_bucket(self, bucket: bytes, changes: Mapping[str, str], reply: Reply[ShownProperties]) -> None:
        """Change a bucket's properties, or the cluster's defaults if the name is empty.

        Replies when all reachable members use the change. If the change has to move data, it replies without waiting,
        and `becomes` in the reply has the future n, r and w. The reply also has `bucket` and all current properties.
        """

    def bucket_sizes(self, request: SizesRequest, reply: Callable[[SizesPage | Failure], None]) -> None:
        """Reply with one page of the list of non-empty buckets, and their estimated sizes."""

    def cluster_sizes(
        self, reply: Callable[[ClusterSizes | None], None], among: Sequence[bytes] = EVERY_BUCKET
    ) -> None:
        """Reply with the sizes of databases and configured buckets, without a scan, or None if they are unknown.

        Only the buckets in `among` count, which has names and prefixes as a user's rights do. While all replicas of a
        partition are recounting, the sizes are estimates.
        """

    def estimate_keys(self, reply: Callable[[float], None]) -> None:
        """Reply with a rough number of all keys in the cluster, without asking any other member."""

    @property
    def undo(self) -> UndoAdmin: ...

    def flush_buckets(
        self,
        buckets: Sequence[bytes],
        reply: Reply[EpochIds],
        spared: Sequence[bytes] = (),
        by: Author | None = None,
    ) -> None:
        """Delete all keys of these buckets at one instant, for FLUSHDB and FLUSHALL. `spared` lists buckets to exclude
        from `ALL_BUCKETS` and other wildcards (`metadata.bucket_epochs.wildcard_name`). Unlike `delete_buckets`, this
        keeps a bucket's staged and previous contents, and it needs all members if a bucket is
        always writable. A failure means that nothing was deleted, unless its kind is `unknown`.

        With `by`, buckets that have the property `undo` keep their keys for a rollback, and one member may be away.
        """

    def default_grace_ms(self) -> int:
        """The `grace` of the buckets that set none."""

    def bucket_epoch(self, bucket: bytes) -> int:
        """The id of the bucket's current epoch, under which its keys are stored."""

    def delete_buckets(
        self,
        buckets: Sequence[bytes],
        reply: Reply[EpochIds],
        if_live: int | None = None,
        force: bool = False,
        by: Author | None = None,
    ) -> None:
        """Delete all keys of these buckets, or of `ALL_BUCKETS`, by one majority vote. The buckets keep their
        properties. With `by`, those that have the property `undo` also keep their keys for a rollback.

        `ALL_BUCKETS` skips read-only buckets. Fails with `caller` if `buckets` names a read-only one, or if `if_live`
        is given and is not the current epoch. Unless `force` is set, fails with `unavailable` if the unreachable
        members are enough to acknowledge a write on their own.
        """

    @property
    def history(self) -> HistoryWindow: ...


class Indexes(Protocol):
    """The node's interface for secondary indexes and change feeds. `data.indexes` and `data.feeds` call it."""

    def indexed_buckets(self) -> list[bytes]:
        """Return the buckets that have an index or a change feed."""

    def declared(self, bucket: bytes) -> tuple[Index, ...]:
        """Return the indexes that are defined on `bucket`."""

    def entries(self, request: EntriesRequest, reply: Callable[[EntriesPage | Failure], None]) -> None:
        """Read a page of index entries from the replicas. Fails with `unavailable` while the index is being built."""

    def feed_lists(self, request: FeedRequest, reply: Callable[[dict[int, FeedList] | Failure], None]) -> None:
        """Read each member's change feed after the cursor. Fails with `caller` if the cursor is too old."""

    def wait_for_feed(self, bucket: bytes, since_ms: float, timeout_ms: float, reply: Callable[[bool], None]) -> None:
        """Reply with True as soon as the feed may have changed since a `feed_lists` call that began at the monotonic
        time `since_ms`, or with False after `timeout_ms`."""

    def change(self, change: IndexChange, reply: Callable[[IndexesDocument | Failure], None]) -> None:
        """Create and drop indexes by one majority vote. The reply does not wait until existing keys are indexed."""

    def progress(self, bucket: bytes, reply: Callable[[IndexesDocument | Failure], None]) -> None:
        """Reply with the bucket's indexes, and how far each is built."""


class Store(KeyStore, ClusterMember, Protocol):
    """The complete API of a node: key operations, cluster administration, indexes and snapshots."""

    def put(self, request: WriteRequest, reply: PutReply, gave_up: GaveUp | None = None) -> None:
        """Like `KeyStore.put`, but for every kind of write."""

    @property
    def admin(self) -> ClusterAdmin: ...

    @property
    def durability(self) -> Durability: ...

    @property
    def refusals(self) -> Refusals: ...

    @property
    def indexes(self) -> Indexes: ...

    @property
    def snapshots(self) -> Snapshots: ...

    @property
    def pressure(self) -> Pressure: ...

    @property
    def local_reader(self) -> LocalReader: ...
