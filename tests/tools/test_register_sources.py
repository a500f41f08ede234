"""The histories that the linearizability checkers get: the keys of a run, and operators' changes of the metadata."""

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.versions.record import Sibling, VersionVector
from quorate.interface.store import Admin
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import FAILED, OK, UNKNOWN, Ack, History, ReadEntry, WriteEntry
from quorate_testing.sim.observers.tombstones import CollectedTombstones
from quorate_testing.sim.registers.from_history import UNKNOWN_EVENT_VALUE, measure_registers, registers_of
from quorate_testing.sim.registers.history import LINEARIZABLE, NOT_LINEARIZABLE, READ, UNDECIDED, WRITE
from quorate_testing.sim.registers.metadata import PLAN_REGISTER, OperatorLog, check_metadata, outcome_of
from tests.tools.sim_histories import KEY, A, B, observer_of, record, sibling

QUORUM = 2
TTL_REGISTER = "spare.ttl"


def put(number: int, at_us: int, *, w: int = 2, acked: bool = True, delete: bool = False) -> WriteEntry:
    value = b"" if delete else b"%d" % number
    write = WriteEntry(number, KEY, value, delete=delete, operation=number if delete else 0, w=w, invoked_us=at_us)
    if acked:
        write.acks = [Ack(at_us, at_us + 5, {}), Ack(at_us, at_us + 3, {})]
    else:
        write.attempts_unknown = 1
    return write


def get(at_us: int, clock: VersionVector, *shown: Sibling, r: int = 2) -> ReadEntry:
    return ReadEntry(KEY, r, at_us, at_us + 5, clock, list(shown))


FIRST_SIBLING = sibling(A, 1, b"1", time=1)
SECOND_SIBLING = sibling(B, 1, b"2", time=2)
TOMBSTONE_SIBLING = sibling(A, 2, b"", time=3, operation=3, delete=True)
STORED_RECORDS = (
    record({A: 1}, FIRST_SIBLING),
    record({A: 1, B: 1}, SECOND_SIBLING),
    record({A: 2, B: 1}, TOMBSTONE_SIBLING),
)


