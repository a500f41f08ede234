"""What a node offers to the layers above it: `KeyStore` for data, and `ClusterAdmin` for operators.

`data/` and `api/` know nothing else of a node. Requests are values; results come through a callback, exactly once, on
the loop's thread, possibly before the call returns. No future and no task per request: that is the hot path.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Code, Failure
from quorate.base.keyspace import check_bucket_name
from quorate.base.ranges import Bucket, Count, Key, Small, WaitMs
from quorate.dynamo.quorum.requests import Collection, GetRequest, GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.versions.record import Context, Element, Record, Sibling
from quorate.dynamo.versions.record_types import VersionVector
from quorate.node.crdt.changes import ALWAYS
from quorate.node.crdt.elements import (
    COUNTER,
    EXPIRY,
    LATEST,
    OBSERVED_RESET,
    elements_of_type,
    latest_time,
    shown_type,
    with_counter,
)
from quorate.node.crdt.sums import (
    context_resets_in,
    effective_resets,
    register_totals_in,
    totals_in,
    without_reset_increments,
)
from quorate.node.expiry.key_epochs import key_epoch_of
from quorate.node.expiry.strings import kind_of
from quorate.node.indexes.declarations import Index, IndexChange
from quorate.node.indexes.feed_protocol import FeedList, FeedRequest
from quorate.node.indexes.queries import EntriesPage, EntriesRequest, IndexesDocument
from quorate.node.pages.layout import hidden_before
from quorate.node.pages.missing import PagesMissing
from quorate.node.pages.page_set import PageSet
from quorate.node.reports.bucket_sizes import CountRequest, SizesPage, SizesRequest
from quorate.node.requests import PutRequest
from quorate.node.restore.merged_backups import Source
from quorate.node.transactions.protocol import Transactions
from quorate.node.users.users import PasswordHash, UserChange
from quorate.node.versions.algebra import live_siblings
from quorate.node.versions.contexts import client_context, context_after, context_of, with_shown
from quorate.storage.element_types import Expiry

if TYPE_CHECKING:
    from quorate.node.transactions.snapshots import Snapshots


class ExpiryRequest(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Change when the values of a key expire, and nothing else: a value that is put meanwhile stands as it was put."""

    bucket: Bucket
    key: Key
    expiry_ms: Count = 0
    """Unix milliseconds; 0: never."""
    timeout_ms: WaitMs = 0
    strings_only: bool = False
    """A collection keeps the lifetime that it has; it is in the result."""
    conditions: Small = ALWAYS
    """Of `node.crdt.changes`, on the present lifetime. Only in a bucket without conflicts."""


def got(record: Record | None, name: int, now_ms: int, shows: bool = False) -> GetResult:
    """What readers see of `record`. `name`: the key's hash. `shows`: the context is to have `Context.shown`."""
    if record is None:
        return GetResult(Context({}, 0, name), [])
    if not record.elements:
        return GetResult(
            client_context(record, name) if shows else context_of(record, name), live_siblings(record, now_ms)
        )
    found = key_epoch_of(record, now_ms)
    marks = effective_resets(record.elements, found.since)
    elements = without_reset_increments(found.elements, marks)
    shown, kind = shown_type(found.siblings, elements), kind_of(found.expiry_ms, found.own)
    if shown not in (b"", COUNTER):
        collection = Collection(elements_of_type(elements, shown), found.expiry_ms, latest_time(record.elements), kind)
        if collection.is_paged:
            collection = replace(collection, hidden_before=hidden_before(record, now_ms), marks=tuple(marks.values()))
        return GetResult(context_with_totals(record, name, shows), [], collection)
    siblings = with_counter(found.siblings, elements)
    if found.since or siblings is not found.siblings or found.expiry_ms:
        siblings = [replace(one, kind=kind, expiry_ms=found.expiry_ms) for one in siblings]
    return GetResult(context_with_totals(record, name, shows), siblings)


def context_with_totals(record: Record, name: int, shows: bool) -> Context:
    """The context of `record`, with what it holds of partial sums (`node.crdt.sums`)."""
    marks = totals_in(record.elements) if shows else register_totals_in(record.elements)
    if record.elements and not record.siblings:
        return Context(record.clock, latest_time(record.elements), name, (), marks, () if shows else None)
    context = replace(context_of(record, name), marks=marks)
    return with_shown(context, record.siblings) if shows else context


