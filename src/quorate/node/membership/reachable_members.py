"""Which members answer right now, to this node or to any node that it can reach.

An operator who declares that a member is lost may have typed the wrong name, or may sit on the wrong side of a network
partition. One node's opinion settles neither, so every member in reach is asked to try.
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
"""A member that takes longer to answer is not running well enough to hand anything over."""
TIMEOUT_MS: Final = 1_200

Present = dict[int, list[int]]
"""Member that answers → who has heard it."""


def find_reachable(
    ports: Ports, view: NodeView, peers: Peers, members: Collection[int], done: Callable[[Present, int], None]
) -> None:
    """Find out which of `members` answer this node, or any other member: `done(present, how many have tried)`."""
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


def on_reachable_ask(ports: Ports, peers: Peers, member: int, message: ReachableAsk) -> None:
    """Handler of ReachableAsk."""
    if len(message.members) > MEMBERS_MAX:
        raise PeerError(f"a peer asked for {len(message.members)} members at once")
    _probe(
        peers,
        message.members,
        lambda answering: ports.transport.send(member, ReachableReply(message.id, answering)),
    )


def _probe(peers: Peers, members: Collection[int], done: Callable[[list[int]], object]) -> None:
    def told(answers: Answers) -> None:
        done(sorted(answers))

    ask(peers, members, Probe, PROBE_TIMEOUT_MS, told)
