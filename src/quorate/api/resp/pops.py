"""Makes sure that a popped element is not lost when the pop's outcome is unknown, or its client has disconnected.

The node keeps asking for the outcome. The element then goes to the client, or is requeued. It is requeued only if the
pop is known to be done, so it is never delivered twice. In an always-writable bucket, the store resolves the outcome.

A pop starts only after the earlier replies of its pipeline are sent, or in the same program batch as their commands.
Otherwise its element would wait behind them, and be lost if the client disconnected.

A transaction or script also waits for its outcome, but is never undone, because other clients may have seen its writes.
"""

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final, Protocol, cast

from quorate.api.resp.call import Call, await_own_messages, until_served
from quorate.api.resp.client_state import ClientState
from quorate.api.resp.connection import RespConnection
from quorate.base import limits, steps
from quorate.base.admission.limit import ABANDONED
from quorate.base.failure import Failure
from quorate.data.failures import Failed
from quorate.data.keys import Key
from quorate.data.run_command import run_command
from quorate.data.session import Operation, Session
from quorate.data.transactions.runner import atomically
from quorate.data.types import queues, strings
from quorate.dynamo.versions.record_types import Context

POP_IN_DOUBT: Final = Failure("unknown", "the write got no answer; if it removed an element, the node will put it back")
LOCKED_IN_DOUBT_MS: Final = 500
"""How long other transactions on the same keys must wait while a write's outcome is unknown."""

log = logging.getLogger("quorate.server")


class Requeueable(Protocol):
    async def requeue(self, session: Session) -> Failure | None: ...


type PopFunction[R: Requeueable] = Callable[[Call], Operation[R | None]]


class Pop[R: Requeueable]:
    """One attempt to pop elements. It counts as in flight until `end`, when they have been delivered or requeued.

    If the outcome stays unknown for too long, `dismiss` is called to reply to the client, and the node continues
    without it.
    """

    def __init__(self, state: ClientState, keys: list[Key], dismiss: Callable[[], None]) -> None:
        self._state = state
        self._server = state.server
        self.keys = keys
        self._dismiss_client: Callable[[], None] | None = dismiss
        self.began_ms = self._server.clock.monotonic_ms()
        self.taken: R | None = None
        """What the latest run of the transaction has popped. Its commit may still fail."""
        self.is_at_leader = False
        self._server.pops_in_flight += 1

    @property
    def may_have_taken(self) -> bool:
        return self.is_at_leader or self.taken is not None

    def run_here(self, call: Call, take: PopFunction[R], then: Callable[[R | Failure | None], None]) -> None:
        """Run `take` as a transaction on this node, and pass its result to `then`."""

        async def body(inside: Call) -> R | None:
            self.taken = None
            self.taken = await take(inside)
            return self.taken

        self.is_at_leader = False
        call = self._enable_resolving(call.fork())
        run_command(call, atomically(call, self.keys, body), then)

    def record(self, result: R | Failure | None) -> None:
        """Take note of the attempt's result, wherever it ran."""
        if not isinstance(result, Failure):
            self.taken = result
        elif result.kind == "unknown" and self.may_have_taken:
            # Report the element as possibly lost. Requeuing would duplicate it if the pop was not done.
            _report_loss(self._state, self.keys, result)

    def requeue(self, then: Callable[[], None]) -> None:
        def on_result(failure: Failure | None) -> None:
            if failure is not None:
                _report_loss(self._state, self.keys, failure)
            then()

        assert self.taken is not None, "the pop is done"
        # Use a new session, because the command may have ended, or its user may have lost its rights.
        session = self._enable_resolving(Session(self._server.database))
        run_command(session, self.taken.requeue(session), on_result)

    def end(self) -> None:
        self._server.pops_in_flight -= 1
        self._dismiss_client = None  # Break the reference cycle.

    def _enable_resolving[S: Session](self, session: S) -> S:
        session.adjust(resolve_ms=LOCKED_IN_DOUBT_MS, keeps_resolving=self.keeps_resolving)
        return session

    def keeps_resolving(self) -> bool:
        """True while the node should keep asking for the outcome. The node continues even after it has replied to the
        client, because no other node can requeue the element."""
        age_ms = self._server.clock.monotonic_ms() - self.began_ms
        if age_ms < limits.REQUEUE_MS_MAX:
            return True
        if not self.may_have_taken or not _may_continue_without_client(self._state, self.began_ms):
            return False
        assert self._dismiss_client is not None, "the pop is in flight"
        self._dismiss_client()
        return True


