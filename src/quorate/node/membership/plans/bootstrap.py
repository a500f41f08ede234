"""Filling for a plan: a replica gets all that it is to hold, before it is read (`node.membership.plans.advance`, rules
S and P).

While a plan stands at READ_OLD, each of this node's placements in which it is new, or whose n, r or w change, is
compared with the replicas before, by the same exchanges that heal replicas (`exchange`): so copying is resumable and
exact by nature, and a partition that was compared before a crash costs one root after it. A comparison counts if both
sides went by the plan's ring, or a later one, when it began. When enough sources were compared for every placement, and
for a new one all that can be reached, this node says so to the other members (`Standing`).

What comes from another region is copied over the long line once: the first newcomer of a placement takes it from there,
and the others in its region from that one, unless it gives them nothing for `FIRST_AWAITED_MS`. Then they, too, are
compared with the replicas before, which finds little.

The promise is durable (a node that restarts still holds what it held) and is bound to the plan by the ring that began
it. A wiped store has lost it with the rest.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, Final

import msgspec

from quorate.base.errors import StorageError
from quorate.base.node_ports import Ports
from quorate.base.ports import Space
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.gossip.gossip import RingRank
from quorate.dynamo.gossip.gossiper import NOTHING_FILLED
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.repair.bootstrap import Bootstrap
from quorate.dynamo.ring.schemes import Scheme, sources_awaited
from quorate.dynamo.ring.transition import Stage
from quorate.node.membership.current_ring import FILLED_KEY, CurrentRing
from quorate.node.membership.joint import JointPlacement
from quorate.node.membership.view import NodeView
from quorate.node.storage import NodeStorage
from quorate.storage.documents import load_whole, sealed

log = logging.getLogger(__name__)

CHECK_INTERVAL_MS: Final = 500.0
FIRST_AWAITED_MS: Final = 30_000.0
"""It may be cut off from the region that has the data."""
ROWS_MAX: Final = 64
"""Rows of a report: groups of partitions that wait for the same members."""

Part = tuple[Scheme, int]
"""(scheme, partition)"""


class PlanBootstrap:
    """What this node still has to be given for the plan under way."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: NodeView,
        peers: Peers,
        rings: CurrentRing,
        storage: NodeStorage,
        bootstrap: Bootstrap,
        on_filled: Callable[[RingRank], None],
    ) -> None:
        """`on_filled(rank)`: everything that the plan begun by the ring of this rank needs is here, durably."""
        self._ports = ports
        self._read_only_mode = read_only_mode
        self._view = view
        self._peers = peers
        self._rings = rings
        self._storage = storage
        self._bootstrap = bootstrap
        self._on_filled = on_filled
        self._rank: RingRank = NOTHING_FILLED
        """Of the ring that began the plan under way."""
        self.total = 0
        self.waiting: dict[Part, dict[int, bool]] = {}
        """Placement that this node is to be filled for → the members that it was compared with: were their copies
        whole?"""
        self._compared: dict[Part, bool] = {}
        """Placements that were compared in this turn of the loop."""
        self._concerned = False
        """Does the plan under way ask anything of this node?"""
        self.urgent = False
        """There is something to be had from a replica that can be reached: then exchanges follow each other at once."""
        self._began_ms = 0.0
        self._given_ms = 0.0
        """When this node last got the whole of a placement from anybody."""
        self._waits_for_first = True
        self._converted: RingRank = NOTHING_FILLED
        """Of the last plan for which this node has done its part of a conversion."""
        self._noted = False
        """That all of it is here: noted, or about to be."""
        self._began_records = self._began_bytes = 0
        self.filled = self._load()

    def start(self) -> None:
        if self.filled != NOTHING_FILLED:
            self._on_filled(self.filled)
        self.on_ring()
        self._tick()

    def wanted_of(self, peer: int) -> dict[Part, bool]:
        """The placements for which this node has yet to be compared with `peer`."""
        joint = self._view.joint
        return {
            (scheme, partition): True
            for (scheme, partition), compared in self.waiting.items()
            if not compared.get(peer) and self._is_turn_of(peer, joint.of(partition, scheme), compared)
        }

    def _is_turn_of(self, peer: int, placed: JointPlacement, compared: Mapping[int, bool]) -> bool:
        """Is a placement, which was `compared` with others, to be compared with `peer` now?"""
        before, after = placed.bootstrap
        first = self._peers.first_usable(after)
        nearby = any(self._view.is_near(member) for sources in (before, *placed.given_up) for member in sources)
        if nearby or first in (0, self._ports.number) or compared.get(first) or not self._waits_for_first:
            return any(peer in sources for sources in _sources(placed))
        return peer == first

    def is_new_in(self, partition: int, n: int) -> bool:
        """Is this node to be a replica that it was not before, and has nobody's whole copy yet?"""
        compared = self.waiting.get((n, partition))
        if compared is None or any(compared.values()):
            return False
        return self._ports.number not in self._view.joint.of(partition, n).bootstrap[0]

    def on_ring(self) -> None:
        """This node goes by a newer ring."""
        transition = self._view.ring.transition
        if transition is None or transition.stage != Stage.READ_OLD:
            self.waiting, self.total, self.urgent, self._concerned = {}, 0, False, False
            return
        rank = (self._rings.chain.confirmed.forced, transition.began)
        if rank in (self._rank, self.filled):
            return
        self._rank, self._noted = rank, False
        self.waiting = {part: {} for part in self._parts()}
        self._concerned = bool(self.waiting) or self._view.converting is not None
        for scheme, partition in list(self.waiting):
            sources = _sources(self._view.joint.of(partition, scheme))
            if all(member in transition.stopped for before in sources for member in before):
                del self.waiting[scheme, partition]  # Given up by the operator: there is nobody to be compared with.
        self._began_ms = self._given_ms = self._ports.clock.monotonic_ms()
        self._waits_for_first = True
        self._began_records = self._ports.counters.get("records_received_in_repair", 0)
        self._began_bytes = self._ports.counters.get("exchange_bytes", 0)
        self.urgent = self._look_at(list(self.waiting))
        self.total = len(self.waiting)
        if self.waiting:
            log.info("filling or comparing %d partitions", self.total)

    def _parts(self) -> Iterator[Part]:
        """The placements for which this node must be filled."""
        view, me = self._view, self._ports.number
        changed = dict.fromkeys(quorum.scheme for quorum in view.quorums if quorum.former is not None)
        for scheme in dict.fromkeys(quorum.scheme for quorum in view.quorums) if view.joint.moves else changed:
            for partition in range(view.ring.partitions):
                placed = view.joint.of(partition, scheme)
                before, after = placed.bootstrap
                if me in after and (scheme in changed or me not in before or placed.given_up):
                    yield scheme, partition

    def on_compared(self, peer: int, partition: int, n: int, whole: bool) -> None:
        """What this node holds of a placement equals what `peer` held when both went by the present ring. `whole`: the
        peer is not being filled itself."""
        compared = self.waiting.get((n, partition))
        if compared is not None:
            compared[peer] = whole
            if whole:
                self._given_ms = self._ports.clock.monotonic_ms()
            if not self._compared:
                self._ports.scheduler.call_soon(self._look_at_compared)
            self._compared[n, partition] = True

    def on_converted(self, rank: RingRank) -> None:
        """This node has sent its copies for the change of `conflicts` that the ring of `rank` began."""
        self._converted = rank
        self._finish()

    def _look_at_compared(self) -> None:
        """Once for all that were compared in one turn, which may be the whole ring."""
        compared, self._compared = self._compared, {}
        self._look_at([part for part in compared if part in self.waiting])

    def _tick(self) -> None:
        self._ports.scheduler.call_later(CHECK_INTERVAL_MS, self._tick)
        if self._ports.clock.monotonic_ms() - self._given_ms >= FIRST_AWAITED_MS:
            self._waits_for_first = False
        self.urgent = self._look_at(list(self.waiting))

    def _awaited(self, parts: Collection[Part]) -> dict[Part, list[int]]:
        """Whom each of these placements must still be compared with; nothing once the plan is over."""
        view = self._view
        transition = view.ring.transition
        if transition is None:
            return {}
        return self._awaited_of(parts, transition.stopped)

    def _awaited_of(self, parts: Collection[Part], stopped: list[int]) -> dict[Part, list[int]]:
        view, me = self._view, self._ports.number
        down = [member for member in view.other_numbers if not self._peers.usable(member)]
        found: dict[Part, list[int]] = {}
        known: dict[tuple[object, ...], list[int]] = {}
        for part in parts:
            scheme, partition = part
            before, *given_up = _sources(view.joint.of(partition, scheme))
            compared = self.waiting[part]
            stays, hollow = me in before, partition in self._bootstrap.partitions
            alike = (scheme, before, *given_up, hollow, *compared.items())
            if alike not in known:
                quorums = [found for found in view.quorums if found.scheme == scheme and (found.former or not stays)]
                whole = [peer for peer, is_whole in compared.items() if is_whole]
                lost = [*stopped, *(peer for peer, is_whole in compared.items() if not is_whole)]
                if stays or any(me in replicas for replicas in given_up):
                    (lost if hollow else whole).append(me)
                awaited = sources_awaited(before, whole, lost, down, quorums, stays)
                for replicas in given_up:
                    every = [found for found in view.quorums if found.scheme == scheme]
                    awaited += sources_awaited(replicas, whole, lost, down, every, stays=True)
                known[alike] = sorted(awaited, key=lambda member: member in down)
            found[part] = known[alike]
        return found

    def _look_at(self, parts: Collection[Part]) -> bool:
        """Those of these placements that were compared with enough replicas are filled. Is there a replica in reach for
        any of the others?"""
        in_reach = False
        for part, awaited in self._awaited(parts).items():
            if awaited:
                in_reach = in_reach or self._peers.usable(awaited[0])
            else:
                del self.waiting[part]
        self._finish()
        return in_reach

    def _finish(self) -> None:
        """All is here: note it, synced, and say so."""
        if self.waiting or not self._concerned or self._noted or self._read_only_mode.reason:
            return
        if self._view.converting is not None and self._converted != self._rank:
            return
        rank, self._noted = self._rank, True
        seconds = (self._ports.clock.monotonic_ms() - self._began_ms) / 1000
        log.info("this node is filled for the plan that ring version %d began, after %.1f s", rank[1], seconds)

        def synced(error: StorageError | None) -> None:
            if error is None:
                self.filled = rank
                self._on_filled(rank)

        try:
            self._storage.commits.flush()
            self._ports.engine.write([(Space.META, FILLED_KEY, sealed(msgspec.msgpack.encode(rank)))])
            self._ports.engine.sync(synced)
        except StorageError as error:
            self._noted = False
            log.error("it could not be noted that this node is filled: %s", error)

    def _load(self) -> RingRank:
        raw = load_whole(self._ports.engine, FILLED_KEY)
        return NOTHING_FILLED if raw is None else msgspec.msgpack.decode(raw, type=tuple[int, int])

    # --- for people ---

    def report(self) -> dict[str, Any]:
        """How far it is, and what each group of partitions waits for."""
        elapsed_s = max(0.001, (self._ports.clock.monotonic_ms() - self._began_ms) / 1000)
        received = self._ports.counters.get("records_received_in_repair", 0) - self._began_records
        size_bytes = self._ports.counters.get("exchange_bytes", 0) - self._began_bytes
        # The first comparison of a placement brings what there is; those after it find little.
        untouched = sum(not any(compared.values()) for compared in self.waiting.values())
        touched = self.total - untouched
        seconds_left = round(elapsed_s * untouched / touched, 1) if touched and self.waiting else None
        return {
            "partitions": self.total,
            "partitions_left": len(self.waiting),
            "received_records": received if self.total else 0,
            "received_bytes": size_bytes if self.total else 0,
            "bytes_per_s": round(size_bytes / elapsed_s) if self.waiting else 0,
            "seconds_left": seconds_left,
            "waits_for": self._rows(),
        }

    def _rows(self) -> list[dict[str, Any]]:
        groups: dict[tuple[int, ...], list[int]] = {}
        for (_, partition), awaited in self._awaited(sorted(self.waiting)).items():
            groups.setdefault(tuple(awaited), []).append(partition)
        return [
            {
                "partitions": sorted(set(partitions)),
                "members": self._peers.names(list(members)),
                "reason": "to be compared with, or copied from, these replicas",
            }
            for members, partitions in sorted(groups.items())[:ROWS_MAX]
        ]


def _sources(placed: JointPlacement) -> tuple[tuple[int, ...], ...]:
    """The replicas before: those that this region's clients read, and those of regions that give the partition up.

    See `JointPlacement` for non-voting copies."""
    return (placed.bootstrap[0], *placed.given_up)
