"""Runs the pipelined reads of always-writable keys with one `{tag}` side by side, and keeps their order.

A read must not show an older state than the read before it. That can happen only if the earlier one has found a write
that began after the later one was sent. So if a read finds a write that may be recent, the keys behind it are read
again. A version that was found before they were sent needs no further pass. Each command then runs on its last result.
"""

from collections import deque
from functools import partial
from itertools import islice
from typing import Final

from msgspec.structs import replace

from quorate.api.resp.call import Call, ClientCall, DataCommand, until_served
from quorate.api.resp.command import Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.overload_retries import FastPathSession
from quorate.api.resp.traffic.pipeline import PendingReply
from quorate.base import steps
from quorate.base.failure import Failure
from quorate.base.keyspace import hashed_part
from quorate.data.keys import recent_time_at, shows_new_write
from quorate.data.run_command import run_command
from quorate.dynamo.requests import GetReply, GetRequest, GetResult
from quorate.interface.store import KeyStore


def add_read(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    fast_path = command.fast_path
    if fast_path is not None and fast_path.in_read_run is not None:
        fast_path.in_read_run(connection, arguments)
        return
    assert command.run is not None, "it is a data command"
    call = ClientCall(connection)
    call.command = arguments
    read_in_run(connection, arguments[1], call.pending, partial(_run_on_result, call, command.run, arguments))


def read_in_run(connection: RespConnection, name: bytes, pending: PendingReply, reply: GetReply) -> None:
    """Read the key `name` for the command of `pending`, after the earlier reads of its tag."""
    bucket, key = connection.state.key(name)
    tag = hashed_part(name)
    reads: _TaggedReads | None = connection.pipeline.reads_by_tag.get(tag)
    if reads is None:
        reads = connection.pipeline.reads_by_tag[tag] = _TaggedReads(connection, tag)
    reads.add(_Read(GetRequest(bucket, key), pending, reply))


def _run_on_result(call: Call, run: DataCommand, arguments: list[bytes], result: GetResult | Failure) -> None:
    if isinstance(result, GetResult):
        call.adjust(local_reader=_Prefetched(call.store, result))
        run_command(call, until_served(call, run, arguments), call.reply)
    else:
        call.reply(result)


class _Prefetched:
    """Gives a command the result that was read for it. It asks again only if that has become unreadable."""

    def __init__(self, store: KeyStore, result: GetResult) -> None:
        self._store: Final = store
        self._results: Final = [result]

    def get(self, request: GetRequest, reply: GetReply) -> None:
        if self._results:
            reply(self._results.pop())
        else:
            self._store.get(request, reply)


class _Read:
    def __init__(self, request: GetRequest, pending: PendingReply, reply: GetReply) -> None:
        self.request = request
        self.pending: Final = pending
        self.reply: Final = reply
        self.result: GetResult | Failure | None = None
        self.earlier: GetResult | None = None
        """The result of the last pass."""

    def has_found_new_write(self, recent_time: int) -> bool:
        found = self.result
        earlier = None if self.earlier is None else self.earlier.context
        return isinstance(found, GetResult) and shows_new_write(found, earlier, recent_time)

    def forget_result(self) -> None:
        if isinstance(self.result, GetResult):
            self.earlier = self.result
            self.request = replace(self.request, is_internal=True)
        self.result = None


class _TaggedReads:
    """The unanswered reads of one connection and tag. The first `_sent_count` belong to the current pass."""

    def __init__(self, connection: RespConnection, tag: bytes) -> None:
        self._connection: Final = connection
        self._tag: Final = tag
        self._reads: Final[deque[_Read]] = deque()
        self._sent_count = 0
        self._running_count = 0
        self._recent_time: Final = recent_time_at(connection.server.clock.wall_ms())

    def add(self, read: _Read) -> None:
        self._reads.append(read)
        if self._sent_count + 1 == len(self._reads):
            self._send([read])

    def _send(self, reads: list[_Read]) -> None:
        self._sent_count += len(reads)
        self._running_count += len(reads)
        for read in reads:
            self._connection.store.get(read.request, partial(self._on_first_attempt, read))

    def _on_first_attempt(self, read: _Read, result: GetResult | Failure) -> None:
        if isinstance(result, GetResult):
            self._on_result(read, result)
        else:
            session = FastPathSession(read.pending)
            steps.run(session.retry(session.store.get, read.request, result), partial(self._on_result, read))

    def _on_result(self, read: _Read, result: GetResult | Failure) -> None:
        read.result = result
        self._running_count -= 1
        if not self._running_count:
            self._end_pass()

    def _end_pass(self) -> None:
        """Answer the reads up to the first that has found a new write, and send the others again."""
        reads = self._reads
        ended = [reads.popleft()]
        while len(ended) < self._sent_count and not ended[-1].has_found_new_write(self._recent_time):
            ended.append(reads.popleft())
        for read in reads:
            read.forget_result()
        self._sent_count = 0
        if reads:
            # While keys keep changing, each pass answers only a few reads, so it must not repeat them all.
            count = len(reads) if ended[-1].earlier is None else 2 * len(ended)
            self._connection.server.scheduler.call_soon(partial(self._begin_pass, count))
        else:
            del self._connection.pipeline.reads_by_tag[self._tag]
        for read in ended:
            assert read.result is not None, "its pass has ended"
            read.reply(read.result)

    def _begin_pass(self, count: int) -> None:
        self._send(list(islice(self._reads, count)))
