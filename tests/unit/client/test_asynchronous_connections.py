"""Features specific to the asynchronous client: many requests on one connection, a shared timeout sweep, and a limit on
calls in flight."""

import asyncio
import threading
from typing import Any

import pytest

import quorate.aio
from quorate.base.errors import CallerError, OutcomeUnknown, QuorateError, Unavailable
from quorate.base.limits import CALLS_IN_FLIGHT_MAX, CONNECTION_SILENCE_MS, HELD_UP_AFTER_MS, NODE_SILENT_AFTER_MS
from quorate.client.calls import asynchronous as asynchronous_calls
from quorate.client.calls.asynchronous import Session
from quorate.client.connections import streams
from quorate.client.connections.handshake import Handshake
from quorate.client.connections.streams import Connection, StreamNode, Traffic
from quorate.client.policy.routing import Router
from quorate.client.wire.commands import ping_command
from quorate.client.wire.protocol import FailureKind
from tests.support.protocols.client_fakes import NEVER_REPLY, FakeCluster
from tests.unit.client.examples import FakeTransport, finish_loop_turn, make_fake_connection


def test_requests_of_one_loop_turn_share_a_write_and_get_their_own_replies() -> None:
    async def main() -> None:
        traffic = Traffic()
        connection, transport = make_fake_connection(traffic)
        futures = [connection.send(b"<%d>" % n, 1_000.0, streams.now_ms()) for n in range(5)]
        await finish_loop_turn()
        assert transport.writes == [b"<0><1><2><3><4>"]
        assert traffic.in_flight == connection.node.in_flight == 5
        for byte in b"".join(b":%d\r\n" % n for n in range(5)):
            connection.data_received(bytes([byte]))
        assert [future.result() for future in futures] == [0, 1, 2, 3, 4]
        assert traffic.in_flight == connection.node.in_flight == 0

    asyncio.run(main())


def test_a_node_that_left_may_answer_pending_requests_and_gets_no_new_ones() -> None:
    async def main() -> None:
        traffic = Traffic()
        connection, transport = make_fake_connection(traffic)
        node = connection.node
        first, second = (connection.send(b"x", 1_000.0, streams.now_ms()) for _ in range(2))
        node.retire()
        assert node.best_connection(streams.now_ms()) is None
        await finish_loop_turn()
        assert transport.writes == [b"xx"], "what was on its way still goes"
        connection.data_received(b":1\r\n")
        assert not transport.aborted
        connection.data_received(b":2\r\n")
        assert (first.result(), second.result()) == (1, 2)
        assert transport.aborted
        assert traffic.in_flight == 0 and not traffic.connections

        idle, transport = make_fake_connection(traffic)
        idle.node.retire()
        assert transport.aborted, "and one that owes nothing is closed at once"

    asyncio.run(main())


def test_a_cancelled_request_keeps_its_place_in_the_reply_order() -> None:
    async def main() -> None:
        traffic = Traffic()
        connection, _ = make_fake_connection(traffic)
        first, second = (connection.send(b"x", 1_000.0, streams.now_ms()) for _ in range(2))
        first.cancel()
        connection.data_received(b":1\r\n:2\r\n")
        assert second.result() == 2
        assert traffic.in_flight == 0

    asyncio.run(main())


def test_each_request_on_a_connection_has_its_own_timeout() -> None:
    async def main() -> None:
        connection, transport = make_fake_connection(Traffic())
        late = connection.send(b"x", 50.0, 1_000.0)
        patient = connection.send(b"y", 500.0, 1_000.0)
        connection.expire(1_049.0)
        assert not late.done()
        connection.expire(1_050.0)
        assert late.result().kind is FailureKind.TIMED_OUT
        assert not patient.done()
        connection.data_received(b":1\r\n:2\r\n")
        assert patient.result() == 2
        assert not transport.aborted

    asyncio.run(main())


def test_a_connection_that_stays_silent_is_closed() -> None:
    async def main() -> None:
        traffic = Traffic()
        connection, transport = make_fake_connection(traffic)
        now = streams.now_ms()
        connection.send(b"x", 50.0, now)
        other = connection.send(b"y", 60_000.0, now)
        connection.flush()
        connection.expire(now + 51.0 + CONNECTION_SILENCE_MS)
        assert transport.aborted
        assert other.result().kind is FailureKind.LOST
        assert connection.node.connections == [] and traffic.connections == {}
        assert traffic.in_flight == connection.node.in_flight == 0

    asyncio.run(main())


