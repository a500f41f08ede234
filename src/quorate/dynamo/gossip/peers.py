"""Tracks which other members are connected and responsive, and decides in what order to ask them."""

from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from itertools import islice
from typing import Final

from quorate.base.failure import Code, Failure, FailureKind
from quorate.base.limits import BYTES_PER_MS_MIN, CATCH_UP_PAUSE_MS, COMMAND_WAIT_MS_MAX, MIB, RECONNECT_DELAY_MAX_MS
from quorate.base.node_ports import Ports
from quorate.base.read_only import Cause, ReadOnlyMode
from quorate.dynamo.gossip.failure_detector import FailureDetector
from quorate.dynamo.gossip.messages import Probe, ProbeReply
from quorate.dynamo.gossip.silence import SILENCE_MS_MIN
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.dynamo.ring.view import ClusterView
from quorate.net.checks import Checks
from quorate.net.dispatch import Dispatch
from quorate.net.messages import PeerMessage
from quorate.net.requests import TICK_MS, RequestTable

TIMER_LATE_MS: Final = TICK_MS / 2
"""If the timer fires more than this late, skip the check for unresponsive peers: this node may be the slow one."""
OPERATIONS_CHECKED_MAX: Final = 512
"""One check for unresponsive peers examines at most this many of the oldest requests in flight."""
WITHDRAWN_ERROR: Final = "this node's disk is faulty, so it has withdrawn from the cluster. Use another host"
RETURN_MS: Final = 2 * RECONNECT_DELAY_MAX_MS
"""A member that has reconnected to this node may need this long to reach all others."""
PROBATION_MS: Final = 60_000.0
"""A member that has recovered gets no lead from a working leader for this long, because it may relapse."""
_LARGE_FRAME_BYTES: Final = 2 * MIB
"""The usual time limit is ample for a smaller reply."""


