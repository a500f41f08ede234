"""Chooses the node that Sentinel clients use as the master of one replica group's databases.

No node takes the role from a working master, because at each switch some clients drop their connections and resend
commands. If the master reports that it is not ready, or no node reaches it, the first ready node of the candidates
follows. That node *claims* the role with the next epoch. Answers to probes spread the highest claim. For example, n1
fails in epoch 1, and n2 claims epoch 2. When n1 returns, it probes the others before it names a master, and so names
n2, until n2 hands the role back (`master_return`). A master that is sick or far hands it over in the same way.

Claims need neither a vote nor a disk. While nodes disagree, no data is at risk, because any node serves any key.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from quorate.api.resp.peers.topology import Topology
from quorate.base.failure import Failure
from quorate.base.members import Member, host_votes
from quorate.interface.store import Store
from quorate.metadata.placement.leaders import Voters

CLAIM_QUESTION: Final = [b"SENTINEL", b"CLAIM"]
"""A probe. The group's voters follow, except for `MAIN_GROUP`."""
MAIN_GROUP: Final[Voters] = ()
"""Stands for the group of database 0, whichever voters it has."""
_CALM_TICKS: Final = 5
"""In other groups, a working master is probed only this often, because there may be 15 of them. A broken connection
is still noticed at the next tick."""
_CALM_FOLLOWER_TICKS: Final = 25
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


