"""Explains the state of the network from the members' reports, and says which requests still work.

| kind | evidence |
|---|---|
| `stopped` | The node's host refuses connections. |
| `rejected` | The node answers, but the handshake fails. |
| `lossy` | TCP resends packets. Such a link also breaks now and then, which is then not reported as a cut. |
| `one-way` | A node's attempts to connect arrive, but stay half-open. |
| `partition` | Nodes on both sides have sent reports, which needs a caller that reaches both. |
| `cut` | Two nodes have no connection, but other nodes link them. |
| `silent` | None. From one side, a dead host and a partition look the same, and the text says so. |
"""

from collections.abc import Callable, Collection, Iterable
from typing import Final

from msgspec.structs import replace

from quorate.base.plain_text import names_text
from quorate.interface.reports.availability import effects_on
from quorate.interface.reports.documents import (
    BucketQuorum,
    ClusterDocument,
    NetworkDocument,
    NetworkFault,
    NetworkSide,
)
from quorate.interface.reports.node_report import PeerLink

LOSSY_PACKETS_MIN: Final = 3
LOSSY_SHARE_MIN: Final = 0.02

Pair = tuple[str, str]


def describe_network(
    status: ClusterDocument, quorums: list[BucketQuorum], stopped: Collection[str] = ()
) -> NetworkDocument:
    """`stopped` names nodes whose processes are known to have ended."""
    return _Diagnosis(status, stopped).document(quorums)


def join_sides(
    status: ClusterDocument, other_sides: Iterable[ClusterDocument], stopped: Collection[str] = ()
) -> ClusterDocument:
    """Complete `status` with the reports that nodes on the other sides of a partition have collected."""
    found = {one.name: one for side in [*other_sides, status] for one in side.members if one.report.has_answered}
    joined = replace(status, members=[replace(one, report=found.get(one.name, one).report) for one in status.members])
    elsewhere = found.keys() - {one.name for one in status.members if one.report.has_answered}
    if status.awaited and not elsewhere.isdisjoint(status.awaited.members):
        joined = replace(joined, awaited=None)  # Its remedy would remove a node that runs on another side.
    return replace(joined, network=describe_network(joined, joined.network.quorums, stopped))


