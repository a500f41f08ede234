"""The attempts at one transaction: how it reads, how it commits, and when it gives up.

The first attempt starts from speculative reads of local copies, which only a commit or `confirm` validates. After a
lost race, the transaction takes a *ticket* (a priority based on its start time), and locks its keys as it reads them
(`node.consistent.lock_table`). The oldest ticket goes first, so no transaction starves.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base import limits, steps
from quorate.base.admission.limit import ABANDONED
from quorate.base.failure import Code, Failure
from quorate.data.failures import BECAME_ALWAYS_WRITABLE
from quorate.data.fan_out import for_each, get_each
from quorate.data.keys import Key, is_same_version
from quorate.data.run_command import outcome_of
from quorate.data.session import Failed, Operation, Session
from quorate.data.transactions.in_doubt import InDoubtCommit
from quorate.data.transactions.quotas import admit_transaction
from quorate.data.workspaces import publications
from quorate.data.workspaces.workspace import Workspace
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.record import Context
from quorate.dynamo.versions.record_types import EMPTY_CONTEXT
from quorate.values.requests import DataWrite
from quorate.values.step_types import LockedWrite
from quorate.values.transactions.protocol import CommitRequest, CommitResult, primary_of

CONTENDED: Final = Failure("overloaded", "not done: other clients keep changing these keys", [], 10)
_ATTEMPTS_MIN: Final = 3
"""Every transaction gets this many attempts, even if each takes longer than `ISOLATED_MS_MAX`."""
_LEASE_MS_PER_KEY_MAX: Final = 30
_LEASE_TO_AGE_FACTOR: Final = 4
_WRITES_PER_STEP: Final = 4_096
_TICKET_RANDOM_BITS: Final = 20
_PARTIAL_LOCKING_RACES_MAX: Final = 2
"""After this many lost races, a transaction locks all its keys, and stops reading speculatively."""


class Attempts:
    """Reads and commits for one transaction, and keeps its ticket and locks from one attempt to the next.

    `session` must be allowed to read and write all keys. Call `end` afterwards, also after a failure.
    """

    def __init__(self, session: Session, began_ms: float, speculates: bool = False, reserves: bool = True) -> None:
        self._session = session
        session.adjust(announces=False, may_use_lease=False, reads_internally=True)
        self._database = session.database
        self._began_ms = began_ms
        self._queued_ms = 0
        """The transaction's age when it last waited for a large transaction. Its time limit restarts at that point."""
        self._attempt_count = 0
        self._may_lock_keys = reserves
        self._ticket = 0
        self._locked_keys: dict[Key, None] = {}
        self._transactions = session.database.store.transactions()
        self.lost_races = 0
        self.is_firm = False
        """True if the transaction locks all keys that it reads, and other writes cannot break those locks."""
        self._may_speculate = speculates
        self.has_speculated = False
        """True if the current attempt has used a speculative read."""
        self.in_doubt: InDoubtCommit | None = None
        """Set if a commit's outcome is still unknown after the session's `resolve_ms`. The caller must `close` it."""

    def begin(self) -> None:
        """Count another attempt. Raises `Failed` if the transaction has used up its attempts or its time."""
        self._attempt_count += 1
        is_late = self._waited_ms() - self._queued_ms > limits.ISOLATED_MS_MAX and self._attempt_count > _ATTEMPTS_MIN
        if is_late or self.lost_races >= limits.ISOLATED_ATTEMPTS_MAX:
            raise Failed(CONTENDED)

    def start_over_with_locks(self) -> None:
        """Restart the limits after long work that held no key. The next attempt locks its keys, to not waste that."""
        self.stop_speculating()
        self._began_ms = self._database.clock.monotonic_ms()
        self._queued_ms = self._attempt_count = self._ticket = 0
        self.take_ticket()

    def stop_speculating(self) -> None:
        """Read from a majority from now on. If the current attempt used speculative reads, do not count it as an
        attempt."""
        self._attempt_count -= self.has_speculated
        self._may_speculate = self.has_speculated = False

    def take_ticket(self, last: bool = False) -> bool:
        """Take a ticket, which lets the transaction lock keys. Its priority is the transaction's age, or the lowest if
        `last`. Returns False if the transaction already has a ticket, or may not lock keys."""
        if not self._may_lock_keys or self._ticket:
            return False
        began_ms = self._database.clock.wall_ms() - (0 if last else self._waited_ms())
        self._ticket = (began_ms << _TICKET_RANDOM_BITS) + int(self._database.random() * (1 << _TICKET_RANDOM_BITS))
        return True

    async def lock_before_reading_others(self, keys: Sequence[Key], among: int) -> bool:
        """Lock `keys` before any other key is read, because earlier reads could become outdated while the transaction
        waits for these locks. `among` is the total number of keys that the attempt uses.

        Returns True if it had to wait for a large transaction.
        """
        queued_ms = self._queued_ms
        if self._ticket:
            await for_each(self._session, keys, lambda key: self.read(key, among))
        return self._queued_ms > queued_ms

    async def back_off_after_lost_race(self) -> None:
        self.lost_races += 1
        self.has_speculated = False
        self._database.store.count("transaction_retries")
        self.take_ticket()
        # The first two retries are immediate. Later ones back off, as a failed node is the likely cause.
        delay_ms = self._database.random() * max(0, self.lost_races - 2) if self._ticket else 0
        await self._session.pause(delay_ms)

    def only_speculates(self, among: int) -> bool:
        """True if a transaction that uses `among` keys in total takes no locks, and first tries to read this node's
        local copies."""
        return self._may_speculate and not self._ticket and self._locks_only_contended(among)

    @property
    def speculates_on_many(self) -> bool:
        """True if a large transaction may use speculative reads for the keys that it does not lock."""
        return self._may_speculate and not self.lost_races

    @property
    def has_ticket(self) -> bool:
        return bool(self._ticket)

    def read_immediately(self, key: Key, among: int, is_contended: bool) -> GetResult | None:
        """Read this node's local copy of the key. Returns None if the read would need a lock or a wait."""
        may_read = self._may_speculate and self._locks_only_contended(among) and not (self._ticket and is_contended)
        return self.read_speculatively(key) if may_read else None

    def read_speculatively(self, key: Key) -> GetResult | None:
        found = self._transactions.read_speculatively(key)
        self.has_speculated = self.has_speculated or found is not None
        return found

    def _locks_only_contended(self, among: int) -> bool:
        """True if the transaction may lock only its contended keys: it is small, and has lost few races."""
        return (
            among <= limits.FAN_OUT_REQUESTS_MAX and self.lost_races < _PARTIAL_LOCKING_RACES_MAX and not self.is_firm
        )

    async def read(self, key: Key, among: int, is_contended: bool = True) -> GetResult:
        """Read a key. `among` is the number of keys that the attempt uses. In its first attempts, a small transaction
        locks only the keys that are contended."""
        found = None
        is_thrifty = self._locks_only_contended(among)
        speculates = self._may_speculate and is_thrifty
        if self._ticket and (is_contended or not is_thrifty):
            found = await self._lock_and_read(key, among, speculates)
        elif speculates:
            found = self.read_speculatively(key)
        self.has_speculated = self.has_speculated or (speculates and found is not None)
        return found or await self._session.get(key)

    async def _lock_and_read(self, key: Key, among: int, may_speculate: bool) -> GetResult | None:
        """Lock and read a key. Keep waiting while a large transaction holds the lock, because an attempt without it
        would be refused."""
        self._locked_keys[key] = None
        while True:
            asked_ms = self._waited_ms()
            found = await steps.Wait[GetResult | None](
                partial(self._transactions.reserve, key, self._ticket, self._lease_ms(among), may_speculate)
            )
            if not asked_ms + limits.INTENT_WAIT_MS_MAX < self._waited_ms() < limits.COMMIT_MS_MAX:
                return found
            self._queued_ms = self._waited_ms()
            if found is not None:
                return found
            # If unavailable replicas caused the failure, and not a lock, this get raises their error.
            await self._session.get(key)

    def _lease_ms(self, among: int) -> int:
        """Return how long a lock lasts. A large transaction must keep its locks until it commits. Otherwise competing
        transactions would keep aborting each other."""
        if self.is_firm:
            return limits.FIRM_LOCK_MS
        least_ms = limits.TRANSACTION_LOCK_MS + among
        if among <= limits.FAN_OUT_REQUESTS_MAX:
            return min(least_ms + self._waited_ms() // 2, limits.INTENT_WAIT_MS_MAX)
        needed_ms = least_ms + _LEASE_TO_AGE_FACTOR * self._waited_ms()
        return min(needed_ms, among * _LEASE_MS_PER_KEY_MAX, limits.COMMIT_MS_MAX)

    async def confirm(self, seen: Mapping[Key, Context]) -> bool:
        """Read the keys from a majority, and return True if each still has the version in `seen`."""
        same: list[bool] = []
        await get_each(self._session, list(seen), lambda key, now: same.append(is_same_version(now.context, seen[key])))
        return all(same)

    async def are_unchanged(self, seen: Mapping[Key, Context]) -> bool:
        """Validate a read-only transaction by reading its keys again. If no version has changed, the values were all
        current at one moment between the two reads."""
        return len(seen) < 2 or await self.confirm(seen)

    async def commit(self, workspace: Workspace, writes: list[DataWrite]) -> PutResult | CommitResult:
        """Commit the workspace's `writes`, on condition that every key it has used is still as it was read. If the
        result is not `done`, nothing was written."""
        if workspace.is_requeue:
            writes = [replace(write, is_requeue=True) for write in writes]
        elif self._database.store.quotas.full:
            await admit_transaction(self._session, workspace, writes)
        publication = publications.for_commit(self._database.store, workspace.after_commit) if writes else b""
        if publication:
            workspace.after_commit.clear()
        result = await self.commit_writes(writes, workspace.versions(), publication)
        if result.done:
            self.publish_effects(workspace)
        return result

    def publish_effects(self, workspace: Workspace) -> None:
        """Count the reads of a run that has committed, and pass on its messages and keyspace events."""
        if self._session.settings.only_reads and not workspace.lookups:  # A lone command, such as SINTER.
            workspace.lookups = [found.found for found in workspace.reads.values()]
        self._database.transaction_reads.update(workspace.lookups)
        for author, what in workspace.after_commit:
            author.on_committed(what)

    async def commit_writes(
        self, writes: list[DataWrite], reads: dict[Key, Context], publication: bytes = b""
    ) -> PutResult | CommitResult:
        """Commit conditional `writes`. `reads` has the versions of all keys that were used, and is consumed."""
        try:
            if not writes:
                return CommitResult(await self.are_unchanged(reads))
            if len(reads) == 1:
                return await self._write_one(replace(writes[0], publication=publication))
            for count, write in enumerate(writes):
                if not count % _WRITES_PER_STEP and len(writes) > _WRITES_PER_STEP:
                    await self._session.pause()
                del reads[write.bucket, write.key]
            return await self.write_all(writes, reads, publication)
        except Failed as failed:
            if failed.failure.code is Code.NEEDS_CONSENSUS:
                raise Failed(BECAME_ALWAYS_WRITABLE) from failed
            raise

    async def _write_one(self, request: DataWrite) -> PutResult:
        """Commit a transaction that has used one key, as one conditional write."""
        key, session = (request.bucket, request.key), self._session
        # The store does not check a transaction's step against quotas again.
        step = LockedWrite(self._ticket) if key in self._locked_keys or self._database.store.quotas.full else None
        if session.settings.resolve_ms:
            request, close = self._transactions.label(request)
            result = await self._await_commit_outcome(session.put(request, step), request, close)
        else:
            result = await session.put(request, step)
        self._locked_keys.pop(key, None)
        return result

    async def write_all(
        self, writes: Sequence[DataWrite], reads: Mapping[Key, Context], publication: bytes = b""
    ) -> CommitResult:
        """Commit a transaction that has used several keys (`values.transactions.protocol`)."""
        if self._session.gave_up():
            raise Failed(ABANDONED)
        is_labelled = self._session.settings.resolve_ms and not self._session.settings.commit_record_suffices
        request = CommitRequest(writes, reads, self._ticket, self._waited_ms(), publication=publication)
        result = await (self._commit_labelled if is_labelled else self._commit)(request)
        if result.done:
            self._session.has_written = True
            if self._locked_keys and not self.is_firm:  # Only `end` releases firm locks.
                for key in [*reads, *[(write.bucket, write.key) for write in writes]]:
                    self._locked_keys.pop(key, None)
        return result

    async def _commit(self, request: CommitRequest) -> CommitResult:
        result: CommitResult | Failure = await steps.Wait(partial(self._transactions.commit, request))
        if isinstance(result, Failure):
            raise Failed(result)
        return result

    async def _commit_labelled(self, request: CommitRequest) -> CommitResult:
        """Commit with a *label*, a unique id by which the outcome can be looked up if no answer arrives
        (`in_doubt`)."""
        writes = request.writes
        if not all(write.condition for write in writes):
            # Use no label: the reply stored for the primary would lack the other writes' outcomes.
            return await self._commit(request)
        primary = primary_of(writes)
        labelled, close = self._transactions.label(primary)
        first = replace(primary, delivery=labelled.delivery)
        commit = self._commit(request._replace(writes=[first if write is primary else write for write in writes]))
        result = await self._await_commit_outcome(commit, labelled, close)
        return result if isinstance(result, CommitResult) else CommitResult(result.done)

    async def _await_commit_outcome[T: PutResult | CommitResult](
        self, commit: Operation[T], labelled: DataWrite, close: Callable[[], None]
    ) -> T | PutResult:
        """Await `commit`. If its outcome is unknown, ask the replicas for its stored reply, for up to `resolve_ms`."""
        session, clock = self._session, self._database.clock
        sent_ms = clock.monotonic_ms()
        result: T | PutResult | Failure | None = await outcome_of(session.fork(), commit)
        if isinstance(result, Failure) and result.kind == "unknown":
            in_doubt = InDoubtCommit(self._database, labelled, sent_ms, close, result)
            result = await in_doubt.resolve(lambda: clock.monotonic_ms() - sent_ms <= session.settings.resolve_ms)
            if result is None:
                self.in_doubt = in_doubt
                raise Failed(in_doubt.failure)
        close()
        assert result is not None
        if isinstance(result, Failure):
            if result.kind == "unavailable" and result.code is Code.BUCKET_REPLACED:
                return PutResult(EMPTY_CONTEXT, 0, (), False)  # The next attempt reads the bucket's new contents.
            raise Failed(result)
        session.has_written = session.has_written or result.done
        return result

    def end(self) -> None:
        """Release the locks that the transaction still holds."""
        if self._locked_keys:
            self._transactions.release(list(self._locked_keys), self._ticket)
            self._locked_keys = {}

    def _waited_ms(self) -> int:
        return int(self._database.clock.monotonic_ms() - self._began_ms)
