"""A node that waits to join: which members it contacts, how it becomes a member, and when it gives up."""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from quorate.adapters.transport.candidate import Answer
from quorate.adapters.transport.candidate_proof import public_key
from quorate.base.errors import StartupError
from quorate.base.feature_level import FEATURE_LEVEL_MAX
from quorate.base.members import Member
from quorate.dynamo.ring.buckets import BucketTable
from quorate.dynamo.ring.transition import StagedRing
from quorate.metadata.contents import ClusterMetadata, encode_metadata
from quorate.metadata.messages import Candidacy, CandidacyReply
from quorate.metadata.paxos.protocol import RingValue
from quorate.metadata.secrets import ClusterSecret
from quorate.metadata.users import User
from quorate.server.cluster.cluster_file import (
    found_cluster,
    joined_cluster,
    read_cluster_file,
    write_cluster_file,
)
from quorate.server.cluster.identity import NewMembership, StartupIdentity, determine_identity, write_identity
from quorate.server.cluster.joining import JoinApplication, JoinWaiter, check_membership, prepare_application
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import Candidate, DataDirectory, Identity
from tests.support.processes.free_ports import free_ports
from tests.support.protocols.peer_cluster import CLUSTER_ID, SECRET, credentials, make_identity, make_member
from tests.support.protocols.transport_peers import (
    TLS,
    WAIT_SECONDS,
    LogLines,
    Peer,
    members_on_free_ports,
    running_peers,
)

pytestmark = pytest.mark.integration
CLUSTER_SECRET = ClusterSecret(SECRET.decode(), "5e" * 32)


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.server.cluster.joining.CANDIDACY_INTERVAL_MS", 20)


def ring_of(*present: Member, version: int = 1, users: dict[str, User] | None = None) -> RingValue:
    ring = StagedRing(CLUSTER_ID, version, list(present), [present[0].number] * 4, last_number=present[-1].number)
    return encode_metadata(
        ClusterMetadata(ring, BucketTable(), secrets=[CLUSTER_SECRET], users=users or {}).at_level(FEATURE_LEVEL_MAX),
        forced=0,
    )


def make_configuration(member: Member, **changes: Any) -> NodeConfiguration:
    client, http, peer = (f"127.0.0.1:{port}" for port in free_ports(3))
    settings: dict[str, Any] = {"name": "n9", "join": [member.peer_address], "secret": SECRET.decode()}
    settings |= {"client_listen": client, "http_listen": http, "peer_listen": peer, "engine": "memory"}
    return NodeConfiguration(**{**settings, **changes})


class JoiningNode:
    """Runs one node that waits to join, in its own directory, and records its events."""

    def __init__(self, path: Path, settings: NodeConfiguration) -> None:
        self.settings = settings
        self.directory = DataDirectory.open(path)
        self.application: JoinApplication = prepare_application(settings, self.directory)
        self.events: list[tuple[str, dict[str, Any]]] = []
        self.event_emitted = asyncio.Event()
        self.stopping = asyncio.Event()
        self.waiting = JoinWaiter(self.application, self._emit)
        self.task = asyncio.create_task(self.waiting.run(self.stopping))

    @property
    def member(self) -> Member:
        """Return the candidate as member number 9 of a ring."""
        of = self.application.candidacy
        return msgspec.structs.replace(make_member(9, of.peer_address), id=of.id, name=of.name)

    async def result(self) -> NewMembership | None:
        async with asyncio.timeout(WAIT_SECONDS):
            return await self.task

    async def until_waiting(self) -> None:
        async with asyncio.timeout(WAIT_SECONDS):
            await self.event_emitted.wait()

    def _emit(self, event: str, **fields: Any) -> None:
        self.events.append((event, fields))
        self.event_emitted.set()


def test_a_joining_node_asks_all_members_until_a_ring_includes_it(run: Callable[[Any], None], tmp_path: Path) -> None:
    async def main() -> None:
        both = members_on_free_ports()
        first, second = Peer(1, both), Peer(2, both)
        for peer in (first, second):
            peer.handler.answer = CandidacyReply(ring_of(*both), "", 77)
        async with running_peers(first, second):
            wait = JoiningNode(tmp_path / "n9", make_configuration(both[0]))
            await wait.until_waiting()
            assert wait.events == [
                ("waiting", {"node_id": wait.application.candidacy.id, "cluster_id": CLUSTER_ID, "member": ""}),
            ]
            await second.until(lambda: second.handler.candidacies != [])
            sent = wait.application.candidacy
            received = second.handler.candidacies[0]
            assert received == msgspec.structs.replace(sent, key=public_key(sent.key), settings=received.settings)
            assert "password" in received.settings
            assert not wait.task.done()
            joined = ring_of(*both, wait.member, version=2)
            second.handler.answer = CandidacyReply(joined, "", 77)
            result = await wait.result()
            assert result is not None
            identity, cluster, _ = result
            assert (identity.number, identity.node_id, identity.cluster_id) == (9, wait.member.id, CLUSTER_ID)
            assert (cluster.founding(), cluster.grace_s, cluster.secret) == (joined, 77, SECRET.decode())
            assert len(wait.events) == 1
            wait.directory.close()

    run(main())


