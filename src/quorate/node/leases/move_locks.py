"""Lets moves (RENAME, SMOVE) take turns at the coordinator of a key, where no transaction can do that.

A move claims both its keys, copies the value, removes what it has read, and releases them. Other claims wait meanwhile.
At the source, so do writes that hand a value to their client, such as GETSET and SPOP, and those that a copy would
miss: APPEND, and EXPIRE of elements. All other writes go on. A claim also takes the key's turn
(`node.leases.lease_table`), which holds back other coordinators, and changes of a string's lifetime.

The source's claim is refused without a turn. Its reply has the clock of a record that includes all earlier takes, and
the move must read at least that.

A …STORE into one of its sources claims its key as a target (`data.types.in_place`). Its write names the claim, and is
refused if that has lapsed. While the write runs, the claim does not lapse.

Claims are kept in memory only. They prevent duplicates; no value's survival depends on them.

A request that has to wait is sent again by the node that it came from. If the coordinator held it, it would seem slow,
and other nodes would choose another one.

Rejected: undoing the copy of a move that finds its source gone. Two moves can each undo the other's last copy.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import CallerError, StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import storage_key
from quorate.dynamo.gossip.gather import Answers, ask
from quorate.dynamo.quorum.get_tally import ABSENT_DIGEST
from quorate.dynamo.quorum.requests import PutReply, PutResult
from quorate.dynamo.ring.view import Placement
from quorate.dynamo.versions.record import EMPTY_CONTEXT
from quorate.net.messages import NO_PREVIOUS
from quorate.net.waits import run
from quorate.node.context import NodeContext
from quorate.node.crdt.changes import (
    EXCHANGE,
    IF_ABSENT,
    LOCK_SOURCE,
    LOCK_TARGET,
    PATCH,
    RELEASE,
    REMOVE,
    keeps_expiry,
)
from quorate.node.crdt.elements import EXPIRY
from quorate.node.crdt.sums import require_room_for_resets
from quorate.node.leases.lease_table import FIRST_REGION_ROUND_TRIPS, LOCK_LAPSED, may_drain, takes_data
from quorate.node.leases.move_leases import MoveTurns
from quorate.node.pages.layout import ELEMENT_BYTES, is_paged, paged_in
from quorate.node.pages.puts import as_reset_tree, trees_of
from quorate.node.pages.reset_trees import require_room_for_trees, trees_in
from quorate.node.pages.selections import foreign_sums
from quorate.node.requests import ForwardPut, PutRequest
from quorate.node.versions.contexts import context_of

HOLD_MS: Final = 1_000
"""How long a claim makes others wait. Its node may have died."""
TURN_MS: Final = 500
"""The same for its turn. Other nodes wait for that within the time limit of one request."""
KEPT_MS: Final = 60_000
"""How long a claim lasts if no request waits for it."""
CLAIMS_MAX: Final = 10_000
ASK_AGAIN_MS: Final = 5

_BUSY: Final = Failure("overloaded", "other clients are moving this key, or too many keys", [], 10)
_LAPSED: Final = Failure("caller", LOCK_LAPSED)
_WAIT: Final = PutResult(EMPTY_CONTEXT, 0, (None,), done=False)
_YES: Final = PutResult(EMPTY_CONTEXT, 0, (1,))
_NO: Final = PutResult(EMPTY_CONTEXT, 0, (0,))


def is_lock_request(request: object) -> bool:
    """True for a claim or a release."""
    if not isinstance(request, PutRequest) or not request.changes:
        return False
    return LOCK_SOURCE <= request.changes[0].action <= RELEASE


def needs_one_coordinator(request: PutRequest) -> bool:
    """True if all nodes send `request` to the first usable replica, even if it is slow.

    Nodes disagree on which replica is slow. Two coordinators would wait for each other's turns, and the write of a
    store would not find its claim.
    """
    changes = request.changes
    if not changes:
        return False
    is_pop = changes[0].action == REMOVE and changes[0].value == b""
    is_guard = changes[0].action == REMOVE and changes[0].conditions == IF_ABSENT
    return is_pop or is_guard or request.lock_token != 0 or keeps_expiry(changes) or is_lock_request(request)


def first_region_ms(node: NodeContext, request: PutRequest, placement: Placement) -> int:
    """How much longer `request` may take because it may need a turn in the first region."""
    changes = request.changes
    if not (
        placement.first_sides and changes and (takes_data(changes) or may_drain(changes) or is_lock_request(request))
    ):
        return 0
    return int(FIRST_REGION_ROUND_TRIPS * node.peers.patience_ms(placement.all_replicas))


def may_wait(request: PutRequest) -> bool:
    """True if a claim can make `request`, which has changes, wait."""
    first = request.changes[0]
    waits = first.action in (LOCK_SOURCE, LOCK_TARGET, EXCHANGE, REMOVE, PATCH) or first.name == EXPIRY
    return waits and request.step is None


class _Claim:
    def __init__(self, token: object, is_source: bool, since_ms: float, turns: MoveTurns) -> None:
        self.token = token
        self.is_source = is_source
        self.since_ms = since_ms
        self.turns = turns
        self.holds_ms = HOLD_MS


class MoveLocks:
    """The claims of the keys that this node coordinates."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._claims: dict[bytes, _Claim] = {}
        """The oldest first."""

    def following_up(self, request: PutRequest, timeout_ms: int, reply: PutReply) -> PutReply:
        """The `reply` for a request with changes, at the node that it comes from."""
        if may_wait(request):
            return self._asking_again(request, timeout_ms, reply)
        return self._releasing_anywhere(request, reply) if request.changes[0].action == RELEASE else reply

    def _asking_again(self, request: PutRequest, timeout_ms: int, reply: PutReply) -> PutReply:
        """A `reply` that repeats the request while it has to wait."""
        ports = self._node.ports
        ends_ms = ports.clock.monotonic_ms() + timeout_ms

        def again() -> None:
            left_ms = int(ends_ms - ports.clock.monotonic_ms())
            if left_ms > ASK_AGAIN_MS:
                self._node.put(replace(request, timeout_ms=left_ms), reply)
            else:
                reply(_BUSY)

        def on_result(result: PutResult | Failure) -> None:
            if result == _WAIT:
                ports.scheduler.call_later(ASK_AGAIN_MS, again)
            else:
                reply(result)

        return on_result

    def _releasing_anywhere(self, request: PutRequest, reply: PutReply) -> PutReply:
        """A `reply` for a release. The key's coordinator may have changed since the claim, whose turn still holds."""
        node, view = self._node, self._node.view

        def on_answers(answers: Answers) -> None:
            reply(_YES if any(answer.result == _YES for answer in answers.values()) else _NO)

        def on_result(result: PutResult | Failure) -> None:
            bucket = view.bucket(request.bucket)
            if result != _NO or bucket.serialised:
                reply(result)
                return
            partition, placement = node.place(bucket, request.bucket, request.key)
            key = storage_key(partition, request.bucket, request.key)
            if key in self._claims and self._claims[key].token == request.changes[0].value:
                self.intercepts(key, request, bucket.w, TURN_MS, reply)
            else:
                release = partial(ForwardPut, remaining_ms=TURN_MS, ring_version=view.version, request=request)
                ask(node.peers, placement.others, release, TURN_MS, on_answers)

        return on_result

    def needs_receipts(self, key: bytes) -> bool:
        """For the removal of a move. Without its claim, this node cannot tell."""
        lock_token = self._claims.get(key)
        return lock_token is None or not lock_token.turns.own.is_held or lock_token.turns.own.needs_receipts

    def awaits_release(self) -> bool:
        newest = next(reversed(self._claims.values()), None)
        return newest is not None and self._node.ports.clock.monotonic_ms() < newest.since_ms + newest.holds_ms

    def intercepts(self, key: bytes, request: PutRequest, w: int, timeout_ms: int, reply: PutReply) -> bool:
        """True if `request`, which has changes, is answered here."""
        change, lock_token = request.changes[0], self._claims.get(key)
        is_held = lock_token is not None and is_lock_request(request) and lock_token.token == change.value
        if change.action == RELEASE:
            if is_held:
                run(self._claims.pop(key).turns.end(timeout_ms), lambda lasted: reply(_YES if lasted else _NO))
            else:
                reply(_NO)
            return True
        if request.lock_token and (lock_token is None or lock_token.token != request.lock_token):
            reply(_LAPSED)
            return True
        if lock_token is not None and not is_held and _conflicts(request, lock_token):
            if self._node.ports.clock.monotonic_ms() < lock_token.since_ms + lock_token.holds_ms:
                reply(_WAIT)
                return True
            self._drop(key)
        if not is_lock_request(request):
            return False
        self._grant(key, request, w, timeout_ms, reply)
        return True

    def holding(self, key: bytes, timeout_ms: int, reply: PutReply) -> PutReply:
        """The `reply` for a write that names the key's claim. Other claims wait for it, and then for the release."""
        lock_token, clock = self._claims[key], self._node.ports.clock

        def on_result(result: PutResult | Failure) -> None:
            lock_token.holds_ms = int(clock.monotonic_ms() - lock_token.since_ms) + HOLD_MS
            reply(result)

        lock_token.holds_ms = int(clock.monotonic_ms() - lock_token.since_ms) + timeout_ms
        return on_result

    def _grant(self, key: bytes, request: PutRequest, w: int, timeout_ms: int, reply: PutReply) -> None:
        node, change = self._node, request.changes[0]
        now_ms = node.ports.clock.monotonic_ms()
        oldest = next(iter(self._claims), None)
        if oldest is not None and oldest != key and self._claims[oldest].since_ms + KEPT_MS < now_ms:
            self._drop(oldest)
        if len(self._claims) >= CLAIMS_MAX:
            reply(_BUSY)
            return
        if change.action == LOCK_SOURCE and (refusal := self._cannot_be_removed(key)):
            reply(refusal)
            return
        self._drop(key)  # An earlier attempt of the same move.
        far_ms = int(node.peers.patience_ms(node.view.placement_of(key).all_replicas))  # For `moved_copies`.
        turns = MoveTurns(node, key, TURN_MS + far_ms)
        lock_token = _Claim(change.value, change.action == LOCK_SOURCE, now_ms, turns)
        self._claims[key] = lock_token
        behind = PutRequest(request.bucket, request.key, changes=(change,))

        def left_ms() -> int:
            return max(1, int(now_ms + timeout_ms - node.ports.clock.monotonic_ms()))

        def on_turns(refusal: Failure | None) -> None:
            if self._claims.get(key) is not lock_token:
                reply(_BUSY)
            elif refusal is not None:
                self._drop(key)
                reply(refusal)
            elif result := self._granted(key, lock_token):
                reply(result)
            else:
                node.queues.do(key, behind, w, left_ms(), reply)

        if not node.view.bucket_of(key).serialised:
            lock_token.holds_ms += first_region_ms(node, request, node.view.placement_of(key))
            run(lock_token.turns.take(lock_token.is_source, left_ms), on_turns)
        else:
            on_turns(None)

    def _granted(self, key: bytes, lock_token: _Claim) -> PutResult | None:
        """The reply to a claim. None: it has to read the replicas, or wait for a write that may take the value."""
        if lock_token.is_source and key in self._node.queues.waiting:
            return None
        if not (lock_token.is_source and lock_token.turns.own.is_held):
            return _YES
        agreed = lock_token.turns.own.agreed_digest(1)
        try:
            record, _, digest = self._node.storage.records.previous(key)
        except StorageError:
            return None
        is_agreed = agreed != NO_PREVIOUS and agreed == (ABSENT_DIGEST if record is None else digest)
        return PutResult(context_of(record), 0, (1,)) if is_agreed else None

    def _drop(self, key: bytes) -> None:
        if key in self._claims:
            self._claims.pop(key).turns.release()

    def _cannot_be_removed(self, key: bytes) -> Failure | None:
        """A reset is refused if its marks do not fit (`node.crdt.sums`). A move must learn that before it copies."""
        storage = self._node.storage
        try:
            record, marker, _ = storage.records.previous(key)
            if record is not None and is_paged(record):
                actor = storage.new_versions.actor_of(record, marker)[0]
                as_marks = as_reset_tree(record, [], actor)
                held = len(trees_in(record.elements))
                require_room_for_trees(held, held + len(as_marks))
                for top in [top for top in trees_of(record) if top not in as_marks]:
                    paged = paged_in(top)
                    require_room_for_resets(foreign_sums(top, actor), paged.size_bytes // paged.count - ELEMENT_BYTES)
        except CallerError as error:
            return Failure("caller", str(error))
        except StorageError:
            pass  # The move reads other replicas.
        return None


def _conflicts(request: PutRequest, lock_token: _Claim) -> bool:
    return is_lock_request(request) or (lock_token.is_source and may_wait(request) and not _is_repeat(request))


def _is_repeat(request: PutRequest) -> bool:
    """True if an earlier attempt may have been applied. Asking again would make it a new write."""
    return request.repeated or (request.delivery is not None and request.delivery.attempt > 0)
