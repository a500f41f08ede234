"""Checks the four session guarantees (Terry et al., PDIS 1994; SOSP 2007, §4.4 and §4.5).

A session is one client with one request at a time. Servers keep no session state, so the guarantees follow from quorums
and from the client's contexts. Of the guarantees below, the first two need overlapping quorums, and the last two always
hold.

- read-your-writes: If R+W>N, a strict read's clock covers the session's earlier acknowledged strict writes. The value
  itself may have been replaced.
- monotonic-reads: A strict read covers what the session's earlier strict reads covered, if the two must overlap. For a
  dot that was acknowledged before the later read, R+W>N suffices. Any other dot may be on a single replica, so only a
  read of all N must see it. The store is therefore not a linearizable register (`registers/`).
- monotonic-writes: A put that uses the context of the session's earlier put follows that put. Any record that covers
  the later event also covers the context, and contains nothing from it.
- writes-follow-reads: The same holds for a put that uses the context of a read.

Monotonic-writes and writes-follow-reads mean that a record which covers a dot also covers the dot's causal past. This
is required of every reply and every final record, without exemptions, because records are written, lost, sent and
merged whole. A clock that covers an actor's fifth event covers the first four, so their pasts are required too. The
check thus finds an actor that issued a dot twice, or claimed events that it had lost.

Read-your-writes and monotonic-reads have the exemptions of `checkers.check_quorum_reads`: permitted losses and
collected tombstones. With `durability=fsync`, a power cut is no such loss. During membership changes, only the bucket's
r and w are guaranteed to overlap (`metadata.plans.advance`), so even r=n may miss an unacknowledged dot.

Puts without a context have no guarantee, because they replace values that the session never saw. Nor do quorums with
fallbacks (SOSP 2007, §4.6).

To expose a vacuous pass, the findings count the pairs of operations that each guarantee was checked on. The cost is
linear in the operations times the length of a clock. Rejected: comparing each read with every earlier write, which is
quadratic. The tests use that comparison as their reference.
"""

from bisect import bisect_right
from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from quorate.dynamo.versions.record import Actor, Dot, Record, Sibling, VersionVector
from quorate.dynamo.versions.version_vectors import descends, end_of_block, join
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import History, ReadEntry, Violation, WriteEntry, covers
from quorate_testing.sim.observers.observer import Observer
from quorate_testing.sim.observers.tombstones import CollectedTombstones

READ_YOUR_WRITES: Final = Check.READ_YOUR_WRITES
MONOTONIC_READS: Final = Check.MONOTONIC_READS
MONOTONIC_WRITES: Final = Check.MONOTONIC_WRITES
WRITES_FOLLOW_READS: Final = Check.WRITES_FOLLOW_READS
GUARANTEES: Final = (READ_YOUR_WRITES, MONOTONIC_READS, MONOTONIC_WRITES, WRITES_FOLLOW_READS)

ACKNOWLEDGEMENT: Final = "acknowledgement"
_READ, _ACK = 0, 1
"""The kinds of events. At equal times they sort in this order, so a read need not see a simultaneous
acknowledgement."""


class SessionFindings(msgspec.Struct):
    """The result of `check_sessions`. `pairs` counts the pairs of operations that each guarantee was checked on."""

    violations: list[Violation] = []
    pairs: dict[str, int] = msgspec.field(default_factory=lambda: dict.fromkeys(GUARANTEES, 0))


def check_sessions(
    history: History,
    observer: Observer,
    n: int,
    tombstones: CollectedTombstones | None = None,
    quorum_min: int = 1,
    finals: Mapping[bytes, Record] | None = None,
) -> SessionFindings:
    """Check all four guarantees over a whole history.

    `n` is the number of replicas, `tombstones` has the collected siblings, and `finals` the final record of each key.
    Reads and writes with an r or w below `quorum_min` are exempt. A `quorum_min` above 1 means that the membership may
    have changed.
    """
    findings = SessionFindings()
    for part in history.by_region():
        _QuorumGuarantees(part, observer, n, tombstones, quorum_min, findings).check()
    _CausalityGuarantees(history, observer, findings).check(finals or {})
    return findings


class _LossTimes:
    """The times at which faults may have destroyed data, for all keys and for single keys."""

    def __init__(self, times_us: list[int], key_times_us: Mapping[bytes, list[int]]) -> None:
        self._times_us = sorted(times_us)
        self._times_by_key = {key: sorted([*times_us, *times]) for key, times in key_times_us.items()}

    def of(self, key: bytes) -> list[int]:
        """Return the times at which data of `key` may have been lost, in order."""
        return self._times_by_key.get(key, self._times_us)


