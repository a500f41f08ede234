"""Runs the commands of the asynchronous client.

The first attempt is inline: pick a node, write, and await one future. If it fails, an `Operation` (the retry policy)
continues from that failure.

A `Session` holds the connections and tasks of one event loop, including one housekeeping task. A client has a session
for each loop that uses it: another `asyncio.run`, another thread, or a forked child.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Sequence
from functools import partial
from ssl import SSLContext
from time import monotonic
from typing import NoReturn

from msgspec.structs import replace

from quorate.base.errors import CallerError, Overloaded, QuorateError, Unavailable
from quorate.base.limits import (
    BYTES_PER_MS_MIN,
    CALLS_IN_FLIGHT_MAX,
    CONNECTIONS_PER_NODE,
    LOGIN_PATIENCE_MS,
    PROBE_TIMEOUT_MS,
    REQUEST_TIMEOUT_DEFAULT_MS,
    TLS_PATIENCE_MS,
)
from quorate.client.calls.exclusive_streams import ExclusiveStreams
from quorate.client.connections.handshake import Handshake
from quorate.client.connections.liveness import LivenessChecks
from quorate.client.connections.opening import open_connection
from quorate.client.connections.streams import LONG_ITERATION_MS, Connection, StreamNode, Traffic, now_ms
from quorate.client.index_checks import IndexChecks
from quorate.client.isolation import ISOLATION
from quorate.client.policy.housekeeping import HousekeepingSchedule, learn_ring
from quorate.client.policy.pauses import Pauses
from quorate.client.policy.retries import Operation, RetryBudget, awaits_live_node
from quorate.client.policy.routing import Router
from quorate.client.policy.window import CLOSED, Place
from quorate.client.running_transaction import refuse_write_in_transaction
from quorate.client.wire import commands
from quorate.client.wire.protocol import (
    LARGE_BYTES,
    AttemptFailure,
    Command,
    FailureKind,
    Reply,
    Safety,
    refused_as_late,
)


class Session:
    """A client's state in one event loop: connections, the ring, and the housekeeping task."""

    def __init__(self, seeds: Sequence[str], handshake: Handshake, router: Router[StreamNode]) -> None:
        self.traffic = Traffic()
        self.router = router
        self.closed = False
        self._seeds = seeds
        self._handshake = handshake
        self._retry_budget = RetryBudget()
        self._liveness = LivenessChecks(self.traffic, self.handshake)
        self.exclusive = ExclusiveStreams(self._retry_budget, self.handshake)
        self._housekeeping_wake_up = asyncio.Event()
        self._schedule = HousekeepingSchedule(now_ms())
        self._housekeeper: asyncio.Task[None] | None = None
        self._cancelled_write_nodes: dict[int, StreamNode] = {}
        """For each slot, the node that still has a write whose caller was cancelled.

        The slot's next write goes to the same node, so that it cannot overtake the cancelled one.
        """

    def handshake(self) -> Handshake:
        return replace(self._handshake, cluster_id=self.router.cluster_id)

    def check_open(self) -> None:
        if self.closed:
            raise CallerError("the client is closed; connect again")

    def wake_housekeeping(self) -> None:
        self._housekeeping_wake_up.set()
        if self._housekeeper is None or self._housekeeper.done():
            self._housekeeper = self.traffic.loop.create_task(self._run_housekeeping())

    def close(self) -> asyncio.Task[None] | None:
        """Close all connections, and return the cancelled housekeeping task. Call this in the session's own event
        loop."""
        self.closed = True
        housekeeper, self._housekeeper = self._housekeeper, None
        if housekeeper is not None:
            housekeeper.cancel()
        for node in self.router.all_nodes():
            if node.opening is not None:
                node.opening.cancel()
        for connection in list(self.traffic.connections):
            connection.abort(FailureKind.LOST, CLOSED)
        self._liveness.close()
        self.exclusive.close()
        self.traffic.queue.close()
        self.traffic.window.close()
        self.traffic.forget()
        return housekeeper

    async def execute(self, command: Command, bucket: bytes, total_ms: float, place: Place | None = None) -> Reply:
        """Run `command` with retries. `place` is set once the window has admitted a large call."""
        self.check_open()
        traffic = self.traffic
        is_crowded = len(traffic.queue.calls) > 0 or traffic.in_flight >= CALLS_IN_FLIGHT_MAX
        waited = is_crowded and place is None and command.size_bytes <= LARGE_BYTES
        if waited:
            await self._wait_in_queue(command, bucket, total_ms)
        # This repeats `is_large`, to spare each small call a function call.
        is_large = command.size_bytes > LARGE_BYTES or (
            command.safety is Safety.READ and traffic.window.reply_bytes > 0
        )
        if is_large and place is None:
            return await self._execute_in_window(command, bucket, total_ms)
        self._retry_budget.calls += 1
        started_ms = monotonic() * 1000.0
        node = self._choose_first_node(command, bucket)
        if node is None:
            return await self._run_with_retries(None, command, bucket, None, 0.0, total_ms, started_ms, place)
        if not (node.connections or waited) and place is None:
            # Queue the call, because connecting takes several loop iterations, and the program may start many more
            # calls before the current iteration ends.
            await self._wait_in_queue(command, bucket, total_ms)
            started_ms = monotonic() * 1000.0
        if place is None:
            command.transfer_ms = traffic.in_flight * command.size_bytes / BYTES_PER_MS_MIN
        command.address = node.address
        far_ms = self.router.far_ms(bucket, command)
        attempt_ms = self.router.attempt_ms(node, command, total_ms, total_ms, 0, far_ms)
        connection = node.best_connection(started_ms)
        if connection is None or traffic.in_flight >= CALLS_IN_FLIGHT_MAX:
            reply = await self._send(node, command, attempt_ms, total_ms)
        else:
            answer = self._send_on(connection, command, attempt_ms, total_ms, started_ms)
            if connection.is_delayed(started_ms) and len(node.connections) < CONNECTIONS_PER_NODE:
                self._open_another_connection(node, started_ms)
            try:
                reply = await answer
            except asyncio.CancelledError:
                self._on_cancelled(node, command)
                raise
        if reply.__class__ is command.expects:
            if node.failures:
                node.on_success()
            return reply
        return await self._run_with_retries(node, command, bucket, reply, attempt_ms, total_ms, started_ms, place)

    async def _execute_in_window(self, command: Command, bucket: bytes, total_ms: float) -> Reply:
        """Run a large call once the window has room for it. Its time limit starts then."""
        window, joined_ms = self.traffic.window, now_ms()
        admission: asyncio.Future[str] = self.traffic.loop.create_future()
        place = Place([command], total_ms, joined_ms, partial(_resolve, admission))
        try:
            window.join(place)
            self.traffic.watch()
            if admission.done():  # The program may start many more calls before this iteration of the loop ends.
                await asyncio.sleep(0)
            self._end_wait(await admission, command, bucket, total_ms, joined_ms)
            command.prepare()
            reply = await self.execute(command, bucket, place.limit_ms, place)
            window.note_outcome(command, reply, now_ms())
            return reply
        except QuorateError as error:
            window.note_outcome(command, error, now_ms())
            raise
        finally:
            window.leave(place, now_ms())

    def _on_cancelled(self, node: StreamNode, command: Command) -> None:
        """Handle a call that was cancelled while it waited for a reply, as by the application's own shorter timeout."""
        if command.safety is not Safety.READ:
            self._cancelled_write_nodes[command.slot] = node
        if node.silent_ms and not self.closed:
            node.avoid(now_ms())
            self._housekeeping_wake_up.set()
            _withdraw(node, command)

    def _choose_first_node(self, command: Command, bucket: bytes) -> StreamNode | None:
        node = self.router.choose(bucket, command)
        if self._cancelled_write_nodes and command.safety is not Safety.READ:
            before = self._cancelled_write_nodes.pop(command.slot, None)
            if before is not None and not (before.suspected or before.silent_ms or before.retired):
                return before
        return node

    async def _wait_in_queue(self, command: Command, bucket: bytes, total_ms: float) -> None:
        """Wait until the limit on requests in flight admits this call, whose time limit starts afterwards.

        Raises an error if the call is not admitted in time.
        """
        joined_ms = now_ms()
        self._end_wait(await self.traffic.wait_for_room(total_ms, retry=False), command, bucket, total_ms, joined_ms)

    def _end_wait(self, reason: str, command: Command, bucket: bytes, total_ms: float, joined_ms: float) -> None:
        """Record a call's time in a queue. Raises an error if there is a `reason` why it was not admitted."""
        now = now_ms()
        command.waited_ms += now - joined_ms
        if reason or self.closed:
            operation = Operation(self.router, self._retry_budget, command, bucket, total_ms, now)
            raise operation.abandonment_error(reason or CLOSED)

    async def _run_with_retries(
        self,
        node: StreamNode | None,
        command: Command,
        bucket: bytes,
        reply: Reply,
        attempt_ms: float,
        total_ms: float,
        started_ms: float,
        place: Place | None,
    ) -> Reply:
        """Retry `command` according to the retry policy, after its first attempt at `node` failed with `reply`."""
        operation = Operation(self.router, self._retry_budget, command, bucket, total_ms, started_ms)
        while True:
            if node is None:
                await asyncio.sleep(attempt_ms / 1000)
            elif command.accepts(reply):
                operation.succeeded(node)
                return reply
            elif not self.closed and self.traffic.window.try_restart(command, place, now_ms()):
                node.renew()  # Otherwise the unwanted replies would delay the new attempts.
                return await self._execute_in_window(command, bucket, place.base_limit_ms if place else total_ms)
            else:
                if refused_as_late(reply):
                    node.renew()
                elif isinstance(reply, AttemptFailure) and reply.kind is FailureKind.TIMED_OUT:
                    _withdraw(node, command)
                operation.failed(node, reply, attempt_ms, now_ms())
                self.wake_housekeeping()
            if self.closed:
                raise operation.abandonment_error(CLOSED)
            now = now_ms()
            node, attempt_ms = operation.next(now)
            if node is not None:
                reply = await self._send(node, command, attempt_ms, operation.remaining_ms(now), retry=True)

    async def _send(
        self, node: StreamNode, command: Command, attempt_ms: float, remaining_ms: float, retry: bool = False
    ) -> Reply:
        """Make one attempt at `node`, including connecting, and waiting while too many requests are in flight.

        A `retry` may exceed the usual limit, because the attempt that it replaces may still count as in flight.
        """
        deadline_ms = now_ms() + remaining_ms
        places = CALLS_IN_FLIGHT_MAX * 2 if retry else CALLS_IN_FLIGHT_MAX
        may_connect = True
        while not self.closed:
            now = now_ms()
            if node.retired:
                return AttemptFailure(FailureKind.NOT_SENT, "the node left the cluster")
            if not node.connections:
                if not may_connect:
                    return AttemptFailure(
                        FailureKind.NOT_SENT,
                        "the connection was lost immediately after it opened",
                        cause=FailureKind.LOST,
                    )
                may_connect = False
                failure = await self._wait_until_connected(node, min(node.connect_ms(attempt_ms), deadline_ms - now))
                if failure is not None:
                    self.traffic.admit()
                    return failure
            elif self.traffic.in_flight < places and (connection := node.best_connection(now)) is not None:
                left_ms = deadline_ms - now
                if left_ms <= 0 and command.safety is not Safety.READ:
                    return AttemptFailure(FailureKind.NO_ROOM, "the time limit ended before the write could be sent")
                left_ms = max(1.0, left_ms)
                try:
                    return await self._send_on(connection, command, max(1.0, min(attempt_ms, left_ms)), left_ms, now)
                except asyncio.CancelledError:
                    self._on_cancelled(node, command)
                    raise
            else:
                reason = await self.traffic.wait_for_room(deadline_ms - now)
                if reason:
                    return AttemptFailure(FailureKind.NO_ROOM, reason)
        return AttemptFailure(FailureKind.NOT_SENT, CLOSED)

    def _send_on(
        self, connection: Connection, command: Command, attempt_ms: float, left_ms: float, now: float
    ) -> asyncio.Future[Reply]:
        """Send one attempt. A write that cannot be retried gets all the time that is left."""
        if not command.is_sent_once():
            return connection.send(command.payload(attempt_ms, now, connection.node.distance_ms), attempt_ms, now)
        payload = command.payload(left_ms, now, connection.node.distance_ms)
        if awaits_live_node(command):
            return self._liveness.send(connection, payload, left_ms, now)
        return connection.send(payload, left_ms, now)

    def _open_another_connection(self, node: StreamNode, now: float) -> None:
        """Start opening one more connection to `node`, at most once a second."""
        if node.opening is None and now >= node.grow_at_ms:
            node.grow_at_ms = now + 1_000
            self._start_opening(node, node.connect_ms(PROBE_TIMEOUT_MS * 4))

    def _start_opening(self, node: StreamNode, timeout_ms: float) -> asyncio.Task[AttemptFailure | None]:
        if node.opening is None:
            if self._handshake.tls is not None or self.router.ring is None:
                timeout_ms = max(timeout_ms, TLS_PATIENCE_MS)
            handshake = self.handshake()
            if handshake.first_login:
                timeout_ms += LOGIN_PATIENCE_MS
            node.opening = asyncio.ensure_future(open_connection(node, self.traffic, handshake, timeout_ms))
            node.opening.add_done_callback(lambda _: setattr(node, "opening", None))
        return node.opening

    async def _wait_until_connected(self, node: StreamNode, timeout_ms: float) -> AttemptFailure | None:
        """Wait until `node` has a connection. Return None on success, or the failure."""
        opening = self._start_opening(node, timeout_ms)
        began_ms = now_ms()
        self.traffic.connecting += 1
        try:
            await asyncio.wait([opening], timeout=timeout_ms / 1000)
            if not opening.done() and now_ms() - began_ms > timeout_ms + LONG_ITERATION_MS:
                # Wait again, because the event loop was too busy to work on the connection.
                await asyncio.wait([opening], timeout=timeout_ms / 1000)
            # Before the ring is known, wait longer for a seed, which may simply be very far away.
            if not opening.done() and self.router.ring is None:
                await asyncio.wait([opening], timeout=2 * node.distance_ms / 1000)
            if not opening.done() and self._first_login_ms() and node.heard_ms > began_ms:
                await asyncio.wait([opening], timeout=self._first_login_ms() / 1000)
        except asyncio.CancelledError:
            if now_ms() - max(began_ms, node.heard_ms) > node.connect_ms(0.0):
                node.avoid(now_ms())
            raise
        finally:
            self.traffic.connecting -= 1
        if not opening.done():
            return AttemptFailure(FailureKind.NOT_SENT, f"no connection within {timeout_ms:.0f} ms")
        if opening.cancelled():
            return None
        # An exception such as KeyboardInterrupt was meant for the call that opened the connection, not for this one.
        if opening.exception() is not None:
            return AttemptFailure(FailureKind.NOT_SENT, "a signal handler interrupted the client")
        return opening.result()

    def _first_login_ms(self) -> float:
        """Return the extra time that a node gets for a first login, because checking a password is slow."""
        return LOGIN_PATIENCE_MS if self._handshake.password is not None and self.router.cluster_id is None else 0.0

    async def _run_housekeeping(self) -> None:
        """Poll for newer rings, probe suspected nodes and decay latency estimates, until the client is closed."""
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._schedule.wait_ms(self.router, now_ms()) / 1000):
                    await self._housekeeping_wake_up.wait()
            self._housekeeping_wake_up.clear()
            now = now_ms()
            self.traffic.check(now)
            self.router.decay_latencies(now)
            self.router.settle()
            # Ignore the probes' exceptions. If a signal handler raised one, it has already stopped the event loop, and
            # must not stop it again.
            await asyncio.gather(*(self._probe(node) for node in self.router.due_probes(now)), return_exceptions=True)
            if self._schedule.poll_is_due(self.router, now):
                with contextlib.suppress(QuorateError):
                    await self.learn_ring(PROBE_TIMEOUT_MS)

    async def _probe(self, node: StreamNode) -> None:
        command = commands.ping_command()
        if command.accepts(await self._send_with_own_timer(node, command, node.probe_ms())):
            node.on_probe_reply()

    async def _send_with_own_timer(self, node: StreamNode, command: Command, timeout_ms: float) -> Reply:
        """Make one attempt at `node` with its own timer. The housekeeping task cannot rely on the shared timeout check,
        because that task is what restarts the check."""
        timeout_ms += node.distance_ms
        more_ms = self._first_login_ms() + node.connect_ms(TLS_PATIENCE_MS)
        try:
            async with asyncio.timeout((2 * timeout_ms + more_ms) / 1000):
                return await self._send(node, command, timeout_ms, timeout_ms + more_ms)
        except TimeoutError:
            return AttemptFailure(FailureKind.TIMED_OUT, f"no answer within {2 * timeout_ms:.0f} ms")

    async def connect(self, total_ms: float) -> None:
        """Fetch the ring for the first time. Raises `Unavailable` or `CallerError`.

        A slow seed may be far away, so its connection attempt continues while the other seeds are tried.
        """
        pauses = Pauses(now_ms() + total_ms)
        seeds: list[StreamNode] = []
        try:
            while True:
                try:
                    await self._ask_for_ring(pauses.patience_ms(now_ms(), len(self._seeds)), seeds)
                    await self._find_region()
                    return
                except Unavailable as error:
                    pause_ms = pauses.next_ms(now_ms(), error.retry_after_ms if isinstance(error, Overloaded) else 0)
                    if not pause_ms:
                        raise
                await asyncio.sleep(pause_ms / 1000)
        finally:
            for node in seeds:
                node.retire()

    async def _find_region(self) -> None:
        """Choose the client's region by measuring distances. Slow measurements are finished in the background."""
        began_ms = now_ms()
        regions, command = self.router.regions, commands.ping_command()
        measured = regions.to_measure(int(began_ms * 1000))
        asked = {asyncio.ensure_future(self._send_with_own_timer(node, command, TLS_PATIENCE_MS)) for node in measured}
        try:
            while asked and (wait_ms := regions.patience_ms(now_ms() - began_ms)):
                _, asked = await asyncio.wait(asked, timeout=wait_ms / 1000, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in asked:
                task.cancel()
        for node in measured:
            if not node.measured:
                node.suspect(began_ms)
        self.router.settle()

    async def learn_ring(self, timeout_ms: float) -> None:
        """Fetch the ring, waiting at most `timeout_ms` for each node. Raises `Unavailable` or `CallerError`."""
        to_close: list[StreamNode] = []
        try:
            await self._ask_for_ring(timeout_ms, to_close)
        finally:
            for other in to_close:
                other.retire()

    async def _ask_for_ring(self, timeout_ms: float, to_close: list[StreamNode]) -> None:
        steps = learn_ring(self.router, self._seeds, to_close)
        with contextlib.suppress(StopIteration):
            node, command = next(steps)
            while True:
                node, command = steps.send(await self._send_with_own_timer(node, command, timeout_ms))


def _resolve(admission: asyncio.Future[str], reason: str) -> None:
    if not admission.done():  # Otherwise its caller was cancelled.
        admission.set_result(reason)


def _withdraw(node: StreamNode, command: Command) -> None:
    """Close the connections to `node`, once no other call waits on them, if `command` is a write without a deadline.

    Nothing else stops the kernel from delivering such a write, or shows the node that its caller has given up.
    """
    if command.safety is not Safety.READ and not command.dated:
        node.renew()


class AsyncCalls:
    """Implements `Calls` for the asynchronous client. One object can be used from several event loops."""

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
        self._session = Session(seeds, self._handshake, Router(StreamNode, region, seeds if direct else ()))
        """The session that was used most recently."""
        self._sessions = {self._session.traffic.loop: self._session}

    def __str__(self) -> str:
        return ",".join(self._seeds)

    def __reduce__(self) -> NoReturn:
        raise TypeError(commands.NOT_PICKLED)

    async def start(self) -> None:
        """Fetch the ring from the first seed that responds. Raises `Unavailable` or `CallerError`."""
        try:
            await self._session.connect(self.timeout_ms)
        except BaseException as error:
            failure = error
        else:
            self._session.wake_housekeeping()
            return
        await self.close()
        raise failure

    @property
    def cluster_id(self) -> str:
        """The id of the connected cluster, or an empty string before `start`."""
        return self._session.router.cluster_id or ""

    def member_addresses(self) -> list[str]:
        ring = self._session.router.ring
        return [] if ring is None else [member.client_address for member in ring.members]

    async def close(self) -> None:
        """Close all connections. Calls in progress fail as if their connections were lost."""
        current = self._session_of_running_loop()
        try:
            await current.exclusive.finish_withdrawals(self.timeout_ms)
        except BaseException:
            self._close_sessions(current)
            raise
        if (ending := self._close_sessions(current)) is not None:
            # Wait without raising: an error of the housekeeping task is irrelevant to the caller of `close`.
            await asyncio.wait([ending])

    def _close_sessions(self, current: Session) -> asyncio.Task[None] | None:
        ending = current.close()
        for loop, session in list(self._sessions.items()):
            session.closed = True
            if not session.traffic.inherited:
                with contextlib.suppress(RuntimeError):  # That session's event loop is already closed.
                    loop.call_soon_threadsafe(session.close)
        return ending

    def execute(self, command: Command, bucket: bytes, timeout_ms: float | None) -> Awaitable[Reply]:
        total_ms = self.timeout_ms if timeout_ms is None else commands.check_timeout(timeout_ms)
        return self._begin_call(command, timeout_ms).execute(command, bucket, total_ms)

    def execute_exclusively(self, command: Command, bucket: bytes, wait_ms: float) -> Awaitable[Reply]:
        session = self._begin_call(command, None)
        session.check_open()
        return session.exclusive.run(session, command, bucket, self.timeout_ms, wait_ms)

    def _begin_call(self, command: Command, timeout_ms: float | None) -> Session:
        """Return the session that runs `command`. Raises `CallerError` if the caller may not send it."""
        command.is_limit_default = timeout_ms is None and self._given_timeout_ms is None
        session = self._session
        if session.traffic.loop is not asyncio.get_running_loop() or session.traffic.inherited:
            session = self._session_of_running_loop()
        if ISOLATION.holders:
            ISOLATION.check(session.router.ring)
        if command.safety is not Safety.READ:
            refuse_write_in_transaction()
        return session

    def can_wait(self) -> bool:
        return self._session_of_running_loop().exclusive.can_wait()

    def level(self) -> int:
        return self._session.router.level

    def with_own_connections(self) -> AsyncCalls:
        """Return a copy with its own connections and latency estimates, for long polls."""
        own = self._handshake
        other = AsyncCalls(self._seeds, own.password, self._given_timeout_ms, own.tls, client_name=own.client_name)
        other._session.router = self._session.router.unconnected_copy()
        return other

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def execute_many(self, batch: Sequence[Command], bucket: bytes, timeout_ms: float | None) -> list[Reply]:
        if timeout_ms is not None:
            commands.check_timeout(timeout_ms)
        if ISOLATION.holders:
            ISOLATION.check(self._session.router.ring)
        if batch and batch[0].safety is not Safety.READ:
            refuse_write_in_transaction()
        return list(await asyncio.gather(*[self._reply_or_error(command, bucket, timeout_ms) for command in batch]))

    async def _reply_or_error(self, command: Command, bucket: bytes, timeout_ms: float | None) -> Reply:
        try:
            return await self.execute(command, bucket, timeout_ms)
        except QuorateError as error:
            return error

    def _session_of_running_loop(self) -> Session:
        """Return the session of the running event loop. On first use in a loop, create one with the known ring."""
        loop = asyncio.get_running_loop()
        before, session = self._session, self._sessions.get(loop)
        if session is None or session.traffic.inherited:
            session = Session(self._seeds, self._handshake, before.router.unconnected_copy())
            session.closed = before.closed
            if not session.closed:
                session.wake_housekeeping()
            for other in list(self._sessions):
                if other.is_closed():
                    del self._sessions[other]
            self._sessions[loop] = session
        self._session = session
        return session
