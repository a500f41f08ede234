"""Assembles a node's background jobs. Each registers its own task and messages."""

from collections.abc import Callable
from functools import partial

from quorate.dynamo.health import HealthMonitor
from quorate.node.common.buckets.lone_writes import LoneWrites
from quorate.node.common.context import NodeContext
from quorate.node.common.introductions.introductions import Introductions
from quorate.node.common.pages.transfer import PageTransfer
from quorate.node.common.ring.decisions import RingDecisions
from quorate.node.consistent.service import Consensus
from quorate.node.upkeep.buckets.dropped_buckets import DroppedBuckets
from quorate.node.upkeep.buckets.eviction import Eviction
from quorate.node.upkeep.buckets.vacant_buckets import VacantBuckets
from quorate.node.upkeep.durability.service import DurabilityService
from quorate.node.upkeep.erasure import Erasure
from quorate.node.upkeep.page_collector import PageCollector
from quorate.node.upkeep.repair.anti_entropy import NodeAntiEntropy
from quorate.node.upkeep.repair.bootstrap import PlanBootstrap
from quorate.node.upkeep.repair.handoff import NodeHandoff
from quorate.node.upkeep.repair.progress import TransferProgress
from quorate.node.upkeep.scrub import Scrub
from quorate.node.upkeep.stored_replies import StoredReplies
from quorate.node.upkeep.tombstones.collector import TombstoneCollector
from quorate.node.upkeep.tombstones.expired_values import ExpiredValues
from quorate.node.upkeep.tombstones.held_keys import HeldKeys
from quorate.node.upkeep.tombstones.missed_collections import MissedCollections
from quorate.node.upkeep.tombstones.strays import Strays
from quorate.node.upkeep.tombstones.sweep import Sweep


class Upkeep:
    """The jobs that repair replicas, and that remove tombstones, unused pages and deleted buckets."""

    def __init__(
        self,
        node: NodeContext,
        consensus: Consensus,
        introductions: Introductions,
        lone_writes: LoneWrites,
        decisions: RingDecisions,
        plan_bootstrap: PlanBootstrap,
        has_former_members: Callable[[], bool],
    ) -> None:
        self._node = node
        node.parts.bulk = node.cross_region.links
        self.missed = MissedCollections(node, introductions)
        self.handoff = NodeHandoff(node)
        self.handoff.on_all_hints_tried.append(introductions.begin)
        self.health = HealthMonitor(node.ports, node.peers, node.load, self.handoff.wake)
        self.anti_entropy = NodeAntiEntropy(node, plan_bootstrap, consensus.groups.loads, self.handoff.is_delivering_to)
        self.handoff.on_long_delivery.append(partial(self.anti_entropy.notices.announce, by_repair=False))
        self.transfer_progress = TransferProgress(node, plan_bootstrap)
        self.durability = DurabilityService(node)

        self.collector = TombstoneCollector(node, has_former_members)
        self.strays = Strays(node)
        self.sweep = Sweep(node, self.collector, self.strays)
        self.scrub = Scrub(node, self.sweep, self.strays)
        self.expired_values = ExpiredValues(node, consensus.groups)
        self.held_keys = HeldKeys(node, self.missed.merge_stamps)

        self.page_transfer = PageTransfer(node)
        self.page_collector = PageCollector(node, self.page_transfer)
        self.erasure = Erasure(node, self.page_collector, StoredReplies(node, consensus.transactions))

        self.eviction = Eviction(node)
        self.dropped_buckets = DroppedBuckets(node, consensus.recovery, lone_writes)
        self.vacant_buckets = VacantBuckets(node, decisions, has_former_members)

    def on_ring(self) -> None:
        self.missed.on_ring()
        self.anti_entropy.on_ring()
        self.scrub.on_ring()
        self.strays.wake()
        self.eviction.on_ring()
        self.dropped_buckets.on_ring()
        self.vacant_buckets.on_ring()

    def on_connected(self, member: int) -> None:
        self.handoff.wake(member)
        self.anti_entropy.wake(member)

    def on_disconnected(self, member: int) -> None:
        self._node.cross_region.links.on_disconnected(member)
        self.handoff.on_disconnected(member)
        self.page_transfer.on_disconnected(member)
