"""Runs a key transaction: a MULTI, a script, a condition or pipelined commands on one always-writable key.

They run here, on a copy of the key, like any transaction. The key's coordinator supplies the copy, and stores their
changes as one write if the key has not changed since (`node.available.merging.key_transactions`). Otherwise they run
again.
"""

from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base import steps
from quorate.base.failure import Failure
from quorate.base.limits import REQUEST_TIMEOUT_DEFAULT_MS
from quorate.data.failures import NOT_SERVING, Failed
from quorate.data.keys import SCRIPTS_NEED, Key, needs_no_conflicts, require_writable
from quorate.data.session import Operation, Session, raise_if_failure
from quorate.data.transactions.runner import CommitGroup, Transaction
from quorate.data.workspaces.one_key import KeyWorkspace
from quorate.dynamo.requests import GetResult, PutResult
from quorate.values.key_transactions import KEY_HOLD_MS_MAX, CommitNeed, state_of
from quorate.values.plain.results import get_result
from quorate.values.request_parts import changes_of
from quorate.values.requests import CommitHeld, FetchAndHold

_HOLD_MS_MIN: Final = 50
_ABSENT: Final = get_result(None, 0, 0)
_UNANSWERED_TEXT: Final = "the key's coordinator did not answer, and nothing was written; try again"


class Access(Enum):
    """What the commands are expected to do. It chooses the cheapest way to run them."""

    READ = auto()
    """They cannot write, so one get is enough."""
    OVERWRITE = auto()
    """The first one probably replaces the key, so that one put may be enough."""
    UPDATE = auto()


async def atomically_on_key[S: Session, T](
    session: S, key: Key, body: Callable[[S], Operation[T]], access: Access
) -> T:
    """Run `body`, which may use only `key`. It may run several times. If it raises, its writes are undone."""

    def start(reply: Callable[[T | Failure], None]) -> None:
        transaction = _KeyTransaction([Transaction(session, {key: None}, body, reply)], {}, alone=access is Access.READ)
        transaction.access = access
        transaction.start()

    outcome: T | Failure = await steps.Wait(start)
    return raise_if_failure(outcome)


def exclusively[S: Session, T](session: S, key: Key, body: Callable[[S], Operation[T]]) -> Operation[T]:
    """Run `body`, whose write depends on what `key` holds, so that no two clients act on the same state.

    For a `conflicts=none` key, `body` must see to that itself, with a conditional put or a transaction. Any other key
    needs a majority of its replicas, even if `body` writes nothing.
    """
    if session.coordinates_edits(key):
        _require_commit_possible(session, key)
        return atomically_on_key(session, key, partial(_run_serially, body), Access.UPDATE)
    return _run_serially(body, session)


async def commit_alone[T](
    session: Session, key: Key, body: Callable[[Session], Operation[T]], operation: int
) -> tuple[T, PutResult]:
    """Run `body` on an always-writable key like `exclusively`, and also return the result of its commit. The string
    or tombstone that it writes stores the id `operation`."""
    _require_commit_possible(session, key)
    started: list[_KeyTransaction] = []

    def start(reply: Callable[[T | Failure], None]) -> None:
        transaction = _KeyTransaction(
            [Transaction(session, {key: None}, partial(_run_serially, body), reply)], {}, True
        )
        transaction.operation = operation
        started.append(transaction)
        transaction.start()

    outcome: T | Failure = await steps.Wait(start)
    return raise_if_failure(outcome), started[0].commit_result


def _require_commit_possible(session: Session, key: Key) -> None:
    if not session.store.serves:
        raise Failed(NOT_SERVING)
    require_writable(session.store, [key])


def _run_serially[S: Session, T](body: Callable[[S], Operation[T]], session: S) -> Operation[T]:
    if session.workspace is not None:
        session.workspace.must_be_serial = True
    return body(session)