def _latest_loss_us(losses_us: list[int], until_us: int) -> int:
    """Return the latest of the sorted `losses_us` that is not after `until_us`, or -1 if there is none."""
    index = bisect_right(losses_us, until_us) if losses_us else 0
    return losses_us[index - 1] if index else -1


class _AckedDots:
    """The acknowledged dots of one actor on one key, as parallel lists sorted by counter."""

    __slots__ = ("completed_us", "counters", "invoked_us")

    def __init__(self, acked: list[tuple[int, int, int]]) -> None:
        """`acked` has (counter, completed_us, invoked_us) for each dot."""
        acked.sort()
        self.counters = [counter for counter, _, _ in acked]
        self.completed_us = [completed_us for _, completed_us, _ in acked]
        self.invoked_us = [invoked_us for _, _, invoked_us in acked]

    def last(self, counter: int, before_us: int, after_us: int) -> int:
        """Return the highest counter up to `counter` whose write began after `after_us` and was acknowledged before
        `before_us`. Returns 0 if there is none. Late retries of events from before `after_us` do not count.
        """
        index = bisect_right(self.counters, counter) - 1
        while index >= 0:
            completed_us = self.completed_us[index]
            if completed_us <= after_us:
                return 0  # This event and all earlier ones predate the loss, so they are exempt.
            if completed_us < before_us and self.invoked_us[index] > after_us:
                return self.counters[index]
            index -= 1
        return 0


