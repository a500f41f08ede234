"""A client stays usable if an exception, such as Ctrl-C, interrupts a call before any of its instructions."""

import asyncio
import dis
import gc
import signal
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from types import CodeType, FrameType
from typing import Any
from unittest.mock import Mock

import pytest
import uvloop

import quorate
import quorate.aio
from quorate.client.connections.interruptible import receive
from quorate.client.connections.sockets import Connection
from tests.support.protocols.client_fakes import NEVER_REPLY, FakeCluster

NOT_TAKEN = dis.opmap["NOT_TAKEN"]
"""A marker for profilers. No signal handler runs there, so the compiler may leave it out of a `try` block."""


class Interrupted(BaseException):
    """The exception that the signal handler raises. No code may catch it by accident."""


def interrupt_at_instruction(
    call: Callable[[], Any], instruction: int, concerns: Callable[[CodeType], bool], error: type[BaseException]
) -> bool:
    """Run `call`, and raise `error` at the instruction with that number. Returns False if the call ends earlier.

    Only the instructions of functions that `concerns` selects are counted.
    """
    left = instruction

    def trace(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal left
        if event == "call":
            if not concerns(frame.f_code):
                return None
            frame.f_trace = trace  # Without it, Python reports no instruction of a function's first call.
            frame.f_trace_opcodes = True
        elif event == "opcode" and frame.f_code.co_code[frame.f_lasti] != NOT_TAKEN:
            left -= 1
            if left < 0:
                sys.settrace(None)
                raise error
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        call()
    except error:
        pass
    finally:
        sys.settrace(before)
    return left < 0


def is_client_code(code: CodeType) -> bool:
    if code.co_name == "_remove":
        return False  # A finalizer, in which Python swallows all exceptions.
    if code.co_qualname == "Thread.start":
        return False  # Python runs no signal handler between the end of a `with` block and its lock's release.
    names = ("/quorate/client/", "/socket.py", "/weakref.py", "/_weakrefset.py", "/queue.py", "/threading.py")
    return any(name in code.co_filename for name in names)


@pytest.mark.slow
@pytest.mark.parametrize("connected", [True, False])
def test_a_client_call_can_be_interrupted_at_any_instruction(connected: bool) -> None:
    with FakeCluster(2) as cluster, quorate.connect(cluster.seeds, timeout_ms=10_000) as db:
        bucket = db.bucket("b")
        bucket.put("a", "a")
        bucket.put("b", "b")
        nodes = db._calls._session.router.nodes.values()
        for call in (lambda: bucket.get("a"), lambda: bucket.put("c", "c"), lambda: next(bucket.keys())):
            instruction = 0
            while interrupt_at_instruction(call, instruction, is_client_code, Interrupted):
                assert bucket.get("b").value == "b"
                assert bucket.get("a").value == "a"
                instruction += 1
                if not connected:
                    for node in nodes:
                        node.close()
                        node._closed = False
            assert instruction > 100
            # Each node may have two connections: one for the calls, and one for the client's background thread.
            assert sum(len(node._sockets) for node in nodes) <= 4, "no connection is left over"


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")  # A recorded warning would keep its client alive.
def test_connecting_can_be_interrupted_at_any_instruction() -> None:
    of_other_tests = set(threading.enumerate())
    with FakeCluster(1) as cluster:
        instruction = 0
        while interrupt_at_instruction(
            lambda: quorate.connect(cluster.seeds).close(), instruction, is_client_code, Interrupted
        ):
            instruction += 7
        assert instruction > 100
        gc.collect()
        for thread in set(threading.enumerate()) - of_other_tests:
            if thread.name == "quorate-client" and thread.is_alive():  # Not one that was interrupted as it started.
                thread.join(10)
                assert not thread.is_alive()


@pytest.mark.extended
def test_a_signal_handler_may_interrupt_a_waiting_call_and_use_the_client_itself() -> None:
    main = threading.get_ident()
    found: list[Any] = []

    def handler(*_: object) -> None:
        found.append(bucket.get("b").value)
        raise Interrupted

    def script(arguments: list[bytes]) -> object:
        if b"b:slow" not in arguments:
            return None
        signal.pthread_kill(main, signal.SIGUSR1)
        return NEVER_REPLY

    before = signal.signal(signal.SIGUSR1, handler)
    try:
        with FakeCluster(1) as cluster, quorate.connect(cluster.seeds, timeout_ms=60_000) as db:
            cluster.nodes[0].script = script
            bucket = db.bucket("b")
            bucket.put("b", "b")
            for _ in range(50):
                with pytest.raises(Interrupted):
                    bucket.get("slow")
            assert found == ["b"] * 50
    finally:
        signal.signal(signal.SIGUSR1, before)


@pytest.mark.extended
def test_a_signal_that_does_not_wake_the_waiting_thread_is_handled_before_the_reply() -> None:
    handled = threading.Event()

    def reply_when_handled() -> None:
        theirs.recv(100)
        signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)
        theirs.sendall(b":%d\r\n" % handled.wait(20))

    ours, theirs = socket.socketpair()
    before = signal.signal(signal.SIGUSR1, lambda *_: handled.set())
    try:
        with ours, theirs:
            threading.Timer(0.1, reply_when_handled).start()  # No event tells that a thread has begun to wait.
            assert Connection(ours).exchange(b"PING\r\n", 60_000) == 1
    finally:
        signal.signal(signal.SIGUSR1, before)


