"""Extends the paper's anti-entropy (`dynamo.repair`). It also copies data for staged ring changes (*plans*), and
supports `quorate repair` and `quorate status`.

A plan for a single bucket has exchanges of its own, beside the periodic ones. Creating a table can be such a plan, so
it must neither wait for a long repair nor interrupt it.
"""

from collections.abc import Callable, Collection, Iterator
from functools import partial
from itertools import groupby
from typing import Any, NamedTuple

from quorate.dynamo.repair.anti_entropy import FOLLOW_UP_DELAY_MS, TICK_MS, AntiEntropy
from quorate.dynamo.repair.exchange import Exchange, ExchangeStats, PartitionProgress
from quorate.net.waits import pause
from quorate.node.common.context import NodeContext
from quorate.node.consistent.groups.loads import Loads
from quorate.node.upkeep.repair.bootstrap import PlanBootstrap
from quorate.node.upkeep.repair.catching_up import CatchUpNotices


class _ComparisonHistory(NamedTuple):
    """The comparisons of one partition since this node started."""

    compared_ms: int = 0
    """When the last complete comparison, with `peer`, ended, in Unix milliseconds; 0 if none has."""
    peer: int = 0
    differed_ms: int = 0
    """When a comparison last moved records; 0 if none has."""
    received: int = 0
    sent: int = 0


