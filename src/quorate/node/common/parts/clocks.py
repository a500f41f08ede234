"""Compares this node's wall clock with those of its peers, and stops serving while it is wrong.

A wrong clock expires values early or late, so a lock can get a second holder. Peers send their time when they connect,
and with each round of gossip. Each peer's time is stored relative to this node's monotonic clock, so the next check
detects a jump of this node's wall clock.

A clock is wrong if a majority of the hosts agree with each other and not with it. Where no majority agrees, as between
two hosts, the nodes only report the difference.

A node follows a jump of its clock only when other hosts confirm the new time (`base.node_ports.SteadyClock`). Their
earlier times prove nothing, because all clocks jump together when a laptop wakes. So the node asks them again, and
requests wait for that round trip. If most hosts are unreachable, the others confirm a jump by all agreeing with it.
"""

from __future__ import annotations

import logging
from typing import Final

from quorate.base.limits import CLOCK_DOUBT_MS_MAX
from quorate.base.node_ports import Ports
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.ring.buckets import majority
from quorate.metadata.view import NodeView
from quorate.node.common.parts.messages import ClockJumped, ClockReading

_CLOCK_ADVICE: Final = "Correct the clock, and run chrony or systemd-timesyncd on all hosts"

log = logging.getLogger(__name__)


class Clocks:
    """Collects the peers' wall clocks, and sets `NodeView.wrong_clock`."""

    def __init__(self, ports: Ports, view: NodeView, peers: Peers) -> None:
        self._ports = ports
        self._view = view
        self._peers = peers
        self._clock_offsets_ms: dict[int, float] = {}
        """For each connected peer, its wall clock minus this node's monotonic clock."""
        self.notice = ""
        """A warning for `quorate status` if clocks differ, and no majority shows which is right."""
        self._was_confirmed = False
        self._doubt_ends_ms: float | None = None
        self._awaited_members: set[int] = set()
        """The members that have yet to answer about the latest jump."""
        self._task = ports.tasks.add(
            "clock-check", self._check_own_clock, ports.options.clock_check_interval_ms or None
        )
        ports.clock.on_jump = self._on_jump
        peers.dispatch.register({ClockJumped: self._on_peer_jumped, ClockReading: self._on_reading})

    @property
    def is_agreed(self) -> bool:
        """True if most hosts have had this node's time since it started, or there is none to compare with."""
        is_unchecked = not self._ports.options.clock_check_interval_ms
        is_agreed = self._was_confirmed or is_unchecked or len(set(self._view.hosts.values())) <= 1
        return is_agreed and not self._view.wrong_clock

    def on_time(self, member: int, wall_ms: int) -> None:
        """Record the wall clock that `member` has sent. 0 means that it has sent none."""
        is_in_doubt = self._ports.clock.is_in_doubt()
        if not wall_ms or member in self._awaited_members:  # Its gossip may be from before the jump.
            return
        is_first = member not in self._clock_offsets_ms
        self._clock_offsets_ms[member] = wall_ms - self._ports.clock.monotonic_ms()
        # Check immediately, so that a node that starts with a wrong clock stops serving before its peers send it
        # requests.
        if (is_first or is_in_doubt) and self._ports.options.clock_check_interval_ms:
            self._check_own_clock()

    def slowest_wall_ms(self) -> int:
        """The time on the slowest clock among this node and its connected peers."""
        clock = self._ports.clock
        return min([clock.wall_ms(), *[int(clock.monotonic_ms() + one) for one in self._clock_offsets_ms.values()]])

    def on_disconnected(self, member: int) -> None:
        self._clock_offsets_ms.pop(member, None)
        self._awaited_members.discard(member)

    def _on_jump(self) -> None:
        self._clock_offsets_ms = {}
        if self._doubt_ends_ms is None:
            self._doubt_ends_ms = self._ports.clock.monotonic_ms() + CLOCK_DOUBT_MS_MAX
        message = ClockJumped(self._ports.clock.system.wall_ms())
        connected = filter(self._peers.connected, self._view.other_numbers)
        self._awaited_members = {member for member in connected if self._peers.send(member, message)}
        self._task.hurry()

    def _on_peer_jumped(self, member: int, message: ClockJumped, age_ms: float) -> None:
        self._peers.send(member, ClockReading(self._ports.clock.system.wall_ms()))
        self._on_reading(member, message, age_ms)

    def _on_reading(self, member: int, message: ClockJumped | ClockReading, age_ms: float) -> None:
        self._ports.clock.jump_ms()  # Notice a jump of this node's clock first, because that discards the peers' times.
        self._awaited_members.discard(member)
        self.on_time(member, message.wall_ms)

    def _check_own_clock(self) -> float:
        clock = self._ports.clock
        jump_ms = clock.jump_ms()
        offsets_ms, hosts = self._offsets_ms()
        wrong, self.notice = self._clock_problems(offsets_ms, hosts)
        agreeing = self._count_agreeing(offsets_ms, jump_ms)
        has_all_times = bool(offsets_ms) and all(
            member in self._clock_offsets_ms for member in self._view.other_numbers if self._peers.connected(member)
        )
        has_timed_out = self._doubt_ends_ms is not None and clock.monotonic_ms() >= self._doubt_ends_ms
        is_unopposed = bool(jump_ms) and (has_all_times or has_timed_out) and 0 < agreeing == len(offsets_ms)
        is_confirmed = 1 + agreeing >= majority(hosts) or is_unopposed
        if is_confirmed:
            self._was_confirmed = True
            clock.follow_system(is_confirmed=hosts > 1)
        elif jump_ms and not wrong:
            self.notice = f"its clock has jumped {_describe_offset(jump_ms)} the time that it uses. {_CLOCK_ADVICE}"
        if wrong and not self._view.wrong_clock:
            log.error("not serving: %s", wrong)
        elif self._view.wrong_clock and not wrong:
            log.info("the clock agrees with those of the other hosts again")
        self._view.set_wrong_clock(wrong)
        is_decided = is_confirmed or not jump_ms or len(offsets_ms) - agreeing >= majority(hosts)
        if self._doubt_ends_ms is not None and (is_decided or has_all_times or has_timed_out):
            self._doubt_ends_ms = None
            self._awaited_members = set()
            clock.end_doubt()
        return self._ports.options.clock_check_interval_ms

    def _count_agreeing(self, offsets_ms: list[float], jump_ms: int) -> int:
        """Count the other hosts that agree with the system's clock, and no better with the time before its jump."""
        skew_ms = self._ports.options.clock_skew_max_ms
        return sum(abs(one) <= min(skew_ms, abs(one - jump_ms)) for one in offsets_ms)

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

        Members on one host share a clock, so they count once.
        """
        host_of, clock = self._view.hosts, self._ports.clock.system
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
