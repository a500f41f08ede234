"""Ask several members something and collect what they answer by a deadline: for everything off the hot path."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from quorate.dynamo.gossip.messages import Probe, ProbeReply
from quorate.dynamo.gossip.peers import Peers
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
from quorate.node.buckets.messages import ContactAsk, ContactReply, DroppedAsk, DroppedReply, VacantAsk, VacantReply
from quorate.node.crdt.messages import ReadAfterPuts
from quorate.node.expiry.messages import ForwardExpiry
from quorate.node.indexes.messages import FeedAsk, FeedReply, IndexAsk, IndexProgressAsk, IndexProgressReply, IndexReply
from quorate.node.leases.messages import ReceiptsAsk, ReceiptsReply, ReceiptsWrite, TakeNotice, TakeNoticeReply
from quorate.node.listing.messages import Scan, ScanReply
from quorate.node.membership.messages import ReachableAsk, ReachableReply, StandingAsk, StandingReply
from quorate.node.messages import Message
from quorate.node.pages.messages import PagesAsk, PagesOffer, PagesReply
from quorate.node.peers.messages import Introduction, IntroductionReply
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

Answers = dict[int, Any]
"""Member → its reply message; members that did not answer are left out."""


ANSWERS: Final[dict[type, tuple[type, ...]]] = {
    PagesAsk: (PagesReply,),
    PagesOffer: (WriteReply,),
    Write: (WriteReply, Conflict),
    HintedWrite: (WriteReply, Conflict),
    FarWrite: (WriteReply,),
    TakeNotice: (TakeNoticeReply,),
    ReceiptsWrite: (ReceiptsReply,),
    ReceiptsAsk: (ReceiptsReply,),
    DeduplicationAsk: (DeduplicationReply,),
    BacklogAsk: (DeduplicationReply,),
    Read: (ReadReply,),
    ReadAfterPuts: (ReadReply,),
    HintedRead: (ReadReply,),
    Scan: (ScanReply,),
    SnapshotStep: (SnapshotReply,),
    SnapshotRead: (SnapshotRows,),
    FeedAsk: (FeedReply,),
    IndexAsk: (IndexReply,),
    IndexProgressAsk: (IndexProgressReply,),
    StatusRequest: (StatusReply,),
    Probe: (ProbeReply,),
    TreeRoots: (TreeRootsReply,),
    TreeSums: (TreeSumsReply,),
    LeafKeys: (LeafKeysReply,),
    FillKeys: (LeafKeysReply,),
    WriteBlock: (BlockReply,),
    CollectAsk: (CollectReply,),
    Collect: (CollectReply,),
    HoldsAsk: (HoldsReply,),
    Introduction: (IntroductionReply,),
    DroppedAsk: (DroppedReply,),
    VacantAsk: (VacantReply,),
    ContactAsk: (ContactReply,),
    ActivityAsk: (ActivityReply,),
    CensusAsk: (CensusReply,),
    CountAsk: (CountReply,),
    StandingAsk: (StandingReply,),
    ReachableAsk: (ReachableReply,),
    TracesAsk: (TracesReply,),
    ForwardGet: (ForwardReply,),
    ForwardExpiry: (ForwardReply,),
    ForwardPut: (ForwardReply,),
}
"""Question → what answers it."""


class GatherOperation:
    """One question to several members. `done` is called once, when all have answered or the time is up."""

    __slots__ = ("_peers", "answers", "awaited", "done", "id", "reply_kinds")

    def __init__(self, peers: Peers, timeout_ms: float, done: Callable[[Answers], None]) -> None:
        self._peers = peers
        self.done = done
        self.answers: Answers = {}
        self.awaited: list[int] = []
        self.reply_kinds: tuple[type, ...] = ()
        self.id = peers.requests.open(self, timeout_ms)

    def send(self, questions: Mapping[int, Message]) -> None:
        """Send each member its message; all of them carry this operation's `id`."""
        self.awaited = list(questions)
        for member, message in questions.items():
            self.reply_kinds = ANSWERS[type(message)]
            if not self._peers.send(member, message):
                self.awaited.remove(member)
        self._check()

    def on_reply(self, member: int, message: Any) -> None:
        if member in self.awaited:
            self.awaited.remove(member)
            self.answers[member] = message
            self._check()

    def on_disconnected(self, member: int) -> None:
        if member in self.awaited:
            self.awaited.remove(member)
            self._check()

    def owed(self) -> Iterable[tuple[int, float]]:
        return ()

    def on_silent(self, member: int) -> None:
        pass

    def on_time(self) -> None:
        self.awaited.clear()
        self._check()

    def _check(self) -> None:
        if not self.awaited and self.id in self._peers.requests.pending:
            self._peers.requests.close(self.id)
            self.done(self.answers)


def ask(
    peers: Peers,
    members: Iterable[int],
    question: Callable[[int], Message],
    timeout_ms: float,
    done: Callable[[Answers], None],
) -> None:
    """Ask all `members` the message that `question(id)` makes; `done` is called as by `GatherOperation`.

    `timeout_ms` is for the work: the way to the farthest of them comes on top."""
    asked = list(members)
    gather = GatherOperation(peers, timeout_ms + peers.patience_ms(asked), done)
    gather.send(dict.fromkeys(asked, question(gather.id)))
