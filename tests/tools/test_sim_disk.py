"""The simulated disk: what survives a killed process, a lost machine and a wipe."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.base.ports import OpenReport, Space, Witness
from quorate_testing.sim.machine.disk import Disk
from tests.conformance.simulated_engines import SimulatedEngines

END_KEY = b"\xff" * 8


def contents(disk: Disk) -> dict[bytes, bytes]:
    return dict(disk.values[Space.DATA])


def test_disk_syncs_complete_later_on_the_loop() -> None:
    lab = SimulatedEngines()
    engine = lab.open()
    engine.write([(Space.DATA, b"k", b"v")])
    assert lab.disk.unsynced_batches() == 1
    assert lab.sync(engine) is None
    assert lab.disk.unsynced_batches() == 0


@given(st.lists(st.tuples(st.sampled_from([b"a", b"b", b"c"]), st.sampled_from([b"1", b"2", None]))), st.data())
@pytest.mark.extended
def test_power_loss_keeps_what_was_synced_and_a_prefix_of_the_rest(
    batches: list[tuple[bytes, bytes | None]], data: st.DataObject
) -> None:
    lab = SimulatedEngines(data.draw(st.integers(0, 1_000)))
    engine = lab.open()
    synced = data.draw(st.integers(0, len(batches)))
    twin: dict[bytes, bytes] = {}
    states = [dict(twin)]
    for number, (key, value) in enumerate(batches):
        if number == synced:
            lab.sync(engine)
        engine.write([(Space.DATA, key, value), (Space.DATA, b"last", b"%d" % number)])
        if value is None:
            twin.pop(key, None)
        else:
            twin[key] = value
        twin[b"last"] = b"%d" % number
        states.append(dict(twin))
    if synced == len(batches):
        lab.sync(engine)
    worst = {key: lab.disk.synced_value(key) for key in (b"a", b"b", b"c", b"last")}
    assert {key: value for key, value in worst.items() if value is not None} == states[synced]
    assert {**contents(lab.disk), **lab.disk.without_unsynced()}.items() >= states[synced].items()
    lab.die()
    lost = lab.disk.lose_power()
    assert contents(lab.disk) == states[len(batches) - lost]
    assert 0 <= lost <= len(batches) - synced
    assert sorted(contents(lab.disk)) == lab.disk.keys[Space.DATA]


def test_a_power_loss_can_drop_any_number_of_unsynced_writes() -> None:
    lengths = set()
    for seed in range(40):
        lab = SimulatedEngines(seed)
        engine = lab.open()
        for number in range(3):
            engine.write([(Space.DATA, b"k%d" % number, b"v")])
        lab.die()
        lengths.add(lab.disk.lose_power())
    assert lengths == {0, 1, 2, 3}


def test_opening_the_disk_reports_how_its_last_process_ended_and_whether_writes_may_be_lost() -> None:
    lab = SimulatedEngines()
    engine = lab.open()
    assert engine.report == OpenReport(fresh=True, clean=True, may_have_lost_writes=False)
    engine.write([(Space.DATA, b"k", b"v")])
    lab.die()
    assert lab.open().report == OpenReport(fresh=False, clean=False, may_have_lost_writes=False)
    assert contents(lab.disk) == {b"k": b"v"}, "a killed process loses nothing"
    lab.die()
    lab.disk.lose_power()
    engine = lab.open()
    assert engine.report == OpenReport(False, False, may_have_lost_writes=True, witness=Witness.SILENT)
    engine.close()
    lab.die()
    engine = lab.open()
    unsettled = OpenReport(False, True, may_have_lost_writes=True, witness=Witness.SILENT)
    assert engine.report == unsettled, "nobody has acted on it yet"
    assert lab.sync(engine) is None
    engine.close()
    lab.die()
    assert lab.open().report == OpenReport(fresh=False, clean=True, may_have_lost_writes=False)
    lab.die()
    lab.disk.wipe()
    assert lab.open().report == OpenReport(fresh=True, clean=True, may_have_lost_writes=False)
    assert contents(lab.disk) == {}


def test_a_sync_covers_what_was_written_before_it_and_nothing_later() -> None:
    lab = SimulatedEngines()
    engine = lab.open()
    engine.write([(Space.DATA, b"a", b"1")])
    done: list[object] = []
    engine.sync(done.append)
    engine.write([(Space.DATA, b"b", b"2")])
    lab.world.run_until(1_000_000)
    assert done == [None]
    assert (lab.disk.synced_value(b"a"), lab.disk.synced_value(b"b")) == (b"1", None)


def test_a_sync_never_completes_if_its_process_dies_first() -> None:
    lab = SimulatedEngines()
    engine = lab.open()
    engine.write([(Space.DATA, b"a", b"1")])
    done: list[object] = []
    engine.sync(done.append)
    lab.die()
    lab.world.run_until(1_000_000)
    assert done == []
    assert lab.disk.unsynced_batches() == 1


def test_a_dead_process_cannot_access_the_disk() -> None:
    lab = SimulatedEngines()
    engine = lab.open()
    lab.die()
    with pytest.raises(AssertionError, match="dead process"):
        engine.get(Space.DATA, b"k")


def test_a_bit_flip_changes_one_bit_and_is_erased_by_the_next_write() -> None:
    lab = SimulatedEngines()
    engine = lab.open()
    engine.write([(Space.DATA, b"k", b"\x00\x00\x00"), (Space.DATA, b"other", b"\x00")])
    for bit in (0, 9, 1_000_003):
        lab.disk.flip_bit(b"k", bit)
    assert sum(byte.bit_count() for byte in lab.disk.values[Space.DATA][b"k"]) == 3
    assert lab.disk.values[Space.DATA][b"other"] == b"\x00"
    engine.write([(Space.DATA, b"k", b"new")])
    assert contents(lab.disk)[b"k"] == b"new"


def test_data_that_was_written_back_survives_a_power_loss() -> None:
    lab = SimulatedEngines()
    lab.open().write([(Space.DATA, b"k", b"v")])
    lab.disk.write_back()
    lab.die()
    assert lab.disk.lose_power() == 0
    assert contents(lab.disk) == {b"k": b"v"}
