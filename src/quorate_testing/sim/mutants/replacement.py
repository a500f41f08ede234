"""Planted bugs that remove a guard of automatic replacement."""

from typing import Any

from quorate.node.admin.plans.reconfiguration import Reconfiguration
from quorate.node.admin.replacement import decision, takeover
from quorate_testing.sim.base.fault_kinds import DEAD_HOST
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.faults.replacement_check import CHECK_NAME
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

_DEATHS = SimOptions(nodes=5, seconds=8, clients=1, faults=(DEAD_HOST,))
_THREE_HOSTS = SimOptions(nodes=3, seconds=8, clients=1, faults=(DEAD_HOST,))
_WHY = "only the fault `dead host` turns on auto-replace"


@mutant("A silent host is replaced before the delay has passed.", (CHECK_NAME,), _DEATHS, _WHY)
def a_host_is_replaced_early(patches: Patches) -> None:
    patches.replace(decision, "_due_in_ms", lambda *arguments: 0)


@mutant("A host is replaced although a member still reaches it.", (CHECK_NAME,), _DEATHS, _WHY)
def a_reachable_host_is_replaced(patches: Patches) -> None:
    async def skip_probes(*arguments: Any) -> None:
        pass

    patches.replace(decision, "guard_unreached", lambda *arguments: "")
    patches.replace(decision, "RECONNECT_WAIT_MS", 0)
    patches.replace(Reconfiguration, "_check_stopped", skip_probes)


@mutant("An automatic plan gives up a zone.", (CHECK_NAME,), _THREE_HOSTS, _WHY)
def a_replacement_gives_up_a_zone(patches: Patches) -> None:
    patches.replace(takeover, "_count_zones", lambda members: 0)


@mutant("A host is replaced although it alone may have acknowledged writes.", (CHECK_NAME,), _DEATHS, _WHY)
def a_replacement_ignores_w(patches: Patches) -> None:
    patches.replace(decision, "guard_buckets", lambda *arguments: "")
