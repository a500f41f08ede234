"""Collects every copy of one key for `quorate where`: the records of its replicas, and the hints on any member.

It only reads, so it repairs nothing. Every connected member is asked whether it has a hint, with the message that reads
send to fallbacks. Only those that have one are then asked for which replicas.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.keyspace import canonical_name, check_bucket_name, check_key, slot_of_name, storage_key
from quorate.base.limits import PREVIEW_BYTES_MAX, REPLICAS_MAX
from quorate.dynamo.gossip.answers import Answers, GatherOperation, Wait, answers
from quorate.dynamo.quorum.messages import HintedRead, Read, ReadReply
from quorate.dynamo.versions.actor import epoch_of, member_of
from quorate.dynamo.versions.record import TOMBSTONE, Actor, Elements, Record, Sibling, decode_record, encode_record
from quorate.interface.calls.reports import LocateKey
from quorate.interface.reports.documents import CollectionCopy, KeyCopy, SiblingCopy, WhereDocument
from quorate.interface.reports.key_copies import NO_ANSWER, compare_copies
from quorate.metadata.table_names import is_reply_key
from quorate.net.messages import Status
from quorate.net.waits import together
from quorate.node.common.component import Component, Reply, run_command
from quorate.node.common.context import NodeContext
from quorate.storage.envelope import digest_of
from quorate.values.elements.elements import (
    COUNTER,
    HASH,
    HYPERLOGLOG,
    LIST,
    SET,
    SORTED_SET,
    STREAM,
    elements_of,
    elements_of_type,
    values,
)
from quorate.values.expiry import fields
from quorate.values.expiry.key_epochs import key_epoch_of
from quorate.values.pages.layout import are_paged, paged_in

TYPE_NAMES_BY_KIND: Final = {
    COUNTER: "counter",
    HASH: "hash",
    HYPERLOGLOG: "HyperLogLog",
    LIST: "list",
    SET: "set",
    SORTED_SET: "sorted set",
    STREAM: "stream",
}
_PREVIEWED_KINDS: Final = (COUNTER, HASH, LIST, SET, SORTED_SET)
_REPLICA_STATE_NAMES: Final = {int(Status.OK): "holds", int(Status.NOT_READY): "being filled"}


def locate_key(node: NodeContext, call: LocateKey, reply: Reply[WhereDocument]) -> None:
    async def describe() -> WhereDocument:
        check_bucket_name(call.bucket)
        check_key(call.key)
        return await KeyInspection(node, call.bucket, call.key).describe()

    run_command(describe(), reply)


class KeyInspection(Component):
    """Builds the `WhereDocument` of one key."""

    def __init__(self, node: NodeContext, bucket: bytes, key: bytes) -> None:
        super().__init__(node)
        self._bucket = bucket
        self._key = key
        self._partition, self._placement = node.place(self._view.bucket(bucket), bucket, key)
        self._stored_key = storage_key(self._partition, self._view.bucket_epochs.live(bucket), key)
        self._replicas = tuple(dict.fromkeys((*self._placement.write_replicas, *self._placement.all_replicas)))
        self._timeout_ms = self._ports.options.request_timeout_ms // 2 + int(self._peers.patience_ms(self._replicas))

    async def describe(self) -> WhereDocument:
        reached = [one for one in self._view.names if one == self._ports.number or self._peers.connected(one)]
        asked = [one for one in self._view.other_numbers if not self._peers.has_stopped(one)]
        # With several regions, a key can have more replicas than one message may list.
        groups = [self._replicas[at : at + REPLICAS_MAX] for at in range(0, len(self._replicas), REPLICAS_MAX)]
        searches = [self._read_hints(asked, group, full=False) for group in groups]
        records, *found = await together([Wait(self._read_replicas), *searches])
        holders = {one for replies in found for one, reply in replies.items() if reply.status == Status.OK}
        hints = await self._hints_on(sorted(holders))
        replicas = [self._describe_answer(one, records.get(one)) for one in self._replicas]
        document = WhereDocument(
            bucket=self._bucket.decode(errors="backslashreplace"),
            key=self._key.decode(errors="backslashreplace"),
            slot=slot_of_name(canonical_name(self._bucket, self._key)),
            partition=self._partition,
            preference_list=self._peers.names(list(self._placement.read_replicas)),
            fallbacks=self._peers.names(list(self._placement.fallbacks)),
            replicas=replicas,
            hints=hints,
            sides=[self._peers.names(reached)],
        )
        return compare_copies(document)

    def _read_replicas(self, done: Callable[[Answers], None]) -> None:
        own = self._ports.number
        others = [number for number in self._replicas if number != own]
        gather = GatherOperation(self._peers, self._timeout_ms, done)
        question = Read(gather.id, self._timeout_ms, self._view.version, self._stored_key, True)
        gather.send(dict.fromkeys([*others, own] if self._placement.stores else others, question))
        self._storage.tails.when_key_applied(self._stored_key, lambda _: gather.on_reply(own, self._read_own_record()))

    def _read_own_record(self) -> ReadReply:
        try:
            stored = self._storage.records.read_written(self._stored_key)
        except DamagedRecord:
            return ReadReply(0, Status.DAMAGED)
        except StorageError:
            return ReadReply(0, Status.FENCED)
        may_lack_writes = self._bootstrap.may_lack_writes(self._stored_key)
        if stored is None:
            return ReadReply(0, Status.NOT_READY if may_lack_writes else Status.ABSENT)
        status = Status.NOT_READY if may_lack_writes else Status.OK
        return ReadReply(0, status, digest_of(self._stored_key, stored[2]), stored[2])

    def _read_hints(self, members: Sequence[int], replicas: tuple[int, ...], full: bool) -> Wait[Answers]:
        question = partial(
            HintedRead,
            remaining_ms=self._timeout_ms,
            ring_version=self._view.version,
            write_replicas=list(replicas),
            key=self._stored_key,
            full=full,
        )
        return answers(self._peers, members, question, self._timeout_ms)

    def _read_own_hint(self, replica: int) -> ReadReply:
        try:
            record = self._storage.hints.flush_and_merge_hints([replica], self._stored_key)
        except StorageError:
            return ReadReply(0, Status.FENCED)
        if record is None:
            return ReadReply(0, Status.ABSENT)
        body = encode_record(record)
        return ReadReply(0, Status.OK, digest_of(self._stored_key, body), body)

    async def _hints_on(self, holders: list[int]) -> list[KeyCopy]:
        """Describe the hints on `holders` and on this node."""
        found = await together([self._read_hints(holders, (replica,), full=True) for replica in self._replicas])
        return [
            replace(self._describe_answer(holder, reply), replica=self._peers.names([replica])[0])
            for replica, replies in zip(self._replicas, found, strict=True)
            for holder, reply in sorted((replies | {self._ports.number: self._read_own_hint(replica)}).items())
            if reply.body
        ]

    def _describe_answer(self, member: int, answer: ReadReply | None) -> KeyCopy:
        region = self._view.region_of.get(member, "") if self._view.region_of else None
        copy = partial(KeyCopy, self._peers.names([member])[0], region=region)
        if answer is None:
            return copy(NO_ANSWER)
        state = _REPLICA_STATE_NAMES.get(answer.status) or Status(answer.status).name.lower().replace("_", " ")
        if not answer.body:
            return copy(state)
        record = decode_record(answer.body)
        now_ms = self._ports.clock.wall_ms()
        return copy(
            state,
            digest=f"{answer.digest:016x}",
            record_bytes=len(answer.body),
            clock={self._actor_name(actor): counter for actor, counter in record.clock.items()},
            siblings=[self._describe_sibling(sibling, now_ms) for sibling in record.siblings],
            cells=_describe_elements(record, now_ms),
        )

    def _describe_sibling(self, sibling: Sibling, now_ms: int) -> SiblingCopy:
        is_live = sibling.kind != TOMBSTONE and not 0 < sibling.expiry_ms <= now_ms
        return SiblingCopy(
            dot=f"{self._actor_name(sibling.actor)}:{sibling.counter}",
            tombstone=sibling.kind == TOMBSTONE,
            unix_ms=sibling.time >> 16,
            expiry_ms=sibling.expiry_ms,
            content_type=sibling.content_type,
            value_bytes=len(sibling.value),
            preview=_preview(sibling.value) if is_live and not is_reply_key(self._bucket, self._key) else None,
        )

    def _actor_name(self, actor: Actor) -> str:
        return f"{self._peers.names([member_of(actor)])[0]}@{epoch_of(actor):x}"


def _preview(value: bytes) -> str:
    """The beginning of `value` as text. Bytes that are not UTF-8 become escapes."""
    if len(value) <= PREVIEW_BYTES_MAX:
        return value.decode(errors="backslashreplace")
    end = PREVIEW_BYTES_MAX
    while end > PREVIEW_BYTES_MAX - 3 and value[end] & 0xC0 == 0x80:  # Do not split a character.
        end -= 1
    return value[:end].decode(errors="backslashreplace") + "…"


def _describe_elements(record: Record, now_ms: int) -> list[CollectionCopy]:
    """For each data type in the record, the number of elements, the time of the latest write, and the expiry. A counter
    has one element for each node that has incremented it."""
    expiry_ms = key_epoch_of(record, 0).expiry_ms
    return [
        CollectionCopy(
            type=name,
            count=paged_in(found[0]).count if are_paged(found) else len(found),
            unix_ms=max([element.time for element in found]) >> 16,
            expiry_ms=expiry_ms,
            preview=None if 0 < expiry_ms <= now_ms else _preview_of_members(kind, found, now_ms),
        )
        for kind, name in TYPE_NAMES_BY_KIND.items()
        if (found := elements_of_type(record.elements, kind))
    ]


def _preview_of_members(kind: bytes, elements: Elements, now_ms: int) -> str | None:
    """A counter's value, or the first members of a collection. None if they are stored outside the record."""
    if kind not in _PREVIEWED_KINDS or are_paged(elements):
        return None
    texts = []
    for name, value in values(elements)[:PREVIEW_BYTES_MAX]:
        if kind == HASH and 0 < fields.expiry_of(elements_of(elements, kind + name)) <= now_ms:
            continue
        text = value[: PREVIEW_BYTES_MAX + 1] if isinstance(value, bytes) else str(value).encode()
        texts.append(name if kind == SET else text if kind in (COUNTER, LIST) else name + b"=" + text)
    return _preview(b" ".join(texts))
