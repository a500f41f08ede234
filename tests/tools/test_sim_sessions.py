"""The session checker judges known good and bad histories correctly, and agrees with a brute-force check of the
definitions."""

import random
import re

import pytest

from quorate.dynamo.versions.record import Record, VersionVector
from quorate.dynamo.versions.version_vectors import join
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Ack, History, ReadEntry, Source, Violation, WriteEntry, covers
from quorate_testing.sim.checks.sessions import GUARANTEES, SessionFindings, check_sessions
from quorate_testing.sim.observers.observer import Observer
from quorate_testing.sim.observers.tombstones import CollectedTombstones
from tests.tools.sim_histories import KEY, A, B, observer_of, record, sibling

N = 3


def put(
    value: bytes,
    at_us: int,
    acked: VersionVector | None = None,
    *,
    w: int = 2,
    session: int = 1,
    context: VersionVector | None = None,
    source: Source = "",
    strict: bool = True,
    operation: int = 0,
) -> WriteEntry:
    """A put that begins at `at_us`, and is acknowledged 5 µs later with the clock `acked`."""
    entry = WriteEntry(at_us, KEY, value, context=context, w=w, session=session, strict=strict, operation=operation)
    entry.context_source = source
    entry.invoked_us = at_us
    if acked is not None:
        entry.acks.append(Ack(at_us, at_us + 5, acked))
    return entry


def read(at_us: int, clock: VersionVector, *values: tuple[int, int, bytes], r: int = 2, session: int = 1) -> ReadEntry:
    """A strict read at `at_us`, answered 5 µs later with `values`, each an (actor, counter, value)."""
    return ReadEntry(KEY, r, at_us, at_us + 5, clock, [sibling(*value) for value in values], session=session)


def run_checks(
    writes: list[WriteEntry],
    reads: list[ReadEntry],
    *stored: Record,
    quorum_min: int = 1,
    finals: dict[bytes, Record] | None = None,
    losses_us: list[int] | None = None,
    key_losses_us: dict[bytes, list[int]] | None = None,
    tombstones: CollectedTombstones | None = None,
) -> SessionFindings:
    history = History(writes, reads)
    history.losses_us = losses_us or []
    history.key_losses_us = key_losses_us or {}
    return check_sessions(history, observer_of(*stored), N, tombstones, quorum_min, finals)


def failed_checks(findings: SessionFindings) -> list[str]:
    return [violation.check for violation in findings.violations]


FIRST_RECORD = record({A: 1}, sibling(A, 1, b"one"))
SECOND_RECORD = record({A: 1, B: 1}, sibling(B, 1, b"two", time=2))


CASES_WITHOUT_A_QUORUM = [
    {"w": 1},
    {"r": 1},
    {"session": 2},
    {"quorum_min": 3},
    {"r": 1, "w": 3, "quorum_min": 2},
    {"r": 3, "w": 1, "quorum_min": 2},
]


def collected(at_us: int, clock: VersionVector) -> CollectedTombstones:
    """Return an observer that saw the key's record, with this `clock`, collected at `at_us`."""
    tombstones = CollectedTombstones(
        horizon_ms=lambda key: 0, now_us=int, replicas=lambda key: (), known=lambda member, key: None
    )
    tombstones.removals[KEY] = [(at_us, clock)]
    return tombstones


