"""Compares this node's wall clock with those of its peers, and stops serving while it is wrong.

A wrong clock expires values early or late, so a lock can get a second holder. Peers send their time when they connect,
and with each round of gossip. Each peer's time is stored relative to this node's monotonic clock, so the next check
detects a jump of this node's wall clock.

A clock is wrong if a majority of the hosts agree with each other and not with it. Where no majority agrees, as between
two hosts, the nodes only report the difference. If all clocks jump together, as when a laptop wakes, each node stops
serving until the next round of gossip.

A node follows a jump of its clock only when other hosts confirm the new time (`base.node_ports.SteadyClock`).
"""

from __future__ import annotations

import logging
from typing import Final

from quorate.base.node_ports import Ports
from quorate.dynamo.ring.buckets import majority
from quorate.metadata.view import NodeView

_CLOCK_ADVICE: Final = "Correct the clock, and run chrony or systemd-timesyncd on all hosts"

log = logging.getLogger(__name__)


class Clocks:
    """Collects the peers' wall clocks, and sets `NodeView.wrong_clock`."""

    def __init__(self, ports: Ports, view: NodeView) -> None:
        self._ports = ports
        self._view = view
        self._clock_offsets_ms: dict[int, float] = {}
        """For each connected peer, its wall clock minus this node's monotonic clock."""
        self.notice = ""
        """A warning for `quorate status` if clocks differ, and no majority shows which is right."""
        task = ports.tasks.add("clock-check", self._check_own_clock, ports.options.clock_check_interval_ms or None)
        ports.clock.on_jump = task.hurry

    def on_time(self, member: int, wall_ms: int) -> None:
        """Record the wall clock that `member` has sent. 0 means that it has sent none."""
        if not wall_ms:
            return
        is_first = member not in self._clock_offsets_ms
        self._clock_offsets_ms[member] = wall_ms - self._ports.clock.monotonic_ms()
        # Check immediately, so that a node that starts with a wrong clock stops serving before its peers send it
        # requests.
        if is_first and self._ports.options.clock_check_interval_ms:
            self._check_own_clock()

    def slowest_wall_ms(self) -> int:
        """The time on the slowest clock among this node and its connected peers."""
        clock = self._ports.clock
        return min([clock.wall_ms(), *[int(clock.monotonic_ms() + one) for one in self._clock_offsets_ms.values()]])

    def on_disconnected(self, member: int) -> None:
        self._clock_offsets_ms.pop(member, None)

    def _check_own_clock(self) -> float:
        offsets_ms, hosts = self._offsets_ms()
        wrong, self.notice = self._clock_problems(offsets_ms, hosts)
        jump_ms = self._ports.clock.jump_ms()
        if hosts == 1 or self._is_confirmed(offsets_ms, hosts, jump_ms):
            self._ports.clock.follow_system(is_confirmed=hosts > 1)
        elif jump_ms and not wrong:
            self.notice = f"its clock has jumped {_describe_offset(jump_ms)} the time that it uses. {_CLOCK_ADVICE}"
        if wrong and not self._view.wrong_clock:
            log.error("not serving: %s", wrong)
        elif self._view.wrong_clock and not wrong:
            log.info("the clock agrees with those of the other hosts again")
        self._view.set_wrong_clock(wrong)
        return self._ports.options.clock_check_interval_ms

    def _is_confirmed(self, offsets_ms: list[float], hosts: int, jump_ms: int) -> bool:
        """True if most hosts agree with the system's clock, and no better with the time before its jump."""
        skew_ms = self._ports.options.clock_skew_max_ms
        return 1 + sum(abs(one) <= min(skew_ms, abs(one - jump_ms)) for one in offsets_ms) >= majority(hosts)

    def _clock_problems(self, offsets_ms: list[float], hosts: int) -> tuple[str, str]:
        """Return (error, warning), each of which may be empty.

        The error means that this node's clock is wrong. The warning means that clocks differ, but no majority shows
        which is right.
        """
        skew_ms, needed = self._ports.options.clock_skew_max_ms, majority(hosts)
        far_ms = sorted([offset_ms for offset_ms in offsets_ms if abs(offset_ms) > skew_ms])
        if shared_ms := _shared_offset_ms(far_ms, skew_ms, needed):
            return f"its clock is {_describe_offset(shared_ms)} those of most hosts. {_CLOCK_ADVICE}", ""
        agreeing = 1 + len(offsets_ms) - len(far_ms)
        if agreeing >= needed or (offsets_ms and not far_ms):
            return "", ""
        if self._view.wrong_clock and len(offsets_ms) < hosts - 1:
            # Keep the earlier verdict while some hosts are missing. Losing a peer does not make this clock right.
            return self._view.wrong_clock, ""
        return "", f"its clock is {_describe_offset(far_ms[0])} that of another host. {_CLOCK_ADVICE}" if far_ms else ""

    def _offsets_ms(self) -> tuple[list[float], int]:
        """Return this clock's lead over each host that has sent its time, and the number of hosts in the cluster.

        Members on one host share a clock, so they count once. But if all members have the same `host` label, each
        counts as a host of its own.
        """
        members, clock = self._view.ring.members, self._ports.clock.system
        has_hosts = len({member.host for member in members}) > 1
        host_of = {member.number: member.host if has_hosts else member.name for member in members}
        own_ms = clock.wall_ms() - clock.monotonic_ms()
        offsets_ms = {
            host_of[peer]: own_ms - peer_offset_ms
            for peer, peer_offset_ms in self._clock_offsets_ms.items()
            if peer in host_of
        }
        offsets_ms.pop(host_of.get(self._ports.number, ""), None)
        return list(offsets_ms.values()), len(set(host_of.values()))


def _shared_offset_ms(offsets_ms: list[float], skew_ms: int, needed: int) -> float:
    """Return an offset on which `needed` of the sorted `offsets_ms` agree to within `skew_ms`, or else 0."""
    groups = zip(offsets_ms, offsets_ms[needed - 1 :], strict=False)
    return max((lowest for lowest, highest in groups if highest <= lowest + skew_ms), default=0.0)


def _describe_offset(offset_ms: float) -> str:
    return f"{abs(offset_ms) / 1000:,.0f} s {'ahead of' if offset_ms > 0 else 'behind'}"
