"""Runs the model under a random schedule of requests, timers, plans and faults. A seed always gives the same run."""

import random
from collections import Counter
from collections.abc import Callable
from itertools import product

from quorate_testing.models.groups.checks import Invariants, ReplyChecker, Violation
from quorate_testing.models.groups.protocol import Disk, Group, Message, Node, Reply, Request, Ring, Term, newest_record

KEYS = range(8)
"""The keys that the model's clients use."""
STEPS_PER_RUN = 400
DELAYED_MESSAGES_MAX = 40
SETTLING_ROUNDS = 8

Delivery = tuple[int, int, Callable[[], None]]
"""A message on its way: the sender, the receiver, and the call that delivers it."""


def search(seed: int, node_type: type[Node] = Node) -> Counter[str]:
    """Run one schedule, and count what happened in it. Raises `Violation`."""
    world = World(random.Random(seed), node_type)
    try:
        world.run()
        world.settle()
    except Violation as violation:
        raise Violation(f"seed {seed}: {violation}") from None
    return world.seen


class World:
    """The nodes, their network and clients, and the consensus on the ring, which the model takes for granted."""

    def __init__(self, rng: random.Random, node_type: type[Node]) -> None:
        self.rng = rng
        self.n, self.size = rng.choice([(3, 3), (3, 3), (3, 4), (3, 4), (3, 6), (5, 6)])
        self.ring = Ring(1, self._place_groups(1), upgraded=rng.choice([0, 1, 1]))
        self.lateness = rng.choice([0.03, 0.1, 0.3])
        """The share of messages that are delayed or lost."""
        self.overlap = rng.choice([0, 0.05, 0.15])
        """The probability that the next step runs before a pending message is delivered."""
        self.planned = False
        """True while a plan copies data, before it switches to its groups."""
        self.filled: set[tuple[Group, int]] = set()
        """The (group, replica) pairs that have reported copying the former groups' records. They may have lost those
        records since.
        """
        self.nodes = [node_type(number, self.ring, self) for number in range(self.size)]
        self.wiped: Node | None = None
        self.in_flight: list[Delivery] = []
        self.delayed: list[Delivery] = []
        self.isolated: set[int] = set()
        self.open: dict[int, Request] = {}
        """The unanswered request of each origin node."""
        self.requests = self.proposals = 0
        self.promises, self.invariants = ReplyChecker(), Invariants()
        self.seen: Counter[str] = Counter()
        """Number of times that each kind of event has occurred."""

    def run(self) -> None:
        """Take random steps. Each run draws its own weights, because some bugs show only if certain steps are rare."""
        choice = self.rng.choice
        weights: dict[Callable[[Node], None], float] = {
            self.forward: 30,
            self.lead: 4,
            self.race_leaders: choice([0.5, 4, 12]),
            self.release: choice([3, 10]),
            self.sync: choice([1, 6]),
            self.checkpoint: 3,
            self.catch_up: choice([3, 8]),
            self.compare: choice([2, 8]),
            self.repair: choice([0, 1, 8]),
            self.adopt: choice([3, 10, 10]),
            self.change_ring: choice([0, 0.5, 2]),
            self.isolate: choice([2, 6]),
            self.kill: choice([0, 3]),
            self.lose_power: choice([0, 0.5, 1.5]),
            self.time_out_waits: choice([0, 4]),
            self.wipe: choice([0, 0, 0.7]),
        }
        for step in self.rng.choices(list(weights), list(weights.values()), k=STEPS_PER_RUN):
            step(choice(self.nodes))
            self.deliver()
            if self.rng.random() < 0.2:
                self.invariants.check_disks(self.ring, self.nodes, self.wiped)

    def settle(self) -> None:
        """End all faults. The plan must then finish, and every key must be readable."""
        self.isolated, self.lateness, self.overlap = set(), 0, 0
        self.open.clear()
        self.decide(self.ring._replace(upgraded=self.ring.upgraded or self.ring.version + 1))
        for _ in range(SETTLING_ROUNDS):
            self.finish_plan()
            self.spread_ring()
            for group in (*self.ring.former, *self.ring.groups):
                self.run_timers(group)
        for group in self.ring.groups:
            self.nodes[group.replicas[0]].on_request(self.begin(0, group.keys, writes=False))
            self.deliver()
            if self.open or self.ring.former:
                raise Violation(f"no progress: {group} does not recover after the faults have ended")

    def spread_ring(self) -> None:
        for node in self.nodes:
            if node.ring is not self.ring:
                node.adopt(self.ring)

    def run_timers(self, group: Group) -> None:
        """Have the group's first replica lead and replicate, and all replicas compare, apply and sync."""
        leader = self.nodes[group.replicas[0]]
        if not leader.leadership(group):
            leader.take_over(group)
        leader.replicate(group)
        self.deliver()
        sources = sorted({peer for one in (group, *self.ring.former) for peer in one.replicas})
        for node in (self.nodes[replica] for replica in group.replicas):
            for peer in sources:
                node.compare(group, self.nodes[peer])
            node.checkpoint(group)
            node.sync()

    # --- the network ---

    def send(self, sender: Node, receiver: int, message: Message) -> None:
        number, version, node = sender.number, sender.ring.version, self.nodes[receiver]
        self.invariants.on_message(message)
        if node is sender:
            self._deliver_to(node, number, version, message)
        else:
            self.in_flight.append((number, receiver, lambda: self._deliver_to(node, number, version, message)))

    def _deliver_to(self, node: Node, sender: int, version: int, message: Message) -> None:
        group = message.group
        tail = node.replica(group).tail  # Read before delivery, because the message may drop entries from the tail.
        node.receive(sender, version, message)
        self.invariants.on_durable(group, tail, node.durable.get(group, 0))

    def reachable(self, node: Node) -> list[Node]:
        peers = [peer for peer in self.nodes if self._are_connected(node.number, peer.number)]
        return [peer for peer in peers if peer is node or self.rng.random() < 0.85]

    def _are_connected(self, one: int, other: int) -> bool:
        return (one in self.isolated) == (other in self.isolated)

    def deliver(self) -> None:
        """Deliver messages and their answers in any order. Some are delayed, lost or repeated."""
        while self.in_flight and self.rng.random() >= self.overlap:
            delivery = sender, receiver, arrive = self.in_flight.pop(self.rng.randrange(len(self.in_flight)))
            luck = self.rng.random()
            if 0.2 * self.lateness < luck < 1.1 * self.lateness:
                self.delayed = [*self.delayed[-DELAYED_MESSAGES_MAX:], delivery]
            if luck >= self.lateness and self._are_connected(sender, receiver):
                arrive()

    def release(self, _: Node) -> None:
        """Put some delayed messages back in flight."""
        self.rng.shuffle(self.delayed)
        self.in_flight += self.delayed[:8]
        del self.delayed[:8]

    def isolate(self, _: Node) -> None:
        """Choose a new random set of nodes to cut off."""
        self.isolated = set(self.rng.sample(range(self.size), self.rng.choice([0, 1, 1, 1, self.n // 2])))

    # --- clients ---

    def forward(self, origin: Node) -> None:
        """Send the node's unanswered request, or a new one, to a node that considers itself the leader."""
        rng, request = self.rng, self.open.get(origin.number)
        if request is None or rng.random() < 0.3:
            writes = rng.random() < 0.5
            keys = rng.sample(KEYS, rng.choice([1, 2, 3]) if writes else len(KEYS))
            request = self.begin(origin.number, tuple(keys), writes)
        group = origin.group_of(request.keys[0])
        if not origin.ring.upgraded:
            self._propose_per_key(group, request)
        elif leaders := [
            node for node in self.nodes if node.leadership(group) and self._are_connected(origin.number, node.number)
        ]:
            leader = rng.choice(leaders)
            self.in_flight.append((origin.number, leader.number, lambda: leader.on_request(request)))

    def begin(self, origin: int, keys: tuple[int, ...], writes: bool) -> Request:
        """Create a new request from the node `origin`."""
        self.requests += 1
        synced = writes and len(keys) > 1 and self.rng.random() < 0.5
        request = self.open[origin] = Request(origin, self.requests, keys, writes, synced)
        return request

    def reply(self, reply: Reply) -> None:
        if self.open.get(reply.request.origin) == reply.request:
            del self.open[reply.request.origin]
            self.seen["replies"] += 1
            self.promises.on_reply(reply, self.requests)

    def _propose_per_key(self, group: Group, request: Request) -> None:
        """Run one round of per-key consensus on the request's first key. The proposal may reach only a minority."""
        key, replicas = request.keys[0], [self.nodes[replica] for replica in group.replicas]
        voters = [node for node in replicas if not node.ring.upgraded and not node.forgot]
        if len(voters) < group.majority:
            return
        base = newest_record(*(node.stored(key) for node in self.rng.sample(voters, group.majority)))
        written, values = voters[0].run(request, {key: base})
        self.proposals += 1
        proposal = written.get(key, base)._replace(ballot=(Term(1, self.proposals), 0))
        acceptors = self.rng.sample(voters, self.rng.randint(1, group.majority))
        for node in acceptors:
            node.learn({key: proposal})
            if request.synced:
                node.sync()
        self.seen["per-key proposals"] += 1
        if len(acceptors) == group.majority and values is not None:
            self.reply(Reply(request, values, {node.number: node.writes for node in acceptors}))

    # --- timers ---

    def _groups_of(self, node: Node) -> list[Group]:
        return [group for group in (*node.ring.former, *node.ring.groups) if node.number in group.replicas]

    def lead(self, _: Node) -> None:
        """Replicate each group, or take it over if a replica cannot reach its leader."""
        for node in self.rng.sample(self.nodes, self.size):
            peers = [peer for peer in self.nodes if peer.ring is node.ring and peer.number not in self.isolated]
            for group in self._groups_of(node):
                if node.leadership(group):
                    node.replicate(group)
                elif node.number not in self.isolated and not any(peer.leadership(group) for peer in peers):
                    node.take_over(group)
                    self.deliver()

    def catch_up(self, node: Node) -> None:
        """Run all or some of the timers that raise a log's floor, in the right order. Random steps rarely hit that
        order."""
        for step in [self.lead, self.sync, self.lead, self.lead, self.checkpoint, self.sync, self.lead, self.compare]:
            step(node)
            self.deliver()
            if self.rng.random() < 0.05:
                break

    def race_leaders(self, node: Node) -> None:
        """Start a takeover even if the group has a leader, and run a request on the old leader at the same time."""
        for group in self._groups_of(node):
            node.take_over(group)
        self.forward(self.rng.choice(self.nodes))

    def sync(self, _: Node) -> None:
        for node in self._random_nodes():
            node.sync()

    def checkpoint(self, _: Node) -> None:
        for node in self._random_nodes():
            for group in self._groups_of(node):
                node.checkpoint(group)

    def compare(self, _: Node) -> None:
        for node in self._random_nodes():
            share = self.rng.choice([0.3, 0.8])
            peers = [peer for peer in self.reachable(node) if self.rng.random() < share]
            for group, peer in product(self._groups_of(node), peers):
                node.compare(group, peer)

    def _random_nodes(self) -> list[Node]:
        return [node for node in self.nodes if self.rng.random() < 0.8]

    def repair(self, node: Node) -> None:
        """Copy one record from any node, as anti-entropy and a plan's bulk copy do."""
        key = self.rng.choice(KEYS)
        node.learn({key: self.rng.choice(self.nodes).stored(key)})

    # --- rings ---

    def _place_groups(self, version: int) -> tuple[Group, ...]:
        """Divide the keys among one or two random sets of replicas."""
        sets = [tuple(sorted(self.rng.sample(range(self.size), self.n))) for _ in range(self.rng.choice([1, 2]))]
        placed = {key: self.rng.choice(sets) for key in KEYS}
        return tuple(
            Group(version, replicas, tuple(key for key in KEYS if placed[key] == replicas))
            for replicas in sorted(set(placed.values()))
        )

    def decide(self, ring: Ring, event: str = "renewals") -> None:
        """Make `ring` the newest ring, with the next version."""
        self.ring = ring._replace(version=ring.version + 1)
        self.seen[event] += 1

    def adopt(self, _: Node) -> None:
        """Spread the newest ring. First decide a new one if a plan has finished, the upgrade is due, or a restarted
        node needs one before it can vote."""
        self.finish_plan()
        if not self.ring.upgraded and self.proposals > 12:
            self.decide(self.ring._replace(upgraded=self.ring.version + 1), "upgrades")
        if any(one.forgot == self.ring.version for one in self.nodes):
            self.decide(self.ring)
        for peer in self.nodes:
            if peer.ring is not self.ring and peer.number not in self.isolated and self.rng.random() < 0.85:
                peer.adopt(self.ring)

    def change_ring(self, _: Node) -> None:
        """Begin a plan, abort it, or switch to its groups."""
        ring = self.ring
        if self.planned and self.rng.random() < 0.8:
            self.planned = False
            self.decide(ring._replace(groups=self._place_groups(ring.version + 1), former=ring.groups), "switches")
        elif ring.upgraded and not ring.former:
            self.planned = not self.planned
            self.decide(ring, "plans" if self.planned else "aborts")

    def finish_plan(self) -> None:
        if self.ring.former:
            groups = self.ring.groups
            self.filled |= {(one, at) for one in groups for at in one.replicas if self.nodes[at].has_inherited(one)}
            if all(sum((one, at) in self.filled for at in one.replicas) >= one.majority for one in groups):
                self.decide(self.ring._replace(former=()), "finished plans")

    # --- failures ---

    def kill(self, node: Node) -> None:
        self.open.pop(node.number, None)
        node.crash()
        self.seen["kills"] += 1

    def lose_power(self, _: Node) -> None:
        """Cut the power of one node, several or all. Each keeps its synced writes, and perhaps some later ones."""
        for node in self.rng.sample(self.nodes, self.rng.choice([1, 2, self.size])):
            self.restart(node, self.rng.choice([node.disks[0], self.rng.choice(node.disks)]))
        self.seen["power failures"] += 1

    def time_out_waits(self, _: Node) -> None:
        """Let some restarted nodes stop waiting for absent replicas."""
        for node in self._random_nodes():
            self.stop_waiting(node)

    def stop_waiting(self, node: Node) -> None:
        node.waits_for_all = False
        self.promises.on_given_up(node.number)

    def wipe(self, node: Node) -> None:
        """Empty a disk, unless another wiped node is still recovering: no protocol survives the loss of every copy."""
        if self.wiped is None or self.wiped is node or self._has_recovered(self.wiped):
            self.wiped = node
            self.restart(node, Disk(), is_intact=False)
            self.seen["wiped disks"] += 1

    def _has_recovered(self, node: Node) -> bool:
        node.sync()
        groups = self._groups_of(node)
        return node.ring is self.ring and all(node.remembers(one) and one in node.intact_groups() for one in groups)

    def restart(self, node: Node, disk: Disk, is_intact: bool = True) -> None:
        self.promises.on_lost(node.number, range(disk.write + 1, node.writes + 1))
        self.open.pop(node.number, None)
        node.restart(disk, self.ring, is_intact)
