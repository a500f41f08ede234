"""Tests the simulator's checks on known good and bad histories, and the observer that records each write's dot."""

from quorate.base.ports import Space
from quorate.dynamo.store.hint import Hint, hint_key, pack_hint
from quorate.dynamo.versions.record import Record, Sibling, VersionVector, encode_record
from quorate.storage.envelope import digest_of, pack
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import History, ReadEntry, WriteEntry
from quorate_testing.sim.base.loop import VirtualLoop
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.checks.checkers import (
    EMPTY_RECORD,
    check_failed_never_appears,
    check_no_loss,
    check_no_resurrection,
    check_no_retry_in_final_record,
    check_no_retry_in_replies,
    check_quorum_reads,
    check_replicas_equal,
)
from quorate_testing.sim.checks.not_found import check_not_found
from quorate_testing.sim.machine.disk import Disk
from quorate_testing.sim.observers.copies import Copies
from quorate_testing.sim.observers.observer import Observer
from tests.tools.sim_histories import FIRST_RECORD, KEY, A, B, failed_checks, observer_of, record, sibling, write

SECOND_RECORD = record({A: 2}, sibling(A, 2, b"two"))


class TestNoLoss:
    def test_a_put_overwritten_before_it_reached_a_disk_is_not_lost(self) -> None:
        unseen = write(b"one", acked={A: 1}, context=None)
        second = write(b"two", number=1, acked={A: 2}, context={A: 1}, follows=unseen)
        third = write(b"three", number=2, acked={A: 3}, context={A: 2}, follows=second)
        final = record({A: 3}, sibling(A, 3, b"three"))
        assert check_no_loss([unseen, second, third], final, observer_of(SECOND_RECORD, final), False) == []

    def test_only_a_conversion_may_drop_a_tombstone_beside_a_value(self) -> None:
        value = sibling(A, 1, b"one")
        both, final = (
            record({A: 1, B: 1}, value, sibling(B, 1, b"", operation=8, delete=True)),
            record({A: 1, B: 1}, value),
        )
        writes = [write(b"one", acked={A: 1}), write(b"", number=1, acked={B: 1}, operation=8, delete=True)]
        assert check_no_loss(writes, final, observer_of(both), False, converting_until_us=10**9) == []
        assert failed_checks(check_no_loss(writes, final, observer_of(both), False)) == [Check.LOST_WRITE]

    def test_a_surviving_value_passes_the_check(self) -> None:
        assert check_no_loss([write(b"one", acked={A: 1})], FIRST_RECORD, observer_of(FIRST_RECORD), False) == []

    def test_a_value_that_vanished_is_reported_as_lost(self) -> None:
        writes = [write(b"one", acked={A: 1})]
        assert failed_checks(check_no_loss(writes, EMPTY_RECORD, observer_of(FIRST_RECORD), False)) == [
            Check.LOST_WRITE
        ]

    def test_a_value_dropped_without_being_replaced_is_reported_as_lost(self) -> None:
        writes = [write(b"one", acked={A: 1}), write(b"two", number=1, acked={A: 2})]
        assert failed_checks(check_no_loss(writes, SECOND_RECORD, observer_of(FIRST_RECORD, SECOND_RECORD), False)) == [
            Check.LOST_WRITE
        ]

    def test_a_value_that_an_acknowledged_write_replaced_is_not_lost(self) -> None:
        writes = [write(b"one", acked={A: 1}), write(b"two", number=1, acked={A: 2}, context={A: 1})]
        assert check_no_loss(writes, SECOND_RECORD, observer_of(FIRST_RECORD, SECOND_RECORD), False) == []

    def test_a_value_that_a_write_of_unknown_outcome_replaced_is_not_lost(self) -> None:
        writes = [write(b"one", acked={A: 1}), write(b"two", number=1, unknown=True, context={A: 1})]
        assert check_no_loss(writes, SECOND_RECORD, observer_of(FIRST_RECORD, SECOND_RECORD), False) == []

    def test_a_value_is_reported_as_lost_if_only_a_failed_write_replaced_it(self) -> None:
        writes = [write(b"one", acked={A: 1}), write(b"two", number=1, context={A: 1})]
        assert failed_checks(check_no_loss(writes, SECOND_RECORD, observer_of(FIRST_RECORD, SECOND_RECORD), False)) == [
            Check.LOST_WRITE
        ]

    def test_a_value_is_lost_if_its_replacement_is_missing_too(self) -> None:
        writes = [write(b"one", acked={A: 1}), write(b"two", number=1, unknown=True, context={A: 1})]
        final = record({A: 1})
        assert failed_checks(check_no_loss(writes, final, observer_of(FIRST_RECORD, SECOND_RECORD), False)) == [
            Check.LOST_WRITE
        ]

    def test_a_put_without_a_context_may_replace_only_what_its_coordinator_held(self) -> None:
        writes = [write(b"one", acked={A: 1}), write(b"two", number=1, acked={A: 2}, context=None)]
        assert check_no_loss(writes, SECOND_RECORD, observer_of(FIRST_RECORD, SECOND_RECORD), False) == []
        blind = observer_of(record({A: 1, B: 1}, sibling(A, 1, b"one"), sibling(B, 1, b"two")))
        writes[1].acks[0].clock = {B: 1}
        assert failed_checks(check_no_loss(writes, record({A: 1, B: 1}, sibling(B, 1, b"two")), blind, False)) == [
            Check.LOST_WRITE
        ]

    def test_under_last_write_wins_only_a_later_write_may_replace_a_value(self) -> None:
        early, late = sibling(A, 1, b"one", time=5), sibling(B, 1, b"two", time=9)
        observer = observer_of(record({A: 1}, early), record({B: 1}, late))
        writes = [write(b"one", acked={A: 1}), write(b"two", number=1, acked={B: 1})]
        assert check_no_loss(writes, record({A: 1, B: 1}, late), observer, True) == []
        assert failed_checks(check_no_loss(writes, record({A: 1, B: 1}, early), observer, True)) == [Check.LOST_WRITE]
        assert failed_checks(check_no_loss(writes, record({A: 1, B: 1}, late), observer, False)) == [Check.LOST_WRITE]

    def test_a_retried_write_is_not_lost_if_its_acknowledged_dot_survives(self) -> None:
        twice = record({A: 1, B: 1}, sibling(A, 1, b"one", operation=4), sibling(B, 1, b"one", operation=4))
        writes = [write(b"one", acked={B: 1}, operation=4)]
        observer = observer_of(twice)
        assert check_no_loss(writes, record({B: 1}, sibling(B, 1, b"one", operation=4)), observer, False) == []
        assert failed_checks(
            check_no_loss(writes, record({A: 1}, sibling(A, 1, b"one", operation=4)), observer, False)
        ) == [Check.LOST_WRITE]

    def test_an_acknowledged_delete_that_vanished_is_reported_as_lost(self) -> None:
        deleted = record({A: 1}, sibling(A, 1, b"", operation=8, delete=True))
        writes = [write(b"", acked={A: 1}, operation=8, delete=True)]
        assert check_no_loss(writes, deleted, observer_of(deleted), False) == []
        assert failed_checks(check_no_loss(writes, EMPTY_RECORD, observer_of(deleted), False)) == [Check.LOST_WRITE]

    def test_an_acknowledged_write_that_no_disk_ever_held_is_lost(self) -> None:
        writes = [write(b"one", acked={A: 1})]
        assert failed_checks(check_no_loss(writes, FIRST_RECORD, Observer(), False)) == [Check.LOST_WRITE]


