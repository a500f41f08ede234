"""Chooses the node that Sentinel clients use as their master, and announces when that changes.

A working master stays, because at each switch some clients drop their connections and resend commands. If it reports
that it is not ready, or no node reaches it, the first ready node of `View.candidates` follows. That node *claims* the
role with the next epoch. Answers to probes spread the highest claim. For example, n1 fails in epoch 1, and n2 claims
epoch 2. When n1 returns, it probes the others before it names a master, and so names n2.

Claims need neither a vote nor a disk. While nodes disagree, no data is at risk, because any node serves any key.

Nodes start probing each other's readiness only after a client has used one of them as a Sentinel.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from quorate.api.resp.peers.replica_roles import ReplicaRoles
from quorate.api.resp.peers.topology import Topology
from quorate.api.resp.subscriptions import Subscriptions
from quorate.base.failure import Failure
from quorate.base.members import Member
from quorate.base.ports import Clock, Scheduler
from quorate.base.tasks import Tasks
from quorate.interface.store import Store
from quorate.metadata.redis_settings import SENTINEL_NAME
from quorate.net.address import split_address

PROBE_QUESTION: Final = [b"SENTINEL"]
_CLAIM_QUESTION: Final = [b"SENTINEL", b"CLAIM"]
_RESIGNATION: Final = [b"SENTINEL", b"RESIGNED"]
_PROBE_INTERVAL_MS: Final = 200
_WATCHED_CANDIDATES: Final = 5
"""Later candidates are probed only if none of these is ready."""
_MINORITY_WAIT_TICKS: Final = 5
"""How long a node that reaches only a minority delays a switch. It has probably just stalled, or is being cut off."""
_HEARSAY_WAIT_TICKS: Final = 3
"""How long clients wait if this node has just lost the master, and a peer still confirms it. The peer may not have
noticed the crash yet, and node-redis retries a dead address forever."""
_RECENT_TICKS: Final = 25
_DISCONNECT_AFTER_TICKS: Final = 10
"""After this many probe intervals without a ready node, this node disconnects its clients so that they try another."""


class Claim(NamedTuple):
    epoch: int = 0
    member: int = 0


class _Report(NamedTuple):
    """The result of a probe."""

    has_answered: bool = False
    is_ready: bool = False
    confirms: Claim | None = None
    """The peer's claim, if the peer itself finds that master ready."""