class TestRegistersFromHistory:
    def reads(self, *reads: ReadEntry, writes: tuple[WriteEntry, ...] = ()) -> list[object]:
        """Return the number of the write that each read saw."""
        history = History(list(writes) or [put(1, 0), put(2, 10), put(3, 20, delete=True)], list(reads))
        operations = registers_of(history, [KEY], observer_of(*STORED_RECORDS), QUORUM)[KEY]
        return [operation.value for operation in operations if operation.kind == READ]

    def measured(self, *reads: ReadEntry, writes: list[WriteEntry] | None = None) -> dict[str, int]:
        history = History(writes or [put(1, 0), put(2, 10), put(3, 20, delete=True)], list(reads))
        return measure_registers(history, [KEY], observer_of(*STORED_RECORDS), QUORUM).counts

    def test_a_read_is_matched_with_the_write_of_its_value(self) -> None:
        assert self.reads(get(30, {A: 1}, FIRST_SIBLING), get(40, {A: 1, B: 1}, SECOND_SIBLING)) == [1, 2]

    def test_a_read_is_matched_by_its_value_even_if_its_clock_covers_a_later_write(self) -> None:
        assert self.reads(get(30, {A: 1, B: 1}, FIRST_SIBLING)) == [1]

    def test_an_empty_read_is_matched_with_the_latest_write_that_its_clock_covers(self) -> None:
        assert self.reads(get(30, {})) == [None], "never written"
        assert self.reads(get(30, {A: 2, B: 1})) == [3], "the delete stands"
        assert self.reads(get(30, {A: 1, B: 1})) == [2], "it has expired"

    def test_a_read_of_a_value_that_no_write_explains_leaves_linearizability_undecided(self) -> None:
        read = get(30, {A: 1}, FIRST_SIBLING)
        assert self.reads(read, writes=(put(2, 10),)) == [UNKNOWN_EVENT_VALUE]
        assert self.measured(read, writes=[put(2, 10)]) == {LINEARIZABLE: 0, NOT_LINEARIZABLE: 0, UNDECIDED: 1}

    def test_keys_are_counted_as_linearizable_or_not(self) -> None:
        good = get(30, {A: 2, B: 1})
        bad = get(40, {A: 1}, FIRST_SIBLING)
        assert self.measured(good) == {LINEARIZABLE: 1, NOT_LINEARIZABLE: 0, UNDECIDED: 0}
        assert self.measured(good, bad) == {LINEARIZABLE: 0, NOT_LINEARIZABLE: 1, UNDECIDED: 0}
        assert self.measured() == {LINEARIZABLE: 0, NOT_LINEARIZABLE: 0, UNDECIDED: 0}, "nobody has read"

    def test_the_first_non_linearizable_key_gets_an_explanation(self) -> None:
        history = History([put(1, 0), put(2, 10)], [get(30, {A: 1}, FIRST_SIBLING)])
        found = measure_registers(history, [KEY], observer_of(*STORED_RECORDS), QUORUM)
        assert found.first_bad is not None
        assert "must come and go" in found.first_bad.explanation
        assert found.operations == 3

    def test_the_linearizability_check_ignores_minority_reads_and_sloppy_reads(self) -> None:
        sloppy = get(30, {A: 1}, FIRST_SIBLING)
        sloppy.strict = False
        assert self.reads(get(30, {A: 1}, FIRST_SIBLING, r=1), sloppy) == []

    @pytest.mark.parametrize(("w", "acked"), [(1, True), (2, False)])
    def test_the_linearizability_check_lets_a_write_without_a_majority_take_effect_at_any_time(
        self, w: int, acked: bool
    ) -> None:
        writes = [put(1, 0), put(2, 10, w=w, acked=acked)]
        late = (get(30, {A: 1}, FIRST_SIBLING), get(40, {A: 1, B: 1}, SECOND_SIBLING))
        assert self.measured(*late, writes=writes)[LINEARIZABLE] == 1
        assert self.measured(*late[::-1], writes=writes)[LINEARIZABLE] == 1, "the reads overlap nothing"
        new_and_old = (get(30, {A: 1, B: 1}, SECOND_SIBLING), get(40, {A: 1}, FIRST_SIBLING))
        assert self.measured(*new_and_old, writes=writes)[NOT_LINEARIZABLE] == 1

    def test_the_linearizability_check_ends_a_write_at_its_first_acknowledgement(self) -> None:
        operations = registers_of(History([put(1, 10)], []), [KEY], observer_of(*STORED_RECORDS), QUORUM)[KEY]
        assert [(one.kind, one.invoked_us, one.completed_us, one.outcome) for one in operations] == [
            (WRITE, 10, 13, OK)
        ]

    def test_the_linearizability_check_ignores_a_failed_write(self) -> None:
        failed = put(1, 10, acked=False)
        failed.attempts_unknown = 0
        assert failed.outcome == FAILED
        assert registers_of(History([failed], []), [KEY], observer_of(), QUORUM)[KEY] == []

    def test_the_linearizability_check_skips_collected_keys_and_keys_that_it_was_not_given(self) -> None:
        history = History([put(1, 0)], [get(30, {A: 1}, FIRST_SIBLING)])
        tombstones = CollectedTombstones(
            horizon_ms=lambda key: 0, now_us=int, replicas=lambda key: (), known=lambda member, key: None
        )
        assert registers_of(history, [b"other"], observer_of(*STORED_RECORDS), QUORUM, tombstones) == {b"other": []}
        assert list(registers_of(history, [KEY], observer_of(*STORED_RECORDS), QUORUM, tombstones)) == [KEY]
        tombstones.clocks[KEY] = {A: 1}
        assert registers_of(history, [KEY], observer_of(*STORED_RECORDS), QUORUM, tombstones) == {}


DONE = Admin()
NOT_DONE = Failure("unavailable", "no majority")
UNKNOWN_OUTCOME = Failure("unknown", "the node died")
QUIET_US = 1_000


