"""A session runs one command of one user. All the command's reads and writes pass through it.

It applies the rules that are the same for every command and protocol:
- Rights: each read and write is checked against the user's account.
- Deadline: each request to the store gets the time that is left.
- Memory: values are charged to the client while the command holds them.
- Outcome: a command that fails after one of its writes reports "unknown", never "not done".
- Notifications: its writes are announced when it ends (`events`).
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Sequence
from functools import partial
from math import ceil
from typing import Any, Final, NamedTuple, Self, TypeVar, cast

from msgspec.structs import replace

from quorate.base import steps
from quorate.base.admission.limit import ABANDONED, GaveUp, never_gives_up
from quorate.base.admission.presence import ALWAYS_PRESENT, Presence
from quorate.base.errors import CallerError, WrongType
from quorate.base.failure import Code, Failure, error_code
from quorate.base.keyspace import ALL_BUCKETS
from quorate.base.limits import (
    EXPIRED_FIELDS_MAX,
    PUSH_WAIT_MS,
    REQUEST_TIMEOUT_DEFAULT_MS,
    REQUEST_TIMEOUT_MAX_MS,
)
from quorate.data import events
from quorate.data.database import Database
from quorate.data.failures import BECAME_CONFLICTS_NONE, Abandoned
from quorate.data.failures import Failed as Failed  # noqa: PLC0414
from quorate.data.keys import Key, require_field_ttls, require_streams
from quorate.data.rights import Need, require
from quorate.data.workspaces import publications
from quorate.data.workspaces.operations import done
from quorate.data.workspaces.publications import Message
from quorate.data.workspaces.workspace import Workspace
from quorate.dynamo.requests import GetRequest, GetResult, PutReply, PutResult
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.versions.record import VersionVector
from quorate.dynamo.versions.version_vectors import descends
from quorate.interface.feeds import FeedRequest
from quorate.interface.index_queries import EntriesRequest
from quorate.interface.local_reads import LocalReader
from quorate.interface.notifications.protocol import SUBSCRIBES
from quorate.interface.store import ExpiryRequest, ExpiryResult, KeysPage, KeysRequest, KeyStore, MovedCopy
from quorate.metadata.users import ADMIN_ACCOUNT, Account
from quorate.values.collections.open_value import OpenValue
from quorate.values.elements.changes import (
    DROP_EXPIRED,
    GUARDS,
    POP,
    REMOVE,
    Change,
    adds_data,
    sets_field_ttls,
    writes_stream,
)
from quorate.values.elements.elements import HASH, LIST, SORTED_SET, STREAM
from quorate.values.registers.read_leases import r_without_lease
from quorate.values.requests import PutRequest

T = TypeVar("T")
R = TypeVar("R", GetRequest, PutRequest, ExpiryRequest, KeysRequest, EntriesRequest, FeedRequest)
Operation = Coroutine[Any, Any, T]
"""A coroutine of the data layer, or one that is done already (`data.workspaces.operations`). It may raise `Failed` or
`CallerError`."""

_ELEMENT_OVERHEAD_BYTES: Final = 100
"""The memory that one element of a collection takes, beyond its name and value."""
_QUEUE_KINDS: Final = frozenset([LIST, SORTED_SET, STREAM])
_REPLICAS_OUTDATED: Final = Failure(
    "unavailable", "the replicas that answered are outdated for this key, so nothing was moved; try again"
)


class Options(NamedTuple):
    """The quorums and timeout that a client has chosen for a command. Zero selects the default."""

    r: int = 0
    w: int = 0
    strict: bool = False
    timeout_ms: int = 0


DEFAULTS: Final = Options()


def _always_false() -> bool:
    return False


_ALWAYS_FALSE: Final = _always_false


class Patience:
    """How long a command waits for an outcome that is in doubt.

    By default, a commit that gets no answer ends as "unknown". A front end asks for more where that would do harm,
    as in a pop, whose element would be lost."""

    def __init__(self) -> None:
        self.resolve_ms = 0
        """How long a transaction keeps trying to learn the outcome of a commit that got no answer."""
        self.keeps_resolving: Callable[[], bool] = _ALWAYS_FALSE
        """While this returns True, a transaction keeps asking for its commit's outcome even after `resolve_ms`. It
        releases its key locks first."""
        self.has_left: Callable[[], bool] = _ALWAYS_FALSE
        """Returns True once the client of a pop or GETDEL has given up. The store then removes nothing for it."""
        self.commit_record_suffices = False
        """True if a multi-key commit need not store its reply for retries, because the transaction's commit record
        shows the outcome for long enough."""

    def has_own_rule(self) -> bool:
        """True if the front end has set `keeps_resolving`."""
        return self.keeps_resolving is not _ALWAYS_FALSE

    def copy_from(self, other: Patience) -> None:
        self.resolve_ms = other.resolve_ms
        self.keeps_resolving = other.keeps_resolving
        self.has_left = other.has_left
        self.commit_record_suffices = other.commit_record_suffices


class Move(NamedTuple):
    """What a running move, such as RENAME, requires of its session's reads and writes (`moves`)."""

    locked_source: tuple[Key, VersionVector] | None = None
    """The source key, and its version when it was locked. A read of that key must be at least as recent."""
    lock_token: int = 0
    """The token of the lock that writes require, or 0."""
    target: tuple[Key, MovedCopy] | None = None
    """The target key, and the value copied to it, if other regions must store that before the source is removed."""


