"""Tracks candidates: the nodes that are waiting to join the cluster.

A candidate announces itself about once a second to every member that it can reach, so an operator can admit it through
any of them. A candidate that stops announcing is forgotten. If there are too many, the one with the oldest announcement
is dropped.

A candidate that has a member's name is assumed to be that member, restarted with an empty disk. The candidate gets the
member's identity automatically once members with half of the ring's votes have failed to reach the old process. If
another host is unreachable too, the network may be split, and an operator must decide. If the old and the new process
ever both connect, the members refuse one of them (`node.admin.peers.known_incarnations`).
"""

import logging
from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.limits import MEMBER_TEXT_CHARACTERS_MAX, MEMBER_WEIGHT_MAX, WORKERS_MAX
from quorate.base.members import Member
from quorate.base.plain_text import quote_shell_word
from quorate.dynamo.gossip.peers import WITHDRAWN_ERROR
from quorate.interface.reports.documents import CandidateDocument
from quorate.metadata.client_settings import ClientSettings, differing_settings
from quorate.metadata.contents import without_secrets
from quorate.metadata.messages import Candidacy, CandidacyReply
from quorate.metadata.plans.removal_advice import names_for_command
from quorate.metadata.secrets import node_id_of_key
from quorate.metadata.workers import former_member, named_hosts, nodes_named, split_worker_name, workers_of
from quorate.net.address import split_address
from quorate.net.waits import pause, run
from quorate.node.admin.plans.reachable_members import find_reachable
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.obstacles import removal_command

log = logging.getLogger(__name__)

CANDIDATES_MAX: Final = 256
CANDIDATE_EXPIRY_MS: Final = 15_000.0
CANDIDATE_OVERDUE_MS: Final = 7_000.0
"""A running candidate contacts each member every one to five seconds (`server.cluster.candidacy_rounds`)."""
_POLL_MS: Final = 50.0
_NODE_ID_DIGITS: Final = 32
assert WORKERS_MAX <= CANDIDATES_MAX, "all workers of a host can wait to be joined by one plan"