class TestNoResurrection:
    WRITES = [write(b"one", acked={A: 1}), write(b"two", number=1, acked={A: 2}, context={A: 1})]

    def test_a_replaced_value_that_never_reappears_passes(self) -> None:
        assert check_no_resurrection(self.WRITES, SECOND_RECORD, observer_of(FIRST_RECORD, SECOND_RECORD)) == []

    def test_a_replaced_value_that_returns_is_reported(self) -> None:
        both = record({A: 2}, sibling(A, 1, b"one"), sibling(A, 2, b"two"))
        assert failed_checks(check_no_resurrection(self.WRITES, both, observer_of(FIRST_RECORD, SECOND_RECORD))) == [
            Check.RESURRECTION
        ]

    def test_a_value_may_survive_an_overwrite_whose_outcome_is_unknown(self) -> None:
        writes = [write(b"one", acked={A: 1}), write(b"two", number=1, unknown=True, context={A: 1})]
        assert check_no_resurrection(writes, FIRST_RECORD, observer_of(FIRST_RECORD, SECOND_RECORD)) == []

    def test_a_read_that_returns_a_retried_value_beside_its_replacement_is_reported(self) -> None:
        first, retry = [sibling(actor, 1, b"one", operation=7) for actor in (A, B)]
        writes = [write(b"one", operation=7), write(b"two", number=1, context={A: 1}, shown=[first])]

        def judged(*shown: Sibling) -> list[str]:
            return failed_checks(
                check_no_retry_in_replies(History(writes, [ReadEntry(KEY, 2, 20, 25, {}, list(shown))]))
            )

        assert judged(retry, sibling(A, 2, b"two")) == [Check.RESURRECTION]
        assert judged(retry) == judged(sibling(B, 1, b"other", operation=8), sibling(A, 2, b"two")) == []
        assert judged(retry, sibling(A, 2, b"two", time=200_000 << 16)) == []

    def test_a_retried_value_that_survives_a_chain_of_replacements_is_reported(self) -> None:
        first, second, third = sibling(A, 1, b"one", operation=7), sibling(A, 2, b"two"), sibling(A, 3, b"three")
        final = Record({A: 3, B: 1}, [third, Sibling(B, 1, 1, b"one", operation=7, ended=(7,))])
        last = write(b"three", number=2, acked={A: 3}, shown=[second])
        for shown, expected in ([first], [Check.RESURRECTION]), ([], []):
            writes = [write(b"two", number=1, acked={A: 2}, shown=shown), last]
            assert failed_checks(check_no_retry_in_final_record(writes, final)) == expected


