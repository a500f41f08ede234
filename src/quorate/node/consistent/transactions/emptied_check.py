"""Prevents members that lost their disks at the same time from serving a half-applied transaction.

A member that restarts with an empty store is *emptied*, and stores a *note* of that. It asks the others whether they
are emptied too, and for their *traces*: which buckets have had multi-key transactions. A bucket is *affected* if it may
have lost part of a transaction (`interface.partial_transactions`), and emptied members do not vote on its keys. A
member drops its note when it has bootstrapped and no bucket is affected, including old contents kept for a bucket
rollback. `--accept-partial-transactions` also drops it.

Two emptied replicas always see each other's notes: each one's bootstrap waits for the other, and a member is asked
again whenever it reconnects. A member that does not answer is *silent*. Any bucket may have had transactions on it, and
it counts as emptied if it shares keys with this node. A finished bootstrap alone proves nothing: its source may be
another emptied replica, which looks complete once its own bootstrap is over.
"""

import logging
from functools import partial
from typing import Final

from quorate.base.errors import StorageError
from quorate.base.keyspace import storage_key
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.interface.partial_transactions import LostDisks, may_have_lost_writes
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.consistent.transactions.trace_survey import RepliesByMember, ask_for_traces
from quorate.replica.consensus.emptied_note import UNKNOWN_VERSION
from quorate.values.transactions.traces import Traces

log = logging.getLogger(__name__)

CHECK_INTERVAL_MS: Final = 100.0
ASK_INTERVAL_MS: Final = 2_000.0