def test_a_node_that_stops_responding_counts_as_silent_until_it_answers() -> None:
    async def main() -> None:
        traffic = Traffic()
        connection, _ = make_fake_connection(traffic)
        node, now = connection.node, streams.now_ms()
        connection.note_silence(now + 60_000)
        assert node.silent_ms == 0.0, "it owes nothing"
        answer = connection.send(b"x", 1_000.0, now)
        connection.note_silence(now + NODE_SILENT_AFTER_MS - 1)
        assert node.silent_ms == 0.0
        connection.note_silence(now + NODE_SILENT_AFTER_MS)
        assert node.silent_ms == NODE_SILENT_AFTER_MS
        connection.note_silence(now + 70)
        assert node.silent_ms == 70
        connection.data_received(b":")
        assert node.silent_ms == 0.0 and not answer.done()
        connection.note_silence(node.heard_ms + NODE_SILENT_AFTER_MS - 1)
        assert node.silent_ms == 0.0, "half a reply is a sign of life"
        connection.note_silence(node.heard_ms + NODE_SILENT_AFTER_MS)
        assert node.silent_ms == pytest.approx(NODE_SILENT_AFTER_MS)
        connection.connection_lost(None)
        assert node.silent_ms == 0.0, "that is for doubt to judge"

    asyncio.run(main())


def test_a_node_that_answers_on_one_connection_is_not_considered_silent_on_another() -> None:
    async def main() -> None:
        traffic = Traffic()
        held_up, _ = make_fake_connection(traffic)
        node, now = held_up.node, streams.now_ms()
        other = Connection(node, traffic)
        other.connection_made(FakeTransport())
        held_up.send(b"x", 1_000.0, now - 500)
        other.send(b"y", 1_000.0, now)
        other.data_received(b":1\r\n")
        held_up.note_silence(node.heard_ms + 1)
        assert node.silent_ms == 0.0

    asyncio.run(main())


def test_while_a_node_is_silent_calls_go_to_others_long_before_the_timeout() -> None:
    async def main(cluster: FakeCluster) -> None:
        silent = cluster.nodes[0]
        hangs = False
        arrived = asyncio.Event()
        loop = asyncio.get_running_loop()

        def script(arguments: list[bytes]) -> object:
            nonlocal hangs
            if not hangs and arguments[0] != b"KV.GET":
                return None
            hangs = True  # From now on, the node answers no request and completes no handshake.
            loop.call_soon_threadsafe(arrived.set)
            return NEVER_REPLY

        silent.script = script
        async with quorate.aio.connect(cluster.seeds, timeout_ms=60_000) as db:
            bucket = db.bucket("b")
            (node,) = (node for node in db._calls._session.router.nodes.values() if node.address == silent.address)
            stuck = []
            while not node.in_flight:  # Nodes without a measured latency are tried in turn.
                stuck.append(asyncio.create_task(bucket.get("k")))
                await finish_loop_turn()
            async with asyncio.timeout(10):
                await arrived.wait()  # The node reads in a thread of its own.
                # A node's routing score grows while it is silent. If the other nodes are slow, the silence must last
                # longer.
                others = [other for other in db._calls._session.router.nodes.values() if other is not node]
                while node.silent_ms <= 50 * max(other.latency_ms for other in others):
                    await asyncio.wait(stuck, timeout=streams._SWEEP_INTERVAL_S)
            asked = len(silent.sent(b"KV.GET"))
            assert asked == node.in_flight
            await asyncio.gather(*(bucket.get("k") for _ in range(50)))
            assert len(silent.sent(b"KV.GET")) == asked
            for task in stuck:
                task.cancel()

    with FakeCluster(3) as cluster:
        asyncio.run(main(cluster))


def test_requests_still_buffered_when_the_connection_closes_count_as_not_sent() -> None:
    async def main() -> None:
        connection, transport = make_fake_connection(Traffic())
        left = connection.send(b"x", 1_000.0, streams.now_ms())
        await finish_loop_turn()
        stayed = connection.send(b"y", 1_000.0, streams.now_ms())
        connection.connection_lost(None)
        await finish_loop_turn()
        assert left.result().kind is FailureKind.LOST
        assert stayed.result().kind is FailureKind.NOT_SENT
        assert transport.writes == [b"x"]

    asyncio.run(main())


@pytest.mark.parametrize("garbage", [b"?\r\n", b":1\r\n:2\r\n:3\r\n", b"$-7\r\n", b"*1\r\n?\r\n"])
def test_a_malformed_reply_closes_the_connection_and_fails_the_waiting_requests(garbage: bytes) -> None:
    async def main() -> None:
        traffic = Traffic()
        connection, transport = make_fake_connection(traffic)
        futures = [connection.send(b"x", 1_000.0, streams.now_ms()) for _ in range(2)]
        await finish_loop_turn()
        connection.data_received(garbage)
        assert transport.aborted
        assert all(future.done() for future in futures)
        assert traffic.in_flight == connection.node.in_flight == 0

    asyncio.run(main())