class Candidates(Component):
    """The nodes that have recently asked to join the cluster."""

    def __init__(self, node: NodeContext, own_settings: Callable[[], ClientSettings]) -> None:
        super().__init__(node)
        self._announcements: dict[str, tuple[Candidacy, float]] = {}
        self.on_announcement: list[Callable[[bool], None]] = []
        self._own_settings = own_settings

    def on_candidacy(self, message: Candidacy, answer: Callable[[CandidacyReply], None]) -> None:
        """Record a candidate's announcement. Answer with the current ring, and with the reason if it is refused."""
        members = self._view.ring.members
        known = any(member.id == message.id for member in members)
        ring = self._rings.chain.confirmed
        if not known or message.id != node_id_of_key(message.key):
            ring = without_secrets(ring)
        reply = CandidacyReply(ring, self._rejection_reason(message), self._ports.options.grace_ms // 1000)
        former = former_member(members, message.name)
        if not reply.refused and not known and former is not None and self._view.is_member:
            run(self._restore_identity(former, reply), answer)
            return
        # A node with the name of a host starts that host's workers instead (`server.cluster.returning_host`).
        if not reply.refused and not known and not workers_of(members, message.name):
            self._record_announcement(message)
            for listener in self.on_announcement:
                listener(bool(message.spare_workers))
        answer(reply)

    def current_candidates(self) -> list[tuple[Candidacy, float]]:
        """Return the latest announcement of each current candidate, with its monotonic time of arrival."""
        now_ms = self._ports.clock.monotonic_ms()
        members = {member.id: True for member in self._view.ring.members}
        self._announcements = {
            id: found
            for id, found in self._announcements.items()
            if now_ms - found[1] <= CANDIDATE_EXPIRY_MS and id not in members
        }
        return list(self._announcements.values())

    def candidates_named(self, name: str, if_member: str = "") -> list[Candidacy]:
        """Return the candidate with this name or id, or all waiting workers of the host with this name.

        Raises `CallerError` if there is none. If the node has already joined, the error message ends with the advice
        `if_member`.
        """
        present = [found for found, _ in self.current_candidates()]
        found = nodes_named(present, name)
        for candidate in found:
            same = sum(other.name == candidate.name for other in found)
            if same > 1:
                raise CallerError(
                    f"{same} waiting nodes are named '{candidate.name}'. Choose one by its id, which `quorate members "
                    "--json` shows"
                )
        if not found and nodes_named(self._view.ring.members, name):
            raise CallerError(f"{name} is already a member{if_member}")
        if not found:
            known = ", ".join(candidate.name for candidate in present) or "none"
            host, _ = split_worker_name(name) or (name, 0)
            raise CallerError(
                f"no node named '{name}' is waiting to join (waiting nodes: {known}); start it with `quorate start "
                f"--name {quote_shell_word(host)} --data DIR --join {self._own_peer_address()} --workers auto`"
            )
        return found

    def in_region(self, region: str) -> list[Candidacy]:
        """Return the candidates in `region`, in the same order on every member. Raises `CallerError` if none."""
        present = sorted((found for found, _ in self.current_candidates()), key=lambda one: (one.name, one.id))
        found = [candidate for candidate in present if candidate.region == region]
        if not found:
            known = ", ".join(f"{one.name} in {one.region or 'no region'}" for one in present) or "none"
            raise CallerError(
                f"no node in region '{region}' is waiting to join (waiting nodes: {known}). Start it with `quorate "
                f"start --name NAME --data DIR --region {region} --join {self._own_peer_address()}`"
            )
        return found

    async def wait_for_announcements(self, members: Sequence[Member]) -> None:
        """Wait until each candidate among `members` has announced itself again, or is overdue. Members may be unable
        to connect to a candidate, so they cannot probe it."""
        clock = self._ports.clock
        began_ms = clock.monotonic_ms()
        while any(
            clock.monotonic_ms() - CANDIDATE_OVERDUE_MS <= when_ms < began_ms
            for when_ms in self._announcement_times_ms(members).values()
        ):
            await pause(self._ports, _POLL_MS)

    def silence_warnings(self, members: Sequence[Member]) -> list[str]:
        """Warn of the candidates among a plan's `members` that are overdue."""
        due_ms = self._ports.clock.monotonic_ms() - CANDIDATE_OVERDUE_MS
        silent = [number for number, when_ms in self._announcement_times_ms(members).items() if when_ms < due_ms]
        return [
            f"{name}: no longer asking to join, and probably stopped. Start it first. Otherwise the change waits for a "
            "minute, and is then aborted"
            for name in names_for_command(members, silent)
        ]

    def _announcement_times_ms(self, members: Sequence[Member]) -> dict[int, float]:
        times_ms = {one.id: when_ms for one, when_ms in self.current_candidates()}
        return {member.number: times_ms[member.id] for member in members if member.id in times_ms}

    def setting_warnings(self, members: Sequence[Member]) -> list[str]:
        """Warn of each candidate among a plan's `members` whose settings would fail some clients."""
        waiting = {one.id: one for one, _ in self.current_candidates()}
        own, own_name = self._own_settings(), self._peers.names([self._ports.number])[0]
        return [
            f"{name} differs from {own_name} in {', '.join(settings)}, so clients may fail there. Restart it with the "
            "members' settings first"
            for name, workers in named_hosts([member for member in members if member.id in waiting])
            if (settings := differing_settings([waiting[one.id] for one in workers], own))
        ]

    def rows(self) -> list[CandidateDocument]:
        """Describe each current candidate for `quorate members`."""
        now_ms = self._ports.clock.monotonic_ms()
        return [
            CandidateDocument(
                one.name,
                one.id,
                one.host,
                one.zone,
                one.weight,
                one.peer_address,
                one.client_address,
                round((now_ms - when_ms) / 1000, 1),
                one.region,
                bool(one.spare_workers),
            )
            for one, when_ms in sorted(self.current_candidates(), key=lambda pair: pair[0].name)
        ]

    async def _restore_identity(self, former: Member, reply: CandidacyReply) -> CandidacyReply:
        """Give a node with an empty disk the identity of member `former`, unless the old process may still run."""
        if not self._view.serves:
            return replace(reply, waits_for=self._rings.why_not_serving)
        members = self._view.ring.members
        present, witnesses = await find_reachable(self._node, [former.number])
        down = self._peers.unusable()
        if present:
            by = ", ".join(names_for_command(members, present[former.number]))
            text = (
                f"a member named '{former.name}' is running at {former.peer_address} and answered {by} just now. "
                "Start a new node with another --name. To give that member an empty disk, stop it first"
            )
            return replace(reply, refused=text)
        if self._peers.has_withdrawn:
            return replace(reply, waits_for=WITHDRAWN_ERROR)
        if not self._rings.chain.votes.blocks_majority(witnesses):
            text = (
                f"only {', '.join(names_for_command(members, witnesses))} can be reached, and at least half of the "
                f"votes must confirm that the old {former.name} has stopped. Start the others. If they are lost for "
                "good, run "
                f"{removal_command(self._view, down, may_plan=False)}"
            )
            return replace(reply, waits_for=text)
        if elsewhere := [member for member in members if member.number in down and member.host != former.host]:
            missing = ", ".join(names_for_command(members, [member.number for member in elsewhere]))
            text = (
                f"{missing} cannot be reached either, so the network may be split, and {former.name} may still run."
                f" Start {missing}. If it is lost for good, run"
                f" {removal_command(self._view, [member.number for member in elsewhere])}"
            )
            return replace(reply, waits_for=text)
        log.info(
            "%s has returned with an empty disk; it gets its former identity, and copies its data from the other "
            "replicas",
            former.name,
        )
        return replace(reply, ring=self._rings.chain.confirmed, returns_as=former.id)

    def _record_announcement(self, message: Candidacy) -> None:
        self._announcements.pop(message.id, None)
        if len(self._announcements) >= CANDIDATES_MAX and len(self.current_candidates()) >= CANDIDATES_MAX:
            del self._announcements[next(iter(self._announcements))]
        # The `pop` above makes this entry go last, so the first entry is always the oldest.
        self._announcements[message.id] = (message, self._ports.clock.monotonic_ms())

    def _own_peer_address(self) -> str:
        ring = self._view.ring
        own = [member for member in ring.members if member.number == self._ports.number]
        return own[0].peer_address if own else "HOST:PEERPORT"

    def _rejection_reason(self, message: Candidacy) -> str:
        """Return the reason why this candidate can never join, or "" if it can."""
        if any(gone.id == message.id for gone in self._view.ring.departed):
            return (
                f"{message.name} was removed from this cluster. Start it with an empty data directory to join as a "
                "new node"
            )
        return invalid_reason(message)


def invalid_reason(message: Candidacy) -> str:
    """Return the reason why a candidate's description of itself is invalid, or "" if it is valid."""
    texts = (message.name, message.host, message.zone, message.region, message.software, message.engine)
    if len(message.id) != _NODE_ID_DIGITS or not message.name or max(map(len, texts)) > MEMBER_TEXT_CHARACTERS_MAX:
        return "the joining node sent a malformed description of itself"
    if not 1 <= message.weight <= MEMBER_WEIGHT_MAX:
        return f"a weight must be from 1 to {MEMBER_WEIGHT_MAX}; the joining node has {message.weight}"
    for address in (message.peer_address, message.client_address, message.http_address):
        if len(address) > MEMBER_TEXT_CHARACTERS_MAX:
            return (
                f"an address of the joining node has more than {MEMBER_TEXT_CHARACTERS_MAX} characters. Use a shorter "
                "one"
            )
        try:
            split_address(address)
        except CallerError as error:
            return f"an address of the joining node is invalid: {error}"
    return ""


def as_member(candidate: Candidacy, number: int) -> Member:
    """Return the member that `candidate` becomes. Every field but `number` comes from the candidate's announcement."""
    return Member(number, **{name: getattr(candidate, name) for name in Member.__struct_fields__[1:]})