class TestReplicasEqual:
    def test_equal_replicas_without_stray_copies_pass(self) -> None:
        assert check_replicas_equal(KEY, (1, 2), {1: b"x", 2: b"x", 3: None}) == []
        assert check_replicas_equal(KEY, (1, 2), {1: None, 2: None, 3: None}) == []

    def test_different_missing_or_stray_copies_are_reported(self) -> None:
        assert failed_checks(check_replicas_equal(KEY, (1, 2), {1: b"x", 2: b"y", 3: None})) == [Check.CONVERGENCE]
        assert failed_checks(check_replicas_equal(KEY, (1, 2), {1: b"x", 2: None, 3: None})) == [Check.CONVERGENCE]
        assert failed_checks(check_replicas_equal(KEY, (1, 2), {1: b"x", 2: b"x", 3: b"x"})) == [Check.CONVERGENCE]


class TestQuorumReads:
    def read(self, begin_us: int, clock: VersionVector, r: int = 2) -> ReadEntry:
        return ReadEntry(KEY, r, begin_us, begin_us + 5, clock, [])

    def judge(self, read: ReadEntry, w: int = 2, losses_us: list[int] | None = None) -> list[str]:
        history = History([write(b"one", number=1, acked={A: 1}, w=w)], [read], losses_us or [])
        return failed_checks(check_quorum_reads(history, observer_of(FIRST_RECORD), 3))

    def test_a_read_that_includes_the_write_passes(self) -> None:
        assert self.judge(self.read(20, {A: 1})) == []
        assert self.judge(self.read(20, {A: 3, B: 1})) == []

    def test_a_read_that_missed_the_write_is_reported(self) -> None:
        assert self.judge(self.read(20, {B: 1})) == [Check.STALE_READ]
        assert self.judge(self.read(20, {}, r=1), w=3) == [Check.STALE_READ]

    def test_a_read_may_miss_a_concurrent_write_or_one_whose_quorum_it_does_not_overlap(self) -> None:
        assert self.judge(self.read(12, {})) == [], "it began before the acknowledgement"
        assert self.judge(self.read(15, {})) == [], "or at the same moment"
        assert self.judge(self.read(20, {}, r=1)) == [], "R+W is not above N"
        assert self.judge(self.read(20, {}, r=2), w=1) == []

    def test_losses_that_the_guarantee_allows_pass(self) -> None:
        assert self.judge(self.read(30, {}), losses_us=[20]) == [], "the copy may be gone"
        assert self.judge(self.read(30, {}), losses_us=[12]) == [], "it was lost while the write was under way"
        assert self.judge(self.read(30, {}), losses_us=[32]) == [], "a loss during the read"
        assert self.judge(self.read(30, {}), losses_us=[3]) == [Check.STALE_READ], (
            "a loss before the write excuses nothing"
        )

    def test_a_wiped_disk_does_not_excuse_missing_a_write_that_a_majority_acknowledged(self) -> None:
        for w, expected in ((2, [Check.STALE_READ]), (1, [])):
            history = History(
                [write(b"one", number=1, acked={A: 1}, w=w)], [self.read(30, {}, r=3)], [20], wipes_us=[20]
            )
            assert failed_checks(check_quorum_reads(history, observer_of(FIRST_RECORD), 3)) == expected


