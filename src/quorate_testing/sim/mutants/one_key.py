"""Planted bugs in MULTIs, scripts and conditions on one always-writable key."""

from typing import Final

from quorate.api.resp import exec_plans
from quorate.base.steps import Divided
from quorate.data.transactions import one_key
from quorate.dynamo.quorum.routing import Routing
from quorate.dynamo.versions.record_types import EMPTY_CONTEXT
from quorate.node.available.merging import key_transactions
from quorate.node.available.merging.pending_write import PendingWrite
from quorate.node.common.writes.key_queues import WaitingChanges
from quorate.values.crdt import conditions, removals
from quorate.values.elements.changes import CLEAR, REMOVE
from quorate.values.key_transactions import KeyState
from quorate.values.leased_writes import may_read_and_reset
from quorate.values.request_parts import changes_of
from quorate.values.requests import DataWrite
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.one_fault import locks, sides
from quorate_testing.sim.one_key.clients import ALL_OR_NOTHING, COLLECTED, SERIAL_SCRIPTS
from quorate_testing.sim.one_key.sides import NOT_MISSING, REPLACED

HEALTHY: Final = SimOptions(workload="one-key", seconds=3, nodes=3, regions=1, faults=())
FAULTY: Final = SimOptions(workload="one-key", seconds=6)
PARTITIONED: Final = SimOptions(workload="one-key", seconds=5, nodes=5, regions=1, faults=("partition",))
WHY_THESE_OPTIONS: Final = "only this workload races key transactions"
LOCKS: Final = SimOptions(workload="locks", seconds=4, faults=("pause", "loss", "flap"), durability="os")
WHY_LOCKS: Final = "only this workload races for always-writable locks"
SIDES: Final = SimOptions(workload="sides", seconds=6, nodes=5, durability="os")
WHY_SIDES: Final = "only this workload knows which requests a side must accept and refuse"


@mutant("A MULTI on one key runs command by command.", (ALL_OR_NOTHING, COLLECTED), HEALTHY, WHY_THESE_OPTIONS)
def a_multi_on_one_key_interleaves(patches: Patches) -> None:
    def plan_each_command_alone(connection: object, commands: list[list[bytes]], key: object) -> Divided[object]:
        return exec_plans._plan_replay(commands)

    patches.replace(exec_plans, "_plan_on_one_key", plan_each_command_alone)


@mutant("A key transaction commits on a changed key.", (COLLECTED, SERIAL_SCRIPTS), FAULTY, WHY_THESE_OPTIONS)
def a_batch_trusts_its_hold(patches: Patches) -> None:
    for module in key_transactions, one_key:
        patches.replace(module, "state_of", lambda found: KeyState(EMPTY_CONTEXT, None))
    patches.replace(conditions, "_refuse_if_changed_since_read", lambda buffer, change, elements: None)


@mutant(
    "Fallbacks serve a key transaction whose last change removes nothing.",
    (REPLACED, NOT_MISSING),
    PARTITIONED,
    WHY_THESE_OPTIONS,
)
def a_batch_needs_only_what_its_last_change_needs(patches: Patches) -> None:
    def is_unconfirmed(self: key_transactions._Commit, one: WaitingChanges) -> bool:
        return bool(self._unwitnessed_removals) and one.request.changes[-1].action in (CLEAR, REMOVE)

    patches.replace(key_transactions._Commit, "_is_unconfirmed", is_unconfirmed)


@mutant("SET NX trusts its read of the key, so a lock can have two holders.", (locks.CHECK_NAME,), LOCKS, WHY_LOCKS)
def a_lock_has_two_holders(patches: Patches) -> None:
    a_batch_trusts_its_hold(patches)


@mutant("A condition is met on a side without a majority.", (sides.REFUSED_CHECK,), SIDES, WHY_SIDES)
def a_condition_needs_no_majority(patches: Patches) -> None:
    patches.replace(one_key, "_run_serially", lambda body, session: body(session))


@mutant("Each fallback coordinates on a side without replicas.", (sides.ACCEPTED_CHECK,), SIDES, WHY_SIDES)
def each_fallback_coordinates(patches: Patches) -> None:
    patches.replace(Routing, "_earlier_fallbacks", lambda self, put: [])


@mutant("GETSET reports a key as missing after a failed read.", (NOT_MISSING,), PARTITIONED, WHY_THESE_OPTIONS)
def getset_takes_an_unread_key_for_missing(patches: Patches) -> None:
    def is_unconfirmed(self: PendingWrite, one: WaitingChanges) -> bool:
        return not may_read_and_reset(one.request.changes) and genuine(self, one)

    genuine = patches.replace(PendingWrite, "_is_unconfirmed", is_unconfirmed)


@mutant("Replacing a collection needs no replica.", (REPLACED,), PARTITIONED, WHY_THESE_OPTIONS)
def fallbacks_replace_a_collection(patches: Patches) -> None:
    def is_removal(request: DataWrite) -> bool:
        changes = changes_of(request)
        return not (len(changes) > 1 and changes[0].action == CLEAR) and genuine(request)

    genuine = patches.replace(removals, "is_removal", is_removal)
