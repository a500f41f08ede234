"""Tells a slow cluster, for which requests wait, from an outage, which they report."""

from collections.abc import Callable
from functools import partial
from typing import Final, cast

from quorate.base.admission.limit import EXTENSION_MS, Limit
from quorate.base.admission.pressure import Capacity
from quorate.base.failure import Code, Failure
from quorate.base.limits import (
    COMMAND_WAIT_MS_MAX,
    KIB,
    REQUEST_TIMEOUT_DEFAULT_MS,
)
from quorate.base.time_parts import TimeParts
from quorate.base.wait_log import Division, OwnSpans
from quorate.dynamo.load import ROUND_TRIPS_MAX
from quorate.dynamo.parts import Parts
from quorate.node.common.peers.node_peers import NodePeers
from quorate.node.common.peers.outages import QUIET_MS
from quorate.node.common.peers.waiting_clients import ask_senders
from quorate.values.request_parts import is_ordinary
from quorate.values.requests import WriteEnvelope

RECHECK_MS: Final = 100
"""How often a request that is past its time limit checks whether to go on."""
RESENT_BYTES_MAX: Final = 256 * KIB
"""A larger write is not resent, because its copies could keep a slow link congested."""
_RECONNECTING_MS: Final = 3_000.0
_TIMED_OUT_MS: Final = 0.3 * REQUEST_TIMEOUT_DEFAULT_MS
"""An attempt that fails after this long has probably timed out: some steps get only a third of the time limit."""


def may_outlast_limit(request: WriteEnvelope) -> bool:
    """True if a write may outlast its time limit. It has no deadline, and no protocol of its own for its outcome."""
    has_own_rules = request.lock_token or not is_ordinary(request)
    return not (request.timeout_ms or has_own_rules) and request.origin_node is None and request.delivery is None


class NodePressure:
    """Implements `base.admission.pressure.Pressure`."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts

    def capacity(self) -> Capacity:
        return self._parts.load

    def room(self) -> int:
        load = self._parts.load
        return load.limit() // 4 - load.in_flight

    def idle_request_ms(self) -> float:
        parts = self._parts
        return ROUND_TRIPS_MAX * (parts.peers.patience_of_all_ms() + parts.storage.sync_timer.median_ms)

    def may_keep_waiting(self, waited_ms: float) -> bool:
        if waited_ms >= COMMAND_WAIT_MS_MAX:
            return False
        if self.is_reconnecting():
            return True
        # Two hosts may be the majority of a key's replicas.
        peers = self._parts.peers
        quiet = [member for member in self._parts.view.other_numbers if self.is_quiet(member)]
        return peers.are_few(quiet) and len({peers.hosts.get(member) for member in quiet}) <= 1

    def is_transient(self, failure: Failure, duration_ms: float) -> bool:
        if failure.kind != "unavailable" or failure.code not in (None, Code.CATCHING_UP):
            return failure.kind == "overloaded"
        if failure.code is Code.CATCHING_UP and cast(NodePeers, self._parts.peers).outages.has_doubts():
            return True
        is_slow = duration_ms >= _TIMED_OUT_MS or self.is_reconnecting() or self._suspects_live_peer()
        return is_slow and self.may_keep_waiting(0.0)

    def divide_time(self, arrived_ms: float, began_ms: float, ended_ms: float, own: OwnSpans) -> TimeParts:
        peers = self._parts.peers
        division = Division(self._parts.ports.waits, began_ms, peers.requests.stalled_ms)
        return division.divide(arrived_ms, ended_ms, own, lambda member: peers.names([member])[0])

    def ask_senders(self, limits: list[Limit], then: Callable[[], None]) -> None:
        ask_senders(self._parts.peers, limits, then)

    def when_decided(self, limits: list[Limit], then: Callable[[bool], None]) -> None:
        """Call `then` with whether all `limits` allow another write. It is for stored writes, which cannot simply be
        refused and retried. So a forwarded one first waits briefly for its sender to extend the limit."""
        self.ask_senders(limits, partial(self._decide, limits, then, 0))

    def _decide(self, limits: list[Limit], then: Callable[[bool], None], waited_ms: int) -> None:
        late = [limit for limit in limits if not limit.may_write(self)]
        if late and waited_ms < 2 * EXTENSION_MS and all(limit.may_wait(self) for limit in late):
            again = partial(self._decide, limits, then, waited_ms + RECHECK_MS)
            self._parts.ports.scheduler.call_later(RECHECK_MS, again)
        else:
            then(not late)

    def has_just_stalled(self) -> bool:
        return self._parts.load.has_just_stalled()

    def is_rejoining(self) -> bool:
        # Just after the stall, the node has not yet noticed which connections its peers have closed.
        return self.is_reconnecting() and (self.has_just_stalled() or bool(self._parts.peers.unusable()))

    def is_time_in_doubt(self) -> bool:
        return self._parts.ports.clock.is_in_doubt()

    def after_time_doubt(self, resume: Callable[[], None]) -> None:
        self._parts.ports.clock.after_doubt(resume)

    def is_reconnecting(self) -> bool:
        """True shortly after a stall so long that peers may have closed their connections to this node."""
        return self._parts.load.ms_since_long_stall() < _RECONNECTING_MS

    def _suspects_live_peer(self) -> bool:
        return not all(map(self.is_quiet, self._parts.peers.detector.suspects))

    def is_quiet(self, member: int, period_ms: float = QUIET_MS) -> bool:
        """True if `member` is disconnected, or has sent nothing for `period_ms` while this node was running."""
        ports = self._parts.ports
        peers = self._parts.peers
        if not peers.connected(member):
            return True
        now_ms = ports.clock.monotonic_ms()
        return min(now_ms - ports.transport.heard_ms(member), peers.detector.ms_since_last_stall(now_ms)) > period_ms
