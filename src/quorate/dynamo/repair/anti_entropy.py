"""Schedules the exchanges in which this node compares its data with each peer (SOSP 2007, §4.7).

One exchange runs at a time, because concurrent ones would move the same records twice. Peers take turns, and one that
has just connected goes first. If peers were chosen at random, it might wait for minutes. While replicas agree there is
one exchange in each interval. While many records differ, the next follows immediately.
"""

import logging
from collections.abc import Callable, Collection
from typing import Final

from quorate.dynamo.parts import Parts
from quorate.dynamo.repair.exchange import Exchange, ExchangeStats, PartitionProgress
from quorate.dynamo.repair.exchange_responder import ExchangeResponder

log = logging.getLogger(__name__)

TICK_MS: Final = 100.0
FIRST_DELAY_MS: Final = 1_000.0
"""The wait before comparing data with a peer that has just connected. Hints may bring it up to date first."""
UNREADY_DELAY_MS: Final = 2_000.0
"""The wait before the next exchange if some Merkle trees were still being rebuilt during the last one."""
FOLLOW_UP_DELAY_MS: Final = 100.0
"""The wait before the next exchange while there is more to compare or repair."""
MANY_RECORDS_MOVED: Final = 32
"""If an exchange moves this many records, the next follows immediately. Fewer may just be writes still in flight."""
_LIVE_COUNTERS: Final = ("records_received_in_repair", "records_sent_in_repair", "exchange_bytes")
"""An exchange raises these while it runs, which can take hours. Reports list them even if nothing has moved."""


