"""Any bytes from a client, a peer or a file are read, or refused with a typed error."""

import contextlib
import io
import socket
import struct
import tracemalloc
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable, Iterator
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from xxhash import xxh32_digest

from quorate.api.resp.parser import RequestParser
from quorate.base import limits
from quorate.base.errors import CallerError, DamagedRecord, PeerError, StartupError
from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.base.limits import KIB, MIB
from quorate.base.ports import Space
from quorate.cli.import_export.rows import CsvRows, JsonRows, Rejected, Row, Rows
from quorate.dynamo.quorum.messages import HintedWrite, Read, Write
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import BucketTable
from quorate.dynamo.ring.transition import staged
from quorate.dynamo.store.hint import Hint, hint_key, pack_hint, unpack_hint
from quorate.dynamo.versions.actor import EPOCH_ADOPTED_MAX, EPOCH_MASK
from quorate.dynamo.versions.record import Context, Record, Sibling, decode_record, encode_record
from quorate.metadata.contents import ClusterMetadata, decode_ring_value, encode_metadata
from quorate.metadata.paxos.protocol import RingValue, why_ring_is_invalid
from quorate.metadata.placement.create import create_ring
from quorate.net.address import split_address
from quorate.net.codec import encode_messages
from quorate.net.framing import FrameReader, frame_header
from quorate.net.handshake import Handshake, Role
from quorate.node.admin.peers.incarnations import Greeting, encode_greeting
from quorate.node.messages import CODEC
from quorate.node.queries.listing.listing import decode_cursor
from quorate.server.addresses import parse_address
from quorate.server.cluster.cluster_file import found_cluster, read_cluster_file, write_cluster_file
from quorate.server.configuration import NodeConfiguration
from quorate.storage.documents import add_checksum, strip_checksum
from quorate.storage.envelope import digest_of, pack, unpack
from quorate.values.versions.context_tokens import decode_context, encode_context
from tests.property.peer_endpoint import Endpoint, dialing_peer, frame, mutations
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.processes.cluster import MakeCluster
from tests.support.protocols.peer_cluster import credentials, make_identity, make_member
from tests.support.protocols.resp_session import Session, command

pytestmark = pytest.mark.cheap_cases

# --- A parser takes memory in proportion to what has arrived, and not to what was announced. Compare scylladb PR4620,
# CVE-2021-32675.


MEMBERS = {number: make_member(number) for number in (1, 2)}
KEY = b"key"
RECORD = Record({7: 2, 9: 1}, [Sibling(7, 2, 5 << 16, b"value", "text/plain"), Sibling(9, 1, 6 << 16, b"other")])
NESTING_DEPTH = 60_000


class Parser(NamedTuple):
    parse: Callable[[bytes], Any]
    refuses: tuple[type[Exception], ...]
    """The only exceptions that the parser may raise."""
    valid: bytes
    seal: Callable[[bytes], bytes] = lambda body: body
    """Adds a valid checksum to bytes, as any sender could."""
    plain: Callable[[bytes], bytes] = lambda stored: stored
    """The inverse of `seal`: removes the checksum from valid bytes."""


def read_handshake(body: bytes) -> None:
    Handshake(Role.ACCEPTOR, make_identity(1), credentials(), MEMBERS, b"m" * 32).receive(body)


def read_frames(data: bytes) -> None:
    for _, body in FrameReader(limits.FRAME_BYTES_MAX).frames(data):
        CODEC.decode(body)


def read_requests(data: bytes) -> None:
    parser = RequestParser()
    parser.feed(data)
    while parser.next() is not None:
        pass


def read_ring(body: bytes) -> None:
    value = RingValue(RING.cluster_id, RING.forced, RING.version, RING.voters, body)
    assert not why_ring_is_invalid(value)
    decode_ring_value(value)


def seal_context(payload: bytes) -> bytes:
    return urlsafe_b64encode(payload + xxh32_digest(payload)).rstrip(b"=")


def unseal_context(token: bytes) -> bytes:
    return urlsafe_b64decode(token + b"=" * (-len(token) % 4))[:-4]


def seal_record(body: bytes) -> bytes:
    return pack(digest_of(KEY, body), 7, body)


def read_rows(make: Callable[[Any, str], Rows]) -> Callable[[bytes], list[Row | Rejected]]:
    return lambda data: list(make(io.BytesIO(data), "id"))


