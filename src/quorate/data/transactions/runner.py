"""Runs transactions optimistically: read the keys, run the body on copies, commit, and repeat after a lost race.

Transactions of one node that wait for the same keys form a commit group. If all their keys are in one replica group,
sharing one key is enough. A commit group's transactions run one after the other in one workspace, so a key that many
clients change takes one write for all of them.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import partial, wraps
from typing import Any, Concatenate, Final, NamedTuple

from quorate.base import limits, steps
from quorate.base.admission.limit import ABANDONED
from quorate.base.errors import CallerError
from quorate.base.failure import INTERNAL_ERROR, Failure
from quorate.data.database import TransactionTooLarge
from quorate.data.failures import Abandoned
from quorate.data.fan_out import for_each, read_each
from quorate.data.keys import SCRIPTS_NEED, Key, is_same_version, refuse_during_conversion, require_no_conflicts
from quorate.data.run_command import outcome_of
from quorate.data.session import Failed, Operation, Session, size_of
from quorate.data.transactions.attempts import Attempts
from quorate.data.transactions.in_doubt import InDoubtCommit
from quorate.data.workspaces.publications import Effect
from quorate.data.workspaces.workspace import Preparation, RerunState, Workspace
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.record import Context
from quorate.metadata.users import ADMIN_ACCOUNT
from quorate.values.request_parts import changes_of
from quorate.values.requests import DataWrite
from quorate.values.transactions.protocol import CommitResult

_READS_PER_STEP: Final = 256
_KEEP_READS_MS: Final = limits.TRANSACTION_LOCK_MS // 2
"""A rerun reuses reads up to this age. After that, the keys may have changed, and their locks need renewing."""
_UNCOUNTED_RERUNS_MAX: Final = 12
"""How many times a transaction may rerun to load more keys or pages before such reruns count as attempts."""
_RACES_BEFORE_LOCKING_ALL: Final = 3
"""After this many lost races, a script with many undeclared keys locks them all. Until then it locks only its declared
keys, which is usually enough. A long-running script gets only three attempts, so it locks all its keys one race
earlier."""
_GET_RETRIES_MAX: Final = 20
_SHARED_KEYS_MAX: Final = limits.FAN_OUT_REQUESTS_MAX // 2
"""The most keys in a commit group that combines transactions on different keys. It is low enough that it can still
start from this node's local copies."""


class WatchedKeyChanged(Exception):
    """A transaction has done nothing, because a watched key was written or has expired."""


async def watch(session: Session, keys: Sequence[Key]) -> dict[Key, Context]:
    """Read the current versions of these keys, to pass to `atomically` as `watched`."""
    require_no_conflicts(session.store, keys, "WATCH needs")
    session.adjust(reads_internally=True)
    return dict(await read_each(session, keys, session.get, lambda key, found: (key, found.context)))


async def atomically[S: Session, T](
    session: S, keys: Iterable[Key], body: Callable[[S], Operation[T]], watched: Mapping[Key, Context] | None = None
) -> T:
    """Run `body` as a transaction on keys of `conflicts=none` buckets.

    `body` may run several times, and must not wait for anything but its session. If it raises, its writes are undone.
    It may use keys that are not in `keys`, at the cost of another run. Raises `WatchedKeyChanged`.
    """
    if session.workspace is not None:
        return await body(session)
    keys = dict.fromkeys(keys)
    if len(keys) > session.database.transaction_keys_max and session.spans(keys):
        session.database.check_key_count(len(keys))
    outcome: T | Failure | WatchedKeyChanged = await steps.Wait(
        lambda reply: CommitGroup([Transaction(session, keys, body, reply)], watched or {}).start()
    )
    if isinstance(outcome, Failure):
        raise Failed(outcome)
    if isinstance(outcome, WatchedKeyChanged):
        raise outcome
    if session.pushed:
        await session.await_waiters()
    return outcome