class AntiEntropy:
    """Starts this node's exchanges, counts their results, and responds to the exchanges that peers start."""

    def __init__(self, parts: Parts, delivers_to: Callable[[int], bool]) -> None:
        """`delivers_to(peer)` is true while hints are being sent to `peer`. Exchanges with that peer are postponed,
        because hints repair it more cheaply."""
        self._parts = parts
        self._ports = parts.ports
        self._view = parts.view
        self._peers = parts.peers
        self._bootstrap = parts.bootstrap
        self._is_delivering_hints_to = delivers_to
        self._damage_remover = DamagedRecordRemover(parts)
        self._exchange: Exchange | None = None
        self._is_paused = False
        self._due_ms = self._ports.clock.monotonic_ms() + self._with_jitter(FIRST_DELAY_MS)
        """The monotonic time at which the next exchange is due."""
        self._exchange_count = 0
        self._last_with: dict[int, int] = {}
        """Maps each peer to the sequence number of the last exchange with it. Reconnecting removes a peer's entry."""
        self.responder = ExchangeResponder(parts, delivers_to, self._is_incomplete)
        self._bootstrap.on_urgent.append(self._exchange_on_next_tick)
        self._task = parts.ports.tasks.add("anti-entropy", self._exchange_if_due, TICK_MS, self._describe_progress)

    @property
    def is_exchanging(self) -> bool:
        return self._exchange is not None

    def wake(self, peer: int) -> None:
        """Compare with `peer` soon: it has just connected, and may have missed writes."""
        self._last_with.pop(peer, None)
        if self._is_bootstrap_waiting():
            self._begin_exchange_now()
        else:
            self._due_ms = min(self._due_ms, self._ports.clock.monotonic_ms() + self._with_jitter(FIRST_DELAY_MS))

    def exchange(
        self,
        peer: int,
        on_compared: Callable[[int, list[PartitionProgress]], None],
        bucket: bytes = b"",
        wanted: Collection[tuple[int, int]] | None = None,
        periodic: bool = False,
    ) -> Exchange:
        """Create an `Exchange` with these arguments, without starting it. `exchange_with` runs it."""
        return Exchange(self._parts, peer, on_compared, self._needs_transfer, bucket, wanted, periodic)

    async def exchange_with(self, exchange: Exchange) -> ExchangeStats:
        """Run an exchange and count its results. No other may be running."""
        assert self._exchange is None, "one exchange at a time"
        self._exchange = exchange
        peer = exchange.peer
        self._damage_remover.on_exchange()
        self._exchange_count += 1
        self._last_with[peer] = self._exchange_count
        try:
            figures = await exchange.run()
            self._account_for(exchange)
        finally:
            self._exchange = None
        return figures

    def _account_for(self, exchange: Exchange) -> None:
        """Report the results of an exchange that has ended."""
        peer = exchange.peer
        figures = exchange.figures
        self._on_caught_up(exchange, figures.equal_except_unrepairable)
        if self._bootstrap.partitions:
            self._bootstrap.on_exchanged(peer, in_vain=bool(figures.ended_because) and not figures.compared)
        self._ports.count("exchanges")
        self._ports.count("partitions_compared", figures.compared)
        self._ports.count("partitions_differing", figures.differed)
        for counter in _LIVE_COUNTERS:
            self._ports.count(counter, 0)
        if figures.ended_because or figures.failed:
            self._ports.count("exchanges_given_up")
        if figures.received or figures.sent:
            name = self._peers.names([peer])[0]
            log.info("compared with %s: %d records received, %d sent", name, figures.received, figures.sent)

    def note(self, peer: int, found: list[PartitionProgress]) -> None:
        """Record that the running exchange has made this node and `peer` agree on the partitions in `found`."""
        assert self._exchange is not None
        self._on_caught_up(self._exchange, found)
        self._damage_remover.on_compared(peer, found)

    def _on_caught_up(self, exchange: Exchange, found: list[PartitionProgress]) -> None:
        """Report to the bootstrap that this node now has all of the peer's records in the partitions `found`."""
        for one in found if self._bootstrap.partitions else ():
            if self._view.has_members_as_in(exchange.ring_version) and self._view.placements_of(one.n):
                self._bootstrap.on_compared(exchange.peer, one.partition, one.n, one.whole)

    def _needs_transfer(self, n: int, partition: int) -> bool:
        """True if this node should fetch the partition in large blocks, because it may lack most of it."""
        return partition in self._bootstrap.partitions

    def _is_incomplete(self, n: int, partition: int) -> bool:
        """True if this node is still bootstrapping the partition, so that peers cannot rely on its copy being
        complete."""
        return self._bootstrap.holds_back(partition, n)

    def _is_bootstrap_waiting(self) -> bool:
        """True if a bootstrap is waiting for an exchange with a reachable peer."""
        return self._bootstrap.urgent

    def _exchange_on_next_tick(self) -> None:
        """Make the next exchange due now, without waiting for its interval."""
        self._due_ms = 0.0

    def _begin_exchange_now(self) -> None:
        self._due_ms = 0.0
        self._task.hurry()

    def _with_jitter(self, delay_ms: float) -> float:
        """Randomise a delay by ±50%, so that nodes that started together do not all repair at the same time."""
        return delay_ms * (0.5 + self._ports.rng.random())

    def _describe_progress(self) -> str:
        if self._exchange is None:
            return f"exchanges: {self._exchange_count:,}"
        return f"comparing with {self._peers.names([self._exchange.peer])[0]}"

    async def _exchange_if_due(self) -> float:
        """Run an exchange if one is due. If the configured interval is 0, exchanges run only during a bootstrap."""
        now_ms = self._ports.clock.monotonic_ms()
        interval_ms = self._ports.options.anti_entropy_interval_ms
        is_needed = interval_ms > 0 or bool(self._bootstrap.partitions) or self._is_bootstrap_waiting()
        is_idle = self._exchange is None and not self._is_paused and not self._parts.read_only_mode.reason
        if is_needed and is_idle and now_ms >= self._due_ms and (peers := self._peers_to_compare()):
            self._ended(await self.exchange_with(self._next_exchange(peers)))
        return TICK_MS

    def _next_exchange(self, peers: list[int]) -> Exchange:
        """Create the next periodic exchange, with the first of `peers`."""
        return self.exchange(peers[0], self.note, periodic=True)

    def _peers_to_compare(self) -> list[int]:
        """The peers to compare with, in order. A bootstrapping peer is left out: it begins its own exchanges."""
        usable = [m for m in self._view.other_numbers if self._peers.usable(m) and not self._is_delivering_hints_to(m)]
        if not self._is_bootstrap_waiting():
            usable = [member for member in usable if member not in self._peers.detector.bootstrapping]
        return sorted(usable, key=lambda member: self._last_with.get(member, 0))

    def _is_awaiting_first_exchange(self, peer: int) -> bool:
        return self._peers.usable(peer) and peer not in self._last_with

    def _ended(self, figures: ExchangeStats) -> None:
        """Schedule the next periodic exchange."""
        delay_ms = self._with_jitter(float(self._ports.options.anti_entropy_interval_ms or UNREADY_DELAY_MS))
        if figures.unhashed:
            delay_ms = min(delay_ms, self._with_jitter(UNREADY_DELAY_MS))
        has_new_peer = any(self._is_awaiting_first_exchange(member) for member in self._view.other_numbers)
        if (
            has_new_peer
            or figures.received + figures.sent >= MANY_RECORDS_MOVED
            or (self._is_bootstrap_waiting() and not figures.unhashed)
        ):
            delay_ms = min(delay_ms, FOLLOW_UP_DELAY_MS)
        self._due_ms = self._ports.clock.monotonic_ms() + delay_ms


