"""Writes records and messages for readers. A field appears only if it is named here, so new fields change nothing."""

from collections.abc import Callable, Iterable
from typing import Any

from quorate.base.keyspace import split_storage_key
from quorate.dynamo.quorum.messages import Conflict, HintedWrite, Read, ReadReply, Write
from quorate.dynamo.repair import messages as repair
from quorate.dynamo.versions.actor import member_of
from quorate.dynamo.versions.record import TOMBSTONE, VersionVector, decode_record
from quorate.dynamo.versions.version_vectors import COUNTERS_PER_PUT
from quorate.metadata.contents import decode_ring_value
from quorate.metadata.messages import CandidacyReply
from quorate.metadata.paxos import protocol as paxos
from quorate.net.messages import PeerMessage, PeerReply, Status
from quorate.replica.consensus import messages as group
from quorate.replica.tombstones.messages import Collect, CollectAsk, CollectReply


def nodes(numbers: Iterable[int]) -> str:
    return " ".join(f"n{number}" for number in numbers)


def dot(actor: int, counter: int) -> str:
    """Number an actor's puts 1, 2, 3, although each reserves a block of counters."""
    return f"n{member_of(actor)}:{-(-counter // COUNTERS_PER_PUT)}"


def clock(vector: VersionVector) -> str:
    return "{" + " ".join(dot(*entry) for entry in sorted(vector.items())) + "}"


def record(body: bytes | None) -> str:
    if not body:
        return "nothing"
    found = decode_record(body)
    if found.elements:
        return "[" + " ".join(element.name[1:].decode() for element in found.elements if element.name[1:]) + "]"
    siblings = [
        f"{'tombstone' if one.kind == TOMBSTONE else one.value.decode()}@{dot(one.actor, one.counter)}"
        for one in found.siblings
    ]
    return " ".join([*siblings, clock(found.clock)])


def keys(storage_keys: Iterable[bytes]) -> str:
    return " ".join(split_storage_key(key)[2].decode() for key in storage_keys) or "none"


def ring(value: paxos.RingValue) -> str:
    found = decode_ring_value(value).ring
    stage = "steady" if found.transition is None else found.transition.stage.name
    return f"ring {found.version} ({stage}; {nodes(member.number for member in found.members)})"


def entries(tail: list[group.Entry]) -> str:
    values = [one.value for entry in tail for body in entry.records.values() for one in decode_record(body).siblings]
    return "entries [" + b" ".join(values).decode() + "]"


_DETAILS: dict[type, Callable[[Any], str]] = {
    Write: lambda sent: record(sent.body),
    HintedWrite: lambda sent: f"for n{sent.replica}: {record(sent.body)}",
    Conflict: lambda sent: f"has seen {clock(sent.others.clock)}",
    Read: lambda sent: "record" if sent.full else "digest",
    ReadReply: lambda sent: record(sent.body) if sent.body else "digest" if sent.digest else "",
    repair.TreeRoots: lambda sent: f"roots: {len(sent.partitions)}",
    repair.TreeRootsReply: lambda sent: f"differing: {len(sent.differing)}",
    repair.TreeSums: lambda sent: f"hashes: {len(sent.nodes)} of {sent.width}",
    repair.TreeSumsReply: lambda sent: f"differing: {len(sent.differing)}",
    repair.RecentKeys: lambda sent: keys(sent.keys),
    repair.RecentKeysReply: lambda sent: f"digests: {keys(key for key, _ in sent.entries)}",
    repair.ChosenKeys: lambda sent: keys(sent.keys),
    repair.LeafKeys: lambda sent: f"digests: {keys(key for key, _ in sent.entries)}",
    repair.LeafKeysReply: lambda sent: ", ".join(f"{keys([key])} = {record(body)}" for key, body in sent.records),
    CandidacyReply: lambda sent: ring(sent.ring),
    paxos.Accept: lambda sent: ring(sent.value),
    paxos.Announcement: lambda sent: ring(sent.ring),
    group.Prepare: lambda sent: f"term {sent.term.round}",
    group.Promise: lambda sent: f"term {sent.promised.round}, {entries(sent.entries)}",
    group.Accept: lambda sent: f"term {sent.term.round}, {entries(sent.entries)}" + ", reply" * len(sent.early_replies),
    group.Accepted: lambda sent: "refused" if sent.is_refusal else "",
    CollectAsk: lambda sent: keys(key for key, _ in sent.entries) + (", again" if sent.again else ""),
    Collect: lambda sent: keys(key for key, _ in sent.entries),
    CollectReply: lambda sent: f"confirmed: {len(sent.places)}",
}


def message(sent: PeerMessage) -> str:
    words = [type(sent).__name__]
    if isinstance(sent, PeerReply) and sent.status not in (Status.OK, Status.CONFLICT):
        words.append(Status(sent.status).name)
    if type(sent) in _DETAILS:
        words.append(_DETAILS[type(sent)](sent))
    return " ".join(words).rstrip()


def reply(value: Any) -> str:
    """Write a Redis reply. An error is cut to its code, because its wording may change."""
    if isinstance(value, list):
        return "[" + " ".join(map(reply, value)) + "]"
    if isinstance(value, Exception):
        return str(value).split()[0]
    return "nil" if value is None else value.decode() if isinstance(value, bytes) else str(value)
