"""Invalid messages between nodes raise `PeerError` and do no lasting harm. Includes a sample of the fuzzer's
messages."""

from math import nan
from typing import Any

import msgspec
import pytest

from quorate._process import settle_garbage_collector
from quorate.base.errors import PeerError
from quorate.base.ports import Space
from quorate.dynamo.quorum.messages import HintedRead, HintedWrite, Read, ReadReply, Write
from quorate.dynamo.repair.messages import LeafKeys
from quorate.dynamo.requests import PutResult
from quorate.dynamo.versions.record import Record, Sibling, encode_record
from quorate.interface.store import KeysPage, KeysRequest
from quorate.metadata.messages import Candidacy, CandidacyReply
from quorate.metadata.paxos.protocol import Accept, Announcement, Ballot, Prepare, RingValue
from quorate.net.messages import PeerMessage, Status
from quorate.net.waits import run
from quorate.node.common.introductions.messages import Introduction, StoreState
from quorate.node.messages import CODEC
from quorate.node.queries.listing.messages import Scan, ScanPosition
from quorate.replica.saved_trees import HEAD_KEY
from quorate.replica.tombstones.messages import HoldsAsk
from quorate.storage.envelope import digest_of, pack
from quorate.values.elements.changes import ADD, ASSIGN, RAISE, Change
from quorate.values.elements.elements import COUNTER, EXPIRY, HASH, SET, SORTED_SET, encode_score
from quorate.values.flat_writes import ForwardPut
from quorate.values.requests import ChangeElements
from quorate.values.write_encoding import flatten
from quorate_testing.fuzz.__main__ import FUZZERS_BY_NAME, fuzz
from tests.support.clusters.exchange_cluster import run_exchange
from tests.support.clusters.small_cluster import SmallCluster

ACTOR = 1 << 48 | 5
VALID_RECORD = encode_record(Record({ACTOR: 1}, [Sibling(ACTOR, 1, 5 << 16, b"v")]))
RECORD_WITH_MAX_COUNTERS = encode_record(
    Record({ACTOR: 2**63 - 1}, [Sibling(ACTOR, 2**63 - 1, 2**63 - 1, b"v", kind=2**62)])
)
"""A record whose counters leave no room for later versions."""
RECORD_WITHOUT_CLOCK = encode_record(Record({}, [Sibling(ACTOR, 1, 5 << 16, b"v")]))
KEY = b"\x00\x01\x01bk"
RING = RingValue("ab" * 16, 0, 2, (1, 2, 3), b"\x80")

IMPOSSIBLE_CHANGES = (
    Change(ADD, HASH + b"f", b"one"),
    Change(ADD, SET + b"m", 1),
    Change(ASSIGN, SORTED_SET + b"m", b"high"),
    Change(ADD, SORTED_SET + b"m", encode_score(nan)),
    Change(ASSIGN, SET + b"m", b"value"),
    Change(ASSIGN, EXPIRY, b"soon"),
    Change(RAISE, COUNTER, b""),
    Change(ASSIGN, b"?", b""),
    Change(ASSIGN, b"", b""),
)

INVALID_MESSAGES: list[PeerMessage] = [
    Write(1, 1_000, 1, b"\xff\xff\x01bk", VALID_RECORD, 0),
    Write(1, 1_000, 1, b"\x00\x01", VALID_RECORD, 0),
    HintedRead(1, 1_000, 1, [2**40], KEY, True),
    HintedRead(1, 1_000, 1, [-1], KEY, True),
    HintedWrite(1, 1_000, 1, 2, b"", VALID_RECORD, 0),
    HintedWrite(1, 1_000, 1, 2**40, KEY, VALID_RECORD, 0),
    *[ForwardPut(1, 1_000, 1, flatten(ChangeElements(b"b", b"k", (change,)))) for change in IMPOSSIBLE_CHANGES],
    Scan(1, 1_000, 1, b"b", b"", [ScanPosition(16, b"")], 5),
    LeafKeys(1, 1_000, 1, 3, 16, [0], b"", b"", []),
    HoldsAsk(1, 1_000, 1, [(b"\x00", 1)], 0),
    HoldsAsk(1, 1_000, 1, [], 2**64 - 1),
    Introduction(1, StoreState(False, {3: (0, 2**64 - 1)})),
    Introduction(1, StoreState(False, {16: (0, 1)})),
    Candidacy("0" * 32, "n9", "h", "z", 1, "a:1", "a:2", "a:3", "1", "1"),
    CandidacyReply(RING, "", 1),
    Announcement(RING),
    Prepare(RING.id, Ballot(2**41, 2), RING),
    Accept(RING.id, Ballot(1, 2), RING),
]


@pytest.mark.sample(10)
@pytest.mark.parametrize("message", INVALID_MESSAGES, ids=lambda message: type(message).__name__)
def test_an_invalid_message_only_closes_the_connection(message: PeerMessage) -> None:
    cluster = SmallCluster()
    encoded = msgspec.msgpack.encode(message)
    with pytest.raises((PeerError, msgspec.ValidationError)):
        cluster.nodes[1].on_message(2, msgspec.msgpack.decode(encoded, type=CODEC.union), 0.0)
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    cluster.kill(1)
    cluster.come_back(1)
    cluster.world.run(10_000)
    assert cluster.values(1, b"k", r=3) == [b"v"]


def write_of(cluster: SmallCluster, key: bytes, body: bytes, **changes: Any) -> Write:
    """Return a `Write` that builds on the record that node 1 holds."""
    bucket = cluster.nodes[1].view.bucket(b"b")
    partition, _ = cluster.nodes[1].router.place(bucket, b"b", key)
    stored_key = partition.to_bytes(2, "big") + b"\x01b" + key
    found = cluster.nodes[1].storage.records.read(stored_key)
    return Write(1, 1_000, cluster.ring.version, stored_key, body, 0, 0 if found is None else found[0])


