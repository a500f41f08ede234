"""A session serves one command of one user. All the command's reads and writes pass through it.

It applies the rules that are the same for every command and protocol:
- Rights: each read and write is checked against the user's account.
- Deadline: each request to the store gets the time that is left.
- Memory: values are charged to the client while the command holds them.
- Notifications: its writes are recorded, for `run_command` to announce.
"""

from collections.abc import Callable, Coroutine, Iterable, Sequence
from functools import partial
from math import ceil
from typing import Any, Final, Self, cast

from msgspec.structs import replace

from quorate.base import steps
from quorate.base.admission.limit import ABANDONED, GaveUp, never_gives_up
from quorate.base.admission.presence import Presence
from quorate.base.errors import CallerError
from quorate.base.failure import Code, Failure
from quorate.base.keyspace import ALL_BUCKETS
from quorate.base.limits import (
    EXPIRED_FIELDS_MAX,
    PUSH_WAIT_MS,
    REQUEST_TIMEOUT_DEFAULT_MS,
    REQUEST_TIMEOUT_MAX_MS,
)
from quorate.base.time_parts import Part
from quorate.data import events
from quorate.data.database import Database
from quorate.data.failures import BECAME_CONFLICTS_NONE, Abandoned
from quorate.data.failures import Failed as Failed  # noqa: PLC0414
from quorate.data.keys import Key, require_field_ttls, require_streams
from quorate.data.rights import Need, require
from quorate.data.session_settings import DEFAULTS, USUAL, Options, Settings, never
from quorate.data.workspaces import publications
from quorate.data.workspaces.operations import done
from quorate.data.workspaces.publications import Message
from quorate.data.workspaces.workspace import Workspace
from quorate.dynamo.requests import GetRequest, GetResult, PutReply, PutResult
from quorate.interface.feeds import FeedRequest
from quorate.interface.index_queries import EntriesRequest
from quorate.interface.notifications.protocol import SUBSCRIBES
from quorate.interface.store import ExpiryRequest, ExpiryResult, KeysPage, KeysRequest, KeyStore, own_quorum_failure
from quorate.metadata.users import ADMIN_ACCOUNT, Account
from quorate.values.collections.open_value import OpenValue
from quorate.values.consensus.read_leases import r_without_lease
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
from quorate.values.request_parts import changes_of, with_step
from quorate.values.requests import ChangeElements, DataWrite, FetchAndHold, PutRequest, WriteEnvelope
from quorate.values.step_types import LockedWrite

type Operation[T] = Coroutine[Any, Any, T]
"""A coroutine of the data layer, or one that is done already (`data.workspaces.operations`). It may raise `Failed` or
`CallerError`."""

_ELEMENT_OVERHEAD_BYTES: Final = 100
"""The memory that one element of a collection takes, beyond its name and value."""
_QUEUE_KINDS: Final = frozenset([LIST, SORTED_SET, STREAM])


type _Request = GetRequest | WriteEnvelope | ExpiryRequest | KeysRequest | EntriesRequest | FeedRequest


