"""Planted bugs in the removal of tombstones and expired values, and in stores that were set back to a snapshot."""

from typing import Any

from quorate.base.limits import COLLECT_ENTRIES_MAX
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.versions.record import TOMBSTONE, Record, decode_record, encode_record
from quorate.metadata.grace import GracePeriods
from quorate.node.upkeep.tombstones import collector, sweep
from quorate.node.upkeep.tombstones.collector import TombstoneCollector
from quorate.node.upkeep.tombstones.missed_collections import MissedCollections
from quorate.replica import values
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import DAYS, PROPERTIES, SET_BACK
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.mutants.trees import disable_anti_entropy

_WITH_SKIPPED_DAYS = SimOptions(seconds=30, faults=(DAYS,))
_WHY_THESE_OPTIONS = "tombstones are removed only after days"


@mutant(
    "Merges drop tombstones.",
    (Check.LOST_WRITE,),
    SimOptions(seconds=5, clients=10, faults=("partition",)),
    "replicas must merge a delete that no later write replaces",
)
def sync_forgets_tombstones(patches: Patches) -> None:
    def sync(left: Record, right: Record) -> Record:
        return _without_tombstones(genuine(left, right))

    genuine = patches.replace(values, "sync", sync)


@mutant(
    "Read repair sends values, but no tombstones.",
    (Check.LOST_WRITE, Check.RESURRECTION, Check.CONVERGENCE),
    SimOptions(
        seconds=20,
        clients=10,
        keys=2,
        cold_keys=5,
        faults=("partition", "one way", "bridge", "ring", "isolate", "loss"),
    ),
    "a read must find a replica without the delete before hints or exchanges do",
    unseen_because="a hint or an exchange nearly always delivers the delete first; a scenario covers it",
)
def read_repair_drops_tombstones(patches: Patches) -> None:
    def repair(self: Any, behind: Any) -> None:
        self.merged = encode_record(_without_tombstones(decode_record(self.merged)))
        genuine(self, behind)

    genuine = patches.replace(GetOperation, "_repair", repair)


@mutant(
    "Tombstones are removed without asking the other replicas, which are not compared either.",
    (Check.TOMBSTONES, Check.RESURRECTION),
    _WITH_SKIPPED_DAYS,
    _WHY_THESE_OPTIONS,
)
def collection_without_proof(patches: Patches) -> None:
    patches.replace(collector, "_confirmed", lambda answers, member: frozenset(range(COLLECT_ENTRIES_MAX)))
    disable_anti_entropy(patches)  # Otherwise, repair would make the replicas equal first, and hide the bug.


@mutant("Tombstones are removed after half of `grace`.", (Check.TOMBSTONES,), _WITH_SKIPPED_DAYS, _WHY_THESE_OPTIONS)
def collection_before_grace_is_over(patches: Patches) -> None:
    def horizon_ms(self: Any, bucket: Any = None) -> int:
        return int(self._ports.clock.wall_ms() + genuine(self, bucket)) // 2

    genuine = patches.replace(TombstoneCollector, "horizon_ms", horizon_ms)


@mutant(
    "A raised `grace` is trusted immediately, although older tombstones are gone.",
    (Check.TOMBSTONES,),
    SimOptions(seconds=90, faults=(DAYS, PROPERTIES)),
    "tombstones must be removed under a short `grace`, which then rises",
    unseen_because="few seeds remove a recent tombstone just before `grace` rises; a scenario covers it",
)
def a_raised_grace_is_trusted_at_once(patches: Patches) -> None:
    patches.replace(GracePeriods, "with_low_water_marks", lambda self, before, after: after)


@mutant(
    "A key is removed with its old tombstone, even if it was written again.",
    (Check.TOMBSTONES, Check.LOST_WRITE),
    _WITH_SKIPPED_DAYS,
    _WHY_THESE_OPTIONS,
)
def a_record_written_since_the_proof_is_removed_too(patches: Patches) -> None:
    def unchanged(self: Any, entries: Any, places: range, bucket: Any) -> list[tuple[int, Any]]:
        read = self._storage.records.read_many([entries[place][0] for place in places])
        return [(place, stored) for place, stored in zip(places, read, strict=True) if stored is not None]

    patches.replace(TombstoneCollector, "_unchanged_records", unchanged)
    patches.replace(collector, "after_collection", lambda record, horizon_ms: None)


@mutant(
    "A record with one dead sibling is removed as a whole.",
    (Check.TOMBSTONES, Check.LOST_WRITE),
    _WITH_SKIPPED_DAYS,
    _WHY_THESE_OPTIONS,
)
def every_batch_counts_as_dead_as_a_whole(patches: Patches) -> None:
    patches.replace(sweep, "after_collection", lambda record, horizon_ms: None)


@mutant(
    "A batch that is dead as a whole is confirmed without a look at the store.",
    (Check.TOMBSTONES, Check.RESURRECTION),
    _WITH_SKIPPED_DAYS,
    _WHY_THESE_OPTIONS,
)
def a_whole_batch_is_confirmed_unread(patches: Patches) -> None:
    def confirmable(self: Any, entries: Any, horizon_ms: int, whole: bool = False) -> Any:
        return list(range(len(entries))) if whole else genuine(self, entries, horizon_ms)

    genuine = patches.replace(TombstoneCollector, "_confirmable", confirmable)
    disable_anti_entropy(patches)


@mutant(
    "Tombstones are removed without asking unreachable members.",
    (Check.TOMBSTONES, Check.RESURRECTION),
    _WITH_SKIPPED_DAYS,
    _WHY_THESE_OPTIONS,
)
def members_out_of_reach_are_not_asked(patches: Patches) -> None:
    def others(self: Any) -> list[int]:
        return [member for member in genuine(self) if self._peers.usable(member)]

    genuine = patches.replace(TombstoneCollector, "_other_members", others)


@mutant(
    "A store that was restored from a snapshot keeps keys that were deleted since.",
    (Check.TOMBSTONES, Check.RESURRECTION),
    SimOptions(seconds=90, faults=(DAYS, SET_BACK)),
    "the others must remove tombstones between the snapshot and its restoration",
    unseen_because="few seeds remove tombstones between the snapshot and its restoration; a scenario covers it",
)
def a_store_that_was_set_back_keeps_all(patches: Patches) -> None:
    patches.replace(MissedCollections, "merge_stamps", lambda self, stamps: None)


def _without_tombstones(record: Record) -> Record:
    return Record(record.clock, [sibling for sibling in record.siblings if sibling.kind != TOMBSTONE])