class TestNotFound:
    def judge(self, write_replicas: int, r: int, clock: VersionVector | None = None, **losses: list[int]) -> list[str]:
        """Return the violations for a write acknowledged by `write_replicas` replicas, and a later read that is
        empty."""
        entry = write(b"one", number=1, acked={A: 1})
        entry.acks[0].write_replicas = write_replicas
        entry.strict = False
        history = History([entry], [ReadEntry(KEY, r, 30, 35, clock or {}, [], strict=False)], **losses)
        return failed_checks(check_not_found(history, observer_of(FIRST_RECORD).acked_dots, 3, 2))

    def test_an_empty_read_is_a_violation_only_if_its_quorum_must_overlap_the_write(self) -> None:
        assert self.judge(write_replicas=2, r=2) == self.judge(write_replicas=3, r=1) == [Check.NOT_FOUND]
        assert (
            self.judge(write_replicas=1, r=2)
            == self.judge(write_replicas=2, r=1)
            == self.judge(write_replicas=0, r=3)
            == []
        )
        assert self.judge(write_replicas=2, r=2, clock={A: 1}) == [], "it knew the value, and what has deleted it"

    def test_losses_that_the_guarantee_allows_pass(self) -> None:
        assert self.judge(write_replicas=2, r=2, losses_us=[20]) == []
        assert self.judge(write_replicas=2, r=2, losses_us=[20], wipes_us=[20]) == [Check.NOT_FOUND], (
            "the new disk is filled first"
        )
        assert self.judge(write_replicas=1, r=3, losses_us=[20], wipes_us=[20]) == []
        assert self.judge(write_replicas=2, r=2, losses_us=[3, 40]) == [Check.NOT_FOUND], "before and after"


class TestFailedNeverAppears:
    def test_a_failed_write_on_a_disk_is_reported(self) -> None:
        history = History([write(b"one")])
        assert failed_checks(check_failed_never_appears(history, observer_of(FIRST_RECORD), {})) == [Check.FAILED_WRITE]
        assert check_failed_never_appears(history, Observer(), {}) == []

    def test_unknown_and_acknowledged_writes_may_be_stored(self) -> None:
        for entry in (write(b"one", unknown=True), write(b"one", acked={A: 1}), write(b"one", attempts_open=1)):
            assert check_failed_never_appears(History([entry]), observer_of(FIRST_RECORD), {KEY: FIRST_RECORD}) == []

    def test_the_checker_reports_a_read_of_a_failed_write_or_another_keys_value(self) -> None:
        answer = ReadEntry(KEY, 2, 0, 1, {A: 1}, [sibling(A, 1, b"one")])
        assert failed_checks(check_failed_never_appears(History([write(b"one")], [answer]), Observer(), {})) == [
            Check.FAILED_WRITE
        ]
        assert failed_checks(check_failed_never_appears(History([], [answer]), Observer(), {})) == [Check.FAILED_WRITE]
        elsewhere = WriteEntry(0, KEY + b"2", b"one", attempts_unknown=1)
        assert failed_checks(check_failed_never_appears(History([elsewhere], [answer]), Observer(), {})) == [
            Check.FAILED_WRITE
        ]

    def test_a_failed_value_in_the_final_record_is_reported(self) -> None:
        assert failed_checks(check_failed_never_appears(History([write(b"one")]), Observer(), {KEY: FIRST_RECORD})) == [
            Check.FAILED_WRITE
        ]