class TestReadYourWrites:
    def judge(
        self, clock: VersionVector, *, w: int = 2, r: int = 2, session: int = 1, **options: object
    ) -> SessionFindings:
        write = put(b"one", 10, {A: 1}, w=w)
        return run_checks([write], [read(30, clock, r=r, session=session)], FIRST_RECORD, **options)  # type: ignore[arg-type]

    def test_a_read_that_includes_a_write_of_its_own_session_passes_and_is_counted(self) -> None:
        findings = self.judge({A: 1})
        assert failed_checks(findings) == []
        assert findings.pairs[Check.READ_YOUR_WRITES] == 1

    def test_a_read_that_misses_a_write_of_its_own_session_is_reported(self) -> None:
        assert failed_checks(self.judge({B: 4})) == [Check.READ_YOUR_WRITES]

    def test_a_read_may_omit_a_write_that_its_clock_covers(self) -> None:
        assert failed_checks(self.judge({A: 7})) == []

    @pytest.mark.parametrize("case", CASES_WITHOUT_A_QUORUM)
    def test_a_read_may_miss_a_write_of_another_session_or_without_overlapping_quorums(
        self, case: dict[str, int]
    ) -> None:
        findings = self.judge({}, **case)
        assert failed_checks(findings) == []
        assert findings.pairs[Check.READ_YOUR_WRITES] == 0

    def test_a_read_with_r_1_must_see_a_write_with_w_3(self) -> None:
        assert failed_checks(self.judge({}, r=1, w=3)) == [Check.READ_YOUR_WRITES]

    def test_a_read_may_miss_a_sloppy_write_of_its_own_session(self) -> None:
        assert failed_checks(run_checks([put(b"one", 10, {A: 1}, strict=False)], [read(30, {})], FIRST_RECORD)) == []

    def test_a_read_that_began_before_the_acknowledgement_may_miss_the_write(self) -> None:
        assert failed_checks(run_checks([put(b"one", 10, {A: 1})], [read(15, {})], FIRST_RECORD)) == []

    @pytest.mark.parametrize("loss_us", [10, 12, 20, 30, 35])
    def test_a_read_may_miss_a_write_if_data_was_lost_since_the_write_began(self, loss_us: int) -> None:
        assert failed_checks(self.judge({}, losses_us=[loss_us])) == []
        assert failed_checks(self.judge({}, key_losses_us={KEY: [loss_us]})) == []

    def test_an_unrelated_data_loss_does_not_excuse_a_missed_write(self) -> None:
        assert failed_checks(self.judge({}, losses_us=[9])) == [Check.READ_YOUR_WRITES]
        assert failed_checks(self.judge({}, losses_us=[36])) == [Check.READ_YOUR_WRITES]
        assert failed_checks(self.judge({}, key_losses_us={b"other": [20]})) == [Check.READ_YOUR_WRITES]

    def test_the_checker_accepts_a_read_that_has_either_attempt_of_a_retried_write(self) -> None:
        twice = record({A: 1, B: 1}, sibling(A, 1, b"one", operation=7), sibling(B, 1, b"one", operation=7))
        assert failed_checks(run_checks([put(b"one", 10, {A: 1, B: 1}, operation=7)], [read(30, {A: 1})], twice)) == []
        assert failed_checks(run_checks([put(b"one", 10, {A: 1, B: 1}, operation=7)], [read(30, {B: 1})], twice)) == []

    def test_a_collected_write_need_not_be_seen(self) -> None:
        assert failed_checks(self.judge({}, tombstones=collected(25, {A: 1}))) == []
        assert failed_checks(self.judge({}, tombstones=collected(36, {A: 1}))) == [Check.READ_YOUR_WRITES], "not yet"
        assert failed_checks(self.judge({}, tombstones=collected(25, {B: 1}))) == [Check.READ_YOUR_WRITES], (
            "another event"
        )

    def test_a_loss_of_all_keys_excuses_a_missed_write_even_after_smaller_losses(self) -> None:
        assert failed_checks(self.judge({}, losses_us=[20], key_losses_us={KEY: [3]})) == []