class EmptiedCheck(Component):
    """Decides in which buckets this node must not vote after it has lost its disk, and when it may vote again."""

    def __init__(self, node: NodeContext) -> None:
        super().__init__(node)
        self._emptied_note = node.storage.emptied
        self._traced_buckets = node.storage.consensus_records.traced
        self._traces_by_member: dict[int, Traces | None] = {}
        """Member → its last answer on its current connection; None if it did not answer in time."""
        self._requests_in_flight: dict[int, object] = {}
        """Member → a token for the request in flight, by which a stale answer is recognised."""
        self._asked_ms = 0.0
        self._is_evaluated = False
        """True if `_find_affected_buckets` has run since the ring or any member's answer last changed."""
        self._is_clear = False
        self._was_clear = False
        """True once a check has found no bucket affected. If no other disk is lost, that result stays valid even after
        n is lowered."""
        self._lost_disks = LostDisks()
        """The lost disks and traces on which the latest decision was based."""
        self._last_complete_result: LostDisks | None = None
        """The result of the first check that all members answered. It is reused until another disk is lost, because
        later transactions are intact.
        """
        self._announced_losses: LostDisks | None = None
        self._first_version = node.view.version
        self._task = node.ports.tasks.add("lost-disk-check", self._check_periodically, CHECK_INTERVAL_MS)

    def on_connected(self, member: int) -> None:
        """Discard the member's last answer, because it may have lost its disk since."""
        if self._emptied_note.version:
            self._traces_by_member.pop(member, None)
            self._requests_in_flight.pop(member, None)
            self._emptied_note.buckets = None
            self._is_evaluated = False

    def recheck(self) -> None:
        """Recompute the affected buckets, because the ring has changed or another member has become reachable."""
        self._is_evaluated = False
        self._check_if_disk_lost()

    def _check_periodically(self) -> float | None:
        self._check_if_disk_lost()
        return CHECK_INTERVAL_MS if self._emptied_note.version else None

    def _check_if_disk_lost(self) -> None:
        try:
            if self._emptied_note.version:
                self._advance_check()
        except StorageError as error:
            self._task.record_error(error)

    def _advance_check(self) -> None:
        """Ask the members, update the note, and drop it when it is no longer needed. Raises `StorageError`."""
        view, note = self._view, self._emptied_note
        knows_ring = view.serves and view.version >= self._rings.chain.ring.version
        if self._rings.founded:
            self._drop_note()
            return
        # Store the note only once this node knows a ring: until then it may be founding a new cluster. A restart before
        # that is safe, because the store is still empty.
        if knows_ring or self._rings.chain.wiped or view.version > self._first_version:
            note.write(view.version if knows_ring and note.version == UNKNOWN_VERSION else note.version)
        if not knows_ring:
            return
        accepted = self._ports.options.accept_partial_transactions
        if not view.has_consensus_buckets or not view.is_member or accepted:
            self._drop_note()
            return
        connected = [member for member in view.other_numbers if self._peers.connected(member)]
        self._ask_members(connected)
        if not self._is_evaluated and all(member in self._traces_by_member for member in connected):
            self._find_affected_buckets()
        is_bootstrapped = not self._bootstrap.partitions and not self._node.abstention.has_forgotten_votes()
        if self._is_evaluated and self._is_clear and is_bootstrapped:
            self._drop_note()
        elif self._is_evaluated:  # During bootstrap, do not warn the operator about members that have yet to connect.
            self._announce_losses(self._lost_disks if is_bootstrapped else self._lost_disks._replace(silent=()))

    def _drop_note(self) -> None:
        """Delete the note, so that it no longer stops this node from voting. Raises `StorageError`."""
        self._emptied_note.write(0)
        self._announce_losses(LostDisks())

    def _ask_members(self, connected: list[int]) -> None:
        """Ask the members that have not answered yet. While a bucket may be affected, ask all of them periodically."""
        now_ms = self._ports.clock.monotonic_ms()
        again = self._is_evaluated and not self._is_clear and now_ms - self._asked_ms >= ASK_INTERVAL_MS
        for member in connected:
            if member not in self._requests_in_flight and (again or member not in self._traces_by_member):
                self._asked_ms = now_ms
                token = self._requests_in_flight[member] = object()
                ask_for_traces(self._peers, [member]).start(partial(self._on_answer, member, token))

    def _on_answer(self, member: int, token: object, answers: RepliesByMember) -> None:
        if self._requests_in_flight.get(member) is not token:
            return
        del self._requests_in_flight[member]
        answer = answers[member].traces if answers else self._traces_by_member.get(member)
        if member not in self._traces_by_member or answer != self._traces_by_member[member]:
            self._traces_by_member[member] = answer
            self._is_evaluated = False
            self._ports.scheduler.call_soon(self._check_if_disk_lost)

    def _find_affected_buckets(self) -> None:
        view, note = self._view, self._emptied_note
        others = [member for member in view.other_numbers if member not in view.ring.stopped]
        answers = {member: answer for member in others if (answer := self._traces_by_member.get(member)) is not None}
        notes = [self._traced_buckets.traces(), *answers.values()]
        emptied = {member: answer.emptied for member, answer in answers.items() if answer.emptied}
        emptied[self._ports.number] = note.version
        silent = [member for member in others if member not in answers]
        self._lost_disks = self._relevant_losses(LostDisks(emptied, note.version, notes, silent))
        found = [self._lost_disks.exposure(view.metadata)]
        fellows = dict.fromkeys(sorted(self._fellow_replicas().intersection(silent)), UNKNOWN_VERSION)
        if fellows:
            found.append(LostDisks(emptied | fellows, note.version, notes).exposure(view.metadata))
        names = [one.names for one in found]
        note.buckets = None if None in names else frozenset().union(*filter(None, names))
        # A silent member that shares keys with this node may be emptied too. The only trace of a transaction may then
        # be lost, so the result is uncertain.
        unsure = bool(fellows) and may_have_lost_writes(view.metadata, [*emptied, *fellows])
        self._is_evaluated, self._is_clear = True, note.buckets == frozenset() and not unsure
        self._was_clear |= self._is_clear
        self._announced_losses = None
        if found[0].buckets:
            self._keep_traces(notes)
            # Also store the peers' `Traces.all_before`, in case they lose their disks too.
            if not silent and len(emptied) <= len(answers):
                self._traced_buckets.note_all_before(min(max([one.all_before for one in notes]), note.version + 1))

    def _relevant_losses(self, lost: LostDisks) -> LostDisks:
        """Return `lost`, ignoring what has changed since all members last answered. Unless another disk was lost since
        then, newer traces and newly silent members cannot matter."""
        if self._was_clear and len(lost.emptied) == 1:
            return LostDisks()
        if (
            self._last_complete_result is not None
            and lost.emptied.items() <= self._last_complete_result.emptied.items()
        ):
            return lost._replace(notes=self._last_complete_result.notes, silent=())
        if not lost.silent:
            self._last_complete_result = lost
        return lost

    def _fellow_replicas(self) -> set[int]:
        """Return the members that share any `conflicts=none` key with this node."""
        view, me = self._view, self._ports.number
        schemes = {one.scheme for one in [view.bucket(DEFAULTS), *view.named().values()] if one.uses_consensus}
        groups = {placement.write_replicas for placement in view.distinct_placements(schemes)}
        return {member for group in groups if me in group for member in group}

    def _keep_traces(self, notes: list[Traces]) -> None:
        """Store other members' traces locally, because those members may be down after this node's next start."""
        for traces in notes:
            for bucket, trace in traces.buckets.items():
                if self._emptied_note.covers(storage_key(0, bucket, b"")):
                    self._traced_buckets.note(storage_key(0, bucket, b""), trace)

    def _announce_losses(self, lost: LostDisks) -> None:
        """Update the warning about lost disks in `quorate status`, and log it if it has changed."""
        if lost == self._announced_losses:
            return
        self._announced_losses, note, metadata = lost, self._emptied_note, self._view.metadata
        notice = lost.notice(metadata)
        note.affects_live_keys = bool(notice and lost.exposure(metadata).buckets)
        if notice != note.notice:
            note.notice = notice
            if notice:
                log.error("%s", notice)
            else:
                log.info("voting on conflicts=none keys again: the lost disks no longer endanger any transaction")