def written_context(record: Record | None, name: int) -> Context:
    """The context after a write of elements. Clients get none for a write of a collection, so that needs no totals."""
    if record is None:
        return context_of(record, name)
    is_counter = bool(record.elements) and record.elements[-1].name <= COUNTER
    return context_with_totals(record, name, True) if is_counter else client_context(record, name)


def put_context(record: Record, seen: VersionVector, own: Sibling | None, name: int) -> Context:
    """`context_after`, with the marks that it covers."""
    context = context_after(record, seen, own, name)
    return replace(context, marks=context_resets_in(record.elements)) if record.elements else context


def record_of(found: GetResult) -> Record | None:
    """A record in which readers see what was `found`, with the same lifetime."""
    clock, collection = found.context.clock, found.collection
    if collection is None:
        return Record(clock, found.siblings[-1:]) if found.siblings else None
    own = found.own_expiry_ms >= 0
    lifetime = Expiry(collection.hidden_before, collection.expiry_ms, own, bool(collection.hidden_before))
    names = (LATEST, EXPIRY) if own else (LATEST,)
    heads = tuple([Element(name, *collection.elements[0].dot, collection.time, lifetime) for name in names])
    marks = [
        Element(OBSERVED_RESET + place.to_bytes(4, "big"), *heads[0].dot, collection.time, replace(mark, reset=True))
        for place, mark in enumerate(collection.marks)
    ]
    return Record(clock, [], (heads[0], *marks, *heads[1:]) + collection.elements)  # noqa: RUF005


