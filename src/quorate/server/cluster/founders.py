"""Ensures that the nodes in one `--peers` list create exactly one cluster together.

A node with an empty directory is a candidate. It contacts all others on its list once a second, and answers their
requests. If one of them is a member of a cluster, the node asks to join that. Only if all others are candidates with
the same list does the node with the lowest address found a cluster, with all of them as members. The others find
themselves in its ring at their next request.

A member never becomes a candidate again, unless it loses its disk. So if all nodes were candidates at the same moment,
no disk holds a cluster of this list, and the founder can safely create one. To prove that there was such a moment, the
founder collects two answers from each node under the same id, and has all first answers before it requests any second
one. A delayed reply from a member that has since been lost could still turn a candidate into a member. So once a node
has answered the founder, it ignores members' replies to its earlier requests.

If a node fails:

    the founder, before it has written the cluster     nothing has happened, and it starts again
    the founder, before another node has the cluster   it resumes its cluster, and the others find it
    the founder's disk, before another node has it     it founds another; the first stored nothing
    the founder's disk, after that                     the other members give it its identity back
    another node's disk                                the other members give it its identity back

The nodes that are present do not elect a founder. If they did, a subset of the nodes, or a node that lost its disk,
could found a second cluster.
"""

from __future__ import annotations

from math import inf
from typing import NamedTuple

from quorate.metadata.messages import Candidacy
from quorate.node.admin.plans.candidates import invalid_reason


class _PresentCandidate(NamedTuple):
    candidacy: Candidacy
    since_s: float
    """When the node's first answer arrived. It has answered every request since then."""
    asked_s: float
    """When this node sent the request that the other node answered most recently."""


class Founders:
    """Tracks which nodes in the `--peers` list of the candidate `own` are candidates too. Times are in seconds, on the
    monotonic clock."""

    def __init__(self, own: Candidacy) -> None:
        self._own_candidacy = own
        self._present_candidates: dict[str, _PresentCandidate] = {}
        self._answered_founder_s = -inf
        """When this node last answered the founder, which is the first node on the list."""

    def on_asked(self, candidacy: Candidacy, now_s: float) -> None:
        """Record that this node, while still a candidate, has answered another candidate's request."""
        if candidacy.peer_address == self._own_candidacy.peers[0]:
            self._answered_founder_s = now_s

    def accepts_reply(self, asked_s: float) -> bool:
        """True if this node may become a member through the reply to a request that it sent at `asked_s`."""
        return asked_s > self._answered_founder_s

    def on_answer(self, address: str, candidacy: Candidacy, asked_s: float, now_s: float) -> str:
        """Record that the node at `address` has answered as a candidate to the request sent at `asked_s`.

        Return why no cluster can be founded with that node, or an empty string if one can.
        """
        fault = self._why_cannot_found_with(address, candidacy)
        if fault:
            self.on_silence(address)
            return fault
        before = self._present_candidates.get(address)
        same = before is not None and before.candidacy == candidacy
        self._present_candidates[address] = _PresentCandidate(
            candidacy, before.since_s if before and same else now_s, asked_s
        )
        return ""

    def on_silence(self, address: str) -> None:
        """Record that the node at `address` did not answer, or is not a candidate."""
        self._present_candidates.pop(address, None)

    @property
    def missing(self) -> list[str]:
        """Return the addresses on the list that have not answered as candidates with the same list."""
        others = [address for address in self._own_candidacy.peers if address != self._own_candidacy.peer_address]
        return [address for address in others if address not in self._present_candidates]

    @property
    def is_first(self) -> bool:
        """True if this node has the lowest address on the list, and so is the one that founds the cluster."""
        return self._own_candidacy.peer_address == self._own_candidacy.peers[0]

    def founding_members(self) -> list[Candidacy]:
        """Return the members of the cluster that this node should found now, or an empty list if it must wait."""
        if self.missing or not self.is_first:
            return []
        present = self._present_candidates.values()
        if max(one.since_s for one in present) > min(one.asked_s for one in present):
            return []
        return [
            self._own_candidacy,
            *(self._present_candidates[address].candidacy for address in self._own_candidacy.peers[1:]),
        ]

    def _why_cannot_found_with(self, address: str, candidacy: Candidacy) -> str:
        own = self._own_candidacy
        if fault := invalid_reason(candidacy):
            return f"cannot be a member: {fault}"
        if candidacy.peers != own.peers:
            only_there = ", ".join(peer for peer in candidacy.peers if peer not in own.peers) or "nothing"
            only_here = ", ".join(peer for peer in own.peers if peer not in candidacy.peers) or "nothing"
            return (
                f"has another --peers list: only {candidacy.name} has {only_there}, and only {own.name} has"
                f" {only_here}. Start all nodes with the same list"
            )
        if candidacy.peer_address != address:
            return f"is {candidacy.name}, whose address is {candidacy.peer_address}. Name each node once in --peers"
        taken = {own.name: own.peer_address}
        taken |= {one.candidacy.name: at for at, one in self._present_candidates.items() if at != address}
        if candidacy.name in taken:
            return (
                f"has the same name as {taken[candidacy.name]}: '{candidacy.name}'. Start one of them with another "
                "--name"
            )
        return ""