@pytest.mark.parametrize("down", [[], [2], [2, 3]])
def test_a_joining_node_logs_the_command_that_admits_it_to_the_cluster(
    run: Callable[[Any], None], tmp_path: Path, caplog: pytest.LogCaptureFixture, down: list[int]
) -> None:
    caplog.set_level("INFO", "quorate.server")

    async def main() -> None:
        all_three = members_on_free_ports(3)
        peers = [Peer(number, all_three) for number in (1, 2, 3) if number not in down]
        for peer in peers:
            peer.handler.answer = CandidacyReply(ring_of(*all_three), "", 77)
        async with running_peers(*peers):
            wait = JoiningNode(tmp_path / "n9", make_configuration(all_three[0]))
            await wait.until_waiting()
            wait.stopping.set()
            await wait.result()
            wait.directory.close()

    run(main())
    assert "`quorate join n9 --node " in caplog.text
    assert ("`quorate replace n2 --by n9 --stopped --node " in caplog.text) == (down == [2])


def test_an_accepted_node_stores_its_new_identity_and_reads_it_back(tmp_path: Path) -> None:
    """A ring's bytes are stored unchanged, because rings are identified by their digests."""
    directory = DataDirectory.open(tmp_path / "n9")
    settings = make_configuration(make_member(1))
    addresses = {"client_address": settings.client_listen, "http_address": settings.http_listen}
    member = msgspec.structs.replace(make_member(9, settings.peer_listen), **addresses)
    value = ring_of(make_member(1), member, version=5)
    # Encode the ring as a later version might, with one more field at the end of the map.
    body = msgspec.msgpack.decode(value.body)
    value = msgspec.structs.replace(value, body=msgspec.msgpack.encode({**body, "later": 1}))
    identity = Identity(CLUSTER_ID, member.id, member.name, 9, "memory", feature_level=FEATURE_LEVEL_MAX)
    cluster = joined_cluster("", "memory", value, 60)
    directory.save_candidate(Candidate(member.id, member.name))

    def begin(joined: NewMembership | None, **changes: Any) -> StartupIdentity:
        settings = NodeConfiguration(**changes)
        standing = determine_identity(settings, directory, joined)
        write_identity(standing, directory)
        return standing

    born = begin(NewMembership(identity, cluster))
    assert born.newborn and born.is_new and born.cluster.founding() == value and not directory.candidate_path.exists()
    again = begin(None)
    assert (again.newborn, again.identity, again.cluster.founding()) == (False, identity, value)
    assert read_cluster_file(directory.cluster_path) == cluster
    # The founders' cluster file does not list this node, so only the password is taken from it.
    founders = found_cluster(
        CLUSTER_ID,
        [make_member(1)],
        NodeConfiguration(partitions=4, engine="memory", password="new", secret="another secret, long"),
    )
    write_cluster_file(tmp_path / "cluster.json", founders)
    given = begin(None, cluster=str(tmp_path / "cluster.json"))
    assert (given.cluster.password, given.cluster.secret) == ("new", SECRET.decode())
    assert given.cluster.founding() == value and given.identity == identity
    directory.close()


@pytest.mark.parametrize("refused", ["there is a node n9 already", ""])
def test_a_joining_node_stops_waiting_when_it_is_refused(
    run: Callable[[Any], None], tmp_path: Path, refused: str
) -> None:
    async def main() -> None:
        both = members_on_free_ports()
        peer = Peer(1, both)
        peer.handler.answer = CandidacyReply(ring_of(*both), refused, 77)
        async with running_peers(peer):
            wait = JoiningNode(tmp_path / "n9", make_configuration(both[0]))
            if refused:
                with pytest.raises(StartupError, match=f"n1 refuses this node: {refused}"):
                    await wait.result()
                assert wait.events == []
            else:
                await wait.until_waiting()
                wait.stopping.set()
                assert await wait.result() is None
            wait.directory.close()

    run(main())