class TestObserver:
    def test_a_dot_that_two_writes_share_is_reported(self) -> None:
        assert observer_of(FIRST_RECORD, SECOND_RECORD).violations == []
        reused = observer_of(FIRST_RECORD, record({A: 1}, sibling(A, 1, b"another")))
        assert failed_checks(reused.violations) == ["dot"]

    def test_a_record_that_breaks_its_invariants_is_reported(self) -> None:
        assert failed_checks(observer_of(record({}, sibling(A, 1, b"one"))).violations) == ["record"]

    def test_the_observer_finds_the_dots_of_a_write_by_its_value_or_its_operation_id(self) -> None:
        twice = record({A: 1, B: 2}, sibling(A, 1, b"one", operation=4), sibling(B, 2, b"one", operation=4))
        observer = observer_of(FIRST_RECORD, twice)
        assert observer.dots_of(write(b"one")) == [(A, 1)]
        observer = observer_of(twice)
        assert observer.dots_of(write(b"one", operation=4)) == [(A, 1), (B, 2)]
        assert observer.acked_dots(write(b"one", operation=4), {B: 2}) == [(B, 2)]

    def test_the_observer_takes_a_coordinators_view_from_its_own_disk(self) -> None:
        assert observer_of(FIRST_RECORD, SECOND_RECORD).seen_clock(KEY, (A, 2)) == {A: 1}
        assert observer_of(FIRST_RECORD, SECOND_RECORD, member=2).seen_clock(KEY, (A, 2)) == {}

    def test_the_observer_joins_the_clocks_of_all_acknowledgements(self) -> None:
        observer = observer_of(FIRST_RECORD, SECOND_RECORD)
        observer.acknowledged(write(b"two"), {A: 2})
        observer.acknowledged(write(b"one"), {A: 1})
        assert observer.acked_clocks() == {KEY: {A: 2}}


def test_the_stale_read_check_ignores_sloppy_writes_and_sloppy_reads() -> None:
    for strict_write, strict_read, expected in ((True, True, [Check.STALE_READ]), (False, True, []), (True, False, [])):
        history = History(
            writes=[write(b"one", acked={A: 1}, strict=strict_write)],
            reads=[ReadEntry(KEY, 2, 100, 110, {}, [], strict=strict_read)],
        )
        assert failed_checks(check_quorum_reads(history, observer_of(FIRST_RECORD), 3)) == expected


def three_replicas(key: bytes, region: str = "") -> tuple[int, ...]:
    return (1, 2, 3)


class Disks:
    """Four disks; 1, 2 and 3 are the replicas of the key."""

    def __init__(self, synced: bool) -> None:
        loop = VirtualLoop()
        self.disks = {number: Disk(loop, Streams(1).stream("disk", number)) for number in (1, 2, 3, 4)}
        self.copies = Copies(
            self.disks, read=three_replicas, all_replicas=three_replicas, staying=three_replicas, synced=synced
        )

    def store(self, member: int, found: Record) -> None:
        body = encode_record(found)
        self.disks[member].apply([(Space.DATA, KEY, pack(digest_of(KEY, body), 0, body))])

    def hint(self, member: int, home: int, found: Record | None) -> None:
        key = hint_key(home, KEY)
        value = None if found is None else pack_hint(key, Hint(0, 0, encode_record(found)))
        self.disks[member].apply([(Space.HINTS, key, value)])

    def may_lose(self, victim: int, *, wiped: bool = True, others_too: bool = False) -> bool:
        return self.copies.can_lose({KEY: {A: 1}}, victim, wiped, others_too)


