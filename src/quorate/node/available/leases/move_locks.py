"""Locks an always-writable key at its coordinator, across several requests of one command.

The *source* lock serves a node that completes a pop or GETDEL in doubt (`node.available.leases.in_doubt`). Two kinds of
write wait for it: those that return the value (GETSET, SPOP), and those that build on it (APPEND, or EXPIRE of a
collection). All other writes continue. It is granted only with a majority's lease on the key (`replica.lease_table`),
which excludes other coordinators. The reply has the vector clock of a record that includes all earlier pops.

The *target* lock serves a command such as SUNIONSTORE whose destination is also a source (`data.target_locks`). Its
write carries the lock's token, and is refused if the lock has expired. The lock cannot expire while that write runs.

During a rolling upgrade, nodes of 0.17.0 also take both locks for a *move*: RENAME or SMOVE of always-writable keys.

Locks exist only in memory. A request that has to wait is retried by the node that sent it. If the coordinator queued
the request instead, the coordinator would seem slow, and other nodes would choose another one.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, TypeGuard

from quorate.base.admission.limit import CLIENT, Limit
from quorate.base.errors import CallerError, StorageError
from quorate.base.failure import Code, Failure, error_code
from quorate.base.keyspace import storage_key
from quorate.dynamo.gossip.answers import Answers, ask
from quorate.dynamo.quorum.jobs import Put
from quorate.dynamo.requests import PutReply, PutResult
from quorate.dynamo.ring.view import Placement
from quorate.dynamo.versions.record import EMPTY_CONTEXT
from quorate.net.messages import ABSENT_DIGEST, NO_PREVIOUS
from quorate.net.waits import run
from quorate.node.available.leases.first_region import FirstRegion, FirstRegionSession
from quorate.node.available.leases.quorum_lease import QuorumLease, confirmation_wait_ms, no_majority_failure
from quorate.node.common.context import NodeContext
from quorate.replica.lease_table import FIRST_REGION_ROUND_TRIPS, LOCK_EXPIRED_ERROR, MOVE
from quorate.values.collections.puts import trees_of, trees_to_keep_as_resets
from quorate.values.collections.reset_trees import require_room_for_trees, trees_in
from quorate.values.crdt.sums import require_room_for_resets
from quorate.values.elements.changes import (
    EXCHANGE,
    GUARDS,
    LOCK_ACTIONS,
    LOCK_SOURCE,
    LOCK_TARGET,
    PATCH,
    POP,
    RELEASE,
    REMOVE,
    REQUIRE_ABSENT,
    REQUIRE_CONTINUED,
    REQUIRE_TYPE,
    Change,
    keeps_expiry,
)
from quorate.values.elements.elements import EXPIRY
from quorate.values.flat_writes import ForwardPut
from quorate.values.key_transactions import CommitNeed
from quorate.values.leased_writes import may_read_and_reset, takes_data
from quorate.values.pages.layout import ELEMENT_BYTES, is_paged, paged_in
from quorate.values.pages.selections import count_foreign_shards
from quorate.values.requests import (
    ChangeElements,
    CommitHeld,
    FetchAndHold,
    MergingWrite,
    WriteEnvelope,
    WriteRequest,
)
from quorate.values.versions.contexts import context_of
from quorate.values.write_encoding import flatten

LOCK_HOLD_MS: Final = 1_000
"""How long a lock may make other requests wait. The limit exists because the lock's holder may have died."""
LEASE_MS: Final = 500
"""How long a lock's lease lasts. It is shorter than a request's timeout, so a request can wait for it to expire."""
IDLE_LOCK_KEPT_MS: Final = 60_000
"""How long a lock lasts if no request waits for it."""
LOCKS_MAX: Final = 10_000
ASK_AGAIN_MS: Final = 5

_LOCK_BUSY_FAILURE: Final = Failure(
    "overloaded", "another command has locked this key, or too many keys are locked; try again", [], 10
)
_LOCK_EXPIRED_FAILURE: Final = Failure("caller", LOCK_EXPIRED_ERROR, code=Code.LOCK_EXPIRED)
_MUST_WAIT_RESULT: Final = PutResult(EMPTY_CONTEXT, 0, (None,), done=False)
_YES_RESULT: Final = PutResult(EMPTY_CONTEXT, 0, (1,))
"""The reply that grants a lock, or confirms that a released lock was held throughout."""
_NO_RESULT: Final = PutResult(EMPTY_CONTEXT, 0, (0,))
"""The reply to a release if the lock was not found, or its lease was lost."""


