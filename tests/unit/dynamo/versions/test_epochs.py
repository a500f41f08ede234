"""Epochs are reserved durably before they are issued, so no incarnation issues one twice."""

import pytest

from quorate.base.errors import Overloaded, StorageError
from quorate.base.ports import OpenReport
from quorate.dynamo.versions import epochs as epochs_module
from quorate.dynamo.versions.actor import epoch_of
from quorate.dynamo.versions.epochs import Epochs
from tests.support.clusters.small_cluster import DictEngine, Ports, World


class Store:
    def __init__(self) -> None:
        self.world = World()
        self.ports = Ports(self.world)
        self.engine = DictEngine(self.ports)
        self.failures: list[StorageError] = []

    def open(self, may_have_lost_writes: bool = False) -> Epochs:
        self.engine.report = OpenReport(fresh=False, clean=False, may_have_lost_writes=may_have_lost_writes)
        epochs = Epochs(member=1, engine=self.engine, clock=self.ports, rng=self.ports, on_failure=self.failures.append)
        epochs.start(lambda: None)
        return epochs


def test_no_epoch_is_issued_twice_over_any_number_of_restarts() -> None:
    store = Store()
    minted: list[int] = []
    for _ in range(5):
        epochs = store.open()
        store.world.run(1)
        minted += [epoch_of(epochs.mint()) for _ in range(10)]
    assert minted == sorted(set(minted))


def test_writes_that_need_a_new_epoch_get_a_clear_refusal_while_the_disk_is_slow(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(epochs_module, "EPOCHS_PER_BLOCK", 4)
    monkeypatch.setattr(epochs_module, "EPOCHS_MARGIN", 2)
    store = Store()
    epochs = store.open()
    with pytest.raises(Overloaded):
        epochs.mint()
    store.world.run(1)
    held = store.engine.held_syncs = []
    minted = [epochs.mint() for _ in range(4)]
    with pytest.raises(Overloaded):
        epochs.mint()
    assert len(held) == 1, "one reservation at a time"
    held.pop()(None)
    minted.append(epochs.mint())
    assert len(set(minted)) == 5


def test_the_epoch_floor_rises_only_after_a_stop_that_may_have_lost_writes() -> None:
    store = Store()
    first = store.open()
    store.world.run(1)
    minted = epoch_of(first.mint())
    assert store.open(may_have_lost_writes=False).floor <= minted
    store.world.run(1)
    raised = store.open(may_have_lost_writes=True).floor
    assert raised > minted
    store.world.run(1)
    assert store.open(may_have_lost_writes=False).floor == raised, "the floor is kept"


def test_a_failed_epoch_reservation_fences_the_node() -> None:
    store = Store()
    store.engine.failure = StorageError("No space left on device")
    store.open()
    assert store.failures


def test_epochs_of_another_cluster_are_skipped_without_blocking_writes() -> None:
    """Epochs are still issued from the old block until the reservation of the new block is durable."""
    store = Store()
    epochs = store.open()
    store.world.run(1)
    known = epoch_of(epochs.mint()) + 10**9
    held = store.engine.held_syncs = []
    done: list[bool] = []
    epochs.skip_epochs_past(known, lambda: done.append(True))
    assert epoch_of(epochs.mint()) < known and done == []
    held.pop()(None)
    first = epoch_of(epochs.mint())
    assert first > known and done == [True]
    epochs.skip_epochs_past(0, lambda: done.append(True))
    held.pop()(None)
    assert epoch_of(epochs.mint()) > first + epochs_module.EPOCHS_PER_BLOCK - 2, "never one that may have been used"
    store.engine.held_syncs = None
    again = store.open()
    store.world.run(1)
    assert epoch_of(again.mint()) > first
