"""Lets a conversion (`conversion`) skip work in large partitions: by the hash trees, and by what it has done before.

- A member compares its leaves with every replica, and reads a snapshot from the same instant. A record in a leaf that
  is equal everywhere need not be sent.
- A replica whose leaves were all equal had the same records, so the member has done that replica's work too, and
  notifies it. So equal replicas read each record once between them. A lost notice only repeats work.
- Each finished partition gets a stored row, so a restart continues with the others.
- If no record could need a rewrite, the row has a *fingerprint* of the partition's roots. After an abort, the next
  conversion reads the partition only if its fingerprint has changed, or its replicas differ.
"""

from dataclasses import dataclass, field
from functools import partial
from typing import Final

import msgspec
from xxhash import xxh3_64_intdigest

from quorate.dynamo.gossip.answers import answers, with_request_id
from quorate.dynamo.gossip.gossip import RingRank
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.schemes import Scheme
from quorate.dynamo.ring.view import BucketView
from quorate.net.messages import Status
from quorate.net.waits import run
from quorate.node.common.buckets.messages import LeavesAsk, LeavesReply, PartitionConverted
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.storage.commit_queue import no_waiter
from quorate.storage.documents import add_checksum, strip_checksum

REPLICA_TIMEOUT_MS: Final = 2_000
_ROW_PREFIX: Final = b"converted "


@dataclass
class Comparison:
    """How this node's trees of one partition compared with its replicas' trees."""

    fingerprint: int
    equal_members: set[int]
    """The replicas that had exactly this node's records."""
    differing: dict[Scheme, set[int]] = field(default_factory=dict)
    """The leaves in which some replica differed, or could not be compared."""
    lacks_tree: bool = False


class ConvertedPartitions(Component):
    """Compares trees for a conversion, and keeps the list of the large partitions that are left."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._rank: RingRank | None = None
        self.left: dict[int, None] = {}
        self.readers: dict[int, set[int]] = {}
        """For each partition, the members that have begun to read records equal to this node's."""
        dispatch = node.peers.dispatch
        dispatch.register(
            {LeavesAsk: self._on_leaves_ask, LeavesReply: dispatch.on_reply, PartitionConverted: self._on_converted}
        )

    def reset(self, rank: RingRank | None) -> None:
        """Accept notices for the plan `rank`. All local copies from before that plan must be in the store by now."""
        self._rank = rank
        self.left = {}
        self.readers = {}

    def saved(self, partition: int) -> tuple[RingRank | None, int]:
        """The last plan that has finished `partition`, and its fingerprint or 0. Raises `StorageError`."""
        row = _ROW_PREFIX + partition.to_bytes(2, "big")
        raw = strip_checksum(self._storage.commits.get_meta(row) or b"", row)
        return (None, 0) if raw is None else msgspec.msgpack.decode(raw, type=tuple[tuple[int, int], int])

    def finish(self, partition: int, fingerprint: int, equal_members: set[int]) -> None:
        row = _ROW_PREFIX + partition.to_bytes(2, "big")
        self._storage.commits.put_meta(row, add_checksum(msgspec.msgpack.encode((self._rank, fingerprint)), row))
        self._storage.commits.wait(False, no_waiter, None)
        self.left.pop(partition, None)
        self.readers.pop(partition, None)
        for member in sorted(equal_members):
            self._peers.send(member, PartitionConverted(self._view.version, partition, fingerprint))

    def buckets(self) -> dict[bytes, BucketView]:
        """The buckets that the conversion may affect."""
        view = self._view
        name = view.converting or DEFAULTS
        return {name: view.bucket(name), **(view.named() if name == DEFAULTS else {})}

    def _schemes(self) -> list[Scheme]:
        return sorted({bucket.scheme for bucket in self.buckets().values() if bucket.converting})

    def fingerprint(self, partition: int) -> int:
        """A hash of the partition's records, and of the settings that decide which need a rewrite. 0 if unknown."""
        trees = self._storage.trees
        schemes = self._schemes()
        if not all(trees.ready(partition, scheme) for scheme in schemes):
            return 0
        modes = sorted((name, one.converting, one.uses_consensus) for name, one in self.buckets().items())
        return xxh3_64_intdigest(msgspec.msgpack.encode((modes, [trees.root(partition, one) for one in schemes])))

    async def compare(self, partition: int, is_first: bool) -> Comparison | None:
        """Compare the trees, as they are at the call, with all replicas. None if one did not answer."""
        trees = self._storage.trees
        found = Comparison(self.fingerprint(partition), set(self._view.other_numbers))
        if not found.fingerprint:
            return Comparison(0, set(), {one: set(range(trees.leaf_count)) for one in self._schemes()}, True)
        questions = [
            (
                [one for one in self._view.placements_of(scheme)[partition].all_replicas if one != self._ports.number],
                LeavesAsk(
                    0,
                    REPLICA_TIMEOUT_MS,
                    self._view.version,
                    partition,
                    scheme,
                    trees.forests[scheme].leaves(partition),
                    is_first and not place,
                ),
            )
            for place, scheme in enumerate(self._schemes())
        ]
        for members, ask in questions:
            replies = await answers(self._peers, members, partial(with_request_id, ask), REPLICA_TIMEOUT_MS)
            if sum(reply.status == Status.OK for reply in replies.values()) < len(members):
                return None
            found.differing[ask.scheme] = {leaf for reply in replies.values() for leaf in reply.differing}
            found.equal_members &= {member for member, reply in replies.items() if not reply.differing}
            found.lacks_tree |= any(reply.lacks_tree for reply in replies.values())
        return found

    def _on_leaves_ask(self, member: int, ask: LeavesAsk, age_ms: float) -> None:
        if ask.remaining_ms <= age_ms:
            self._ports.count("expired_requests_dropped")
        elif self._is_of_this_plan(ask.ring_version):
            run(self._answer(member, ask), partial(self._peers.send, member))
        elif ask.ring_version == self._view.version or self._rings.admits(member, ask, age_ms) is False:
            self._peers.send(member, LeavesReply(ask.id, Status.STALE_RING, []))

    def _is_of_this_plan(self, version: int) -> bool:
        plan = self._view.ring.transition
        return plan is not None and plan.began <= version and self._view.is_placed_as_in(version)

    async def _answer(self, member: int, ask: LeavesAsk) -> LeavesReply:
        trees = self._storage.trees
        if self._read_only_mode.broken or not self._view.serves or ask.partition in self._bootstrap.held_back:
            return LeavesReply(ask.id, Status.NOT_READY, [])
        if not trees.ready(ask.partition, ask.scheme) or len(ask.sums) != trees.leaf_count:
            return LeavesReply(ask.id, Status.OK, list(range(trees.leaf_count)), lacks_tree=True)
        own = trees.forests[ask.scheme].leaves(ask.partition)
        differing = [leaf for leaf, value in enumerate(ask.sums) if value != own[leaf]]
        if ask.is_first and not differing and self._rank is not None:
            self.readers.setdefault(ask.partition, set()).add(member)
        # The asker will not send the equal records, so they must be on the disk.
        is_stored = await self._storage.commits.committed(synced=True)
        return LeavesReply(ask.id, Status.OK if is_stored else Status.FENCED, differing)

    def _on_converted(self, member: int, notice: PartitionConverted, age_ms: float) -> None:
        # After a restart, `readers` is empty: the store may no longer be the one that was compared.
        if member in self.readers.get(notice.partition, ()) and self._is_of_this_plan(notice.ring_version):
            self.finish(notice.partition, notice.fingerprint, set())
