"""Runs a blocking command: it tries once, and then waits in a queue for each of its keys
(`data.waiting`).

As in Redis, the connection runs no other command until the reply, and the command does not wait in a transaction or
script. It needs a `conflicts=none` bucket, where each element goes to one client.

A client that has disconnected or lost its rights must not consume an element. That is checked before the pop, and again
just before the reply is written. If the second check fails, the element is requeued. TCP cannot tell a half close from
a close, so a half close also ends the command, with a null reply. A reply counts as delivered once it is written to the
socket.

`pops` resolves writes with an unknown outcome, and requeues elements.
"""

from collections import deque
from collections.abc import Callable, Hashable, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple, Unpack

from quorate.api.resp import replies
from quorate.api.resp.call import Call, ClientCall, until_served
from quorate.api.resp.command import BLOCKING, PROGRAM_ARGUMENTS_MAX, Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.leader.command_programs import leader_keys_of, new_program
from quorate.api.resp.leader.messages import Program, Ran
from quorate.api.resp.leader.programs import SentAttempt
from quorate.api.resp.pops import POP_IN_DOUBT, Pop, run_nonblocking_pop
from quorate.api.resp.traits import Traits
from quorate.api.sockets import keep_alive
from quorate.base import limits
from quorate.base.admission.pressure import retry_delay_ms
from quorate.base.failure import Failure
from quorate.data.failures import NOT_SERVING, Failed
from quorate.data.fan_out import for_each
from quorate.data.keys import Key, require_no_conflicts
from quorate.data.run_command import outcome_of, run_command
from quorate.data.session import Operation, Session
from quorate.data.transactions.runner import atomically
from quorate.data.types import queues
from quorate.data.waiting import POLL_MS, Timer, WaitQueue
from quorate.dynamo.versions.record_types import Context

_CLIENT_DISCONNECTED: Final = Failure("caller", "the client has disconnected")
_REPEAT_ATTEMPT: Final = Failure("overloaded", "the attempt has taken nothing, and is repeated", [], 10)
"""An internal failure that makes the attempt start again. The client never sees it."""
_PREFERRED_KEY_WAIT_MS: Final = 50
"""A pop on several keys must prefer the first key that has elements. If a client is woken for a later key, it waits
this long for its turn on the earlier one, which the clients ahead of it may empty first."""
_LINES_PER_STEP: Final = 256
"""The most wait queues that a client joins or leaves in one iteration of the event loop."""
_INPUT_FULL_ERROR: Final = replies.error(
    "ERR", "too many commands were sent behind a blocked command; the connection closes. Use another one for them"
)
"""The reply to a blocked client that has filled the input buffer with further commands."""


class Taken(NamedTuple):
    """The reply of a successful attempt, and how to undo it."""

    reply: bytes
    undo: Callable[[Session], Operation[Failure | None]] | None = None

    async def requeue(self, session: Session) -> Failure | None:
        return None if self.undo is None else await self.undo(session)


class Request(NamedTuple):
    """A parsed blocking command."""

    keys: list[Key]
    """The keys to wait for."""
    take: Callable[[Call, Sequence[Key], bool], Operation[Taken | None]]
    """Tries to pop from some of `keys` inside a transaction, and returns None if they are empty. Its last argument is
    true once the client has waited."""
    timeout_ms: float | None
    """The timeout. Zero waits for ever, and None does not wait at all."""
    wanted: Hashable
    """What the command consumes, such as a list's elements. Commands that compete for the same thing share a wait
    queue. None if the command only reads."""
    other_keys: tuple[Key, ...] = ()
    """Further keys that `take` uses."""
    null: Callable[[bool], bytes] = replies.null_array
    """Encodes the reply that the command gives inside a transaction if there is nothing to pop."""
    offers: Callable[[Session, Key], Operation[bool]] | None = None
    """Tests whether a key has something to pop. It is set only for commands that prefer their earlier keys to later
    ones."""
    pop: tuple[queues.PopRequest, Callable[[Any], Taken]] | None = None
    """A description of the pop that can be sent to the leader, and the function that encodes its result."""


def make_pop_request(
    take: queues.PopRequest, reply_of: Callable[[Any], bytes], timeout_ms: float | None = None
) -> Request:
    """Build the request of a pop or move. `reply_of` encodes what it has taken."""

    def encode(taken: queues.Popped | queues.Moved) -> Taken:
        return Taken(reply_of(taken), taken.requeue)

    async def take_here(inside: Call, keys: Sequence[Key], waited: bool) -> Taken | None:
        taken = await take._replace(keys=list(keys), skips_other_types=waited).run(inside)
        return None if taken is None else encode(taken)

    offers = partial(queues.holds_collection, kind=take.kind)
    if take.target is None:
        return Request(take.keys, take_here, timeout_ms, take.kind, offers=offers, pop=(take, encode))
    return Request(take.keys, take_here, timeout_ms, take.kind, (take.target,), replies.null, pop=(take, encode))