@pytest.mark.parametrize("password", ["", "a password of the nodes"])
def test_a_node_without_a_password_refuses_to_join_a_cluster_that_has_users(
    run: Callable[[Any], None], tmp_path: Path, password: str
) -> None:
    """Without a password, the node would grant full access to every client that reaches it."""

    async def main() -> None:
        both = members_on_free_ports()
        peer = Peer(1, both)
        peer.handler.answer = CandidacyReply(ring_of(*both, users={"shop": User()}), "", 77)
        async with running_peers(peer):
            wait = JoiningNode(tmp_path / "n9", make_configuration(both[0], password=password))
            if password:
                await wait.until_waiting()
                wait.stopping.set()
                assert await wait.result() is None
            else:
                with pytest.raises(StartupError, match="Set QUORATE_PASSWORD"):
                    await wait.result()
            wait.directory.close()

    run(main())


@pytest.mark.parametrize("way", ["join", "peers"])
def test_a_joining_node_with_a_wrong_secret_logs_which_members_refuse_it_and_why(
    run: Callable[[Any], None], tmp_path: Path, caplog: pytest.LogCaptureFixture, way: str
) -> None:
    caplog.set_level("INFO", "quorate.server")
    lines, log = LogLines(), logging.getLogger("quorate.server")
    log.addHandler(lines)

    async def main() -> None:
        both = members_on_free_ports()
        others = [member.peer_address for member in both]
        settings = make_configuration(both[0], secret="another secret, long enough", join=[])
        addresses = others if way == "join" else [*others, settings.peer_listen]
        async with running_peers(Peer(1, both), Peer(2, both)):
            wait = JoiningNode(tmp_path / "n9", msgspec.structs.replace(settings, **{way: addresses}))
            line = await lines.until(f"refused by {', '.join(sorted(others))}: the cluster secrets differ")
            assert "`quorate secret show --data DIR`" in line and wait.waiting.doing == line, "/readyz says the same"
            wait.stopping.set()
            assert await wait.result() is None
            wait.directory.close()

    try:
        run(main())
    finally:
        log.removeHandler(lines)


@pytest.mark.parametrize("secret", ["another secret, long enough"])
def test_a_joining_node_stops_waiting_if_its_secret_is_wrong(
    run: Callable[[Any], None], tmp_path: Path, secret: str
) -> None:
    async def main() -> None:
        both = members_on_free_ports()
        peer = Peer(1, both)
        async with running_peers(peer):
            wait = JoiningNode(tmp_path / "n9", make_configuration(both[0], secret=secret))
            with pytest.raises(StartupError, match="refused this node: wrong secret"):
                await wait.result()
            wait.directory.close()

    run(main())