class TestMonotonicReads:
    def judge(
        self, first: VersionVector, later: VersionVector, *, r: int = 3, acked: bool = False, **options: object
    ) -> list[str]:
        """Return the violations of two reads in session 1 that follow a put in session 2, acknowledged if `acked`."""
        write = put(b"one", 10, {A: 1} if acked else None, session=2)
        reads = [read(20, first), read(40, later, r=r)]
        return failed_checks(run_checks([write], reads, FIRST_RECORD, **options))  # type: ignore[arg-type]

    def test_a_read_of_all_replicas_must_include_the_sessions_earlier_reads(self) -> None:
        assert self.judge({A: 1}, {A: 1, B: 3}) == []
        assert self.judge({A: 1}, {B: 3}) == [Check.MONOTONIC_READS]

    def test_a_read_with_r_below_n_may_miss_a_write_that_is_on_only_one_replica(self) -> None:
        assert self.judge({A: 1}, {}, r=2) == []

    def test_a_repeated_quorum_read_must_still_see_an_acknowledged_write(self) -> None:
        assert self.judge({A: 1}, {}, r=2, acked=True) == [Check.MONOTONIC_READS]
        assert self.judge({A: 1}, {}, r=1, acked=True) == []
        assert self.judge({B: 1}, {}, r=2, acked=True) == [], "the first read did not know it"

    def test_a_write_counts_as_seen_once_a_reads_clock_covers_it(self) -> None:
        assert self.judge({A: 9}, {}, r=2, acked=True) == [Check.MONOTONIC_READS]

    @pytest.mark.parametrize("loss_us", [20, 22, 30, 42])
    def test_a_data_loss_excuses_missing_unacknowledged_writes(self, loss_us: int) -> None:
        assert self.judge({A: 1}, {}, losses_us=[loss_us]) == []

    def test_a_read_may_miss_writes_that_were_unacknowledged_or_in_flight_during_a_data_loss(self) -> None:
        late = put(b"one", 38, {A: 1}, session=2)
        assert failed_checks(run_checks([late], [read(20, {A: 1}), read(40, {})], FIRST_RECORD)) == []
        assert self.judge({A: 1}, {}, r=2, acked=True, losses_us=[9]) == [Check.MONOTONIC_READS]
        assert self.judge({A: 1}, {}, r=2, acked=True, losses_us=[12]) == []

    def test_a_write_in_flight_does_not_excuse_missing_an_older_write(self) -> None:
        second = record({A: 2}, sibling(A, 2, b"two"))
        writes = [put(b"one", 10, {A: 1}, session=2), put(b"two", 38, {A: 2}, session=2)]
        assert failed_checks(run_checks(writes, [read(20, {A: 2}), read(40, {})], FIRST_RECORD, second)) == [
            Check.MONOTONIC_READS
        ]

    def test_a_collected_write_need_not_be_seen(self) -> None:
        assert self.judge({A: 1}, {}, tombstones=collected(30, {A: 1})) == []
        assert self.judge({A: 1}, {}, tombstones=collected(50, {A: 1})) == [Check.MONOTONIC_READS]

    def test_a_data_loss_before_both_reads_does_not_excuse_a_non_monotonic_read(self) -> None:
        assert self.judge({A: 1}, {}, losses_us=[19]) == [Check.MONOTONIC_READS]

    def test_a_permitted_data_loss_between_two_reads_excuses_missing_an_acknowledged_write(self) -> None:
        assert self.judge({A: 1}, {}, losses_us=[30], acked=True) == []
        assert self.judge({A: 1}, {}, key_losses_us={KEY: [30]}, acked=True) == []

    def test_during_membership_changes_only_acknowledged_writes_must_stay_visible(self) -> None:
        assert self.judge({A: 1}, {}, quorum_min=2) == []
        assert self.judge({A: 1}, {}, quorum_min=2, acked=True) == [Check.MONOTONIC_READS]

    def test_reads_of_two_sessions_and_sloppy_reads_are_not_compared(self) -> None:
        reads = [read(20, {A: 1}), read(40, {}, r=3, session=2)]
        assert failed_checks(run_checks([], reads, FIRST_RECORD)) == []
        reads[1].session, reads[1].strict = 1, False
        assert failed_checks(run_checks([], reads, FIRST_RECORD)) == []


