"""Runs the commands of the synchronous client, on the caller's thread.

A `Session` holds the sockets and threads of one process. At its first call, a forked child creates its own session with
the same ring. It takes no lock for that, because a thread of the parent may have held it. `os.register_at_fork` is not
used, because it does not run when uWSGI forks.

Each session has a daemon thread for housekeeping, so calls never probe a suspected node. The thread holds only a weak
reference to the session, and ends when an unclosed client is collected.

Queues, threads and `sleep` are looked up in their modules on each use, because gevent and eventlet may replace them
after this import, as in a worker of `gunicorn --preload`.
"""

from __future__ import annotations

import contextlib
import queue
import threading
import time
import weakref
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from os import getpid
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, NoReturn

from msgspec.structs import replace

from quorate.base.errors import CallerError, Overloaded, QuorateError, Unavailable
from quorate.base.limits import LOGIN_PATIENCE_MS, PROBE_TIMEOUT_MS, REQUEST_TIMEOUT_DEFAULT_MS, TLS_PATIENCE_MS
from quorate.client.calls.exclusive import ExclusiveSockets
from quorate.client.calls.pipelines import Call, run_round
from quorate.client.connections.handshake import Handshake
from quorate.client.connections.sockets import SocketNode, now_ms
from quorate.client.index_checks import IndexChecks
from quorate.client.isolation import ISOLATION
from quorate.client.policy.housekeeping import HousekeepingSchedule, learn_ring
from quorate.client.policy.pauses import Pauses
from quorate.client.policy.retries import Operation, RetryBudget
from quorate.client.policy.routing import Router
from quorate.client.policy.window import CLOSED, ByteWindow, Place
from quorate.client.running_transaction import refuse_write_in_transaction
from quorate.client.wire import commands
from quorate.client.wire.protocol import LARGE_BYTES, AttemptFailure, Command, FailureKind, ListPop, Reply, Safety

if TYPE_CHECKING:
    from ssl import SSLContext