class LogBuilder:
    """A compact way to write an operator's log. Every command takes 10 µs."""

    def __init__(self) -> None:
        self.log = OperatorLog({TTL_REGISTER: "0"})

    def set(self, value: str, at_us: int, reply: Admin | Failure | None = DONE) -> LogBuilder:
        return self._record_request(TTL_REGISTER, value, at_us, reply)

    def commit(self, plan: str, at_us: int, reply: Admin | Failure | None = DONE, moves: bool = True) -> LogBuilder:
        return self._record_request(PLAN_REGISTER, plan, at_us, reply, moves)

    def _record_request(
        self, register: str, value: str, at_us: int, reply: Admin | Failure | None, moves: bool = True
    ) -> LogBuilder:
        number = self.log.record_request(register, value, at_us, by="at n1", moves=moves)
        if reply is not None:
            self.log.record_reply(number, reply, at_us + 10)
        return self

    def newest(self, *plans: tuple[str | None, int]) -> LogBuilder:
        """Record a series of new rings, each given as (the plan in progress, the time at which a node first used
        it)."""
        for plan, at_us in plans:
            self.log.newest(plan, {}, at_us)
        return self

    def ran(self, plan: str, from_us: int, to_us: int) -> LogBuilder:
        return self.newest((plan, from_us), (None, to_us))

    def with_final_values(self, register: str, *values: str | None) -> LogBuilder:
        for member, value in enumerate(values, 1):
            self.log.found(register, value, QUIET_US, by=f"n{member}")
        return self

    @property
    def checks(self) -> list[str]:
        return [violation.check for violation in check_metadata(self.log, QUIET_US).violations]


LINEARIZABLE_LOGS = {
    "nothing": LogBuilder(),
    "nobody set it": LogBuilder().with_final_values(TTL_REGISTER, "0", "0"),
    "the last one stands": LogBuilder().set("1", 0).set("2", 20).with_final_values(TTL_REGISTER, "2", "2"),
    "either of two at once": LogBuilder().set("1", 0).set("2", 5).with_final_values(TTL_REGISTER, "1", "1"),
    "one that nobody knows of, decided late": LogBuilder()
    .set("1", 0, UNKNOWN_OUTCOME)
    .set("2", 20)
    .with_final_values(TTL_REGISTER, "1", "1"),
    "one that nobody knows of, not decided": LogBuilder()
    .set("1", 0, None)
    .set("2", 20)
    .with_final_values(TTL_REGISTER, "2", "2"),
    "one that was refused": LogBuilder().set("1", 0).set("2", 20, NOT_DONE).with_final_values(TTL_REGISTER, "1", "1"),
    "plans one after the other": LogBuilder()
    .commit("p", 0)
    .ran("p", 8, 50)
    .commit("q", 60)
    .ran("q", 65, 90)
    .with_final_values(PLAN_REGISTER, None, None),
    "a plan that begins before the answer to the one before": LogBuilder()
    .commit("p", 0, None)
    .ran("p", 8, 50)
    .commit("q", 45)
    .ran("q", 52, 90),
    "a plan still under way": LogBuilder().commit("p", 0).with_final_values(PLAN_REGISTER, "p", "p"),
    "of two at once one is refused": LogBuilder()
    .commit("p", 0)
    .commit("q", 0, NOT_DONE)
    .ran("p", 8, 50)
    .with_final_values(PLAN_REGISTER, None),
    "an unknown one that began": LogBuilder()
    .commit("p", 0, UNKNOWN_OUTCOME)
    .ran("p", 200, 300)
    .with_final_values(PLAN_REGISTER, None),
    "an unknown one that did not": LogBuilder().commit("p", 0, None).commit("q", 20).ran("q", 25, 50),
    "one that moves nothing": LogBuilder().commit("p", 0, moves=False).with_final_values(PLAN_REGISTER, None),
    "one of which nobody knew that it lasts": LogBuilder().commit("p", 0, moves=False).ran("p", 5, 50),
}