@pytest.mark.parametrize("body", [b"", b"\xc0", b"\x92\x80\x91\x90", RECORD_WITHOUT_CLOCK, VALID_RECORD + b"\x00"])
@pytest.mark.parametrize("compared", [False, True])
def test_an_invalid_record_from_a_peer_does_not_replace_the_stored_one(body: bytes, compared: bool) -> None:
    """This holds even on the fast path, where the replica has exactly the record that the coordinator built on."""
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v", w=3)
    cluster.world.run(10)
    write = write_of(cluster, b"k", body)
    if compared:
        write = msgspec.structs.replace(write, previous_digest=7)
    with pytest.raises(PeerError):
        cluster.nodes[1].on_message(2, write, 0.0)
    cluster.world.run(10)
    assert cluster.values(1, b"k") == [b"v"]
    run_exchange(cluster, 2, 1)
    assert cluster.values(1, b"k", r=3) == [b"v"]
    assert isinstance(cluster.put(1, b"k", b"w", w=3), PutResult)
    assert cluster.values(2, b"k", r=3) == [b"w"]


def test_a_read_of_an_impossible_key_finds_nothing() -> None:
    cluster = SmallCluster()
    cluster.nodes[1].on_message(2, Read(7, 1_000, 1, b"\xff\xff\x01bk", True), 0.0)
    assert (1, 2, ReadReply(7, Status.ABSENT)) in cluster.sent


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
def test_a_record_with_the_highest_version_counters_can_still_be_replaced(conflicts: str) -> None:
    cluster = SmallCluster()
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"b", {"conflicts": conflicts}, reply))
    cluster.ring = cluster.nodes[1].view.ring
    for number in (1, 2, 3):
        cluster.nodes[number].on_message(number % 3 + 1, write_of(cluster, b"k", RECORD_WITH_MAX_COUNTERS), 0.0)
    cluster.world.run(10)
    assert cluster.values(1, b"k", r=3) == [b"v"]
    for number in (1, 2, 3, 1):
        assert isinstance(cluster.put(number, b"k", b"w%d" % number, w=3), PutResult)
        cluster.world.run(10)
        assert cluster.values(2, b"k", r=3) == [b"w%d" % number]


def test_a_stored_record_that_cannot_be_read_counts_as_lost() -> None:
    """An older release may have stored an invalid record."""
    cluster = SmallCluster()
    cluster.put(1, b"k", b"v", w=3)
    cluster.world.run(10)
    place = next(place for place in cluster.engines[1].data if place[1].endswith(b"\x01bk"))
    cluster.kill(1)
    cluster.engines[1].data[place] = pack(digest_of(place[1], RECORD_WITHOUT_CLOCK), 0, RECORD_WITHOUT_CLOCK)
    del cluster.engines[1].data[Space.META, HEAD_KEY]  # That release kept no journal.
    cluster.come_back(1)
    cluster.world.run(10_000)
    assert cluster.values(1, b"k", r=2) == [b"v"]
    run_exchange(cluster, 1, 2)
    assert cluster.values(1, b"k", r=3) == [b"v"]
    assert len(set(cluster.bodies(b"k"))) == 1, "it was repaired"


@pytest.mark.extended
@pytest.mark.sample(1)
@pytest.mark.parametrize("port", FUZZERS_BY_NAME)
def test_a_sample_of_fuzzed_peer_messages_does_no_harm(port: str) -> None:
    settle_garbage_collector()  # Otherwise the time of an iteration includes collecting what earlier tests have left.
    report = fuzz(port, 1_500, seed=1)
    assert report.messages > 1_000
    assert [(fault.kind, fault.examples[:1]) for fault in report.faults] == []


@pytest.mark.sample(2)
@pytest.mark.parametrize("key", [b"\x00\x01", b"\x00\x01\x01b", b"\x00\x01\x40", b"\x00\x01\x00k", KEY])
def test_an_invalid_stored_key_stops_no_background_work(key: bytes) -> None:
    cluster = SmallCluster()
    for number in range(20):
        cluster.put(1, b"k%d" % number, b"v", w=3)
    cluster.kill(1)
    cluster.engines[1].data[Space.DATA, key] = pack(digest_of(key, VALID_RECORD), 0, VALID_RECORD)
    cluster.come_back(1)
    cluster.world.run(20_000)
    node = cluster.nodes[1]
    assert all(node.storage.trees.ready(partition, 3) for partition in range(16))
    assert run_exchange(cluster, 1, 2).complete
    assert run_exchange(cluster, 2, 1).complete
    page = cluster.call(lambda reply: cluster.nodes[2].keys(KeysRequest(b"b"), reply))
    assert isinstance(page, KeysPage) and len(page.keys) in (20, 21)
    run(node.upkeep.scrub.scrub_once(), lambda _: None)
    cluster.world.run(20_000)
    assert node.upkeep.scrub.passes == 1


@pytest.mark.parametrize("request_", [KeysRequest(b"b", b"k" * 4_097), KeysRequest(b"b", cursor="A" * 5_600)])
def test_no_client_request_makes_a_node_send_a_message_that_its_peers_refuse(request_: KeysRequest) -> None:
    """Otherwise any client could make the nodes disconnect from each other."""
    cluster = SmallCluster(size=4)
    cluster.call(lambda reply: cluster.nodes[1].keys(request_, reply))
    assert not [message for _, _, message in cluster.sent if isinstance(message, Scan)]