class MasterChoice:
    """Tracks which node the Sentinel clients of one group should use as their master."""

    def __init__(
        self,
        group: Voters,
        store: Store,
        topology: Topology,
        is_ready_here: Callable[[], bool],
        on_chosen: Callable[[MasterChoice], None],
    ) -> None:
        self.group = group
        self._store = store
        self._topology = topology
        self._is_ready_here = is_ready_here
        self._on_chosen = on_chosen
        self._watched_count = len(group) or _WATCHED_CANDIDATES
        self.master: Member | None = None
        """The most recently chosen master. It keeps its value while `is_down` is true."""
        self.is_down = True
        """True if no ready node is known."""
        self.claim = Claim()
        self._resigned: Claim | None = None
        """The claim whose master has last answered that it is not ready. Peers that still confirm it are behind."""
        self._reports: dict[int, _Report] = {}
        self.ready: list[Member] | None = None
        """The ready candidates. None while some have yet to answer."""
        self.voters = group
        self._ticks = 0
        self._last_ready_ticks: dict[int, int] = {}
        self._probes_in_flight: set[int] = set()
        self._waiters: list[Callable[[None], None]] = []
        self._down_ticks = 0
        self.stable_ticks = 0
        """For how long there has been a `returning_master`."""

    def candidates(self) -> list[Member]:
        """Return all members, in their order of preference as master."""
        view = self._topology.view()
        return view.candidates_for(self.group or view.voters)

    def is_candidate(self) -> bool:
        """True if this node is among the first to become the master."""
        return any(one.number == self._store.self_number() for one in self.candidates()[: self._watched_count])

    def when_chosen(self, resume: Callable[[None], None]) -> None:
        """Call `resume` once `master` and `is_down` are up to date. This waits for a probe if a candidate is new or has
        become unreachable, because clients ask as soon as their connection breaks, and some give up if they get a dead
        address."""
        for number, report in list(self._reports.items()):
            if report.is_ready and not self._store.reachable(number):
                self._forget_report(number)
        self._waiters.append(resume)
        self.choose_master()

    def named_master(self) -> Member | None:
        """Return the node to send clients to. A node that is cut off names the probable master of the other side,
        because Lettuce never asks a second Sentinel if it can connect to the first."""
        if not self.is_down:
            return self.master
        if self._down_ticks < _DISCONNECT_AFTER_TICKS:
            return None
        seen = self._last_ready_ticks
        recent = max(seen.values(), default=0) - _RECENT_TICKS
        silent = [one for one in self.candidates() if self._reports.get(one.number) == _Report()]
        return max(
            silent, key=lambda one: (seen.get(one.number, 0) >= recent, one.number == self.claim.member), default=None
        )

    def possible_replicas(self) -> list[Member]:
        watched = self.candidates()[: self._watched_count]
        others = [one for one in watched if one != self.master and self._store.reachable(one.number)]
        return self._without_avoided(others)

    def _without_avoided(self, members: list[Member]) -> list[Member]:
        return [one for one in members if one == self.master or self._store.is_fit_to_lead(one.number)]

    def other_master(self) -> Member | None:
        """Return the working master, unless that is this node."""
        master = self.master
        return None if master is None or self.is_down or master.number == self._store.self_number() else master

    def probable_master(self) -> Member | None:
        """Return the node to send a client to that cannot wait for `when_chosen`."""
        known = [] if self.master is None else [self.master]
        return next((one for one in [*known, *self.candidates()] if self._store.reachable(one.number)), None)

    @property
    def is_deciding(self) -> bool:
        return bool(self._waiters)

    @property
    def has_just_given_up(self) -> bool:
        return self._down_ticks == _DISCONNECT_AFTER_TICKS and self.master is not None

    def answer_probe(self) -> list[bytes]:
        master = self.claim.member
        confirms = self._is_ready(master) and self._store.reachable(master)
        return [b"%d" % field for field in (self._is_ready_here(), confirms, *self.claim)]

    def on_resignation(self) -> None:
        self._reports.clear()
        self.choose_master()

    def tick(self) -> None:
        self._ticks += 1
        for number in list(self._reports):
            if self._ticks % self._probe_interval_ticks(number) == 0:
                self._probe_member(number)
            elif self._is_ready(number):
                self._last_ready_ticks[number] = self._ticks
        if self._waiters or self._ticks % self._probe_interval_ticks(self.claim.member) == 0:
            self.choose_master()
        self._down_ticks = self._down_ticks + 1 if self.is_down else 0
        self.stable_ticks = self.stable_ticks + 1 if self.returning_master() else 0

    def returning_master(self) -> int:
        """Return the group's preferred leader, if this node is the master in its place, it is ready, and its whole host
        is up. Otherwise return 0. Where all databases share one group, a switch would balance nothing, so only a
        master that is sick or far makes it."""
        own = self._store.self_number()
        if self.claim.member != own or self.is_down:
            return 0
        preferred, *others = self.candidates()
        if preferred.number == own or not self._is_ready(preferred.number):
            return 0
        host = [preferred, *(one for one in others if one.host == preferred.host)]
        is_up = all(self._store.reachable(one.number) for one in host)
        view = self._topology.view()
        is_wanted = view.spreads_databases or own in view.avoided
        return preferred.number if is_up and is_wanted and not view.is_avoided(preferred) else 0

    def has_failed(self, number: int) -> bool:
        """True if a peer is unreachable, or was not ready at its last probe."""
        return not self._store.reachable(number) or (number in self._reports and not self._is_ready(number))

    def on_claim(self, claim: Claim) -> None:
        self._adopt_if_newer(claim)
        self.choose_master()

    def _adopt_if_newer(self, claim: Claim) -> None:
        if claim > self.claim:
            self.claim = claim
            self._reports.pop(claim.member, None)  # The report may be older than the claim.

    def _probe_interval_ticks(self, number: int) -> int:
        master = self.claim.member
        is_settled = self.master is not None and self.master.number == master and not self.is_down
        is_heard = is_settled and self._store.reachable(master) and self._reports.get(master) != _Report()
        if self.group == MAIN_GROUP or not is_heard:
            return 1
        is_healthy_follower = number != master and self._is_ready(number) and self._store.reachable(number)
        return _CALM_FOLLOWER_TICKS if is_healthy_follower and not self.stable_ticks else _CALM_TICKS

    def _is_ready(self, number: int) -> bool:
        if number == self._store.self_number():
            return self._is_ready_here()
        return number in self._reports and self._reports[number].is_ready

    def _probe_member(self, number: int) -> None:
        if number not in self._probes_in_flight:
            self._probes_in_flight.add(number)
            question = [*CLAIM_QUESTION, *(b"%d" % voter for voter in self.group)]
            self._store.notifications.ask(question, partial(self._on_probed, number), number)

    def _on_probed(self, number: int, answer: list[bytes] | Failure) -> None:
        self._probes_in_flight.remove(number)
        known = (self.claim, self._resigned, self._reports.get(number))
        if isinstance(answer, Failure):
            report = _Report()
            if self._is_ready(number):
                self._forget_report(number)
        elif len(answer) == 4:
            is_ready, confirms, epoch, member = map(int, answer)
            claim = Claim(epoch, member)
            self._adopt_if_newer(claim)
            report = _Report(True, bool(is_ready), claim if confirms else None)
            if number == self.claim.member:
                self._resigned = None if is_ready else self.claim
        else:
            report = _Report(True, not answer)
        self._reports[number] = report
        if report.is_ready:
            self._last_ready_ticks[number] = self._ticks
        if self._waiters or known != (self.claim, self._resigned, report):
            self.choose_master()

    def _forget_report(self, number: int) -> None:
        self._reports.pop(number, None)
        if number == self.claim.member:  # Ask the others again whether they still reach the master.
            self._reports = {peer: report for peer, report in self._reports.items() if report.confirms is None}

    def _watched_members(self) -> list[Member]:
        """Return the candidates to probe, in their order."""
        if not self._store.serves:
            return []
        self.voters = self.group or self._topology.view().voters
        watched = []
        has_choice = False
        for place, member in enumerate(self.candidates()):
            number = member.number
            if place < self._watched_count or not has_choice or number == self.claim.member:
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

    def _must_follow_database(self) -> bool:
        """True if the master stores none of its databases, as after a plan, and a node that does is ready.

        Where all databases share one group, the master stays, and forwards its commands.
        """
        is_outside = self.claim.member not in self.voters and any(map(self._is_ready, self.voters))
        return is_outside and self._topology.view().spreads_databases

    def _has_just_lost(self, number: int) -> bool:
        ready_tick = self._last_ready_ticks.get(number)
        return not self._is_ready(number) and ready_tick is not None and self._ticks - ready_tick < _HEARSAY_WAIT_TICKS

    def choose_master(self) -> None:
        watched = {member.number: member for member in self._watched_members()}
        self._reports = {number: report for number, report in self._reports.items() if number in watched}
        for number in filter(self._lacks_report, watched):
            self._probe_member(number)
        if self.claim.member in watched and self._does_claim_hold() and not self._must_follow_database():
            if self._has_just_lost(self.claim.member):
                return
            chosen: Member | None = watched[self.claim.member]
        elif any(map(self._lacks_report, watched)):
            return
        else:
            chosen = self._choose_successor(list(watched.values()))
        self.master = chosen or self.master
        self.is_down = chosen is None
        self.ready = None
        if not any(map(self._lacks_report, watched)):
            self.ready = self._without_avoided([one for one in watched.values() if self._is_ready(one.number)])
        self._on_chosen(self)
        waiting = self._waiters
        self._waiters = []
        for resume in waiting:
            resume(None)

    def _choose_successor(self, watched: list[Member]) -> Member | None:
        """Return the first ready candidate, and claim the role if that is this node.

        A node that steps aside, because it has been sick or far, claims the role for its choice. That one may not know
        of the sickness, and each would wait for the other's claim.
        """
        chosen = next((member for member in watched if self._is_ready(member.number)), None)
        silent = [number for number, report in self._reports.items() if not report.has_answered]
        if silent and host_votes(watched).is_majority(silent):
            return chosen if self.master in (None, chosen) or self._down_ticks >= _MINORITY_WAIT_TICKS else None
        own = self._store.self_number()
        steps_aside = self._is_ready_here() and not self._store.is_fit_to_lead(own)
        if chosen is not None and (chosen.number == own or steps_aside):
            self.claim = Claim(self.claim.epoch + 1, chosen.number)
        return chosen