class Sentinel:
    """Tracks which node Sentinel clients should use as their master."""

    def __init__(
        self,
        store: Store,
        topology: Topology,
        subscriptions: Subscriptions,
        clock: Clock,
        scheduler: Scheduler,
        tasks: Tasks,
        disconnect_clients: Callable[[], None],
    ) -> None:
        self._store = store
        self._topology = topology
        self._subscriptions = subscriptions
        self._tasks = tasks
        self._disconnect_clients = disconnect_clients
        self.roles = ReplicaRoles(store, clock, scheduler)
        self.name = SENTINEL_NAME
        self.master: Member | None = None
        """The most recently chosen master. It keeps its value while `is_down` is true."""
        self.is_down = True
        """True if no ready node is known."""
        self.claim = Claim()
        self._resigned: Claim | None = None
        """The claim whose master has last answered that it is not ready. Peers that still confirm it are behind."""
        self._reports: dict[int, _Report] = {}
        self._replicas: list[Member] = []
        """The ready nodes other than the master, as last announced."""
        self._voters: tuple[int, ...] = ()
        self._is_finishing = False
        self._ticks = 0
        self._last_ready_ticks: dict[int, int] = {}
        self._probes_in_flight: set[int] = set()
        self._waiters: list[Callable[[None], None]] = []
        self._down_ticks = 0
        self._probe_task = tasks.add("sentinel", self._probe_and_choose)

    def watch(self) -> None:
        """Start probing the master, and make the other nodes do so too, because this node may be the next to fail."""
        if self._probe_task.state == "idle":
            self._probe_task.wake()
            self._store.notifications.ask(PROBE_QUESTION, lambda answers: None)

    def when_chosen(self, resume: Callable[[None], None]) -> None:
        """Call `resume` once `master` and `is_down` are up to date. This waits for a probe if a candidate is new or has
        become unreachable, because clients ask as soon as their connection breaks, and some give up if they get a dead
        address."""
        self.watch()
        for number, report in list(self._reports.items()):
            if report.is_ready and not self._store.reachable(number):
                self._forget_report(number)
        self._waiters.append(resume)
        self._choose_master()

    def named_master(self) -> Member | None:
        """Return the node to send clients to. A node that is cut off names the probable master of the other side,
        because Lettuce never asks a second Sentinel if it can connect to the first."""
        if not self.is_down:
            return self.master
        if self._down_ticks < _DISCONNECT_AFTER_TICKS:
            return None
        seen = self._last_ready_ticks
        recent = max(seen.values(), default=0) - _RECENT_TICKS
        silent = [one for one in self._topology.view().candidates if self._reports.get(one.number) == _Report()]
        return max(
            silent, key=lambda one: (seen.get(one.number, 0) >= recent, one.number == self.claim.member), default=None
        )

    def possible_replicas(self) -> list[Member]:
        watched = self._topology.view().candidates[:_WATCHED_CANDIDATES]
        return [one for one in watched if one != self.master and self._store.reachable(one.number)]

    def other_master(self) -> Member | None:
        """Return the working master, unless that is this node."""
        master = self.master
        return None if master is None or self.is_down or master.number == self._store.self_number() else master

    def preferred_leader(self, voters: tuple[int, ...]) -> int:
        """Return the master for the default bucket's group, which saves its clients a hop. Otherwise return 0."""
        return self.claim.member if voters == self._voters and self.claim.member in voters else 0

    def keep_role(self) -> None:
        """Stay the master during a stop, until `resign`. At a switch, go-redis would resend the commands in flight."""
        self._is_finishing = not self.is_down and self.other_master() is None

    def resign(self) -> None:
        """Make all nodes switch now, so that none sends this node's clients back to it."""
        if self._is_finishing:
            self._is_finishing = False
            self._store.notifications.ask(_RESIGNATION, lambda answers: None)
            self._choose_master()

    def answer(self, question: list[bytes]) -> list[bytes]:
        """Answer a peer's question that begins with SENTINEL."""
        if self._probe_task.state == "idle":
            self._probe_task.wake()
        if question == _CLAIM_QUESTION:
            master = self.claim.member
            confirms = self._is_ready(master) and self._store.reachable(master)
            return [b"%d" % field for field in (self._is_ready_here(), confirms, *self.claim)]
        if question == _RESIGNATION:
            self._reports.clear()
            self._choose_master()
        return [] if self._is_ready_here() else [b"UNREADY"]

    def _is_ready_here(self) -> bool:
        return not self._tasks.stopped and (self._is_finishing or not self._store.lacking())

    def _is_ready(self, number: int) -> bool:
        if number == self._store.self_number():
            return self._is_ready_here()
        return number in self._reports and self._reports[number].is_ready

    def _probe_and_choose(self) -> float:
        self._ticks += 1
        for number in list(self._reports):
            self._probe_member(number)
        self._choose_master()
        self._down_ticks = self._down_ticks + 1 if self.is_down else 0
        if self._down_ticks == _DISCONNECT_AFTER_TICKS and self.master is not None:
            self._disconnect_clients()  # Many clients ask for the master only when they reconnect.
        return _PROBE_INTERVAL_MS

    def _probe_member(self, number: int) -> None:
        if number not in self._probes_in_flight:
            self._probes_in_flight.add(number)
            self._store.notifications.ask(_CLAIM_QUESTION, partial(self._on_probed, number), number)

    def _on_probed(self, number: int, answer: list[bytes] | Failure) -> None:
        self._probes_in_flight.remove(number)
        if isinstance(answer, Failure):
            report = _Report()
            if self._is_ready(number):
                self._forget_report(number)
        elif len(answer) == 4:
            is_ready, confirms, epoch, member = map(int, answer)
            claim = Claim(epoch, member)
            if claim > self.claim:
                self.claim = claim
                self._reports.pop(member, None)  # The report may be older than the claim.
            report = _Report(True, bool(is_ready), claim if confirms else None)
            if number == self.claim.member:
                self._resigned = None if is_ready else self.claim
        else:
            report = _Report(True, not answer)
        self._reports[number] = report
        if report.is_ready:
            self._last_ready_ticks[number] = self._ticks
        self._choose_master()

    def _forget_report(self, number: int) -> None:
        self._reports.pop(number, None)
        if number == self.claim.member:  # Ask the others again whether they still reach the master.
            self._reports = {peer: report for peer, report in self._reports.items() if report.confirms is None}

    def _watched_members(self) -> list[Member]:
        """Return the candidates to probe, in their order."""
        if not self._store.serves:
            return []
        view = self._topology.view()
        self._voters = view.voters
        watched = []
        has_choice = False
        for place, member in enumerate(view.candidates):
            number = member.number
            if place < _WATCHED_CANDIDATES or not has_choice or number == self.claim.member:
                watched.append(member)
                has_choice = has_choice or self._is_ready(number) or self._lacks_report(number)
        return watched

    def _lacks_report(self, number: int) -> bool:
        return number not in self._reports and number != self._store.self_number()

    def _does_claim_hold(self) -> bool:
        """True if the claim's master is ready. If it does not answer, a peer's word counts, or the two ends of a broken
        link would take the role from each other forever."""
        if self._reports.get(self.claim.member) == _Report() and self._resigned != self.claim:
            return any(report.confirms == self.claim for report in self._reports.values())
        return self._is_ready(self.claim.member)

    def _has_just_lost(self, number: int) -> bool:
        ready_tick = self._last_ready_ticks.get(number)
        return not self._is_ready(number) and ready_tick is not None and self._ticks - ready_tick < _HEARSAY_WAIT_TICKS

    def _choose_master(self) -> None:
        watched = {member.number: member for member in self._watched_members()}
        self._reports = {number: report for number, report in self._reports.items() if number in watched}
        for number in filter(self._lacks_report, watched):
            self._probe_member(number)
        if self.claim.member in watched and self._does_claim_hold():
            if self._has_just_lost(self.claim.member):
                return
            self._switch_master(watched[self.claim.member])
        elif any(map(self._lacks_report, watched)):
            return
        else:
            self._switch_master(self._choose_successor(list(watched.values())))
        if not any(map(self._lacks_report, watched)):
            self._announce_replicas([one for one in watched.values() if self._is_ready(one.number)])
        waiting = self._waiters
        self._waiters = []
        for resume in waiting:
            resume(None)

    def _choose_successor(self, watched: list[Member]) -> Member | None:
        """Return the first ready candidate, and claim the role if that is this node."""
        chosen = next((member for member in watched if self._is_ready(member.number)), None)
        if 2 * sum(not report.has_answered for report in self._reports.values()) > len(watched):
            return chosen if self.master in (None, chosen) or self._down_ticks >= _MINORITY_WAIT_TICKS else None
        if chosen is not None and chosen.number == self._store.self_number():
            self.claim = Claim(self.claim.epoch + 1, chosen.number)
        return chosen

    def _announce_replicas(self, ready: list[Member]) -> None:
        """Publish which replicas have come or gone, because node-redis and Lettuce ask again only after an event."""
        before = self._replicas
        self._replicas = [member for member in ready if member != self.master]
        if self.master is None:
            return
        events = [(b"+sdown", member) for member in before if member not in ready]
        events += [(b"+slave", member) for member in self._replicas if member not in before]
        for channel, member in events:
            host, port = split_address(member.client_address)
            self._publish_event(channel, f"slave {member.client_address} {host} {port} @ {self.name}", self.master)

    def _switch_master(self, new: Member | None) -> None:
        old, was_down = self.master, self.is_down
        self.master, self.is_down = new or old, new is None
        if old is None:
            return
        has_moved = new is not None and new.client_address != old.client_address
        if has_moved or self.is_down != was_down:
            # node-redis misses +switch-master, and asks for the master again only after +sdown or -sdown.
            self._publish_event(b"+sdown" if has_moved or self.is_down else b"-sdown", f"master {self.name}", old)
        if new is not None and has_moved:
            self._publish_event(b"+switch-master", self.name, old, new)

    def _publish_event(self, channel: bytes, subject: str, *members: Member) -> None:
        addresses = [str(part) for member in members for part in split_address(member.client_address)]
        self._subscriptions.deliver(channel, " ".join([subject, *addresses]).encode(), sharded=False)