class DamagedRecordRemover:
    """Removes a damaged record that no replica can restore.

    An exchange normally replaces a damaged record with a peer's copy. If the other replicas have since removed the key,
    the damaged bytes would stay, and this replica would refuse reads of the key forever. Removing them immediately is
    unsafe: this replica would answer "not found" while the only good copy may be unreachable. So the bytes are removed
    only after a comparison with *every* other replica.

    Only exchanges that began after the damage was found count. Before that, this node's Merkle tree still included the
    record, so no peer would have sent it.
    """

    def __init__(self, parts: Parts) -> None:
        self._ports = parts.ports
        self._view = parts.view
        self._storage = parts.storage
        self._ring_version = 0
        """The version under which the running exchange began. It may have missed a bucket that has changed since."""
        self._damaged_keys_by_partition: dict[int, list[bytes]] = {}
        """Maps each partition to its damaged keys, as known when the running exchange began."""
        self._compared_peers: dict[bytes, set[int]] = {}
        """Maps each damaged key to the peers that were compared after the damage was found, and had no copy to send."""

    def on_exchange(self) -> None:
        """Note which records are damaged as an exchange begins. Call this before each exchange."""
        self._ring_version = self._view.version
        damaged = self._storage.trees.damaged_keys()
        self._compared_peers = {key: peers for key, peers in self._compared_peers.items() if key in damaged}
        self._damaged_keys_by_partition = {}
        for key in damaged:
            self._damaged_keys_by_partition.setdefault(key[0] << 8 | key[1], []).append(key)

    def on_compared(self, peer: int, found: list[PartitionProgress]) -> None:
        for one in found if self._damaged_keys_by_partition else ():
            self._remove_lost_records(peer, one.partition, one.n)

    def _remove_lost_records(self, peer: int, partition: int, n: int) -> None:
        """Record that this node and `peer` agree on a partition. `n` selects the buckets (`dynamo.ring.schemes`).

        A damaged record is removed once all other replicas have been compared and none had a copy.
        """
        for key in self._damaged_keys_by_partition.get(partition, ()):
            is_covered = self._storage.trees.scheme_of(key) == n and self._view.is_unchanged_since(
                self._ring_version, key
            )
            if is_covered and self._storage.trees.counts_as_absent(key):
                peers = self._compared_peers.setdefault(key, set())
                peers.add(peer)
                if peers.issuperset(self._view.placements_of(n)[partition].other_read_replicas):
                    del self._compared_peers[key]
                    self._storage.records.remove_damaged(key)
                    self._ports.count("damaged_records_removed")
                    log.warning(
                        "no replica has an intact copy of the damaged record under key %r, so it is removed", key
                    )
