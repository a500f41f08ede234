"""The proposer runs CASPaxos for one key (`registers`): for writes, and for reads on which the replicas disagree.

Each of its three phases sends one message to all replicas. Most operations need only one phase:
- *accept*, if this node wrote the key last and can continue its round. That is why requests go to a key's first usable
  replica.
- *read*, if the requests change nothing. A value is decided if a majority has accepted it and promised nothing higher.
- *prepare* and then accept, in all other cases.

A proposer is *outbid* if a replica has promised a higher ballot. Others may have stored its proposal, and another
proposer may decide it. So it prepares again, and reapplies the requests only if the value that it finds contains none
of its earlier proposals. If time runs out first, the outcome is unknown.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import Any, ClassVar, Final

from quorate.base.errors import Overloaded, PeerError, StorageError
from quorate.base.failure import INTERNAL_ERROR, WITH_CONFLICTS, Failure, FailureKind
from quorate.compat.per_key.messages import RegisterAccept, RegisterAsk, RegisterReply
from quorate.compat.per_key.upgrade import hand_to_group, has_groups
from quorate.dynamo.quorum.get_tally import ABSENT_DIGEST
from quorate.dynamo.quorum.request_outcomes import RequestOutcomes
from quorate.dynamo.ring.schemes import is_copied
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.record import Actor, Dot, Record
from quorate.dynamo.versions.version_vectors import covers
from quorate.net.messages import Status
from quorate.node.buckets.live_buckets import RETIRED, LiveBuckets
from quorate.node.consensus.proposals import TOO_LARGE, OwnEvents, applied, apply_once, encoded, is_too_large
from quorate.node.consensus.register_types import NO_BALLOT, Ballot, Register
from quorate.node.consensus.register_values import RegisterValue, Result
from quorate.node.consensus.registers import ballot_of, is_majority, latest, pending_of, register_of_peer
from quorate.node.context import NodeContext
from quorate.node.crdt.changes import long_write_ms
from quorate.node.crdt.key_queues import WaitingRequest
from quorate.node.pages.incremental_write import NeedsSteps
from quorate.node.pages.layout import is_paged
from quorate.node.pages.messages import PagesPush
from quorate.node.pages.page_set import PageSet
from quorate.node.pages.replica.incremental_writes import PRECOMPUTATIONS_MAX, precompute
from quorate.node.requests import PutRequest
from quorate.node.transactions.intents import Blocked
from quorate.node.transactions.lock_table import LockTable
from quorate.node.transactions.protocol import APPLY, is_ordinary, is_speculative, needs_sync
from quorate.storage.commit_queue import no_waiter
from quorate.storage.envelope import digest_of

BACKOFF_MS: Final = 8
"""Base of the random, exponential backoff between proposers that outbid each other."""
BACKOFF_MAX_MS: Final = 200
OUTBID_WAIT_MS: Final = 30
"""How long a proposer that one replica has outbid still waits for the other replicas' answers."""
_OK: Final = int(Status.OK)


def _surely_writes(request: PutRequest) -> bool:
    if not is_ordinary(request.step):
        return False
    return request.repeated or not (request.condition or request.changes or request.delete)


class _Majority:
    """Counts agreeing replicas until they are a majority.

    A moving partition needs a majority of its old replicas and a majority of its new ones.
    """

    __slots__ = ("_agreed", "_sides")

    def __init__(self, sides: Sequence[Sequence[int]]) -> None:
        self._sides = sides
        self._agreed: list[int] = []

    def agree(self, member: int) -> bool:
        """Count `member`, and return True if there is now a majority."""
        if member not in self._agreed:
            self._agreed.append(member)
        return is_majority(self._sides, self._agreed)

    def has_agreed(self, member: int) -> bool:
        return member in self._agreed

    def possible(self, awaited: Collection[int]) -> bool:
        """True if there would be a majority should all `awaited` members agree."""
        return is_majority(self._sides, [*self._agreed, *awaited])


