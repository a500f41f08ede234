"""Measures the two jobs that copy partitions to this node: the refill of its store, and the rebalance of a plan.

Counting finished partitions would mislead. They differ in size, and none is finished until it was also compared with a
second replica, which happens at the very end. So this node asks its peers once for the size of each partition, and
subtracts what it stores itself. Both come from the size counters, so no record is read.

If the sizes are unknown, or no bytes are missing and only comparisons remain, the job counts partitions.
"""

import logging
from typing import Final

from quorate.dynamo.gossip.answers import answers, serve_questions
from quorate.dynamo.ring.schemes import Scheme
from quorate.net.waits import pause
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.upkeep.repair.bootstrap import PlacedPartition, PlanBootstrap
from quorate.node.upkeep.repair.messages import PartitionSizesAsk, PartitionSizesReply

log = logging.getLogger(__name__)

INTERVAL_MS: Final = 1_000
LOG_INTERVAL_MS: Final = 10_000
SIZES_TIMEOUT_MS: Final = 2_000
PARTITIONS_PER_STEP: Final = 64

Sizes = dict[Scheme, dict[int, int]]


class _Transfer:
    """What is known about one running job."""

    def __init__(self, plan: int, now_ms: float) -> None:
        self.plan = plan
        self.expected_bytes: dict[PlacedPartition, int] = {}
        """The size of the largest copy of each partition that the job has had to fetch."""
        self.answered: set[int] = set()
        self.done_bytes = 0
        self.logged_ms = now_ms

    def raise_expected(self, sizes: Sizes) -> None:
        """Take account of the `sizes` of one peer's copies."""
        for scheme, by_partition in sizes.items():
            for partition, size_bytes in by_partition.items():
                if size_bytes > self.expected_bytes.get((scheme, partition), size_bytes):
                    self.expected_bytes[scheme, partition] = size_bytes


class TransferProgress(Component):
    """Updates the jobs `refill` and `rebalance` every second, and answers `PartitionSizesAsk`."""

    def __init__(self, node: NodeContext, plan: PlanBootstrap) -> None:
        super().__init__(node)
        self._plan_bootstrap = plan
        self._jobs = node.ports.tasks.jobs
        self._transfers: dict[str, _Transfer] = {}
        node.ports.tasks.add("transfer-progress", self._measure_both, INTERVAL_MS)
        serve_questions(self._peers, PartitionSizesAsk, self._answer_sizes_ask)

    async def _measure_both(self) -> float:
        await self._measure("refill", self._refilling_partitions())
        transition = self._view.ring.transition
        waiting = {part: any(compared.values()) for part, compared in self._plan_bootstrap.waiting.items()}
        await self._measure("rebalance", waiting, transition.began if transition else 0)
        return INTERVAL_MS

    def _refilling_partitions(self) -> dict[PlacedPartition, bool]:
        partitions = self._bootstrap.partitions
        return {
            (scheme, number): any(whole for (_, of), whole in partitions[number].items() if of == scheme)
            for scheme in (self._storage.trees.schemes() if partitions else ())
            for number in self._view.stored_partitions(scheme)
            if number in partitions
        }

    async def _measure(self, name: str, waiting: dict[PlacedPartition, bool], plan: int = 0) -> None:
        """`waiting` maps each unfinished partition to whether it has been copied from one replica."""
        if name in self._transfers and (not waiting or self._transfers[name].plan != plan):
            del self._transfers[name]
            self._jobs.end(name)
        if not waiting:
            return
        transfer = self._transfers.setdefault(name, _Transfer(plan, self._ports.clock.monotonic_ms()))
        expected = transfer.expected_bytes
        for part in waiting:
            if part not in expected:
                expected[part] = 0
                transfer.answered.clear()
        await self._ask_for_sizes(transfer)
        uncopied = [part for part, is_copied in waiting.items() if not is_copied]
        own = await self._own_sizes()
        missing_bytes = 0 if own is None else sum(max(0, expected[part] - _size_of(part, own)) for part in uncopied)
        if missing_bytes:
            total_bytes = sum(expected.values())
            # Clients' deletes shrink the local copy, which must not look like a restart of the job.
            transfer.done_bytes = max(transfer.done_bytes, total_bytes - missing_bytes)
            self._jobs.update(name, transfer.done_bytes, total_bytes, "bytes")
        else:
            self._jobs.update(name, len(expected) - len(uncopied or waiting), len(expected), "partitions")
        self._log_if_due(name, transfer)

    def _log_if_due(self, name: str, transfer: _Transfer) -> None:
        """Log the progress, because no command but `quorate start` follows a refill."""
        now_ms = self._ports.clock.monotonic_ms()
        job = self._jobs.find(name)
        if job is not None and job.rate_per_s and now_ms - transfer.logged_ms >= LOG_INTERVAL_MS:
            transfer.logged_ms = now_ms
            left = "" if job.seconds_left is None else f", about {job.seconds_left:.0f} s left"
            log.info("%s: %d of %d %s, %.0f a second%s", name, job.done, job.total, job.unit, job.rate_per_s, left)

    async def _ask_for_sizes(self, transfer: _Transfer) -> None:
        peers = [one for one in self._view.other_numbers if one not in transfer.answered and self._peers.usable(one)]
        if not peers:
            return
        for peer, reply in (await answers(self._peers, peers, PartitionSizesAsk, SIZES_TIMEOUT_MS)).items():
            if reply.sizes is not None:
                transfer.answered.add(peer)
                transfer.raise_expected(reply.sizes)
                await pause(self._ports, 0)

    async def _answer_sizes_ask(self, question: PartitionSizesAsk) -> PartitionSizesReply:
        return PartitionSizesReply(question.id, await self._own_sizes())

    async def _own_sizes(self) -> Sizes | None:
        """The bytes of this node's records, with tombstones but without deleted buckets. None during a recount."""
        sizes: Sizes = {}
        for number, partition in enumerate(self._storage.sizes.partitions):
            if partition.recount_from is not None:
                return None
            for tally in partition.tallies.values():
                if not self._view.bucket_epochs.is_dropped(tally.bucket):
                    of_scheme = sizes.setdefault(self._storage.trees.scheme_of(tally.prefix), {})
                    of_scheme[number] = of_scheme.get(number, 0) + max(0, tally.live_bytes + tally.dead_bytes)
            if (number + 1) % PARTITIONS_PER_STEP == 0:
                await pause(self._ports, 0)
        return sizes


def _size_of(part: PlacedPartition, sizes: Sizes) -> int:
    scheme, partition = part
    return sizes.get(scheme, {}).get(partition, 0)
