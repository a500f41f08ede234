"""Runs clients of a `conflicts=none` bucket on a real cluster. Its keys must be linearizable (check "register").

The clients and the check come from the simulator (`sim/storage/register_client.py`). This module sends their requests
through the client library, with its usual retries, and converts the replies. Times are µs since the load began, on
CLOCK_MONOTONIC.
"""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final

from quorate.base.errors import OutcomeUnknown, Unavailable
from quorate.base.failure import Failure
from quorate.base.keyspace import slot_of_name
from quorate.client.calls.asynchronous import AsyncCalls
from quorate.client.wire import commands
from quorate.client.wire.protocol import NO_SLOT, Command, Safety, encode
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.versions.record import EMPTY_CONTEXT, Sibling
from quorate.values.elements.changes import IF_ABSENT, IF_PRESENT, IF_UNCHANGED
from quorate.values.requests import ChangeElements, DataWrite
from quorate.values.versions.context_tokens import decode_context, encode_context
from quorate_testing.sim.base.buckets import BUCKET_REGISTERS
from quorate_testing.sim.base.random_streams import SeededRng, Streams
from quorate_testing.sim.storage.register_client import TURNS_MS, RegisterClient, RegisterHistory
from quorate_testing.trials.admin_client import ask
from quorate_testing.trials.cluster import RealCluster, TrialError
from quorate_testing.trials.workload import now_us

CLIENTS: Final = 4
"""The number of clients. It is small, because overlapping operations slow down the search for a linearization."""
FINAL_TIMEOUT_MS: Final = 5_000.0


class RegisterLoad:
    """The register clients and their history."""

    def __init__(self, cluster: RealCluster, streams: Streams, count: Callable[[str], None]) -> None:
        """`count` is called with the kind and outcome of each operation."""
        self.registers = RegisterHistory(streams.stream("registers").choice(TURNS_MS))
        self.issuing = False
        self.resting = False
        self.count = count
        self.locate = cluster.locate
        self._cluster = cluster
        self._clients = [RegisterClient(number, self, streams.stream("register", number)) for number in range(CLIENTS)]
        self._calls: list[AsyncCalls] = []
        """One connection pool for each client, indexed by its number."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._failure: BaseException | None = None
        self._began_us = now_us()

    @property
    def now_us(self) -> int:
        return now_us() - self._began_us

    async def start(self) -> None:
        """Create the bucket and start the clients. The cluster must be healthy."""
        cluster = self._cluster
        await ask(cluster.addresses()[0], cluster.password, "KV.BUCKET", BUCKET_REGISTERS.decode(), "conflicts=none")
        for _ in self._clients:
            calls = AsyncCalls(cluster.addresses(), cluster.password, FINAL_TIMEOUT_MS)
            self._calls.append(calls)
            await calls.start()
        self._began_us = now_us()
        self.issuing = True
        for client in self._clients:
            client.schedule_request()

    async def stop(self) -> None:
        """Send no new requests, and wait for those in flight. Raises any exception that ended a client."""
        self.issuing = False
        while self._tasks:
            await asyncio.wait(self._tasks)
        if self._failure is not None:
            raise self._failure

    async def read_all(self) -> None:
        """Read every key once more. Raises `TrialError` if one cannot be read."""
        for bucket, key in self.registers.names:
            invoked_us = self.now_us
            try:
                reply = await self._calls[0].execute(commands.get_command(bucket, key, None), bucket, None)
            except Unavailable as error:
                raise TrialError(f"a read of the conflicts=none key {key!r} failed after healing: {error}") from error
            self.registers.read(self.locate(bucket, key), _get_result(reply), invoked_us, self.now_us)

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        for calls in self._calls:
            await calls.close()
        self._calls.clear()

    def after_ms(self, delay_ms: float, callback: Callable[[], None]) -> None:
        async def wait() -> None:
            await asyncio.sleep(delay_ms / 1000)
            callback()

        self._start_task(wait())

    def any_node(self, client: int, rng: SeededRng) -> int:
        """Choose the routing, not a node: 0 lets the library route, and 1 uses a random node, which forwards."""
        return rng.below(2)

    def send(self, client: RegisterClient, node: int, request: GetRequest | DataWrite, entry: None) -> None:
        self._start_task(self._send_request(client, node, request))

    async def _send_request(self, client: RegisterClient, node: int, request: GetRequest | DataWrite) -> None:
        command, invoked_us = command_of(request), self.now_us
        if node:
            command.slot = NO_SLOT
        command.repeated = isinstance(request, DataWrite) and request.repeated
        result: GetResult | PutResult | Failure | None
        try:
            reply = await self._calls[client.number].execute(command, request.bucket, float(request.timeout_ms))
        except OutcomeUnknown:
            result = None
        except Unavailable as error:
            result = Failure("unavailable", str(error))
        else:
            result = _result_of(request, reply)
        client.on_answer(None, request, None, result, invoked_us)

    def _start_task(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            self._failure = self._failure or task.exception()


def command_of(request: GetRequest | DataWrite) -> Command:
    """The command that a user of the library would send for `request`."""
    bucket, key = request.bucket, request.key
    if isinstance(request, GetRequest):
        return commands.get_command(bucket, key, request.r or None)
    if isinstance(request, ChangeElements):
        (change,) = request.changes
        name = commands.name_of(bucket, key)
        if isinstance(change.value, int):
            head = encode(b"INCRBY", name, b"%d" % change.value)
            return Command("INCRBY", head, int, Safety.ONCE, slot_of_name(name))
        assert isinstance(change.value, bytes), "a string is exchanged"
        head = encode(b"GETSET", name, change.value)
        return Command("GETSET", head, bytes, Safety.ONCE, slot_of_name(name), also=type(None))
    condition = None
    if request.condition == IF_UNCHANGED:
        assert request.context is not None, "unchanged since then"
        condition = encode_context(request.context).encode()
    elif request.condition:
        condition = {IF_ABSENT: b"ABSENT", IF_PRESENT: b"PRESENT"}[request.condition]
    operation = commands.OPERATION_ID_MIN + request.operation
    if request.delete:
        return commands.delete_command(bucket, key, operation, None, None, False, condition)
    return commands.put_command(bucket, key, request.value, operation, None, None, None, None, None, False, condition)


def _result_of(request: GetRequest | DataWrite, reply: Any) -> GetResult | PutResult:
    if isinstance(request, GetRequest):
        return _get_result(reply)
    if isinstance(request, ChangeElements):
        return PutResult(EMPTY_CONTEXT, 1, (reply,))
    if isinstance(reply, list):
        before = _get_result(reply)
        return PutResult(before.context, 1, done=False, before=before)
    return PutResult(decode_context(reply), 1)


def _get_result(reply: list[Any]) -> GetResult:
    """Convert a reply to a `GetResult`. The result has no dots, because replies do not show them."""
    token, rows = reply
    return GetResult(decode_context(token), [Sibling(0, 0, time_ms << 16, value) for value, _, time_ms, _ in rows])
