"""Planted bugs in MULTIs and scripts on one always-writable key."""

from __future__ import annotations

from typing import Final

from quorate.api.resp import batches as exec_plans
from quorate.base.steps import Divided
from quorate.data.transactions import one_key
from quorate.dynamo.versions.record_types import EMPTY_CONTEXT
from quorate.node.available.merging import batches
from quorate.values.batch_steps import KeyState
from quorate.values.crdt import conditions
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.one_key.clients import ALL_OR_NOTHING, COLLECTED, SERIAL_SCRIPTS

HEALTHY: Final = SimOptions(workload="one-key", seconds=3, nodes=3, regions=1, faults=())
FAULTY: Final = SimOptions(workload="one-key", seconds=6)
WHY_THESE_OPTIONS: Final = "only this workload races batches on one always-writable key"


@mutant("A MULTI on one key runs command by command.", (ALL_OR_NOTHING, COLLECTED), HEALTHY, WHY_THESE_OPTIONS)
def a_multi_on_one_key_interleaves(patches: Patches) -> None:
    def plan_each_command_alone(connection: object, commands: list[list[bytes]], key: object) -> Divided[object]:
        return exec_plans._ExecPlan(None, 0, commands, (yield from exec_plans._measure_commands(commands)))

    patches.replace(exec_plans, "_plan_on_one_key", plan_each_command_alone)


@mutant("A batch commits although its key has changed.", (COLLECTED, SERIAL_SCRIPTS), FAULTY, WHY_THESE_OPTIONS)
def a_batch_trusts_its_hold(patches: Patches) -> None:
    for module in batches, one_key:
        patches.replace(module, "state_of", lambda found: KeyState(EMPTY_CONTEXT, None))
    patches.replace(conditions, "_refuse_if_changed_since_read", lambda buffer, change, elements: None)