def _taken_by_command(ran: Ran) -> Taken | None:
    """Return what a blocking command took when the leader ran it, or None if it found nothing."""
    found = ran.taken()
    return Taken(ran.replies[0], None if found is None else found.requeue) if ran.replies else None


class BlockedClient:
    """The state machine of one blocking command. It stays in `connection.pipeline.blocked` until it has replied."""

    def __init__(self, call: Call, command: Command, arguments: list[bytes], request: Request) -> None:
        self._call = call
        self._connection = connection = call.connection
        self._server = server = connection.server
        self._login = connection.state.login
        self._command = command
        self._arguments = arguments
        self._request = request
        self._null_reply = replies.null_array(call.resp3)
        self.since_ms = 0 if request.wanted is None else server.clock.wall_ms()
        self._deadline_ms = server.clock.monotonic_ms() + request.timeout_ms if request.timeout_ms else None
        self._deadline_timer: Timer | None = None
        self._retry_timer: Timer | None = None
        self._wait_queues: list[WaitQueue] = []
        self._queues_to_join: deque[tuple[Key, Context]] = deque()
        """The keys whose wait queues the client has yet to join, each with the version that the client last read."""
        self._queues_to_leave: dict[Key, tuple[WaitQueue, bool]] = {}
        """The wait queues that the client has yet to leave. Each has a flag that is true if the client has its turn in
        that queue."""
        self._is_step_scheduled = False
        self._queues_with_turn: deque[WaitQueue] = deque()
        """The wait queues in which it is this client's turn. The next attempt uses the first of them."""
        self._pop: Pop[Taken] | None = None
        """The current attempt to pop. It stays set until its elements are delivered or requeued."""
        self._has_waited = False
        self._preferred_key: Key | None = None
        """A non-empty key that comes earlier in the command than the key that woke the client, and so has priority. The
        client waits for its turn on this key, but only once."""
        self._preferred_key_until_ms = 0.0
        self._timed_out = False
        self._failing_since_ms: float | None = None
        self._refusal = b""
        """The reply to send instead of elements, once the client has disconnected or lost its rights."""
        self._versions_by_key: dict[Key, Context] = {}
        self._reply = b""
        """The reply with the popped elements, until `hand_over` delivers it."""
        connection.flow.block(call.pending, self)

    def is_waiting(self) -> bool:
        """True if the command is blocked, and False while its first attempt to pop is still running."""
        return self._has_waited or self._pop is None

    def is_popping(self) -> bool:
        return self._pop is not None

    def advance(self) -> None:
        """Take the next step of the state machine, unless an attempt is in flight."""
        connection = self._connection
        if self._pop is not None or self._call.pending not in connection.pipeline.blocked:
            return
        # Pop only if this command is the next to reply. Otherwise the element could be stuck behind a blocked command.
        ready = next(iter(connection.pipeline.blocked)) is self._call.pending and not connection.flow.writing_paused
        ready = ready and not (self._server.is_stopping or connection.flow.is_held)
        if (self._has_waited or not ready) and not self._may_take():
            self._finish_with_reply(self._refusal)
        elif self._timed_out:
            self._finish_with_reply(self._refusal or self._null_reply)
        elif not ready:
            self._leave_all_queues()
            self._advance_later(POLL_MS)
        elif self._queues_with_turn:
            self._attempt_next_queue()
        elif not self._wait_queues:
            self._attempt(self._request.keys)

    def serve(self, queue: WaitQueue) -> None:
        """Called when it is this client's turn in `queue`."""
        if queue.key in self._queues_to_leave:
            self._queues_to_leave[queue.key] = (queue, True)
            self._leave_queue(queue.key)
        else:
            self._queues_with_turn.append(queue)
            self._advance_or_defer()

    def wake(self) -> None:
        """Schedule the next step of the state machine."""
        self._advance_later(0)

    def hand_over(self) -> None:
        """Deliver the popped elements, or requeue them. Called when it is this reply's turn, or on a disconnect."""
        reply = self._reply
        self._reply = b""
        if not reply:
            if not self._connection.open:
                self.wake()
        elif self._may_deliver():
            self._end_attempt()
            self._finish_with_reply(reply)
        else:
            self._requeue_elements()

    def _may_deliver(self) -> bool:
        """True if the client is still connected and allowed to get elements. If not, this sets `_refusal`."""
        connection = self._connection
        if not self._refusal:
            account = self._server.logins.rights_of(self._login)
            self._refusal = connection.state.denial(self._command, self._arguments, account)
        if not self._refusal and connection.presence.has_closed():
            self._refusal = self._null_reply
        if not self._refusal and self._has_waited and connection.flow.backlogged:
            # End the wait: with the input buffer full, the node would not notice a disconnect.
            self._refusal = _INPUT_FULL_ERROR
        return not self._refusal

    def _may_take(self) -> bool:
        """True if the client may pop. A node that is shutting down delivers what it has popped, but pops no more."""
        flow = self._connection.flow
        if self._may_deliver() and (flow.closing or flow.is_last_pipeline):
            self._refusal = self._null_reply
        return not self._refusal

    def _finish_in_doubt(self) -> None:
        """Reply to the client while the pop's outcome is still unknown."""
        if self._may_deliver():
            self._refusal = replies.failure(POP_IN_DOUBT)
        self._finish_with_reply(self._refusal)

    def _attempt_next_queue(self) -> None:
        left_ms = self._preferred_key_until_ms - self._server.clock.monotonic_ms()
        if left_ms > 0:
            places = [place for place, queue in enumerate(self._queues_with_turn) if queue.key == self._preferred_key]
            if not places:
                self._advance_later(left_ms)
                return
            self._queues_with_turn.rotate(-places[0])
            self._preferred_key_until_ms = 0.0
        self._attempt([self._queues_with_turn[0].key])

    def _attempt(self, keys: list[Key]) -> None:
        """Start an attempt to pop from `keys`."""
        pop = self._pop = Pop(self._connection.state, [*keys, *self._request.other_keys], self._finish_in_doubt)
        program = self._program_for(keys)
        if program is None:
            self._on_leader_result(pop, keys, None)
            return
        pop.is_at_leader = True
        sent = SentAttempt(self._call, pop, program, partial(self._on_leader_result, pop, keys))
        if program.take is None:
            sent.keys = self._request.keys
        sent.send(False)

    def _program_for(self, keys: list[Key]) -> Program | None:
        """Return the attempt as work for the leader. Two kinds always run on this node: periodic polls, which usually
        only read, and pops from a key other than the first, which must check the earlier keys."""
        request = self._request
        is_check = bool(self._queues_with_turn) and not self._queues_with_turn[0].is_woken
        if request.wanted is None or is_check or not self._may_take():
            return None
        if request.pop is None:
            return Program(command=self._arguments) if len(self._arguments) <= PROGRAM_ARGUMENTS_MAX else None
        if keys[0] != request.keys[0]:
            return None
        take = request.pop[0]._replace(keys=keys, skips_other_types=True) if self._has_waited else request.pop[0]
        return Program(take, command=self._arguments if self._connection.announces else None)

    def _on_leader_result(self, pop: Pop[Taken], keys: list[Key], ran: Ran | Failure | None) -> None:
        request = self._request
        if ran is None:
            pop.run_here(self._call, partial(self._take_in_transaction, keys), self._on_attempt)
            return
        if not isinstance(ran, Ran):
            self._on_attempt(ran)
            return
        if request.pop is None:
            keys = request.keys
            taken = _taken_by_command(ran)
        else:
            taken = None if (found := ran.taken()) is None else request.pop[1](found)
        if taken is None:
            self._versions_by_key = dict(zip(keys, ran.seen, strict=True))
        self._on_attempt(taken)

    async def _take_in_transaction(self, keys: list[Key], call: Call) -> Taken | None:
        workspace = call.workspace
        assert workspace is not None, "this is the body of a transaction"
        taken = await self._request.take(call, keys, self._has_waited)
        for key in keys if call.pushed else ():
            # XREADGROUP and a list rotation write the key that they block on. Do not count that write as a push, or the
            # client would wait for itself to pop.
            call.pushed.pop(key, None)
        if taken is None:
            self._versions_by_key = {key: workspace.reads[key].context for key in keys}
        elif not self._may_take():
            raise Failed(_CLIENT_DISCONNECTED)
        elif self._preferred_key is None and (earlier := await self._first_nonempty_key_before(keys[0])):
            self._preferred_key, self._preferred_key_until_ms = (
                earlier,
                self._server.clock.monotonic_ms() + _PREFERRED_KEY_WAIT_MS,
            )
            raise Failed(_REPEAT_ATTEMPT)
        return taken

    async def _first_nonempty_key_before(self, key: Key) -> Key | None:
        """Return the first key before `key` that has elements. One transaction may have filled several keys, and their
        wait queues wake in any order.

        The reads stay outside the pop's transaction, which would otherwise have to write intents to these keys.
        """
        keys = self._request.keys
        offers = self._request.offers
        if offers is None or key == keys[0]:
            return None
        session = self._call.fork()
        earlier = keys[: keys.index(key)]
        found = await outcome_of(session, for_each(session, earlier, partial(offers, session)))
        return None if isinstance(found, Failure) or True not in found else earlier[found.index(True)]

    def _on_attempt(self, result: Taken | Failure | None) -> None:
        pop = self._pop
        assert pop is not None, "an attempt ends once"
        pop.record(result)
        if isinstance(result, Taken) and self._refusal:
            self._leave_all_queues()
            self._requeue_elements()
        elif isinstance(result, Taken):
            self._reply = result.reply
            self._call.hold(len(result.reply))
            if self._connection.open:
                self._connection.flush_soon()  # Send the reply before unsubscribing from changes of the keys.
            self._leave_all_queues()
            if not self._connection.open:
                self.hand_over()
        elif result is not None:
            self._end_attempt()
            self._on_failure(result, pop.may_have_taken, pop.began_ms)
        else:
            self._end_attempt()
            self._start_waiting()

    def _on_failure(self, failure: Failure, has_taken: bool, began_ms: float) -> None:
        """Handle a failed attempt. Every client retries on a busy node. A waiting client also retries during a short
        outage, such as the loss of a replica."""
        now_ms = self._server.clock.monotonic_ms()
        if self._failing_since_ms is None:
            self._failing_since_ms = now_ms
        failing_ms = now_ms - self._failing_since_ms
        is_busy = retry_delay_ms(self._server.store.pressure, failure, failing_ms, now_ms - began_ms) > 0
        may_pass = failure.kind in ("unavailable", "overloaded") or (failure.kind == "unknown" and not has_taken)
        if self._refusal or (has_taken and failure.kind == "unknown" and not self._may_deliver()):
            self._finish_with_reply(self._refusal)
        elif failure == _REPEAT_ATTEMPT:
            self._advance_later(0)
        elif not is_busy and not (may_pass and self._has_waited and failing_ms <= limits.ISOLATED_MS_MAX):
            self._finish_with_reply(replies.failure(failure))
        else:
            if self._queues_with_turn:
                self._queues_with_turn.popleft().on_failed()
            self._advance_later(0 if self._wait_queues else POLL_MS)

    def _start_waiting(self) -> None:
        """Start or resume waiting, after an attempt has found nothing."""
        server = self._server
        self._failing_since_ms = None
        if not self._has_waited:
            self._has_waited = True
            keep_alive(self._connection.transport)
            if self._deadline_ms is not None:
                left_ms = max(0.0, self._deadline_ms - server.clock.monotonic_ms())
                self._deadline_timer = Timer(server.scheduler, left_ms, self._on_timeout)
        if self._queues_with_turn:
            queue = self._queues_with_turn.popleft()
            queue.on_nothing_found(self._versions_by_key[queue.key])
        elif not self._wait_queues:
            self._queues_to_join.extend(self._versions_by_key.items())
            self._join_next_queues()
        self._advance_or_defer()

    def _advance_or_defer(self) -> None:
        """Call `advance`. If the command has many keys, defer the call to the next iteration of the event loop, because
        attempts on local keys never yield to other requests."""
        if len(self._request.keys) <= _LINES_PER_STEP:
            self.advance()
        elif not self._is_step_scheduled:
            self._is_step_scheduled = True
            self._server.scheduler.call_soon(self._run_deferred_step)

    def _run_deferred_step(self) -> None:
        self._is_step_scheduled = False
        self._leave_next_queues()
        self._join_next_queues()
        self.advance()

    def _join_next_queues(self) -> None:
        """Join the wait queues of the next few keys. No write is missed, because each key is watched from the version
        that the client last read."""
        wanted = self if self._request.wanted is None else self._request.wanted
        for _ in range(min(len(self._queues_to_join), _LINES_PER_STEP)):
            key, seen = self._queues_to_join.popleft()
            if key in self._queues_to_leave:
                self._leave_queue(key)
            self._wait_queues.append(self._server.database.lines.join(self, key, wanted, seen))
        if self._queues_to_join:
            self._advance_or_defer()

    def unblock(self, reply: bytes | None) -> None:
        """End the wait for CLIENT UNBLOCK. Unlike a timeout, this requeues any elements that a running attempt pops,
        because CLIENT UNBLOCK has already reported success."""
        self._refusal = self._refusal or reply or self._null_reply
        self._on_timeout()

    def _on_timeout(self) -> None:
        self._timed_out = True
        self.advance()

    def _requeue_elements(self) -> None:
        assert self._pop is not None, "it has taken something"
        self._pop.requeue(self._on_requeued)

    def _on_requeued(self) -> None:
        self._end_attempt()
        self._finish_with_reply(self._refusal)

    def _end_attempt(self) -> None:
        assert self._pop is not None, "an attempt ends once"
        self._pop.end()
        self._pop = None

    def _leave_all_queues(self) -> None:
        if not (self._wait_queues or self._queues_with_turn or self._queues_to_join or self._queues_to_leave):
            return
        serving = {queue.key: (queue, True) for queue in self._queues_with_turn}
        self._queues_to_leave.update(
            {queue.key: (queue, False) for queue in self._wait_queues if queue.key not in serving} | serving
        )
        self._wait_queues.clear()
        self._queues_with_turn.clear()
        self._queues_to_join.clear()
        self._leave_next_queues()

    def _leave_next_queues(self) -> None:
        for key in list(islice(self._queues_to_leave, _LINES_PER_STEP)):
            self._leave_queue(key)
        if self._queues_to_leave:
            self._advance_or_defer()

    def _leave_queue(self, key: Key) -> None:
        queue, is_served = self._queues_to_leave.pop(key)
        queue.remove(self)
        if is_served:
            queue.on_client_left()

    def _finish_with_reply(self, reply: bytes) -> None:
        connection = self._connection
        if self._call.pending not in connection.pipeline.blocked:
            return
        self._leave_all_queues()
        for timer in (self._deadline_timer, self._retry_timer):
            if timer is not None:
                timer.cancel()
        del connection.pipeline.blocked[self._call.pending]
        if reply is _INPUT_FULL_ERROR or (self._has_waited and self._refusal and connection.presence.has_closed()):
            connection.flow.close_after_replies()
        self._call.pending.fill(reply)
        following = next(iter(connection.pipeline.blocked.values()), None)
        if following is not None:
            following.wake()

    def _advance_later(self, delay_ms: float) -> None:
        if self._retry_timer is not None:
            self._retry_timer.cancel()
        self._retry_timer = Timer(self._server.scheduler, delay_ms, self.advance)


