"""Asks the members which buckets have had multi-key transactions, before an operator removes lost members
(`interface.partial_transactions`)."""

from collections.abc import Callable, Collection
from typing import Final

from msgspec.structs import replace

from quorate.base.keyspace import storage_key
from quorate.dynamo.gossip.answers import answers
from quorate.dynamo.gossip.gossip import MemberFacts
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.interface.membership import Remedy
from quorate.interface.partial_transactions import LostDisks, Survey
from quorate.net.waits import Wait
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext
from quorate.node.consistent.transactions.messages import TracesAsk, TracesReply

SURVEY_TIMEOUT_MS: Final = 1_200

RepliesByMember = dict[int, TracesReply]


def ask_for_traces(peers: Peers, members: list[int]) -> Wait[RepliesByMember]:
    return answers(peers, members, TracesAsk, SURVEY_TIMEOUT_MS)


class TraceSurvey(Component):
    """Asks the members which buckets have had transactions, and answers the same question for this node."""

    def __init__(self, node: NodeContext, facts_of: Callable[[int], MemberFacts | None]) -> None:
        super().__init__(node)
        self._gossip_facts_of = facts_of
        node.peers.dispatch.register({TracesAsk: self._on_traces_ask, TracesReply: node.peers.dispatch.on_reply})

    async def run_survey(self, lost: Collection[int], remedy: Remedy) -> Survey:
        """Ask all members except the `lost` ones which buckets have had transactions, unless the answers cannot
        matter."""
        view = self._view
        if remedy.accept_partial_transactions or not view.has_consensus_buckets:
            return Survey()
        if not lost:
            found = await self.lost_disks()
            return Survey(lost_disks=found.notice(view.metadata) if found.emptied else "")
        asked = [number for number in view.other_numbers if number not in lost and number not in view.ring.stopped]
        replies = {**await ask_for_traces(self._peers, asked), self._ports.number: self._build_reply(0)}
        unfilled = [number for number, reply in replies.items() if reply.unfilled]
        silent = [number for number in asked if number not in replies]
        return Survey([reply.traces for reply in replies.values()], unfilled, silent)

    async def lost_disks(self) -> LostDisks:
        """Find the members that have lost their disks. Only members whose gossip says that they lack writes are
        asked."""
        view = self._view
        if not view.has_consensus_buckets:
            return LostDisks()
        others = [number for number in view.other_numbers if number not in view.ring.stopped]
        usable = [number for number in others if self._peers.usable(number)]
        asked = [number for number in usable if (facts := self._gossip_facts_of(number)) and facts.lacks_writes]
        replies = await ask_for_traces(self._peers, asked) if asked else {}
        notes = {
            number: reply.traces for number, reply in {**replies, self._ports.number: self._build_reply(0)}.items()
        }
        emptied = {number: traces.emptied for number, traces in notes.items() if traces.emptied}
        silent = [number for number in others if number not in usable]
        return LostDisks(emptied, max(emptied.values(), default=0), list(notes.values()), silent)

    def _on_traces_ask(self, member: int, message: TracesAsk, age_ms: float) -> None:
        self._ports.transport.send(member, self._build_reply(message.id))

    def _build_reply(self, id: int) -> TracesReply:
        consensus_records, emptied = self._storage.consensus_records, self._storage.emptied
        # A node that has lost its Paxos votes also counts as lacking writes: it must bootstrap again
        # (`node.consistent.votes`).
        unfilled = bool(self._bootstrap.partitions) or self._node.abstention.covers(storage_key(0, DEFAULTS, b""))
        traces = replace(consensus_records.traced.traces(), emptied=emptied.version)
        return TracesReply(id, traces, unfilled or bool(emptied.notice))