_NO_MOVE: Final = Move()


class Session:
    """The context of one command. A front end overrides `hold`, `reserve`, `back_off` and `renew_rights`.

    If you add an attribute, copy it in `fork` or `twin`. A compiled object has no `__dict__` that they could copy as a
    whole.
    """

    def __init__(self, database: Database, account: Account = ADMIN_ACCOUNT, options: Options = DEFAULTS) -> None:
        self.database = database
        self.account = account
        self.command: Sequence[bytes] = ()
        """The arguments of the Redis command that is running, if any. It determines the names of keyspace events."""
        self.client = 0
        """The id of the Redis client, or 0."""
        self.announces = True
        """False if this session publishes no keyspace events, because other sessions have recorded its writes."""
        self.store: KeyStore = database.store
        self.workspace: Workspace | None = None
        """The transaction's private copies of its keys, or None outside a transaction. If set, it also serves as
        `store`."""
        self.local_reader: LocalReader | None = None
        """A front end sets this if the command only reads, and accepts old values from this region's copies."""
        self.in_script = False
        """True while Lua is waiting for this command, which therefore cannot pause."""
        self.script_is_late: Callable[[], bool] = _ALWAYS_FALSE
        """Returns True once the running script has used up its time."""
        self.presence: Presence = ALWAYS_PRESENT
        self.only_reads = False
        """True if the command may stop once no reply can reach its client."""
        self.gave_up: GaveUp = never_gives_up
        """While this returns True, no write begins. It is `presence.gave_up`, except in a step that must finish."""
        self.is_transaction_abandoned: GaveUp = never_gives_up
        """In a step of a transaction, `is_write_abandoned` of the session that began the transaction."""
        self.may_use_lease = True
        """False if gets decide a transaction's outcome, and so must not rely on a leader's read lease."""
        self.reads_internally = False
        """True if its gets serve a transaction, which may repeat them. Its commands count their hits themselves."""
        self.has_written = False
        self.progress = ""
        """Describes the part of the command that is done, for the error message if the rest fails."""
        self.patience = Patience()
        self.move = _NO_MOVE
        self.read_before_write: GetResult | None = None
        """The result of the latest `get_before_write`. A pop takes the key's TTL from it."""
        self.pushed: dict[Key, None] = {}
        """The keys that this command has pushed to while clients were blocked on them. Shared with the session's
        forks. A leader notes every push, and looks for blocked clients once, after the program."""
        self._writes: list[events.Write] = []
        """The committed writes that are not announced yet. Forks share the list."""
        self._options = options
        self._deadline_ms = database.clock.monotonic_ms() + options.timeout_ms if options.timeout_ms else 0.0

    # Methods for front ends.

    def serve(self, presence: Presence, only_reads: bool) -> None:
        """Tie the command to its client."""
        self.presence = presence
        self.only_reads = only_reads
        self.gave_up = presence.gave_up

    def run(self, operation: Operation[T], reply: Callable[[T | Failure], None]) -> None:
        """Start an operation. `reply` is called once, possibly before this returns."""
        steps.run(self.outcome(operation), reply)

    async def outcome(self, operation: Operation[T]) -> T | Failure:
        """Await an operation, and return its result or failure. In a transaction, a failed operation is rolled back."""
        try:
            if self.workspace is None:
                result = await operation
                if self._writes:
                    self._announce_writes()
                return result
            with self.workspace.savepoint():
                return await operation
        except Failed as error:
            failure = error.failure
        except CallerError as error:
            failure = failure_of(error)
        if self.workspace is None:
            self._announce_writes()
            if failure.kind == "unknown":
                self.database.store.notifications.doubt()
        if self.has_written and self.workspace is None:
            return failure.after(self.progress or "part of the command was applied")
        return failure

    def _announce_writes(self) -> None:
        writes = self._writes[:]
        self._writes[:] = []
        notifications = self.database.store.notifications
        if writes and notifications.interest:
            events.announce(notifications, writes, self.client, self.events_of)

    def on_committed(self, what: events.Write | Message) -> None:
        """Take an effect of a committed transaction that no leader publishes."""
        assert not isinstance(what, Message), "only Redis commands publish messages"
        self._writes.append(what)

    def events_of(self, command: Sequence[bytes]) -> events.Events:
        """Return the keyspace events that a Redis command has declared."""
        return events.BY_TYPE

    def hold(self, size: int) -> None:
        """Charge `size` more bytes to the client, or fewer if it is negative, until the command ends."""

    def reserve(self, size: int) -> None:
        """Charge memory like `hold`, but before it is allocated. Raises `Failed` if there is no room."""

    def back_off(self, failure: Failure, began_ms: float, retried_ms: float | None) -> Operation[bool]:
        """If the client should wait instead of getting `failure`, pause until the next attempt, and return True. The
        wait began at `began_ms`, and the last retry, if any, at `retried_ms`."""
        return _give_up()

    def renew_rights(self) -> None:
        """Reload the user's rights into `account`. Long operations call this between their steps."""

    @property
    def connected(self) -> bool:
        """False if the client has left, and no longer needs the command to go on."""
        return self.presence.may_read if self.only_reads else self.presence.is_served

    def is_abandoned(self) -> bool:
        """True if the client has left, and the command can stop without a trace: it is a read or a transaction."""
        return not self.presence.may_read if self.only_reads else self.is_transaction_abandoned()

    def is_write_abandoned(self) -> bool:
        """True if the command has written nothing, and any write that it prepares would be refused."""
        return not (self.only_reads or self.has_written) and self.gave_up()

    def fork(self, workspace: Workspace | None = None) -> Self:
        """Copy this session for a step with a separate outcome, optionally inside a transaction's `workspace`."""
        session = self.twin()
        session.account = self.account
        session.command = self.command
        session.client = self.client
        session.store = self.store if workspace is None else workspace
        session.workspace = self.workspace if workspace is None else workspace
        session.local_reader = self.local_reader
        session.in_script = self.in_script
        session.script_is_late = self.script_is_late
        session.presence = self.presence
        session.only_reads = self.only_reads
        # A transaction is abandoned as a whole, and never between its commands.
        session.gave_up = self._gave_up_before_writing() if workspace is None else never_gives_up
        begins_transaction = workspace is not None and self.workspace is None
        session.is_transaction_abandoned = (
            self.is_write_abandoned if begins_transaction else self.is_transaction_abandoned
        )
        session.patience.copy_from(self.patience)
        session.move = self.move
        session.may_use_lease = self.may_use_lease
        session.reads_internally = self.reads_internally
        session.read_before_write = self.read_before_write
        session.pushed = self.pushed
        session.announces = self.announces
        session._writes = self._writes
        session._options = self._options
        session._deadline_ms = self._deadline_ms
        return cast(Self, session)

    def twin(self) -> Session:
        """Create a new session of the same class, for `fork`. A subclass overrides this to copy its own attributes."""
        return Session(self.database)

    # Methods for operations.

    def now_ms(self) -> int:
        """Return the Unix time in milliseconds. It stands still inside a transaction."""
        return (self.workspace or self.database.clock).wall_ms()

    def is_register(self, key: Key) -> bool:
        """True if the key is in a `conflicts=none` bucket."""
        return self.store.bucket_properties(key[0]).uses_consensus

    def coordinates_edits(self, key: Key) -> bool:
        """True if the key's coordinator can do a read-modify-write in one step.

        That applies to always-writable buckets. In a `conflicts=none` bucket, the caller must use a transaction
        instead.
        """
        return self.workspace is None and not self.is_register(key)

    def spans(self, keys: Iterable[Key]) -> bool:
        """True if all keys are in `conflicts=none` buckets, so that one transaction can change them together. Local
        reads use no transactions."""
        if self.local_reader is not None:
            return False
        store = self.database.store
        buckets = dict.fromkeys([bucket for bucket, _ in keys])
        return all(store.bucket_properties(one).uses_consensus for one in buckets)

    def get(self, key: Key, r: int = 0, by_name: bool = False) -> Operation[GetResult]:
        """Read a key. Pass `by_name` if only single members will be looked up in it."""
        if self.workspace is None or not self.workspace.at_leader:
            return self._get(key, r, by_name)
        require(self.account, Need.READ, key[0])
        return done(self.workspace.reads[key])

    async def _get(self, key: Key, r: int, by_name: bool) -> GetResult:
        require(self.account, Need.READ, key[0])
        r = r or self._options.r
        avoids_lease = not (r or self.may_use_lease)
        if avoids_lease:
            r = r_without_lease(self.store.bucket_properties(key[0]))
        request = GetRequest(*key, r, self.left_ms(), self.reads_internally)
        answer: GetResult | Failure
        # Call the workspace directly. It answers immediately, and a needless `await` is slow in deeply nested
        # coroutines.
        if self.workspace is not None:
            answer = self.workspace.apply(request)
        elif self.local_reader is not None:
            answer = await self.ask(self.local_reader.get, request)
        else:
            answer = await steps.Wait(partial(self.store.get, request))
            if type(answer) is GetResult and answer.collection is not None and answer.collection.fields_expired_ms:
                await _drop_expired_fields(self, key, by_name)
                answer = await steps.Wait(partial(self.store.get, request))
            if type(answer) is Failure:
                again = partial(_get_without_lease, self.store) if avoids_lease else self.store.get
                answer = await self.retry(again, request, answer)
        return raise_if_failure(answer)

    async def get_before_write(self, key: Key) -> GetResult:
        """Read from enough replicas that a write can be based on the result."""
        properties = self.store.bucket_properties(key[0])
        source = self.move.locked_source
        if source is None or source[0] != key:
            self.read_before_write = found = await self.get(key, properties.r_before_write)
            return found
        found = await self.get(key, max(properties.r_before_write, majority(properties.n)))
        if found.found and not descends(found.context.clock, source[1]):
            raise Failed(_REPLICAS_OUTDATED)
        return found

    @property
    def at_leader(self) -> bool:
        """True if the command runs on its leader's open keys, and so never waits."""
        return self.workspace is not None and self.workspace.at_leader

    def open_value(self, key: Key) -> OpenValue | None:
        """Return the key's value if the command runs at its leader, and the value has an open form."""
        if self.workspace is None:
            return None
        if not self.account.everything:
            require(self.account, Need.READ, key[0])
        return self.workspace.open_value(key)

    def put(self, request: PutRequest) -> Operation[PutResult]:
        return done(put_at_leader(self, request)) if self.at_leader else self._put(request)

    async def _put(self, request: PutRequest) -> PutResult:
        require(self.account, Need.WRITE, request.bucket)
        size = _size_of_request(request)
        if request.changes:
            _require_support(self.database.store, request)
            for _ in () if self.workspace is None or self.in_script else self.workspace.preparing(request):
                await self.pause()
        request = self._with_options(request)
        announces = self.announces
        if self.workspace is None and (publication := _publication_for(self, request)):
            request = replace(request, publication=publication)
            announces = False
        self.hold(size)
        gave_up = self._gave_up_before_writing()
        answer: PutResult | Failure
        if self.workspace is not None:
            answer = self.workspace.apply(request)
        else:
            answer = await steps.Wait(partial(self._send_put, gave_up, request))
        if type(answer) is Failure:
            answer = await self.retry(partial(self._send_put, gave_up), request, answer)
            if type(answer) is Failure and answer.code is Code.NO_OBSERVED_RESETS:
                # The bucket became `conflicts=none` after the command had chosen this kind of write. Report that,
                # instead of blaming the client's input.
                answer = BECAME_CONFLICTS_NONE
        self.hold(-size)
        result = raise_if_failure(answer)
        self.has_written = self.has_written or _may_have_changed(request, result)
        if announces and self.database.store.notifications.interest:
            await self._record_put_effects(request, result)
        elif self.workspace is not None:
            # Note the write although no client listens yet: one may begin to track the key before the commit.
            self.note((request.bucket, request.key), events.UNNAMED)
        # Let blocked clients pop the new elements. Skip this for a conditional put, which commits a transaction that
        # still holds its locks.
        if request.changes and not request.condition and _adds_to_awaited_key(self.database.store, request):
            self.pushed[request.bucket, request.key] = None
            if self.workspace is None:
                await self.await_waiters()
        return result

    def _gave_up_before_writing(self) -> GaveUp:
        """A command that is partly done, such as a RENAME that has copied its key, finishes without its client."""
        return never_gives_up if self.has_written else self.gave_up

    def _with_options(self, request: PutRequest) -> PutRequest:
        options = self._options
        if options is not DEFAULTS:
            request = replace(request, w=options.w, strict=options.strict, timeout_ms=self.left_ms())
        target = self.move.target
        if target is not None and target[0] == (request.bucket, request.key) and target[1].w:
            request = replace(request, w=max(request.w, target[1].w), strict=True)
        if self.move.lock_token:
            request = replace(request, lock_token=self.move.lock_token)
        return request

    async def await_waiters(self) -> None:
        """Wait briefly for blocked clients to pop from the `pushed` keys. This mimics Redis, which serves blocked
        clients before it runs the next command."""
        keys = list(self.pushed)
        self.pushed.clear()
        if not 0 < self.left_ms() < 2 * PUSH_WAIT_MS:
            await self.database.store.transactions().watches.await_waiters(keys)

    async def _record_put_effects(self, request: PutRequest, result: PutResult) -> None:
        key = (request.bucket, request.key)
        effects = events.effects_of(request, result)
        if self.database.store.notifications.interest & SUBSCRIBES and events.only_removes(effects):
            left: GetResult | Failure = await steps.Wait(partial(self.store.get, GetRequest(*key)))
            effects += [events.DELETED] if isinstance(left, GetResult) and not left.found else []
        self.note(key, effects)

    def note(self, key: Key, effects: Sequence[bytes]) -> None:
        """Record the `effects` of a write, to announce them once the write is committed and the command has ended."""
        if effects and self.workspace is not None:
            self.workspace.after_commit.append((self, (key, effects, self.command)))
        elif effects:
            self._writes.append((key, effects, self.command))
            if len(self._writes) >= events.ANNOUNCED_WRITES_MAX:
                self._announce_writes()

    def _send_put(self, gave_up: GaveUp, request: PutRequest, reply: PutReply) -> None:
        is_pop = self.patience.has_left is not _ALWAYS_FALSE and bool(request.changes)
        if is_pop and not self.is_register((request.bucket, request.key)):
            request, reply = self.store.attend(request, reply, self.patience.has_left)
        send_write(self.store.put, gave_up, request, reply)

    async def change_expiry(self, request: ExpiryRequest) -> ExpiryResult:
        require(self.account, Need.WRITE, request.bucket)
        if self.workspace is None and (publication := _publication_for(self, request)):
            request = replace(request, publication=publication)
        send = partial(send_write, self.store.change_expiry, self._gave_up_before_writing())
        result: ExpiryResult = await self.ask(send, request)
        refused = request.strings_only and result.collection is not None
        self.has_written = self.has_written or (result.done and not refused)
        if result.done and not refused and not request.publication:
            self.note((request.bucket, request.key), events.effects_of_expiry(request, result, self.now_ms()))
        return result

    async def ask(self, ask: Callable[[R, Callable[[T | Failure], None]], None], request: R) -> T:
        """Send `request` through the store's method `ask`, with this command's time limit, and return the result."""
        request = replace(request, timeout_ms=self.left_ms())
        answer: T | Failure = await steps.Wait(partial(ask, request))
        return raise_if_failure(await self.retry(ask, request, answer) if type(answer) is Failure else answer)

    async def retry(
        self, ask: Callable[[R, Callable[[T | Failure], None]], None], request: R, answer: T | Failure
    ) -> T | Failure:
        """Send a request again for as long as its `answer` is a temporary failure, and return the last answer."""
        clock = self.database.clock
        began_ms = clock.monotonic_ms()
        retried_ms: float | None = None
        while isinstance(answer, Failure) and self.connected:
            may_back_off = self.workspace is None and _may_resend(request, answer)
            if not (may_back_off and await self.back_off(answer, began_ms, retried_ms)):
                if type(request) is GetRequest or not self._is_ready_soon(answer, began_ms, request.timeout_ms):
                    break
                await self.pause(answer.retry_after_ms)
            retried_ms = clock.monotonic_ms()
            answer = await steps.Wait(partial(ask, replace(request, timeout_ms=self.left_ms())))
        return answer

    def _is_ready_soon(self, failure: Failure, began_ms: float, timeout_ms: int) -> bool:
        """True if time is left to wait for replicas that are catching up, a collection that is being prepared, or a
        script that holds the key."""
        is_preparing = failure.code in (Code.PREPARING, Code.KEY_HELD)
        limit_ms = REQUEST_TIMEOUT_MAX_MS if is_preparing else REQUEST_TIMEOUT_DEFAULT_MS
        left_ms = (self._deadline_ms or began_ms + (0 if timeout_ms else limit_ms)) - self.database.clock.monotonic_ms()
        return failure.retry_after_ms < left_ms if is_preparing else failure.is_worth_retrying_within(left_ms)

    async def keys(self, request: KeysRequest) -> KeysPage:
        """List a page of keys. For `ALL_BUCKETS`, the caller must drop those that the user may not read."""
        if request.bucket != ALL_BUCKETS:
            require(self.account, Need.READ, request.bucket)
        if self.local_reader is not None:
            request = replace(request, local=True)
        return await self.ask(self.store.keys, request)

    async def pause(self, delay_ms: float = 0) -> None:
        """Let other requests run, for at least `delay_ms`. A transaction's copies do not change during the pause.

        A command that Lua is waiting for cannot pause. It raises `CallerError` here if the script has used up its time.
        Without a delay, this separates the steps of long work, and raises `Abandoned` if nobody waits for that.
        """
        if self.in_script:
            if self.script_is_late():
                raise CallerError("the script has run for too long")
            return
        scheduler = self.database.scheduler

        def start(resume: Callable[[None], None]) -> None:
            if delay_ms:
                scheduler.call_later(delay_ms, lambda: resume(None))
            else:
                scheduler.call_soon(lambda: resume(None))

        await steps.Wait(start)
        if not delay_ms:
            stop_if_abandoned(self)

    def left_ms(self) -> int:
        """Return the milliseconds left of the client's time limit, or 0 if it has set none."""
        return max(1, ceil(self._deadline_ms - self.database.clock.monotonic_ms() - 1e-6)) if self._deadline_ms else 0


