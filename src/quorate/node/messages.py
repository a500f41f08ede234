"""Messages between nodes. Each is a msgpack array whose first element is its tag; msgspec checks every type on arrival.

Every field has a type with a range (`base.ranges`), so what lies outside of it is refused before any handler sees it.

A frame is one list of messages: everything sent to a peer within one turn of the loop. Requests carry an id that the
reply repeats, the time that remains (`remaining_ms`), and the sender's ring version: a replica carries out a request
only while it goes by the same ring (`node.membership.plans.advance`).

Tags 30 to 41 are the ring's own (`node.membership.paxos.protocol`, `gossip`). 10, 11, 27 to 29, 54 and 55 must not be
reused. A new message gets a new tag, and new fields only at its end, with defaults: wire versions N and N−1 understand
each other.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from quorate.base.limits import (
    BLOCK_RECORDS_MAX,
    CHANGES_MAX,
    CHANGES_WAITING_MAX,
    COLLECT_ENTRIES_MAX,
    ENDINGS_ASKED_MAX,
    EXCHANGE_KEYS_MAX,
    HOLDS_ENTRIES_MAX,
    KIB,
    LIST_PAGE_KEYS_MAX,
    MEMBERS_MAX,
    MIB,
    PAGE_ENTRY_BYTES_MAX,
    PAGES_ASKED_MAX,
    PAGES_PUSHED_MAX,
    RECEIPT_SPANS_MAX,
    SLOTS,
)
from quorate.base.ranges import (
    COUNT_MAX,
    Body,
    Bound,
    Bucket,
    BucketOrAll,
    Count,
    Hash,
    Homes,
    KeyBegin,
    KeyPart,
    ListedKey,
    Number,
    Numbers,
    Partition,
    Partitions,
    Reason,
    Small,
    StorageKey,
    Sums,
    Text,
    WaitMs,
)
from quorate.dynamo.gossip.gossip import GossipMessage
from quorate.dynamo.versions.record_types import NO_BALLOT, Ballot, CellName, Context, Ending, PageId
from quorate.node.buckets.bucket_epochs import FREED_TOGETHER_MAX
from quorate.node.crdt.changes import Outcomes
from quorate.node.indexes.declarations import INDEXES_MAX
from quorate.node.indexes.feed_protocol import FeedEntry, Position
from quorate.node.indexes.queries import Entry, Place, Span
from quorate.node.leases.takes import Receipt, Take
from quorate.node.membership.paxos.protocol import RingMessage, RingValue
from quorate.node.reports.bucket_sizes import BUCKETS_PER_PAGE_MAX
from quorate.node.store import Failure, GetRequest, GetResult, LifetimeRequest, PutRequest, PutResult, Taker
from quorate.node.transactions.snapshots import SNAPSHOT_ROWS_MAX
from quorate.node.transactions.traces import Traces


class Status(IntEnum):
    """How a replica answers."""

    OK = 0
    ABSENT = 1
    """There is no record (a read), which is an answer, and counts towards R."""
    STALE_RING = 2
    """The replica goes by a newer ring than the request, which it sends along (`Announcement`), or did before."""
    NOT_REPLICA = 3
    FENCED = 4
    OVERLOADED = 5
    DAMAGED = 6
    """The record there is does not match its checksum. Not an answer: "absent" would be a false one."""
    NOT_READY = 7
    """This replica is being filled anew (a read), or its tree is being rebuilt (an exchange): ask another, or later."""
    CONTESTED = 8
    """The write is stored, but the replica holds something that it should have replaced (`quorum.second_round`)."""
    UNCERTAIN = 9
    """The write is stored, but the replica is being filled, and may lack what the write should replace."""
    WANTS_WHOLE = 10
    """The replica does not hold the record that a `PartialWrite` edits, and needs a `Write`."""
    OUTBID = 11
    """The replica has promised a greater ballot for this register."""
    ANSWERED = 12
    """The write is stored, and its `EarlyResult` has been used."""


SCAN_KEYS_MAX: Final = 10_000
"""Keys that one scan may ask for."""
SCAN_PARTITIONS_MAX: Final = 64
"""Partitions that one scan may name."""
BATCH_REQUESTS_MAX: Final = 64
"""In one `ReadBatch` or `WriteBatch`."""
BATCHED_RECORD_BYTES_MAX: Final = 8 * KIB
"""A request with a larger record goes alone."""
NO_PREVIOUS: Final = -1
"""No digest: 0 stands for an absent record."""
REPORT_BYTES_MAX: Final = 16 * MIB
"""Of a node's report about itself. It has a row for each partition in the worst case."""