class Session:
    """A client's state in one process: connections, the ring, and the housekeeping thread. Safe for threads."""

    def __init__(self, seeds: Sequence[str], handshake: Handshake, router: Router[SocketNode]) -> None:
        self.process = getpid()
        """The id of the process that created this session."""
        self.router = router
        self.budget = RetryBudget()
        self.window = ByteWindow()
        self.exclusive = ExclusiveSockets(self.budget, SyncCalls.sleep)
        self.closed = False
        self._seeds = seeds
        self._handshake = handshake
        self._schedule = HousekeepingSchedule(now_ms())
        self._housekeeping_wake_up: SimpleQueue[None] = queue.SimpleQueue()
        self._housekeeper: threading.Thread | None = None

    def handshake(self) -> Handshake:
        """Return the handshake for a new connection. It includes the cluster's id as soon as the ring is known."""
        return replace(self._handshake, cluster_id=self.router.cluster_id)

    def wake_housekeeping(self) -> None:
        if self._housekeeping_wake_up.empty():
            self._housekeeping_wake_up.put(None)
        if self._housekeeper is None or not self._housekeeper.is_alive():
            self._housekeeper = threading.Thread(
                target=_run_housekeeping,
                args=(weakref.ref(self), self._housekeeping_wake_up),
                name="quorate-client",
                daemon=True,
            )
            # No thread can start while the interpreter shuts down, and calls work without housekeeping.
            with contextlib.suppress(RuntimeError):
                self._housekeeper.start()

    def do_housekeeping(self) -> float:
        """Do the housekeeping that is due, such as polls and probes. Return the seconds until more may be due."""
        now = now_ms()
        self.router.decay_latencies(now)
        self.router.settle()
        for node in self.router.due_probes(now):
            command = commands.ping_command()
            if command.accepts(self._send_attempt(node, command, node.probe_ms())):
                node.on_probe_reply()
            self._poll_ring_if_due(now_ms())
        self._poll_ring_if_due(now)
        return self._schedule.wait_ms(self.router, now_ms()) / 1000

    def _poll_ring_if_due(self, now: float) -> None:
        if self._schedule.poll_is_due(self.router, now):
            with contextlib.suppress(QuorateError):
                self.learn_ring(PROBE_TIMEOUT_MS)

    def _send_attempt(self, node: SocketNode, command: Command, timeout_ms: float) -> Reply:
        """Make one attempt at `node`, with extra time if the node is far away."""
        timeout_ms += node.distance_ms
        return node.exchange(command, timeout_ms, self.handshake, timeout_ms + node.connect_ms(TLS_PATIENCE_MS))

    def connect(self, total_ms: float) -> None:
        """Fetch the ring for the first time. Raises `Unavailable` or `CallerError`.

        A slow seed may be far away, so its request continues while the other seeds are tried.
        """
        pauses = Pauses(now_ms() + total_ms)
        seeds: list[SocketNode] = []
        asked: dict[SocketNode, SimpleQueue[Reply]] = {}
        try:
            while True:
                patience_ms = pauses.patience_ms(now_ms(), len(self._seeds))
                ask = partial(self._send_attempt, timeout_ms=patience_ms)
                if len(self._seeds) > 1:
                    ask = partial(self._ask_in_thread, asked, patience_ms)
                try:
                    self._ask_for_ring(ask, seeds)
                    self._find_region()
                    return
                except Unavailable as error:
                    pause_ms = pauses.next_ms(now_ms(), error.retry_after_ms if isinstance(error, Overloaded) else 0)
                    if not pause_ms:
                        raise
                    time.sleep(pause_ms / 1000)
        finally:
            for node in seeds:
                node.close()

    def _find_region(self) -> None:
        """Choose the client's region by measuring distances. Slow measurements are finished in the background."""
        began_ms = now_ms()
        regions = self.router.regions
        measured = regions.to_measure(int(began_ms * 1000))
        answers: SimpleQueue[Reply] = queue.SimpleQueue()
        for node in measured:
            work = partial(self._send_attempt, node, commands.ping_command(), TLS_PATIENCE_MS)
            threading.Thread(target=lambda work=work: answers.put(work()), name="quorate-region", daemon=True).start()
        with contextlib.suppress(Empty):
            for _ in measured:
                if not (wait_ms := regions.patience_ms(now_ms() - began_ms)):
                    break
                answers.get(timeout=wait_ms / 1000)
        for node in measured:
            if not node.measured:
                node.suspect(began_ms)
        self.router.settle()

    def _ask_in_thread(
        self, asked: dict[SocketNode, SimpleQueue[Reply]], patience_ms: float, node: SocketNode, command: Command
    ) -> Reply:
        """Send a request on another thread, and wait for its reply for `patience_ms`.

        The thread continues after a timeout, and the next call for `node` waits for that reply instead of sending
        again.
        """
        answer = asked.pop(node, None)
        began_ms = now_ms()
        if answer is None:
            answer = queue.SimpleQueue()
            work = partial(self._send_attempt, node, command, TLS_PATIENCE_MS)
            threading.Thread(target=lambda: answer.put(work()), name="quorate-seed", daemon=True).start()
        with contextlib.suppress(Empty):
            return answer.get(timeout=patience_ms / 1000)
        judges = self.handshake().first_login and node.heard_ms > began_ms
        with contextlib.suppress(Empty):
            return answer.get(timeout=max(LOGIN_PATIENCE_MS if judges else 0, 3 * node.distance_ms) / 1000)
        asked[node] = answer
        return AttemptFailure(FailureKind.TIMED_OUT, f"no answer within {patience_ms:.0f} ms")

    def learn_ring(self, timeout_ms: float) -> None:
        """Fetch the ring, waiting at most `timeout_ms` for each node. Raises `Unavailable` or `CallerError`."""
        to_close: list[SocketNode] = []
        try:
            self._ask_for_ring(partial(self._send_attempt, timeout_ms=timeout_ms), to_close)
        finally:
            for other in to_close:
                other.close()

    def _ask_for_ring(self, ask: Callable[[SocketNode, Command], Reply], to_close: list[SocketNode]) -> None:
        steps = learn_ring(self.router, self._seeds, to_close)
        with contextlib.suppress(StopIteration):
            node, command = next(steps)
            while not self.closed:
                node, command = steps.send(ask(node, command))

    @contextlib.contextmanager
    def place_in_window(self, batch: Sequence[Command], bucket: bytes, total_ms: float) -> Iterator[Place]:
        """Wait until the window has room for large calls, and hold it. Raises an error if they are not admitted."""
        admission: SimpleQueue[str] = queue.SimpleQueue()
        joined_ms, reason = now_ms(), None
        place = Place(batch, total_ms, joined_ms, admission.put)
        try:
            self.window.join(place)
            while reason is None:
                try:
                    reason = admission.get(timeout=total_ms / 1000)
                except Empty:
                    self.window.fail_overdue(now_ms())
            now = now_ms()
            for command in batch:
                command.waited_ms += now - joined_ms
            if reason:
                raise Operation(self.router, self.budget, batch[0], bucket, total_ms, now).abandonment_error(reason)
            for command in batch:
                command.prepare()
            yield place
        except QuorateError as error:
            self.window.note_outcome(batch[0], error, now_ms())
            raise
        finally:
            self.window.leave(place, now_ms())

    def close(self) -> None:
        self.closed = True
        self.window.close()
        self.exclusive.close()
        self._housekeeping_wake_up.put(None)
        for node in self.router.all_nodes():
            node.close()

    def close_inherited(self) -> None:
        """Close the sockets that this forked child has inherited, without disturbing the parent's connections."""
        self.exclusive.close_inherited()
        for node in self.router.all_nodes():
            node.close_inherited()


