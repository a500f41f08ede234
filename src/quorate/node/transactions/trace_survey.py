"""Asks which buckets have had multi-key transactions, before lost members are removed (`partial_transactions`)."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from msgspec.structs import replace

from quorate.base.keyspace import storage_key
from quorate.base.node_ports import Ports
from quorate.dynamo.gossip.answers import ask
from quorate.dynamo.gossip.gossip import MemberFacts
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.repair.bootstrap import Bootstrap
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.net.dispatch import ignoring_age
from quorate.node.membership.view import NodeView
from quorate.node.storage import NodeStorage
from quorate.node.store import Remedy
from quorate.node.transactions.messages import TracesAsk, TracesReply
from quorate.node.transactions.partial_transactions import LostDisks, Survey

TIMEOUT_MS: Final = 1_200

Replies = dict[int, TracesReply]


def ask_for_traces(peers: Peers, members: list[int], done: Callable[[Replies], None]) -> None:
    ask(peers, members, TracesAsk, TIMEOUT_MS, done)


class TraceSurvey:
    """Asks the members which buckets have had transactions, and answers the same question for this node."""

    def __init__(
        self,
        ports: Ports,
        view: NodeView,
        peers: Peers,
        storage: NodeStorage,
        bootstrap: Bootstrap,
        facts_of: Callable[[int], MemberFacts | None],
    ) -> None:
        self._facts_of = facts_of
        self._ports = ports
        self._view = view
        self._peers = peers
        self._registers = storage.registers
        self._emptied = storage.emptied
        self._bootstrap = bootstrap
        peers.dispatch.register({TracesAsk: ignoring_age(self.on_ask), TracesReply: peers.dispatch.on_reply})

    def take(self, lost: Collection[int], remedy: Remedy, done: Callable[[Survey], None]) -> None:
        """Ask all members except the `lost` ones which buckets have had transactions, unless the answers cannot
        matter."""
        view = self._view
        if remedy.accept_partial_transactions or not view.has_registers:
            done(Survey())
            return
        if not lost:
            self.lost_disks(lambda found: done(Survey(lost_disks=found.notice(view.metadata) if found.emptied else "")))
            return
        asked = [number for number in view.other_numbers if number not in lost and number not in view.ring.stopped]

        def on_answers(answers: Replies) -> None:
            replies = {**answers, self._ports.number: self._reply(0)}
            unfilled = [number for number, reply in replies.items() if reply.unfilled]
            silent = [number for number in asked if number not in replies]
            done(Survey([reply.traces for reply in replies.values()], unfilled, silent))

        ask_for_traces(self._peers, asked, on_answers)

    def lost_disks(self, done: Callable[[LostDisks], None]) -> None:
        """Find the members that have lost their disks. Only members whose gossip says that they lack writes are
        asked."""
        view = self._view
        if not view.has_registers:
            done(LostDisks())
            return
        others = [number for number in view.other_numbers if number not in view.ring.stopped]
        usable = [number for number in others if self._peers.usable(number)]
        asked = [number for number in usable if (facts := self._facts_of(number)) and facts.lacks_writes]

        def on_answers(answers: Replies) -> None:
            notes = {number: reply.traces for number, reply in {**answers, self._ports.number: self._reply(0)}.items()}
            emptied = {number: traces.emptied for number, traces in notes.items() if traces.emptied}
            silent = [number for number in others if number not in usable]
            done(LostDisks(emptied, max(emptied.values(), default=0), list(notes.values()), silent))

        if asked:
            ask_for_traces(self._peers, asked, on_answers)
        else:
            on_answers({})

    def on_ask(self, member: int, message: TracesAsk) -> None:
        self._ports.transport.send(member, self._reply(message.id))

    def _reply(self, id: int) -> TracesReply:
        # A node that has lost its Paxos votes also counts as lacking writes: it must bootstrap again
        # (`node.consensus.votes`).
        unfilled = bool(self._bootstrap.partitions) or self._registers.abstains(storage_key(0, DEFAULTS, b""))
        traces = replace(self._registers.traced.traces(), emptied=self._emptied.version)
        return TracesReply(id, traces, unfilled or bool(self._emptied.notice))
