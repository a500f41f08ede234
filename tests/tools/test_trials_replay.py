"""Replaying a trial's recorded writes recovers their dots, and finds violations of quorums, hints and stores."""

import time
from collections.abc import Callable
from pathlib import Path

import pytest

from quorate.adapters.storage.memory import MemoryEngine
from quorate.base.ports import Cancellable, Engine, Space
from quorate.dynamo.store.hint import Hint, hint_key, pack_hint
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.record import TOMBSTONE, Record, Sibling, encode_record
from quorate.storage.envelope import digest_of, pack
from quorate.values.versions.delete_causes import EXPIRED
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.history import Ack, WriteEntry
from quorate_testing.sim.checks.checkers import check_no_loss
from quorate_testing.trials.recording import RecordingEngine
from quorate_testing.trials.replay import Replay
from quorate_testing.trials.workload import now_us

KEY = b"\x00\x01\x05cartskey"
NAMES = {1: "n1", 2: "n2", 3: "n3"}
ACTOR = make_actor(1, 1)
DOT = (ACTOR, 1)
BODY = encode_record(Record({ACTOR: 1}, [Sibling(ACTOR, 1, 5 << 16, b"one", operation=9)]))


class NoScheduler:
    """A scheduler for engines that are never asked to sync."""

    def call_soon(self, callback: Callable[[], None]) -> None:
        raise AssertionError("nothing is synced here")

    def call_later(self, delay_ms: float, callback: Callable[[], None]) -> Cancellable:
        raise AssertionError("nothing is synced here")