@pytest.mark.sources
def test_an_endless_reply_is_cut_off_at_the_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        connection, transport = make_fake_connection(Traffic())
        future = connection.send(b"x", 1_000.0, streams.now_ms())
        await finish_loop_turn()
        connection.data_received(b"$9999\r\n")
        while not transport.aborted:
            connection.data_received(b"x" * 100)
        assert future.result().kind is FailureKind.MALFORMED

    monkeypatch.setattr(streams, "REPLY_BYTES_MAX", 1_000)
    asyncio.run(main())


def test_a_connection_with_a_full_write_buffer_is_not_chosen_for_new_requests() -> None:
    async def main() -> None:
        connection, _ = make_fake_connection(Traffic())
        connection.pause_writing()
        assert connection.node.best_connection(0.0) is None
        connection.resume_writing()
        assert connection.node.best_connection(0.0) is connection

    asyncio.run(main())


def test_a_call_that_waits_for_an_in_flight_slot_gets_one_or_times_out() -> None:
    async def main() -> None:
        traffic = Traffic()
        traffic.in_flight = CALLS_IN_FLIGHT_MAX
        first, cancelled, third = (asyncio.create_task(traffic.wait_for_room(60_000.0, retry=False)) for _ in range(3))
        await finish_loop_turn()
        assert "too many calls" in await traffic.wait_for_room(1.0)
        traffic.in_flight -= 1
        traffic.admit()
        traffic.in_flight += 1  # The first call is sent.
        assert await first == ""
        assert not third.done()
        cancelled.cancel()
        with pytest.raises(asyncio.CancelledError):
            await cancelled
        traffic.in_flight -= 1
        assert await third == "", "a cancelled call passes its turn on"
        traffic.in_flight = 0

    asyncio.run(main())


def test_calls_beyond_the_in_flight_limit_wait_and_all_succeed() -> None:
    async def main(cluster: FakeCluster) -> None:
        async with quorate.aio.connect(cluster.seeds, timeout_ms=20_000) as db:
            bucket = db.bucket("b")
            await asyncio.gather(*(bucket.put(f"k{n}", n) for n in range(3 * CALLS_IN_FLIGHT_MAX)))
            found = await asyncio.gather(*(bucket.get(f"k{n}") for n in range(3 * CALLS_IN_FLIGHT_MAX)))
            assert [each.value for each in found] == list(range(3 * CALLS_IN_FLIGHT_MAX))

    with FakeCluster(3) as cluster:
        asyncio.run(main(cluster))


@pytest.mark.sources
def test_calls_in_flight_never_exceed_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[int] = []
    send = Connection.send

    def counting(self: Connection, payload: bytes, attempt_ms: float, now: float) -> Any:
        future = send(self, payload, attempt_ms, now)
        if b"KV.PUT" in payload:
            seen.append(self._traffic.in_flight)
        return future

    async def main(cluster: FakeCluster) -> None:
        async with quorate.aio.connect(cluster.seeds, timeout_ms=20_000) as db:
            await asyncio.gather(*(db.bucket("b").put(f"k{n}", n) for n in range(200)))

    monkeypatch.setattr(Connection, "send", counting)
    for module in (streams, asynchronous_calls):
        monkeypatch.setattr(module, "CALLS_IN_FLIGHT_MAX", 20)
    with FakeCluster(1) as cluster:
        asyncio.run(main(cluster))
    assert max(seen) == 20


def test_queued_calls_all_fail_as_not_sent_when_their_connection_is_gone() -> None:
    async def main() -> None:
        session = Session([], Handshake(), Router(StreamNode))
        connection, _ = make_fake_connection(session.traffic)
        node = connection.node
        session.traffic.in_flight = CALLS_IN_FLIGHT_MAX
        sends = [asyncio.create_task(session._send(node, ping_command(), 200.0, 60_000.0)) for _ in range(3)]
        await finish_loop_turn()
        node.connections.clear()
        session.traffic.in_flight -= 1
        session.traffic.admit()
        assert [failure.kind for failure in await asyncio.gather(*sends)] == [FailureKind.NOT_SENT] * 3

    asyncio.run(main())


@pytest.mark.sources
def test_one_connection_carries_all_requests_as_long_as_its_replies_arrive(monkeypatch: pytest.MonkeyPatch) -> None:
    # A stall of the test process must not make a connection seem stalled.
    monkeypatch.setattr(streams, "HELD_UP_AFTER_MS", 10_000)

    async def main(cluster: FakeCluster) -> None:
        async with quorate.aio.connect(cluster.seeds, timeout_ms=10_000) as db:
            bucket = db.bucket("b")
            for _ in range(5):
                await asyncio.gather(*(bucket.put(f"k{n}", n) for n in range(50)))
        assert cluster.nodes[0].connections_made == 1

    with FakeCluster(1) as cluster:
        asyncio.run(main(cluster))


