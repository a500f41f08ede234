"""Only those with the right credentials can read or change data, on the wire and on the disk."""

import asyncio
import json
import logging
import os
import ssl
import struct
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest
import uvloop

from quorate.adapters.transport.candidate import ask
from quorate.adapters.transport.tls import make_tls
from quorate.api.logins import FAILURE_INTERVAL_MS, FAILURES_WITHOUT_DELAY
from quorate.api.resp.server import RespServer
from quorate.base.errors import PeerError
from quorate.base.members import Member
from quorate.dynamo.quorum.messages import ForwardGet
from quorate.dynamo.requests import GetRequest
from quorate.metadata.contents import decode_ring_value
from quorate.metadata.messages import Candidacy
from quorate.net.codec import encode_messages
from quorate.net.handshake import CANDIDATE, Credentials, Handshake, HandshakeRefused, Identity, RefusalCode, Role
from quorate.server.directory.data_directory import GROUP_AND_OTHER_BITS, DataDirectory
from quorate.values.flat_writes import ForwardPut
from quorate.values.requests import PutRequest
from quorate.values.write_encoding import flatten
from tests.support.clusters.small_machine import Ports, World
from tests.support.processes.cluster import Cluster as RealCluster
from tests.support.processes.cluster import MakeCluster, run_cli
from tests.support.protocols.fake_store import FakeStore
from tests.support.protocols.peer_cluster import CLUSTER_ID
from tests.support.protocols.resp_session import Session, command
from tests.support.protocols.transport_peers import TLS, Peer, RawPeer, members_on_free_ports, running_peers

# --- A user reaches only the buckets that it has rights to.


OPERATOR_OPTIONS = ("--password", "password-of-the-operators")


@pytest.fixture
def shop_cluster(make_cluster: MakeCluster) -> RealCluster:
    return make_cluster(nodes=3, engine="memory", password=OPERATOR_OPTIONS[1])


@pytest.mark.extended
@pytest.mark.integration
def test_an_application_user_can_access_only_its_own_buckets(shop_cluster: RealCluster) -> None:
    made = shop_cluster.cli(
        "user", "set", "shop", "--read", "catalog", "--write", "carts*", "--json", *OPERATOR_OPTIONS
    )
    assert made.returncode == 0, made.stderr
    shop = ("--user", "shop", "--password", json.loads(made.stdout)["password"])
    assert shop_cluster.cli("put", "payroll", "boss", "9999", *OPERATOR_OPTIONS).returncode == 0

    def result(*arguments: str, node: int = 2) -> tuple[int, bytes]:
        done = shop_cluster.cli(*arguments, *shop, node=node)
        return done.returncode, done.stdout + done.stderr

    assert result("put", "carts", "alice", "milk")[0] == 0
    assert result("get", "carts", "alice", node=3) == (0, b"milk")
    refused = [
        result("get", "payroll", "boss"),
        result("get", "payroll", "nobody"),
        result("put", "catalog", "shoe", "1"),
        result("bucket", "set", "payroll", "w=1"),
        result("leave", "n3", "--yes"),
        result("force", "--lost", "n3", "--yes"),
        result("user", "set", "shop", "--admin"),
        result("status"),
    ]
    assert [code for code, _ in refused] == [1] * len(refused)
    assert all(b"user 'shop'" in text for _, text in refused), refused
    assert refused[0] == refused[1], "the answer does not tell whether the key exists"
    members = json.loads(shop_cluster.cli("members", "--json", *OPERATOR_OPTIONS).stdout)
    assert [member["name"] for member in members["members"]] == ["n1", "n2", "n3"]
    audit = shop_cluster.logs()
    assert "denied user=shop address=127.0.0.1" in audit and "KV.USER SET shop" in audit


@pytest.mark.extended
@pytest.mark.integration
def test_no_command_works_without_credentials(shop_cluster: RealCluster) -> None:
    for arguments in (("get", "carts", "alice"), ("user", "list")):
        done = run_cli(*arguments, "--node", shop_cluster.address(1))
        assert done.returncode == 1 and b"password" in done.stderr


# --- Guessing a password is slow, counted and logged.