Places = Annotated[list[Small], Meta(max_length=max(COLLECT_ENTRIES_MAX, HOLDS_ENTRIES_MAX))]
"""Places in the list of entries of a question."""

FLAG_FSYNC: Final = 1
FLAG_LAST_WRITE_WINS: Final = 2
FLAG_REPLACES_ALL: Final = 8
"""Of a `Write`: its sibling replaces everything, so a replica that holds anything else reports it."""
FLAG_CHANGES_CELLS: Final = 16
"""Of a `Write`: a replica that knows more than the record returns the record that it held."""
FLAG_KEEPS_CELLS: Final = 32
"""With `FLAG_REPLACES_ALL`: cells that the writer has not seen stay. Set by a put with a context in a last-write-wins
bucket."""
FLAG_REGISTER: Final = 64
"""Of a `Write`: the bucket has `conflicts=none`, so the record with the greater ballot wins."""
FLAG_MAJORITY: Final = 128
"""Of a `FarWrite`: the answer waits for a majority of the replicas, even if w is less."""

Edit = tuple[Count, Count, Body]
"""Start and end of a range in the old bytes, and the bytes that replace it."""
EDITS_MAX: Final = 256
Edits = Annotated[tuple[Edit, ...], Meta(max_length=EDITS_MAX)]
"""In ascending order, without overlaps."""


class _Message(msgspec.Struct, array_like=True, frozen=True, gc=False):
    pass


class _Request(_Message, frozen=True):
    """A request about keys or partitions."""

    id: Count
    remaining_ms: WaitMs
    ring_version: Count


class _Reply(_Message, frozen=True):
    id: Count
    status: Small


class Write(_Request, frozen=True, tag=1):
    """Sync `body` (a whole record) into the replica's own. Idempotent: also used by read repair.

    `previous_digest` is the digest of the record that the coordinator added exactly one event of its own to, or
    `NO_PREVIOUS`: a replica that holds just that record may take `body` as it is, because nothing else could come out
    of a sync.
    """

    key: StorageKey
    body: Body
    flags: Small
    previous_digest: Annotated[int, Meta(ge=NO_PREVIOUS)] = NO_PREVIOUS


class PartialWrite(_Request, frozen=True, tag=53):
    """A `Write` of a large record, as edits to the record that the replica is expected to hold (`node.crdt.edits`).

    A replica that holds another record answers with `Status.WANTS_WHOLE`.
    """

    key: StorageKey
    edits: Edits
    flags: Small
    previous_digest: Hash
    """Of the record before the edits."""
    digest: Hash
    """Of the record after the edits."""


class FarWrite(_Request, frozen=True, tag=61):
    """A `Write` from another region. The receiver merges `body`, passes it on to the other replicas in its region, and
    answers with a `WriteReply` when a write quorum there has stored it."""

    key: StorageKey
    body: Body
    flags: Small
    """As in `Write`."""


class WriteReply(_Reply, frozen=True, tag=2):
    """It is done, or why it is not."""


class Contested(_Reply, frozen=True, tag=56):
    """Sent instead of a `WriteReply`: the write is stored, but is not the only version, or has lost by its time."""

    others: Context
    """The sender's clock, the latest time of the competing versions, and the operations that ended with them. If
    those include the put's own id, or 0 for a put without one, the put must have no second round."""
    held: Body = b""
    """The record that the sender held before, if the write changes cells. For a put: the sender's
    clock and its trees with sums, if `others` lacks their marks (`node.pages.conflicts`)."""


class Read(_Request, frozen=True, tag=3):
    """Ask for a record, or (`full` false) only for its digest."""

    key: StorageKey
    full: bool


class ReadAfterPuts(_Request, frozen=True, tag=199):
    """A full `Read` that waits for the puts of `key` that the receiver is coordinating."""

    key: StorageKey


class ReadReply(_Reply, frozen=True, tag=4):
    """`digest` is the xxh3-64 of the canonical body; `body` is empty unless it was asked for in full."""

    digest: Hash = 0
    body: Body = b""


_BatchId = Annotated[int, Meta(ge=0, le=COUNT_MAX - BATCH_REQUESTS_MAX)]
"""The ids that follow it must be valid too, because replies carry them."""


class ReadBatch(_Request, frozen=True, tag=190):
    """Confirm these digests. Stands for one `Read` each, with the ids that follow `id`."""

    id: _BatchId
    reads: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=BATCH_REQUESTS_MAX)]


