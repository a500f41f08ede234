"""Keep members that have lost their disks together from serving half a transaction.

A member that starts with an empty store, unless it founds or joins the cluster, is *emptied*, and notes that. It asks
the other members for their traces, and whether they are emptied too. While the emptied members could have lost part of
a transaction (`core.ring.partial_transactions`), they abstain on the affected buckets. A member drops its note when it
is filled and no bucket is affected, or when it runs with `--accept-partial-transactions`.

Two emptied replicas see each other's notes: each one's filling waits for the other, and each new connection voids the
member's last answer. A fellow replica that has not answered counts as emptied. Other silent members do not count.

Rejected: to drop the note if all sources of the filling were whole. The first emptied replica to finish looks whole.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import Final

from quorate.core.buckets import DEFAULTS
from quorate.core.errors import StorageError
from quorate.core.keyspace import storage_key
from quorate.core.messages import TracesAsk
from quorate.core.ring.partial_transactions import Exposure, exposure, may_have_lost_writes
from quorate.core.transaction_traces import TRACES_LEVEL, Traces
from quorate.node.healing.filling import Filling
from quorate.node.peers.gather import Answers, ask
from quorate.node.peers.peers import Peers
from quorate.node.ports import Ports
from quorate.node.ring.keeper import RingKeeper
from quorate.node.ring.trace_survey import TIMEOUT_MS
from quorate.node.storage.emptied_note import NOT_KNOWN
from quorate.node.storage.storage import Storage
from quorate.node.view import ClusterView

log = logging.getLogger(__name__)

LOOK_INTERVAL_MS: Final = 100.0
ASK_INTERVAL_MS: Final = 2_000.0


class EmptiedCheck:
    """Of one node."""

    def __init__(
        self, ports: Ports, view: ClusterView, peers: Peers, rings: RingKeeper, storage: Storage, filling: Filling
    ) -> None:
        self._ports = ports
        self._view = view
        self._peers = peers
        self._rings = rings
        self._filling = filling
        self._note = storage.emptied
        self._traced = storage.registers.traced
        self._answers: dict[int, Traces | None] = {}
        """Member → its last answer on its latest connection; None: it did not answer in time."""
        self._asking: dict[int, object] = {}
        """Member → a token of the question that is under way."""
        self._asked_ms = 0.0
        self._judged = False
        """Does `_clear`, and what the note covers, follow from the present ring and answers?"""
        self._clear = False
        self._was_clear = False
        """Then its own disk alone has lost nothing, even if a bucket's n is lowered before it is filled."""
        self._first_version = view.version

    def start(self) -> None:
        self._tick()

    def on_connected(self, member: int) -> None:
        """`member` may have lost its disk since its last answer."""
        if self._note.version:
            self._answers.pop(member, None)
            self._asking.pop(member, None)
            self._note.buckets = None
            self._judged = False

    def look_again(self) -> None:
        """The ring has changed, or a member can be asked now."""
        self._judged = False
        self._look()

    def _tick(self) -> None:
        self._look()
        if self._note.version:
            self._ports.scheduler.call_later(LOOK_INTERVAL_MS, self._tick)

    def _look(self) -> None:
        try:
            if self._note.version:
                self._go_on()
        except StorageError as error:
            log.debug("the disk has failed, which fences the node: it goes on abstaining (%s)", error)

    def _go_on(self) -> None:
        """Raises `StorageError`."""
        view, note = self._view, self._note
        knows_ring = view.serves and view.version >= self._rings.chain.ring.version
        if self._rings.founded:
            self._drop()
            return
        # Until one of these holds, it may be a founder, and a restart finds the store empty again.
        if knows_ring or self._rings.chain.wiped or view.version > self._first_version:
            note.write(view.version if knows_ring and note.version == NOT_KNOWN else note.version)
        if not knows_ring:
            return
        accepted = self._ports.options.accept_partial_transactions
        if view.level < TRACES_LEVEL or not view.has_registers or not view.is_member or accepted:
            self._drop()
            return
        connected = [member for member in view.other_numbers if self._peers.connected(member)]
        self._ask(connected)
        if not self._judged and all(member in self._answers for member in connected):
            self._judge()
        if self._judged and self._clear and not self._filling.partitions and not note.votes_forgotten():
            self._drop()

    def _drop(self) -> None:
        """Raises `StorageError`."""
        self._note.write(0)
        self._announce("")

    def _ask(self, connected: list[int]) -> None:
        """Ask those that have no answer yet. While a bucket may be affected, ask all again from time to time."""
        now_ms = self._ports.clock.monotonic_ms()
        again = self._judged and not self._clear and now_ms - self._asked_ms >= ASK_INTERVAL_MS
        for member in connected:
            if member not in self._asking and (again or member not in self._answers):
                self._asked_ms = now_ms
                token = self._asking[member] = object()
                ask(self._peers, [member], TracesAsk, TIMEOUT_MS, partial(self._on_answer, member, token))

    def _on_answer(self, member: int, token: object, answers: Answers) -> None:
        if self._asking.get(member) is not token:
            return
        del self._asking[member]
        answer = answers[member].traces if answers else self._answers.get(member)
        if member not in self._answers or answer != self._answers[member]:
            self._answers[member] = answer
            self._judged = False
            self._ports.scheduler.call_soon(self._look)

    def _judge(self) -> None:
        view, note = self._view, self._note
        others = [member for member in view.other_numbers if member not in view.ring.stopped]
        answers = {member: answer for member in others if (answer := self._answers.get(member)) is not None}
        notes = [self._traced.traces(), *answers.values()]
        emptied = {member: answer.emptied for member, answer in answers.items() if answer.emptied}
        emptied[self._ports.number] = note.version
        fellows = self._fellows()
        silent = {member: NOT_KNOWN for member in others if member in fellows and member not in answers}
        is_harmless = self._was_clear and len(emptied) == 1
        known = exposure(view.metadata, emptied, note.version, [] if is_harmless else notes)
        possible = exposure(view.metadata, emptied | silent, note.version, notes) if silent else known
        note.buckets = None if possible.spreads else frozenset(possible.buckets)
        # A silent replica may also have the only trace.
        unsure = bool(silent) and may_have_lost_writes(view.metadata, [*emptied, *silent])
        self._judged, self._clear = True, not possible.buckets and not unsure
        self._was_clear |= self._clear
        self._keep_traces(known, notes)
        self._announce(known.notice(self._peers.names(sorted(emptied))))

    def _fellows(self) -> set[int]:
        """The members that vote on any register together with this one."""
        view, me = self._view, self._ports.number
        kinds = {one.scheme: one for one in [view.bucket(DEFAULTS), *view.named().values()] if one.serialised}
        groups = {placement.homes for bucket in kinds.values() for placement in bucket.placements}
        return {member for group in groups if me in group for member in group}

    def _keep_traces(self, found: Exposure, notes: list[Traces]) -> None:
        """The members that have reported them may be away after this node's next start."""
        for traces in notes:
            for bucket, trace in traces.buckets.items():
                if found.buckets and self._note.covers(storage_key(0, bucket, b"")):
                    self._traced.note(storage_key(0, bucket, b""), trace)

    def _announce(self, notice: str) -> None:
        if notice != self._note.notice:
            self._note.notice = notice
            if notice:
                log.error("%s", notice)
            else:
                log.info("no longer withholding votes because of lost disks")