class Disks:
    """Three recorded engines; n1 and n2 are the replicas of everything."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.engines: dict[int, Engine] = {number: MemoryEngine(NoScheduler()) for number in NAMES}
        self.recorded = {number: RecordingEngine(self.engines[number], folder, NAMES[number]) for number in NAMES}

    def store(self, number: int) -> None:
        self.recorded[number].write([(Space.DATA, KEY, pack(digest_of(KEY, BODY), 0, BODY))])

    def hint(self, number: int, home: int, keep: bool = True) -> None:
        key = hint_key(home, KEY)
        self.recorded[number].write([(Space.HINTS, key, pack_hint(key, Hint(0, 0, BODY)) if keep else None)])

    def restart(self, number: int) -> None:
        self.recorded[number] = RecordingEngine(self.engines[number], self.folder, NAMES[number])

    def replay(self, *writes: WriteEntry, hosts: dict[int, str] | None = None) -> Replay:
        replay = Replay(self.folder, NAMES, lambda key: (1, 2), hosts)
        replay.run(writes, self.engines)
        return replay


@pytest.fixture
def disks(tmp_path: Path) -> Disks:
    return Disks(tmp_path)


def acked(w: int, strict: bool = True) -> WriteEntry:
    """Return the write, as acknowledged just now."""
    ack = Ack(0, now_us() + 1, {ACTOR: 1})
    return WriteEntry(0, KEY, b"one", operation=9, w=w, strict=strict, acks=[ack])


def failed_checks(replay: Replay) -> list[str]:
    return [violation.check for violation in replay.violations]


def test_the_replay_recovers_the_dots_of_writes_and_the_contents_of_each_store(disks: Disks) -> None:
    disks.store(1)
    disks.store(2)
    replay = disks.replay(acked(2))
    assert list(replay.observer.dots[KEY]) == [DOT]
    assert replay.observer.dots_of(acked(2)) == [DOT]
    assert replay.contents[1] == replay.contents[2] != replay.contents[3]
    assert failed_checks(replay) == []


def test_the_replay_reports_a_write_that_was_acknowledged_with_fewer_than_w_copies(disks: Disks) -> None:
    disks.store(1)
    assert failed_checks(disks.replay(acked(1))) == []
    assert failed_checks(disks.replay(acked(2))) == [Check.WRITE_QUORUM]


def test_a_copy_stored_after_the_acknowledgement_does_not_count_towards_the_write_quorum(disks: Disks) -> None:
    disks.store(1)
    write = WriteEntry(0, KEY, b"one", operation=9, w=2, acks=[Ack(0, now_us(), {ACTOR: 1})])
    while now_us() <= write.acks[0].completed_us:
        pass
    disks.store(2)
    assert failed_checks(disks.replay(write)) == [Check.WRITE_QUORUM]


def test_a_hint_counts_as_a_copy_only_for_a_sloppy_write(disks: Disks) -> None:
    disks.store(1)
    disks.hint(3, home=2)
    assert failed_checks(disks.replay(acked(2, strict=False))) == []
    assert failed_checks(disks.replay(acked(2, strict=True))) == [Check.WRITE_QUORUM]


def test_copies_on_two_workers_of_one_host_count_once_towards_the_write_quorum(disks: Disks) -> None:
    disks.store(1)
    disks.hint(3, home=2)
    assert failed_checks(disks.replay(acked(2, strict=False), hosts={1: "a", 2: "b", 3: "a"})) == [Check.WRITE_QUORUM]


def test_a_record_on_a_non_replica_does_not_count_as_a_copy(disks: Disks) -> None:
    disks.store(1)
    disks.store(3)
    assert failed_checks(disks.replay(acked(2, strict=False))) == [Check.WRITE_QUORUM]


def test_a_hint_may_be_dropped_once_its_replica_has_the_write(disks: Disks) -> None:
    disks.hint(3, home=2)
    disks.store(2)
    disks.hint(3, home=2, keep=False)
    assert failed_checks(disks.replay()) == []


def test_a_hint_dropped_before_its_replica_has_the_write_is_a_violation(disks: Disks) -> None:
    disks.hint(3, home=2)
    disks.hint(3, home=2, keep=False)
    disks.store(2)
    assert failed_checks(disks.replay()) == ["hint"]


def test_the_replay_ignores_the_dots_of_a_batch_that_was_never_stored(
    disks: Disks, monkeypatch: pytest.MonkeyPatch
) -> None:
    def die(batch: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(disks.engines[1], "write", die)
    with pytest.raises(KeyboardInterrupt):
        disks.store(1)
    monkeypatch.undo()
    disks.restart(1)
    replay = disks.replay()
    assert replay.observer.dots == {}
    assert (replay.unfinished, replay.dropped, replay.violations) == (1, 1, [])


def test_a_finished_batch_that_is_missing_after_a_restart_is_reported_as_lost(disks: Disks) -> None:
    disks.store(1)
    disks.engines[1].write([(Space.DATA, KEY, None)])
    disks.restart(1)
    disks.store(1)
    replay = disks.replay()
    assert failed_checks(replay) == ["store"]
    assert repr(KEY) in replay.violations[0].message


@pytest.mark.parametrize(("left_s", "checks"), [(-60, []), (3_600, [Check.LOST_WRITE]), (None, [Check.LOST_WRITE])])
def test_a_value_that_a_node_deletes_as_expired_is_lost_unless_its_ttl_had_ended(disks, left_s, checks):
    expiry_ms = 0 if left_s is None else 1_000 * (int(time.time()) + left_s)
    value = Record({ACTOR: 1}, [Sibling(ACTOR, 1, 5 << 16, b"one", expiry_ms=expiry_ms, operation=9)])
    deleted = Record({ACTOR: 2}, [Sibling(ACTOR, 2, 5 << 16, b"", EXPIRED, TOMBSTONE)])
    for body in map(encode_record, (value, deleted)):
        disks.recorded[1].write([(Space.DATA, KEY, pack(digest_of(KEY, body), 0, body))])
    write = acked(1)
    replay = disks.replay(write)
    found = check_no_loss([write], replay.with_expired(KEY, deleted), replay.observer, False)
    assert [violation.check for violation in found] == checks