class NodeAntiEntropy(AntiEntropy):
    """Gives priority to the partitions that a plan is waiting for, and keeps a history for operators."""

    def __init__(
        self, node: NodeContext, plan: PlanBootstrap, loads: Loads, delivers_to: Callable[[int], bool]
    ) -> None:
        super().__init__(node.parts, delivers_to)
        self._node_view = node.view
        self._plan_bootstrap = plan
        self._loads = loads
        self._loads_epoch = -1
        """`Loads.epoch` when `_exchange` began."""
        self._history: dict[int, list[_ComparisonHistory]] = {}
        """The history of comparisons, keyed by replica placement (`dynamo.ring.schemes`) and then by partition."""
        self._last_end_reason = ""
        self._partners: set[int] | None = None
        self._bucket_task = node.ports.tasks.add("bucket-transfer", self._exchange_for_bucket_plan, 0)
        self._backlogs = node.cross_region.backlogs
        self.notices = CatchUpNotices(node, self._peer_of_slow_exchange)

    def on_ring(self) -> None:
        """Forget the peers that have left, and start an exchange immediately if this node needs data. Call this with
        each new ring.
        """
        self._partners = None
        self._history = {scheme: one for scheme, one in self._history.items() if self._view.placements_of(scheme)}
        self._last_with = {peer: last for peer, last in self._last_with.items() if peer in self._view.names}
        if self._has_bucket_plan():
            self._bucket_task.hurry()
        # After any other change the peers keep their turns, or frequent flushes would always select the same one.
        if self._is_bootstrap_waiting() and not self._view.has_members_as_in(self._view.version - 1):
            self._last_with = {}
            self._begin_exchange_now()

    def wake(self, peer: int) -> None:
        if self._is_bootstrap_waiting() and not self._shares_partitions_with(peer):
            self._last_with.pop(peer, None)  # It has nothing that would hasten the bootstrap.
        else:
            super().wake(peer)

    async def hold(self) -> None:
        """Wait for the running exchange to end, and begin no periodic one until `release`."""
        self._is_paused = True
        while self.is_exchanging:
            await pause(self._ports, TICK_MS)

    def release(self) -> None:
        """Allow periodic exchanges again after `hold`."""
        self._is_paused = False

    # --- backlogs ---

    def _peer_of_slow_exchange(self) -> int:
        return self._exchange.peer if self._exchange is not None and self._exchange.is_slow() else 0

    def _is_postponed(self, peer: int, has_begun: bool) -> bool:
        return self.notices.postpones(peer, has_begun) and not self._is_bootstrap_waiting()

    def _peers_to_compare(self) -> list[int]:
        peers = [peer for peer in super()._peers_to_compare() if not self._is_postponed(peer, has_begun=False)]
        if self._bootstrap.urgent and not self._view.serves:
            # The bootstrap cannot end before the node serves, so it would repeat its comparisons without a pause.
            peers = [peer for peer in peers if peer not in self._last_with]
        # An aligned worker shares partitions with few members. Turns for the others would only delay its repairs.
        peers.sort(key=lambda peer: not self._shares_partitions_with(peer))
        return peers if self._is_bootstrap_waiting() else sorted(peers, key=lambda peer: peer in self._last_with)

    def _shares_partitions_with(self, peer: int) -> bool:
        if self._partners is None:
            schemes = self._parts.storage.trees.schemes()
            placements = [one for one in self._view.distinct_placements(schemes) if one.stores]
            self._partners = {member for placement in placements for member in placement.partners}
        return peer in self._partners

    def _is_awaiting_first_exchange(self, peer: int) -> bool:
        return super()._is_awaiting_first_exchange(peer) and not self._is_postponed(peer, has_begun=False)

    # --- plans ---

    def _has_bucket_plan(self) -> bool:
        """True during a plan that affects only single buckets."""
        plan = self._view.ring.transition
        return plan is not None and self._view.has_members_as_in(plan.began - 1)

    async def _exchange_for_bucket_plan(self) -> float | None:
        for peer in filter(self._shares_partitions_with, self._peers.demoted_last(self._view.other_numbers)):
            awaits_hints = self._view.is_near(peer) and self._is_delivering_hints_to(peer)
            is_ready = self._peers.usable(peer) and not (awaits_hints or self._parts.read_only_mode.reason)
            is_due = is_ready and self._has_bucket_plan() and self._plan_bootstrap.urgent
            if is_due and (wanted := self._plan_bootstrap.partitions_wanted_from(peer)):
                await self._fetch_for_bucket_plan(peer, wanted)
        return FOLLOW_UP_DELAY_MS if self._has_bucket_plan() else None

    async def _fetch_for_bucket_plan(self, peer: int, wanted: Collection[tuple[int, int]]) -> None:
        def on_compared(_: int, found: list[PartitionProgress]) -> None:
            self._on_caught_up(exchange, found)

        exchange = self.exchange(peer, on_compared, wanted=wanted, periodic=True)
        await exchange.run()
        self._account_for(exchange)
        await pause(self._ports, 0)  # The plan now drops the partitions that need no further source.

    def _on_caught_up(self, exchange: Exchange, found: list[PartitionProgress]) -> None:
        super()._on_caught_up(exchange, found)
        if not self._view.is_placed_as_in(exchange.ring_version):
            return
        peer = exchange.peer
        for one in found if self._plan_bootstrap.waiting else ():
            self._plan_bootstrap.on_compared(peer, one.partition, one.n, one.whole)
        for one in found if self._node_view.has_consensus_buckets and exchange is self._exchange else ():
            if one.whole:
                self._loads.on_compared(self._loads_epoch, peer, one.partition, one.n)

    def _needs_transfer(self, n: int, partition: int) -> bool:
        return super()._needs_transfer(n, partition) or (n, partition) in self._plan_bootstrap.waiting

    def _is_incomplete(self, n: int, partition: int) -> bool:
        return super()._is_incomplete(n, partition) or self._plan_bootstrap.is_new_in(partition, n)

    def _is_bootstrap_waiting(self) -> bool:
        return super()._is_bootstrap_waiting() or (self._plan_bootstrap.urgent and not self._has_bucket_plan())

    def _next_exchange(self, peers: list[int]) -> Exchange:
        if self._plan_bootstrap.urgent and self._has_bucket_plan():
            skipped = self._plan_bootstrap.waiting
            return Exchange(self._parts, peers[0], self.note, self._needs_transfer, periodic=True, skipped=skipped)
        source = next(self._plan_sources(peers), None)
        if source is None:
            exchange = super()._next_exchange(peers)
            exchange.is_redundant = partial(self._is_postponed, exchange.peer, has_begun=True)
            return exchange
        peer, wanted = source
        return self.exchange(peer, self.note, wanted=wanted, periodic=True)

    def _plan_sources(self, peers: list[int]) -> Iterator[tuple[int, Collection[tuple[int, int]]]]:
        """Yield (peer, partitions) for each of `peers` from which this node must still copy partitions for the running
        plan."""
        if self._plan_bootstrap.urgent and not self._bootstrap.partitions and not self._has_bucket_plan():
            for peer in filter(self._shares_partitions_with, peers):
                if wanted := self._plan_bootstrap.partitions_wanted_from(peer):
                    yield peer, wanted

    def _ended(self, figures: ExchangeStats) -> None:
        super()._ended(figures)
        if any(self._plan_sources([peer for peer in self._peers_to_compare() if peer not in self._last_with])):
            # The plan needs data from a peer that has not been tried yet, so skip the usual pause.
            self._begin_exchange_now()

    # --- the history ---

    async def exchange_with(self, exchange: Exchange) -> ExchangeStats:
        self._loads_epoch = self._loads.epoch
        began_ms = self._ports.clock.monotonic_ms()
        figures = await super().exchange_with(exchange)
        if figures.received:
            self._plan_bootstrap.on_records_received()
        if figures.complete and exchange.covers_all:
            self._backlogs.on_repaired(exchange.peer, began_ms)
        self._last_end_reason = figures.ended_because
        return figures

    def note(self, peer: int, found: list[PartitionProgress]) -> None:
        """Add the partitions just compared with `peer` to the history."""
        now_ms = self._ports.clock.wall_ms()
        never_differed = _ComparisonHistory(now_ms, peer)
        for one in found:
            histories = self._histories_of(one.n)
            last = histories[one.partition]
            differed_ms = now_ms if one.received or one.sent else last.differed_ms
            histories[one.partition] = (
                _ComparisonHistory(now_ms, peer, differed_ms, last.received + one.received, last.sent + one.sent)
                if differed_ms
                else never_differed
            )
        super().note(peer, found)

    def _histories_of(self, scheme: int) -> list[_ComparisonHistory]:
        if scheme not in self._history:
            self._history[scheme] = [_ComparisonHistory()] * self._view.ring.partitions
        return self._history[scheme]

    def report(self) -> dict[str, Any]:
        """The part of `status` that shows how recently each partition was compared."""
        trees, counters = self._parts.storage.trees, self._ports.counters
        shared = {n: self._shared_partitions(n) for n in trees.schemes()}
        shared_count = sum(map(len, shared.values()))
        times = [found[partition].compared_ms for n, found in self._history.items() for partition in shared.get(n, ())]
        compared_count = len(times) - times.count(0)
        oldest_s = None
        if compared_count == shared_count > 0:
            oldest_s = round((self._ports.clock.wall_ms() - min(times)) / 1000, 1)
        being_built = 0
        if trees.report()["ready"] < trees.partitions:
            being_built = sum(not trees.ready(partition, n) for n in shared for partition in shared[n])
        return {
            "interval_ms": self._ports.options.anti_entropy_interval_ms,
            "running_with": None if self._exchange is None else self._peers.names([self._exchange.peer])[0],
            "partitions": shared_count,
            "compared": compared_count,
            "all_compared_within_s": oldest_s,
            "trees_being_built": being_built,
            "received": counters.get("records_received_in_repair", 0),
            "sent": counters.get("records_sent_in_repair", 0),
            "given_up": counters.get("exchanges_given_up", 0),
            "last_ended_because": self._last_end_reason,
            "comparisons": {str(n): self._comparison_rows(n) for n in trees.schemes() if n in self._history},
        }

    def _shared_partitions(self, n: int) -> list[int]:
        grouped = self._view.partitions_by_placement(n).items()
        return [partition for one, partitions in grouped if one.stores and one.partners for partition in partitions]

    def _comparison_rows(self, n: int) -> list[dict[str, Any]]:
        """The history of the buckets with replica placement `n`. Partitions with equal figures share one entry."""
        groups: dict[tuple[int, int, int, int, int], list[int]] = {}
        histories = self._history[n]
        for one, run in groupby(range(len(histories)), histories.__getitem__):
            if one.compared_ms:
                row = (one.compared_ms // 1000, one.peer, one.received, one.sent, one.differed_ms // 1000)
                groups.setdefault(row, []).extend(run)
        return [
            {
                "partitions": format_ranges(partitions),
                "compared_unix_s": compared_s,
                "with": self._peers.names([peer])[0],
                "received": received,
                "sent": sent,
                "differed_unix_s": differed_s or None,
            }
            for (compared_s, peer, received, sent, differed_s), partitions in sorted(groups.items())
        ]


def format_ranges(numbers: list[int]) -> str:
    """Abbreviate ascending numbers: [1, 2, 3, 7] becomes "1-3 7"."""
    parts: list[list[int]] = []
    for number in numbers:
        if parts and parts[-1][1] == number - 1:
            parts[-1][1] = number
        else:
            parts.append([number, number])
    return " ".join(str(first) if first == last else f"{first}-{last}" for first, last in parts)