def stop_if_abandoned(session: Session) -> None:
    """Raise `Abandoned` if nobody waits for the command. Long work calls this, or `pause`, between its steps."""
    if session.is_abandoned():
        if session.workspace is not None:
            session.workspace.has_stopped_command = True
        raise Abandoned


async def _drop_expired_fields(session: Session, key: Key, only_some: bool) -> None:
    """Remove a hash's expired fields. Then a node with a slower clock cannot show them again, and counting the
    fields need not skip them. A failure is harmless, because reads hide expired fields anyway."""
    request = PutRequest(*key, changes=(Change(DROP_EXPIRED, HASH),))
    while session.is_register(key) and session.connected:
        result: PutResult | Failure = await steps.Wait(partial(session.store.put, request))
        dropped = 0 if isinstance(result, Failure) else cast(int, result.outcomes[0])
        if only_some or dropped < EXPIRED_FIELDS_MAX:
            return


def put_at_leader(session: Session, request: PutRequest) -> PutResult:
    """Write without waiting. The client's node has dealt with deadlines, memory and the client's presence."""
    workspace = session.workspace
    assert workspace is not None, "a leader runs commands in a workspace"
    if not session.account.everything:
        require(session.account, Need.WRITE, request.bucket)
    answer = workspace.apply(request)
    if type(answer) is not PutResult:
        raise Failed(answer)
    key = (request.bucket, request.key)
    if session.announces:
        session.note(key, _effects_at_leader(session, workspace, request, answer))
    for change in request.changes:
        if change.name[:1] in _QUEUE_KINDS and adds_data(change) and not request.condition:
            session.pushed[key] = None
            break
    return answer


