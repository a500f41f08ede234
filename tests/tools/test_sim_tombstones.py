"""The simulator's rules for which tombstones may be collected, and the checks that use them, on small examples."""

from quorate.base.ports import Space
from quorate.dynamo.versions.record import TOMBSTONE, VALUE, Record, Sibling, VersionVector, encode_record
from quorate.storage.envelope import digest_of, pack
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Ack, History, ListEntry, ReadEntry, Violation, WriteEntry
from quorate_testing.sim.checks.checkers import check_listings, check_no_loss, check_quorum_reads, check_replies
from quorate_testing.sim.observers.observer import Observer
from quorate_testing.sim.observers.tombstones import CollectedTombstones, dead_since_ms

KEY = b"\x00\x01\x05cartsk"
A, B = 1 << 48 | 7, 2 << 48 | 9


def value(actor: int, counter: int, text: bytes, *, at_ms: int = 10, expiry_ms: int = 0) -> Sibling:
    return Sibling(actor, counter, at_ms << 16, text, "", VALUE, expiry_ms)


def tombstone(actor: int, counter: int, at_ms: int) -> Sibling:
    return Sibling(actor, counter, at_ms << 16, b"", "", TOMBSTONE, 0, 77)


DELETED_RECORD = Record({A: 2}, [tombstone(A, 2, 20)])


class ThreeReplicas:
    """Three replicas of one key, and the time before which tombstones may be collected."""

    def __init__(self, horizon_ms: int = 100) -> None:
        self.known: dict[int, VersionVector | None] = {1: {A: 2}, 2: {A: 2}, 3: {A: 2}}
        self.now_us = 1_000
        self.tombstones = CollectedTombstones(
            horizon_ms=lambda key: horizon_ms,
            now_us=lambda: self.now_us,
            replicas=lambda key: (1, 2, 3),
            known=lambda member, key: self.known[member],
        )

    def remove(self, member: int, record: Record = DELETED_RECORD, left: Record | None = None) -> list[str]:
        self.tombstones.check_shrunk_record(member, KEY, record, left)
        if left is None:
            self.known[member] = {}
        return [violation.check for violation in self.tombstones.violations]


def test_a_sibling_is_dead_from_the_time_of_its_delete_or_expiry() -> None:
    assert dead_since_ms(tombstone(A, 1, 20)) == 20
    assert dead_since_ms(value(A, 1, b"x", expiry_ms=30)) == 30
    assert dead_since_ms(value(A, 1, b"x")) == 0


def test_identical_replicas_may_remove_a_tombstone_one_after_the_other() -> None:
    world = ThreeReplicas()
    for member in (2, 1, 3, 2):
        assert world.remove(member) == []
    assert world.tombstones.collected == 4


def test_removing_a_tombstone_is_a_violation_if_a_replica_is_outdated() -> None:
    world = ThreeReplicas()
    world.known[3] = {A: 1}
    assert world.remove(1) == [Check.TOMBSTONES]


def test_removing_a_tombstone_is_a_violation_if_a_replica_never_had_it() -> None:
    world = ThreeReplicas()
    world.known[3] = {}
    assert world.remove(1) == [Check.TOMBSTONES]


def test_only_a_restored_replica_may_drop_a_tombstone_that_a_newcomer_lacks_and_only_if_it_was_replaced():
    for is_restored, newest, violations in [
        (True, {A: 3}, []),
        (True, {A: 2}, [Check.TOMBSTONES]),
        (False, {A: 3}, [Check.TOMBSTONES]),
    ]:
        world = ThreeReplicas()
        world.tombstones.set_back = lambda member, is_restored=is_restored: is_restored
        world.known |= {2: newest, 3: {}}
        assert world.remove(1) == violations


def test_removing_a_tombstone_is_allowed_if_the_replica_without_it_has_just_lost_its_disk() -> None:
    world = ThreeReplicas()
    world.known[3] = None
    assert world.remove(1) == []


def test_removing_a_live_or_recently_deleted_value_is_a_violation() -> None:
    assert ThreeReplicas(horizon_ms=19).remove(1) == [Check.TOMBSTONES]
    assert ThreeReplicas().remove(1, Record({A: 2}, [value(A, 2, b"x")])) == [Check.TOMBSTONES]
    assert ThreeReplicas().remove(1, Record({A: 2}, [value(A, 2, b"x", expiry_ms=101)])) == [Check.TOMBSTONES]
    assert ThreeReplicas().remove(1, Record({A: 2}, [value(A, 2, b"x", expiry_ms=99)])) == []


