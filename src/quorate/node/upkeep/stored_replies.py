"""Erases the replies that are stored for retries, because they may quote a value that was since deleted or replaced.

They are in two places, both in `conflicts=none` buckets:

- A consensus key keeps the replies to forwarded writes and program batches (`values.consensus.completions`). Only their
  sender knows which it still awaits, and such a reply may be the only copy of a popped element. So the sender is asked
  for an `Inquiry`, which changes nothing, but raises its floor.
- DynamoDB's update records and HTTP's response records are values. They are rewritten without the replies,
  and with the ids, so a retry gets an unknown outcome and does not run twice.

Each replica scans its own store, and waits until its own copies have lost the replies that it has found.
"""

from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from itertools import batched
from typing import Any, Final, NamedTuple

from quorate.base.admission.limit import BACKGROUND, Limit
from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.feature_level import LEVEL_0_18
from quorate.base.keyspace import bucket_of_storage_key, split_storage_key
from quorate.base.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.dynamo.gossip.answers import answer, serve_questions
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.versions.record import decode_record
from quorate.metadata.table_names import is_reply_key
from quorate.net.messages import Status
from quorate.net.waits import Wait, pause, run, together
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.consistent.transactions.committer import Committer
from quorate.node.upkeep.messages import RELEASED_KEYS_MAX, ReleaseReplies, RepliesReleased
from quorate.replica.streamer import Copy, RangeStreamer, range_of
from quorate.values.consensus.stored_replies import ReplyId, replies_with_values
from quorate.values.elements.changes import IF_UNCHANGED
from quorate.values.intent_types import KeyName
from quorate.values.requests import Inquiry, PutRequest

_BATCH_KEYS: Final = 1_024
"""How many keys are changed before the scan waits for its own copies of them."""
_BATCH_MS_MAX: Final = 30_000
_RETRY_MS: Final = 500
_POLL_MS: Final = 50

WithoutReplies = Callable[[bytes, bytes, bytes], bytes]
"""Takes the bucket of an update or response record, its value, and an earlier value. Returns the value without the
replies that the earlier one has too."""


class _Found(NamedTuple):
    """The replies that the scan has found in one key."""

    key: bytes
    reply_ids: list[ReplyId]
    document: bytes
    """The key's value if it has replies, and otherwise empty."""