class SyncCalls:
    """Implements `Calls` without ever suspending. Safe for threads and for processes that fork."""

    def __init__(
        self,
        seeds: Sequence[str],
        password: str | None,
        timeout_ms: float | None,
        tls: SSLContext | None = None,
        region: str | None = None,
        direct: bool = False,
        client_name: str | None = None,
    ) -> None:
        self._given_timeout_ms = timeout_ms
        self.timeout_ms = timeout_ms or float(REQUEST_TIMEOUT_DEFAULT_MS)
        self.indexed_fields: dict[bytes, tuple[float, list[str]]] = {}
        self.index_checks = IndexChecks()
        self._seeds = seeds
        self._handshake = Handshake(password, None, tls, client_name)
        self._session = Session(seeds, self._handshake, Router(SocketNode, region, seeds if direct else ()))

    def __str__(self) -> str:
        return ",".join(self._seeds)

    def __reduce__(self) -> NoReturn:
        raise TypeError(commands.NOT_PICKLED)

    def start(self) -> None:
        """Fetch the ring from the first seed that responds. Raises `Unavailable` or `CallerError`."""
        session = self._session
        try:
            session.connect(self.timeout_ms)
        except BaseException:
            session.close()
            raise
        session.wake_housekeeping()

    async def close(self) -> None:
        """Close all connections. Calls in progress on other threads run until they finish or time out."""
        self._own_session().close()

    def level(self) -> int:
        return self._session.router.level

    def with_own_connections(self) -> SyncCalls:
        """Return a copy with its own connections and latency estimates, for long polls."""
        own = self._handshake
        other = SyncCalls(self._seeds, own.password, self._given_timeout_ms, own.tls, client_name=own.client_name)
        other._session.router = self._session.router.unconnected_copy()
        return other

    @staticmethod
    async def sleep(seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - there is no event loop

    async def execute(self, command: Command, bucket: bytes, timeout_ms: float | None) -> Reply:
        return self.run(command, bucket, timeout_ms)

    async def execute_exclusively(self, command: Command, bucket: bytes, wait_ms: float) -> Reply:
        try:
            if not wait_ms:  # Each of the usual connections carries one call too.
                return self.run(command, bucket, None)
            session = self._begin_call(command, None)
            return await session.exclusive.run(session, command, bucket, self.timeout_ms, wait_ms)
        finally:
            if isinstance(command, ListPop):
                await command.undo()

    def can_wait(self) -> bool:
        return True

    def _begin_call(self, command: Command, timeout_ms: float | None) -> Session:
        """Return the session that runs `command`. Raises `CallerError` if the caller may not send it."""
        session = self._session
        if session.process != getpid():
            session = self._own_session()
        if session.closed:
            raise CallerError("the client is closed; connect again")
        if ISOLATION.holders:
            ISOLATION.check(session.router.ring)
        if command.safety is not Safety.READ:
            refuse_write_in_transaction()
        command.is_limit_default = timeout_ms is None and self._given_timeout_ms is None
        return session

    def run(self, command: Command, bucket: bytes, timeout_ms: float | None, place: Place | None = None) -> Reply:
        """Run `command` with retries, and return its reply. This is `execute` without the coroutine. `place` is set
        once the window has admitted a large call."""
        total_ms = self.timeout_ms if timeout_ms is None else commands.check_timeout(timeout_ms)
        session = self._begin_call(command, timeout_ms)
        window = session.window
        # This repeats `is_large`, to spare each small call a function call.
        if place is None and (
            command.size_bytes > LARGE_BYTES or (window.reply_bytes and command.safety is Safety.READ)
        ):
            return self._run_in_window(session, command, bucket, timeout_ms)
        session.budget.calls += 1
        now = now_ms()
        total_ms = total_ms if place is None else place.limit_ms
        operation = Operation(session.router, session.budget, command, bucket, total_ms, now)
        while True:
            node, limit_ms = operation.next(now)
            if node is None:
                time.sleep(limit_ms / 1000)
            else:
                reply = node.exchange(command, limit_ms, session.handshake, operation.remaining_ms(now))
                if command.reply_bytes > LARGE_BYTES:
                    window.note_arrival(command.reply_bytes)
                if command.accepts(reply):
                    operation.succeeded(node)
                    return reply
                if window.try_restart(command, place, now_ms()):
                    return self._run_in_window(session, command, bucket, timeout_ms)
                operation.failed(node, reply, limit_ms, now_ms())
                session.wake_housekeeping()
            if session.closed:
                raise operation.abandonment_error(CLOSED)
            now = now_ms()

    def _run_in_window(self, session: Session, command: Command, bucket: bytes, timeout_ms: float | None) -> Reply:
        with session.place_in_window([command], bucket, timeout_ms or self.timeout_ms) as place:
            reply = self.run(command, bucket, timeout_ms, place)
            session.window.note_outcome(command, reply, now_ms())
            return reply

    async def execute_many(self, batch: Sequence[Command], bucket: bytes, timeout_ms: float | None) -> list[Reply]:
        total_ms = self.timeout_ms if timeout_ms is None else commands.check_timeout(timeout_ms)
        session = self._own_session()
        if session.closed:
            return [CallerError("the client is closed; connect again") for _ in batch]
        if ISOLATION.holders:
            ISOLATION.check(session.router.ring)
        if batch and batch[0].safety is not Safety.READ:
            refuse_write_in_transaction()
        for command in batch:
            command.is_limit_default = timeout_ms is None and self._given_timeout_ms is None
        if not any(map(session.window.is_large, batch)):
            return await self._run_batch(session, batch, bucket, total_ms)
        try:
            with session.place_in_window(batch, bucket, total_ms) as place:
                outcomes = await self._run_batch(session, batch, bucket, place.limit_ms)
                session.window.note_outcome(batch[-1], outcomes[-1], now_ms())
                return outcomes
        except QuorateError as error:
            return [error] * len(batch)

    async def _run_batch(
        self, session: Session, batch: Sequence[Command], bucket: bytes, total_ms: float
    ) -> list[Reply]:
        session.budget.calls += len(batch)
        now = now_ms()
        left = calls = [
            Call(one, Operation(session.router, session.budget, one, bucket, total_ms, now)) for one in batch
        ]
        while not session.closed:
            run_round(left, session.handshake)
            if left:
                session.window.note_arrival(left[-1].command.reply_bytes)
            if session.router.ring_wanted:
                session.wake_housekeeping()
            if not (left := [call for call in left if not call.ended]):
                break
            await self.sleep(max(0.0, min(call.due_ms for call in left) - now_ms()) / 1000)
        return [call.outcome if call.ended else call.operation.abandonment_error(CLOSED) for call in calls]

    def _own_session(self) -> Session:
        """Return this process's session. In a forked child, create a new one first."""
        session = self._session
        if session.process != getpid():
            inherited = session
            commands.renew_operation_ids()
            session = Session(self._seeds, self._handshake, inherited.router.unconnected_copy())
            session.closed = inherited.closed
            if not session.closed:
                session.wake_housekeeping()
            self._session = session
            inherited.close_inherited()
        return session


def _run_housekeeping(session: weakref.ref[Session], attention: SimpleQueue[None]) -> None:
    wait_s = 0.0
    while True:
        with contextlib.suppress(Empty):
            attention.get(timeout=wait_s)
        there = session()
        if there is None or there.closed:
            return
        wait_s = there.do_housekeeping()
        del there