def is_lock_request(request: WriteRequest) -> TypeGuard[ChangeElements]:
    return type(request) is ChangeElements and request.changes[0].action in LOCK_ACTIONS


def needs_one_coordinator(request: MergingWrite) -> bool:
    """True if `request` must go to the key's first usable replica, even if it has just returned, or is catching up.

    Nodes disagree on that for a moment, so avoiding such a replica would give the key two coordinators. These would
    wait for each other's leases, and a write could reach the coordinator that does not have its lock.
    """
    if type(request) is FetchAndHold:
        return True
    changes = request.changes
    if changes[0].action in (POP, REQUIRE_ABSENT, REQUIRE_TYPE, REQUIRE_CONTINUED):
        return True
    return request.lock_token != 0 or keeps_expiry(changes) or is_lock_request(request)


def first_region_extra_ms(node: NodeContext, request: MergingWrite, placement: Placement) -> int:
    """Return how much longer the timeout must be if the request may need a lease from another region
    (`node.available.leases.first_region`).
    """
    if not placement.first_sides or type(request) is FetchAndHold:
        return 0
    changes = request.changes
    is_exclusive_commit = type(request) is CommitHeld and request.need is CommitNeed.FIRST_REGION
    if not (is_exclusive_commit or takes_data(changes) or may_read_and_reset(changes) or is_lock_request(request)):
        return 0
    return int(FIRST_REGION_ROUND_TRIPS * node.peers.patience_ms(placement.all_replicas))


def may_wait(request: WriteRequest) -> bool:
    """True if a move lock can make `request` wait."""
    if not isinstance(request, ChangeElements):
        return type(request) is FetchAndHold
    first = request.changes[0]
    waits = first.action in (LOCK_SOURCE, LOCK_TARGET, EXCHANGE, REMOVE, POP, PATCH) or first.action in GUARDS
    return waits or first.name == EXPIRY


class _MoveLock:
    """One move's lock on one key, with its lease. A source may need a second lease, in another region."""

    def __init__(self, first_region: FirstRegion, key: bytes, change: Change, since_ms: float) -> None:
        node = first_region.grantor.node
        self.token: object = change.value
        self.is_source = change.action == LOCK_SOURCE
        self.since_ms = since_ms
        self.holds_ms = LOCK_HOLD_MS
        # Extend the lease by a round trip to the farthest region, since the move waits for its copy to arrive there.
        self._lease_ms = LEASE_MS + int(node.peers.patience_ms(node.view.placement_of(key).all_replicas))
        self.lease = QuorumLease(first_region.grantor, key, MOVE, self._lease_ms)
        self.lease.is_target = not self.is_source
        self._first_region = first_region
        self._key = key
        self._session: FirstRegionSession | None = None
        self._is_released = False

    async def acquire(self, left_ms: Callable[[], int]) -> Failure | None:
        """Acquire the leases, or return why not. Only the move's source needs a majority to grant its lease."""
        node = self._first_region.grantor.node
        lease = self.lease
        if self.is_source and node.view.placement_of(self._key).first_sides:
            session = self._session = FirstRegionSession(self._first_region, self._key, self._lease_ms)
            refusal = await session.begin(left_ms())
            if refusal is not None or self._is_released:
                session.release()
                return refusal
            session.use_for_writes(False)
        await lease.wait_acquire(left_ms())
        if lease.is_held or lease.refusal is not None or not self.is_source:
            return lease.refusal
        return no_majority_failure(node, node.view.placement_of(self._key).read_replicas)

    async def end(self, timeout_ms: int) -> bool:
        """End the leases after the move. Returns True if they were held throughout."""
        lasted = await self.lease.wait_end(timeout_ms)
        return (self._session is None or await self._session.end(timeout_ms)) and lasted

    def release(self) -> None:
        self._is_released = True
        self.lease.release()
        if self._session is not None:
            self._session.release()


