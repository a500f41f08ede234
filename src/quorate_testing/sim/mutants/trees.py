"""Planted bugs in anti-entropy: hash trees and exchanges."""

from typing import Any

from quorate.dynamo.repair.anti_entropy import AntiEntropy
from quorate.dynamo.repair.blocks import BlockMerge
from quorate.dynamo.repair.exchange import Exchange
from quorate.dynamo.store.journal import Journal
from quorate.dynamo.store.records import RecordStore
from quorate.dynamo.store.trees import Trees
from quorate.replica.saved_trees import SavedTrees
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import BIT_FLIP, DAYS, MEMBERSHIP, SET_BACK
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

_WITH_BIT_FLIPS = SimOptions(nodes=3, seconds=8, faults=(BIT_FLIP,))
_WHY_BIT_FLIPS = "after most other faults, hints make the replicas equal"


def disable_anti_entropy(patches: Patches) -> None:
    """Disable anti-entropy on all nodes."""
    patches.replace(AntiEntropy, "_exchange_if_due", lambda self: None)
    patches.replace(AntiEntropy, "wake", lambda self, peer: None)


@mutant("Replicas are never compared in the background.", (Check.CONVERGENCE,), _WITH_BIT_FLIPS, _WHY_BIT_FLIPS)
def replicas_never_compare(patches: Patches) -> None:
    disable_anti_entropy(patches)


@mutant(
    "An exchange finds differences, but transfers nothing.",
    (Check.CONVERGENCE, Check.HANDOVER, Check.STALE_READ, Check.LOST_WRITE),
    SimOptions(seconds=20, faults=(MEMBERSHIP,)),
    "only a new member shows it quickly; hints make other replicas equal",
)
def an_exchange_moves_nothing(patches: Patches) -> None:
    async def move(self: Any, *what: Any) -> None:
        pass

    patches.replace(Exchange, "_merge_peer_records", move)
    patches.replace(Exchange, "_send_wanted_records", move)


@mutant(
    "A block of records is stored as if none of its keys existed.",
    (Check.HASH_TREES, Check.LOST_WRITE, Check.STALE_READ),
    SimOptions(nodes=3, seconds=8, clients=8, faults=(SET_BACK,)),
    "a restored disk is filled again, and already has most keys",
)
def a_block_overwrites_what_is_there(patches: Patches) -> None:
    patches.replace(BlockMerge, "_existing_keys", lambda self, keys: set())
    patches.replace(BlockMerge, "_few_keys_between", lambda self, *bounds: set())


@mutant(
    "Exchanges transfer records in one direction only.",
    (Check.CONVERGENCE, Check.TOMBSTONES),
    _WITH_BIT_FLIPS,
    _WHY_BIT_FLIPS,
)
def exchanges_go_one_way(patches: Patches) -> None:
    async def give(self: Any, *rest: Any) -> None:
        pass

    async def run(self: Any) -> Any:
        return await genuine(self) if self._ports.number > self.peer else self.figures

    patches.replace(Exchange, "_send_wanted_records", give)
    genuine = patches.replace(Exchange, "run", run)


@mutant(
    "Hash trees ignore deleted records.",
    (Check.HASH_TREES, Check.CONVERGENCE),
    SimOptions(seconds=30, faults=(DAYS, MEMBERSHIP)),
    "records are deleted only after `grace`, or when a node is no longer a replica",
)
def trees_do_not_hear_of_removals(patches: Patches) -> None:
    def remove_read(self: Any, key: bytes, stored: Any, callback: Any, argument: Any) -> None:
        self._cache.forget(key)
        self._commits.put(key, None, False, callback, argument)

    patches.replace(RecordStore, "remove_read", remove_read)


@mutant(
    "While a hash tree is rebuilt, some writes are counted twice.",
    (Check.HASH_TREES,),
    SimOptions(seconds=20, faults=("kill", "power")),
    "the hunt rebuilds the trees at each start",
)
def the_walk_counts_again_what_writes_have_counted(patches: Patches) -> None:
    def update(self: Any, key: bytes, delta: int) -> None:
        self.forests[self.scheme_of(key)].update(key, delta)

    patches.replace(Trees, "_update_during_walk", update)
    patches.replace(SavedTrees, "_load", lambda self, head: self._start_journal())


@mutant(
    "A start loads the checkpoints of the hash trees, but ignores the journal.",
    (Check.HASH_TREES,),
    SimOptions(seconds=20, faults=("kill", "power")),
    "only a crash leaves rows in the journal",
)
def the_journal_is_not_replayed(patches: Patches) -> None:
    patches.replace(SavedTrees, "_replay", lambda self, first_row, next_rows: list(self._journal.replay(first_row)))


@mutant(
    "A row of the journal is written one batch after its records.",
    (Check.HASH_TREES,),
    SimOptions(seconds=20, faults=("kill", "power")),
    "a crash must come between the two batches",
)
def the_journal_lags_behind_the_records(patches: Patches) -> None:
    late_rows: dict[Journal, Any] = {}

    def take_row(self: Any) -> Any:
        row, late_rows[self] = late_rows.get(self), genuine(self)
        return row

    genuine = patches.replace(Journal, "take_row", take_row)
