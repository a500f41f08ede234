"""Planted bugs in how long requests wait, and in what they do afterwards."""

from __future__ import annotations

from typing import Any

from quorate.api.resp.connection import RespConnection
from quorate.api.resp.traffic.flow_control import FlowControl
from quorate.node.common.parts.pressure import NodePressure
from quorate.node.common.requests.forward import RepeatById
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

_WITH_SILENT_HOST = SimOptions(workload="mixed", seconds=10, features=("fault",), faults=("pause",))
_WHY = "only the mixed workload has Redis clients that time out"


@mutant("A write is started or retried after its client has timed out.", (Check.WRITE_ORDER,), _WITH_SILENT_HOST, _WHY)
def an_abandoned_write_runs(patches: Patches) -> None:
    patches.replace(FlowControl, "gave_up", lambda self, waited_ms: False)
    patches.replace(RespConnection, "_on_hang_up", lambda self: None)


@mutant("A forwarded write waits for a silent host to return.", (Check.AVAILABILITY,), _WITH_SILENT_HOST, _WHY)
def a_write_waits_for_a_silent_host(patches: Patches) -> None:
    def extend_limit(self: Any, parts: Any, *rest: Any) -> Any:
        return self._limit.extend(NodePressure(parts))

    patches.replace(RepeatById, "extend_limit", extend_limit)
    patches.replace(RepeatById, "awaits_return", lambda self, parts: True)