class _QuorumGuarantees:
    """Checks read-your-writes and monotonic-reads for each session and key, in time order."""

    def __init__(
        self,
        history: History,
        observer: Observer,
        n: int,
        tombstones: CollectedTombstones | None,
        quorum_min: int,
        findings: SessionFindings,
    ) -> None:
        self._history = history
        self._n = n
        self._tombstones = tombstones
        self._quorum_min = quorum_min
        self._quorums_change = quorum_min > 1
        self._findings = findings
        self._losses = _LossTimes(history.losses_us, history.key_losses_us)
        self._acked_dots: dict[tuple[bytes, int], dict[Actor, _AckedDots]] = {}
        """For each (storage key, w), the dots that were acknowledged with at least this w, by actor."""
        self._timelines: dict[tuple[int, bytes], list[tuple[int, int, int]]] = {}
        """For each (session, storage key), the (time, kind, index) of its strict reads and acknowledgements."""
        self._strict_acks: list[tuple[int, int, Dot]] = []
        """(w, start time, dot) of all strict acknowledgements."""
        self._index_history(observer)

    def _index_history(self, observer: Observer) -> None:
        found: dict[tuple[bytes, int], dict[Actor, list[tuple[int, int, int]]]] = {}
        for index, read in enumerate(self._history.reads):
            if read.strict and read.session and read.r >= self._quorum_min:
                self._timelines.setdefault((read.session, read.storage_key), []).append((read.invoked_us, _READ, index))
        for write in self._history.writes:
            if not write.strict or not write.acks or write.w < self._quorum_min:
                continue
            dots = observer.dots_of(write)
            places = [
                found.setdefault((write.storage_key, w), {}) for w in range(max(1, self._quorum_min), write.w + 1)
            ]
            course = self._timelines.setdefault((write.session, write.storage_key), []) if write.session else []
            for ack in write.acks:
                known = [dot for dot in dots if covers(ack.clock, dot)]
                if len(known) != 1:
                    continue  # It is unknown which of the write's dots was acknowledged.
                actor, counter = known[0]
                acked = (counter, ack.completed_us, ack.invoked_us)
                for place in places:
                    place.setdefault(actor, []).append(acked)
                course.append((ack.completed_us, _ACK, len(self._strict_acks)))
                self._strict_acks.append((write.w, ack.invoked_us, known[0]))
        self._acked_dots = {
            place: {actor: _AckedDots(acked) for actor, acked in actors.items()} for place, actors in found.items()
        }

    def check(self) -> None:
        for (_, key), course in self._timelines.items():
            if len(course) > 1:
                course.sort()
                self._check_session(key, course)

    def _check_session(self, key: bytes, course: list[tuple[int, int, int]]) -> None:
        """Check one session's operations on one key.

        `own` covers the session's writes since the last data loss, by w. `seen` covers all that it has read, and `sure`
        what it has read since that loss.
        """
        own: dict[int, VersionVector] = {}
        last_loss_us = -1
        seen: VersionVector = {}
        sure: VersionVector = {}
        losses_us = self._losses.of(key)
        for time_us, kind, index in course:
            read = self._history.reads[index] if kind == _READ else None
            until_us = time_us if read is None else read.completed_us
            loss_us = _latest_loss_us(losses_us, until_us)
            if loss_us > last_loss_us:
                own, sure, last_loss_us = {}, {}, loss_us
            if read is None:
                w, invoked_us, (actor, counter) = self._strict_acks[index]
                if invoked_us > loss_us:
                    floor = own.setdefault(w, {})
                    floor[actor] = max(floor.get(actor, 0), counter)
                continue
            self._check_read_your_writes(read, own)
            self._check_monotonic_reads(read, seen, loss_us)
            _join_into(seen, read.clock)
            if self._quorums_change:
                continue
            if sure and read.r >= self._n:
                self._check_read_of_all_replicas(read, sure)
            if loss_us < read.invoked_us:
                _join_into(sure, read.clock)

    def _check_read_your_writes(self, read: ReadEntry, own: Mapping[int, VersionVector]) -> None:
        for w, floor in own.items():
            if read.r + w <= self._n:
                continue
            self._findings.pairs[READ_YOUR_WRITES] += len(floor)
            missed = self._missed_dots(read, floor)
            if missed:
                text = f"its session wrote {missed} before, acknowledged with w={w}"
                self._report_violation(READ_YOUR_WRITES, read, text)

    def _check_monotonic_reads(self, read: ReadEntry, seen: VersionVector, loss_us: int) -> None:
        """Check that `read` covers the acknowledged writes that the session has already seen."""
        acked = self._acked_dots.get((read.storage_key, max(self._quorum_min, self._n - read.r + 1)))
        if acked is None or not seen:
            return
        floor: VersionVector = {}
        for actor, counter in seen.items():
            dots = acked.get(actor)
            last = dots.last(counter, read.invoked_us, loss_us) if dots is not None else 0
            if last:
                floor[actor] = last
        self._findings.pairs[MONOTONIC_READS] += bool(floor)
        missed = self._missed_dots(read, floor)
        if missed:
            self._report_violation(
                MONOTONIC_READS, read, f"its session had read {missed} before, which were acknowledged"
            )

    def _check_read_of_all_replicas(self, read: ReadEntry, sure: VersionVector) -> None:
        """Check that a read with r=n covers `sure`: all that its session has read since the last data loss."""
        self._findings.pairs[MONOTONIC_READS] += 1
        missed = self._missed_dots(read, sure)
        if missed:
            self._report_violation(
                MONOTONIC_READS, read, f"its session had read {missed} before, and now asked all replicas"
            )

    def _missed_dots(self, read: ReadEntry, floor: VersionVector) -> list[Dot]:
        clock, tombstones = read.clock, self._tombstones
        missed = [dot for dot in floor.items() if clock.get(dot[0], 0) < dot[1]]
        if missed and tombstones is not None:
            missed = [dot for dot in missed if not tombstones.excuses(read.storage_key, dot, read.completed_us)]
        return missed

    def _report_violation(self, guarantee: str, read: ReadEntry, text: str) -> None:
        message = f"a read of {read.storage_key!r} by session {read.session} with r={read.r}, from {read.invoked_us}"
        message += f" to {read.completed_us} µs, knows only {read.clock}, and {text}"
        self._findings.violations.append(Violation(guarantee, message))


def _join_into(floor: VersionVector, clock: VersionVector) -> None:
    """Join `clock` into `floor`."""
    for actor, counter in clock.items():
        if floor.get(actor, 0) < counter:
            floor[actor] = counter


class _CausalPast(NamedTuple):
    """The causal past of an actor's events up to some counter: the join of the contexts of their writes."""

    clock: VersionVector
    events: int
    from_puts: int
    """Number of these events whose context came from a put. `events` counts all that had an explicit context."""


NO_PAST: Final = _CausalPast({}, 0, 0)

Events = dict[Actor, list[tuple[int, WriteEntry]]]
"""For each actor, (counter, write) of its writes with an explicit context, ordered by counter."""


def _pasts_of(events: list[tuple[int, WriteEntry]]) -> list[_CausalPast]:
    """Return the causal past of each of an actor's events, including all earlier events. The last entry also applies to
    all later counters."""
    pasts: list[_CausalPast] = []
    joined: VersionVector = {}
    past = NO_PAST
    from_puts = 0
    for index, (counter, write) in enumerate(events):
        pasts.extend([past] * (counter - len(pasts)))
        joined = join(joined, write.context or {})
        from_puts += write.context_source == "put"
        past = _CausalPast(joined, index + 1, from_puts)
    pasts.append(past)
    return pasts