PASSWORD_GUESSES = 500
GUESSING_SECONDS = 9
"""How long the test guesses. A connection that has not logged in after ten seconds is closed."""


def test_password_guesses_are_slowed_counted_and_logged(caplog: pytest.LogCaptureFixture) -> None:
    world = World()
    ports = Ports(world)
    store = FakeStore(ports)
    attacker = Session(server=RespServer(store, ports, ports, "clients-password"))
    attacker.connection.data_received(b"".join(command("AUTH", f"guess{number}") for number in range(PASSWORD_GUESSES)))
    world.run(GUESSING_SECONDS * 1_000)
    replies = b"".join(attacker.transport.written)
    assert replies.count(b"WRONGPASS") == PASSWORD_GUESSES == store.counted.count("logins_refused")
    assert replies.count(b"WRONGPASS invalid") == FAILURES_WITHOUT_DELAY, "the others were not checked"
    assert [record.getMessage() for record in caplog.records if record.name == "quorate.audit"] == [
        'login user=default address=127.0.0.1 result="wrong password"',
        'login user=default address=127.0.0.1 result="too many wrong passwords on this connection"',
    ]


def test_reconnecting_for_each_password_guess_does_not_speed_up_guessing() -> None:
    world = World()
    ports = Ports(world)
    store = FakeStore(ports)
    server = RespServer(store, ports, ports, "clients-password")
    attackers = [Session(server=server) for _ in range(PASSWORD_GUESSES)]
    for number, attacker in enumerate(attackers):
        attacker.connection.data_received(command("AUTH", f"guess{number}"))
    world.run(GUESSING_SECONDS * 1_000)
    judged = b"".join(b"".join(attacker.transport.written) for attacker in attackers).count(b"WRONGPASS")
    assert (
        FAILURES_WITHOUT_DELAY < judged <= FAILURES_WITHOUT_DELAY + GUESSING_SECONDS * 1_000 / FAILURE_INTERVAL_MS + 1
    )


# --- A relay between two nodes can neither read nor add messages.


SECRET_VALUE = b"4111-1111-1111-1111"
CHUNK_BYTES = 65_536