RING = encode_metadata(
    ClusterMetadata(staged(create_ring("c" * 32, list(MEMBERS.values()), 8, 2)), BucketTable(2)).at_level(
        FEATURE_LEVEL_MAX
    ),
    forced=0,
)
PARSERS = {
    "handshake": Parser(read_handshake, (PeerError,), dialing_peer().start() or b""),
    "frames": Parser(
        read_frames, (PeerError,), frame(encode_messages([Write(1, 1000, 1, KEY, b"v", 0), Read(3, 9, 1, KEY, True)]))
    ),
    "messages": Parser(CODEC.decode, (PeerError,), encode_messages([Write(1, 1000, 1, KEY, b"v", 0)])),
    "ring": Parser(read_ring, (PeerError,), RING.body),
    "record": Parser(decode_record, (msgspec.DecodeError,), encode_record(RECORD)),
    "envelope": Parser(lambda stored: unpack(KEY, stored), (DamagedRecord,), seal_record(encode_record(RECORD))),
    "hint": Parser(
        lambda stored: unpack_hint(KEY, stored), (DamagedRecord,), pack_hint(KEY, Hint(0, 7, encode_record(RECORD)))
    ),
    "document": Parser(strip_checksum, (), add_checksum(b"anything")),
    "requests": Parser(read_requests, (CallerError,), command("KV.PUT", "b:k", "value", "W", 2) * 2),
    "context": Parser(
        decode_context,
        (CallerError,),
        encode_context(Context({7: 2, 9: 1}, 5 << 16)).encode(),
        seal_context,
        unseal_context,
    ),
    "cursor": Parser(lambda text: decode_cursor(text.decode("latin-1"), 64), (CallerError,), b"AAFrZXk"),
    "address": Parser(lambda text: split_address(text.decode("latin-1")), (CallerError,), b"[::1]:7401"),
    "listener": Parser(lambda text: parse_address(text.decode("latin-1")), (StartupError,), b"127.0.0.1:7401"),
    "json rows": Parser(read_rows(JsonRows), (), b'{"id": "a", "n": [1, {"b": null}]}\n{"id": 7}\n'),
    "csv rows": Parser(
        read_rows(partial(CsvRows, Path("rows.csv"))), (CallerError,), b'id,name\na,"one\ntwo"\nb,three\n'
    ),
}


NESTING_OPENERS = {
    "list": b"\x91",
    "map": b"\x81\x01",
    "[": b"[",
    "{": b'{"a":',
    "{[": b'{"id":[',
    "*": b"*1\r\n",
    "9": b"9",
}


def feed_parser(name: str, data: bytes) -> None:
    """Give `data` to the parser, and ignore only the errors that it is allowed to raise."""
    parser = PARSERS[name]
    with contextlib.suppress(*parser.refuses):
        parser.parse(data)


@pytest.mark.every_case
@pytest.mark.parametrize("name", PARSERS)
def test_each_parser_accepts_valid_input(name: str) -> None:
    parser = PARSERS[name]
    parser.parse(parser.valid)
    assert parser.seal(parser.plain(parser.valid)) == parser.valid


@pytest.mark.slow
@pytest.mark.parametrize("name", list(PARSERS))
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(data=st.data())
def test_arbitrary_bytes_are_parsed_or_refused_with_a_typed_error(name: str, data: st.DataObject) -> None:
    parser = PARSERS[name]
    feed_parser(name, data.draw(st.binary(max_size=300) | mutations(parser.valid)))
    feed_parser(name, parser.seal(data.draw(st.binary(max_size=300) | mutations(parser.plain(parser.valid)))))


DECLARED_LENGTHS = (
    [struct.pack(">I", size) + bytes(8) for size in (limits.FRAME_BYTES_MAX, 2**31, 2**32 - 1)]
    + [
        prefix + head
        for prefix in (b"", b"\x91", b"\x92\x01", b"\x98\x01\x01\x01\x01", b"\x93\x01", b"\x94\x01\x00\x00")
        for head in (b"\xdd\x7f\xff\xff\xff", b"\xdf\x7f\xff\xff\xff", b"\xc6\x7f\xff\xff\xff", b"\xdb\x7f\xff\xff\xff")
    ]
    + [b"*65000\r\n$3\r\nabc", b"*1\r\n$67000000\r\nabc", b"*2147483647\r\n", b"$2147483647\r\n", b'{"id": "a']
)


