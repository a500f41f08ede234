"""A cluster that runs only gossip: rounds in a seeded order, with messages lost, and every byte counted.

In a round each node begins one conversation, in an order drawn anew, and a conversation ends before the next begins:
its messages take milliseconds, a round takes a second. Messages pass through their encoding. A node that learns of a
newer ring fetches it immediately from the sender, unless the request or the reply is lost.
"""

from collections.abc import Callable, Mapping

import msgspec

from quorate.dynamo.gossip.gossip import Gossip, GossipMessage, MemberFacts, MemberState, RingRank, StateTable
from quorate_testing.sim.base.random_streams import SeededRng

INITIAL_RING_RANK = (0, 1)


def states_in(table: StateTable) -> dict[int, MemberState]:
    """Return the known states by member number, in ascending order."""
    return {number: entry.state for number, entry in sorted(table._entries_by_member.items())}


def member_id(number: int) -> str:
    return f"{number:032x}"


def facts(
    number: int = 1, confirmed: RingRank = INITIAL_RING_RANK, leaving: bool = False, software: str = "0.1.0"
) -> MemberFacts:
    """Return the facts that a member announces about itself in gossip."""
    host = f"10.0.{number >> 8 & 255}.{number & 255}"
    return MemberFacts(confirmed, (0, 0), leaving, f"{host}:7600", f"{host}:7400", f"{host}:7500", software)


def members(*numbers: int) -> dict[int, str]:
    """Return the ids of these members, by number."""
    return {number: member_id(number) for number in numbers}


def make_gossip(
    number: int, ring_members: Mapping[int, str], generation: int = 1_000, software: str = "0.1.0"
) -> Gossip:
    gossip = Gossip(number, member_id(number), generation, facts(number, software=software))
    gossip.set_ring(INITIAL_RING_RANK, ring_members)
    return gossip


class GossipCluster:
    """`size` members that hold the ring `INITIAL_RING_RANK`, numbered from 1, and know only themselves."""

    def __init__(self, size: int, seed: int = 1, loss: float = 0.0) -> None:
        self.rng = SeededRng(seed)
        self.loss = loss
        self.rings: dict[RingRank, dict[int, str]] = {INITIAL_RING_RANK: members(*range(1, size + 1))}
        """Maps each ring's rank to its members' ids by number."""
        self.nodes = {
            number: make_gossip(number, self.rings[INITIAL_RING_RANK]) for number in self.rings[INITIAL_RING_RANK]
        }
        self.bytes = 0
        """The total size of all messages sent."""
        self.messages = 0
        """The number of messages sent."""
        self.largest_bytes = 0

    def round(self) -> None:
        for number in self.rng.sample(sorted(self.nodes), len(self.nodes)):
            begun = self.nodes[number].round(self.rng)
            if begun is not None:
                self.converse(number, *begun)

    def converse(self, sender: int, receiver: int, message: GossipMessage) -> int:
        """Deliver `message` and all replies to it. Returns the number of messages sent."""
        sent = 0
        answer: GossipMessage | None = message
        while answer is not None:
            sent += 1
            encoded = msgspec.msgpack.encode(answer)
            self.bytes += len(encoded)
            self.messages += 1
            self.largest_bytes = max(self.largest_bytes, len(encoded))
            if receiver not in self.nodes or self.rng.chance(self.loss):
                break
            heard = self.nodes[receiver].receive(msgspec.msgpack.decode(encoded, type=type(answer)))
            if heard.ring_newer and not (self.rng.chance(self.loss) or self.rng.chance(self.loss)):
                rank = self.nodes[sender].ring
                self.nodes[receiver].set_ring(rank, self.rings[rank])
            sender, receiver, answer = receiver, sender, heard.answer
        return sent

    def rounds_until(self, reached: Callable[[Gossip], bool], limit: int = 60) -> int:
        """Run rounds until the condition holds at every node. Returns their number."""
        for rounds in range(limit):
            if all(map(reached, self.nodes.values())):
                return rounds
            self.round()
        raise AssertionError(f"not everywhere after {limit} rounds")

    def agree(self) -> bool:
        """Return whether every node knows the current state of every member."""
        present = {number: gossip.own for number, gossip in self.nodes.items()}
        return all(
            states_in(gossip.table) == {number: present[number] for number in sorted(self.rings[gossip.ring])}
            for gossip in self.nodes.values()
        )

    def rounds_until_agreed(self, limit: int = 60) -> int:
        """Run rounds until every node knows the current state of every member. Returns their number."""
        for rounds in range(limit):
            if self.agree():
                return rounds
            self.round()
        raise AssertionError(f"no agreement after {limit} rounds")