class TestCausality:
    CASES = [("put", Check.MONOTONIC_WRITES), ("read", Check.WRITES_FOLLOW_READS)]

    def writes(self, source: Source) -> list[WriteEntry]:
        return [put(b"one", 10, {A: 1}, w=1), put(b"two", 20, None, context={A: 1}, source=source)]

    @pytest.mark.parametrize(("source", "guarantee"), CASES)
    def test_a_read_that_lacks_the_dependencies_of_a_write_is_reported(self, source: Source, guarantee: str) -> None:
        good = run_checks(self.writes(source), [read(40, {A: 1, B: 1}, (B, 1, b"two"))], FIRST_RECORD, SECOND_RECORD)
        assert failed_checks(good) == []
        assert good.pairs[guarantee] == 1
        assert failed_checks(
            run_checks(self.writes(source), [read(40, {B: 1}, (B, 1, b"two"))], FIRST_RECORD, SECOND_RECORD)
        ) == [guarantee]

    @pytest.mark.parametrize(("source", "guarantee"), CASES)
    def test_a_read_that_shows_a_write_beside_the_value_it_replaced_is_reported(
        self, source: Source, guarantee: str
    ) -> None:
        both = ((A, 1, b"one"), (B, 1, b"two"))
        assert failed_checks(
            run_checks(self.writes(source), [read(40, {A: 1, B: 1}, *both)], FIRST_RECORD, SECOND_RECORD)
        ) == [guarantee]

    @pytest.mark.parametrize(("source", "guarantee"), CASES)
    def test_causality_is_also_checked_in_final_records_and_acknowledgements(
        self, source: Source, guarantee: str
    ) -> None:
        torn = record({B: 1}, sibling(B, 1, b"two"))
        assert failed_checks(run_checks(self.writes(source), [], FIRST_RECORD, SECOND_RECORD, finals={KEY: torn})) == [
            guarantee
        ]
        both = record({A: 1, B: 1}, sibling(A, 1, b"one"), sibling(B, 1, b"two"))
        assert failed_checks(run_checks(self.writes(source), [], FIRST_RECORD, SECOND_RECORD, finals={KEY: both})) == [
            guarantee
        ]
        writes = [*self.writes(source), put(b"three", 30, {B: 2})]
        assert failed_checks(run_checks(writes, [], FIRST_RECORD, SECOND_RECORD)) == [guarantee]

    def test_an_acknowledgement_may_omit_the_first_dot_of_a_put_that_was_written_twice(self) -> None:
        writes = [*self.writes("put"), put(b"three", 30, {B: 2})]
        again = record({A: 2}, sibling(A, 2, b"one"))
        assert failed_checks(run_checks(writes, [], FIRST_RECORD, again, SECOND_RECORD)) == []
        assert failed_checks(
            run_checks(self.writes("put"), [read(40, {B: 1})], FIRST_RECORD, again, SECOND_RECORD)
        ) == [Check.MONOTONIC_WRITES]

    def test_a_read_that_shows_a_value_beside_its_replacement_by_the_same_actor_fails(self) -> None:
        second = record({A: 2}, sibling(A, 2, b"two"))
        writes = [put(b"one", 10, {A: 1}), put(b"two", 20, {A: 2}, context={A: 1}, source="put")]
        both = ((A, 1, b"one"), (A, 2, b"two"))
        assert failed_checks(run_checks(writes, [read(40, {A: 2}, *both)], FIRST_RECORD, second)) == [
            Check.MONOTONIC_WRITES
        ]

    def test_a_write_inherits_the_dependencies_of_its_actors_earlier_writes(self) -> None:
        stored = (FIRST_RECORD, SECOND_RECORD, record({A: 1, B: 2}, sibling(B, 2, b"three")))
        writes = [*self.writes("put"), put(b"three", 30)]
        assert failed_checks(run_checks(writes, [read(40, {B: 2}, (B, 2, b"three"))], *stored)) == [
            Check.MONOTONIC_WRITES
        ]
        assert failed_checks(run_checks(writes, [read(40, {A: 1, B: 2}, (B, 2, b"three"))], *stored)) == []

    def test_a_read_that_lacks_the_dependencies_of_a_write_is_reported_even_after_data_loss(self) -> None:
        assert failed_checks(
            run_checks(self.writes("put"), [read(40, {B: 1})], FIRST_RECORD, SECOND_RECORD, losses_us=[30])
        ) == [Check.MONOTONIC_WRITES]

    def test_dependencies_are_checked_only_for_writes_that_a_read_includes(self) -> None:
        findings = run_checks(
            self.writes("put"), [read(40, {A: 1}, (A, 1, b"one")), read(50, {})], FIRST_RECORD, SECOND_RECORD
        )
        assert failed_checks(findings) == []
        assert findings.pairs[Check.MONOTONIC_WRITES] == 0

    def test_a_write_without_a_context_has_no_dependencies_to_check(self) -> None:
        assert failed_checks(run_checks([put(b"two", 20)], [read(40, {B: 1})], SECOND_RECORD)) == []