def _effects_at_leader(
    session: Session, workspace: Workspace, request: PutRequest, result: PutResult
) -> Sequence[bytes]:
    interest = session.database.store.notifications.interest
    if not interest:
        return events.UNNAMED
    effects = events.effects_of(request, result)
    if interest & SUBSCRIBES and events.only_removes(effects):
        key = (request.bucket, request.key)
        left = workspace.open_value(key)
        exists = workspace.reads[key].found if left is None else bool(left.kind)
        effects += [] if exists else [events.DELETED]
    return effects


def _require_support(store: KeyStore, request: PutRequest) -> None:
    """Raise if the put writes a stream or field TTLs to a bucket that does not support them. The session checks
    this, and not each command, so that copies and imports are checked too."""
    if writes_stream(request.changes):
        require_streams(store, [(request.bucket, request.key)])
    elif sets_field_ttls(request.changes):
        require_field_ttls(store, (request.bucket, request.key))


def _adds_to_awaited_key(store: KeyStore, request: PutRequest) -> bool:
    is_awaited = store.transactions().watches.is_awaited((request.bucket, request.key))
    return is_awaited and any(map(adds_data, request.changes))


def failure_of(error: CallerError) -> Failure:
    return Failure("wrong type" if isinstance(error, WrongType) else "caller", str(error), code=error_code(error))