@pytest.mark.every_case
@pytest.mark.parametrize("name", list(PARSERS))
def test_a_declared_length_allocates_nothing_before_its_data_arrives(name: str) -> None:
    parser = PARSERS[name]
    whole = parser.plain(parser.valid)
    claims = [claim + bytes(100) for claim in DECLARED_LENGTHS]
    claims += [whole[:at] + b"\xdd\x7f\xff\xff\xff" + whole[at:] for at in range(0, len(whole), 1 + len(whole) // 40)]
    feed_parser(name, parser.valid)  # Warm up first, so that permanent allocations are not counted.
    for claim in claims:
        tracemalloc.start()
        try:
            feed_parser(name, claim)
            feed_parser(name, parser.seal(claim))
            peak_bytes = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert peak_bytes < 128 * KIB, claim[:20]


@pytest.mark.parametrize(("name", "opening"), [(name, opening) for name in PARSERS for opening in NESTING_OPENERS])
def test_parsers_refuse_deeply_nested_input_without_crashing(name: str, opening: str) -> None:
    parser = PARSERS[name]
    body = parser.plain(parser.valid)
    deep = NESTING_OPENERS[opening] * NESTING_DEPTH
    for data in (deep, body[:1] + deep, body + deep, _with_unknown_field(body) + deep):
        feed_parser(name, data)
        feed_parser(name, parser.seal(data))
        feed_parser(name, parser.seal(data[: limits.CONTEXT_TOKEN_BYTES_MAX // 2]))


def _with_unknown_field(body: bytes) -> bytes:
    """If `body` is a MessagePack array, raise its declared length by one, as if it had an unknown field."""
    at = 1 if body[:1] == b"\x01" else 0  # A context begins with a version byte.
    return body[:at] + bytes([body[at] + 1]) + body[at + 1 :] if 0x90 <= body[at] < 0x9F else body


@pytest.mark.every_case
@pytest.mark.parametrize("digits", [20, 4_000, 100_000])
def test_parsers_refuse_very_long_numbers_without_crashing(digits: int) -> None:
    number = "9" * digits
    session = Session()
    for arguments in (
        ["KV.PUT", "k", "v", "W", number],
        ["KV.PUT", "k", "v", "TTL", number],
        ["KV.GET", "k", "TIMEOUT", number],
        ["SET", "k", "v", "EX", number],
        ["EXPIRE", "k", number],
        ["SCAN", number],
        ["HELLO", number],
    ):
        assert session.error(*arguments)
    assert session.call("PING") == b"PONG"


# --- Cluster files.


@pytest.mark.extended
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(data=st.data())
def test_a_cluster_file_is_parsed_or_refused_with_its_path(tmp_path: Path, data: st.DataObject) -> None:
    path = tmp_path / "cluster.json"
    cluster = found_cluster(
        "c" * 32, list(MEMBERS.values()), NodeConfiguration(partitions=8, engine="rocksdb", secret="5" * 64)
    )
    write_cluster_file(path, cluster)
    path.write_bytes(data.draw(st.binary(max_size=300) | mutations(path.read_bytes())))
    try:
        found = read_cluster_file(path)
    except StartupError as error:
        assert str(path) in str(error) and "restore it from a copy" in str(error)
    else:
        assert found == cluster


@pytest.mark.every_case
@pytest.mark.parametrize("opening", [b"[", b'{"a":', b'{"format":1,"ring":['])
def test_an_endlessly_nested_cluster_file_is_refused(tmp_path: Path, opening: bytes) -> None:
    path = tmp_path / "cluster.json"
    path.write_bytes(opening * 100_000)
    with pytest.raises(StartupError, match="is damaged"):
        read_cluster_file(path)


@pytest.mark.every_case
@pytest.mark.parametrize("rest", [b"\x91" * 5_000, b"\x81\x01" * 5_000, b"\xc1", b""])
def test_a_cluster_file_with_an_undecodable_ring_is_refused(rest: bytes) -> None:
    cluster = found_cluster(
        "c" * 32, list(MEMBERS.values()), NodeConfiguration(partitions=8, engine="rocksdb", secret="5" * 64)
    )
    ring = msgspec.msgpack.encode(RING)
    assert msgspec.structs.replace(cluster, decided=ring.hex()).founding() == RING
    with pytest.raises(StartupError, match="the cluster file's ring cannot be used"):
        msgspec.structs.replace(cluster, decided=(_with_unknown_field(ring) + rest).hex()).founding()


# --- Connections that have not authenticated get little memory and little time.


def test_unauthenticated_clients_get_a_16_kib_buffer_and_a_time_limit() -> None:
    sessions: list[Session] = [Session(password="secret") for _ in range(50)]
    claim = b"*2\r\n$4\r\nAUTH\r\n$16000\r\n"
    tracemalloc.start()
    try:
        for session in sessions:
            session.receive(claim)
            for _ in range(15):
                session.receive(b"x" * 1_000)
        kept_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert not any(session.transport.closed for session in sessions)
    assert kept_bytes < len(sessions) * 2 * limits.UNAUTHENTICATED_BYTES_MAX, "a buffer that grows has some room"
    for session in sessions:
        for _ in range(limits.AUTHENTICATION_TIMEOUT_MS // 1000):
            session.receive(b"x")
            session.pass_time(1_000)
        session.pass_time(limits.CLIENT_SWEEP_INTERVAL_MS + 1)
        assert session.transport.aborted, "a slow loris is closed, although it goes on sending"


def test_an_authenticated_client_is_disconnected_if_its_command_stalls() -> None:
    session = Session(password="secret")
    session.call("AUTH", "secret")
    session.receive(b"*2\r\n$3\r\nSET\r\n$60000000\r\n")
    for _ in range(limits.COMMAND_TIMEOUT_MS // 1000 + 2):
        if not session.transport.closed:
            session.receive(b"x")
            session.pass_time(1_000)
    assert session.transport.aborted


def test_unauthenticated_peers_get_a_16_kib_buffer_and_a_time_limit() -> None:
    endpoints = [Endpoint() for _ in range(50)]
    tracemalloc.start()
    try:
        for endpoint in endpoints:
            endpoint.receive(frame_header(limits.HANDSHAKE_FRAME_BYTES_MAX - 8, 5.0))
            for _ in range(limits.HANDSHAKE_FRAME_BYTES_MAX // 1000 - 1):
                endpoint.receive(b"x" * 1_000)
        kept_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert kept_bytes < len(endpoints) * limits.UNAUTHENTICATED_BYTES_MAX
    assert [endpoint.connection.ended for endpoint in endpoints] == [False] * len(endpoints)
    for endpoint in endpoints:
        for _ in range(limits.HANDSHAKE_TIMEOUT_MS // 1000):
            endpoint.receive(b"x")
            endpoint.time.advance(1_000)
        assert endpoint.connection.ended
        endpoint.check()


@contextlib.contextmanager
def unauthenticated_connections(address: str, count: int, says: bytes) -> Iterator[list[socket.socket]]:
    """Open this many connections, send these bytes on each, and close them at the end."""
    host, port = address.rsplit(":", 1)
    with contextlib.ExitStack() as stack:
        made = [stack.enter_context(socket.create_connection((host, int(port)), timeout=30)) for _ in range(count)]
        for each in made:
            with contextlib.suppress(ConnectionError):
                each.sendall(says)
        yield made


@pytest.mark.slow
@pytest.mark.integration
def test_a_real_node_allocates_nothing_for_lengths_that_unauthenticated_clients_declare(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(nodes=1, password="open sesame")
    node, member = cluster.node(1), cluster.members[0]
    announced = {
        member.client_address: [
            b"*2\r\n$4\r\nAUTH\r\n$16000\r\n" + b"x" * 12_000,
            b"*2\r\n$4\r\nAUTH\r\n$2000000000\r\n",
        ],
        member.peer_address: [struct.pack(">I", 4_000) + b"x" * 3_000, struct.pack(">I", 2**32 - 1) + b"x" * 3_000],
    }
    before_bytes = node.memory_bytes()
    with contextlib.ExitStack() as stack:
        for address, sayings in announced.items():
            for says in sayings:
                stack.enter_context(unauthenticated_connections(address, 100, says))
        done = cluster.cli("put", "b", "k", "v", "--password", "open sesame")
        assert done.returncode == 0, done.stderr.decode()
        taken_bytes = node.memory_bytes() - before_bytes
    assert taken_bytes < 400 * 2 * limits.UNAUTHENTICATED_BYTES_MAX + 8 * MIB
    assert "bug" not in node.log() and "Traceback" not in node.log()


@pytest.mark.slow
@pytest.mark.integration
def test_a_real_node_closes_connections_that_send_no_valid_request_in_time(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(nodes=1, password="open sesame")
    member = cluster.members[0]
    with (
        unauthenticated_connections(member.client_address, 3, b"*2\r\n$4\r\nAU") as clients,
        unauthenticated_connections(member.peer_address, 3, b"\x00\x00") as peers,
    ):
        for each in (*clients, *peers):
            with contextlib.suppress(ConnectionError):
                while each.recv(4096):  # The client's time limit is longer than the node's.
                    pass


# --- A malformed hint is refused. One that is already stored holds up no other.


VALID_RECORD = encode_record(Record({7: 1}, [Sibling(7, 1, 5 << 16, b"v")]))
MALFORMED_RECORD = b"\x92\x80\x90\xff"
BAD_KEYS = [b"", b"\x00", b"\x00\x01", b"\x00\x01\x01", b"\xff\xff\x01bk", b"\x00\x01\x00k"]


def test_a_node_refuses_a_hint_with_a_malformed_key_or_record() -> None:
    cluster = SmallCluster(size=4)
    node = cluster.nodes[1]
    for key, body in product(BAD_KEYS, [VALID_RECORD, MALFORMED_RECORD, b""]):
        with pytest.raises(PeerError):
            node.on_message(3, HintedWrite(1, 1_000, node.view.version, 2, key, body, 0), 0.0)
    cluster.world.run(10)
    assert cluster.hints() == {}


@pytest.mark.parametrize("key", BAD_KEYS)
def test_a_stored_hint_without_a_key_does_not_block_other_hints(key: bytes) -> None:
    cluster = SmallCluster(size=4)
    cluster.kill(2)
    for number in range(30):
        assert isinstance(cluster.put(1, b"k%d" % number, b"v"), PutResult)
    holders = [holder for holder, write_replicas in cluster.hints().items() if 2 in write_replicas]
    assert holders, "somebody keeps hints for node 2"
    for holder in holders:
        for body in (VALID_RECORD, MALFORMED_RECORD):
            stored_key = hint_key(2, key + bytes(body is VALID_RECORD))
            cluster.engines[holder].data[Space.HINTS, stored_key] = pack_hint(stored_key, Hint(0, 0, body))
        cluster.kill(holder)
        cluster.come_back(holder)
    cluster.come_back(2)
    cluster.world.run(20_000)
    assert cluster.hints() == {}
    assert all(cluster.values(2, b"k%d" % number, r=3) == [b"v"] for number in range(30))


# --- A peer cannot use up the epochs of a node.


def cluster_with_claimed_epoch(epoch: int) -> SmallCluster:
    """Return a cluster in which node 2 claims to have met incarnation `epoch` of node 1. No other peer can contradict
    that, so node 1 concludes that it runs from an old copy of its disk."""
    cluster = SmallCluster(size=2)
    node = cluster.nodes[1]
    node.on_greeting(2, cluster.nodes[2].incarnation, encode_greeting(Greeting(1_000, {}, [epoch])))
    cluster.world.run(15_000)
    return cluster


@pytest.mark.parametrize("epoch", [EPOCH_MASK, EPOCH_ADOPTED_MAX + 1, EPOCH_ADOPTED_MAX])
def test_a_node_survives_receiving_the_highest_possible_epoch(epoch: int) -> None:
    cluster = cluster_with_claimed_epoch(epoch)
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
    for _ in range(3):
        cluster.kill(1)
        cluster.come_back(1)
        cluster.world.run(15_000)
        assert isinstance(cluster.put(1, b"k", b"w"), PutResult)
    cluster.kill(1)
    cluster.wipe(1)
    cluster.come_back(1)
    cluster.world.run(60_000)
    assert isinstance(cluster.put(1, b"k", b"x"), PutResult)
    assert cluster.values(2, b"k", r=2) == [b"x"]


@pytest.mark.every_case
@pytest.mark.parametrize("epoch", [EPOCH_MASK + 1, 2**63])
def test_a_node_disconnects_a_peer_that_sends_an_invalid_epoch(epoch: int) -> None:
    cluster = SmallCluster()
    greeting = encode_greeting(Greeting(1_000, {}, [epoch]))
    with pytest.raises(PeerError):
        cluster.nodes[1].on_greeting(2, cluster.nodes[2].incarnation, greeting)
    with pytest.raises(PeerError):
        cluster.nodes[1].on_greeting(2, epoch, encode_greeting(Greeting(1_000, {})))
    assert isinstance(cluster.put(1, b"k", b"v"), PutResult)