class NonBlockingPop[R: Requeueable]:
    """A pop that does not block. Unless it is slow, it still serves a client that has half-closed its connection."""

    def __init__(
        self,
        state: ClientState,
        keys: list[Key],
        has_left: Callable[[], bool],
        reply: Callable[[R | Failure | None], None],
    ) -> None:
        self._has_left = has_left
        self._reply: Callable[[R | Failure | None], None] | None = reply
        self.attempt: Pop[R] = Pop(state, keys, partial(self._reply_once, POP_IN_DOUBT))

    def run_here(self, call: Call, take: PopFunction[R]) -> None:
        async def unless_left(inside: Call) -> R | None:
            taken = await take(inside)
            if taken is not None and self._has_client_left():
                raise Failed(ABANDONED)
            return taken

        self.attempt.run_here(call, unless_left, self.on_result)

    def _has_client_left(self) -> bool:
        return self._reply is None or self._has_left()

    def on_result(self, result: R | Failure | None) -> None:
        self.attempt.record(result)
        if result is None or isinstance(result, Failure) or not self._has_client_left():
            self._end_and_reply(result)
        else:
            self.attempt.requeue(partial(self._end_and_reply, POP_IN_DOUBT))

    def _end_and_reply(self, result: R | Failure | None) -> None:
        self.attempt.end()
        self._reply_once(result)

    def _reply_once(self, result: R | Failure | None) -> None:
        reply = self._reply
        self._reply = None
        if reply is not None:
            reply(result)


def can_requeue(call: Call, keys: Sequence[Key]) -> bool:
    """True if a pop from these keys runs as a transaction of its own, and so can be undone."""
    return call.workspace is None and call.spans(keys)


def may_be_undone(call: Call, keys: Sequence[Key]) -> bool:
    """True if the pop may have to be undone, either by this node or by the node that sent the pop here."""
    return call.taken is not None or can_requeue(call, keys)


async def _take_without_undo[T](call: Call, take: Callable[[Call], Operation[T | None]]) -> T | None:
    """Run a pop that is never requeued, and report it to the enclosing transaction or script, if any."""
    taken = await take(call)
    if taken is not None and call.on_pop is not None:
        call.on_pop()
    return taken


async def _take_always_writable[R: Requeueable](call: Call, keys: Sequence[Key], take: PopFunction[R]) -> R | None:
    """Pop from an always-writable bucket, and requeue the elements if the client has given up by then."""
    began_ms = call.database.clock.monotonic_ms()
    with counted_in_flight(call):
        taken = await take(call)
        if taken is None or not call.settings.has_left():
            return taken
        session = Session(call.server.database)
        session.adjust(keeps_resolving=partial(_may_continue_without_client, call.state, began_ms))
        if failure := await taken.requeue(session):
            _report_loss(call.state, keys, failure)
        raise Failed(POP_IN_DOUBT)


@contextmanager
def counted_in_flight(call: Call) -> Iterator[None]:
    """Count a pop, or a transaction that may pop, as in flight. A node waits for these before it stops."""
    server = call.server
    server.pops_in_flight += 1
    try:
        yield
    finally:
        server.pops_in_flight -= 1


def _may_continue_without_client(state: ClientState, began_ms: float) -> bool:
    """True if the node may keep working on a pop whose client no longer waits."""
    server = state.server
    is_full = server.pops_in_flight > limits.ABANDONED_POPS_MAX
    return not is_full and server.clock.monotonic_ms() - began_ms < limits.ABANDONED_POP_MS_MAX


def may_miss_reply(connection: RespConnection, began_ms: float) -> bool:
    server = connection.server
    duration_ms = server.clock.monotonic_ms() - began_ms
    return connection.presence.may_miss_reply(duration_ms, server.has_stalled())


def _report_loss(state: ClientState, keys: Sequence[Key], failure: Failure) -> None:
    log.error(
        "could not put back what a pop may have taken from %r for the client at %s: %s",
        b" ".join([b":".join(key) for key in keys])[:128].decode(errors="backslashreplace"),
        state.address,
        failure.message,
    )


async def _wait_until_reply_is_next(call: Call) -> None:
    """Wait until this command's reply is the next to be sent."""
    if call.workspace is not None or call.in_script:
        return
    began_ms = call.pending.started_ms or call.database.clock.monotonic_ms()  # It may have waited for a leader.
    call.adjust(has_left=partial(may_miss_reply, call.connection, began_ms))
    await steps.Wait[None](partial(call.connection.when_reply_is_next, call.pending))
    if call.settings.has_left():
        raise Failed(ABANDONED)
    call.renew_rights()