async def atomically_if_possible[T](
    session: Session, keys: Sequence[Key], body: Callable[[Session], Operation[T]]
) -> T:
    """Run `body` as a transaction. If a key is in an always-writable bucket, run it without isolation instead."""
    if session.workspace is not None and len(keys) == 1:
        return await body(session)
    if session.spans(keys):
        return await atomically(session, keys, body)
    if len(keys) > 1:
        refuse_during_conversion(session.store, keys)
    return await body(session)


def read_modify_write[**P, T](
    operation: Callable[Concatenate[Session, Key, P], Operation[T]],
) -> Callable[Concatenate[Session, Key, P], Operation[T]]:
    """Decorates an operation on one key, to run it with `atomically_if_possible`."""

    @wraps(operation)
    def decorated(session: Session, key: Key, /, *arguments: P.args, **named: P.kwargs) -> Operation[T]:
        if session.workspace is not None:
            return operation(session, key, *arguments, **named)

        async def body(inside: Session) -> T:
            return await operation(inside, key, *arguments, **named)

        return atomically_if_possible(session, [key], body)

    return decorated


_RunResult = tuple[Workspace, list[Any], list[DataWrite]]
"""The result of one run: the workspace, the outcome of each body, and the writes to commit."""


class Transaction(NamedTuple):
    session: Session
    keys: dict[Key, None]
    body: Callable[[Any], Operation[Any]]
    reply: Callable[[Any], None]


def _have_all_given_up(transactions: list[Transaction]) -> bool:
    return all(one.session.gave_up() and not one.session.has_written for one in transactions)