async def yield_between_keys(call: Call, place: int) -> None:
    """Yield to other requests after each batch of keys. Reads inside a transaction never yield by themselves."""
    if place and not place % limits.FAN_OUT_REQUESTS_MAX:
        await call.pause()


async def _run_without_waiting(call: Call, request: Request) -> bytes:
    """Try a blocking command once, and return its reply."""
    keys = [*request.keys, *request.other_keys]

    async def here(inside: Call) -> Taken | None:
        return await request.take(inside, request.keys, False)

    is_pop = request.wanted is not None
    taken = await (run_nonblocking_pop(call, keys, here) if is_pop else atomically(call, keys, here))
    return request.null(call.resp3) if taken is None else taken.reply


def blocking_command(
    name: str,
    parse: Callable[[Call, list[bytes]], Request],
    arguments: tuple[int, int],
    summary: str,
    flags: tuple[str, ...],
    group: str,
    keys: tuple[int, int, int] = (1, -2, 1),
    count_at: int = 0,
    **traits: Unpack[Traits],
) -> Command:
    """Define a blocking command. `arguments` has the minimum and maximum count, and `keys` is as for `call.on_keys`."""

    def checked(call: Call, given: list[bytes]) -> Request:
        if not call.store.serves:
            raise Failed(NOT_SERVING)
        request = parse(call, given)
        require_no_conflicts(call.store, [*request.keys, *request.other_keys], f"{name.upper()} needs")
        return request

    async def run(call: Call, given: list[bytes]) -> bytes:
        return await _run_without_waiting(call, checked(call, given))

    def handler(connection: RespConnection, given: list[bytes]) -> None:
        call = ClientCall(connection)
        call.command = given
        try:
            request = checked(call, given)
        except Failed as error:
            call.reply(error.failure)
            return
        if request.timeout_ms is not None:
            BlockedClient(call, command, given, request).advance()
        elif request.wanted is None:
            run_command(call, until_served(call, _run_without_waiting, request), call.reply)
        else:
            leader_keys = leader_keys_of(connection, command, given)
            new_program(connection, call.pending, command, given, leader_keys, False).send(False)

    flags = (*flags, BLOCKING, "movablekeys") if count_at else (*flags, BLOCKING)
    command = Command(name, handler, *arguments, summary, flags, *keys, group, True, count_at, run, **traits)
    return command