class Session:
    """The context of one command. A front end overrides `hold`, `reserve`, `back_off` and `renew_rights`.

    Whatever forks inherit belongs in `settings`. The other attributes are the command's changing state.
    """

    def __init__(self, database: Database, account: Account = ADMIN_ACCOUNT, options: Options = DEFAULTS) -> None:
        self.database = database
        self.settings = USUAL
        if options is not DEFAULTS:
            deadline_ms = database.clock.monotonic_ms() + options.timeout_ms if options.timeout_ms else 0.0
            self.settings = Settings(options=options, deadline_ms=deadline_ms)
        self.account = account
        self.command: Sequence[bytes] = ()
        """The arguments of the Redis command that is running, if any. It determines the names of keyspace events."""
        self.store: KeyStore = database.store
        self.workspace: Workspace | None = None
        """The transaction's private copies of its keys, or None outside a transaction. If set, it also serves as
        `store`."""
        self.in_script = False
        """True while Lua is waiting for this command, which therefore cannot pause."""
        self.gave_up: GaveUp = never_gives_up
        """While this returns True, no write begins. It is `presence.gave_up`, except in a step that must finish."""
        self.is_transaction_abandoned: GaveUp = never_gives_up
        """In a step of a transaction, `is_write_abandoned` of the session that began the transaction."""
        self.has_written = False
        self.origin: Session | None = None
        """The command's first session, if this one is a fork."""
        self.was_alone = False
        """True once a host has served this session or one of its forks alone (`when_alone=accept`)."""
        self.progress = ""
        """Describes the part of the command that is done, for the error message if the rest fails."""
        self.read_before_write: GetResult | None = None
        """The result of the latest `get_before_write`. A pop takes the key's TTL from it."""
        self.pushed: dict[Key, None] = {}
        """The keys that this command has pushed to while clients were blocked on them. Shared with the session's
        forks. A leader notes every push, and looks for blocked clients once, after the program."""
        self.unannounced: list[events.Write] = []
        """The committed writes that are not announced yet. Forks share the list."""

    def adjust(self, **changes: object) -> None:
        """Change some of the `Settings`, for this session and its later forks."""
        self.settings = replace(self.settings, **changes)

    # Methods for front ends.

    def serve(self, presence: Presence, only_reads: bool) -> None:
        """Tie the command to its client."""
        self.adjust(presence=presence, only_reads=only_reads)
        self.gave_up = presence.gave_up

    def announce_writes(self) -> None:
        writes = self.unannounced[:]
        self.unannounced[:] = []
        notifications = self.database.store.notifications
        if writes and notifications.interest:
            events.announce(notifications, writes, self.settings.client, self.events_of)

    def on_committed(self, what: events.Write | Message) -> None:
        """Take an effect of a committed transaction that no leader publishes."""
        assert not isinstance(what, Message), "only Redis commands publish messages"
        self.unannounced.append(what)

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
        return self.settings.presence.may_read if self.settings.only_reads else self.settings.presence.is_served

    def is_abandoned(self) -> bool:
        """True if the client has left, and the command can stop without a trace: it is a read or a transaction."""
        return not self.settings.presence.may_read if self.settings.only_reads else self.is_transaction_abandoned()

    def is_write_abandoned(self) -> bool:
        """True if the command has written nothing, and any write that it prepares would be refused."""
        return not (self.settings.only_reads or self.has_written) and self.gave_up()

    def fork(self, workspace: Workspace | None = None) -> Self:
        """Copy this session for a step with a separate outcome, optionally inside a transaction's `workspace`."""
        session = self.twin()
        session.origin = self.origin or self
        session.settings = self.settings
        session.account = self.account
        session.command = self.command
        session.store = self.store if workspace is None else workspace
        session.workspace = self.workspace if workspace is None else workspace
        session.in_script = self.in_script
        # A transaction is abandoned as a whole, and never between its commands.
        session.gave_up = self._gave_up_before_writing() if workspace is None else never_gives_up
        begins_transaction = workspace is not None and self.workspace is None
        session.is_transaction_abandoned = (
            self.is_write_abandoned if begins_transaction else self.is_transaction_abandoned
        )
        session.read_before_write = self.read_before_write
        session.pushed = self.pushed
        session.unannounced = self.unannounced
        return cast(Self, session)

    def twin(self) -> Session:
        """Create a new session of the same class, for `fork`. A subclass overrides this to copy its own attributes."""
        return Session(self.database)

    # Methods for operations.

    def now_ms(self) -> int:
        """Return the Unix time in milliseconds. It stands still inside a transaction."""
        return (self.workspace or self.database.clock).wall_ms()

    def is_consensus_key(self, key: Key) -> bool:
        """True if the key is in a `conflicts=none` bucket."""
        return self.store.bucket_properties(key[0]).uses_consensus

    def coordinates_edits(self, key: Key) -> bool:
        """True if the key's coordinator can do a read-modify-write in one step.

        That applies to always-writable buckets. In a `conflicts=none` bucket, the caller must use a transaction
        instead.
        """
        return self.workspace is None and not self.is_consensus_key(key)

    def spans(self, keys: Iterable[Key]) -> bool:
        """True if all keys are in `conflicts=none` buckets, so that one transaction can change them together. Local
        reads use no transactions."""
        if self.settings.local_reader is not None:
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
        if (used_keys := self.settings.used_keys) is not None:
            used_keys[key] = None
        r = r or self.settings.options.r
        avoids_lease = not (r or self.settings.may_use_lease)
        if avoids_lease:
            r = r_without_lease(self.store.bucket_properties(key[0]))
        request = GetRequest(*key, r, self.left_ms(), self.settings.reads_internally)
        answer: GetResult | Failure
        # Call the workspace directly. It answers immediately, and a needless `await` is slow in deeply nested
        # coroutines.
        if self.workspace is not None:
            answer = self.workspace.apply(request)
        elif (local_reader := self.settings.local_reader) is not None:
            answer = await self.ask(local_reader.get, request)
        else:
            answer = await steps.Wait(partial(self.store.get, request))
            if type(answer) is GetResult and answer.collection is not None and answer.collection.fields_expired_ms:
                await _drop_expired_fields(self, key, by_name)
                answer = await steps.Wait(partial(self.store.get, request))
            if type(answer) is Failure:
                again = partial(_get_without_lease, self.store) if avoids_lease else self.store.get
                answer = await self.retry(again, request, answer)
            if type(answer) is GetResult and answer.is_alone:
                (self.origin or self).was_alone = True
                if self.settings.options.r > 1:
                    answer = own_quorum_failure("r", self.settings.options.r)
        return raise_if_failure(answer)

    async def get_before_write(self, key: Key) -> GetResult:
        """Read from enough replicas that a write can be based on the result."""
        properties = self.store.bucket_properties(key[0])
        self.read_before_write = found = await self.get(key, properties.r_before_write)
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

    def put(self, request: DataWrite, step: LockedWrite | None = None) -> Operation[PutResult]:
        """Write a key. A transaction that commits by this write passes its `step`."""
        return done(put_at_leader(self, request)) if self.at_leader else self._put(request, step)

    async def fetch_and_hold(self, request: FetchAndHold) -> GetResult:
        require(self.account, Need.WRITE, request.bucket)
        request = self._prepare_write(request)
        send = partial(send_write, self.database.store.put, self._gave_up_before_writing())
        answer: PutResult | Failure = await steps.Wait(partial(send, request))
        found = raise_if_failure(await self.retry(send, request, answer) if type(answer) is Failure else answer).before
        assert found is not None, "the coordinator replies with the key's value"
        return found

    async def _put(self, request: DataWrite, step: LockedWrite | None) -> PutResult:
        require(self.account, Need.WRITE, request.bucket)
        size = _size_of_request(request)
        if type(request) is not PutRequest:
            _require_support(self.database.store, request)
            for _ in () if self.workspace is None or self.in_script else self.workspace.preparing(request):
                await self.pause()
        request = self._prepare_write(request)
        announces = self.settings.announces
        if self.workspace is None and (publication := _publication_for(self, request)):
            request = replace(request, publication=publication)
            announces = False
        self.hold(size)
        gave_up = self._gave_up_before_writing()
        answer: PutResult | Failure
        if self.workspace is not None:
            answer = self.workspace.apply(request)
        else:
            answer = await steps.Wait(partial(self._send_put, gave_up, step, request))
        if type(answer) is Failure:
            answer = await self.retry(partial(self._send_put, gave_up, step), request, answer)
            if type(answer) is Failure and answer.code is Code.NO_OBSERVED_RESETS:
                # The bucket became `conflicts=none` after the command had chosen this kind of write. Report that,
                # instead of blaming the client's input.
                answer = BECAME_CONFLICTS_NONE
        self.hold(-size)
        result = raise_if_failure(answer)
        if result.is_alone:
            (self.origin or self).was_alone = True
        self.has_written = self.has_written or _may_have_changed(request, result)
        if announces and self.database.store.notifications.interest:
            await self._record_put_effects(request, result)
        elif self.workspace is not None:
            # Note the write although no client listens yet: one may begin to track the key before the commit.
            self.note((request.bucket, request.key), events.UNNAMED)
        # Let blocked clients pop the new elements. Skip this for a conditional put, which commits a transaction that
        # still holds its locks.
        if type(request) is not PutRequest and _adds_to_awaited_key(self.database.store, request):
            self.pushed[request.bucket, request.key] = None
            if self.workspace is None:
                await self.await_waiters()
        return result

    def _gave_up_before_writing(self) -> GaveUp:
        """A command that is partly done, such as an MSET that has written a key, finishes without its client."""
        return never_gives_up if self.has_written else self.gave_up

    def _prepare_write[W: WriteEnvelope](self, request: W) -> W:
        settings = self.settings
        if settings.used_keys is not None:
            settings.used_keys[request.bucket, request.key] = None
        options = settings.options
        if options is not DEFAULTS:
            request = replace(request, w=options.w, strict=options.strict, timeout_ms=self.left_ms())
        if settings.lock_token:
            request = replace(request, lock_token=settings.lock_token)
        return request

    async def await_waiters(self) -> None:
        """Wait briefly for blocked clients to pop from the `pushed` keys. This mimics Redis, which serves blocked
        clients before it runs the next command."""
        keys = list(self.pushed)
        self.pushed.clear()
        if not 0 < self.left_ms() < 2 * PUSH_WAIT_MS:
            await self.database.store.transactions().watches.await_waiters(keys)

    async def _record_put_effects(self, request: DataWrite, result: PutResult) -> None:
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
            self.unannounced.append((key, effects, self.command))
            if len(self.unannounced) >= events.ANNOUNCED_WRITES_MAX:
                self.announce_writes()

    def _send_put(self, gave_up: GaveUp, step: LockedWrite | None, request: DataWrite, reply: PutReply) -> None:
        if step is not None:
            send_write(self.database.store.put, gave_up, with_step(request, step), reply)
            return
        may_pop = self.settings.has_left is not never
        if may_pop and type(request) is not PutRequest and not self.is_consensus_key((request.bucket, request.key)):
            request, reply = self.store.guard_pop(request, reply, self.settings.has_left)
        send_write(self.store.put, gave_up, request, reply)

    async def change_expiry(self, request: ExpiryRequest) -> ExpiryResult:
        require(self.account, Need.WRITE, request.bucket)
        if self.workspace is None and (publication := _publication_for(self, request)):
            request = replace(request, publication=publication)
        send = partial(send_write, self.store.change_expiry, self._gave_up_before_writing())
        result: ExpiryResult = await self.ask(send, request)
        if result.is_alone:
            (self.origin or self).was_alone = True
        refused = request.strings_only and result.collection is not None
        self.has_written = self.has_written or (result.done and not refused)
        if result.done and not refused and not request.publication:
            self.note((request.bucket, request.key), events.effects_of_expiry(request, result, self.now_ms()))
        return result

    async def ask[T, R: _Request](self, ask: Callable[[R, Callable[[T | Failure], None]], None], request: R) -> T:
        """Send `request` through the store's method `ask`, with this command's time limit, and return the result."""
        request = replace(request, timeout_ms=self.left_ms())
        answer: T | Failure = await steps.Wait(partial(ask, request))
        return raise_if_failure(await self.retry(ask, request, answer) if type(answer) is Failure else answer)

    async def retry[T, R: _Request](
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
        deadline_ms = self.settings.deadline_ms or began_ms + (0 if timeout_ms else limit_ms)
        left_ms = deadline_ms - self.database.clock.monotonic_ms()
        return failure.retry_after_ms < left_ms if is_preparing else failure.is_worth_retrying_within(left_ms)

    async def keys(self, request: KeysRequest) -> KeysPage:
        """List a page of keys. For `ALL_BUCKETS`, the caller must drop those that the user may not read."""
        if request.bucket != ALL_BUCKETS:
            require(self.account, Need.READ, request.bucket)
        if self.settings.local_reader is not None:
            request = replace(request, local=True)
        return await self.ask(self.store.keys, request)

    async def pause(self, delay_ms: float = 0) -> None:
        """Let other requests run, for at least `delay_ms`. A transaction's copies do not change during the pause.

        A command that Lua is waiting for cannot pause. It raises `CallerError` here if the script has used up its time.
        Without a delay, this separates the steps of long work, and raises `Abandoned` if nobody waits for that.
        """
        if self.in_script:
            if self.settings.script_is_late():
                raise CallerError("the script has run for too long")
            return
        scheduler = self.database.scheduler

        def start(resume: Callable[[None], None]) -> None:
            if delay_ms:
                scheduler.call_later(delay_ms, lambda: resume(None))
            else:
                scheduler.call_soon(lambda: resume(None))

        began_ms = self.database.clock.monotonic_ms()
        await steps.Wait(start)
        self.note_span(Part.QUEUE if delay_ms else Part.WORK, began_ms)
        if not delay_ms:
            stop_if_abandoned(self)

    def note_span(self, part: Part, began_ms: float) -> None:
        """Note what the command has done since `began_ms`, in case it turns out to be slow."""
        self.settings.presence.own_spans.note(part, began_ms, self.database.clock.monotonic_ms())

    def left_ms(self) -> int:
        """Return the milliseconds left of the client's time limit, or 0 if it has set none."""
        deadline_ms = self.settings.deadline_ms
        return max(1, ceil(deadline_ms - self.database.clock.monotonic_ms() - 1e-6)) if deadline_ms else 0


def stop_if_abandoned(session: Session) -> None:
    """Raise `Abandoned` if nobody waits for the command. Long work calls this, or `pause`, between its steps."""
    if session.is_abandoned():
        if session.workspace is not None:
            session.workspace.has_stopped_command = True
        raise Abandoned


async def _drop_expired_fields(session: Session, key: Key, only_some: bool) -> None:
    """Remove a hash's expired fields. Then a node with a slower clock cannot show them again, and counting the
    fields need not skip them. A failure is harmless, because reads hide expired fields anyway."""
    request = ChangeElements(*key, (Change(DROP_EXPIRED, HASH),))
    while session.is_consensus_key(key) and session.connected:
        result: PutResult | Failure = await steps.Wait(partial(session.store.put, request))
        dropped = 0 if isinstance(result, Failure) else cast(int, result.outcomes[0])
        if only_some or dropped < EXPIRED_FIELDS_MAX:
            return


def put_at_leader(session: Session, request: DataWrite) -> PutResult:
    """Write without waiting. The client's node has dealt with deadlines, memory and the client's presence."""
    workspace = session.workspace
    assert workspace is not None, "a leader runs commands in a workspace"
    if not session.account.everything:
        require(session.account, Need.WRITE, request.bucket)
    answer = workspace.apply(request)
    if type(answer) is not PutResult:
        raise Failed(answer)
    key = (request.bucket, request.key)
    if session.settings.announces:
        session.note(key, _effects_at_leader(session, workspace, request, answer))
    for change in changes_of(request):
        if change.name[:1] in _QUEUE_KINDS and adds_data(change) and not request.condition:
            session.pushed[key] = None
            break
    return answer


def _effects_at_leader(
    session: Session, workspace: Workspace, request: DataWrite, result: PutResult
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


def _require_support(store: KeyStore, request: ChangeElements) -> None:
    """Raise if the put writes a stream or field TTLs to a bucket that does not support them. The session checks
    this, and not each command, so that copies and imports are checked too."""
    if writes_stream(request.changes):
        require_streams(store, [(request.bucket, request.key)])
    elif sets_field_ttls(request.changes):
        require_field_ttls(store, (request.bucket, request.key))


def _adds_to_awaited_key(store: KeyStore, request: ChangeElements) -> bool:
    is_awaited = not request.condition and store.transactions().watches.is_awaited((request.bucket, request.key))
    return is_awaited and any(map(adds_data, request.changes))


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
    if request.timeout_ms or failure.code in (Code.KEEPS_CHANGING, Code.TAKEN_BY_ANOTHER, Code.NEEDS_CONSENSUS):
        return False
    if type(request) is EntriesRequest and request.members and failure.kind == "unavailable":
        return False  # Its page ends early instead, and the next one may use other members.
    return not isinstance(request, WriteEnvelope) or (request.origin_node is None and request.delivery is None)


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


def _size_of_request(request: DataWrite) -> int:
    if type(request) is PutRequest:
        return len(request.value)
    size = 0
    for change in request.changes:
        size += len(change.name) + (len(change.value) if isinstance(change.value, bytes) else 0)
    return size


def raise_if_failure[T](result: T | Failure) -> T:
    """Return the store's result, or raise `Failed`."""
    if type(result) is Failure:  # This is faster than `isinstance` when the result is not a failure.
        raise Failed(result)
    return result  # type: ignore[return-value]


def _may_have_changed(request: DataWrite, result: PutResult) -> bool:
    """False if the put's condition failed, or if it only removed members that were absent."""
    if not result.done or type(request) is PutRequest:
        return result.done
    for change in request.changes:
        if change.action not in (REMOVE, POP) and change.action not in GUARDS:
            return True
    return any(result.outcomes)


def _publication_for(session: Session, request: DataWrite | ExpiryRequest) -> bytes:
    store = session.database.store
    if not session.settings.announces or not store.notifications.interest:
        return b""
    return publications.for_write(store, request, session.settings.client, session.events_of(session.command))
