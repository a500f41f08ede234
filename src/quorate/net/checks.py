"""What is checked of each message that arrives before its handler sees it, beside the ranges of its fields.

The decoder refuses numbers and sizes that no node sends (`base.ranges`). This refuses what no node of *this* cluster
sends: keys and partitions that its ring does not have, rings that cannot be gone by, times that no clock shows. What a
message says may still be wrong, or too late; its handler judges that.

`Write` and `Read` are hot, so `dynamo.quorum.replica` looks at them itself: to read an impossible key finds nothing. A
record is checked where it is taken in (`dynamo.versions.records`, `dynamo.hints.store`): once stored, it is handed on.

The number of partitions never changes in the life of a cluster, so none of this depends on which ring the sender goes
by.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from quorate.base.errors import PeerError
from quorate.base.keyspace import is_storage_key
from quorate.base.limits import MEMBERS_MAX
from quorate.base.ports import Clock
from quorate.base.ranges import CLOCKS_APART_MAX_MS
from quorate.dynamo.quorum.messages import ForwardPut, HintedRead, HintedWrite
from quorate.dynamo.repair.messages import FillKeys, LeafKeys, LeafKeysReply, TreeRoots, TreeRootsReply, TreeSums
from quorate.dynamo.ring.metadata import of_value
from quorate.dynamo.ring.view import ClusterView
from quorate.node.consensus.messages import RegisterAccept, RegisterAsk, WatchKey
from quorate.node.crdt.changes import are_possible
from quorate.node.crdt.messages import ReadAfterPuts
from quorate.node.leases.messages import LeaseAsk, ReceiptsAsk, ReceiptsWrite
from quorate.node.listing.messages import Scan, ScanReply
from quorate.node.membership.messages import Candidacy, CandidacyReply
from quorate.node.membership.paxos.protocol import (
    Accept,
    Announcement,
    Prepare,
    Promise,
    RecoveryAnswer,
    Refusal,
    RingValue,
)
from quorate.node.pages.messages import PagesAsk, PagesOffer, PagesPush
from quorate.node.peers.messages import Introduction, IntroductionReply
from quorate.node.regions.messages import FarWrite
from quorate.node.retries.messages import DeduplicationAsk
from quorate.node.tombstones.messages import Collect, CollectAsk, CollectReply, HoldsAsk, HoldsReply
from quorate.node.tombstones.stamps import number_of, time_of

Check = Callable[[Any], None]
"""check(message) raises `PeerError`"""


class Arrivals:
    """The checks of one node."""

    def __init__(self, view: ClusterView, clock: Clock) -> None:
        self._view = view
        self._partitions = view.ring.partitions
        self._clock = clock

    def checks(self) -> dict[type, Check]:
        """Message type → its check. The others have none."""
        return {
            ForwardPut: _changes,
            HintedWrite: self._key,
            HintedRead: self._key,
            FarWrite: self._key,
            PagesPush: self._key,
            PagesAsk: self._key,
            PagesOffer: lambda message: self._keys([message.key]),
            RegisterAsk: self._key,
            RegisterAccept: self._key,
            WatchKey: self._key,
            ReadAfterPuts: lambda message: self._keys([message.key]),
            LeaseAsk: lambda message: self._keys([message.key]),
            ReceiptsWrite: lambda message: self._keys([message.key]),
            DeduplicationAsk: lambda message: self._keys([message.key]),
            ReceiptsAsk: lambda message: self._keys([message.key]),
            CollectAsk: self._stamped_entries,
            Collect: self._entries,
            CollectReply: lambda message: self._time(message.latest_ms),
            HoldsAsk: self._stamped_entries,
            HoldsReply: lambda message: self._stamp(message.confirmed),
            Introduction: self._introduction,
            IntroductionReply: self._introduction,
            Scan: lambda message: self._numbers(position.partition for position in message.positions),
            ScanReply: self._lists,
            TreeRoots: lambda message: self._numbers(message.partitions),
            TreeRootsReply: lambda message: self._numbers(message.differing + message.unhashed + message.unfilled),
            TreeSums: lambda message: self._numbers([message.partition]),
            LeafKeys: self._range,
            FillKeys: self._range,
            LeafKeysReply: lambda message: self._keys(key for key, _ in message.records),
            Prepare: lambda message: self._rings(message.catch_up),
            Accept: lambda message: self._rings(message.value, message.catch_up),
            Promise: lambda message: self._rings(message.accepted and message.accepted.value),
            Refusal: lambda message: self._rings(message.ring),
            Announcement: lambda message: self._rings(message.ring),
            RecoveryAnswer: lambda message: self._rings(message.ring),
            Candidacy: _from_no_member,
            CandidacyReply: _from_no_member,
        }

    def _key(
        self,
        message: HintedWrite | HintedRead | FarWrite | RegisterAsk | RegisterAccept | PagesPush | PagesAsk | WatchKey,
    ) -> None:
        self._keys([message.key])

    def _keys(self, keys: Iterable[bytes]) -> None:
        for key in keys:
            if not is_storage_key(key, self._partitions):
                raise PeerError(f"a peer named {key!r} as a key, which it is not")

    def _entries(self, message: CollectAsk | Collect | HoldsAsk) -> None:
        self._keys([key for key, _ in message.entries])

    def _stamped_entries(self, message: CollectAsk | HoldsAsk) -> None:
        self._entries(message)
        self._stamp(message.stamp)

    def _numbers(self, numbers: Iterable[int]) -> None:
        for number in numbers:
            if number >= self._partitions:
                raise PeerError(f"a peer named partition {number}, and there are {self._partitions}")

    def _time(self, time_ms: int) -> None:
        if time_ms > self._clock.wall_ms() + CLOCKS_APART_MAX_MS:
            raise PeerError("a peer's time is more than a century ahead: set the clock of that node, or of this one")

    def _stamp(self, stamp: int) -> None:
        """No later stamp would be above one with an impossible time or member, so nothing would be collected again."""
        self._time(time_of(stamp))
        if number_of(stamp) > self._view.ring.last_number + MEMBERS_MAX:
            raise PeerError(f"a peer told of a collection among more than {number_of(stamp)} members")

    def _introduction(self, message: Introduction | IntroductionReply) -> None:
        stamps = message.state.stamps
        self._numbers(stamps)
        for confirmed, collected in stamps.values():
            self._stamp(max(confirmed, collected))
            self._time(max(time_of(confirmed), time_of(collected)))

    def _range(self, message: LeafKeys) -> None:
        self._numbers([message.partition])
        prefix = message.partition.to_bytes(2, "big")
        if any(bound and not bound.startswith(prefix) for bound in (message.after, message.upto)):
            raise PeerError(f"a peer asked about keys outside of partition {message.partition}")

    def _lists(self, message: ScanReply) -> None:
        self._numbers([scanned.partition for scanned in message.partitions])
        if any(not scanned.complete and not scanned.keys for scanned in message.partitions):
            raise PeerError("a peer listed no key of a partition, and says that there are more")

    def _rings(self, *rings: RingValue | None) -> None:
        for ring in rings:
            if ring is not None and of_value(ring).ring.partitions != self._partitions:
                raise PeerError("a peer told of a ring with another number of partitions, which never changes")


def _changes(message: ForwardPut) -> None:
    if not are_possible(message.request.changes):
        raise PeerError("a peer forwarded changes of cells that no node makes")


def _from_no_member(message: Candidacy | CandidacyReply) -> None:
    raise PeerError(f"a member sent a {type(message).__name__}, which only candidates get and send")
