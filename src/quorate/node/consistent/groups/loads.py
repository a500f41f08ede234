"""Makes sure that a leader has a key's latest record before it runs a request.

The latest record is in the tail, or else in the storage of a majority. The leader's own storage may lack it: the node
was down, is a new replica, or has lost writes. So the leader first *loads* each key: it reads a majority, and stores
the newest copy. That costs a round trip, which is skipped in a *complete* partition. A partition is complete if
anti-entropy has compared it with a majority, and the node cannot have missed a write since.

The set of complete partitions is kept only in memory, and only for one ring version.
"""

from collections.abc import Callable
from functools import partial
from itertools import product
from typing import Final

from quorate.base.errors import PeerError, StorageError
from quorate.dynamo.gossip.answers import Answers, answers_until
from quorate.dynamo.quorum.replica import is_current
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.net.messages import Status
from quorate.net.waits import concurrently, run
from quorate.node.common.context import NodeContext
from quorate.replica.consensus.messages import LoadAsk, LoadReply
from quorate.storage.commit_queue import no_waiter

LOADED_KEYS_MAX: Final = 65_536
_COMPARE_INTERVAL_MS: Final = 1_000.0
_HEDGE_MS: Final = 10.0


class Loads:
    """Reads keys from a majority for a leader, and tracks which keys and partitions no longer need that."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._consensus_records = node.storage.consensus_records
        self.epoch = 0
        """Counts the calls of `forget`. A load or comparison is valid only if this number did not change while it ran.
        """
        self._loaded_keys: set[bytes] = set()
        self._compared_voters: dict[tuple[int, int], set[int]] = {}
        """For each (replica placement, partition), the other voters whose records anti-entropy has fetched."""
        self._complete_partitions: set[tuple[int, int]] = set()
        self._ever_complete_partitions: set[tuple[int, int]] = set()
        self.emptied: dict[int, bool] = {}
        """Maps a peer to True if it has lost its disk. A comparison with such a peer does not make a partition
        complete."""
        self._compare_requested_ms = -_COMPARE_INTERVAL_MS
        dispatch = node.peers.dispatch
        dispatch.register({LoadAsk: self._on_load_ask, LoadReply: dispatch.on_reply})

    def forget(self) -> None:
        """Stop relying on this node's storage, because it may have missed a decided write."""
        self.epoch += 1
        self._loaded_keys, self._compared_voters, self._complete_partitions = set(), {}, set()
        view = self._node.view
        if view.moved_version == view.version and view.ring.transition is None:  # A plan's schemes end with it.
            ever = self._ever_complete_partitions
            self._ever_complete_partitions = {one for one in ever if view.placements_of(one[0])}

    def on_compared(self, epoch: int, peer: int, partition: int, scheme: int) -> None:
        """Note that this node has all records of a partition that `peer` had when a comparison began in `epoch`."""
        view = self._node.view
        if epoch != self.epoch or (scheme, partition) in self._complete_partitions:
            return
        voters = view.placements_of(scheme)[partition].read_replicas
        if peer in voters and not self.emptied.get(peer):
            peers = self._compared_voters.setdefault((scheme, partition), set())
            peers.add(peer)
            if len(peers) >= len(voters) // 2:
                self._complete_partitions.add((scheme, partition))
                self._ever_complete_partitions.add((scheme, partition))

    def is_complete(self, key: bytes, scheme: int) -> bool:
        return (scheme, key[0] << 8 | key[1]) in self._complete_partitions and not self._node.abstention.covers(key)

    def is_catching_up(self) -> bool:
        """True if a partition still awaits its first comparison since startup, and enough voters are connected for
        it."""
        view, connected = self._node.view, self._node.peers.connected
        schemes = [one.scheme for one in (view.bucket(DEFAULTS), *view.named().values()) if one.uses_consensus]
        for scheme in sorted(set(schemes)):
            for placement, partitions in view.partitions_by_placement(scheme).items():
                if placement.coordinates and not self._ever_complete_partitions.issuperset(
                    product([scheme], partitions)
                ):
                    sources = sum(connected(one) and not self.emptied.get(one) for one in placement.other_read_replicas)
                    if 0 < len(placement.read_replicas) // 2 <= sources:
                        return True
        return False

    def compare_soon(self) -> None:
        now_ms = self._node.ports.clock.monotonic_ms()
        if now_ms - self._compare_requested_ms >= _COMPARE_INTERVAL_MS:
            self._compare_requested_ms = now_ms
            self._node.bootstrap.wake()

    def is_loaded(self, key: bytes) -> bool:
        return key in self._loaded_keys

    def load(self, keys: list[bytes], timeout_ms: int, then: Callable[[list[int]], None]) -> None:
        """Read `keys` from a majority, and then call `then`. Its argument lists the members that made the read fail by
        not answering. If the list is empty, the caller may run its request again.
        """

        async def load_all() -> list[int]:
            missing = await concurrently(self._load(key, timeout_ms) for key in keys)
            return sorted({member for members in missing for member in members})

        node = self._node
        if not self.is_complete(keys[0], node.view.bucket_of(keys[0]).scheme):
            self.compare_soon()
        node.ports.count("group_loads", len(keys))
        run(load_all(), then)

    async def _load(self, key: bytes, timeout_ms: int) -> list[int]:
        node, epoch, version = self._node, self.epoch, self._node.view.version
        placement, own = node.view.placement_of(key), node.ports.number
        needed = len(placement.read_replicas) // 2 + self._node.abstention.covers(key)
        try:
            digest = self._consensus_records.stored(key).digest
        except StorageError:
            return [own]
        ask = partial(_ask, timeout_ms, version, key, digest)
        members = node.peers.nearest_first(placement.other_read_replicas, 0)
        hedge_ms = _HEDGE_MS if needed == 1 else 0
        is_enough: Callable[[Answers], bool] = lambda found: len(_records_by_member(found)) >= needed  # noqa: E731
        found: Answers = {}
        if needed:
            found = await answers_until(node.ports, node.peers, members, ask, timeout_ms, is_enough, hedge_ms)
        bodies = _records_by_member(found)
        if len(bodies) < needed:
            return [member for member in placement.read_replicas if member != own and member not in bodies] or [own]
        for member, body in bodies.items():
            if body and not await self._store(member, key, body, epoch):
                return [member]
        if epoch == self.epoch:
            if len(self._loaded_keys) >= LOADED_KEYS_MAX:
                self._loaded_keys.clear()
            self._loaded_keys.add(key)
        return []

    async def _store(self, member: int, key: bytes, body: bytes, epoch: int) -> bool:
        if not await self._node.storage.page_merges.fetched(member, key, body):
            return False
        try:
            if epoch == self.epoch:
                self._consensus_records.learn(key, body, False, no_waiter, None)
        except StorageError, PeerError:
            return False
        return True

    def _on_load_ask(self, member: int, message: LoadAsk, age_ms: float) -> None:
        node = self._node
        if not is_current(node.parts, member, message, age_ms, LoadReply):
            return
        reply = LoadReply(message.id, Status.NOT_READY)
        try:
            if node.view.serves and not node.read_only_mode.broken and not self._node.abstention.covers(message.key):
                held = self._consensus_records.held(message.key)
                reply = LoadReply(message.id, Status.OK, b"" if held.digest == message.digest else held.body)
        except StorageError:
            reply = LoadReply(message.id, Status.DAMAGED)
        node.peers.send(member, reply)


def _ask(timeout_ms: int, version: int, key: bytes, digest: int, number: int) -> LoadAsk:
    return LoadAsk(number, timeout_ms, version, key, digest)


def _records_by_member(found: Answers) -> dict[int, bytes]:
    return {member: reply.body for member, reply in found.items() if reply.status == Status.OK}