class MoveLocks:
    """The locks on the keys that this node coordinates."""

    def __init__(self, first_region: FirstRegion) -> None:
        self._first_region = first_region
        self._node = first_region.grantor.node
        self._locks: dict[bytes, _MoveLock] = {}
        """The locks by storage key, oldest first."""

    def with_lock_retries(self, request: WriteRequest, limit: Limit, reply: PutReply) -> PutReply:
        """Wrap `reply` so that a request that meets a lock is retried, and a request to unlock that finds no lock is
        sent to all replicas. Runs on the node that the client is connected to."""
        if may_wait(request):
            return self._with_retries(request, limit, reply)
        return self._with_release_on_all_replicas(request, reply) if _is_release(request) else reply

    def _with_retries(self, request: WriteRequest, limit: Limit, reply: PutReply) -> PutReply:
        """Wrap `reply` so that the request is retried as long as the coordinator answers `_MUST_WAIT_RESULT`."""
        ports = self._node.ports

        def again() -> None:
            if limit.left_ms() > ASK_AGAIN_MS:
                self._node.route_put(request, reply, limit)
            else:
                reply(_LOCK_BUSY_FAILURE)

        def on_result(result: PutResult | Failure) -> None:
            if result == _MUST_WAIT_RESULT:
                ports.scheduler.call_later(ASK_AGAIN_MS, again)
            else:
                reply(result)

        return on_result

    def _with_release_on_all_replicas(self, request: ChangeElements, reply: PutReply) -> PutReply:
        """Wrap the `reply` of a request to unlock, so that all replicas are asked if the lock is not found. The key's
        coordinator may have changed since the key was locked."""
        node = self._node
        view = self._node.view

        def on_answers(answers: Answers) -> None:
            reply(_YES_RESULT if any(answer.result == _YES_RESULT for answer in answers.values()) else _NO_RESULT)

        def on_result(result: PutResult | Failure) -> None:
            bucket = view.bucket(request.bucket)
            if result != _NO_RESULT or bucket.uses_consensus:
                reply(result)
                return
            partition, placement = node.place(bucket, request.bucket, request.key)
            key = storage_key(partition, request.bucket, request.key)
            if key in self._locks and self._locks[key].token == request.changes[0].value:
                self.handle_if_lock_related(key, request, bucket.w, Limit(node.ports.clock, CLIENT, LEASE_MS), reply)
            else:
                release = partial(
                    ForwardPut, remaining_ms=LEASE_MS, ring_version=view.version, request=flatten(request)
                )
                ask(node.peers, placement.other_read_replicas, release, LEASE_MS, on_answers)

        return on_result

    def needs_take_records(self, key: bytes) -> bool:
        """True if a move must store a record of what it removes, so that no other client also receives that data
        (`values.crdt.takes`). Also true if the key has no lock."""
        lock = self._locks.get(key)
        return lock is None or not lock.lease.is_held or lock.lease.needs_take_records

    def has_unexpired_lock(self) -> bool:
        newest = next(reversed(self._locks.values()), None)
        return newest is not None and self._node.ports.clock.monotonic_ms() < newest.since_ms + newest.holds_ms

    def admit(self, put: Put[WriteRequest]) -> bool:
        """True if the caller should go on with the write. False if the request has been handled here, because it locks
        or unlocks its key, or conflicts with a lock.
        """
        if self.handle_if_lock_related(put.key, put.request, put.w, put.limit, put.reply):
            return False
        if put.request.lock_token:
            put.reply = self.extend_during_write(put.key, put.timeout_ms, put.reply)
        return True

    def handle_if_lock_related(self, key: bytes, request: WriteRequest, w: int, limit: Limit, reply: PutReply) -> bool:
        """Handle `request` if it takes, releases or conflicts with a lock. Returns False if the caller should write it
        as usual.
        """
        lock = self._locks.get(key)
        is_held = lock is not None and is_lock_request(request) and lock.token == request.changes[0].value
        if _is_release(request):
            if is_held:
                ending = self._locks.pop(key).end(confirmation_wait_ms(self._node, [limit]))
                run(ending, lambda lasted: reply(_YES_RESULT if lasted else _NO_RESULT))
            else:
                reply(_NO_RESULT)
            return True
        if request.lock_token and (lock is None or lock.token != request.lock_token):
            reply(_LOCK_EXPIRED_FAILURE)
            return True
        if lock is not None and not is_held and _conflicts_with_lock(request, lock):
            if self._node.ports.clock.monotonic_ms() < lock.since_ms + lock.holds_ms:
                reply(_MUST_WAIT_RESULT)
                return True
            self._drop_lock(key)
        if not is_lock_request(request):
            return False
        self._grant_lock(key, request, w, limit, reply)
        return True

    def extend_during_write(self, key: bytes, timeout_ms: int, reply: PutReply) -> PutReply:
        """Keep the key's lock from expiring during a write by its holder. Returns `reply`, wrapped to end that
        extension."""
        lock = self._locks[key]
        clock = self._node.ports.clock

        def on_result(result: PutResult | Failure) -> None:
            lock.holds_ms = int(clock.monotonic_ms() - lock.since_ms) + LOCK_HOLD_MS
            reply(result)

        lock.holds_ms = int(clock.monotonic_ms() - lock.since_ms) + timeout_ms
        return on_result

    def _grant_lock(self, key: bytes, request: ChangeElements, w: int, limit: Limit, reply: PutReply) -> None:
        node = self._node
        change = request.changes[0]
        now_ms = node.ports.clock.monotonic_ms()
        oldest = next(iter(self._locks), None)
        if oldest is not None and oldest != key and self._locks[oldest].since_ms + IDLE_LOCK_KEPT_MS < now_ms:
            self._drop_lock(oldest)
        if len(self._locks) >= LOCKS_MAX:
            reply(_LOCK_BUSY_FAILURE)
            return
        if change.action == LOCK_SOURCE and (refusal := self._removal_failure(key)):
            reply(refusal)
            return
        self._drop_lock(key)  # Replace the lock of an earlier attempt.
        lock = self._locks[key] = _MoveLock(self._first_region, key, change, now_ms)
        queued_request = ChangeElements(request.bucket, request.key, (change,))

        def left_ms() -> int:
            return max(1, limit.left_ms())

        def on_acquired(refusal: Failure | None) -> None:
            if self._locks.get(key) is not lock:
                reply(_LOCK_BUSY_FAILURE)
            elif refusal is not None:
                self._drop_lock(key)
                reply(refusal)
            elif result := self._grant_reply(key, lock):
                reply(result)
            else:
                node.queues.submit(key, queued_request, w, limit, reply)

        if not node.view.bucket_of(key).uses_consensus:
            lock.holds_ms += first_region_extra_ms(node, request, node.view.placement_of(key))
            run(lock.acquire(left_ms), on_acquired)
        else:
            on_acquired(None)

    def _grant_reply(self, key: bytes, lock: _MoveLock) -> PutResult | None:
        """The reply that grants `lock`. None if the coordinator must first read the replicas or finish a running
        write."""
        if lock.is_source and key in self._node.queues.waiting:
            return None
        if not (lock.is_source and lock.lease.is_held):
            return _YES_RESULT
        agreed = lock.lease.agreed_digest(1)
        try:
            found = self._node.storage.records.previous(key)
        except StorageError:
            return None
        is_agreed = agreed != NO_PREVIOUS and agreed == (ABSENT_DIGEST if found.record is None else found.digest)
        return PutResult(context_of(found.record), 0, (1,)) if is_agreed else None

    def _drop_lock(self, key: bytes) -> None:
        if key in self._locks:
            self._locks.pop(key).release()

    def _removal_failure(self, key: bytes) -> Failure | None:
        """The error if the key has too many counters to be deleted (`values.crdt.sums`). A move checks this before it
        copies the value."""
        storage = self._node.storage
        try:
            found = storage.records.previous(key)
            record = found.record
            if record is not None and is_paged(record):
                actor = storage.new_versions.actor_of(record, found.marker)[0]
                as_resets = trees_to_keep_as_resets(record, [], actor)
                held = len(trees_in(record.elements))
                require_room_for_trees(held, held + len(as_resets))
                for top in [top for top in trees_of(record) if top not in as_resets]:
                    paged = paged_in(top)
                    require_room_for_resets(
                        count_foreign_shards(top, actor), paged.size_bytes // paged.count - ELEMENT_BYTES
                    )
        except CallerError as error:
            return Failure("caller", str(error), code=error_code(error))
        except StorageError:
            pass  # Skip the check. The move reads the key from other replicas.
        return None


def _is_release(request: WriteRequest) -> TypeGuard[ChangeElements]:
    return type(request) is ChangeElements and request.changes[0].action == RELEASE


def _conflicts_with_lock(request: WriteRequest, lock: _MoveLock) -> bool:
    return is_lock_request(request) or (lock.is_source and may_wait(request) and not _is_repeat(request))


def _is_repeat(request: WriteEnvelope) -> bool:
    """True if `request` is a retry of a write that may already be applied. It must not wait for a lock, because it
    would then be sent again as a new write."""
    return request.repeated or (request.delivery is not None and request.delivery.attempt > 0)