class _KeyTransaction(CommitGroup):
    workspace_class = KeyWorkspace
    access = Access.UPDATE
    """That of the first transaction. The others have joined it while it waited for the key."""
    operation = 0
    commit_result: PutResult
    _needs_replicas = False
    """True if fallbacks alone cannot serve the latest commit."""

    async def _attempt_until_committed(self) -> list[object]:
        key = self._keys[0]
        if self.access is Access.OVERWRITE and (outcomes := await self._try_overwrite()) is not None:
            return outcomes
        if self.access is Access.READ or self._session.store.bucket_properties(key[0]).read_only:
            workspace, outcomes = await self._run_on(await self._session.get(key))
            if not workspace.has_written():
                self._attempts.publish_effects(workspace)
                return outcomes
        return await self._update(FetchAndHold(*key, int(self._database.random() * 2**53), _HOLD_MS_MIN))

    async def _try_overwrite(self) -> list[object] | None:
        workspace, outcomes = await self._run_on(_ABSENT)
        request = workspace.as_overwrite()
        if request is None:
            return None
        await self._session.put(request)
        self._attempts.publish_effects(workspace)
        return outcomes

    async def _fetch(self, fetch: FetchAndHold) -> GetResult:
        """A fetch changes nothing. So if its coordinator is lost while most of the time is left, ask the next one."""
        clock = self._database.clock
        half_time_ms = clock.monotonic_ms() + (self._session.left_ms() or REQUEST_TIMEOUT_DEFAULT_MS) / 2
        try:
            return await self._session.fetch_and_hold(fetch)
        except Failed as error:
            if error.failure.kind != "unknown" or clock.monotonic_ms() >= half_time_ms:
                raise
        return await self._session.fetch_and_hold(fetch)

    async def _update(self, fetch: FetchAndHold) -> list[object]:
        found = await _await_read(self._fetch(fetch))
        hold_ms = fetch.hold_ms
        while True:
            try:
                self._attempts.begin()
                workspace, outcomes = await self._run_on(found)
            except Exception:
                self._end_hold(fetch)
                raise
            # A run that has outlasted its hold needs a longer one.
            hold_ms = min(2 * max(hold_ms, int(self._last_run_ms)), KEY_HOLD_MS_MAX)
            commit = CommitHeld(
                fetch.bucket,
                fetch.key,
                changes_of(workspace.writes()[0]),
                forward_id=self.operation,
                token=fetch.token,
                hold_ms=hold_ms,
                read=state_of(found),
                need=workspace.need(),
                needs_replica=workspace.needs_replica,
            )
            self._needs_replicas = commit.needs_replica or commit.need is not CommitNeed.QUORUM
            sent = self._session.put(commit)
            # The first change is only a guard.
            result = await (sent if len(commit.changes) > 1 else _await_read(sent))
            if result.done:
                self.commit_result = result
                self._attempts.publish_effects(workspace)
                return outcomes
            assert result.before is not None, "the coordinator refuses with the key's value"
            found = result.before
            await self._attempts.back_off_after_lost_race()

    async def _run_on(self, found: GetResult) -> tuple[KeyWorkspace, list[object]]:
        self._charge_memory(-self._held_bytes)
        reads = {self._keys[0]: self._charge_read(found)}
        while True:
            workspace, outcomes = await self._run_with_pages(reads)
            assert isinstance(workspace, KeyWorkspace)
            if workspace.missing_keys:
                raise needs_no_conflicts(self._keys[0][0], SCRIPTS_NEED)
            if not workspace.missing_listings:
                self._database.check_transaction_bytes(workspace.string_bytes, "writes")
                return workspace, outcomes
            await self._supply_missing_inputs(workspace)

    def _end_hold(self, fetch: FetchAndHold) -> None:
        """Let the key's other writes go on. A second fetch takes over the hold, and keeps it for no time."""
        self._database.store.put(replace(fetch, hold_ms=0), lambda _: None)

    def _may_succeed_alone(self, failure: Failure) -> bool:
        lacks_replicas = failure.kind == "unavailable" and self._needs_replicas
        return lacks_replicas or super()._may_succeed_alone(failure)


async def _await_read[T](request: Operation[T]) -> T:
    """Await a request that changes nothing, and so cannot have an unknown outcome."""
    try:
        return await request
    except Failed as error:
        if error.failure.kind != "unknown":
            raise
        raise Failed(replace(error.failure, kind="unavailable", message=_UNANSWERED_TEXT, code=None)) from None