@pytest.mark.extended
def test_a_signal_handler_that_raises_timeout_error_ends_the_wait() -> None:
    def give_up(*_: object) -> None:
        theirs.sendall(b"a late reply")
        raise TimeoutError

    ours, theirs = socket.socketpair()
    before = signal.signal(signal.SIGUSR1, give_up)
    alarm = threading.Timer(0.1, signal.pthread_kill, (threading.get_ident(), signal.SIGUSR1))
    try:
        with ours, theirs, pytest.raises(TimeoutError):
            alarm.start()
            receive(ours, 60)
    finally:
        signal.signal(signal.SIGUSR1, before)


@pytest.mark.parametrize("text", ["timed out", "The read operation timed out"], ids=["plain", "TLS"])
def test_a_wait_outlasts_a_slice_on_a_socket_that_is_written_in_python(text: str) -> None:
    """The sockets of gevent and eventlet are."""
    connected = Mock(recv=Mock(side_effect=[TimeoutError(text), b"reply"]))
    assert receive(connected, 60) == b"reply"


async def _assert_replies_match_keys(bucket: Any) -> None:
    async with asyncio.timeout(10):
        found = await asyncio.gather(*(bucket.get(key) for key in "abc"))
    assert [one.value for one in found] == ["a", "b", "c"]


def _assert_counts_its_requests(db: Any) -> None:
    traffic = db._calls._session.traffic
    assert traffic.in_flight == sum(len(connection.pending) for connection in traffic.connections)


async def _until_nothing_is_in_flight(db: Any) -> None:
    """Wait until no request is in flight. A probe, a poll of the ring or a cancelled call may still await a reply."""
    _assert_counts_its_requests(db)
    async with asyncio.timeout(10):
        while db._calls._session.traffic.in_flight:  # noqa: ASYNC110 - no event marks a reply.
            await asyncio.sleep(0)


@pytest.mark.slow
@pytest.mark.sources
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("error", [Interrupted, KeyboardInterrupt])
@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop])
def test_an_async_client_stays_usable_wherever_its_event_loop_is_interrupted(
    new_loop: Callable[[], Any], error: type[BaseException]
) -> None:
    """`KeyboardInterrupt` stops the event loop, and the test restarts it, as a notebook does. Other errors leave the
    loop running."""
    loop = new_loop()
    loop.set_exception_handler(lambda *_: None)

    def concerns(code: CodeType) -> bool:
        reads_and_writes = code.co_name in ("_read_ready__data_received", "write")
        return "/quorate/client/" in code.co_filename or reads_and_writes

    async def connect() -> Any:
        return await quorate.aio.connect(cluster.seeds, timeout_ms=60_000)

    async def call() -> None:
        async with asyncio.timeout(10):
            await asyncio.gather(bucket.get("a"), bucket.get("b"), return_exceptions=True)

    async def some_turns() -> None:
        for _ in range(5):
            await asyncio.sleep(0)

    with FakeCluster(2) as cluster:
        cluster.values = {f"b:{key}".encode(): (key.encode(), "text/plain", 0) for key in "abc"}
        db = loop.run_until_complete(connect())
        bucket = db.bucket("b")
        instruction = 0
        while interrupt_at_instruction(lambda: loop.run_until_complete(call()), instruction, concerns, error):
            # If the call had just ended, asyncio still has a pending stop, which would end the next run early.
            loop.call_soon(loop.stop)
            loop.run_forever()
            if new_loop is uvloop.new_event_loop:  # uvloop stops one turn later, so a stop may still be pending.
                with suppress(RuntimeError):
                    loop.run_until_complete(some_turns())
            loop.run_until_complete(_assert_replies_match_keys(bucket))
            instruction += 3
        assert instruction > 100
        db._calls._session.traffic.check(0.0)  # The client's housekeeping makes this call every second.
        loop.run_until_complete(_until_nothing_is_in_flight(db))
        loop.run_until_complete(db.close())
    loop.close()


@pytest.mark.slow
def test_an_asyncio_task_that_uses_the_client_can_be_cancelled_at_any_time() -> None:
    async def main(cluster: FakeCluster) -> None:
        async with quorate.aio.connect(cluster.seeds, timeout_ms=60_000) as db:
            bucket = db.bucket("b")
            for key in "abc":
                await bucket.put(key, key)
            for reconnects in (False, True):
                turns, ended = 0, 0
                while ended < 10:  # The call finished before its cancellation ten times in a row.
                    if reconnects:
                        for node in cluster.nodes:
                            for session in node.sessions:
                                cluster.loop.call_soon_threadsafe(session.abort)
                    task = asyncio.create_task(bucket.update("a", lambda value: value))
                    for _ in range(turns):
                        await asyncio.sleep(0)
                    ended = 0 if task.cancel() else ended + 1
                    await asyncio.wait([task])
                    _assert_counts_its_requests(db)
                    await _assert_replies_match_keys(bucket)
                    turns += 1
            await _until_nothing_is_in_flight(db)

    with FakeCluster(2) as cluster:
        asyncio.run(main(cluster))


@pytest.mark.extended
def test_a_client_stays_usable_after_a_key_listing_is_abandoned_half_way() -> None:
    async def main(cluster: FakeCluster) -> None:
        async with quorate.aio.connect(cluster.seeds) as db:
            for _ in range(50):
                async for key in db.bucket("b").keys():
                    assert key == "k0000"
                    break
            await _until_nothing_is_in_flight(db)

    with FakeCluster(2) as cluster:
        cluster.values = {f"b:k{number:04}".encode(): (b"", "", 0) for number in range(3_000)}
        with quorate.connect(cluster.seeds) as db:
            for _ in range(50):
                assert next(db.bucket("b").keys()) == "k0000"
        asyncio.run(main(cluster))
