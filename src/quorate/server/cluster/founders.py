"""Ensures that the nodes in one `--peers` list create exactly one cluster together.

A node with an empty directory is a candidate. It contacts the others on its list (`candidacy_rounds`), and answers
their requests. If one of them is a member of a cluster, the node asks to join that. Only if all others are candidates
with the same list does the node with the lowest address found a cluster, with all of them as members. The others find
themselves in its ring at their next request.

A member never becomes a candidate again, unless it loses its disk. So if all nodes were candidates at the same moment,
no disk holds a cluster of this list, and the founder can safely create one. To prove that there was such a moment, the
founder collects two answers from each node under the same id, and has all first answers before it requests any second
one. A delayed reply from a member that has since been lost could still turn a candidate into a member. So once a node
has answered the founder, it ignores members' replies to its earlier requests. A request that times out between the two
answers does not weaken the proof, so a slow node delays the founding but never restarts it.

A worker's list has every host's entry once for each worker of its own host: with two workers, a:7601,b:7601 becomes
a:7601,a:7602,b:7601,b:7602. Lists count as the same if they come from the same entries, so hosts may differ in size.
The list of a host's first worker shows how many workers that host has.

If a node fails:

    the founder, before it has written the cluster     nothing has happened, and it starts again
    the founder, before another node has the cluster   it resumes its cluster, and the others find it
    the founder's disk, before another node has it     it founds another; the first stored nothing
    the founder's disk, after that                     the other members give it its identity back
    another node's disk                                the other members give it its identity back

The nodes that are present do not elect a founder. If they did, a subset of the nodes, or a node that lost its disk,
could found a second cluster.
"""

from math import inf
from typing import NamedTuple

from quorate.metadata.messages import Candidacy
from quorate.metadata.workers import split_worker_name
from quorate.net.address import join_address, split_address
from quorate.node.admin.plans.candidates import invalid_reason


class _PresentCandidate(NamedTuple):
    candidacy: Candidacy
    since_s: float
    """When the node's first answer arrived. All its answers since then were the same."""
    asked_s: float
    """When this node sent the request that the other node answered most recently."""


class Founders:
    """Tracks which nodes in the `--peers` list of the candidate `own` are candidates too. Times are in seconds, on the
    monotonic clock. `workers` is the number of workers on this node's host."""

    def __init__(self, own: Candidacy, workers: int = 1) -> None:
        self._own_candidacy = own
        self._host_addresses = _first_workers(own.peers, workers)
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
        """Record that the node at `address` is not running, or is not a candidate."""
        self._present_candidates.pop(address, None)

    @property
    def others(self) -> list[str]:
        """Return the addresses of the other founders. A host counts as one node until its first worker has answered."""
        own = self._own_candidacy
        known = {address: one.candidacy for address, one in self._present_candidates.items()} | {own.peer_address: own}
        addresses: set[str] = set()
        for host in self._host_addresses:
            addresses.update(_all_workers([host], self._worker_count(known[host]) if host in known else 1))
        return sorted(addresses - {own.peer_address})

    @property
    def missing(self) -> list[str]:
        """Return the addresses on the list that have not answered as candidates with the same list."""
        return [address for address in self.others if address not in self._present_candidates]

    @property
    def is_first(self) -> bool:
        """True if this node has the lowest address on the list, and so is the one that founds the cluster."""
        return self._own_candidacy.peer_address == self._own_candidacy.peers[0]

    @property
    def awaited(self) -> list[str]:
        """Return the addresses whose answers this node needs next. Only the founder needs more than one node's."""
        if not self.is_first:
            return self._own_candidacy.peers[:1]
        if missing := self.missing:
            return missing
        present = {address: self._present_candidates[address] for address in self.others}
        complete_s = max(one.since_s for one in present.values())
        return [address for address, one in present.items() if one.asked_s < complete_s]

    def founding_members(self) -> list[Candidacy]:
        """Return the members of the cluster that this node should found now, or an empty list if it must wait."""
        if self.awaited:
            return []
        return [self._own_candidacy, *(self._present_candidates[address].candidacy for address in self.others)]

    def _worker_count(self, candidacy: Candidacy) -> int:
        """Return the number of workers on the candidate's host, assuming that it lists the same hosts."""
        return len(candidacy.peers) // len(self._host_addresses)

    def _lists_same_hosts(self, candidacy: Candidacy) -> bool:
        """True if the candidate's list has the same hosts and the same founder as this node's."""
        workers = self._worker_count(candidacy) if split_worker_name(candidacy.name) else 1
        has_same_founder = candidacy.peers[:1] == self._own_candidacy.peers[:1]
        return has_same_founder and candidacy.peers == _all_workers(self._host_addresses, workers)

    def _why_cannot_found_with(self, address: str, candidacy: Candidacy) -> str:
        own = self._own_candidacy
        if fault := invalid_reason(candidacy):
            return f"cannot be a member: {fault}"
        if candidacy.peers != own.peers and not self._lists_same_hosts(candidacy):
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


def _all_workers(hosts: list[str], workers: int) -> list[str]:
    """Return the sorted addresses of all workers, given that of each host's first one."""
    further = [
        join_address(host, port + index) for host, port in map(split_address, hosts) for index in range(1, workers)
    ]
    return sorted(hosts + further)


def _first_workers(peers: list[str], workers: int) -> list[str]:
    """Invert `_all_workers`. If `peers` was not made that way, each address counts as a host."""
    hosts = sorted(peers, key=split_address)[::workers]
    return hosts if _all_workers(hosts, workers) == peers else peers