def violations_by_definition(history: History, observer: Observer) -> set[tuple[str, int]]:
    """Return (guarantee, start of the offending read) by checking every pair of operations. Ignores losses."""
    bad: set[tuple[str, int]] = set()
    acked = [
        (write, ack, dot)
        for write in history.writes
        for ack in write.acks
        for dot in observer.acked_dots(write, ack.clock)
    ]
    for later in history.reads:
        for write, ack, dot in acked:
            must = write.w + later.r > N and ack.completed_us < later.invoked_us and not covers(later.clock, dot)
            if must and write.session == later.session:
                bad.add((Check.READ_YOUR_WRITES, later.invoked_us))
            for earlier in history.reads:
                follows = earlier.session == later.session and earlier.completed_us < later.invoked_us
                if must and follows and covers(earlier.clock, dot):
                    bad.add((Check.MONOTONIC_READS, later.invoked_us))
        for earlier in history.reads:
            follows = earlier.session == later.session and earlier.completed_us < later.invoked_us
            if follows and later.r == N and join(later.clock, earlier.clock) != later.clock:
                bad.add((Check.MONOTONIC_READS, later.invoked_us))
        for write in history.writes:
            for dot in observer.dots_of(write):
                if write.context and covers(later.clock, dot):
                    torn = any(not covers(later.clock, old) for old in write.context.items())
                    if torn or any(covers(write.context, shown.dot) for shown in later.siblings):
                        bad.add(
                            (
                                Check.MONOTONIC_WRITES if write.context_source == "put" else Check.WRITES_FOLLOW_READS,
                                later.invoked_us,
                            )
                        )
    return bad


def parse_violation(violation: Violation) -> tuple[str, int]:
    """Return (guarantee, start of the offending read), parsed from a violation's message."""
    interval = re.search(r"from (\d+) to", violation.message)
    end = re.search(r"at (\d+) µs", violation.message)
    assert interval or end
    return violation.check, int(interval[1]) if interval else int(end[1]) - 5 if end else 0


@pytest.mark.parametrize("seed", range(250))
def test_the_session_checker_finds_the_same_violations_as_the_definition(seed: int) -> None:
    """Random histories, most of which violate the guarantees in some way."""
    rng = random.Random(seed)
    counters = {A: 0, B: 0}
    writes, reads, stored = [], [], []
    for at_us in range(10, 10 * rng.randint(3, 20), 10):
        session = rng.randint(1, 2)
        clock = {actor: rng.randint(0, last) for actor, last in counters.items() if last}
        clock = {actor: counter for actor, counter in clock.items() if counter}
        if rng.random() < 0.5:
            actor = rng.choice((A, B))
            counters[actor] += 1
            source: Source = rng.choice(("put", "read"))
            context, source = (clock, source) if clock and rng.random() < 0.5 else (None, "")
            dot = (actor, counters[actor])
            value = b"%d" % at_us
            known = {actor: counter for actor, counter in counters.items() if counter}
            stored.append(record(known, sibling(*dot, value)))
            acked = known if rng.random() < 0.7 else None
            writes.append(
                put(value, at_us, acked, w=rng.randint(1, 3), session=session, context=context, source=source)
            )
        else:
            shown = [dot for dot in clock.items() if rng.random() < 0.3]
            reads.append(read(at_us, clock, *[(*dot, b"") for dot in shown], r=rng.randint(1, 3), session=session))
    rng.shuffle(writes)
    observer = observer_of(*stored)
    history = History(writes, reads)
    findings = check_sessions(history, observer, N)
    assert {
        parse_violation(violation) for violation in findings.violations if "a read of" in violation.message
    } == violations_by_definition(history, observer)
    assert tuple(findings.pairs) == GUARANTEES
