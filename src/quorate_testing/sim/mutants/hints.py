"""Planted bugs in hinted handoff: the writes that wait for an unreachable replica."""

from typing import Any

from quorate.dynamo.handoff import Handoff
from quorate.dynamo.quorum.put_operation import PutOperation
from quorate.dynamo.store.hints import HintStore
from quorate.node.upkeep.repair.handoff import NodeHandoff
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import DAYS, ONE_DOWN
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant


@mutant("A hint is deleted when it is sent, before the replica has it.", ("hint", Check.LOST_WRITE))
def a_hint_is_dropped_as_soon_as_it_is_sent(patches: Patches) -> None:
    def hand_over(self: Any, delivery: Any, stored_key: bytes, stored: bytes) -> None:
        self._storage.hints.remove_if_unchanged(stored_key, stored)
        genuine(self, delivery, stored_key, stored)

    genuine = patches.replace(Handoff, "_send_hint", hand_over)


@mutant("A hint that was refused or not answered counts as delivered.", ("hint", Check.LOST_WRITE))
def a_failed_delivery_counts_as_success(patches: Patches) -> None:
    def settled(
        self: Any, delivery: Any, stored_key: bytes, stored: bytes, *, gone: bool, is_stale: bool = False
    ) -> None:
        genuine(self, delivery, stored_key, stored, gone=True)

    genuine = patches.replace(Handoff, "_on_outcome", settled)


@mutant(
    "A hint that has changed during its delivery is deleted when the older version has arrived.",
    ("hint", Check.LOST_WRITE),
    SimOptions(seconds=20, clients=12, keys=3, cold_keys=0, faults=("isolate", "kill", "partition", ONE_DOWN)),
    "the key must be written again during the delivery",
    unseen_because="new writes rarely go to a fallback once the replica is back; a scenario covers it",
)
def a_hint_is_removed_although_it_has_changed(patches: Patches) -> None:
    def remove(self: Any, stored_key: bytes, stored: bytes) -> bool:
        present = self._commits.get_hint(stored_key)
        return present is not None and genuine(self, stored_key, present)

    genuine = patches.replace(HintStore, "remove_if_unchanged", remove)


@mutant("A restarted node ignores its hints.", ("hint",))
def hints_are_forgotten_at_a_restart(patches: Patches) -> None:
    def init(self: Any, *parts: Any) -> None:
        genuine(self, *parts)
        self.backlog_by_replica = {}

    genuine = patches.replace(HintStore, "__init__", init)


@mutant("Hints are delivered only when a replica connects.", ("hint",))
def hints_wait_for_a_connection(patches: Patches) -> None:
    patches.replace(Handoff, "_wake_all", lambda self: None)


@mutant("A fallback counts towards w, but is sent nothing.", (Check.WRITE_QUORUM,))
def a_put_keeps_no_hint_for_whom_it_misses(patches: Patches) -> None:
    patches.replace(PutOperation, "_send_hinted", lambda self, member, home: self.tally.on_acknowledged(member))


@mutant("A second write for the same hint is lost.", (Check.WRITE_QUORUM, "hint", Check.LOST_WRITE))
def a_second_write_for_a_home_is_not_merged_into_its_hint(patches: Patches) -> None:
    patches.replace(HintStore, "_merge_hints", lambda self, key, old, new: old)


@mutant(
    "Hints expire if their replica stays away.",
    ("hint", Check.LOST_WRITE),
    SimOptions(seconds=30, faults=(DAYS, "isolate", "kill")),
    "a replica must be away for hours",
)
def hints_expire(patches: Patches) -> None:
    def hand_over(self: Any, delivery: Any, stored_key: bytes, stored: bytes) -> None:
        if delivery.redirected:
            self._on_outcome(delivery, stored_key, stored, gone=True)
        else:
            genuine(self, delivery, stored_key, stored)

    genuine = patches.replace(Handoff, "_send_hint", hand_over)


@mutant(
    "A hint waits for a node that has left or is no longer a replica.",
    ("hint", "plan"),
    SimOptions(seconds=20, faults=("membership", "kill", "power", "wipe", "partition", "isolate", "pause", "restart")),
    "replicas leave only when members change",
)
def hints_wait_for_homes_that_are_gone(patches: Patches) -> None:
    patches.replace(NodeHandoff, "_targets", lambda self, delivery, key: [delivery.replica])