class CommitGroup:
    """Transactions that commit together."""

    workspace_class: type[Workspace] = Workspace

    def __init__(self, transactions: list[Transaction], watched: Mapping[Key, Context], alone: bool = False) -> None:
        self._transactions = transactions
        self._watched = watched
        self._must_run_alone = alone or bool(watched)
        """True if no other transaction may join this commit group."""
        self._declared_keys = tuple(dict.fromkeys([*[key for one in transactions for key in one.keys], *watched]))
        self._keys = list(self._declared_keys)
        """The keys to read: the declared ones, and any others that a body has used."""
        self._was_shared = False
        """True if the group began with several transactions, so that a refusal may be the fault of any of them."""
        self._listings: dict[Hashable, list[bytes]] = {}
        self._preparation = Preparation()
        # The commit group serves several users. The session of each body checks that user's rights.
        self._session = transactions[0].session.fork()
        self._session.account = ADMIN_ACCOUNT
        self._database = self._session.database
        self._began_ms = self._database.clock.monotonic_ms()
        self._attempts: Attempts
        self._outcomes: list[Any] = []
        self._after_commit: Sequence[Effect] = ()
        """What this node publishes if the latest attempt commits."""
        self._held_bytes = 0
        self._last_run_ms = 0.0
        """How long the latest run of the bodies has taken."""
        self._reads_began_ms = 0.0
        """When the commit group last began to read all its keys."""

    def start(self) -> None:
        if not self._must_run_alone:
            waiting = self._database.waiting.get(self._declared_keys)
            if waiting is not None and len(waiting) < limits.ISOLATED_TOGETHER_MAX:
                waiting += self._transactions
                return
            if self._database.commit_group_by_key and self._try_join_waiting_group():
                return
            self._database.waiting[self._declared_keys] = self._transactions
        self._database.locks.acquire(
            self._declared_keys[: limits.ISOLATED_KEYS_MAX], lambda _: steps.run(self._run(), self._finish)
        )
        if self._database.waiting.get(self._declared_keys) is self._transactions and len(self._keys) < _SHARED_KEYS_MAX:
            self._database.commit_group_by_key.update(dict.fromkeys(self._declared_keys, self))

    def _try_join_waiting_group(self) -> bool:
        """Join a waiting commit group that shares a key with this one, if together they still commit in one round."""
        waiting_for, transactions = self._database.commit_group_by_key, self._session.store.transactions()
        other = next((waiting_for[key] for key in self._declared_keys if key in waiting_for), None)
        if other is None or len(other._transactions) + len(self._transactions) > limits.ISOLATED_TOGETHER_MAX:
            return False
        more = [key for key in self._declared_keys if key not in other._keys]
        if len(other._keys) + len(more) > _SHARED_KEYS_MAX or not transactions.in_one_group(
            [*other._declared_keys, *more]
        ):
            return False
        other._transactions += self._transactions
        other._keys += more
        return True

    async def _run(self) -> list[Any] | Failure:
        # Close the group: a transaction that joined after the reads could miss a write that its client has seen.
        if self._database.waiting.get(self._declared_keys) is self._transactions:
            del self._database.waiting[self._declared_keys]
        for key in self._declared_keys if self._database.commit_group_by_key else ():
            if self._database.commit_group_by_key.get(key) is self:
                del self._database.commit_group_by_key[key]
        self._was_shared = len(self._transactions) > 1
        self._session.adjust(resolve_ms=max([one.session.settings.resolve_ms for one in self._transactions]))
        if self._was_shared:
            self._session.gave_up = partial(_have_all_given_up, self._transactions)
        else:
            self._session.is_transaction_abandoned = self._transactions[0].session.is_write_abandoned
        self._attempts = Attempts(self._session, self._began_ms, speculates=True)
        try:
            return await outcome_of(self._session, self._attempt_until_committed())
        except WatchedKeyChanged as changed:
            return [changed]
        except Exception:  # A bug must not leave the keys locked.
            self._finish(Failure("unknown", INTERNAL_ERROR))
            raise

    async def _attempt_until_committed(self) -> list[Any]:
        """Read, run and commit until a commit succeeds, and return the outcome of each transaction."""
        attempts = self._attempts
        reads: dict[Key, GetResult] = {}
        if self._database.contended and any(map(self._database.is_contended, self._keys)):
            attempts.take_ticket()
        key_count, free_runs = len(self._keys), _UNCOUNTED_RERUNS_MAX
        while True:
            if len(self._keys) > key_count and free_runs:
                free_runs -= 1
            else:
                attempts.begin()
            await self._read_missing_keys(reads)
            key_count = len(self._keys)
            ran = await self._run_checked(reads)
            if ran is None:
                continue
            reads = {}
            workspace, outcomes, writes = ran
            self._outcomes, self._after_commit = outcomes, workspace.after_commit
            suffices = all(one.session.settings.commit_record_suffices for one in self._transactions)
            self._session.adjust(commit_record_suffices=suffices)
            result = await attempts.commit(workspace, writes)
            if result.done:
                return outcomes
            refused = result.refused if isinstance(result, CommitResult) else ()
            self._database.note_contention(refused or workspace.versions())
            attempts.is_firm = attempts.is_firm or self._is_long(writes)
            await attempts.back_off_after_lost_race()

    def _is_long(self, writes: list[DataWrite]) -> bool:
        """True if an attempt takes so long, or writes so much, that other clients' writes would keep breaking its
        locks."""
        size = len(self._keys) + sum([len(changes_of(write)) for write in writes])
        return bool(writes) and (self._last_run_ms > limits.INTENT_PATIENCE_MS or size > limits.ATOMIC_COMMAND_KEYS_MAX)

    async def _run_checked(self, reads: dict[Key, GetResult]) -> _RunResult | None:
        """Run the bodies. Returns None if the caller must run them again, after reading the keys missing from `reads`.

        A result that is based on speculative reads is returned only if a commit will validate those reads, or a
        majority has confirmed them.
        """
        attempts = self._attempts
        try:
            if not all(is_same_version(reads[key].context, seen) for key, seen in self._watched.items()):
                raise WatchedKeyChanged
            workspace, outcomes = await self._run_with_pages(reads)
            if (work := self._preparation.work) is not None:
                self._preparation.work = None
                attempts.end()
                self._preparation.result = await work()
                self._database.note_contention(self._declared_keys[:_SHARED_KEYS_MAX])
                attempts.start_over_with_locks()
                reads.clear()
                return None
            if workspace.missing_keys or workspace.missing_listings:
                await self._supply_missing_inputs(workspace)
                # Lock the keys, since a lost race would be expensive. Take the lowest priority, so as not to break the
                # locks of a transaction that is already running.
                takes_locks = self._is_large() and workspace.has_written() and attempts.take_ticket(last=True)
                if takes_locks or workspace.missing_listings or not self._may_keep_reads():
                    reads.clear()
                return None
            self._database.check_transaction_bytes(workspace.string_bytes, "writes")
            writes = workspace.writes()
        except (WatchedKeyChanged, Failed, CallerError) as error:
            # The error may come from an outdated speculative read, so run again without speculation. Skip that for a
            # large transaction's size error, which the rerun would delay by seconds.
            if not attempts.has_speculated or (self._is_large() and isinstance(error, TransactionTooLarge)):
                raise
        else:
            if writes or not attempts.has_speculated or await attempts.confirm(workspace.versions()):
                return workspace, outcomes, writes
        attempts.stop_speculating()
        reads.clear()
        return None

    def _is_large(self) -> bool:
        """True if the bodies use more keys than a small transaction may load, and have not declared many of them."""
        undeclared = len(self._keys) - len(self._declared_keys)
        return len(self._keys) > limits.FAN_OUT_REQUESTS_MAX and undeclared > _SHARED_KEYS_MAX

    def _loads_all(self) -> bool:
        """True if a run may load any number of undeclared keys from this node's local copies, which avoids reruns."""
        return self._is_large() and self._attempts.speculates_on_many

    def _may_keep_reads(self) -> bool:
        """True if the reads are recent enough to reuse in a run that needs more keys."""
        return self._database.clock.monotonic_ms() - self._reads_began_ms < _KEEP_READS_MS

    async def _read_missing_keys(self, reads: dict[Key, GetResult]) -> None:
        """Read the commit group's keys that are missing from `reads`, and add them to it."""

        async def read(key: Key) -> GetResult:
            if key in unreserved:
                return self._charge_read(await self._get_with_retries(key))
            return self._charge_read(
                await self._attempts.read(key, self._expected_key_count(), self._database.is_contended(key))
            )

        if not reads:
            if self._is_large() and await self._attempts.lock_before_reading_others(
                self._declared_keys, self._expected_key_count()
            ):
                # Another transaction ran first, so the script may now need other undeclared keys.
                self._keys = list(self._declared_keys)
            self._reads_began_ms = self._database.clock.monotonic_ms()
            self._charge_memory(-self._held_bytes)
        spares = self._is_large() and self._attempts.lost_races + self._attempts.is_firm < _RACES_BEFORE_LOCKING_ALL
        unreserved = set(self._keys[len(self._declared_keys) :] if spares else ())
        for count, key in enumerate(self._speculatively_read_keys(), 1):
            if key not in reads and (found := self._attempts.read_speculatively(key)) is not None:
                reads[key] = self._charge_read(found)
            if not count % _READS_PER_STEP:
                await self._session.pause()
        keys = [key for key in self._keys if key not in reads]
        if self._attempts.has_ticket:  # A request for a lock may wait at its leader, so the window stays narrow.
            reads.update(zip(keys, await for_each(self._session, keys, read), strict=True))
        elif keys:
            reads.update(await read_each(self._session, keys, read, lambda key, found: (key, found)))

    def _speculatively_read_keys(self) -> Sequence[Key]:
        """Return the keys that may be read from this node's local copies, because the commit will validate them."""
        attempts = self._attempts
        if self._loads_all():
            return self._keys[len(self._declared_keys) :]
        is_bulk = len(self._keys) > limits.ATOMIC_COMMAND_KEYS_MAX and attempts.speculates_on_many
        return self._keys if (is_bulk and not attempts.has_ticket) or attempts.only_speculates(len(self._keys)) else ()

    def _expected_key_count(self) -> int:
        """Return the number of keys that determines how long the locks last. It allows for a run that loads keys on
        demand, which may use many more keys than are known yet."""
        return max(len(self._keys), limits.ISOLATED_KEYS_MAX) if self._loads_all() else len(self._keys)

    def _charge_read(self, found: GetResult) -> GetResult:
        self._charge_memory(size_of(found))
        self._database.check_transaction_bytes(self._held_bytes, "reads")
        return found

    async def _get_with_retries(self, key: Key) -> GetResult:
        """Get a key, and retry if a busy node refuses. That is cheaper than restarting a large script."""
        for _ in range(_GET_RETRIES_MAX):
            try:
                return await self._session.get(key)
            except Failed as error:
                if error.failure.kind != "overloaded":
                    raise
                await self._session.pause(error.failure.retry_after_ms)
        return await self._session.get(key)

    async def _run_with_pages(self, reads: dict[Key, GetResult]) -> tuple[Workspace, list[Any]]:
        """Run the bodies on what was read, and again whenever they lack pages that this node has to fetch."""
        fetched, free_runs = RerunState(self._database.random), _UNCOUNTED_RERUNS_MAX
        while True:
            workspace = self._create_workspace(reads, fetched)
            outcomes = await self._run_bodies(workspace)
            if workspace.missing_keys or workspace.missing_listings or self._preparation.work is not None:
                return workspace, outcomes
            for _ in workspace.prepare_writes_in_steps():
                await self._session.pause()
            if not workspace.missing_pages:
                return workspace, outcomes
            for missing in {one.pages.key: one for one in reversed(workspace.missing_pages)}.values():
                failure = await steps.Wait[Failure | None](partial(self._session.store.fetch_pages, missing))
                if failure is not None:
                    raise Failed(failure)
            if (free_runs := free_runs - 1) < 0:
                self._attempts.begin()

    def _create_workspace(self, reads: dict[Key, GetResult], fetched: RerunState) -> Workspace:
        database = self._database
        database.workspaces += 1
        # Set the workspace's clock before the expiry of every key that was read as live. Only a key's proposer may
        # decide that it has expired, and this node's clock may be ahead.
        expiries = [(found.collection or found.siblings[-1]).expiry_ms for found in reads.values() if found.found]
        now_ms = min([database.clock.wall_ms(), *[expiry_ms - 1 for expiry_ms in expiries if expiry_ms]])
        store = self._session.store
        workspace = self.workspace_class(store, reads, self._listings, now_ms, database.workspaces, fetched)
        workspace.watched, workspace.load = self._watched, partial(self._try_load_key, reads)
        workspace.preparation = self._preparation
        return workspace

    def _try_load_key(self, reads: dict[Key, GetResult], key: Key) -> bool:
        """Add `key` to `reads` from this node's local copy, without waiting. Returns False if that is not possible."""
        database, count = self._database, len(self._keys) + 1
        if self._loads_all():
            found = self._attempts.read_speculatively(key)
        else:
            found = self._attempts.read_immediately(key, count, self._database.is_contended(key))
        if found is None or count > database.transaction_keys_max:
            return False
        size_bytes = size_of(found)
        if self._held_bytes + size_bytes > database.transaction_bytes_max:
            return False
        self._charge_memory(size_bytes)
        reads[key] = found
        self._keys.append(key)
        return True

    async def _run_bodies(self, workspace: Workspace) -> list[Any]:
        """Run the bodies, and return their outcomes. If that takes too long, the remaining ones move to a new group."""
        clock = self._database.clock
        outcomes: list[Any] = []
        began_ms = clock.monotonic_ms()
        for transaction in self._transactions:
            if outcomes and clock.monotonic_ms() > began_ms + limits.ISOLATED_STEP_MS:
                self._move_to_new_group(self._transactions[len(outcomes) :])
                del self._transactions[len(outcomes) :]
                break
            if self._was_shared and transaction.session.gave_up() and not transaction.session.has_written:
                outcomes.append(ABANDONED)
                continue
            inside = transaction.session.fork(workspace)
            outcomes.append(await outcome_of(inside, transaction.body(inside)))
            if workspace.has_stopped_command:  # A MULTI or `redis.pcall` takes that for one command's error.
                raise Abandoned
        self._last_run_ms = clock.monotonic_ms() - began_ms
        return outcomes

    async def _supply_missing_inputs(self, workspace: Workspace) -> None:
        """Add the keys that the bodies lacked to the next run's reads, and fetch the listings that they asked for."""
        require_no_conflicts(self._session.store, workspace.missing_keys, SCRIPTS_NEED)
        if workspace.missing_keys:
            self._database.check_key_count(len(self._keys) + len(workspace.missing_keys))
        self._keys += workspace.missing_keys
        for name, lister in workspace.missing_listings.items():
            self._listings[name] = await lister()
            if sum([len(key) for keys in self._listings.values() for key in keys]) > limits.SCRIPT_DATA_BYTES_MAX:
                most = limits.SCRIPT_DATA_BYTES_MAX
                raise CallerError(f"KEYS finds more than {most} bytes of names; use a narrower pattern")

    def _finish(self, outcomes: list[Any] | Failure) -> None:
        self._charge_memory(-self._held_bytes)
        self._attempts.end()
        try:
            if isinstance(outcomes, Failure) and self._attempts.in_doubt is not None:
                self._resolve_late(self._attempts.in_doubt, outcomes)
            elif not isinstance(outcomes, Failure):
                for transaction, outcome in zip(self._transactions, outcomes, strict=True):
                    if self._session.has_written and not isinstance(outcome, Failure):
                        transaction.session.has_written = True
                    self._reply(transaction, outcome)
            elif self._was_shared and self._may_succeed_alone(outcomes):
                for transaction in self._transactions:
                    self._move_to_new_group([transaction], alone=True)
            else:
                for transaction in self._transactions:
                    self._reply(transaction, outcomes)
        finally:
            self._database.locks.release(self._declared_keys[: limits.ISOLATED_KEYS_MAX])

    def _may_succeed_alone(self, failure: Failure) -> bool:
        """True if the group was refused for a reason, such as its size, that need not apply to each transaction."""
        return failure.kind in ("caller", "wrong type")

    def _resolve_late(self, in_doubt: InDoubtCommit, unknown: Failure) -> None:
        """Keep asking in the background whether a commit took effect, for as long as a transaction waits for the
        answer. This does not hold the node's key locks.

        Transactions that stop waiting get "unknown". If the commit did not happen, the remaining ones run again.
        """
        waiting = list(zip(self._transactions, self._outcomes, strict=True))

        def is_wanted() -> bool:
            asked = [(one, one[0].session.settings.keeps_resolving()) for one in waiting]
            waiting[:] = [one for one, waits in asked if waits]
            for (transaction, _), waits in asked:
                if not waits:
                    self._reply(transaction, unknown)
            return bool(waiting)

        def end(result: PutResult | Failure | None) -> None:
            in_doubt.close()
            if isinstance(result, PutResult) and not result.done:
                if is_wanted():
                    CommitGroup([one for one, _ in waiting], self._watched, self._must_run_alone).start()
                return
            failure = None if isinstance(result, PutResult) else unknown
            for author, what in self._after_commit if failure is None else ():
                author.on_committed(what)
            for transaction, outcome in waiting:
                if failure is None and not isinstance(outcome, Failure):
                    transaction.session.has_written = True
                self._reply(transaction, failure or outcome)

        steps.run(in_doubt.resolve(is_wanted), end)

    def _reply(self, transaction: Transaction, outcome: Any) -> None:
        failed = type(outcome) in (Failure, WatchedKeyChanged)
        self._database.store.count("transaction_aborts" if failed else "transaction_commits")
        transaction.reply(outcome)

    def _move_to_new_group(self, transactions: list[Transaction], alone: bool = False) -> None:
        """Move transactions to a new commit group. It starts with only their declared keys, because keys that other
        transactions have used would count against its limits."""
        group = type(self)(transactions, {}, alone)
        group._began_ms = self._began_ms
        group.start()

    def _charge_memory(self, size: int) -> None:
        self._held_bytes += size
        self._session.hold(size)