class WriteBatch(_Message, frozen=True, tag=191):
    """Stands for one `Write` for each of `writes`, with the ids that follow `id`."""

    id: _BatchId
    ring_version: Count
    writes: Annotated[
        list[tuple[WaitMs, StorageKey, Body, Small, Annotated[int, Meta(ge=NO_PREVIOUS)]]],
        Meta(max_length=BATCH_REQUESTS_MAX),
    ]
    """(remaining_ms, key, body, flags, previous_digest)"""


class _BatchReply(_Reply, frozen=True):
    apart: Annotated[list[Small], Meta(max_length=BATCH_REQUESTS_MAX)]
    """The places of the requests that are answered singly. `status` is that of all others."""


class ReadBatchReply(_BatchReply, frozen=True, tag=192):
    """OK: the replica's records have the same digests."""


class WriteBatchReply(_BatchReply, frozen=True, tag=193):
    """OK: the records are stored."""


class ForwardGet(_Request, frozen=True, tag=5):
    """A client's get, handed to a replica that coordinates it. A forward is never forwarded again."""

    request: GetRequest


class ForwardPut(_Request, frozen=True, tag=6):
    request: PutRequest


class ForwardLifetime(_Request, frozen=True, tag=223):
    """From a region that does not store the key. A `GetResult` has the values as they were."""

    request: LifetimeRequest


class ForwardReply(_Message, frozen=True, tag=7):
    id: Count
    result: GetResult | PutResult | Failure


class EarlyResult(_Message, frozen=True, tag=74):
    """The result of a forward, if the receiver stores the write that follows (`node.crdt.early_results`)."""

    id: Count
    write_id: Count
    result: PutResult


class ScanPosition(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Keys of `partition` with `begin` ≤ key < `end`, each a key or the smallest byte string after one. An empty `end`
    is none."""

    partition: Partition
    begin: KeyBegin
    end: KeyBegin = b""


class Scan(_Request, frozen=True, tag=8):
    """List keys of a bucket, or of all (`keyspace.ALL_BUCKETS`), in these partitions, in order, at most `limit`."""

    bucket: BucketOrAll
    prefix: KeyPart
    positions: Annotated[list[ScanPosition], Meta(max_length=SCAN_PARTITIONS_MAX)]
    limit: Annotated[int, Meta(ge=1, le=SCAN_KEYS_MAX)]
    now_ms: Count = 0
    """The wall clock (Unix milliseconds) by which values have expired, which is the coordinator's; 0: the replica's."""
    reverse: bool = False
    """The last key first."""


UNKNOWN_DIGEST: Final = 0
"""Of a record in a listing that could not be read: it agrees with no other."""


class ScannedKey(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A key that this replica holds a record of; `live` is false if it holds only tombstones and expired values. Those
    are left out of a list, except as its end (see `dynamo.quorum.replica`)."""

    key: ListedKey
    digest: Hash
    live: bool


class ScannedPartition(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """`complete` is false if there may be keys after the last one listed."""

    partition: Partition
    keys: Annotated[list[ScannedKey], Meta(max_length=SCAN_KEYS_MAX)]
    complete: bool


class ScanReply(_Reply, frozen=True, tag=9):
    """Partitions in the order asked; those that were not reached within the limit are left out."""

    partitions: Annotated[list[ScannedPartition], Meta(max_length=SCAN_PARTITIONS_MAX)]


class StatusRequest(_Message, frozen=True, tag=12):
    id: Count
    remaining_ms: WaitMs


class StatusReply(_Message, frozen=True, tag=13):
    """A node's report about itself, as JSON (`quorate.node.store.NodeReport`)."""

    id: Count
    report: Annotated[bytes, Meta(max_length=REPORT_BYTES_MAX)]


class HintedWrite(_Request, frozen=True, tag=14):
    """Keep `body` for `home`, which cannot be reached, and hand it over when it can (SOSP 2007, §4.6)."""

    home: Number
    key: StorageKey
    body: Body
    flags: Small


class HintedRead(_Request, frozen=True, tag=15):
    """Ask a fallback for what it holds of `key` for any home. Answered by a `ReadReply`."""

    homes: Homes
    key: StorageKey
    full: bool


class Probe(_Message, frozen=True, tag=16):
    """Are you well? Sent to peers that have fallen silent."""

    id: Count


class ProbeReply(_Message, frozen=True, tag=17):
    id: Count


class TreeRoots(_Request, frozen=True, tag=18):
    """Compare: the roots of the sender's trees for buckets with this `n` (here and below a scheme, see `ring.joint`), 8
    bytes each, big-endian, one for each of `partitions`, which both sides replicate, and whose tree is ready."""

    n: Count
    partitions: Partitions
    roots: Sums


class TreeRootsReply(_Reply, frozen=True, tag=19):
    """`differing`: partitions whose roots are not the same here; `unhashed`: those that cannot be compared now."""

    differing: Partitions
    unhashed: Partitions
    unfilled: Partitions = []
    """Partitions whose copy here is being filled: it may lack what this replica has acknowledged."""


class TreeSums(_Request, frozen=True, tag=20):
    """Compare: sums of `nodes` at the level that has `width` nodes, of the tree of one partition; 8 bytes each."""

    n: Count
    partition: Partition
    width: Small
    nodes: Partitions
    sums: Sums


class TreeSumsReply(_Reply, frozen=True, tag=21):
    """Those of the nodes asked about whose sums are not the same here."""

    differing: Partitions


class LeafKeys(_Request, frozen=True, tag=22):
    """Reconcile: all that the sender holds in these `leaves`, of the storage keys above `after` up to and including
    `upto` (empty: to the partition's end), as (storage key, digest) in key order."""

    n: Count
    partition: Partition
    leaves: Partitions
    after: Bound
    upto: Bound
    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=EXCHANGE_KEYS_MAX)]