class StoredReplies(Component):
    def __init__(self, node: NodeContext, transactions: Committer) -> None:
        super().__init__(node)
        self._transactions = transactions
        self._streamer = RangeStreamer(node.parts)
        serve_questions(self._peers, ReleaseReplies, self._on_release)

    async def erase(self, without_replies: WithoutReplies) -> str:
        """Erase the replies that this node's store has now. Returns why some are left, or ""."""
        batch: list[_Found] = []
        try:
            async for prefix in self._streamer.buckets():
                if not self._is_kept_current(prefix):
                    continue
                async for chunk in self._streamer.snapshot(range_of(prefix)):
                    batch += [found for copy in chunk.copies if (found := _find_replies(copy, without_replies))]
                    if len(batch) >= _BATCH_KEYS:
                        if problem := await self._erase_batch(batch, without_replies):
                            return problem
                        batch = []
            return await self._erase_batch(batch, without_replies)
        except StorageError as error:
            return f"the replies that are stored for retries cannot be read: {error}"

    def _is_kept_current(self, key: bytes) -> bool:
        """True if writes of this `conflicts=none` key, or of the keys with this prefix, reach this node."""
        bucket = self._view.bucket_of(key)
        is_live = self._view.bucket_epochs.is_live(bucket_of_storage_key(key))
        return bucket.uses_consensus and is_live and bucket.placement_of(key).stores

    async def _erase_batch(self, batch: list[_Found], without_replies: WithoutReplies) -> str:
        clock = self._ports.clock
        ends_ms = clock.monotonic_ms() + _BATCH_MS_MAX
        while batch and clock.monotonic_ms() < ends_ms:
            keys_by_sender = self._keys_by_sender(batch)
            needs_upgrade = self._view.metadata.level < LEVEL_0_18 and set(keys_by_sender) - {self._ports.number}
            await self._run_all(self._rewrite(found, without_replies) for found in batch if found.document)
            if needs_upgrade:
                return (
                    "replies that are stored for retries stay until you finish the upgrade with `quorate level raise`"
                )
            for member, keys in keys_by_sender.items():
                await self._ask_to_release(member, keys)
            retry_ms = clock.monotonic_ms() + _RETRY_MS
            while batch and clock.monotonic_ms() < retry_ms:
                await pause(self._ports, _POLL_MS)
                batch = await self._still_stored(batch, without_replies)
        return "replies that are stored for retries are still in use, or their bucket refuses writes" if batch else ""

    def _keys_by_sender(self, batch: list[_Found]) -> dict[int, list[KeyName]]:
        """Any member's write drops the replies of a sender that has left the cluster."""
        keys: dict[int, list[KeyName]] = {}
        for found in batch:
            senders = [one.member if one.member in self._view.names else self._ports.number for one in found.reply_ids]
            for member in dict.fromkeys(senders):
                keys.setdefault(member, []).append(split_storage_key(found.key)[1:])
        return keys

    async def _still_stored(self, batch: list[_Found], without_replies: WithoutReplies) -> list[_Found]:
        earlier = {found.key: found for found in batch if self._is_kept_current(found.key)}
        left = []
        async for chunk in self._streamer.read_keys(list(earlier)):
            for copy in chunk.copies:
                if found := _find_replies(copy, without_replies, earlier[copy.key]):
                    left.append(found)
        return left

    async def _rewrite(self, found: _Found, without_replies: WithoutReplies) -> None:
        _, bucket, key = split_storage_key(found.key)
        # A background get goes to the leader, which deletes the value if it has expired.
        get = partial(self._node.get, GetRequest(bucket, key), limit=Limit(self._ports.clock, BACKGROUND))
        current = await Wait[GetResult | Failure](get)
        if isinstance(current, Failure) or not current.siblings:
            return
        stored = current.siblings[-1]
        value = without_replies(bucket, stored.value, found.document)
        if value != stored.value:
            put = PutRequest(
                bucket,
                key,
                value,
                stored.content_type,
                current.context,
                ttl_ms=max(1, stored.expiry_ms - self._ports.clock.wall_ms()) if stored.expiry_ms else 0,
                condition=IF_UNCHANGED,
            )
            await Wait[PutResult | Failure](partial(self._node.put, put))

    async def _ask_to_release(self, member: int, keys: list[KeyName]) -> None:
        for part in batched(keys, RELEASED_KEYS_MAX, strict=False):
            ask = partial(ReleaseReplies, keys=list(part))
            if member == self._ports.number:
                await self._on_release(ask(0))
            elif await answer(self._peers, member, ask, REQUEST_TIMEOUT_MAX_MS) is None:
                return

    async def _on_release(self, ask: ReleaseReplies) -> RepliesReleased:
        await self._run_all(self._release(key) for key in ask.keys if self._view.bucket(key[0]).uses_consensus)
        return RepliesReleased(ask.id, Status.OK)

    async def _release(self, key: KeyName) -> None:
        labelled, close = self._transactions.label(Inquiry(*key))
        await Wait[PutResult | Failure](partial(self._node.put, self._transactions.inquiry(labelled)))
        close()

    async def _run_all(self, writes: Iterable[Coroutine[Any, Any, None]]) -> None:
        for part in batched(writes, RELEASED_KEYS_MAX, strict=False):
            await together([Wait[None](partial(run, write)) for write in part])
            await self._streamer.throttle(1)


def _find_replies(copy: Copy, without_replies: WithoutReplies, earlier: _Found | None = None) -> _Found | None:
    """Return the replies in a record, or only those that it still has of the `earlier` ones. None if there are none."""
    _, bucket, key = split_storage_key(copy.key)
    reply_ids = [one for one in replies_with_values(copy.body) if earlier is None or one in earlier.reply_ids]
    document = b""
    if is_reply_key(bucket, key) and (siblings := decode_record(copy.body).siblings):
        value = siblings[-1].value
        compared = value if earlier is None else earlier.document
        document = compared if compared and without_replies(bucket, value, compared) != value else b""
    return _Found(copy.key, reply_ids, document) if reply_ids or document else None
