"""Sends the pipelined SETs of one `{tag}` together, as a *run*, which their coordinator stores in order.

The coordinator refuses a put that could overtake the one before it (`node.available.put_runs`), and so all that follow.
Those wait until the earlier puts have ended, and then begin a new run.
"""

from collections import deque
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.api.resp import replies
from quorate.api.resp.call import Call, ClientCall, announce_put
from quorate.api.resp.command import Command
from quorate.api.resp.connection import RespConnection
from quorate.base import steps
from quorate.base.admission.limit import ABANDONED
from quorate.base.failure import Failure
from quorate.base.keyspace import hashed_part
from quorate.data.session import send_write
from quorate.dynamo.requests import PutResult
from quorate.values.put_runs import OUT_OF_ORDER, RunPlace
from quorate.values.requests import PutRequest


def add_set(connection: RespConnection, command: Command, arguments: list[bytes]) -> None:
    call = ClientCall(connection)
    request = command.traits["put_of"](call, arguments)
    tag = hashed_part(arguments[1])
    sets: _TaggedSets | None = connection.pipeline.sets_by_tag.get(tag)
    if sets is None:
        sets = connection.pipeline.sets_by_tag[tag] = _TaggedSets(connection, tag)
    sets.add(_Set(call, request))


class _Set:
    def __init__(self, call: Call, request: PutRequest) -> None:
        self.call: Final = call
        self.request = request
        self.index = 0
        """Its place in the run in which it was last sent."""


class _TaggedSets:
    """The unanswered SETs of one connection and tag."""

    def __init__(self, connection: RespConnection, tag: bytes) -> None:
        self._connection: Final = connection
        self._tag: Final = tag
        self._run = self._new_run_id()
        self._sent_count = 0
        self._running_count = 0
        self._refused: list[_Set] = []
        self._waiting: Final[deque[_Set]] = deque()

    def add(self, one: _Set) -> None:
        if self._refused or self._waiting:
            self._waiting.append(one)
        else:
            self._running_count += 1
            self._send(one)

    def _new_run_id(self) -> int:
        return int(self._connection.server.database.random() * 2**53)

    def _send(self, one: _Set) -> None:
        one.index = self._sent_count
        self._sent_count += 1
        one.request = replace(one.request, place=RunPlace(self._run, one.index))
        connection = self._connection
        send_write(connection.store.put, connection.gave_up, one.request, partial(self._on_first_attempt, one))

    def _on_first_attempt(self, one: _Set, result: PutResult | Failure) -> None:
        if isinstance(result, PutResult) or result == OUT_OF_ORDER:
            self._on_result(one, result)
        else:
            send = partial(send_write, self._connection.store.put, self._connection.gave_up)
            steps.run(one.call.retry(send, one.request, result), partial(self._on_result, one))

    def _on_result(self, one: _Set, result: PutResult | Failure) -> None:
        connection = self._connection
        is_refused = not isinstance(result, PutResult) and result == OUT_OF_ORDER
        if is_refused:
            self._refused.append(one)
        self._running_count -= 1
        if not self._running_count:
            self._end_run()
        if not is_refused:
            if connection.announces:
                announce_put(one.call.pending, one.request, result)
            one.call.reply(replies.OK if isinstance(result, PutResult) else result)

    def _end_run(self) -> None:
        if self._refused or self._waiting:
            self._connection.server.scheduler.call_soon(self._begin_next_run)
        else:
            del self._connection.pipeline.sets_by_tag[self._tag]

    def _begin_next_run(self) -> None:
        """Send twice as many puts as the last run has ended. If all were sent, each refusal would repeat them all."""
        count = 2 * (self._sent_count - len(self._refused))
        self._waiting.extendleft(sorted(self._refused, key=lambda one: -one.index))
        self._refused = []
        self._run = self._new_run_id()
        self._sent_count = 0
        sets = [self._waiting.popleft() for _ in range(min(count, len(self._waiting)))]
        self._running_count = len(sets)
        for one in sets:
            if self._connection.flow.transport is None:
                self._sent_count += 1
                self._on_result(one, ABANDONED)
            else:
                self._send(one)