NONLINEARIZABLE_LOGS = {
    "two members disagree": LogBuilder().set("1", 0).set("2", 0).with_final_values(TTL_REGISTER, "1", "2"),
    "two members disagree, nobody knows why": LogBuilder()
    .set("1", 0, None)
    .set("2", 0, None)
    .with_final_values(TTL_REGISTER, "1", "2"),
    "the last one is lost": LogBuilder().set("1", 0).set("2", 20).with_final_values(TTL_REGISTER, "1", "1"),
    "the only one is lost": LogBuilder().set("1", 0).with_final_values(TTL_REGISTER, "0", "0"),
    "one that was refused stands": LogBuilder().set("1", 0, NOT_DONE).with_final_values(TTL_REGISTER, "1", "1"),
    "two plans at once": LogBuilder().commit("p", 0).commit("q", 20),
    "one plan in the place of another": LogBuilder()
    .commit("p", 0)
    .commit("q", 20)
    .newest(("p", 8), ("q", 25), (None, 50)),
    "a plan begins before the end of another": LogBuilder()
    .commit("p", 0)
    .newest(("p", 8), ("p", 60), (None, 100))
    .commit("q", 20),
    "a plan is lost": LogBuilder().commit("p", 0).with_final_values(PLAN_REGISTER, None, None),
    "a plan that was refused begins": LogBuilder().commit("p", 0, NOT_DONE).ran("p", 8, 50),
    "a plan that nobody asked for": LogBuilder().ran("p", 8, 50),
    "a plan comes back after its end": LogBuilder()
    .commit("p", 0)
    .ran("p", 8, 50)
    .with_final_values(PLAN_REGISTER, "p"),
    "a plan ends twice": LogBuilder().commit("p", 0).ran("p", 8, 50).ran("p", 60, 70),
    "one that moves nothing begins while another is under way": LogBuilder()
    .commit("p", 0)
    .newest(("p", 8), ("p", 60), (None, 100))
    .commit("q", 40, moves=False),
}


class TestMetadata:
    @pytest.mark.parametrize("story", LINEARIZABLE_LOGS.values(), ids=LINEARIZABLE_LOGS)
    def test_linearizable_metadata_histories_pass(self, story: LogBuilder) -> None:
        assert story.checks == []

    @pytest.mark.parametrize("story", NONLINEARIZABLE_LOGS.values(), ids=NONLINEARIZABLE_LOGS)
    def test_non_linearizable_metadata_histories_are_reported(self, story: LogBuilder) -> None:
        assert story.checks == [Check.METADATA]

    def test_a_new_ring_that_reverts_a_setting_is_reported(self) -> None:
        story = LogBuilder().set("1", 0).set("2", 20)
        for value, at_us in (("0", 2), ("1", 15), ("2", 25)):
            story.log.newest(None, {TTL_REGISTER: value}, at_us)
        assert story.checks == []
        story.log.newest(None, {TTL_REGISTER: "2"}, 40)
        assert story.checks == [], "a version in which something else has changed"
        story.log.newest(None, {TTL_REGISTER: "1"}, 45)
        assert story.checks == [Check.METADATA]

    def test_the_metadata_check_counts_its_registers_by_verdict(self) -> None:
        story = (
            LogBuilder()
            .set("1", 0)
            .commit("p", 0)
            .with_final_values(TTL_REGISTER, "1")
            .with_final_values(PLAN_REGISTER, None)
        )
        findings = check_metadata(story.log, QUIET_US)
        assert findings.counts == {LINEARIZABLE: 1, NOT_LINEARIZABLE: 1, UNDECIDED: 0}
        assert findings.operations == 4
        assert "'the plan under way'" in findings.violations[0].message

    def test_the_metadata_check_counts_a_search_that_gives_up_as_undecided_and_not_as_a_violation(self) -> None:
        story = LogBuilder().commit("p", 0).ran("p", 5, 50)
        findings = check_metadata(story.log, QUIET_US, states_max=0)
        assert findings.counts[UNDECIDED] == 1
        assert findings.violations == []

    def test_the_reply_to_an_operator_is_classified_as_ok_failed_or_unknown(self) -> None:
        assert [outcome_of(reply) for reply in (DONE, NOT_DONE, UNKNOWN_OUTCOME)] == [OK, FAILED, UNKNOWN]
        assert outcome_of(Failure("caller", "another plan is under way")) == FAILED

    def test_the_operator_log_refuses_a_reused_value_and_a_second_reply(self) -> None:
        log = OperatorLog({TTL_REGISTER: "0"})
        with pytest.raises(AssertionError, match="nobody asked for"):
            log.record_request(TTL_REGISTER, "0", 5)
        number = log.record_request(TTL_REGISTER, "1", 5)
        log.record_reply(number, DONE, 7)
        with pytest.raises(AssertionError, match="answered once"):
            log.record_reply(number, DONE, 9)


def test_the_metadata_check_allows_for_a_command_whose_retry_was_refused() -> None:
    """The retry is refused, because the first attempt has already started the plan."""
    log = OperatorLog()
    first = log.record_request(PLAN_REGISTER, "plan", 10, by="n1")
    log.record_retry(first)
    log.record_reply(first, Failure("caller", "it is under way"), 30)
    log.newest("plan", {}, 20)
    assert check_metadata(log, 100).violations == []
