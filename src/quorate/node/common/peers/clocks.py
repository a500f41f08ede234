"""Keeps this node's time at the median of the hosts' clocks, so that one wrong clock changes no answer.

Each host has one vote, whatever its number of workers, and votes with its system's clock, never with a corrected one.
A node reads a peer's clock when they introduce themselves. It asks again only if its own clock jumps, or if the time in
a peer's gossip does not fit the last reading. So right clocks cost no message.

Two hosts that disagree have no median, and a node then keeps its time, with two exceptions. It takes its peer's
*confirmed* time if it has none yet, or if the peer's is later: a confirmed time runs on a monotonic clock, which can
stop with its machine but cannot jump.

New requests wait while the time is in doubt (`base.node_ports.SteadyClock`): after the start, and after a jump. Earlier
readings prove nothing about a jump, because all clocks jump together when a laptop wakes. A node that reaches no other
host then serves by the time that it has, but its background tasks delete nothing until `is_agreed`.
"""

import logging
from collections.abc import Callable
from typing import Final

from quorate.base.limits import CLOCK_DOUBT_MS_MAX, CLOCK_JUMP_MS_MIN, CLOCK_TOLERANCE_MS
from quorate.base.node_ports import Ports
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.ring.buckets import majority
from quorate.metadata.view import NodeView
from quorate.node.common.peers.median_time import HOSTS_FOR_MEDIAN, Reading, corrected_offset_ms, has_median, median_of
from quorate.node.common.peers.messages import ClockAsk, ClockReading

_CLOCK_ADVICE: Final = "Correct the clock, and run chrony or systemd-timesyncd on all hosts"

log = logging.getLogger(__name__)