class RegisterOperation:
    """Runs a batch of requests on one `conflicts=none` key, and answers each of them."""

    __slots__ = (
        "_attempts",
        "_awaited",
        "_ballot",
        "_body",
        "_bucket",
        "_copies",
        "_done",
        "_ends_ms",
        "_held",
        "_id",
        "_key",
        "_live_buckets",
        "_lock_table",
        "_majority",
        "_node",
        "_others",
        "_outbid",
        "_outcomes",
        "_pages",
        "_precomputations",
        "_proposed",
        "_push",
        "_registers",
        "_requests",
        "_results",
        "_sent",
        "_sides",
        "_synced",
        "_version",
    )

    reply_kinds: ClassVar[tuple[type, ...]] = (RegisterReply,)

    def __init__(
        self,
        node: NodeContext,
        live_buckets: LiveBuckets,
        lock_table: LockTable,
        key: bytes,
        requests: list[WaitingRequest],
        done: Callable[[bytes], None],
    ) -> None:
        self._node = node
        self._live_buckets = live_buckets
        self._lock_table = lock_table
        self._registers = node.storage.registers
        self._key = key
        self._requests = requests
        self._done = done
        self._ends_ms = max([one.ends_ms for one in requests])
        self._outcomes = RequestOutcomes(node.parts, read=False)
        self._id = 0
        self._others: list[int] = []
        """The key's other replicas that are connected."""
        self._awaited: list[int] = []
        """The replicas that have not answered in the current phase."""
        self._attempts = 0
        self._ballot = NO_BALLOT
        """The ballot of the current phase; `NO_BALLOT` in a read phase."""
        self._outbid = NO_BALLOT
        """The highest ballot that a replica has reported in a refusal."""
        self._proposed: list[tuple[Dot, list[Result | Blocked]]] = []
        """The dot and the results of each proposal made so far. Any of these proposals may still be decided."""
        self._results: list[Result | Blocked] = []
        """The result of each request if the current proposal is decided."""
        self._sent = False
        """True while the current phase is accept."""
        self._body = b""
        """The encoded record of the latest proposal."""
        self._pages: PageSet | None = None
        """The collection pages that `_precompute` has prepared for a large write; None once they are proposed."""
        self._push: PagesPush | None = None
        """The collection pages that the proposal adds. They are sent to the replicas before the record."""
        self._precomputations = 0
        self._synced = False
        """True if one of the requests is a transaction step that a majority must sync to disk before it is answered."""
        for one in requests:
            request = one.request
            if isinstance(request, PutRequest) and needs_sync(request.step):
                self._synced = True
        node.load.in_flight += 1

    def start(self) -> None:
        """Run the requests. The operation answers them all, and then calls `done`."""
        try:
            self._begin()
        except Exception:  # Even a bug must release the key, or later requests would wait forever.
            self._fail("unknown", INTERNAL_ERROR)
            raise

    def _begin(self) -> None:
        node, key = self._node, self._key
        view = node.view
        if has_groups(node):
            self._hand_to_group()
            return
        self._version, self._ballot = view.version, NO_BALLOT
        self._bucket = bucket = view.bucket_of(key)
        placement = bucket.placement_of(key)
        if not (bucket.serialised and placement.coordinates):
            self._fail("unavailable", "the key has moved to other nodes" if bucket.serialised else WITH_CONFLICTS)
            return
        if view.has_bucket_epochs and self._live_buckets.ends(key, self._requests):
            self._fail("unavailable", RETIRED)
            return
        self._sides = placement.sides or (placement.write_replicas,)
        others = placement.other_write_replicas
        # While `conflicts` is being changed, every replica must accept: afterwards, a read may ask just one of them.
        if bucket.converting:
            self._sides = tuple([(member,) for member in placement.all_replicas])
            others = tuple([member for member in placement.all_replicas if member != node.ports.number])
        if node.read_only_mode.reason:
            self._fail("unavailable", f"this node is read-only: {node.read_only_mode.reason}")
            return
        try:
            self._held = self._registers.held(key)
        except (StorageError, Overloaded) as error:
            self._fail("unavailable", f"this node cannot read its copy of the key: {error}")
            return
        self._others = [member for member in others if node.peers.connected(member)]
        if not is_majority(self._sides, [node.ports.number, *self._others]):
            self._lack(others)
        elif self._continues_round():
            self._propose(self._held.register, decided=False)
        elif self._changes_nothing():
            self._ask(NO_BALLOT)
        else:
            self._prepare()

    def _hand_to_group(self) -> None:
        requests, self._requests = self._requests, []
        self._node.peers.requests.close(self._id)
        self._id = 0
        self._node.load.in_flight -= 1
        self._done(self._key)
        hand_to_group(self._node, self._key, requests, self._proposed)

    def _precompute(self, wanted: NeedsSteps, pages: PageSet, minted: Actor) -> None:
        """Compute a large write in steps, without blocking the event loop, and then restart this operation.

        `minted` is the id that this node has newly created for the write's version-vector entry, or 0.
        """
        node, one = self._node, self._requests[0]
        node.peers.requests.close(self._id)
        self._id, self._awaited = 0, []
        if len(self._requests) > 1:  # Only one request can be precomputed, so the others return to the queue.
            others, self._requests = self._requests[1:], [one]
            for other in others:
                other.hold()
            node.queues.resume(self._key, others)
            self._begin()
            return
        self._pages, wanted.incremental.minted = pages, minted
        self._precomputations += 1
        # The write of a committed transaction must not time out, because the key is unusable until it is applied.
        is_committed = one.request.step is not None and one.request.step.action == APPLY

        def on_precomputed(failure: Failure | None) -> None:
            if failure is not None:
                self._fail(failure.kind, failure.message)
                return
            if is_committed:
                more_ms = long_write_ms(node.ports.options.request_timeout_ms, len(wanted.incremental.changes))
                self._ends_ms = max(self._ends_ms, node.ports.clock.monotonic_ms() + more_ms)
            self.start()

        precompute(node, pages, wanted.incremental, wanted.rules, None if is_committed else one, on_precomputed)

    def _changes_nothing(self) -> bool:
        """True if the requests would not change the local copy, so that a read phase may be enough."""
        requests = [one.request for one in self._requests]
        for request in requests:
            if isinstance(request, PutRequest) and _surely_writes(request):
                return False
        value, _ = self._value_of(self._held.register)
        try:
            for request in requests:
                applied(value, request)
        except (Overloaded, StorageError, NeedsSteps):
            return False
        return not value.changed

    def _value_of(self, base: Record | None) -> tuple[RegisterValue, OwnEvents]:
        node = self._node
        events = OwnEvents(node.storage.new_versions, self._held.marker_for(base))
        pages, clock, fanout = self._pages, node.ports.clock, node.ports.options.page_fanout
        if pages is not None and pages.incremental is not None:
            events.minted = pages.incremental.minted
        else:
            pages = node.storage.pages.of(self._key) if self._may_meet_elements(base) else None
        # `_precompute` takes one request and requeues the rest, so forbid it once several were proposed together.
        if pages is not None:
            pages.requires_steps = self._precomputations < PRECOMPUTATIONS_MAX and (
                not self._proposed or len(self._requests) == 1
            )
        return RegisterValue(events.next, clock, self._key, base, self._bucket.ttl_ms, pages, fanout), events

    def _may_meet_elements(self, base: Record | None) -> bool:
        """True if the key or a request may involve a collection. Only collections are stored in pages."""
        for one in self._requests:
            request = one.request
            if isinstance(request, PutRequest) and (request.changes or request.step is not None):
                return True
        return base is not None and bool(base.elements)

    def _proposer(self) -> int:
        return make_actor(self._node.ports.number, self._node.storage.epochs.born)

    def _continues_round(self) -> bool:
        """True if this process wrote the key last under the current ring, and so may skip the prepare phase."""
        ballot = self._held.ballot
        return (
            ballot.ring_version == self._version
            and ballot.proposer == self._proposer()
            and ballot >= self._outbid
            and self._registers.votes(self._key, self._held)
        )

    # --- asking ---

    def _prepare(self) -> None:
        known = max(self._outbid, self._registers.promised(self._key, self._held))
        round_ = known.round + 1 if known.ring_version == self._version else 1
        self._ask(Ballot(self._version, round_, self._proposer()))

    def _ask(self, ballot: Ballot) -> None:
        """Ask the replicas for their copies, and for a promise of `ballot` unless it is `NO_BALLOT`."""
        me, key, held = self._node.ports.number, self._key, self._held
        self._ballot, self._sent = ballot, False
        self._copies: dict[int, tuple[Register | None, bool]] = {}
        votes = self._registers.votes(key, held)
        self._open()
        number = self._id
        if not self._registers.abstains(key):
            self._copies[me] = (held.register, votes)
            if ballot != NO_BALLOT:
                try:
                    self._registers.promise(key, ballot, self._bucket.synced, self._on_own, self._id)
                except Overloaded as error:
                    self._fail("overloaded", str(error))
                    return
        self._send(RegisterAsk(self._id, self._left_ms(), self._version, key, ballot, held.digest, self._synced))
        if ballot != NO_BALLOT or me not in self._copies:
            return
        if self._registers.syncs_step(self._synced):
            self._node.storage.commits.wait(True, self._on_own, number)
        else:
            self._registers.when_synced(key, self._on_own, number)

    def _open(self) -> None:
        """Begin a new phase. Replies to earlier phases are ignored from now on."""
        node = self._node
        node.peers.requests.close(self._id)
        self._id = node.peers.requests.open(self, self._left_ms())
        self._majority = _Majority(self._sides)
        self._awaited = self._others.copy()
        self._outcomes.ask_all_again()

    def _send(self, message: RegisterAsk | RegisterAccept) -> None:
        send = self._node.ports.transport.send
        number = self._id
        for member in self._others:
            # Check `_awaited` too: a failed send may already have removed the member, in `on_disconnected`.
            if not send(member, message) and member in self._awaited:
                self._awaited.remove(member)
        if number == self._id:
            self._check_majority()

    def _on_own(self, number: int, durable: bool) -> None:
        """Count this node's own promise or vote once it is durable."""
        if number == self._id and durable:
            self._agreed(self._node.ports.number)

    def on_reply(self, member: int, message: RegisterReply) -> None:
        self._outcomes.answered(member)
        if member not in self._awaited:
            return
        if message.body and self._node.storage.pages.defers(member, message, 0.0, self._key, message.body):
            return
        if message.status == _OK:
            if not self._sent:
                self._copies[member] = (self._register_in(message), message.votes)
            self._awaited.remove(member)
            self._agreed(member)
            return
        if message.status == Status.STALE_RING:
            self._node.rings.when_newer(self._version, self._in_this_phase(self._begin))
            return
        self._awaited.remove(member)
        self._outbid = max(self._outbid, message.promised)
        if message.promised != NO_BALLOT:
            self._give_up_phase_later()
        self._check_majority()

    def _register_in(self, message: RegisterReply) -> Register | None:
        """Return the replica's copy of the key. A reply omits the copy if it equals this node's. Raises `PeerError`."""
        if message.body:
            if digest_of(self._key, message.body) != message.digest:
                raise PeerError("a peer's record of a conflicts=none key does not match its digest")
            return register_of_peer(message.body)
        if message.digest not in (self._held.digest, ABSENT_DIGEST):
            raise PeerError("a peer reported a record of a conflicts=none key but did not send it")
        return self._held.register if message.digest == self._held.digest else None

    def _agreed(self, member: int) -> None:
        if not self._majority.agree(member):
            return
        if self._node.view.version != self._version:
            self._begin()
        elif self._sent:
            self._send_to_copies()
            self._answer()
        else:
            self._on_copies()

    def _send_to_copies(self) -> None:
        """The proposal is decided: send it to the non-voting copies in other regions, without waiting for them."""
        bucket = self._bucket
        if is_copied(bucket.scheme):
            placement = bucket.placement_of(self._key)
            self._node.cross_region.send(self._key, self._body, bucket.flags, placement, None, self._push)

    def _check_majority(self) -> None:
        """Retry or fail if the current phase can no longer reach a majority."""
        waiting = self._awaited.copy()
        if not self._registers.abstains(self._key):
            waiting.append(self._node.ports.number)
        if self._majority.possible(waiting):
            return
        if self._outbid > self._ballot or self._sent:
            self._retry_later()
        else:
            self._lack([member for side in self._sides for member in side if member not in waiting])

    def _on_copies(self) -> None:
        """Choose the latest of the copies that a majority has sent, and continue with the next phase."""
        found = [register for register, _ in self._copies.values() if register is not None]
        try:
            base = latest(found, partial(self._node.storage.pages.synced, self._key)) if found else None
        except StorageError as error:
            self._fail("unavailable", str(error))
            return
        voters = [
            member
            for member, (register, votes) in self._copies.items()
            if votes and ballot_of(register) == ballot_of(base) and self._majority.has_agreed(member)
        ]
        decided = base is None or (ballot_of(base) != NO_BALLOT and is_majority(self._sides, voters))
        if self._synced and base is not None and ballot_of(base).ring_version != self._version:
            # Do not trust votes from an older ring: a power failure may have erased promises that show a higher
            # proposal.
            decided = False
        if self._ballot != NO_BALLOT:
            self._propose(base, decided)
        elif decided:
            self._propose(base, decided=True)
        else:
            self._prepare()

    # --- proposing ---

    def _propose(self, base: Record | None, decided: bool) -> None:
        """Apply the requests to `base`, and then answer them or propose the result.

        `decided` is True if a majority is known to have accepted `base`.
        """
        if base is not None and base is not self._held.register:
            self._registers.note_operations(self._key, self._held, base)
        value, events = self._value_of(base)
        known = {} if base is None else base.clock
        done = [results for dot, results in self._proposed if covers(known, *dot)]
        if not self._apply_all(value, events, done[0] if done else None):
            return
        # Answer now if nothing changes. But after a prepare phase, propose even an unchanged value: a replica that has
        # promised counts for reads again only once it accepts.
        if decided and not value.changed and (self._ballot == NO_BALLOT or value.record is None):
            self._answer()
            return
        ballot = self._ballot
        # True if `_begin` skipped the prepare phase, since this node wrote last. No other proposer has acted meanwhile.
        continues_round = ballot == NO_BALLOT and not decided
        if ballot == NO_BALLOT:  # No prepare phase has run.
            if not value.changed:
                if all(is_speculative(one.request) for one in self._requests):
                    self._answer()
                else:
                    self._ask(NO_BALLOT)
                return
            if base is not self._held.register or not (continues_round or self._continues_round()):
                self._prepare()
                return
            ballot = self._held.ballot
        assert value.record is not None, "a value that was not decided is one"
        ballot = Ballot(ballot.ring_version, ballot.round, ballot.proposer, ballot.step + 1)
        body = encoded(self._node.view, self._key, base, value, value.record, ballot)[1]
        if is_too_large(body, value):
            self._fail("caller", TOO_LARGE)
        elif self._registers.frozen and value.pending != pending_of(self._held.register):
            self._fail("overloaded", "a transaction on this key waits for a backup to begin")
        elif not continues_round and self._is_overtaken(ballot):
            self._retry_later()
        else:
            self._accept(ballot, body, value, events.marker)

    def _apply_all(self, value: RegisterValue, events: OwnEvents, done: list[Result | Blocked] | None) -> bool:
        """Apply the requests to `value`, and store any new pages. Returns False if the operation has failed or
        restarted.

        If an earlier proposal has already applied the requests, `done` has their results, and they are not applied
        again.
        """
        node, marker = self._node, events.marker
        pages = node.storage.pages
        try:
            self._results = done or [
                apply_once(node, self._version, self._bucket, self._key, value, one) for one in self._requests
            ]
            record = value.record
            has_pages = is_paged(record) or bool(value.pages.shown)
            self._push = pages.commit(value.pages, record) if record is not None and has_pages else None
        except NeedsSteps as wanted:
            self._precompute(wanted, value.pages, 0 if events.marker == marker else events.marker)
            return False
        except Overloaded as error:
            self._fail("overloaded", str(error))
            return False
        except StorageError as error:
            pages.restore(error)
            self._fail("unavailable", f"this node cannot read its copy of the key: {error}")
            return False
        return True

    def _is_overtaken(self, ballot: Ballot) -> bool:
        """True if another proposer has changed the local copy during this operation, or was promised a higher
        ballot."""
        try:
            held = self._registers.held(self._key)
        except StorageError:
            return True
        return held.digest != self._held.digest or ballot < self._registers.promised(self._key, held)

    def _accept(self, ballot: Ballot, body: bytes, value: RegisterValue, marker: int) -> None:
        """Store the proposal locally, and then ask the other replicas to accept it."""
        key, dot = self._key, value.dot
        synced = (
            self._bucket.synced
            or self._registers.syncs_step(self._synced)
            or self._registers.syncs_commit(key, self._held, value.pending)
        )
        self._open()
        self._sent, self._body, self._pages = True, body, None  # A retry must not reuse precomputed pages.
        if dot is not None:
            self._proposed.append((dot, self._results))
        number, votes = self._id, not self._registers.abstains(key)

        def on_written(argument: Any, written: bool) -> None:
            if number != self._id:
                return
            if not written:
                self._fail("unknown", "this node's disk failed")
                return
            if self._push is not None:
                for member in self._others:
                    self._node.ports.transport.send(member, self._push)
            self._send(RegisterAccept(number, self._left_ms(), self._version, key, body, self._synced))
            if votes and not synced:
                self._on_own(number, True)

        # Do not wait for the disk sync, so that the proposal is sent while the sync runs.
        self._registers.write(key, body, ballot, self._held, marker, False, on_written, None)
        if synced:
            self._registers.sync(key, self._on_own if votes else no_waiter, number)

    # --- timeouts, disconnections and retries ---

    def on_time(self) -> None:
        now_ms = self._node.ports.clock.monotonic_ms()
        self._outcomes.report_timeouts(self._awaited, now_ms)
        names = ", ".join(self._node.peers.names(self._awaited))
        who = (
            "conflicts is being changed, and not every replica"
            if self._bucket.converting
            else "no majority of the replicas"
        )
        self._fail("unavailable", f"{who} has answered in time (still awaited: {names or 'none'})")

    def on_disconnected(self, member: int) -> None:
        if member in self._awaited:
            self._awaited.remove(member)
            self._check_majority()

    def owed(self) -> Iterable[tuple[int, float]]:
        return [(member, self._outcomes.asked_ms(member)) for member in self._awaited]

    def on_silent(self, member: int) -> None:
        """Do nothing: every replica has been asked, so none can replace the silent one."""

    def _left_ms(self) -> int:
        return max(1, int(self._ends_ms - self._node.ports.clock.monotonic_ms()))

    def _in_this_phase(self, action: Callable[[], None]) -> Callable[[], None]:
        """Return a callback that runs `action`, unless the current phase has ended by then."""
        number = self._id

        def unless_ended() -> None:
            if number == self._id and self._requests:
                action()

        return unless_ended

    def _give_up_phase_later(self) -> None:
        """After a replica refuses the ballot, wait briefly for the others to form a majority, and then retry."""
        wait_ms = OUTBID_WAIT_MS + self._node.peers.patience_ms(self._others)
        self._node.ports.scheduler.call_later(wait_ms, self._in_this_phase(self._retry_later))

    def _retry_later(self) -> None:
        """Retry after a random delay, which gives a competing proposer time to finish its prepare and accept phases."""
        node = self._node
        self._attempts += 1
        longest_ms = min(BACKOFF_MS << self._attempts, BACKOFF_MAX_MS)
        longest_ms += 2 * int(node.peers.patience_ms(self._others))
        self._open()
        node.ports.count("register_writes_outbid")
        node.ports.scheduler.call_later(node.ports.rng.below(longest_ms), self._in_this_phase(self._begin))

    # --- answers ---

    def _lack(self, missing: Iterable[int]) -> None:
        names = ", ".join(self._node.peers.names(sorted(set(missing))))
        needed = (
            "conflicts is being changed, so every replica"
            if self._bucket.converting
            else "a majority of the key's replicas"
        )
        self._fail("unavailable", f"{needed} is needed, and cannot be reached: {names}")

    def _fail(self, kind: FailureKind, message: str) -> None:
        if self._proposed:
            kind = "unknown"
        load = self._node.load
        for one in self._requests:
            if isinstance(one.request, PutRequest):
                one.outcome = load.put_failed(Failure(kind, message))
            else:
                one.outcome = load.get_failed(Failure("unavailable", message))
        self._end()

    def _answer(self) -> None:
        measures = self._node.load.measures
        for one, result in zip(self._requests, self._results, strict=True):
            one.outcome = result
            if isinstance(result, Blocked):
                continue
            (measures.puts if isinstance(one.request, PutRequest) else measures.gets)["ok"] += 1
        self._end()

    def _end(self) -> None:
        """Answer the requests and release the key, even if a reply callback raises."""
        node = self._node
        requests, self._requests = self._requests, []
        if not requests:
            return
        node.peers.requests.close(self._id)
        self._id = 0
        node.load.in_flight -= 1
        if self._outcomes.weight:
            now_ms = node.ports.clock.monotonic_ms()
            node.load.on_answered(now_ms - self._outcomes.started_ms, now_ms, self._awaited)
        try:
            for one in requests:
                if isinstance(one.outcome, Blocked):
                    self._lock_table.block(self._key, one)
                else:
                    one.answer(one.outcome)
        finally:
            self._done(self._key)