def send_write(send: Callable[[Any, Any, GaveUp], None], gave_up: GaveUp, request: Any, reply: Any) -> None:
    """Pass a write to the store's method `send`, unless its client has given up while it waited."""
    if gave_up():
        reply(ABANDONED)
    else:
        send(request, reply, gave_up)


async def _give_up() -> bool:
    return False


def _get_without_lease(store: KeyStore, request: GetRequest, reply: Callable[[GetResult | Failure], None]) -> None:
    """Choose r anew, because the bucket's n may have been lowered since the last attempt."""
    store.get(replace(request, r=r_without_lease(store.bucket_properties(request.bucket))), reply)


def _may_resend(request: Any, failure: Failure) -> bool:
    """False if the request has a deadline, or if only its whole command can be retried: after a lost race it must read
    the key again, and the id of a pop or commit is good for one attempt."""
    if request.timeout_ms or failure.code in (Code.KEEPS_CHANGING, Code.TAKEN_BY_ANOTHER):
        return False
    if type(request) is EntriesRequest and request.members and failure.kind == "unavailable":
        return False  # Its page ends early instead, and the next one may use other members.
    return type(request) is not PutRequest or (request.origin_node is None and request.delivery is None)


def size_of(found: GetResult) -> int:
    """Estimate the memory that the result of a get takes."""
    size = 0
    for sibling in found.siblings:
        size += len(sibling.value)
    if found.collection is None:
        return size
    elements = found.collection.elements
    size += _ELEMENT_OVERHEAD_BYTES * len(elements)
    return size + sum(
        [len(element.name) + (len(element.value) if isinstance(element.value, bytes) else 0) for element in elements]
    )


def _size_of_request(request: PutRequest) -> int:
    size = len(request.value)
    for change in request.changes:
        size += len(change.name) + (len(change.value) if isinstance(change.value, bytes) else 0)
    return size


def raise_if_failure(result: T | Failure) -> T:
    """Return the store's result, or raise `Failed`."""
    if type(result) is Failure:  # This is faster than `isinstance` when the result is not a failure.
        raise Failed(result)
    return result  # type: ignore[return-value]


def _may_have_changed(request: PutRequest, result: PutResult) -> bool:
    """False if the put's condition failed, or if it only removed members that were absent."""
    if not result.done:
        return False
    for change in request.changes:
        if change.action not in (REMOVE, POP) and change.action not in GUARDS:
            return True
    return not request.changes or any(result.outcomes)


def _publication_for(session: Session, request: PutRequest | ExpiryRequest) -> bytes:
    store = session.database.store
    if not session.announces or not store.notifications.interest:
        return b""
    return publications.for_write(store, request, session.client, session.events_of(session.command))