async def run_nonblocking_pop[R: Requeueable](call: Call, keys: Sequence[Key], take: PopFunction[R]) -> R | None:
    """Run a pop that does not block. Returns None if there is nothing to pop."""
    await _wait_until_reply_is_next(call)
    if call.workspace is None and all(map(call.coordinates_edits, keys)):
        return await _take_always_writable(call, keys, take)
    if not can_requeue(call, keys):
        return await _take_without_undo(call, take)
    result: R | Failure | None = await steps.Wait(
        lambda resume: NonBlockingPop(call.state, list(keys), call.settings.has_left, resume).run_here(call, take)
    )
    if isinstance(result, Failure):
        raise Failed(result)
    call.has_written = call.has_written or result is not None
    return result


def pop_from_first_nonempty(
    call: Call, keys: Sequence[Key], kind: bytes, last: bool, count: int
) -> Operation[queues.Popped | None]:
    """Pop from the first of these keys that has elements."""
    return cast("Operation[queues.Popped | None]", run_take(call, queues.PopRequest(list(keys), kind, last, count)))


async def run_take(call: Call, take: queues.PopRequest) -> queues.Popped | queues.Moved | None:
    """Run a pop or move that does not block."""
    if call.workspace is None:
        keys = take.all_keys
        here = partial(take.run, will_undo=can_requeue(call, keys))
        return cast("queues.Popped | queues.Moved | None", await run_nonblocking_pop(call, keys, here))
    taken = await take.run(call, call.taken is not None)
    if taken is not None and call.on_pop is not None:
        call.on_pop()
    if taken is not None and call.taken is not None:
        call.taken.append(taken)
    return taken


async def run_getdel(call: Call, key: Key) -> bytes | None:
    """Run GETDEL. It is never undone, because that could revive a value that another client has deleted."""

    def take(session: Call) -> Operation[bytes | None]:
        return _take_without_undo(session, lambda inside: strings.exchange(inside, key, None))

    async def unless_left(inside: Call) -> bytes | None:
        """Take the value unless the client has gone, which it may have while the transaction waited or retried."""
        if call.settings.has_left():
            raise Failed(ABANDONED)
        return await take(inside)

    await _wait_until_reply_is_next(call)
    if can_requeue(call, [key]):
        return await run_until_outcome_known(call, [key], unless_left)
    with counted_in_flight(call):
        return await take(call)


async def run_until_outcome_known[T](
    call: Call,
    keys: Iterable[Key],
    body: Callable[[Call], Operation[T]],
    watched: Mapping[Key, Context] | None = None,
) -> T:
    """Run a transaction or script on this node. While the client waits, keep trying to learn an unknown outcome."""
    if call.workspace is not None:
        return await body(call)
    if call.state.has_published:
        await await_own_messages(call)
    with _resolving_outcome(call):
        return await until_served(call, partial(atomically, body=body, watched=watched), list(keys))


def awaits_outcome(connection: RespConnection, began_ms: float, wait_ms: float) -> bool:
    """True while the client of a transaction or script should wait for its unknown outcome."""
    age_ms = connection.server.clock.monotonic_ms() - began_ms
    return not connection.presence.has_closed() and (
        age_ms < wait_ms or connection.store.pressure.may_keep_waiting(age_ms)
    )


@contextmanager
def _resolving_outcome(call: Call) -> Iterator[Call]:
    """Make `call` keep trying to learn an unknown outcome while its client waits: for a few seconds, or longer if the
    call pops elements."""
    connection = call.connection
    server = call.server
    began_ms = server.clock.monotonic_ms()
    wait_ms = limits.ISOLATED_MS_MAX

    def on_pop() -> None:
        nonlocal wait_ms
        # Wait longer: the popped element is lost unless the client gets the reply.
        wait_ms = limits.ABANDONED_POP_MS_MAX
        call.adjust(commit_record_suffices=False)

    def keeps_resolving() -> bool:
        return awaits_outcome(connection, began_ms, wait_ms)

    call.on_pop = on_pop
    call.adjust(resolve_ms=LOCKED_IN_DOUBT_MS, commit_record_suffices=True, keeps_resolving=keeps_resolving)
    server.pops_in_flight += 1
    try:
        yield call
    finally:
        call.on_pop = None  # Break the reference cycle, so that the call is freed without the garbage collector.
        server.pops_in_flight -= 1
