"""Planted bugs in how long requests wait, and in what they do afterwards."""

from typing import Any

from quorate.api.client_presence import WAIT_MS, ClientPresence
from quorate.base.admission.limit import Limit
from quorate.node.common.peers.pressure import NodePressure
from quorate.node.common.requests.forward import RepeatById
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

_WITH_SILENT_HOST = SimOptions(workload="mixed", seconds=10, features=("fault",), faults=("pause",))
_WHY = "only the mixed workload has Redis clients that time out"


@mutant("A write is started or retried after its client has timed out.", (Check.WRITE_ORDER,), _WITH_SILENT_HOST, _WHY)
def an_abandoned_write_runs(patches: Patches) -> None:
    patches.replace(ClientPresence, "_measure_wait", lambda self, is_reset: 0.0)


@mutant(
    "A forwarded write that was delayed on its way runs without asking its sender.",
    (Check.WRITE_ORDER,),
    _WITH_SILENT_HOST,
    _WHY,
    unseen_because="the client must time out before its node repeats the write or gives up; a scenario covers that",
)
def a_late_write_does_not_ask(patches: Patches) -> None:
    patches.replace(Limit, "note_age", lambda self, age_ms: None)


@mutant("Every client that closes during a stall counts as timed out.", (Check.LOST_WRITE,), _WITH_SILENT_HOST, _WHY)
def a_stall_drops_sent_commands(patches: Patches) -> None:
    measure_wait = ClientPresence._measure_wait

    def wait_or_stall_ms(self: ClientPresence, is_reset: bool) -> float:
        return WAIT_MS if self._lag.has_just_stalled() else measure_wait(self, is_reset)

    patches.replace(ClientPresence, "_measure_wait", wait_or_stall_ms)


@mutant("A node looks for timed-out clients only after a long stall.", (Check.WRITE_ORDER,), _WITH_SILENT_HOST, _WHY)
def a_short_stall_hides_a_timeout(patches: Patches) -> None:
    on_input = ClientPresence.on_input

    def trust_input(self: ClientPresence, now_ms: float) -> None:
        if not self._lag.has_just_stalled():
            self._active_ms = now_ms
        on_input(self, now_ms)

    patches.replace(ClientPresence, "on_input", trust_input)


@mutant("A forwarded write waits for a silent host to return.", (Check.AVAILABILITY,), _WITH_SILENT_HOST, _WHY)
def a_write_waits_for_a_silent_host(patches: Patches) -> None:
    def extend_limit(self: Any, parts: Any, *rest: Any) -> Any:
        return self._limit.extend(NodePressure(parts))

    patches.replace(RepeatById, "extend_limit", extend_limit)
    patches.replace(RepeatById, "awaits_return", lambda self, parts: True)