class FillKeys(LeafKeys, frozen=True, tag=170):
    """A `LeafKeys` for a partition that the sender is filling. Empty `leaves` mean all."""


class LeafKeysReply(_Reply, frozen=True, tag=23):
    """The answer to `LeafKeys`: `records`, as (storage key, body), that the asker lacks or holds otherwise; `wanted`,
    keys whose records the answering node lacks or holds otherwise.

    `covered` is how far the answer goes: the storage key up to which everything asked about was looked at (empty: all).
    """

    records: Annotated[list[tuple[StorageKey, Body]], Meta(max_length=BLOCK_RECORDS_MAX)]
    """At most `EXCHANGE_RECORDS_MAX`, unless the question was a `FillKeys`."""
    wanted: Annotated[list[StorageKey], Meta(max_length=EXCHANGE_KEYS_MAX)]
    covered: Bound


class WriteBlock(_Request, frozen=True, tag=171):
    """Merge each record in `body`, an encoded list of (storage key, record)."""

    body: Body


class BlockReply(_Reply, frozen=True, tag=172):
    """OK if all records are stored."""

    not_new: Annotated[list[Small], Meta(max_length=BLOCK_RECORDS_MAX)] = []
    """The places of the records whose keys existed."""


class CollectAsk(_Request, frozen=True, tag=24):
    """The proof that precedes every collection, asked of every member. A replica of a storage key confirms that it
    holds just the record with this digest, with something in it that has been dead since before `horizon_ms` (Unix
    milliseconds); any other member, that it holds nothing of the key."""

    horizon_ms: Count
    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=COLLECT_ENTRIES_MAX)]
    stamp: Hash
    """See `node.tombstones.stamps`."""
    again: bool
    """The second time, after a quiet time: all have confirmed the first."""
    whole: bool = False
    """The sender has found each of these records dead as a whole. A replica whose digest is
    the same has the same bytes, and need not decode them."""


class Collect(_Request, frozen=True, tag=25):
    """All replicas hold these: remove what has been dead since before `horizon_ms`, wherever the digest still fits."""

    horizon_ms: Count
    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=COLLECT_ENTRIES_MAX)]
    whole: bool = False
    """As in `CollectAsk`."""


class CollectReply(_Reply, frozen=True, tag=26):
    """The answer to both: the places in `entries` for which it is so (`CollectAsk`), or was done (`Collect`)."""

    places: Places
    latest_ms: Count = 0
    """The latest time of any stamp that the answering node knows in these partitions, if that of the question's was too
    early."""