class ExpiryResult(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """W replicas have the new lifetime of these values, given here with the one that they had; empty: not found."""

    siblings: list[Sibling]
    collection: Collection | None = None
    done: bool = True
    """False: the request's conditions are not met, and nothing was changed."""


KEEPS_CHANGING: Final = Failure("overloaded", Code.KEEPS_CHANGING.value, [], 10)
TAKEN_BY_ANOTHER: Final = Failure("overloaded", Code.TAKEN_BY_ANOTHER.value, [], 10)
OTHER_SEGMENT: Final = Code.OTHER_SEGMENT.value


class KeysRequest(msgspec.Struct, frozen=True):
    """List keys that begin with `prefix`. If it contains a `{tag}`, they are all in one partition, and in order."""

    bucket: bytes
    """`ALL_BUCKETS`: of all, and without a prefix. The page then has names, as `canonical_name` gives them."""
    prefix: bytes = b""
    limit: int = 100
    cursor: str = ""
    """Opaque; empty: from the beginning."""
    timeout_ms: int = 0
    start: bytes = b""
    """Of keys with a tag: only those in which this, or something after it, follows the prefix."""
    stop: bytes = b""
    """And only those in which something before this follows the prefix; empty: there is no end."""
    reverse: bool = False
    """The last key first."""
    values: bool = False
    """Read the keys as well."""
    segment: tuple[int, int] = (0, 1)
    """(i, n): only the i-th of n disjoint parts of a listing without a tag. A part has whole partitions, or none."""
    after: bytes = b""
    """Without a cursor: begin after this key, which has a tag. It need not exist."""
    among: tuple[bytes, ...] = ()
    """With `ALL_BUCKETS`: only these names, or prefixes with a `*`. Replicas of other buckets may then be down."""
    deleted: bool = False
    """Of a `conflicts=none` bucket, without `values`: also list the keys that are deleted, and not yet collected."""


class KeysPage(msgspec.Struct, frozen=True):
    keys: list[bytes]
    cursor: str
    """Where the next page begins; empty: this was the last. A page may be short, or without keys, and have one."""
    results: list[GetResult] = []
    """What each of the keys holds, if that was asked for."""


FIXED_REGION: Final = "a node cannot change its region. Join a new node there, and remove this one"
MembershipChangeKind = Literal["join", "leave", "replace", "weight", "relocate", "rename"]


class Remedy(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What to do if members are given up, and transactions could remain half-applied. With neither, that is refused."""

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
    """A change of membership that an operator asks for. Members and candidates are named by name or id, and all
    workers of a host at once by the name that theirs begin with (`node.membership.workers`)."""

    kind: MembershipChangeKind
    node: str = ""
    """The candidate that joins, or the member that leaves, is replaced, or gets another weight, host or zone."""
    region: str | None = None
    """`join`, `leave`: instead of `node`, all candidates or members in this region. `rename`: the region that gets
    another name; empty: the one that has none."""
    by: str = ""
    """`replace`: the candidate that takes its place. `rename`: the new name."""
    weight: int = 0
    """`weight`: the new one."""
    host: str = ""
    zone: str = ""
    """`relocate`: the new ones; empty: as before."""
    stopped: bool = False
    """`leave`, `replace`: it has stopped for good, and what only it holds is given up. Refused if it answers."""
    even_if_running: bool = False
    """With `stopped`: go on although the member answers."""
    remedy: Remedy = NO_REMEDY
    """With `stopped`."""

    def check(self) -> None:
        """Raise `CallerError` unless it says whom it is about."""
        if self.remedy != NO_REMEDY and not (self.stopped and self.kind in ("leave", "replace")):
            raise CallerError("--delete-bucket and --accept-partial-transactions need --stopped")
        if self.region is None and self.kind != "rename":
            return
        if self.kind not in ("join", "leave", "rename"):
            raise CallerError(FIXED_REGION)
        if self.node:
            raise CallerError("name a node or a region, not both")


RotationStep = Literal["status", "begin", "finish", "finish now"]
"""Of a change of the cluster's secret; see `node.membership.secret_rotation`."""


BucketEpochStep = Literal["stage", "swap", "cancel", "rollback", "prune"]
"""See `ClusterAdmin.change_bucket_epoch`."""


class Admin(msgspec.Struct, frozen=True):
    """The answer of a command for people and tools: a JSON-able document, of the types in `node.reports.documents`."""

    document: dict[str, Any]


RestoredRecord = tuple[bytes, bytes, bytes]
"""(bucket, key, body) of a record from a backup."""


class MovedCopy(Protocol):
    """The copy that a move writes, if other regions must have it before the source is removed."""

    w: int
    """How many of its replicas must acknowledge the copy. Fallbacks do not count. 0: it is a register."""

    def store(self, timeout_ms: int, reply: Callable[[Failure | None], None]) -> None:
        """Have those regions store what was written. After a failure, another call continues. 0: the usual limit."""
        ...


class HistoryBounds(NamedTuple):
    """What a read of a key can prove about the key's past."""

    grace_ms: int
    """An earlier delete may have left no trace."""
    skew_ms: int
    """The time of a write may be wrong by this much."""
    reaches_all_regions: bool
    """False: another region may have writes that cannot arrive here."""


class KeyStore(Protocol):
    """Reads and writes keys. Every node answers for every key."""

    def get(self, request: GetRequest, reply: Callable[[GetResult | Failure], None]) -> None: ...

    def put(self, request: PutRequest, reply: Callable[[PutResult | Failure], None]) -> None: ...

    def change_expiry(self, request: ExpiryRequest, reply: Callable[[ExpiryResult | Failure], None]) -> None: ...

    def keys(self, request: KeysRequest, reply: Callable[[KeysPage | Failure], None]) -> None: ...

    def pages(self, bucket: bytes, key: bytes) -> PageSet:
        """The pages of a key that this node has."""
        ...

    def fetch_pages(self, missing: PagesMissing, reply: Callable[[Failure | None], None]) -> None:
        """Add the missing pages to their set, from other nodes."""
        ...

    def begin_move(self, source: tuple[bytes, bytes], target: tuple[bytes, bytes]) -> MovedCopy | Failure | None:
        """Call before a move writes its target. None: no other region needs the copy. Failure: one is out of reach."""
        ...

    def history_bounds(self, bucket: bytes, key: bytes) -> HistoryBounds:
        """`data.typed.typed_puts` judges repeated writes by these."""
        ...

    def transactions(self) -> Transactions:
        """How to change several keys together."""
        ...

    def bucket_properties(self, bucket: bytes, after: bool = False) -> BucketProperties:
        """What holds for a bucket; an empty name stands for the cluster's defaults. `after`: what will hold when the
        plan under way has ended."""
        ...

    @property
    def serves(self) -> bool:
        """False until this node has the cluster's ring. Its buckets' properties may be wrong until then."""
        ...

    def count(self, event: str) -> None:
        """Count an event of an interface (a metric), such as a conflict that GET resolved by itself."""
        ...


class ClusterAdmin(Protocol):
    """Inspects and changes the cluster: members, buckets, users, repair and restore."""

    def where(self, bucket: bytes, key: bytes, reply: Callable[[Admin | Failure], None]) -> None:
        """Slot, partition, preference list, and what each replica holds right now."""
        ...

    def status(self, reply: Callable[[Admin | Failure], None]) -> None:
        """The cluster as this node sees it, with every reachable node's report about itself: a `ClusterDocument`."""
        ...

    def staleness(self, bucket: bytes, reply: Callable[[Admin | Failure], None]) -> None:
        """How likely a read sees a write that was acknowledged some time before, in `bucket` or (empty) in a bucket
        with the defaults, as this node has measured it: a `StalenessDocument` (see `node.reports.staleness.figures`).
        Replies at once, or when it is worked out."""
        ...

    def repair(self, bucket: bytes, reply: Callable[[Admin | Failure], None]) -> None:
        """Begin one pass of anti-entropy from this node to all others, over `bucket` or (empty) over everything, or
        join the one that is under way; replies at once with the document that `repair_status` gives."""
        ...

    def repair_status(self, reply: Callable[[Admin | Failure], None]) -> None:
        """How far the pass that was begun last has come: at once if it has ended, else in a moment."""
        ...

    def buckets(self) -> dict[bytes, BucketProperties]:
        """Buckets whose properties were set."""
        ...

    def begin_restore(self, bucket: bytes, known_epoch: int, reply: Callable[[Admin | Failure], None]) -> None:
        """Prepare this node for the records of a backup whose nodes used epochs up to `known_epoch`. The document says
        whether `bucket`, or (empty) the whole store, is `empty` here."""
        ...

    def restore(
        self, records: Sequence[RestoredRecord], reply: Callable[[Admin | Failure], None], source: Source | None = None
    ) -> None:
        """Merge these records into those of their replicas; replies when W of them have each. May be repeated.

        The document counts the keys by their outcome (`node.restore.restored_keys`). Unless the buckets were empty,
        give the `source` of the records (`node.restore.merged_backups`).
        """
        ...

    def hold_writes(self, bucket: bytes, duration_ms: int, reply: Callable[[Admin | Failure], None]) -> None:
        """Have this node refuse writes to `bucket`, or (empty) to all buckets, for this long. 0 ends that."""
        ...

    def set_bucket(self, bucket: bytes, changes: Mapping[str, str], reply: Callable[[Admin | Failure], None]) -> None:
        """Change properties of a bucket, or with an empty name the cluster's defaults.

        Replies when the change is in force at all members in reach, or after a moment if data has to move first. The
        document: bucket, every property as it is now, and, if the change is still under way, becomes: {n, r, w}.
        """
        ...

    def bucket_sizes(self, request: SizesRequest, reply: Callable[[SizesPage | Failure], None]) -> None:
        """A page of the buckets that hold keys, with estimates of their sizes."""
        ...

    def count_keys(self, request: CountRequest, reply: Callable[[int | None], None]) -> None:
        """The exact number of live keys. None if single replicas cannot tell it now; a listing then can."""
        ...

    def flush_buckets(self, buckets: Sequence[bytes], reply: Callable[[Admin | Failure], None]) -> None:
        """As `delete_buckets`, for clients. It needs every member, so that no later write is lost, and keeps the
        previous and the staged bucket epoch. Unless it fails with `unknown`, a failure has done nothing."""
        ...

    def bucket_epoch(self, bucket: bytes) -> int:
        """The id of the bucket's live bucket epoch. It changes when the bucket is deleted or replaced."""
        ...

    def delete_buckets(
        self,
        buckets: Sequence[bytes],
        reply: Callable[[Admin | Failure], None],
        if_live: int | None = None,
        force: bool = False,
    ) -> None:
        """Delete all keys of these buckets with one decision of a majority; `ALL_BUCKETS` names all. Their properties
        stay, and so do read-only buckets. Fails with `caller` if it names one of these, or if
        `bucket_epoch` is not `if_live`. Without `force`, it fails with `unavailable` if the members out of reach
        could acknowledge a write."""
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
        """Add a user, or change one: rights, and with a `password` one more that is valid. Replies with all users
        (`node.users.users.users_document`) when the change is in force at all members in reach."""
        ...

    def delete_user(self, name: str, reply: Callable[[Admin | Failure], None]) -> None:
        """Replies as `set_user`."""
        ...

    def plan(self, change: MembershipChange, reply: Callable[[Admin | Failure], None]) -> None:
        """What `change` would do, without doing it: a `PlanDocument`."""
        ...

    def commit(self, change: MembershipChange, plan_id: str, reply: Callable[[Admin | Failure], None]) -> None:
        """Begin the plan that `plan` gave for `change`; replies with the document of `transfers` when that is decided.

        Fails with `caller` if the plan does not hold any more, since the ring has changed: plan again.
        """
        ...

    def abort(self, reply: Callable[[Admin | Failure], None]) -> None:
        """Take back the plan under way, if it can be; replies as `transfers`."""
        ...

    def force(
        self,
        lost: list[str],
        reply: Callable[[Admin | Failure], None],
        even_if_running: bool = False,
        remedy: Remedy = NO_REMEDY,
    ) -> None:
        """The operator's word that a majority, with all of the members `lost`, is lost for good: remove them without a
        vote. What only they hold is given up. Replies as `transfers`.

        Fails with `caller` if any of them answers a member that can be reached, unless `even_if_running`; or if
        transactions could remain half-applied, and `remedy` does not cover them.
        """
        ...

    def preview_force(
        self, lost: list[str], reply: Callable[[Admin | Failure], None], remedy: Remedy = NO_REMEDY
    ) -> None:
        """What `force` would cost, as `warnings` and `losses`, and why it would be `blocked`. It changes nothing."""
        ...

    def transfers(self, reply: Callable[[Admin | Failure], None]) -> None:
        """The change of membership that is under way: a `TransfersDocument`."""
        ...

    def members(self, reply: Callable[[Admin | Failure], None]) -> None:
        """Who belongs to the cluster: a `MembersDocument`."""
        ...

    def rotate_secret(self, step: RotationStep, reply: Callable[[Admin | Failure], None]) -> None:
        """Take one step of a change of the cluster's secret; one that was taken before does nothing. The document:
        `ring_version`, whether the change is under way (`rotating`), and then which members do not accept the new
        secret yet (`missing`), and whether a removed node may still have writes to hand over (`owes`).

        `finish` fails with `caller` as long as there are any of these, `finish now` cuts them off.
        """
        ...

    def feature_level(self, reply: Callable[[Admin | Failure], None]) -> None:
        """The cluster's `feature_level`, and by member the highest that is `supported` (null: it did not answer)."""
        ...

    def raise_feature_level(self, reply: Callable[[Admin | Failure], None]) -> None:
        """Raise the feature level to the highest that all members support; the document is that of `feature_level`.

        Fails with `unavailable` if a member does not answer, and with `caller` if one supports no higher level.
        """
        ...

    def publish(self, channel: bytes, message: bytes, sharded: bool) -> None:
        """Send a message to the subscribers of all other nodes, best effort."""
        ...

    def on_published(self, deliver: Callable[[bytes, bytes, bool], None]) -> None:
        """From now on, call `deliver(channel, message, sharded)` with what other nodes publish."""
        ...

    def ring(self) -> Ring:
        """The ring with all that is in it (`node.membership.metadata.read_ring` gives what readers go by)."""
        ...

    def self_number(self) -> int: ...

    def reachable(self, member: int) -> bool:
        """Does this node believe that `member` answers? Always true of itself unless it is fenced."""
        ...

    def level(self) -> int:
        """The feature level in this node's ring."""
        ...

    def confirm_ring(self, reply: Callable[[Failure | None], None]) -> None:
        """None once a majority has this node's ring, and this node has every ring that a majority had at the call."""
        ...

    def lacking(self) -> str:
        """Why clients should use another node for now; empty: this one is ready (see `node.reports.readiness`)."""
        ...


class Indexes(Protocol):
    """Secondary indexes and change feeds. `data.indexes` and `data.feeds` read them through this."""

    def declared(self, bucket: bytes) -> tuple[Index, ...]: ...

    def entries(self, request: EntriesRequest, reply: Callable[[EntriesPage | Failure], None]) -> None:
        """A page of the replicas' entries. Fails with `unavailable` while the index is being built."""
        ...

    def feeds(self) -> list[bytes]:
        """The buckets that have a change feed."""
        ...

    def feed_lists(self, request: FeedRequest, reply: Callable[[dict[int, FeedList] | Failure], None]) -> None:
        """By member, its entries after the cursor. Fails with `caller` if the cursor is too old."""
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
