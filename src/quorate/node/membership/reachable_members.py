"""Finds out whether certain members are running, by asking every reachable member to probe them.

An operator who declares a member lost may have mistyped its name, or may be on the wrong side of a network partition. A
probe from one node is not enough, because only that node's link to the member may be down.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from quorate.base.errors import PeerError
from quorate.base.limits import MEMBERS_MAX
from quorate.base.node_ports import Ports
from quorate.dynamo.gossip.gather import Answers, ask
from quorate.dynamo.gossip.messages import Probe
from quorate.dynamo.gossip.peers import Peers
from quorate.node.membership.messages import ReachableAsk, ReachableReply
from quorate.node.membership.view import NodeView

PROBE_TIMEOUT_MS: Final = 700
"""A member that takes longer to answer a probe counts as unreachable."""
TIMEOUT_MS: Final = 1_200

Present = dict[int, list[int]]
"""Maps each probed member that is running to the members whose probes it answered."""


def find_reachable(
    ports: Ports, view: NodeView, peers: Peers, members: Collection[int], done: Callable[[Present, int], None]
) -> None:
    """Have this node and all its other peers probe `members`.

    Calls `done` with the members that answered, and the number of nodes that took part in probing.
    """
    present: Present = {}
    tried = 0
    left = 2

    def note(heard: dict[int, list[int]]) -> None:
        nonlocal left, tried
        for listener, answering in heard.items():
            tried += 1
            for member in answering:
                present.setdefault(member, []).append(listener)
        left -= 1
        if not left:
            done(present, tried)

    def told(answers: Answers) -> None:
        note({listener: answer.answering for listener, answer in answers.items()})

    _probe(peers, members, lambda answering: note({ports.number: answering}))
    others = [number for number in view.other_numbers if number not in members]
    ask(peers, others, lambda number: ReachableAsk(number, TIMEOUT_MS, list(members)), TIMEOUT_MS, told)


def answer_reachable_asks(peers: Peers) -> None:
    """Register the handlers with which this node probes members on behalf of others."""

    def on_ask(member: int, message: ReachableAsk, age_ms: float) -> None:
        if len(message.members) > MEMBERS_MAX:
            raise PeerError(f"a peer asked for {len(message.members)} members at once")
        _probe(peers, message.members, lambda answering: peers.send(member, ReachableReply(message.id, answering)))

    peers.dispatch.register({ReachableAsk: on_ask, ReachableReply: peers.dispatch.on_reply})


def _probe(peers: Peers, members: Collection[int], done: Callable[[list[int]], object]) -> None:
    def told(answers: Answers) -> None:
        done(sorted(answers))

    ask(peers, members, Probe, PROBE_TIMEOUT_MS, told)
