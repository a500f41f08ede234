"""Reads many `conflicts=none` keys of any groups, with one message to each node.

The rule is that of a single get (`node.consistent.groups.get`): a record is decided if a majority stores it, and none
of them has a later one in its tail. One replica of each key sends the record, and the others its digest. Every other
case is left to a get.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from quorate.base.errors import StorageError
from quorate.base.keyspace import key_hash, storage_key
from quorate.base.limits import MIB
from quorate.dynamo.gossip.answers import answer, serve_questions
from quorate.dynamo.quorum.request_outcomes import outcome_of
from quorate.dynamo.requests import GetResult
from quorate.dynamo.versions.record import decode_record
from quorate.net.waits import concurrently
from quorate.node.common.context import NodeContext
from quorate.node.consistent.messages import BulkRead, BulkReadReply, StoredCopy
from quorate.values.consensus.records import is_being_written
from quorate.values.expiry.key_epochs import has_expired
from quorate.values.intent_types import KeyName
from quorate.values.pages.layout import is_paged
from quorate.values.plain.results import get_result

_REPLY_BYTES_MAX: Final = 1 * MIB
_TIMEOUT_MS: Final = 250
"""After this long, gets take over, because they can turn to other replicas."""


class BulkReads:
    def __init__(self, node: NodeContext) -> None:
        self._node = node
        serve_questions(node.peers, BulkRead, self._answer)

    async def read(self, names: Sequence[KeyName], is_internal: bool = False) -> dict[KeyName, GetResult]:
        """See `values.transactions.protocol.Transactions.read_decided`."""
        node = self._node
        view = node.view
        version = view.version
        if not view.serves:
            return {}
        keys: dict[KeyName, bytes] = {}
        asked: dict[int, dict[bytes, bool]] = {}
        rotation = node.peers.requests.next_rotation()
        for name in names:
            keys[name], members = self._key_and_majority(name, rotation)
            for member in members:
                asked.setdefault(member, {})[keys[name]] = member == members[0]
        copies: dict[bytes, list[StoredCopy]] = {key: [] for key in keys.values()}
        replies = await concurrently(self._ask(*one) for one in asked.items()) if asked else []
        for wanted, reply in zip(asked.values(), replies, strict=True):
            for key in wanted:
                copies[key].append(reply.get(key))
        if view.version != version:
            return {}
        found = {name: result for name, key in keys.items() if (result := self._result(key, copies[key])) is not None}
        for result in found.values():
            node.load.measures.gets[outcome_of(result)] += 1
            node.load.measures.internal_gets[outcome_of(result)] += is_internal
        return found

    def _key_and_majority(self, name: KeyName, rotation: int) -> tuple[bytes, list[int]]:
        """Return the storage key, and the nearest majority of its replicas that answers, if there is one."""
        node = self._node
        peers = node.peers
        stored = node.view.bucket_epochs.read_as(name[0]) if node.view.has_bucket_epochs else name[0]
        bucket = node.view.bucket(stored)
        partition, placement = node.place(bucket, stored, name[1])
        others = peers.nearest_first(placement.other_read_replicas, rotation)
        members = [node.ports.number] if node.ports.number in placement.read_replicas else []
        members += [one for one in others if peers.usable(one) and one not in peers.detector.silent]
        needed = len(placement.read_replicas) // 2 + 1
        is_possible = bucket.uses_consensus and not (bucket.converting or placement.sides) and len(members) >= needed
        is_possible = is_possible and not node.view.is_loading(stored)
        return storage_key(partition, stored, name[1]), members[:needed] if is_possible else []

    async def _ask(self, member: int, keys: dict[bytes, bool]) -> dict[bytes, StoredCopy]:
        node = self._node
        question = partial(BulkRead, ring_version=node.view.version, keys=list(keys.items()))
        is_own = member == node.ports.number
        reply = await (self._answer(question(0)) if is_own else answer(node.peers, member, question, _TIMEOUT_MS))
        return {} if reply is None else dict(zip(keys, reply.copies, strict=False))

    def _result(self, key: bytes, copies: list[StoredCopy]) -> GetResult | None:
        answered = [one for one in copies if one is not None]
        if len(answered) < len(copies) or len({digest for digest, _ in answered}) != 1:
            return None
        body = max([body for _, body in answered])
        now_ms = self._node.ports.clock.wall_ms()
        try:
            record = decode_record(body) if body else None
            if record is not None and (
                is_being_written(body) or len(record.siblings) > 1 or is_paged(record) or has_expired(record, now_ms)
            ):
                return None
        except msgspec.DecodeError:
            return None
        found = get_result(record, key_hash(key), now_ms, False)
        return None if found.collection is not None and found.collection.fields_expired_ms else found

    async def _answer(self, question: BulkRead) -> BulkReadReply:
        node = self._node
        await node.storage.cold_reads.records([key for key, _ in question.keys])
        copies: list[StoredCopy] = []
        size_bytes = 0
        for key, wants_record in (
            question.keys if node.view.serves and question.ring_version == node.view.version else ()
        ):
            node.key_uses.note(key)
            copy = self._stored_copy(key)
            size_bytes += 0 if copy is None else len(copy[1])
            if size_bytes > _REPLY_BYTES_MAX:
                break
            copies.append(copy if copy is None or wants_record else (copy[0], b""))
        return BulkReadReply(question.id, copies)

    def _stored_copy(self, key: bytes) -> StoredCopy:
        storage = self._node.storage
        is_undecided = key in storage.consensus_records.syncing or storage.tails.has_key(key)
        is_undecided = is_undecided or storage.tails.grants.may_serve_replaced_keys()
        if is_undecided or self._node.abstention.covers(key) or self._node.parts.bootstrap.may_lack_writes(key):
            return None
        try:
            stored = storage.records.read_written(key)
        except StorageError:
            return None
        return (0, b"") if stored is None else (stored[0], stored[2])