class StoreState(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What a node says of its own store when it introduces itself. New fields stand at the end, with defaults."""

    empty: bool
    """It holds no record and no hint at all."""
    stamps: Annotated[dict[Partition, tuple[Hash, Hash]], Meta(max_length=SLOTS)] = {}
    """Partition → its collection stamps (`node.tombstones.stamps`)."""
    keeps_hints_for: Numbers = []
    """Members to which it has writes to hand over."""
    ring_version: Count = 0
    """Of the ring that it goes by."""
    wall_ms: Count = 0
    """Its clock. Quorate 0.10 ignores it, and sends none."""


class Introduction(_Message, frozen=True, tag=48):
    """The first question on every connection, in each direction; see `node.peers.introductions`."""

    id: Count
    state: StoreState


class IntroductionReply(_Message, frozen=True, tag=49):
    id: Count
    state: StoreState


class StandingAsk(_Message, frozen=True, tag=42):
    """Where do you stand in the change of the ring that is under way?"""

    id: Count


class StandingReply(_Message, frozen=True, tag=43):
    """Ranks (forced, version): the newest ring that the sender has adopted durably, and the ring that began the plan
    for which it holds all that it is to own ((0, 0): none). With the id 0 it answers no question, but reports to the
    member that takes a plan on."""

    id: Count
    confirmed: tuple[Count, Count]
    filled: tuple[Count, Count]


class ReachableAsk(_Message, frozen=True, tag=50):
    """Which of these `members` answer the receiver right now?"""

    id: Count
    remaining_ms: WaitMs
    members: Numbers


class ReachableReply(_Message, frozen=True, tag=51):
    id: Count
    answering: Numbers


class TracesAsk(_Message, frozen=True, tag=210):
    """Which buckets have had transactions?"""

    id: Count


class TracesReply(_Message, frozen=True, tag=211):
    id: Count
    traces: Traces
    unfilled: bool
    """The sender may have lost writes, and has not been filled again."""


class Candidacy(_Message, frozen=True, tag=44):
    """A node that is no member yet says what it would be as one; its number is 0.

    A member answers with a `CandidacyReply`, another candidate with its own `Candidacy`.
    """

    id: Reason
    name: Reason
    host: Reason
    zone: Reason
    weight: Count
    peer_address: Reason
    client_address: Reason
    http_address: Reason
    software: Reason
    engine: Reason
    peers: Annotated[list[Reason], Meta(max_length=MEMBERS_MAX)] = []
    """For other candidates: the peer addresses of all that found a cluster together, sorted."""
    key: Text = ""
    """For members: proves that the sender has this id (`adapters.transport.candidate_proof`). In the candidate itself
    its private key, and in a member, once that is proven, the public one."""
    region: Reason = ""


class CandidacyReply(_Message, frozen=True, tag=45):
    """`ring` is the newest that the sender knows: the candidate is a member when its id stands there. Only then, and
    only if it has proved that the id is its own, does the ring have the cluster's secrets.

    `refused`: why it never can be; empty: it is noted, and waits for an operator. `grace_s` is what a member has to
    know of its cluster beside the ring.
    """

    ring: RingValue
    refused: Reason
    grace_s: Count
    returns_as: Text = ""
    """The id of the member whose disk was lost, and that the candidate is from now on."""
    waits_for: Reason = ""
    """Why it cannot be that member yet."""


class HoldsAsk(_Request, frozen=True, tag=46):
    """The sender would forget these, as (storage key, digest): it is no replica of them any more. Or (`stamp` not 0) it
    missed the collection with this stamp, in the one partition that all are of, and they may have been collected."""

    entries: Annotated[list[tuple[StorageKey, Hash]], Meta(max_length=HOLDS_ENTRIES_MAX)]
    stamp: Hash = 0


class HoldsReply(_Reply, frozen=True, tag=47):
    """The places in `entries` of which this replica holds just that; whatever else there is, it should be sent.

    `NOT_READY`: it missed that collection as well, or its copy is not whole. `confirmed` is its own stamp then.
    """

    places: Places
    confirmed: Hash = 0


class Published(_Message, frozen=True, tag=52):
    """Hand `message` to the subscribers of `channel`. Not repeated, and not answered."""

    channel: KeyPart
    message: Body
    sharded: bool
    """The channel is one of SSUBSCRIBE."""


class RegisterAsk(_Request, frozen=True, tag=57):
    """Ask a replica to promise `ballot` and to send its record; with `NO_BALLOT`, only to send its record."""

    key: StorageKey
    ballot: Ballot
    digest: Hash
    """Of the sender's own record: a replica that has the same one does not send it back."""
    synced: bool = False
    """As in `RegisterAccept`, of the record that the replica has."""


class RegisterAccept(_Request, frozen=True, tag=58):
    """Ask a replica to accept `body`, a register with its ballot."""

    key: StorageKey
    body: Body
    synced: bool = False
    """A transaction depends on it: reply only when it is on the disk."""


class RegisterReply(_Reply, frozen=True, tag=59):
    """The answer to a `RegisterAsk` or a `RegisterAccept`."""

    promised: Ballot = NO_BALLOT
    """The greatest ballot that the sender has promised or accepted, if that is why it refuses."""
    digest: Hash = 0
    body: Body = b""
    """The record, unless the proposer has the same one."""
    votes: bool = False
    """Does the record count as a vote of this replica? Not if it has promised a greater ballot."""


class Renewal(_Message, frozen=True, tag=60):
    """Ask a member to give the ring a new version, so that the sender may vote again."""

    ring_version: Count


class TurnAsk(_Request, frozen=True, tag=220):
    """Grant a turn on this key for `remaining_ms` (`node.leases.lease_table`)."""

    key: StorageKey
    kind: Annotated[int, Meta(ge=0, le=3)]
    since_ms: Count
    """When the command began to wait, in Unix time."""
    until: Annotated[int, Meta(ge=0, le=2**63 - 1)]
    """The latest HLC time that the sender's write will have."""
    is_target: bool = False
    """As `node.leases.lease_table.Grant.is_target`."""


class TurnEnd(_Message, frozen=True, tag=221):
    """End the turn that the `TurnAsk` with this `number` asked for. With the id 0, it is not answered."""

    id: Count
    number: Count
    time: Annotated[int, Meta(ge=0, le=2**63 - 1)]
    """An HLC time after the sender's write."""
    is_in_doubt: bool = False
    """A taker may not know whether it has got its data (`node.leases.takes`)."""


class TurnReply(_Reply, frozen=True, tag=222):
    """OK: the turn is granted, or has lasted. `NOT_READY`: it is granted, but there is no `digest`."""

    time: Annotated[int, Meta(ge=0, le=2**63 - 1)] = 0
    """An HLC time after the writes of all earlier holders."""
    digest: Hash = 0
    needs_receipts: bool = False
    """An earlier turn may have left a take in doubt (`node.leases.takes`)."""


class TakeNotice(_Message, frozen=True, tag=228):
    """What the receiver's requests are about to take."""

    id: Count
    takes: Annotated[list[tuple[Taker, Outcomes]], Meta(max_length=CHANGES_WAITING_MAX)]
    versions: Annotated[list[Take], Meta(max_length=CHANGES_WAITING_MAX)] = []
    """One for each of `takes`."""
    sides: Annotated[list[Homes], Meta(max_length=8)] = []
    """The replicas that grant the sender its turns."""


class TakeNoticeReply(_Message, frozen=True, tag=229):
    id: Count
    noted: Annotated[list[Taker], Meta(max_length=CHANGES_WAITING_MAX)]
    """The other requests have ended, and must take nothing."""


Receipts = Annotated[list[Receipt], Meta(max_length=RECEIPT_SPANS_MAX)]


class ReceiptsWrite(_Message, frozen=True, tag=230):
    """Keep these receipts (`node.leases.takes`)."""

    id: Count
    key: StorageKey
    receipts: Receipts


class ReceiptsAsk(_Message, frozen=True, tag=231):
    """Ask for the receipts about these names that have arrived in the last `age_ms`."""

    id: Count
    key: StorageKey
    names: Annotated[list[CellName], Meta(max_length=CHANGES_MAX)]
    age_ms: Count


class ReceiptsReply(_Reply, frozen=True, tag=232):
    """`NOT_READY`: some receipts may be missing."""

    receipts: Receipts = []


class EndingsAsk(_Message, frozen=True, tag=233):
    """Which writes have ended these operations (`node.retries.deduplication`)?"""

    id: Count
    key: StorageKey
    operations: Annotated[list[Hash], Meta(max_length=ENDINGS_ASKED_MAX)]


class BacklogAsk(_Message, frozen=True, tag=235):
    """Could you be holding back an old attempt? If so, the `EndingsReply` is `NOT_READY`."""

    id: Count


class EndingsReply(_Reply, frozen=True, tag=234):
    endings: Annotated[list[Ending], Meta(max_length=2 * ENDINGS_ASKED_MAX)] = []


class Stopping(_Message, frozen=True, tag=62):
    """The sender is about to close its connections: send it no new requests."""


class WatchKey(_Message, frozen=True, tag=90):
    """Ask a replica for one `KeyChanged` when it holds a newer version than `seen`."""

    number: Count
    """The sender's number for the watch. A later message with this number replaces this one."""
    key: StorageKey
    seen: Context | None = None
    """None closes the watch."""
    since_ms: Count = 0
    """When the sender's oldest client began to wait, in Unix time. 0: the watch needs no turn."""


class KeyChanged(_Message, frozen=True, tag=91):
    """The answer to a `WatchKey`."""

    number: Count


PageIds = Annotated[list[PageId], Meta(max_length=PAGES_ASKED_MAX)]


class PagesPush(_Message, frozen=True, tag=70):
    """The new pages of a record that follows, children first (`node.pages.replica.transfer`). Not answered."""

    key: StorageKey
    sources: Annotated[list[PageId], Meta(max_length=PAGES_PUSHED_MAX)]
    """The roots of the trees that have all other pages of the record."""
    pages: Annotated[list[Body], Meta(max_length=PAGES_PUSHED_MAX)]
    entry: Annotated[bytes, Meta(max_length=PAGE_ENTRY_BYTES_MAX)] = b""
    """Their patches, in place of `pages` (`node.pages.page_log`)."""


class PagesAsk(_Message, frozen=True, tag=71):
    id: Count
    key: StorageKey
    pages: PageIds
    roots: PageIds
    """Of the trees that are being read: the receiver keeps them for a while."""
    ends: bool
    """Also send the first and the last page of each level below."""


class PagesOffer(_Message, frozen=True, tag=73):
    """Fetch and keep the trees that the sender is building for a write. The answer is a `WriteReply`."""

    id: Count
    key: StorageKey
    roots: PageIds
    holder: Annotated[int, Meta(ge=1)]
    """Names the build. Its earlier trees are not needed any more."""


class PagesReply(_Reply, frozen=True, tag=72):
    """Those of the pages that the sender has, and that fit into one reply."""

    pages: Annotated[list[Body], Meta(max_length=PAGES_ASKED_MAX)]


class DroppedAsk(_Message, frozen=True, tag=110):
    """How far have you finished the transactions of dropped bucket generations?"""

    id: Count


class DroppedReply(_Message, frozen=True, tag=111):
    id: Count
    finished: Count
    """Of all that were dropped up to this ring version."""


class VacantAsk(_Message, frozen=True, tag=118):
    """Of which of these buckets do you hold nothing, by this ring or a later one?"""

    id: Count
    ring_version: Count
    buckets: Annotated[list[Bucket], Meta(max_length=FREED_TOGETHER_MAX)]


class VacantReply(_Message, frozen=True, tag=119):
    id: Count
    buckets: Annotated[list[Bucket], Meta(max_length=FREED_TOGETHER_MAX)]


class ContactAsk(_Message, frozen=True, tag=120):
    """When did the buckets last change (`node.buckets.late_write_rules`)?"""

    id: Count
    bucket: BucketOrAll


class ContactReply(_Message, frozen=True, tag=121):
    id: Count
    changed: Count
    """`BucketGenerations.changed` of the sender."""
    live_ms: Count | None
    """For how long the sender has used the bucket's live bucket generation; None: it cannot tell."""


class CensusAsk(_Message, frozen=True, tag=112):
    """Estimate the sizes of buckets, where you are the first replica among `members`."""

    id: Count
    members: Numbers
    bucket: BucketOrAll
    after: BucketOrAll
    """The stored bucket after which to begin, in the order of storage keys; empty: from the first."""
    limit: Annotated[int, Meta(ge=1, le=BUCKETS_PER_PAGE_MAX)]


class CensusReply(_Reply, frozen=True, tag=113):
    sizes: Annotated[list[tuple[Bucket, Count, Count]], Meta(max_length=BUCKETS_PER_PAGE_MAX)]
    """(stored bucket, keys, bytes)"""
    upto: BucketOrAll
    """The last stored bucket that was looked at; empty: all were."""
    lifetimes: Annotated[list[tuple[Count, Count]], Meta(max_length=BUCKETS_PER_PAGE_MAX)] = []
    """For each of `sizes`: (keys that have a lifetime, the mean of their milliseconds left)"""


class ActivityAsk(_Message, frozen=True, tag=140):
    """Send your part of a `TopDocument`, or else your `NodeHistory` (`node.reports.activity`)."""

    id: Count
    top: bool
    since_ms: Count


class ActivityReply(_Reply, frozen=True, tag=141):
    report: Annotated[bytes, Meta(max_length=REPORT_BYTES_MAX)]
    """JSON."""


class CountAsk(_Message, frozen=True, tag=114):
    """Count live keys exactly, where you are the nearest replica among `members`."""

    id: Count
    ring_version: Count
    members: Numbers
    """The first is the one that asks."""
    bucket: BucketOrAll
    start: KeyBegin
    """A storage key; empty: from the beginning."""
    rank: Count
    """Above 0: look only at registers, where that many replicas are nearer."""


class CountReply(_Reply, frozen=True, tag=115):
    counts: Annotated[list[tuple[Bucket, Count]], Meta(max_length=BUCKETS_PER_PAGE_MAX)]
    """(stored bucket, keys)"""
    next_key: KeyBegin
    """Where to continue; empty at the end."""
    fingerprint: Count
    """The sum of the hashes of the keys of the live registers that were counted."""


class IndexAsk(_Request, frozen=True, tag=130):
    """List the first entries of an index in these partitions."""

    bucket: Bucket
    index: Hash
    partitions: Partitions
    span: Span
    limit: Annotated[int, Meta(ge=1, le=LIST_PAGE_KEYS_MAX)]


class IndexReply(_Reply, frozen=True, tag=131):
    partitions: Partitions = []
    """Those that the sender can answer for."""
    entries: Annotated[list[Entry], Meta(max_length=LIST_PAGE_KEYS_MAX)] = []
    upto: Place = b""
    """The last place that it has looked at; empty: there are no more entries."""
    building: bool = False


class IndexProgressAsk(_Message, frozen=True, tag=132):
    id: Count
    bucket: Bucket


class IndexProgressReply(_Message, frozen=True, tag=133):
    id: Count
    done: Annotated[dict[Hash, Small], Meta(max_length=INDEXES_MAX)]
    """An index's id → how many partitions the sender has indexed."""


class FeedAsk(_Message, frozen=True, tag=134):
    """List the entries of a change feed after a position."""

    id: Count
    bucket: Bucket
    feed: Hash
    after: Position
    limit: Annotated[int, Meta(ge=0, le=LIST_PAGE_KEYS_MAX)]
    """0: only where the list ends."""


class FeedReply(_Reply, frozen=True, tag=135):
    partitions: Partitions = []
    """Those of which the sender has listed every change."""
    entries: Annotated[list[FeedEntry], Meta(max_length=LIST_PAGE_KEYS_MAX)] = []
    end: Position = Position()
    more: bool = False
    building: bool = False


class SnapshotStep(_Message, frozen=True, tag=240):
    """A stage of a snapshot (`node.transactions.snapshots`)."""

    id: Count
    snapshot: Count
    stage: Small
    bucket: BucketOrAll = b""
    """To drain and to pin: the stored bucket."""
    members: Numbers = []
    """To resume: those that have paused."""


class SnapshotReply(_Reply, frozen=True, tag=241):
    done: bool = False
    """By stage: no commit is in flight; the store is pinned; the pause has held."""
    ring_version: Count = 0
    abstains: Partitions = []
    """The pin has no votes on these partitions of the bucket."""
    abstains_elsewhere: Partitions = []
    """The same of other buckets."""


class SnapshotRead(_Message, frozen=True, tag=242):
    """Read stored records or pages from a pin."""

    id: Count
    snapshot: Count
    spans: Annotated[list[tuple[Body, Body]], Meta(max_length=SNAPSHOT_ROWS_MAX)]
    """(start, end), in ascending order."""


class SnapshotRows(_Reply, frozen=True, tag=243):
    rows: Annotated[list[tuple[Body, Body]], Meta(max_length=SNAPSHOT_ROWS_MAX)] = []
    more: bool = False


Message = (
    Write
    | PartialWrite
    | HintedWrite
    | HintedRead
    | ReadAfterPuts
    | Probe
    | ProbeReply
    | WriteReply
    | Contested
    | Read
    | ReadReply
    | ReadBatch
    | ReadBatchReply
    | WriteBatch
    | WriteBatchReply
    | ForwardGet
    | ForwardPut
    | ForwardLifetime
    | ForwardReply
    | EarlyResult
    | Scan
    | ScanReply
    | StatusRequest
    | StatusReply
    | TreeRoots
    | TreeRootsReply
    | TreeSums
    | TreeSumsReply
    | LeafKeys
    | FillKeys
    | LeafKeysReply
    | WriteBlock
    | BlockReply
    | CollectAsk
    | Collect
    | CollectReply
    | Introduction
    | IntroductionReply
    | RingMessage
    | GossipMessage
    | StandingAsk
    | StandingReply
    | ReachableAsk
    | ReachableReply
    | TracesAsk
    | TracesReply
    | Candidacy
    | CandidacyReply
    | HoldsAsk
    | HoldsReply
    | Published
    | RegisterAsk
    | RegisterAccept
    | RegisterReply
    | Renewal
    | TurnAsk
    | TurnEnd
    | TurnReply
    | TakeNotice
    | TakeNoticeReply
    | ReceiptsWrite
    | ReceiptsAsk
    | ReceiptsReply
    | EndingsAsk
    | BacklogAsk
    | EndingsReply
    | Stopping
    | DroppedAsk
    | DroppedReply
    | VacantAsk
    | VacantReply
    | ContactAsk
    | ContactReply
    | CensusAsk
    | CensusReply
    | ActivityAsk
    | ActivityReply
    | CountAsk
    | CountReply
    | FeedAsk
    | FeedReply
    | SnapshotStep
    | SnapshotReply
    | SnapshotRead
    | SnapshotRows
    | IndexAsk
    | IndexReply
    | IndexProgressAsk
    | IndexProgressReply
    | WatchKey
    | KeyChanged
    | FarWrite
    | PagesPush
    | PagesAsk
    | PagesOffer
    | PagesReply
)