def test_a_joining_node_stops_waiting_if_the_address_is_not_a_peer_port(
    run: Callable[[Any], None], tmp_path: Path
) -> None:
    async def main() -> None:
        async def speak(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(b"-ERR unknown command\r\n")
            await writer.drain()

        server = await asyncio.start_server(speak, "127.0.0.1", 0)
        async with server:
            port = server.sockets[0].getsockname()[1]
            wait = JoiningNode(tmp_path / "n9", make_configuration(make_member(1, f"127.0.0.1:{port}")))
            with pytest.raises(StartupError, match="is not a member's peer port"):
                await wait.result()
            wait.directory.close()

    run(main())


def test_a_joining_node_waits_for_a_member_that_has_not_started_yet(run: Callable[[Any], None], tmp_path: Path) -> None:
    async def main() -> None:
        both = members_on_free_ports()
        wait = JoiningNode(tmp_path / "n9", make_configuration(both[0]))
        await asyncio.sleep(0)
        peer = Peer(1, both)
        peer.handler.answer = CandidacyReply(ring_of(*both, wait.member, version=2), "", 77)
        async with running_peers(peer):
            result = await wait.result()
            assert result is not None and result.identity.number == 9
        wait.directory.close()

    run(main())


@pytest.mark.parametrize("kind", ["body", "cluster"])
def test_a_joining_node_ignores_an_invalid_ring_or_one_of_another_cluster(
    run: Callable[[Any], None], tmp_path: Path, kind: str
) -> None:
    async def main() -> None:
        both = members_on_free_ports()
        peer = Peer(1, both)
        wait = JoiningNode(tmp_path / "n9", make_configuration(both[0]))
        good = ring_of(*both, wait.member, version=2)
        changes: dict[str, Any] = {"body": b"none"} if kind == "body" else {"cluster_id": "d2" * 16}
        peer.handler.answer = CandidacyReply(msgspec.structs.replace(good, **changes), "", 77)
        async with running_peers(peer):
            await peer.until(lambda: len(peer.handler.candidacies) >= 2)
            assert not wait.task.done() and wait.events == []
            wait.stopping.set()
            assert await wait.result() is None
        wait.directory.close()

    run(main())


@pytest.mark.parametrize("known", [1, 2])
def test_a_directory_copied_before_the_other_members_joined_is_refused_with_advice(
    run: Callable[[Any], None], known: int
) -> None:
    """The node's directory is a copy from before the others joined, so neither side knows the other's address."""

    async def main() -> None:
        both = members_on_free_ports()
        cluster = found_cluster(
            CLUSTER_ID, both[:known], NodeConfiguration(partitions=4, engine="memory", secret=SECRET.decode())
        )
        identity = Identity(CLUSTER_ID, both[0].id, "n1", 1, "memory")
        async with running_peers(Peer(2, both)):
            check = asyncio.to_thread(check_membership, [both[1].peer_address], identity, cluster, TLS)
            if known == 1:
                with pytest.raises(StartupError, match=r"a copy from before they joined. Add --cluster FILE"):
                    await check
            else:
                await check

    run(main())


@pytest.mark.parametrize("claims", [CLUSTER_ID, "e" * 32])
@pytest.mark.parametrize("proves", [True, False])
def test_an_unauthenticated_peer_cannot_keep_a_member_from_starting(
    run: Callable[[Any], None], caplog: pytest.LogCaptureFixture, claims: str, proves: bool
) -> None:
    """Anyone on the path to the `--join` address can answer there, and the cluster's id is not secret."""

    async def main() -> None:
        both = members_on_free_ports()
        cluster = found_cluster(
            CLUSTER_ID, both[:1], NodeConfiguration(partitions=4, engine="memory", secret=SECRET.decode())
        )
        identity = Identity(CLUSTER_ID, both[0].id, "n1", 1, "memory")
        other = msgspec.structs.replace(make_identity(2), cluster_id=claims)
        answers = Peer(2, both, identity=other, credentials=credentials(SECRET if proves else b"another"))
        async with running_peers(answers):
            check = asyncio.to_thread(check_membership, [both[1].peer_address], identity, cluster, TLS)
            if proves:
                with pytest.raises(StartupError):
                    await check
            else:
                await check
                assert "an unauthenticated reply" in caplog.text

    run(main())


def test_a_member_with_an_empty_disk_recovers_its_identity_without_an_operator(
    run: Callable[[Any], None], tmp_path: Path
) -> None:
    async def main() -> None:
        both = members_on_free_ports()
        peer = Peer(1, both)
        reply = CandidacyReply(ring_of(*both), "", 77)
        peer.handler.answer = msgspec.structs.replace(reply, waits_for="start n3")
        async with running_peers(peer):
            wait = JoiningNode(tmp_path / "n2", make_configuration(both[0], name="n2"))
            await peer.until(lambda: len(peer.handler.candidacies) >= 3)
            assert wait.events == [] and not wait.task.done()
            peer.handler.answer = msgspec.structs.replace(reply, returns_as=both[1].id)
            result = await wait.result()
            assert result is not None and not result.newborn, "it may have voted"
            assert (result.identity.node_id, result.identity.number) == (both[1].id, 2)
            wait.directory.close()

    run(main())


def test_a_joining_node_ignores_its_admission_in_an_outdated_ring(run: Callable[[Any], None], tmp_path: Path) -> None:
    """The node's plan was aborted, and one member has not learned that."""

    async def main() -> None:
        both = members_on_free_ports()
        first, second = Peer(1, both), Peer(2, both)
        wait = JoiningNode(tmp_path / "n9", make_configuration(both[0]))
        first.handler.answer = CandidacyReply(ring_of(*both, version=3), "", 77)
        second.handler.answer = CandidacyReply(ring_of(*both, wait.member, version=2), "", 77)
        async with running_peers(first, second):
            await second.until(lambda: len(second.handler.candidacies) >= 2)
            assert not wait.task.done()
            wait.stopping.set()
            assert await wait.result() is None
        wait.directory.close()

    run(main())


def test_a_founder_makes_progress_although_every_second_request_times_out(
    run: Callable[[Any], None], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    others = [f"127.0.0.2:{port}" for port in range(7601, 7624)]
    requests: Counter[str] = Counter()

    async def ask(address: str, own: Candidacy, *_: object) -> Answer:
        requests[address] += 1
        index = others.index(address)
        await asyncio.sleep(0.002)
        if (requests[address] + index) % 2:
            raise TimeoutError
        return Answer("", "", msgspec.structs.replace(own, id=f"{index:032x}", name=f"w{index}", peer_address=address))

    async def main() -> None:
        settings = make_configuration(make_member(1, others[0]), join=[], partitions=64)
        wait = JoiningNode(tmp_path / "n9", msgspec.structs.replace(settings, peers=[settings.peer_listen, *others]))
        result = await wait.result()
        assert result is not None and len(result.cluster.ring.members) == 24
        wait.directory.close()

    monkeypatch.setattr("quorate.server.cluster.joining.ask", ask)
    run(main())
    assert requests.total() < 6 * len(others)