def test_the_checker_allows_dropping_a_dead_sibling_even_if_a_replica_is_outdated() -> None:
    world = ThreeReplicas()
    world.known[2] = {}
    both = Record({A: 2, B: 1}, [tombstone(A, 2, 20), value(B, 1, b"y")])
    assert world.remove(1, both, Record(both.clock, both.siblings[1:])) == []
    assert world.tombstones.clocks == {}, "the clock is still there to tell"
    assert world.remove(1, both, Record(both.clock, both.siblings[:1])) == [Check.TOMBSTONES], "that one lives"


def test_storing_a_deleted_value_after_its_tombstone_was_collected_is_a_violation() -> None:
    world = ThreeReplicas()
    world.remove(1)
    world.tombstones.stored(1, KEY, DELETED_RECORD)
    world.tombstones.stored(1, KEY, Record({B: 1}, [value(B, 1, b"new")]))
    assert world.tombstones.violations == [], "the tombstone itself, and new values, may be stored"
    world.tombstones.stored(3, KEY, Record({A: 1}, [value(A, 1, b"old")]))
    assert [violation.check for violation in world.tombstones.violations] == [Check.RESURRECTION]


def observe_records(*records: Record | None, tombstones: CollectedTombstones | None = None) -> Observer:
    observer = Observer()
    observer.tombstones = tombstones
    observe = observer.of_member(1)
    old: bytes | None = None
    for record in records:
        new = None
        if record is not None:
            new = pack(digest_of(KEY, encode_record(record)), 0, encode_record(record))
        observe(Space.DATA, KEY, old, new)
        old = new
    return observer


def test_the_observer_distinguishes_a_tombstone_collection_from_a_write() -> None:
    world = ThreeReplicas()
    both = Record({A: 2, B: 1}, [tombstone(A, 2, 20), value(B, 1, b"yes, and much longer than what follows")])
    replaced = Record({A: 2, B: 2}, [value(B, 2, b"z")])
    observe_records(both, replaced, tombstones=world.tombstones)
    assert world.tombstones.collected == 0, "the clock has grown: a write replaced them"
    observe_records(both, Record(both.clock, both.siblings[1:]), DELETED_RECORD, None, tombstones=world.tombstones)
    assert world.tombstones.collected == 2


def test_the_observer_treats_a_damaged_record_as_missing() -> None:
    world = ThreeReplicas()
    observer = Observer()
    observer.tombstones = world.tombstones
    observe = observer.of_member(1)
    stored = pack(digest_of(KEY, encode_record(DELETED_RECORD)), 0, encode_record(DELETED_RECORD))
    observe(Space.DATA, KEY, None, stored)
    damaged = stored[:-1] + bytes([stored[-1] ^ 1])
    observe(Space.DATA, KEY, damaged, None)
    observe(Space.DATA, KEY, damaged, stored)
    assert world.tombstones.collected == 0 and observer.violations == []


def delete(*, context: VersionVector | None, acked: VersionVector, number: int = 1) -> WriteEntry:
    acks = [Ack(10 * number, 10 * number + 5, acked)]
    return WriteEntry(number, KEY, b"", delete=True, operation=77, context=context, acks=acks, invoked_us=10 * number)


def put(text: bytes, acked: VersionVector) -> WriteEntry:
    return WriteEntry(0, KEY, text, context={}, acks=[Ack(0, 5, acked)])


FIRST_RECORD = Record({A: 1}, [value(A, 1, b"one")])
EMPTY_RECORD = Record({}, [])


def failed_checks(violations: list[Violation]) -> list[str]:
    return [violation.check for violation in violations]


def test_a_collected_value_does_not_count_as_lost() -> None:
    world = ThreeReplicas()
    observer = observe_records(FIRST_RECORD, DELETED_RECORD, None, tombstones=world.tombstones)
    writes = [put(b"one", {A: 1}), delete(context={A: 1}, acked={A: 2})]
    assert failed_checks(check_no_loss(writes, EMPTY_RECORD, observer, False)) == [Check.LOST_WRITE, Check.LOST_WRITE]
    assert check_no_loss(writes, world.tombstones.with_collected(KEY, EMPTY_RECORD), observer, False) == []
    other = [put(b"one", {A: 1})]
    whole = world.tombstones.with_collected(KEY, EMPTY_RECORD)
    assert failed_checks(check_no_loss(other, whole, observer, False)) == [Check.LOST_WRITE], "nobody replaced it"


def test_a_read_need_not_include_values_collected_before_it_ended() -> None:
    world = ThreeReplicas()
    observer = observe_records(FIRST_RECORD, DELETED_RECORD, None, tombstones=world.tombstones)
    for ended_us, expected in ((1_500, []), (900, [Check.STALE_READ])):
        history = History([delete(context={A: 1}, acked={A: 2})], [ReadEntry(KEY, 2, 100, ended_us, {}, [])])
        assert failed_checks(check_quorum_reads(history, observer, 3, world.tombstones)) == expected


