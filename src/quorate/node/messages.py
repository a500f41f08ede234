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

from quorate.dynamo.gossip.gossip import GossipMessage
from quorate.dynamo.gossip.messages import Probe, ProbeReply
from quorate.dynamo.quorum.messages import (
    Conflict,
    ForwardGet,
    ForwardPut,
    ForwardReply,
    HintedRead,
    HintedWrite,
    Read,
    ReadReply,
    Write,
    WriteReply,
)
from quorate.dynamo.repair.messages import (
    BlockReply,
    FillKeys,
    LeafKeys,
    LeafKeysReply,
    TreeRoots,
    TreeRootsReply,
    TreeSums,
    TreeSumsReply,
    WriteBlock,
)
from quorate.node.batches.messages import (
    ReadBatch,
    ReadBatchReply,
    WriteBatch,
    WriteBatchReply,
)
from quorate.node.buckets.messages import ContactAsk, ContactReply, DroppedAsk, DroppedReply, VacantAsk, VacantReply
from quorate.node.consensus.messages import KeyChanged, RegisterAccept, RegisterAsk, RegisterReply, Renewal, WatchKey
from quorate.node.crdt.messages import EarlyResult, PartialWrite, ReadAfterPuts
from quorate.node.expiry.messages import ForwardExpiry
from quorate.node.indexes.messages import FeedAsk, FeedReply, IndexAsk, IndexProgressAsk, IndexProgressReply, IndexReply
from quorate.node.leases.messages import (
    LeaseAsk,
    LeaseEnd,
    LeaseReply,
    ReceiptsAsk,
    ReceiptsReply,
    ReceiptsWrite,
    TakeNotice,
    TakeNoticeReply,
)
from quorate.node.listing.messages import (
    Scan,
    ScanReply,
)
from quorate.node.membership.messages import (
    Candidacy,
    CandidacyReply,
    ReachableAsk,
    ReachableReply,
    StandingAsk,
    StandingReply,
)
from quorate.node.membership.paxos.protocol import RingMessage
from quorate.node.pages.messages import PagesAsk, PagesOffer, PagesPush, PagesReply
from quorate.node.peers.messages import Introduction, IntroductionReply, Published, Stopping
from quorate.node.regions.messages import BacklogAsk, FarWrite
from quorate.node.reports.messages import (
    ActivityAsk,
    ActivityReply,
    CensusAsk,
    CensusReply,
    CountAsk,
    CountReply,
    StatusReply,
    StatusRequest,
)
from quorate.node.retries.messages import DeduplicationAsk, DeduplicationReply
from quorate.node.tombstones.messages import Collect, CollectAsk, CollectReply, HoldsAsk, HoldsReply
from quorate.node.transactions.messages import (
    SnapshotRead,
    SnapshotReply,
    SnapshotRows,
    SnapshotStep,
    TracesAsk,
    TracesReply,
)

Message = (
    Write
    | PartialWrite
    | HintedWrite
    | HintedRead
    | ReadAfterPuts
    | Probe
    | ProbeReply
    | WriteReply
    | Conflict
    | Read
    | ReadReply
    | ReadBatch
    | ReadBatchReply
    | WriteBatch
    | WriteBatchReply
    | ForwardGet
    | ForwardPut
    | ForwardExpiry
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
    | LeaseAsk
    | LeaseEnd
    | LeaseReply
    | TakeNotice
    | TakeNoticeReply
    | ReceiptsWrite
    | ReceiptsAsk
    | ReceiptsReply
    | DeduplicationAsk
    | BacklogAsk
    | DeduplicationReply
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