def test_a_request_avoids_a_stalled_connection_and_uses_the_least_busy_other_one() -> None:
    async def main() -> None:
        traffic = Traffic()
        node = StreamNode("127.0.0.1:1")
        first, second = Connection(node, traffic), Connection(node, traffic)
        node.connections += [first, second]
        first.send(b"", 1_000.0, 0.0)
        assert node.best_connection(HELD_UP_AFTER_MS) is first
        assert node.best_connection(HELD_UP_AFTER_MS + 1) is second
        second.send(b"", 1_000.0, 0.0)
        second.send(b"", 1_000.0, 0.0)
        assert node.best_connection(HELD_UP_AFTER_MS + 1) is first, "both are held up: the shorter queue"
        first.blocked = second.blocked = True
        assert node.best_connection(0.0) is None

    asyncio.run(main())


def test_a_cancelled_call_does_not_take_the_next_calls_reply() -> None:
    async def main(cluster: FakeCluster) -> None:
        (node,) = cluster.nodes
        cluster.values = {b"b:first": (b"1", "", 0), b"b:second": (b"2", "", 0)}
        arrived, gate = threading.Event(), threading.Event()

        def script(arguments: list[bytes]) -> None:
            if arguments[0] == b"KV.GET":
                arrived.set()
                assert gate.wait(10)

        node.script = script
        async with quorate.aio.connect(cluster.seeds, timeout_ms=10_000) as db:
            first = asyncio.create_task(db.bucket("b").get("first"))
            await asyncio.to_thread(arrived.wait, 10)
            second = asyncio.create_task(db.bucket("b").get("second"))
            await finish_loop_turn()
            first.cancel()
            gate.set()
            assert (await second).value == b"2"
            with pytest.raises(asyncio.CancelledError):
                await first

    with FakeCluster(1) as cluster:
        asyncio.run(main(cluster))


def test_closing_the_client_ends_running_calls_with_an_accurate_outcome() -> None:
    async def main(cluster: FakeCluster) -> None:
        arrived = asyncio.Event()
        loop = asyncio.get_running_loop()

        def script(arguments: list[bytes]) -> object:
            if arguments[0] not in (b"KV.PUT", b"KV.GET"):
                return None
            loop.call_soon_threadsafe(arrived.set)
            return NEVER_REPLY

        cluster.nodes[0].script = script
        db = await quorate.aio.connect(cluster.seeds, timeout_ms=5_000)
        calls = [asyncio.create_task(db.bucket("b").put("k", b"")), asyncio.create_task(db.bucket("b").get("k"))]
        await arrived.wait()
        await db.close()
        put, get = await asyncio.gather(*calls, return_exceptions=True)
        assert isinstance(put, OutcomeUnknown)
        assert isinstance(get, Unavailable)
        with pytest.raises(CallerError):
            await db.bucket("b").get("k")

    with FakeCluster(1) as cluster:
        asyncio.run(main(cluster))


def test_a_failed_connect_leaves_no_socket_open() -> None:
    async def main(cluster: FakeCluster) -> None:
        cluster.nodes[0].script = lambda arguments: NEVER_REPLY
        with pytest.raises(QuorateError):
            await quorate.aio.connect(cluster.seeds, timeout_ms=60)
        await finish_loop_turn()
        assert len(asyncio.all_tasks()) == 1

    with FakeCluster(1) as cluster:
        asyncio.run(main(cluster))


@pytest.mark.extended
def test_a_client_works_in_several_event_loops_concurrently_or_in_sequence() -> None:
    async def work(db: Any, own: str) -> None:
        for number in range(20):
            await db.bucket("b").put(own, number)
            assert (await db.bucket("b").get(own)).value == number

    async def main(cluster: FakeCluster) -> Any:
        db = await quorate.aio.connect(cluster.seeds, timeout_ms=20_000)
        others = [asyncio.to_thread(asyncio.run, work(db, f"thread {number}")) for number in range(3)]
        await asyncio.gather(work(db, "main"), *others)
        return db

    with FakeCluster(2) as cluster:
        db = asyncio.run(main(cluster))
        asyncio.run(work(db, "later"))
        assert len(db._calls._sessions) == 1, "what belonged to loops that are closed is gone"
        asyncio.run(db.close())
        with pytest.raises(CallerError, match="closed"):
            asyncio.run(work(db, "too late"))