class Clocks:
    """Reads the other hosts' clocks, and corrects `Ports.clock`."""

    def __init__(self, ports: Ports, view: NodeView, peers: Peers) -> None:
        self._ports = ports
        self._clock = ports.clock
        self._view = view
        self._peers = peers
        self._is_on = ports.options.clock_check_interval_ms > 0
        self._readings: dict[int, Reading] = {}
        """The system clock of each connected member, with the latest reading last."""
        self._asked_ms: dict[int, float] = {}
        """When each member that owes a `ClockReading` was asked. Answers have no id, so it owes at most one."""
        self._jumped_ms = float("-inf")
        self._doubt_ends_ms: float | None = None
        self._is_confirmed = False
        """True once the time has been the hosts' median, or a peer's confirmed time."""
        self.is_agreed = not self._is_on or len(self._hosts()) == 1
        """True once the time is good enough to delete by: confirmed, or within `clock_skew_max_ms` of another host."""
        self.notice = ""
        """A warning for `quorate status` if this host's clock is wrong, or may be."""
        self.on_time_learned: list[Callable[[int], None]] = []
        """Called with the correction in ms, if this node turns out to have started with a wrong time."""
        self._task = ports.tasks.add("clock-check", self._check, ports.options.clock_check_interval_ms or None)
        ports.clock.on_jump.append(self._on_jump)
        peers.dispatch.register({ClockAsk: self._on_ask, ClockReading: self._on_answer})
        if not self.is_agreed:
            self._clock.begin_doubt()

    def confirmed_wall_ms(self) -> int:
        """The time for a peer that has no median. 0 if this node cannot vouch for its own."""
        may_vouch = self._is_confirmed and not self._clock.is_in_doubt()
        return self._clock.wall_ms() if may_vouch else 0

    # --- readings ---

    def on_introduced(self, member: int, wall_ms: int, confirmed_ms: int, asked_ms: float) -> None:
        """Take the times in the answer to an introduction that was sent at `asked_ms`. 0 stands for no time."""
        if not self._is_on or not wall_ms:
            return
        if not self.is_agreed and self._view.hosts.get(member) != self._own_host() and not self._host_readings():
            self._begin_doubt()  # The other hosts connect at about the same time.
        if confirmed_ms:
            self._consider_time_of_peer(self._reading_of(confirmed_ms, asked_ms))
        self._record(member, wall_ms, asked_ms)

    def on_time(self, member: int, wall_ms: int) -> None:
        """Ask `member` for a new reading, unless the last one fits the time that it has just sent. 0 is no time."""
        if not self._is_on or not wall_ms:
            return
        offset_ms = wall_ms - self._clock.monotonic_ms()
        slack_ms = CLOCK_TOLERANCE_MS + self._peers.patience_ms([member])
        last = self._readings.get(member)
        if last is None or not last.high_ms - slack_ms < offset_ms < last.low_ms + slack_ms:
            self._ask(member)

    def on_disconnected(self, member: int) -> None:
        self._readings.pop(member, None)
        self._asked_ms.pop(member, None)

    def _ask(self, member: int) -> None:
        if member in self._asked_ms or not self._peers.connected(member):
            return
        asked_ms = self._clock.monotonic_ms()
        if self._peers.send(member, ClockAsk(self._clock.system.wall_ms())):
            self._asked_ms[member] = asked_ms

    def _ask_other_hosts(self, known_host: str | None = None) -> None:
        """Ask one member of each host, a responsive one if possible."""
        members = self._peers.in_order(tuple(self._view.other_numbers))
        for host, member in {self._view.hosts[member]: member for member in reversed(members)}.items():
            if host not in (self._own_host(), known_host):
                self._ask(member)

    def _on_ask(self, member: int, message: ClockAsk, age_ms: float) -> None:
        self._peers.send(member, ClockReading(self._clock.system.wall_ms()))

    def _on_answer(self, member: int, message: ClockReading, age_ms: float) -> None:
        if member in self._asked_ms:
            self._record(member, message.wall_ms, self._asked_ms.pop(member))

    def _reading_of(self, wall_ms: int, asked_ms: float) -> Reading:
        return Reading(wall_ms - self._clock.monotonic_ms(), wall_ms - asked_ms)

    def _record(self, member: int, wall_ms: int, asked_ms: float) -> None:
        used = Reading.exactly(self._offsets_ms()[0])  # Notices a jump of this node's clock first.
        if asked_ms < self._jumped_ms:
            self._ask(member)
            return
        reading, last = self._reading_of(wall_ms, asked_ms), self._readings.pop(member, used)
        host = self._view.hosts.get(member)
        for other, earlier in list(self._readings.items()):
            if self._view.hosts.get(other) == host and not earlier.agrees_with(reading):
                del self._readings[other]
        self._readings[member] = reading
        if not reading.agrees_with(last) and not self._clock.is_in_doubt():
            # The other readings may be outdated too, above all if this node's monotonic clock has stopped.
            self._ask_other_hosts(host)
        self._check()

    def _on_jump(self, jump_ms: int) -> None:
        self._readings = {}
        self._jumped_ms = self._clock.monotonic_ms()
        if abs(jump_ms) >= CLOCK_JUMP_MS_MIN and self._doubt_ends_ms is None:
            self._begin_doubt()
        self._ask_other_hosts()

    # --- the time ---

    def _own_host(self) -> str:
        return self._view.hosts.get(self._ports.number, "")

    def _hosts(self) -> set[str]:
        return {self._own_host(), *self._view.hosts.values()}

    def _offsets_ms(self) -> tuple[float, float]:
        """Return the offsets of the time that this node uses, and of its system's clock."""
        lead_ms = self._clock.lead_ms()
        return self._clock.offset_ms, self._clock.offset_ms + lead_ms

    def _host_readings(self) -> list[Reading]:
        """Return the latest reading of each other host that has any."""
        hosts = self._view.hosts
        by_host = {hosts[member]: reading for member, reading in self._readings.items() if member in hosts}
        by_host.pop(self._own_host(), None)
        return list(by_host.values())

    def _check(self) -> float:
        hosts = len(self._hosts())
        used_ms, system_ms = self._offsets_ms()
        votes = [Reading.exactly(system_ms), *self._host_readings()]
        wanted_ms = corrected_offset_ms(used_ms, system_ms, median_of(votes))
        has_majority = sum(map(Reading.exactly(wanted_ms).agrees_with, votes)) >= majority(hosts)
        if self._may_decide(votes, hosts, has_majority):
            if len(votes) > 1 or hosts == 1:
                self._use_offset(wanted_ms, is_confirmed=has_majority or has_median(votes))
            skews_ms = [abs(votes[0].distance_ms(other)) for other in votes[1:]]
            self.is_agreed |= any(skew_ms <= self._ports.options.clock_skew_max_ms for skew_ms in skews_ms)
            self._clock.hide_jumps(self.is_agreed and hosts > 1)
            self._end_doubt()
        elif self._clock.is_in_doubt():
            self._view.set_time_disputed(len(votes) > 1 and not self.is_agreed)
        self._update_notice([] if has_majority else votes)
        return self._ports.options.clock_check_interval_ms

    def _may_decide(self, votes: list[Reading], hosts: int, has_majority: bool) -> bool:
        if not self._clock.is_in_doubt():
            has_enough_votes = has_majority or len(votes) >= HOSTS_FOR_MEDIAN
            return not self._is_confirmed or (has_enough_votes and not self._asked_ms)
        if self._doubt_ends_ms is None:  # The wait after the start does not count the time for opening the store.
            self._begin_doubt()
        elif self._clock.monotonic_ms() >= self._doubt_ends_ms:
            return True
        has_enough_votes = len(votes) == hosts or has_median(votes) or (self.is_agreed and len(votes) > 1)
        return has_majority or (has_enough_votes and not self._asked_ms)

    def _consider_time_of_peer(self, confirmed: Reading) -> None:
        used_ms, system_ms = self._offsets_ms()
        is_later = confirmed.distance_ms(Reading.exactly(used_ms)) > 0
        if not self._is_confirmed or (is_later and not self._host_readings()):
            self._use_offset(corrected_offset_ms(used_ms, system_ms, confirmed), is_confirmed=True)

    def _use_offset(self, offset_ms: float, is_confirmed: bool) -> None:
        step_ms = int(offset_ms - self._clock.offset_ms)
        is_first_time = is_confirmed and not self._is_confirmed
        if is_confirmed:
            self._is_confirmed = self.is_agreed = True
            self._clock.hide_jumps(True)
        if abs(step_ms) >= CLOCK_TOLERANCE_MS:
            self._clock.set_offset(offset_ms)
        if is_first_time and abs(step_ms) >= CLOCK_JUMP_MS_MIN:
            for callback in self.on_time_learned:
                callback(step_ms)

    def _begin_doubt(self) -> None:
        self._clock.begin_doubt()
        self._doubt_ends_ms = self._clock.monotonic_ms() + CLOCK_DOUBT_MS_MAX

    def _end_doubt(self) -> None:
        self._doubt_ends_ms = None
        self._view.set_time_disputed(False)
        self._clock.end_doubt()

    def _update_notice(self, disputed: list[Reading]) -> None:
        """`disputed` has the hosts' readings, unless most hosts have this node's time."""
        used_ms, system_ms = self._offsets_ms()
        farthest_ms = max(map(Reading.exactly(system_ms).distance_ms, disputed), key=abs, default=0.0)
        notice = ""
        if abs(system_ms - used_ms) >= CLOCK_JUMP_MS_MIN:
            notice = f"its clock is {_describe_offset(system_ms - used_ms)} the cluster's time, which it uses instead"
        elif abs(farthest_ms) >= CLOCK_JUMP_MS_MIN:
            notice = f"its clock is {_describe_offset(farthest_ms)} that of another host"
        if notice and not self.notice:
            log.warning("%s. %s", notice, _CLOCK_ADVICE)
        elif self.notice and not notice:
            log.info("the clock no longer differs from those of the other hosts")
        self.notice = notice and f"{notice}. {_CLOCK_ADVICE}"


def _describe_offset(offset_ms: float) -> str:
    return f"{abs(offset_ms) / 1000:,.0f} s {'ahead of' if offset_ms > 0 else 'behind'}"