def test_a_damaged_record_excuses_stale_reads_of_only_its_own_key() -> None:
    observer = observe_records(FIRST_RECORD)
    for lost, expected in ((KEY, []), (KEY + b"2", [Check.STALE_READ])):
        history = History([put(b"one", {A: 1})], [ReadEntry(KEY, 2, 100, 110, {}, [])], key_losses_us={lost: [50]})
        assert failed_checks(check_quorum_reads(history, observer, 3)) == expected


class TestAnswers:
    def judge(self, read: ReadEntry, *writes: WriteEntry) -> list[str]:
        observer = observe_records(FIRST_RECORD, DELETED_RECORD)
        return failed_checks(check_replies(History(list(writes), [read]), {KEY: writes}, observer))

    def test_returning_an_expired_value_is_reported(self) -> None:
        expiring = [value(A, 1, b"one", expiry_ms=50)]
        assert self.judge(ReadEntry(KEY, 2, 0, 1, {A: 1}, expiring, wall_ms=49)) == []
        assert self.judge(ReadEntry(KEY, 2, 0, 1, {A: 1}, expiring, wall_ms=0)) == [], "some clock jumped meanwhile"
        assert self.judge(ReadEntry(KEY, 2, 0, 1, {A: 1}, expiring, wall_ms=50)) == [Check.RESURRECTION]

    def test_returning_a_value_beside_the_delete_that_removed_it_is_reported(self) -> None:
        gone = delete(context={A: 1}, acked={A: 2})
        assert self.judge(ReadEntry(KEY, 2, 0, 1, {A: 1}, FIRST_RECORD.siblings), gone) == [], (
            "it does not know the delete"
        )
        assert self.judge(ReadEntry(KEY, 2, 0, 1, {A: 2}, FIRST_RECORD.siblings), gone) == [Check.RESURRECTION]
        blind = delete(context={}, acked={A: 2})
        assert self.judge(ReadEntry(KEY, 2, 0, 1, {A: 2}, FIRST_RECORD.siblings), blind) == [], "concurrent: both stay"


class TestListings:
    def judge(self, keys: list[bytes], *writes: WriteEntry, begun_us: int = 100, wall_ms: int = 1) -> list[str]:
        history = History(list(writes), listings=[ListEntry(b"carts", begun_us, begun_us + 10, keys, wall_ms)])
        grouped = {KEY: writes} if writes else {}
        return failed_checks(check_listings(history, grouped, observe_records(FIRST_RECORD, DELETED_RECORD), 3))

    def test_an_existing_key_must_be_listed(self) -> None:
        assert self.judge([b"k"], put(b"one", {A: 1})) == []
        assert self.judge([], put(b"one", {A: 1})) == [Check.LISTING]
        assert self.judge([], put(b"one", {A: 1}), begun_us=3) == [], "it was not acknowledged yet"

    def test_a_deleted_key_must_not_be_listed(self) -> None:
        writes = (put(b"one", {A: 1}), delete(context={A: 1}, acked={A: 2}))
        assert self.judge([], *writes) == []
        assert self.judge([b"k"], *writes) == [Check.LISTING]
        assert self.judge([b"k"], *writes, begun_us=12) == [], "it was being deleted"
        assert self.judge([b"k"], writes[0], delete(context={}, acked={A: 2})) == [], "concurrent: the value stays"

    def test_a_key_that_was_never_written_must_not_be_listed(self) -> None:
        assert self.judge([b"other"], put(b"one", {A: 1})) == [Check.LISTING, Check.LISTING]


def test_a_tombstone_beside_a_later_value_counts_as_collected_unless_a_second_round_has_replaced_it():
    both = Record({A: 2, B: 1}, [tombstone(A, 2, 20), value(B, 1, b"new", at_ms=30)])
    for replaced, buckets in ({A: 2}, []), ({A: 1}, [b"carts"]):
        tombstones = ThreeReplicas().tombstones
        tombstones.check_shrunk_record(1, KEY, both, Record(both.clock, both.siblings[1:]), replaced)
        assert (list(tombstones.youngest_collected_ms()), tombstones.violations) == (buckets, [])


def test_a_clock_that_is_set_back_changes_the_age_of_no_collected_tombstone():
    replicas = ThreeReplicas()
    tombstones = replicas.tombstones
    tombstones.wall_ms = lambda: 3_600_020
    replicas.remove(1, Record({A: 2}, [tombstone(A, 2, 20)]))
    tombstones.wall_ms = lambda: 150
    replicas.now_us += 5_000
    assert tombstones.youngest_collected_ms() == {b"carts": 3_600_005}
    replicas.remove(2, Record({A: 2}, [tombstone(A, 2, 20)]))
    assert tombstones.youngest_collected_ms() == {b"carts": 130}