class Peers:
    """One node's connections, requests in flight and failure detector. `node.common.peers.node_peers.NodePeers` extends
    it."""

    def __init__(self, ports: Ports, read_only_mode: ReadOnlyMode, view: ClusterView) -> None:
        self._ports = ports
        self._read_only_mode = read_only_mode
        self._view = view
        self.own_number = ports.number
        self.waits = ports.waits
        self.detector = FailureDetector()
        self.disconnected: dict[int, float] = dict.fromkeys(view.other_numbers, ports.clock.monotonic_ms())
        """Maps each member without a usable connection to the monotonic time at which the connection was lost."""
        self._returning_until_ms: dict[int, float] = {}
        self._recovered_ms: dict[int, float] = {}
        self.requests = RequestTable(ports.clock, ports.scheduler, ports.rng, self.on_stall, self._check_silence)
        checks = Checks(view.ring.partitions, ports.clock, lambda: view.ring.last_number)
        self.dispatch = Dispatch(self.requests.pending, checks)
        self.dispatch.register({Probe: self.on_probe, ProbeReply: self.dispatch.on_reply})

    @property
    def count(self) -> int:
        """The number of other members."""
        return len(self._view.other_numbers)

    def are_few(self, members: Collection[int]) -> bool:
        """True for at most half of the other members, or hosts. If more fail, this node is the likelier cause."""
        return 2 * len(members) <= self.count or self._view.other_hosts.is_minority(members)

    def connected(self, member: int) -> bool:
        return member not in self.disconnected

    def usable(self, member: int) -> bool:
        """True if `member` is connected and not suspected to have failed. This node is usable unless it is
        read-only."""
        if member == self.own_number:
            return not self._read_only_mode.reason
        return member not in self.disconnected and member not in self.detector.suspects

    def has_stopped(self, member: int) -> bool:
        """True if `member` has stopped responding, or is suspected to have failed."""
        return member in self.detector.silent or member in self.detector.suspects

    def unusable(self) -> list[int]:
        """Return the other members that are disconnected, or suspected to have failed."""
        return [member for member in self._view.other_numbers if not self.usable(member)]

    def first_usable(self, members: tuple[int, ...]) -> int:
        """Return the first of `members` that is connected and not suspected, or 0 if there is none."""
        return next((member for member in members if self.usable(member)), 0)

    def nearest_first(self, members: tuple[int, ...], rotation: int) -> list[int]:
        """Return the connected `members` in the order in which a read should ask them.

        Near, healthy members come first, rotated by `rotation` to spread the load. Distant or slow members follow, then
        those that are bootstrapping, silent or suspected.
        """
        count = len(members)
        if count > 1:
            rotation %= count
            members = members[rotation:] + members[:rotation]
        return self._sort_by_health(members, self.detector.farther)

    def in_order(self, members: tuple[int, ...]) -> list[int]:
        """Return the connected `members`, healthy ones first. Distance is ignored, so that nodes agree on the order.

        A member that has just returned counts as slow. If it cannot reach the other replicas yet, a write would wait
        there, or fail.
        """
        if not self._returning_until_ms:
            return self._sort_by_health(members, self.detector.slow)
        return self._sort_by_health(members, dict.fromkeys(self._returning(), 1) | self.detector.slow)

    def in_steady_order(self, members: tuple[int, ...]) -> list[int]:
        """Like `in_order`, but a member that is slow or briefly silent keeps its place: nodes disagree on that."""
        ordered = [member for member in self.demoted_last(members) if member not in self.disconnected]
        suspects = self.detector.suspects
        bootstrapping = self.detector.bootstrapping
        if suspects or bootstrapping or self._returning_until_ms:
            returning = self._returning()
            ordered.sort(key=lambda member: (member in suspects, member in bootstrapping, member in returning))
        return ordered

    def demoted_last(self, members: tuple[int, ...]) -> tuple[int, ...]:
        """Move the members that are sick or far away to the end. They announce that, so all nodes agree on it."""
        demoted = self.detector.demoted
        return tuple(sorted(members, key=demoted.__contains__)) if demoted else members

    def set_demoted(self, member: int, is_demoted: bool) -> None:
        if is_demoted:
            self.detector.demoted[member] = 1
        elif self.detector.demoted.pop(member, 0):
            self._recovered_ms = {one: at_ms for one, at_ms in self._recovered_ms.items() if one in self._view.names}
            self._recovered_ms[member] = self._ports.clock.monotonic_ms()

    def is_fit_to_lead(self, member: int) -> bool:
        """True if `member` has not been demoted for `PROBATION_MS`."""
        if member in self.detector.demoted:
            return False
        recovered_ms = self._recovered_ms.get(member)
        return recovered_ms is None or self._ports.clock.monotonic_ms() - recovered_ms >= PROBATION_MS

    def _returning(self) -> dict[int, float]:
        now_ms = self._ports.clock.monotonic_ms()
        self._returning_until_ms = {one: end_ms for one, end_ms in self._returning_until_ms.items() if end_ms > now_ms}
        return self._returning_until_ms

    def note_return(self, member: int) -> None:
        """Note that a lost connection is back. That matters only in a ring that has fallbacks."""
        if self.count >= self._view.bucket(DEFAULTS).n:
            self._returning_until_ms[member] = self._ports.clock.monotonic_ms() + RETURN_MS

    def _sort_by_health(self, members: tuple[int, ...], later: Mapping[int, int]) -> list[int]:
        """Sort the connected `members` by health. Among equally healthy ones, those with a higher value in `later` come
        last."""
        detector = self.detector
        suspects = detector.suspects
        silent = detector.silent
        bootstrapping = detector.bootstrapping
        if not self.disconnected:
            asked = list(members)
        else:
            disconnected = self.disconnected
            asked = [member for member in members if member not in disconnected]
        if (suspects or silent or later or bootstrapping) and len(asked) > 1:
            asked.sort(
                key=lambda member: (
                    member in suspects,
                    member in silent,
                    member in bootstrapping,
                    later.get(member, 0),
                ),
            )
        return asked

    def patience_of_all_ms(self) -> float:
        return self.patience_ms(self._view.other_numbers)

    def patience_ms(self, members: Iterable[int]) -> float:
        """Return the time to add to a timeout for the round trip to the farthest of `members`; 0 if all are near."""
        distant = self.detector.distant
        longest_ms = 0.0
        if distant:
            for member in members:
                if member in distant:
                    longest_ms = max(longest_ms, distant[member])
        return longest_ms

    def transfer_ms(self, members: Iterable[int], waited_ms: float) -> int:
        """Return how much longer a request should wait, because a large frame is arriving from one of `members`.

        That may be its reply, whose size was unknown when its limit was set. Returns 0 if there is no such frame.
        """
        size_bytes = 0
        for member in members:
            if member not in self.detector.silent:
                size_bytes = max(size_bytes, self._ports.transport.arriving_bytes(member))
        if size_bytes < _LARGE_FRAME_BYTES:
            return 0
        return max(0, min(size_bytes // BYTES_PER_MS_MIN, int(COMMAND_WAIT_MS_MAX - waited_ms)))

    def send(self, member: int, message: PeerMessage) -> bool:
        """Queue `message`. Returns False if there is no connection, or its buffer is full."""
        dispatch = self.dispatch
        if dispatch.barred and member in dispatch.barred and type(message) not in dispatch.exempt:
            return False
        return self._ports.transport.send(member, message)

    @property
    def hosts(self) -> dict[int, str]:
        """Maps each member number to its host (`base.members.hosts_by_member`)."""
        return self._view.hosts

    def names(self, numbers: list[int]) -> list[str]:
        """Return the names of the members with these numbers. An unknown member is shown as "#number"."""
        names = self._view.names
        return [names.get(number, f"#{number}") for number in numbers]

    @property
    def has_withdrawn(self) -> bool:
        """True if this node's disk hangs or fails. All peers then count as disconnected, through no fault of theirs."""
        return self._read_only_mode.has_cause(Cause.WITHDRAWN)

    def failure(self, kind: FailureKind, message: str, missing: list[int], code: Code | None = None) -> Failure:
        """Build a `Failure` that lists the members in `missing` by name, unless this node is the cause."""
        if self.has_withdrawn:
            return Failure(kind, WITHDRAWN_ERROR)
        return Failure(kind, message, self.names(sorted(missing)), code=code)

    def too_few_replicas_failure(
        self, message: str, missing: list[int], lagging: Container[int], spare: int
    ) -> Failure:
        """Return the failure for a request that the replicas in `missing` have not answered.

        `spare` is how many replicas the request can do without. The replicas in `lagging` are up, but still catching
        up. If the request would succeed once they have caught up, the failure asks the caller to retry.
        """
        away = [one for one in missing if one not in lagging]
        behind = [one for one in missing if one in lagging]
        if behind:
            message += f"; still catching up on missed writes: {', '.join(self.names(sorted(behind)))}"
        if behind and len(away) <= spare:
            return Failure("unavailable", message, self.names(sorted(away)), CATCH_UP_PAUSE_MS, code=Code.CATCHING_UP)
        return self.failure("unavailable", message, away)

    def no_majority(self, message: str, replicas: Sequence[int]) -> Failure:
        """Return the failure for a request that got no majority of `replicas`. It names the unreachable ones.

        If only a minority is unreachable, the others must be catching up, so the failure asks the caller to retry.
        """
        away = [one for one in replicas if not self.usable(one)]
        if 2 * len(away) < len(replicas):
            return Failure("unavailable", message, self.names(sorted(away)), CATCH_UP_PAUSE_MS, code=Code.CATCHING_UP)
        return self.failure("unavailable", message, away)

    def on_probe(self, member: int, message: Probe, age_ms: float) -> None:
        self.send(member, ProbeReply(message.id))

    def on_connected(self, member: int) -> None:
        self.disconnected.pop(member, None)
        self.detector.on_connected(member, self._ports.clock.monotonic_ms())

    def on_disconnected(self, member: int, now_ms: float) -> None:
        if member in self._view.names:
            self.disconnected.setdefault(member, now_ms)

    def on_round_trip(self, member: int, is_read: bool, waited_ms: float, weight: int, now_ms: float) -> None:
        """Record the latency of a replica's answer. Only some answers are timed, so each counts `weight` times."""
        self.detector.on_answer(member, waited_ms, weight)

    def tick(self, now_ms: float) -> None:
        self.detector.tick(now_ms)

    def on_stall(self, now_ms: float) -> None:
        """Note that this node itself was stalled until now, so that missing answers do not count against its peers."""
        self._ports.count("own_stalls")
        self.detector.on_own_stall(now_ms)

    def _check_silence(self, now_ms: float, late_ms: float) -> None:
        """Find the peers that have stopped responding (`silence`), and let the operations ask other replicas.

        This runs on each tick of the request timer. In a healthy cluster, hardly any operation is old enough to check.
        """
        if late_ms > TIMER_LATE_MS:
            return
        asked_ms: dict[int, float] = {}
        for operation in islice(self.requests.aged_operations(), OPERATIONS_CHECKED_MAX):
            for member, when_ms in operation.owed():
                if when_ms < asked_ms.get(member, now_ms - SILENCE_MS_MIN):
                    asked_ms[member] = when_ms
        heard_ms = self._ports.transport.heard_ms
        quiet_ms = {member: now_ms - max(when_ms, heard_ms(member)) for member, when_ms in asked_ms.items()}
        for member in self.detector.update_silent_peers(quiet_ms, now_ms, self._view.other_hosts):
            self._ports.count("peers_silent")
            for operation in self.requests.operations(list(self.requests.pending)):
                operation.on_silent(member)
