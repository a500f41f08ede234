"""Writes many records to their replicas, with one message, a *block*, for each member.

A replica treats a block as it would treat a `Write` of each record: only before the deadline, under the same ring, and
while it accepts writes. It stores a block in rate-limited steps, and checks these conditions before each step. A block
that is abandoned halfway does no harm, as the sender repeats it.
"""

from collections.abc import Mapping
from functools import partial
from typing import Annotated, Final

import msgspec

from quorate.base.errors import PeerError
from quorate.base.keyspace import is_storage_key
from quorate.base.limits import BLOCK_RECORDS_MAX, BLOCKS_WAITING_MAX
from quorate.base.ranges import Body, StorageKey
from quorate.dynamo.gossip.answers import answer
from quorate.dynamo.repair.blocks import Block, BlockMerge
from quorate.net.messages import Status
from quorate.net.waits import Wait, run, together
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.upkeep.restore.messages import BlockReply, WriteBlock

_encode: Final = msgspec.msgpack.Encoder().encode
_decode_block: Final = msgspec.msgpack.Decoder(
    Annotated[list[tuple[StorageKey, Body]], msgspec.Meta(max_length=BLOCK_RECORDS_MAX)]
).decode


class _BlockRefused(Exception):
    """This node stops storing a block, and replies with `status`."""

    def __init__(self, status: Status) -> None:
        self.status = status


class BlockWrites(Component):
    """Sends blocks of records to replicas, and stores the blocks that other members send."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._transfer_limiter = node.load.transfers
        self._blocks_in_progress = 0
        node.peers.dispatch.register({WriteBlock: self._on_block, BlockReply: node.peers.dispatch.on_reply})

    async def write(self, blocks: Mapping[int, Block], timeout_ms: int) -> dict[int, list[bytes]]:
        """Send each member its block. The result maps each member that stored its whole block to the keys that it
        already had."""
        members = [member for member in blocks if self._peers.usable(member)]
        replies = await together(self._send_block(member, blocks[member], timeout_ms) for member in members)
        stored: dict[int, list[bytes]] = {}
        for member, reply in zip(members, replies, strict=True):
            block = blocks[member]
            if reply is not None and reply.status == Status.OK and max(reply.not_new, default=0) < len(block):
                stored[member] = [block[place][0] for place in reply.not_new]
        return stored

    def _send_block(self, member: int, block: Block, timeout_ms: int) -> Wait[BlockReply | None]:
        version = self._view.version
        if member == self._ports.number:
            return Wait(partial(run, self._store_block(WriteBlock(0, timeout_ms, version, b""), block, 0.0)))
        body = _encode(block)
        self._transfer_limiter.count_bytes(len(body))
        return answer(self._peers, member, lambda number: WriteBlock(number, timeout_ms, version, body), timeout_ms)

    def _on_block(self, member: int, message: WriteBlock, age_ms: float) -> None:
        if message.remaining_ms <= age_ms:
            self._ports.count("expired_requests_dropped")
            return
        if message.ring_version != self._view.version and self._rings.admits(member, message, age_ms) is None:
            # This node's ring is older than the sender's. `admits` replays the request when the newer ring arrives.
            return
        try:
            block = _decode_block(message.body)
        except ValueError as error:
            raise PeerError(f"a peer sent a block that cannot be read: {error}") from error
        partitions = self._view.ring.partitions
        if not all(is_storage_key(key, partitions) for key, _ in block):
            raise PeerError("a peer sent a block with an invalid key")
        self._transfer_limiter.count_bytes(len(message.body))
        run(self._store_block(message, block, age_ms), partial(self._ports.transport.send, member))

    def _is_outdated(self, block: Block, version: int) -> bool:
        """True if a ring after `version` has moved, converted or flushed a bucket of the block."""
        return any(self._view.is_retired(key) or not self._view.is_unchanged_since(version, key) for key, _ in block)

    async def _store_block(self, request: WriteBlock, block: Block, age_ms: float) -> BlockReply:
        if self._blocks_in_progress >= BLOCKS_WAITING_MAX:
            return BlockReply(request.id, Status.OVERLOADED)
        clock = self._ports.clock
        deadline_ms = clock.monotonic_ms() + request.remaining_ms - age_ms

        async def step() -> None:
            await self._transfer_limiter.step()
            if clock.monotonic_ms() >= deadline_ms:
                raise _BlockRefused(Status.OVERLOADED)
            if request.ring_version != self._view.version and self._is_outdated(block, request.ring_version):
                raise _BlockRefused(Status.STALE_RING)
            if self._read_only_mode.reason or not self._view.serves:
                raise _BlockRefused(Status.FENCED)
            held_back = self._bootstrap.held_back
            if held_back and any(key[0] << 8 | key[1] in held_back for key, _ in block):
                raise _BlockRefused(Status.NOT_READY)

        merge = BlockMerge(self._view, self._storage, block)
        self._blocks_in_progress += 1
        in_tails = [place for place, (key, _) in enumerate(block) if self._storage.tails.has_key(key)]
        try:
            await merge.run(step)
        except _BlockRefused as refusal:
            return BlockReply(request.id, refusal.status)
        finally:
            self._blocks_in_progress -= 1
        not_new = sorted({*merge.not_new, *in_tails})
        return BlockReply(request.id, Status.OK if merge.stored == len(block) else Status.FENCED, not_new)
