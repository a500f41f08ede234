"""Anti-entropy by itself: when this node compares with whom, and what came of it (SOSP 2007, §4.7).

The node goes round its peers, one exchange at a time: the one not compared with for the longest comes first, a peer
that has just connected before all others. Where nothing differs there is one exchange in each interval; where much
does, the next one follows at once. Exchanges that fail are tried again when their turn comes round.

Rejected: a random peer each time (after a node's return, its turn may not come for minutes); exchanges with several
peers at once (they would move the same records twice).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator
from typing import Any, Final

from quorate.base.node_ports import Ports
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.quorum.load import Load
from quorate.dynamo.repair.bootstrap import Bootstrap
from quorate.dynamo.repair.damage import Damage
from quorate.dynamo.repair.exchange import Exchange, ExchangeFigures, PartitionFigures
from quorate.dynamo.ring.view import ClusterView
from quorate.net.waits import Wait, pause, run
from quorate.node.membership.plans.bootstrap import PlanBootstrap
from quorate.node.storage import NodeStorage

log = logging.getLogger(__name__)

TICK_MS: Final = 100.0
FIRST_DELAY_MS: Final = 1_000.0
"""After a peer has connected: its hints may bring it what it lacks, and whoever comes next may connect meanwhile."""
UNREADY_DELAY_MS: Final = 2_000.0
SOON_MS: Final = 100.0
MUCH_MOVED: Final = 32
"""Under load a few records always differ for a moment. More than this, and the next exchange follows at once."""


class PartitionHistory:
    """What this node knows of comparisons of one partition since it was started."""

    __slots__ = ("compared_ms", "differed_ms", "peer", "received", "sent")

    def __init__(self) -> None:
        self.compared_ms = 0
        """Wall clock, Unix milliseconds, of the last comparison that came to its end."""
        self.peer = 0
        """With whom that was."""
        self.differed_ms = 0
        """When records were last moved; 0: never."""
        self.received = 0
        self.sent = 0

    def row(self) -> tuple[int, int, int, int, int]:
        return (self.compared_ms // 1000, self.peer, self.received, self.sent, self.differed_ms // 1000)


class AntiEntropy:
    """The schedule of this node's exchanges, and their figures."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: ClusterView,
        peers: Peers,
        load: Load,
        storage: NodeStorage,
        bootstrap: Bootstrap,
        plan_bootstrap: PlanBootstrap,
        delivers_to: Callable[[int], bool],
    ) -> None:
        """`delivers_to(peer)`: hints are on their way there, which bring most of what it lacks, and for less."""
        self._ports = ports
        self._read_only_mode = read_only_mode
        self._view = view
        self._peers = peers
        self._load = load
        self._storage = storage
        self._bootstrap = bootstrap
        self._plan_bootstrap = plan_bootstrap
        self._delivers_to = delivers_to
        self._damage = Damage(ports, view, storage)
        self._exchange: Exchange | None = None
        self._peer = 0
        self._held = False
        self._due_ms = 0.0
        self._turns = 0
        self._turn_of: dict[int, int] = {}
        """Peer → the number of its last exchange; absent: none since it connected."""
        self._history: dict[int, dict[int, PartitionHistory]] = {}
        self._last: ExchangeFigures | None = None
        bootstrap.wake = self._hurry

    def start(self) -> None:
        """Begin the round. With an interval of 0 there is none, once this node is filled: only `repair` compares."""
        self._due_ms = self._ports.clock.monotonic_ms() + self._jittered(FIRST_DELAY_MS)
        self._ports.scheduler.call_later(TICK_MS, self._tick)

    @property
    def exchanging(self) -> bool:
        """Is an exchange with a peer under way?"""
        return self._exchange is not None

    def stop(self) -> None:
        """End what is under way before its next step."""
        self._held = True
        if self._exchange is not None:
            self._exchange.stopped = True

    def wake(self, peer: int) -> None:
        """`peer` has connected: it may have missed a lot, or be new."""
        self._turn_of.pop(peer, None)
        if self._urgent():
            self._due_ms = 0.0
            self._ports.scheduler.call_soon(self._begin_if_due)
        else:
            delay_ms = self._jittered(FIRST_DELAY_MS)
            self._due_ms = min(self._due_ms, self._ports.clock.monotonic_ms() + delay_ms)

    def _hurry(self) -> None:
        """The next tick begins an exchange."""
        self._due_ms = 0.0

    def hold(self) -> Wait[None]:
        """Wait for the exchange that is under way, and begin none until `release`."""

        async def until_idle() -> None:
            self._held = True
            while self._exchange is not None:
                await pause(self._ports, TICK_MS)

        return Wait(lambda resume: run(until_idle(), resume))

    def release(self) -> None:
        self._held = False

    async def exchange_with(self, peer: int, exchange: Exchange) -> ExchangeFigures:
        """Run one exchange and count what came of it. At most one runs at a time."""
        assert self._exchange is None, "one exchange at a time"
        self._exchange, self._peer = exchange, peer
        self._damage.on_exchange()
        self._turns += 1
        self._turn_of[peer] = self._turns
        try:
            figures = await exchange.run()
        finally:
            self._exchange = None
        for found in figures.gone_through:
            self._filled_with(peer, found, exchange)
        if self._bootstrap.partitions:
            self._bootstrap.on_exchanged(peer, in_vain=bool(figures.ended_because) and not figures.compared)
        self._last = figures
        self._ports.count("exchanges")
        self._ports.count("partitions_compared", figures.compared)
        self._ports.count("partitions_differing", figures.differed)
        self._ports.count("records_received_in_repair", figures.received)
        self._ports.count("records_sent_in_repair", figures.sent)
        self._ports.count("exchange_bytes", figures.payload_bytes)
        if figures.ended_because or figures.failed:
            self._ports.count("exchanges_given_up")
        if figures.received or figures.sent:
            name = self._peers.names([peer])[0]
            log.info("compared with %s: %d records received, %d sent", name, figures.received, figures.sent)
        return figures

    def note(self, peer: int, found: PartitionFigures) -> None:
        """A partition was compared in full, by the exchange that is under way."""
        now_ms = self._ports.clock.wall_ms()
        history = self._history.setdefault(found.n, {}).setdefault(found.partition, PartitionHistory())
        history.compared_ms, history.peer = now_ms, peer
        if found.received or found.sent:
            history.differed_ms = now_ms
            history.received += found.received
            history.sent += found.sent
        assert self._exchange is not None
        self._filled_with(peer, found, self._exchange)
        self._damage.on_compared(peer, found.partition, found.n)

    def _filled_with(self, peer: int, found: PartitionFigures, exchange: Exchange) -> None:
        """What this node holds of a placement is what `peer` held. It counts only by the ring that both go by now."""
        if exchange.ring_version == self._view.version:
            self._bootstrap.on_compared(peer, found.partition, found.n, found.whole)
            self._plan_bootstrap.on_compared(peer, found.partition, found.n, found.whole)

    def on_ring(self) -> None:
        """This node goes by a newer ring: it may have others to compare with, and may be new somewhere."""
        members = self._view.names
        self._turn_of = {member: turn for member, turn in self._turn_of.items() if member in members}
        if self._urgent():
            self._turn_of = {}
            self._due_ms = 0.0
            self._ports.scheduler.call_soon(self._begin_if_due)

    def _urgent(self) -> bool:
        """Can this node be filled from somebody now? Then there is no time to lose."""
        return self._bootstrap.urgent or self._plan_bootstrap.urgent

    def report(self) -> dict[str, Any]:
        """For people: how much was compared how long ago, and each partition by itself."""
        shared = {
            n: [p for p, found in enumerate(self._view.placements_of(n)) if found.stores and found.partners]
            for n in self._storage.trees.schemes()
        }
        times = [
            self._history[n][partition].compared_ms
            for n, partitions in shared.items()
            for partition in partitions
            if partition in self._history.get(n, {})
        ]
        partitions = sum(map(len, shared.values()))
        oldest_s = None
        if times and len(times) == partitions:
            oldest_s = round((self._ports.clock.wall_ms() - min(times)) / 1000, 1)
        counters = self._ports.counters
        being_built = partitions - sum(self._storage.trees.ready(p, n) for n in shared for p in shared[n])
        return {
            "interval_ms": self._ports.options.anti_entropy_interval_ms,
            "running_with": self._peers.names([self._peer])[0] if self._exchange is not None else None,
            "partitions": partitions,
            "compared": len(times),
            "all_compared_within_s": oldest_s,
            "trees_being_built": being_built,
            "unready_trees": being_built,  # Its name in the first release.
            "received": counters.get("records_received_in_repair", 0),
            "sent": counters.get("records_sent_in_repair", 0),
            "given_up": counters.get("exchanges_given_up", 0),
            "last_ended_because": self._last.ended_because if self._last is not None else "",
            "comparisons": {str(n): self._comparisons(n) for n in shared if n in self._history},
        }

    def _comparisons(self, n: int) -> list[dict[str, Any]]:
        """Which partitions were compared when, with whom and with what result; those of which the same is to be said
        (`received` and `sent` are of each, since this node's start) share an entry, so a quiet cluster fits a page."""
        groups: dict[tuple[int, int, int, int, int], list[int]] = {}
        for partition, history in sorted(self._history[n].items()):
            groups.setdefault(history.row(), []).append(partition)
        return [
            {
                "partitions": ranges_text(partitions),
                "compared_unix_s": compared_s,
                "with": self._peers.names([peer])[0],
                "received": received,
                "sent": sent,
                "differed_unix_s": differed_s or None,
            }
            for (compared_s, peer, received, sent, differed_s), partitions in sorted(groups.items())
        ]

    # --- the round ---

    def exchange(
        self,
        peer: int,
        on_compared: Callable[[int, PartitionFigures], None],
        bucket: bytes = b"",
        wanted: Collection[tuple[int, int]] | None = None,
        periodic: bool = False,
    ) -> Exchange:
        """One with `peer`, for `exchange_with`; the arguments are those of `Exchange`."""
        return Exchange(
            ports=self._ports,
            read_only_mode=self._read_only_mode,
            view=self._view,
            peers=self._peers,
            load=self._load,
            storage=self._storage,
            bootstrap=self._bootstrap,
            peer=peer,
            on_compared=on_compared,
            bucket=bucket,
            wanted=wanted,
            planned=lambda n, partition: (n, partition) in self._plan_bootstrap.waiting,
            periodic=periodic,
        )

    def _jittered(self, delay_ms: float) -> float:
        """Between half and one and a half of it, so that nodes that started together do not stay in step."""
        return delay_ms * (0.5 + self._ports.rng.random())

    def _tick(self) -> None:
        self._ports.scheduler.call_later(TICK_MS, self._tick)
        self._begin_if_due()

    def _begin_if_due(self) -> None:
        now_ms = self._ports.clock.monotonic_ms()
        due = self._ports.options.anti_entropy_interval_ms > 0 or bool(self._bootstrap.partitions) or self._urgent()
        idle = self._exchange is None and not self._held and not self._read_only_mode.reason
        if due and idle and now_ms >= self._due_ms:
            peers = self._partners()
            if not peers:
                return
            peer, wanted = next(self._awaited(peers), (peers[0], None))
            # Should it end by an error, the next one comes all the same.
            self._due_ms = now_ms + (self._ports.options.anti_entropy_interval_ms or UNREADY_DELAY_MS)
            run(self.exchange_with(peer, self.exchange(peer, self.note, wanted=wanted, periodic=True)), self._ended)

    def _awaited(self, peers: list[int]) -> Iterator[tuple[int, dict[tuple[int, int], bool] | None]]:
        """(peer, what a plan waits for that it has): then nothing else is compared with it."""
        if self._plan_bootstrap.urgent and not self._bootstrap.partitions:
            for peer in peers:
                wanted = self._plan_bootstrap.wanted_of(peer)
                if wanted:
                    yield peer, wanted

    def _partners(self) -> list[int]:
        """The usable peers, first the one whose last exchange was longest ago.

        One that is being filled asks for itself: twice as much at once would disturb the clients.
        """
        usable = [m for m in self._view.other_numbers if self._peers.usable(m) and not self._delivers_to(m)]
        if not self._urgent():
            usable = [member for member in usable if member not in self._peers.detector.being_filled]
        return sorted(usable, key=lambda member: self._turn_of.get(member, 0))

    def _ended(self, figures: ExchangeFigures) -> None:
        delay_ms = self._jittered(float(self._ports.options.anti_entropy_interval_ms or UNREADY_DELAY_MS))
        if figures.unhashed:
            delay_ms = min(delay_ms, self._jittered(UNREADY_DELAY_MS))
        if self._urgent() and not figures.unhashed:
            delay_ms = min(delay_ms, SOON_MS)
        waits = any(self._peers.usable(member) and member not in self._turn_of for member in self._view.other_numbers)
        if waits or figures.received + figures.sent >= MUCH_MOVED:
            delay_ms = min(delay_ms, SOON_MS)
        if any(peer not in self._turn_of for peer, _ in self._awaited(self._partners())):
            delay_ms = 0.0  # Each once in a row; then there are pauses.
            self._ports.scheduler.call_soon(self._begin_if_due)
        self._due_ms = self._ports.clock.monotonic_ms() + delay_ms


def ranges_text(numbers: list[int]) -> str:
    """[1, 2, 3, 7] → "1-3 7"; the numbers ascend."""
    parts: list[list[int]] = []
    for number in numbers:
        if parts and parts[-1][1] == number - 1:
            parts[-1][1] = number
        else:
            parts.append([number, number])
    return " ".join(str(first) if first == last else f"{first}-{last}" for first, last in parts)