class _Diagnosis:
    def __init__(self, status: ClusterDocument, stopped: Collection[str]) -> None:
        self._status = status
        self._names = [member.name for member in status.members]
        self._host_of = {one.name: host for host, workers in status.hosts for one in workers}
        self._reports = {one.name: one.report for one in status.members if one.report.has_answered}
        self._peers: dict[str, set[str]] = {name: set() for name in self._names}
        self._links: dict[Pair, PeerLink] = {}
        for name, report in self._reports.items():
            self._links |= {(name, to): link for to, link in (report.network or {}).items() if to in self._peers}
            for other in self._peers.keys() & report.connected_to:
                self._peers[name].add(other)
                self._peers[other].add(name)
        self._absent = [name for name in self._names if name not in self._reports and not self._peers[name]]
        refusing = {to for (_, to), link in self._links.items() if link.sign == "refused"}
        self._stopped = [name for name in self._absent if name in refusing or name in stopped]
        self._losses = self._measure_losses()
        self._suspects = set(self._lossy_hosts() or [host for pair in self._losses for host in pair])
        self._sides = self._find_sides()
        self._side_of = {name: at for at, side in enumerate(self._sides) for name in side}

    def document(self, quorums: list[BucketQuorum]) -> NetworkDocument:
        rejected = self._pairs_with_sign("rejected")
        one_way = self._pairs_with_sign("calling")
        explained = {*rejected, *one_way, *(pair[::-1] for pair in (*rejected, *one_way))}
        broken = [pair for pair in self._broken_pairs() if pair not in explained]
        faults = [
            *self._stopped_faults(),
            *self._partition_faults(broken),
            *self._silent_faults({name for pair in (*rejected, *one_way) for name in pair}),
            *self._grouped(rejected, _rejected_fault),
            *self._grouped(one_way, _one_way_fault),
            *self._cut_faults(broken),
            *self._lossy_faults(),
        ]
        is_healthy = not faults and all(one.report.state == "up" for one in self._status.members)
        sides = [
            NetworkSide(side, [] if is_healthy else effects_on(self._status, self._reached_in(side), quorums))
            for side in self._sides
        ]
        return NetworkDocument(faults, sides, quorums)

    def _text(self, names: Iterable[str]) -> str:
        return names_text(self._status.shorten(names))

    def _find_sides(self) -> list[list[str]]:
        """Group the nodes that are linked directly or through others. The answering node's side comes first."""
        sides: list[list[str]] = []
        seen: set[str] = set()
        for first in [self._status.seen_by, *self._reports]:
            if first in seen or first not in self._peers:
                continue
            side, unvisited = {first}, [first]
            while unvisited:
                new = self._peers[unvisited.pop()] - side
                side |= new
                unvisited += new
            seen |= side
            sides.append([name for name in self._names if name in side])
        return sides

    def _reached_in(self, side: list[str]) -> list[str]:
        """The nodes that can serve a request to the answering node, or on another side to its first node."""
        name = self._status.seen_by if self._status.seen_by in side else next(filter(self._reports.get, side))
        reached = [name, *(one for one in side if one in self._peers[name])]
        return [one for one in reached if one in self._reports and self._reports[one].state == "up"]

    def _measure_losses(self) -> dict[Pair, float]:
        """Return the share of lost packets, in the worse direction, for each pair of hosts that loses many."""
        counts: dict[Pair, tuple[int, int]] = {}
        for (source, target), link in self._links.items():
            pair = (self._host_of[source], self._host_of[target])
            sent, lost = counts.get(pair, (0, 0))
            if target not in self._stopped and pair[0] != pair[1]:
                counts[pair] = (sent + link.sent, lost + link.lost)
        losses: dict[Pair, float] = {}
        for (source, target), (sent, lost) in counts.items():
            if lost >= LOSSY_PACKETS_MIN and lost >= LOSSY_SHARE_MIN * sent:
                pair = (min(source, target), max(source, target))
                losses[pair] = max(losses.get(pair, 0.0), lost / max(sent, lost))
        return losses

    def _is_lossy(self, one: str, other: str) -> bool:
        """True if either node's host has a lossy link. Loss can break a connection before it is measured."""
        return self._host_of[one] in self._suspects or self._host_of[other] in self._suspects

    def _lossy_hosts(self) -> list[str]:
        """The host that all of several lossy links share, if there is one."""
        pairs = list(self._losses)
        return [host for host in pairs[0] if all(host in pair for pair in pairs)] if len(pairs) > 1 else []

    def _pairs_with_sign(self, sign: str) -> list[Pair]:
        return [
            (name, other)
            for (name, other), link in self._links.items()
            if link.sign == sign and other not in self._peers[name] and other not in self._stopped
            if not self._is_lossy(name, other)
        ]

    def _broken_pairs(self) -> list[Pair]:
        """The pairs of running nodes that have no connection, according to the report of at least one."""
        running = [name for name in self._names if name not in self._absent]
        return [
            (name, other)
            for at, name in enumerate(running)
            for other in running[at + 1 :]
            if other not in self._peers[name] and (name in self._reports or other in self._reports)
            if not self._is_lossy(name, other)
        ]

    def _grouped(self, pairs: list[Pair], fault: Callable[[list[str], str, str], NetworkFault]) -> list[NetworkFault]:
        """Return one fault for each group of nodes that are paired with the same others."""
        others_of: dict[str, list[str]] = {}
        for name, other in pairs:
            others_of.setdefault(name, []).append(other)
        groups: dict[tuple[str, ...], list[str]] = {}
        for name, others in others_of.items():
            groups.setdefault(tuple(others), []).append(name)
        return [fault([*names, *others], self._text(names), self._text(others)) for others, names in groups.items()]

    def _stopped_faults(self) -> list[NetworkFault]:
        if not self._stopped:
            return []
        is_one = len(self._status.shorten(self._stopped)) == 1
        text = f"{self._text(self._stopped)} {'is' if is_one else 'are'} not running. The network is not at fault."
        advice = f"Start {'it' if is_one else 'them'} again. Other nodes store hints, and deliver them automatically."
        return [NetworkFault("stopped", self._stopped, text, advice)]

    def _partition_faults(self, broken: list[Pair]) -> list[NetworkFault]:
        if all(self._side_of[name] == self._side_of[other] for name, other in broken):
            return []
        text = f"The network is split: {' | '.join(map(self._text, self._sides))}."
        advice = "The nodes on each side are running, so a restart will not help. Repair the network."
        return [NetworkFault("partition", [name for side in self._sides[1:] for name in side], text, advice)]

    def _silent_faults(self, explained: set[str]) -> list[NetworkFault]:
        silent = [
            one
            for one in self._absent
            if one not in self._stopped and one not in explained and not self._is_lossy(one, one)
        ]
        if not silent:
            return []
        running = [name for side in self._sides for name in side]
        count = len({self._host_of[name] for name in silent})
        if count > len({self._host_of[name] for name in running}):
            text = f"{self._text(running)} cannot reach {self._text(silent)}. This side is probably cut off."
            return [NetworkFault("silent", silent, text, "Check the network here before you restart anything.")]
        if count == 1:
            text = f"{self._text(silent)} does not answer any node. It is down or frozen, or cut off from the network."
        else:
            text = f"{self._text(silent)} do not answer any node. They are down, or the network is split."
        advice = "Check from another network whether the host runs. Other nodes store hints until it is back."
        return [NetworkFault("silent", silent, text, advice)]

    def _cut_faults(self, broken: list[Pair]) -> list[NetworkFault]:
        within_sides = [(name, other) for name, other in broken if self._side_of[name] == self._side_of[other]]
        return self._grouped(within_sides, _cut_fault)

    def _lossy_faults(self) -> list[NetworkFault]:
        advice = "Requests there are slow, and connections may break. Check the link."
        if hosts := self._lossy_hosts():
            share = sum(self._losses.values()) / len(self._losses)
            nodes = [name for name in self._names if self._host_of[name] in hosts]
            return [
                NetworkFault("lossy", nodes, f"The link of {hosts[0]} loses about {share:.0%} of its packets.", advice)
            ]
        if not self._losses:
            return []
        pairs = names_text([f"{one} and {other} ({share:.0%})" for (one, other), share in self._losses.items()])
        nodes = [name for name in self._names if any(self._host_of[name] in pair for pair in self._losses)]
        return [NetworkFault("lossy", nodes, f"Packets are lost between {pairs}.", advice)]


def _rejected_fault(nodes: list[str], names: str, others: str) -> NetworkFault:
    text = f"The network works between {names} and {others}, but their handshake fails."
    return NetworkFault("rejected", nodes, text, "Their logs name the secret, certificate or version at fault.")


def _one_way_fault(nodes: list[str], names: str, others: str) -> NetworkFault:
    text = f"Packets from {names} do not reach {others}, although those in the other direction arrive."
    return NetworkFault("one-way", nodes, text, "The nodes are running. Check the firewalls and routes.")


def _cut_fault(nodes: list[str], names: str, others: str) -> NetworkFault:
    text = f"The link between {names} and {others} is cut, but other nodes reach both ends."
    return NetworkFault("cut", nodes, text, "The nodes are running. Check the network between them.")
