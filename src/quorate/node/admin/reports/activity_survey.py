"""Gathers the usage, hot keys, large keys, slow commands and history of all members (`interface.reports.activity`)."""

from collections.abc import Callable, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from quorate.base.keyspace import bucket_name
from quorate.dynamo.gossip.answers import answers_with_own, serve_questions
from quorate.interface.reports.activity import (
    LOAD_WINDOW_MS,
    TOP_ENTRIES_MAX,
    HistoryDocument,
    HotKey,
    NodeHistory,
    SlowEntry,
    TopDocument,
    mean_load,
    merge_top_documents,
    text_of,
)
from quorate.interface.reports.command_log import CommandLog, SlowCommand
from quorate.interface.reports.usage import UsageDocument, UsageTotals
from quorate.net.messages import Status
from quorate.net.waits import run
from quorate.node.admin.reports.estimated_sizes import Census, EstimatedSizes
from quorate.node.admin.reports.large_keys import LargeKeys
from quorate.node.admin.reports.messages import ActivityAsk, ActivityReply, UsageAsk, UsageReply
from quorate.node.admin.reports.usage import NodeUsage, UsageMeter, merge_usage
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext

SURVEY_TIMEOUT_MS: Final = 3_000


class ActivityReports(Component):
    """Collects activity reports from all members, and sends this node's report to the members that ask for it.
    `own_history(since_ms)` returns this node's history. Implements `interface.reports.activity.Activity`."""

    def __init__(
        self, node: NodeContext, log: CommandLog, own_history: Callable[[int], NodeHistory], census: Census
    ) -> None:
        super().__init__(node)
        self._log = log
        self._own_history = own_history
        self._large_keys = LargeKeys(node)
        self._meter = UsageMeter(node, log)
        self._estimates = EstimatedSizes(node.ports, census)
        serve_questions(self._peers, UsageAsk, self._answer_usage_ask)
        serve_questions(self._peers, ActivityAsk, self._answer_activity_ask)

    def end_period(self) -> None:
        """End the current sampling period for hot and large keys. Call this every `STEP_MS`."""
        self._load.traffic.end_period(self._ports.clock.monotonic_ms())
        self._meter.end_period()
        run(self._large_keys.check_grown())

    def top(self, reply: Callable[[TopDocument], None]) -> None:
        """Reply with the hot keys, large keys and slow commands of all members."""
        run(self._gather_top(), reply)

    def usage(self, reply: Callable[[UsageDocument], None]) -> None:
        run(self._gather_usage(), reply)

    def usage_totals(self, reply: Callable[[UsageTotals], None]) -> None:
        run(self._meter.totals(), reply)

    def history(self, since_ms: int, reply: Callable[[HistoryDocument], None]) -> None:
        """Reply with each member's history since the Unix time `since_ms`."""
        now_ms = self._ports.clock.wall_ms()
        run(
            self._gather_from_members(NodeHistory, False, since_ms),
            lambda parts: reply(HistoryDocument(now_ms, *parts)),
        )

    async def _gather_top(self) -> TopDocument:
        top = merge_top_documents(*await self._gather_from_members(TopDocument, True, 0))
        usage = await self._gather_usage()
        missing = list(dict.fromkeys([*top.missing, *usage.missing]))
        return replace(top, buckets=usage.buckets, users=usage.users, missing=missing)

    async def _gather_usage(self) -> UsageDocument:
        asked = list(filter(self._peers.usable, self._view.other_numbers))
        replies = await answers_with_own(self._peers, asked, UsageAsk, SURVEY_TIMEOUT_MS, self._answer_usage_ask)
        parts, missing = self._decode_reports(NodeUsage, replies)
        return merge_usage(await self._estimates.add_to(await self._meter.sizes()), parts, missing)

    async def _answer_usage_ask(self, ask: UsageAsk) -> UsageReply:
        return UsageReply(ask.id, Status.OK, msgspec.json.encode(self._meter.own_usage()))

    async def _gather_from_members[T](self, kind: type[T], top: bool, since_ms: int) -> tuple[dict[str, T], list[str]]:
        """Ask each member for its own report. Returns the reports by node name, and the names of the nodes that sent
        none."""
        view, peers = self._view, self._peers
        asked = [one for one in view.other_numbers if peers.usable(one)]

        replies = await answers_with_own(
            peers, asked, lambda id: ActivityAsk(id, top, since_ms), SURVEY_TIMEOUT_MS, self._answer_activity_ask
        )
        return self._decode_reports(kind, replies)

    def _decode_reports[T](
        self, kind: type[T], replies: Mapping[int, ActivityReply | UsageReply]
    ) -> tuple[dict[str, T], list[str]]:
        peers = self._peers
        parts = {peers.names([one])[0]: msgspec.json.decode(replies[one].report, type=kind) for one in sorted(replies)}
        return parts, peers.names([one for one in self._view.other_numbers if one not in replies])

    async def _answer_activity_ask(self, ask: ActivityAsk) -> ActivityReply:
        part = await self._own_top_document() if ask.top else self._own_history(ask.since_ms)
        return ActivityReply(ask.id, Status.OK, msgspec.json.encode(part))

    async def _own_top_document(self) -> TopDocument:
        clock, name = self._ports.clock, self._peers.names([self._ports.number])[0]
        hot = self._own_hot_keys()
        slow = [_slow_entry_of(name, one) for one in self._log.slowest(clock.wall_ms(), TOP_ENTRIES_MAX)]
        large = await self._large_keys.largest()
        points = self._own_history(clock.wall_ms() - LOAD_WINDOW_MS).points
        own = [one for one in self._view.ring.members if one.number == self._ports.number]
        load = [mean_load(own[0], points)] if own and points else []
        return TopDocument(hot, large, slow, self._large_keys.searched, nodes=load)

    def _own_hot_keys(self) -> list[HotKey]:
        traffic, now_ms = self._load.traffic, self._ports.clock.monotonic_ms()
        hottest = traffic.hottest(now_ms)
        clients = self._log.key_clients.busiest({one[:2] for one in hottest}, traffic.began_ms, now_ms)
        return [
            HotKey(text_of(bucket_name(bucket)), text_of(key), key, reads, writes, clients.get((bucket, key), []))
            for bucket, key, reads, writes in hottest
        ]


def _slow_entry_of(node: str, slow: SlowCommand) -> SlowEntry:
    command = list(map(text_of, slow.arguments))
    return SlowEntry(
        node, slow.unix_ms, slow.duration_us / 1000, command, slow.address, text_of(slow.client), slow.parts
    )