class _CausalityGuarantees:
    """Checks monotonic-writes and writes-follow-reads: every reply and final record covers its causal past."""

    def __init__(self, history: History, observer: Observer, findings: SessionFindings) -> None:
        self._history = history
        self._findings = findings
        self._dots = observer.dots
        self._events_by_key: dict[bytes, Events] = {}
        for write in history.writes:
            if write.context and write.context_source:
                for actor, counter in observer.dots_of(write):
                    events = self._events_by_key.setdefault(write.storage_key, {}).setdefault(actor, [])
                    events.append((counter, write))
        for actors in self._events_by_key.values():
            for events in actors.values():
                events.sort(key=_counter_of_event)
        self._pasts_by_key = {
            key: {actor: _pasts_of(events) for actor, events in actors.items()}
            for key, actors in self._events_by_key.items()
        }

    def check(self, finals: Mapping[bytes, Record]) -> None:
        for read in self._history.reads:
            self._check_reply(read.storage_key, read.clock, read.siblings, "read", read.completed_us)
        for write in self._history.writes:
            for ack in write.acks:
                self._check_reply(write.storage_key, ack.clock, (), ACKNOWLEDGEMENT, ack.completed_us)
        for key, record in finals.items():
            self._check_reply(key, record.clock, record.siblings, "final record", 0)

    def _check_reply(
        self, key: bytes, clock: VersionVector, siblings: tuple[()] | list[Sibling], where: str, completed_us: int
    ) -> None:
        actors = self._pasts_by_key.get(key)
        if actors is None:
            return
        events = from_puts = 0
        ignorant = False
        replaced: list[Sibling] = []
        for actor, counter in clock.items():
            pasts = actors.get(actor)
            if pasts is None:
                continue
            past, count, puts = pasts[counter] if counter < len(pasts) else pasts[-1]
            events += count
            from_puts += puts
            if past and not descends(clock, past):
                ignorant = ignorant or bool(self._missed_dots(key, clock, past, where))
            for sibling in siblings:
                if past.get(sibling.actor, 0) >= sibling.counter and sibling not in replaced:
                    replaced.append(sibling)
        for wrong in [*replaced, None] if ignorant else replaced:
            self._report_missing_past((key, clock, where, completed_us), wrong)
        self._findings.pairs[MONOTONIC_WRITES] += from_puts
        self._findings.pairs[WRITES_FOLLOW_READS] += events - from_puts

    def _report_missing_past(self, answer: tuple[bytes, VersionVector, str, int], shown: Sibling | None) -> None:
        """Report at most one violation per guarantee: the reply covers a write, but lacks the write's context or shows
        a sibling (`shown`) that the write replaced."""
        key, clock, where = answer[:3]
        blamed: list[str] = []
        for actor, events in self._events_by_key[key].items():
            for counter, write in events:
                if not covers(clock, (actor, counter)):
                    break
                context, source = write.context or {}, write.context_source
                if shown is not None:
                    wrong = covers(context, shown.dot)
                    text = f"shows {shown.value!r} (dot {shown.dot})"
                else:
                    missed = self._missed_dots(key, clock, context, where)
                    wrong = bool(missed)
                    text = f"lacks {missed}"
                if wrong and source not in blamed:
                    blamed.append(source)
                    self._report_violation(write, answer, text)
        assert blamed, "no write's context explains the violation"

    def _missed_dots(self, key: bytes, clock: VersionVector, past: VersionVector, where: str) -> list[Dot]:
        """Return the dots of `past` that `clock` should cover and does not.

        A put can have several dots. If a writer has not seen the latest of them, the clock of its acknowledgement omits
        them all (`context_after`), so those dots are exempt.
        """
        missed = [dot for dot in past.items() if not covers(clock, dot)]
        if where != ACKNOWLEDGEMENT:
            return missed
        dots = self._dots.get(key, {})
        return [
            (actor, counter)
            for actor, counter in missed
            if not any((actor, later) in dots for later in range(counter + 1, end_of_block(counter) + 1))
        ]

    def _report_violation(self, write: WriteEntry, answer: tuple[bytes, VersionVector, str, int], text: str) -> None:
        guarantee = MONOTONIC_WRITES if write.context_source == "put" else WRITES_FOLLOW_READS
        source = "its own put" if write.context_source == "put" else "a read"
        key, clock, where, completed_us = answer
        when = f" at {completed_us} µs" if completed_us else ""
        message = f"a {where} of {key!r}{when} with the clock {clock} knows write #{write.number} of session"
        message += f" {write.session}, which carried the context {write.context} from {source}, and {text}"
        self._findings.violations.append(Violation(guarantee, message))


def _counter_of_event(event: tuple[int, WriteEntry]) -> int:
    return event[0]