@asynccontextmanager
async def relay_connections(
    place: Member, to: Member, encrypted: bool, seen: Callable[[bytes], None]
) -> AsyncIterator[None]:
    """Relay connections from `place` to `to`. With `encrypted`, use the relay's own TLS on both sides."""
    own = make_tls()
    tasks: list[asyncio.Task[None]] = []

    async def pump(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while chunk := await reader.read(CHUNK_BYTES):
                seen(chunk)
                writer.write(chunk)
        except OSError:
            pass  # A node has closed the connection.
        finally:
            writer.close()

    async def on_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        onward = await asyncio.open_connection(*address(to), ssl=own.client if encrypted else None)
        tasks.extend([asyncio.create_task(pump(reader, onward[1])), asyncio.create_task(pump(onward[0], writer))])

    def address(member: Member) -> tuple[str, int]:
        host, _, port = member.peer_address.rpartition(":")
        return host, int(port)

    async with await asyncio.start_server(on_connection, *address(place), ssl=own.server if encrypted else None):
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


def test_a_relay_between_nodes_cannot_read_their_traffic() -> None:
    async def main() -> None:
        first, second, place = members_on_free_ports(3)
        reached = [msgspec.structs.replace(first, peer_address=place.peer_address), second]
        low, high = Peer(1, [first, second]), Peer(2, [first, second], knows=reached)
        passed: list[bytes] = []
        async with relay_connections(place, first, encrypted=False, seen=passed.append), running_peers(low, high):
            await high.until_connected(1)
            await low.until_connected(2)
            message = ForwardPut(1, 2_000, 1, flatten(PutRequest(b"cards", b"alice", SECRET_VALUE)))
            assert high.transport.send(1, message)
            await low.until(lambda: low.handler.messages == [(2, message)])
        assert sum(map(len, passed)) > len(SECRET_VALUE)
        assert SECRET_VALUE not in b"".join(passed) and CLUSTER_ID.encode() not in b"".join(passed)

    uvloop.run(main())


def test_nodes_refuse_a_man_in_the_middle_that_poses_as_each_of_them() -> None:
    async def main() -> None:
        first, second, place = members_on_free_ports(3)
        reached = [msgspec.structs.replace(first, peer_address=place.peer_address), second]
        low, high = Peer(1, [first, second]), Peer(2, [first, second], knows=reached)
        read: list[bytes] = []
        async with relay_connections(place, first, encrypted=True, seen=read.append), running_peers(low, high) as log:
            assert "wrong secret" in await log.until("no handshake with n2")
            assert low.handler.events == high.handler.events == []
            assert CLUSTER_ID.encode() in b"".join(read), "it has read the hellos, and nothing after them"
            assert not high.transport.send(1, ForwardGet(1, 2_000, 1, GetRequest(b"cards", b"alice")))

    uvloop.run(main())


# --- The cluster's secret only lets a node ask to join.


def run_on_uvloop(main: Coroutine[Any, Any, None]) -> None:
    uvloop.run(main)


def make_candidacy(cluster: RealCluster, id: str, name: str = "n9", key: str = "") -> Candidacy:
    address = cluster.members[2].peer_address
    return Candidacy(id, name, "host", "", 1, address, address, address, "1", "rocksdb", [], key)


async def dial_first_node(cluster: RealCluster, identity: Identity) -> RawPeer:
    """Connect to n1 with only the credentials in a node's configuration."""
    first = cluster.members[0]
    secret = bytes.fromhex(cluster.plan.cluster.secret)
    raw = await RawPeer.dial(first.peer_address, 2)
    expected = None if identity.number == CANDIDATE else 1
    guessed = Credentials((secret,), (secret,))
    raw.handshake = Handshake(Role.DIALER, identity, guessed, {1: first}, os.urandom(32), expected)
    return raw


@pytest.mark.extended
@pytest.mark.integration
def test_the_cluster_secret_alone_does_not_make_a_node_a_member(shared_cluster: RealCluster) -> None:
    async def main() -> None:
        third = shared_cluster.members[2]
        cluster_id = shared_cluster.plan.cluster.cluster_id
        for identity in (
            Identity(cluster_id, 999, "9" * 32, "nobody"),
            Identity(cluster_id, third.number, third.id, third.name),
        ):
            raw = await dial_first_node(shared_cluster, identity)
            with pytest.raises(HandshakeRefused) as refused:
                await raw.shake_hands()
            assert refused.value.code == RefusalCode.WRONG_SECRET and not refused.value.proven
            raw.writer.close()

    run_on_uvloop(main())


@pytest.mark.extended
@pytest.mark.integration
def test_the_cluster_secret_only_lets_a_node_ask_to_join(shared_cluster: RealCluster) -> None:
    async def main() -> None:
        raw = await dial_first_node(shared_cluster, Identity("", CANDIDATE, "9" * 32, "nobody"))
        await raw.shake_hands()
        assert raw.handshake.done
        raw.write(encode_messages([ForwardGet(1, 2_000, 1, GetRequest(b"cards", b"alice"))]))
        await raw.until_closed()
        raw.writer.close()

    run_on_uvloop(main())


@pytest.mark.extended
@pytest.mark.integration
def test_the_cluster_secret_does_not_reveal_the_membership_key(shared_cluster: RealCluster) -> None:
    """A member's id is not enough either, because it appears in logs and documents."""

    async def main() -> None:
        address = shared_cluster.members[0].peer_address
        secret = bytes.fromhex(shared_cluster.plan.cluster.secret)
        for id, key in (("9" * 32, ""), (shared_cluster.members[1].id, ""), (shared_cluster.members[1].id, "5" * 64)):
            answer = await ask(address, make_candidacy(shared_cluster, id, key=key), secret, "", TLS)
            assert not isinstance(answer.reply, Candidacy)
            metadata = decode_ring_value(answer.reply.ring)
            assert len(metadata.ring.members) == 3 and metadata.secrets == []

    run_on_uvloop(main())


@pytest.mark.extended
@pytest.mark.integration
def test_a_node_without_the_secret_cannot_ask_to_join(shared_cluster: RealCluster) -> None:
    async def main() -> None:
        address = shared_cluster.members[0].peer_address
        with pytest.raises(PeerError, match="wrong secret"):
            await ask(address, make_candidacy(shared_cluster, "9" * 32), b"a guess of the secret", "", TLS)

    run_on_uvloop(main())


# --- Other users of the machine cannot read the data directory.


VALUE = "4111-1111-1111-1111"


def non_private_files(folder: Path) -> list[str]:
    found = [folder, *folder.rglob("*")]
    return [f"{path} {path.stat().st_mode:o}" for path in found if path.stat().st_mode & GROUP_AND_OTHER_BITS]


@pytest.mark.extended
@pytest.mark.integration
def test_only_the_owner_of_a_data_directory_can_read_its_files(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(nodes=1, password="sesame")
    assert cluster.cli("put", "cards", "alice", VALUE, "--password", "sesame").returncode == 0
    backups = tmp_path / "backups"
    assert cluster.cli("backup", str(backups), "--password", "sesame").returncode == 0
    data = cluster.plan.data_path(cluster.members[0])
    assert any(VALUE.encode() in path.read_bytes() for path in data.rglob("*") if path.is_file()), (
        "the value is on the disk"
    )
    assert non_private_files(data) == non_private_files(backups) == []


def test_a_data_directory_that_others_can_read_is_made_private_and_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    data = tmp_path / "n1"
    table = data / "store" / "rocksdb" / "000012.sst"
    table.parent.mkdir(parents=True)
    for path in (table, data / "identity.json", data / "lock"):
        path.touch(mode=0o644)
    link = data / "store" / "link"
    link.symlink_to(tmp_path)
    parent_mode = tmp_path.stat().st_mode
    with caplog.at_level(logging.WARNING):
        DataDirectory.open(data).close()
    link.unlink()
    assert non_private_files(data) == []
    assert tmp_path.stat().st_mode == parent_mode, "links are not followed"
    assert f"other users of this machine could read {data}" in caplog.text
    caplog.clear()
    DataDirectory.open(data).close()
    assert caplog.text == ""


# --- A web page cannot run commands through the session ticket in a browser's TLS hello ("When TLS hacks you", Black
# Hat 2020).


TICKET_WITH_COMMANDS = b"\r\nSET carts:alice pwned\r\nDEL sessions:admin\r\n"
_SESSION_TICKET = 35


def client_hello(ticket: bytes) -> bytes:
    """Return OpenSSL's own hello, with `ticket` as the content of its session ticket extension."""
    context = ssl.create_default_context()
    outgoing = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="rebound.example").do_handshake()
    body = outgoing.read()[9:]
    at = 34
    at += 1 + body[at]
    at += 2 + int.from_bytes(body[at : at + 2], "big")
    at += 1 + body[at]
    extensions, found, new = body[at + 2 :], 0, b""
    while found < len(extensions):
        kind, size = struct.unpack_from(">HH", extensions, found)
        content = ticket if kind == _SESSION_TICKET else extensions[found + 4 : found + 4 + size]
        new += struct.pack(">HH", kind, len(content)) + content
        found += 4 + size
    hello = body[:at] + struct.pack(">H", len(new)) + new
    return b"\x16\x03\x01" + struct.pack(">HB", len(hello) + 4, 1) + len(hello).to_bytes(3, "big") + hello


@pytest.mark.parametrize("step", [1 << 16, 1])
def test_a_tls_hello_on_a_plain_port_runs_no_command(step: int) -> None:
    session = Session()
    hello = client_hello(TICKET_WITH_COMMANDS)
    assert TICKET_WITH_COMMANDS in hello
    for at in range(0, len(hello), step):
        if not session.transport.closed:
            session.receive(hello[at : at + step])
    assert "Protocol error" in str(session.replies()[0])
    assert session.transport.closed
    assert session.store.requests == []


@pytest.mark.every_case
@pytest.mark.parametrize("data", [b"\0\nSET k v\n", b"PING\x01\nSET k v\n", b"x\x7fy\r\nSET k v\r\n"])
def test_binary_data_is_not_run_as_commands(data: bytes) -> None:
    session = Session()
    session.receive(data)
    assert "must not contain control characters" in str(session.replies()[0])
    assert session.transport.closed
    assert session.store.requests == []
