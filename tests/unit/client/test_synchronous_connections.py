"""Features specific to the synchronous client: use from several threads, a bounded number of sockets, and a
housekeeping thread."""

import gc
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from time import monotonic

import pytest

import quorate
from quorate.base.errors import Unavailable
from quorate.client.connections import sockets
from quorate.client.connections.handshake import Handshake
from quorate.client.connections.sockets import SocketNode
from quorate.client.wire.commands import get_command, ping_command
from quorate.client.wire.protocol import AttemptFailure, FailureKind, Reply
from tests.support.processes.settled import eventually
from tests.support.protocols.client_fakes import NEVER_REPLY, FakeCluster


@pytest.mark.extended
def test_several_threads_can_share_one_client() -> None:
    with FakeCluster(3) as cluster, quorate.connect(cluster.seeds, timeout_ms=10_000) as db:
        bucket = db.bucket("b")

        def work(worker: int) -> list[int]:
            for n in range(40):
                bucket.put(f"k{worker}-{n}", worker * 1_000 + n)
            return [bucket.get(f"k{worker}-{n}").value for n in range(40)]

        with ThreadPoolExecutor(8) as pool:
            results = list(pool.map(work, range(8)))
        assert results == [[worker * 1_000 + n for n in range(40)] for worker in range(8)]
        assert sum(node.connections_made for node in cluster.nodes) <= 8 * 3
        nodes = db._calls._session.router.nodes.values()
        eventually("a probe or poll has ended, too", lambda: all(node.in_flight == 0 for node in nodes))


def test_a_late_reply_is_never_mistaken_for_the_next_one() -> None:
    with FakeCluster(1) as cluster, quorate.connect(cluster.seeds) as db:
        (node,) = cluster.nodes
        cluster.values = {b"b:first": (b"1", "", 0), b"b:second": (b"2", "", 0)}
        gate = threading.Event()
        node.script = lambda arguments: (gate.wait(10), None)[1] if b"b:first" in arguments else None
        with pytest.raises(Unavailable):
            db.bucket("b").get("first", timeout_ms=60)
        gate.set()
        assert db.bucket("b").get("second").value == b"2"


def test_a_connection_with_a_reply_outstanding_is_not_used_again() -> None:
    with FakeCluster(1) as cluster:
        cluster.nodes[0].script = lambda arguments: NEVER_REPLY if b"b:first" in arguments else None
        node = SocketNode(cluster.nodes[0].address)
        assert node.exchange(ping_command(), 2_000.0, Handshake) == b"PONG"  # Connecting may take more than 30 ms.
        assert node.exchange(get_command(b"b", "first", None), 30.0, Handshake).kind is FailureKind.TIMED_OUT
        assert node.exchange(ping_command(), 2_000.0, Handshake) == b"PONG"
        assert cluster.nodes[0].connections_made == 2
        node.close()


@pytest.mark.extended
@pytest.mark.sources
def test_the_number_of_sockets_to_a_node_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sockets, "SOCKETS_PER_NODE_MAX", 1)
    with FakeCluster(1) as cluster:
        arrived = threading.Event()
        cluster.nodes[0].script = lambda arguments: (
            (arrived.set(), NEVER_REPLY)[1] if arguments[0] == b"KV.GET" else None
        )
        node = SocketNode(cluster.nodes[0].address)
        holder = threading.Thread(target=node.exchange, args=(get_command(b"b", "k", None), 2_000.0, Handshake))
        holder.start()
        assert arrived.wait(10)
        refused = node.exchange(ping_command(), 20.0, Handshake)
        assert isinstance(refused, AttemptFailure) and refused.kind is FailureKind.NO_ROOM
        holder.join()
        assert node.exchange(ping_command(), 2_000.0, Handshake) == b"PONG"
        node.close()


def test_a_connection_that_the_node_closed_is_replaced_before_it_is_used() -> None:
    with FakeCluster(1) as cluster:
        node = SocketNode(cluster.nodes[0].address)
        assert node.exchange(ping_command(), 2_000.0, Handshake) == b"PONG"
        cluster.kill(0)
        failure = node.exchange(ping_command(), 2_000.0, Handshake)
        assert failure.kind is FailureKind.NOT_SENT, "certainly not sent, not merely lost"
        cluster.revive(0)
        assert node.exchange(ping_command(), 2_000.0, Handshake) == b"PONG"
        node.close()


def test_extra_data_after_a_reply_is_treated_as_a_protocol_error() -> None:
    with FakeCluster(1) as cluster:
        cluster.nodes[0].script = lambda arguments: b"+PONG\r\n+PONG\r\n" if arguments[0] == b"PING" else None
        assert (
            SocketNode(cluster.nodes[0].address).exchange(ping_command(), 2_000.0, Handshake).kind
            is FailureKind.MALFORMED
        )


@pytest.mark.sources
def test_an_endless_reply_is_cut_off_at_the_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sockets, "REPLY_BYTES_MAX", 1_000)
    with FakeCluster(1) as cluster:
        cluster.nodes[0].script = lambda arguments: b"$9999\r\n" + b"x" * 2_000
        assert (
            SocketNode(cluster.nodes[0].address).exchange(ping_command(), 2_000.0, Handshake).kind
            is FailureKind.MALFORMED
        )


@pytest.mark.extended
def test_the_housekeeping_thread_ends_when_its_client_is_garbage_collected() -> None:
    with FakeCluster(1) as cluster:
        db = quorate.connect(cluster.seeds)
        housekeeper = db._calls._session._housekeeper
        assert housekeeper is not None and housekeeper.is_alive()
        del db
        gc.collect()
        housekeeper.join(10)
        assert not housekeeper.is_alive()


@pytest.mark.sources
def test_nothing_is_sent_once_connecting_has_used_up_the_time(monkeypatch: pytest.MonkeyPatch) -> None:
    now_ms = 0.0

    class Slow(Handshake):
        def check_replies(self, replies: Sequence[Reply]) -> AttemptFailure | None:
            nonlocal now_ms
            now_ms += 5_000.0
            return Handshake.check_replies(self, replies)

    with FakeCluster(1) as cluster:
        node = SocketNode(cluster.nodes[0].address)
        with monkeypatch.context() as patch:
            patch.setattr(sockets, "now_ms", lambda: now_ms)
            patch.setattr(sockets, "NODE_SILENT_AFTER_MS", 10_000)
            failure = node.exchange(ping_command(), 1_500.0, Slow)
        assert failure.kind is FailureKind.NOT_SENT
        assert node.exchange(ping_command(), 2_000.0, Handshake) == b"PONG"
        assert [arguments for arguments in cluster.nodes[0].commands if arguments[0] != b"KV.CLUSTER"] == [[b"PING"]]
        assert cluster.nodes[0].connections_made == 1, "the connection was kept for the next one"
        node.close()


@pytest.mark.extended
@pytest.mark.sources
def test_waiting_for_a_connection_does_not_use_up_a_threads_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each reply takes 50 ms, so the last of 40 calls waits for twice its timeout."""

    def slowly(arguments: list[bytes]) -> None:
        until = monotonic() + 0.05
        while arguments[0] == b"KV.PUT" and monotonic() < until:
            pass

    monkeypatch.setattr(sockets, "SOCKETS_PER_NODE_MAX", 1)
    with FakeCluster(1) as cluster, quorate.connect(cluster.seeds, timeout_ms=1_000) as db:
        cluster.nodes[0].script = slowly
        with ThreadPoolExecutor(40) as threads:
            contexts = list(threads.map(lambda n: db.bucket("b").put(f"k{n}", n), range(40)))
        assert len(set(contexts)) == 40