def test_a_hint_counts_as_a_copy_unless_the_write_was_strict() -> None:
    lab = Disks(synced=False)
    lab.store(1, FIRST_RECORD)
    lab.hint(4, 2, FIRST_RECORD)
    lab.hint(4, 3, FIRST_RECORD)
    assert lab.copies.count(KEY, (A, 1), strict=False) == 2, "two hints on one node are one copy"
    assert lab.copies.count(KEY, (A, 1), strict=True) == 1
    assert lab.copies.hint_counts() == {4: 2}


def test_an_unsynced_write_is_not_a_durable_copy() -> None:
    lab = Disks(synced=True)
    lab.store(1, FIRST_RECORD)
    lab.hint(4, 2, FIRST_RECORD)
    assert lab.copies.count(KEY, (A, 1), strict=False) == 0
    lab.disks[4].mark_clean()
    assert lab.copies.count(KEY, (A, 1), strict=False) == 1


def test_a_hint_for_a_wiped_node_does_not_count_as_a_surviving_copy() -> None:
    lab = Disks(synced=False)
    lab.store(2, FIRST_RECORD)
    assert not lab.may_lose(2)
    lab.hint(4, 2, FIRST_RECORD)
    assert not lab.may_lose(2), "the hint is for the victim, and may be gone as soon as that has acknowledged it"
    assert lab.may_lose(4)
    lab.hint(4, 3, FIRST_RECORD)
    assert lab.may_lose(2)
    assert not lab.may_lose(2, others_too=True), "the hint is not synced"
    lab.disks[4].mark_clean()
    assert lab.may_lose(2, others_too=True)


def test_the_simulator_does_not_drop_an_unsynced_hint_that_is_the_only_copy() -> None:
    lab = Disks(synced=False)
    lab.hint(4, 2, FIRST_RECORD)
    assert not lab.may_lose(4, wiped=False)
    lab.disks[4].mark_clean()
    assert lab.may_lose(4, wiped=False)


def test_the_observer_sees_dots_in_hints_and_the_removal_of_hints() -> None:
    observer = Observer()
    removed: list[tuple[int, int, bytes, VersionVector]] = []
    observer.on_hint_removed = lambda *hint: removed.append(hint)
    observe = observer.of_member(4)
    key = hint_key(2, KEY)
    stored = pack_hint(key, Hint(0, 0, encode_record(FIRST_RECORD)))
    observe(Space.HINTS, key, None, stored)
    assert observer.dots_of(write(b"one")) == [(A, 1)]
    other = record({A: 1}, sibling(A, 1, b"another"))
    observe(Space.HINTS, key, stored, pack_hint(key, Hint(0, 0, encode_record(other))))
    assert failed_checks(observer.violations) == ["dot"]
    observe(Space.HINTS, key, stored, None)
    assert removed == [(4, 2, KEY, {A: 1})]


def test_a_damaged_record_does_not_count_as_a_durable_copy() -> None:
    lab = Disks(synced=False)
    for member in (1, 2):
        lab.store(member, FIRST_RECORD)
    assert lab.may_lose(1)
    lab.disks[2].flip_bit(KEY, 200)
    assert not lab.may_lose(1) and lab.may_lose(2)
    lab.hint(4, 3, FIRST_RECORD)
    assert lab.may_lose(1), "the hint is a copy"


def test_the_observer_sees_a_value_as_replaced_by_a_write_in_the_same_batch() -> None:
    """Another client's write, and one that overwrites it, reach the disk in one batch. Nothing is lost."""
    final = record({A: 1, B: 1}, sibling(A, 1, b"new"))
    observer = observer_of(final)
    assert observer.seen_clock(KEY, (A, 1)) == {A: 0, B: 1}
    beside = record({A: 1, B: 2}, sibling(A, 1, b"new"), sibling(B, 2, b"late"))
    assert observer_of(beside).seen_clock(KEY, (A, 1)) == {A: 0, B: 1}, "what stands beside it may be younger"
