"""A few nodes in one thread, whose scheduler and network the test drives step by step."""

from collections import defaultdict
from collections.abc import Callable, Container, Mapping, Sequence
from itertools import combinations
from typing import Any

import msgspec
from msgspec.structs import replace

from quorate.base import node_ports
from quorate.base.admission.limit import CLIENT, PEER, Limit
from quorate.base.failure import Failure
from quorate.base.feature_level import FEATURE_LEVEL_MAX, LEVEL_0_12, LEVEL_0_14
from quorate.base.members import Departed, Member
from quorate.base.options import NodeOptions
from quorate.base.ports import Space
from quorate.dynamo.requests import GetRequest, GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.ring.transition import StagedRing
from quorate.dynamo.ring.view import BucketView
from quorate.dynamo.versions.record import Context
from quorate.metadata.contents import ClusterMetadata, encode_metadata
from quorate.metadata.paxos.protocol import RingValue
from quorate.net.heartbeats import OVERDUE_MS
from quorate.net.messages import PeerMessage
from quorate.node.common.peers.pressure import may_outlast_limit
from quorate.node.messages import CODEC
from quorate.node.node import Node
from quorate.storage.envelope import unpack
from quorate.values.consensus.read_leases import GRANT_MS
from quorate.values.requests import PutRequest, WriteRequest
from quorate.values.versions.write_rules import EXPIRED_KEPT_MS
from quorate_testing.sim.base.founding import new_metadata, settings_of, with_defaults
from quorate_testing.sim.base.probes import NO_PROBES
from tests.support.clusters.small_machine import DictEngine, Ports, World
from tests.support.protocols.writes import make_write

_wire = msgspec.msgpack.Encoder()
_unwire = msgspec.msgpack.Decoder(CODEC.union)


RECONNECT_MS = 500
ONE_WAY_MS = {"eu-us": 40.0, "ap-us": 75.0, "ap-eu": 150.0}
"""The one-way latencies between members in different `SmallCluster.places`."""
CLUSTER_ID = "ab" * 16


Envelope = tuple[int, int, PeerMessage]
"""A message in transit, as (sender, target, message)."""
Rule = Callable[[int, int, PeerMessage], Any]
"""A function of (sender, target, message) that selects messages, or gives their delay."""
Interceptor = Callable[["SmallCluster", int, int, PeerMessage], None]
"""A function of (cluster, sender, target, message) that may call `send_on_link`: now, later, twice or never."""
BootHook = Callable[["SmallCluster", int], None]
"""A function of (cluster, node number) that runs before or after a node boots."""


def no_messages(sender: int, target: int, message: PeerMessage) -> bool:
    return False


def pass_on(cluster: SmallCluster, sender: int, target: int, message: PeerMessage) -> None:
    """The default interceptor: send the message unchanged."""
    cluster.send_on_link(sender, target, message)


def messages_to(targets: Container[int], kinds: Any = object) -> Rule:
    """Select the messages of these types that go to these nodes."""
    return lambda sender, target, message: target in targets and isinstance(message, kinds)


def messages_of(kinds: Any) -> Rule:
    """Select all messages of these types."""
    return lambda sender, target, message: isinstance(message, kinds)


class Wire:
    """The transport of one node: delivers after 1 ms unless the link is cut, or held for a test to release."""

    def __init__(self, cluster: SmallCluster, number: int) -> None:
        self._cluster = cluster
        self._number = number
        self.members: list[int] | None = None
        """The other members, or None until the node has set them."""
        self.departed: list[int] = []
        self.lingering: list[int] = []
        self._preface: PeerMessage | None = None
        self._sent_prefaces: dict[int, PeerMessage] = {}

    def send(self, member: int, message: PeerMessage) -> bool:
        if not self.connected(member):
            return False
        if self._preface is not None and self._sent_prefaces.get(member) is not self._preface:
            self._sent_prefaces[member] = self._preface
            self._cluster.transmit(self._number, member, self._preface)
        self._cluster.transmit(self._number, member, message)
        return True

    def set_preface(self, message: PeerMessage) -> None:
        self._preface = message

    def flush(self, member: int) -> None:
        self._cluster.end_frame(self._number, member)

    def connected(self, member: int) -> bool:
        return self._cluster.linked(self._number, member)

    def heard_ms(self, member: int) -> float:
        cluster = self._cluster
        return cluster.world.now_ms if member in cluster.talking else cluster.heard_ms.get((self._number, member), 0.0)

    def is_overdue(self, member: int) -> bool:
        cluster = self._cluster
        return member in cluster.muted and cluster.world.now_ms - self.heard_ms(member) > OVERDUE_MS

    def exchanged(self, member: int) -> tuple[int, int]:
        """Return how many messages were sent to this member, and how many were received from it."""
        frames = self._cluster.frames
        return frames.get((self._number, member, "sent"), 0), frames.get((self._number, member, "received"), 0)

    def waiting_bytes(self, member: int) -> int:
        return self._cluster.waiting_bytes.get((self._number, member), 0)

    def arriving_bytes(self, member: int) -> int:
        return self._cluster.arriving_bytes(member, self._number)

    def set_members(
        self, members: Sequence[Member], departed: Sequence[Departed] = (), lingering: Sequence[int] = ()
    ) -> None:
        known = self.members
        self.members = [member.number for member in members if member.number != self._number]
        self.departed = [gone.number for gone in departed if gone.number not in lingering]
        self.lingering = list(lingering)
        if known is not None:
            self._cluster.world.at(0, lambda: self._cluster.follow(self._number))

    def admits(self, member: int) -> bool:
        """Return whether this member may connect. An unknown one may if its number is above all known numbers."""
        members = self.members or []
        if member in members or member in self.lingering:
            return True
        return member not in self.departed and member > max([*members, *self.departed, self._number])


class SmallCluster:
    """A cluster whose `nodes` are numbered from 1. To disturb messages, set `drops`, `holds`, `postpones`,
    `interceptor` or `link_ms`."""

    reply_limit_ms = 2_000
    """How long `call` waits for a reply."""
    replicas: list[int]
    """The replicas of the key that was given to `follow_key`."""
    others: list[int]
    """The fallbacks of that key."""

    def __init__(
        self,
        size: int = 3,
        partitions: int = 16,
        options: NodeOptions | None = None,
        anti_entropy: bool = False,
        defaults: BucketProperties | None = None,
        regions: Sequence[str] = ("",),
        places: Mapping[int, str] | None = None,
        names: Sequence[str] = (),
        level: int = FEATURE_LEVEL_MAX,
        is_upgraded: bool = False,
        as_redis: bool = False,
        undo: bool = True,
        read_lease: bool = True,
        drops: Rule = no_messages,
        postpones: Rule = no_messages,
        interceptor: Interceptor = pass_on,
        before_boot: BootHook = lambda cluster, number: None,
        after_boot: BootHook = lambda cluster, number: None,
    ) -> None:
        """Without `anti_entropy`, nodes compare replicas only when a test or a plan asks. `regions` are assigned to the
        members in turn. `places` gives members different locations (see `ONE_WAY_MS`). `names` such as h1.2 make
        them workers of hosts.

        The cluster has the defaults of a new one, and its `conflicts=none` buckets have read leases, as with
        `--as-redis`. One that `is_upgraded` has the defaults of release 0.12: neither `undo` nor leases."""
        self.world = World()
        members = _founders(size, regions, names)
        metadata = new_metadata(CLUSTER_ID, members, partitions, as_redis, LEVEL_0_12 if is_upgraded else level)
        self.ring: StagedRing = metadata.ring
        """The ring that the cluster was founded with."""
        self.founding = encode_metadata(_adapted(metadata, defaults, undo, read_lease).at_level(level), 0)
        self.founding_of: dict[int, RingValue] = {}
        """For each member that joined later, the first ring that includes it."""
        self.own: dict[int, Member] = {found.number: found for found in self.ring.members}
        self.wires: dict[int, Wire] = {}
        self.ended: list[int] = []
        """Members that have left the cluster and stopped."""
        self._severed: set[tuple[int, int]] = set()
        """Pairs that are disconnected because one node does not accept the other as a member."""
        self.ports: dict[int, Ports] = {}
        self.engines: dict[int, DictEngine] = {}
        self.nodes: dict[int, Node] = {}

        self.cut_links: set[tuple[int, int]] = set()
        self.muted: set[int] = set()
        """Members that are connected and never answer (as if stopped by a signal)."""
        self.heard_ms: dict[tuple[int, int], float] = {}
        """Maps (receiver, sender) to the arrival time of the latest message."""
        self.talking: set[int] = set()
        """Members that never count as silent: other traffic seems to arrive from them even if no answer does."""
        self.sent: list[tuple[int, int, PeerMessage]] = []
        self.frames: defaultdict[tuple[int, int, str], int] = defaultdict(int)
        """(member, peer, "sent" or "received") → messages since the member's process began."""
        self.waiting_bytes: dict[tuple[int, int], int] = {}
        """(member, peer) → the bytes that are queued for sending."""
        self.outsiders: set[int] = set()
        """Fake peers that are connected to every node. Messages to them are only recorded in `sent`."""

        self.delay_ms: dict[int, float] = {}
        """The latency of all messages to and from a member, in place of one millisecond."""
        self.link_ms: dict[tuple[int, int], float] = {}
        """(sender, target) → the latency of that direction, in place of the usual one."""
        self.drops = drops
        """Selects the messages that are lost."""
        self.holds: Rule = no_messages
        """Selects the messages that wait in `held_back` until `release_held`."""
        self.held_back: list[Envelope] = []
        self.postpones = postpones
        """Gives the milliseconds that a message waits before it enters its link."""
        self.interceptor = interceptor
        """Takes each message that the rules above let through."""

        self._before_boot, self._after_boot = before_boot, after_boot
        self.places = dict(places or {})
        self.options = options or NodeOptions()
        self.anti_entropy = anti_entropy
        self._found(size)

    def _found(self, size: int) -> None:
        """Boot all nodes, and connect them."""
        for number in range(1, size + 1):
            self.ports[number] = Ports(self.world)
            self.engines[number] = DictEngine(self.ports[number])
            self.boot(number, newborn=size == 1)  # Several founders confirm to each other that they are new.
        for one, other in combinations(self.nodes, 2):
            self.connect(one, other)
        self.world.run(1_000 if self.places else 10)
        assert all(node.view.serves for node in self.nodes.values()), "new nodes tell each other that they are new"
        bucket = self.bucket_view()
        if bucket.uses_consensus and bucket.properties.read_lease:
            self.world.run(GRANT_MS)  # After any start, a voter waits for the leases that it may have granted.
        self.sent.clear()

    def boot(self, number: int, newborn: bool = False) -> None:
        """Start a node, or restart it on its existing engine."""
        self._before_boot(self, number)
        self.ports[number] = Ports(self.world, self.ports[number].skew_ms if number in self.ports else 0)
        engine = self.engines.setdefault(number, DictEngine(self.ports[number]))
        engine._ports = ports = self.ports[number]
        if engine.data:
            self._close_if_stopped(number)
            engine.open()
        wire = self.wires[number] = Wire(self, number)
        for place in [place for place in self.frames if place[0] == number]:
            del self.frames[place]
        options = self.options
        if not self.anti_entropy:
            options = msgspec.structs.replace(options, anti_entropy_interval_ms=0)
        node = Node(
            node_ports.Ports(number, engine, wire, ports, ports, ports, options),
            probes=NO_PROBES,
            founding=self.founding_of.get(number, self.founding),
            own=self.own[number],
            newborn=newborn,
            new_cluster=number not in self.nodes,
        )
        node.ring_service.departure.on_departed.append(lambda: self._on_departed(number))
        self.nodes[number] = node
        node.start(lambda: None)
        self._after_boot(self, number)

    def _close_if_stopped(self, number: int) -> None:
        if number in self.nodes and self.nodes[number].ports.tasks.stopped:
            self.engines[number].close()

    def _on_departed(self, number: int) -> None:
        """Stop a node that has left, and close its connections, as its process would."""
        self.ended.append(number)
        self.nodes[number].stop()
        self.kill(number)

    def kill(self, number: int) -> None:
        """End the process. If the node was stopped before, this counts as a clean exit."""
        self.ports[number].alive = False
        self._close_if_stopped(number)
        for other, node in self.nodes.items():
            if other != number and self.ports[other].alive:
                node.on_disconnected(number)

    def wipe(self, number: int) -> None:
        """Kill a node and lose its disk."""
        self.kill(number)
        self.engines[number] = DictEngine(self.ports[number])

    def set_back(self, number: int, snapshot: dict[Any, bytes], machine_restarts: bool) -> None:
        """Restore a stopped node's earlier data. With `machine_restarts`, it looks like a power failure to the node."""
        engine = self.engines[number]
        if machine_restarts:
            engine.data.clear()
            engine.data.update(snapshot)
            engine.lose_power()
        else:
            engine.data = snapshot

    def cut(self, one: int, other: int) -> None:
        self.cut_links |= {(one, other), (other, one)}
        self._tell_disconnected(one, other)

    def isolate(self, *side: int) -> None:
        """Cut these nodes off from all others."""
        for one in side:
            for other in sorted(self.nodes.keys() - set(side)):
                self.cut(one, other)

    def heal(self, introduced: bool = False) -> None:
        """Undo all cuts. With `introduced`, the nodes skip the introduction and use each other immediately."""
        cut, self.cut_links = sorted(self.cut_links), set()
        for one, other in cut:
            if one < other and self.linked(other, one) and self.linked(one, other):
                self.connect(one, other)
                if introduced:
                    self.nodes[one].on_introduced(other)
                    self.nodes[other].on_introduced(one)

    def join(self, number: int, newborn: bool = False) -> None:
        """Boot a killed node, and connect it with all running nodes that are not cut off, as a transport would."""
        self.boot(number, newborn)
        for other in list(self.nodes):
            if other != number:
                self.connect(other, number)

    def come_back(self, *numbers: int) -> None:
        """Boot nodes that were killed, and wait until they are connected and introduced."""
        for number in numbers:
            self.join(number)
        self.world.run(5)

    def connect(self, one: int, other: int) -> None:
        """Connect two nodes if nothing prevents it. A removed node is informed of its removal."""
        if (one, other) in self.cut_links or not (self.ports[one].alive and self.ports[other].alive):
            return
        for host, guest in ((one, other), (other, one)):
            if guest in self.wires[host].departed:
                self._severed |= {(one, other), (other, one)}
                name = self.own[guest].name
                self.nodes[guest].on_removed(f"{self.own[host].name} says that {name} is no longer a member")
                return
        if not (self.wires[one].admits(other) and self.wires[other].admits(one)):
            self._severed |= {(one, other), (other, one)}
            return
        if self._refused(one, other):
            self._severed |= {(one, other), (other, one)}
            self.world.at(RECONNECT_MS, lambda: self.connect(one, other))
            return
        self._severed -= {(one, other), (other, one)}
        self.nodes[one].on_connected(other)
        self.nodes[other].on_connected(one)

    def _refused(self, one: int, other: int) -> bool:
        """Return whether either node refuses the other, because of what it remembers of the other's store."""
        pairs = ((one, other), (other, one))
        said = [(host, guest, self.nodes[guest].incarnation, self.nodes[guest].greet(host)) for host, guest in pairs]
        judged = [
            self.nodes[host].on_greeting(guest, incarnation, greeting) for host, guest, incarnation, greeting in said
        ]
        return any(judged)

    def _tell_disconnected(self, one: int, other: int) -> None:
        for host, guest in ((one, other), (other, one)):
            if self.ports[host].alive:
                self.nodes[host].on_disconnected(guest)

    def follow(self, number: int) -> None:
        """Apply a change of members to the transport of `number`: close old connections, and open missing ones."""
        if not self.ports[number].alive:
            return
        wire = self.wires[number]
        for other in list(self.nodes):
            if other != number and self.linked(number, other) and not wire.admits(other):
                self._severed |= {(number, other), (other, number)}
                self._tell_disconnected(number, other)
        for other in wire.members or []:
            if (number, other) in self._severed:
                self.connect(number, other)

    def introduced(self, number: int) -> bool:
        """Return whether this node has been introduced to most of its connected peers."""
        linked = [other for other in self.nodes[number].view.other_numbers if self.linked(number, other)]
        return 2 * sum(self.nodes[number].peers.connected(other) for other in linked) >= len(linked)

    def linked(self, one: int, other: int) -> bool:
        if one in self.outsiders or other in self.outsiders:
            return True
        if (one, other) in self.cut_links or (one, other) in self._severed or other not in self.nodes:
            return False
        if one in self.wires[other].departed:
            return False
        return self.ports[other].alive

    def transmit(self, sender: int, target: int, message: PeerMessage) -> None:
        if self.drops(sender, target, message):
            return
        if self.holds(sender, target, message):
            self.held_back.append((sender, target, message))
        elif wait_ms := self.postpones(sender, target, message):
            self.world.at(wait_ms, lambda: self.interceptor(self, sender, target, message))
        else:
            self.interceptor(self, sender, target, message)

    def release_held(self, chosen: Rule = lambda *envelope: True) -> None:
        """Stop holding messages back, and send the `chosen` ones. The others stay in `held_back`."""
        self.holds = no_messages
        released = [envelope for envelope in self.held_back if chosen(*envelope)]
        self.held_back = [envelope for envelope in self.held_back if not chosen(*envelope)]
        for envelope in released:
            self.transmit(*envelope)

    def send_on_link(self, sender: int, target: int, message: PeerMessage) -> None:
        self.sent.append((sender, target, message))
        if target in self.outsiders:
            return
        self.frames[sender, target, "sent"] += 1
        raw = _wire.encode(message)

        def deliver(age_ms: float = 0.0) -> None:
            paused_ms = (self.ports[target].paused_until_us - self.world.loop.now_us) / 1_000
            if paused_ms > 0:
                self.world.at(paused_ms, lambda: deliver(age_ms + paused_ms))
            elif target not in self.muted and self.ports[target].alive and self.linked(sender, target):
                if sender not in self.muted:  # Its timers still gossip, unlike those of a stopped process.
                    self.heard_ms[target, sender] = self.world.now_ms
                self.frames[target, sender, "received"] += 1
                self.nodes[target].on_message(sender, _unwire.decode(raw), age_ms)

        way_ms = self.one_way_ms(sender, target)
        self.world.at(max(way_ms, self.delay_ms.get(sender, 1), self.delay_ms.get(target, 1)), deliver)

    def arriving_bytes(self, sender: int, target: int) -> int:
        """Messages arrive whole, unless a subclass limits the bandwidth."""
        return 0

    def end_frame(self, sender: int, target: int) -> None:
        """Do nothing, because each message travels alone here."""

    def one_way_ms(self, sender: int, target: int) -> float:
        """Return how long a message takes between two healthy members."""
        if (sender, target) in self.link_ms:
            return self.link_ms[sender, target]
        here, there = self.places.get(sender, ""), self.places.get(target, "")
        return 1 if here == there else ONE_WAY_MS[f"{here}-{there}" if here < there else f"{there}-{here}"]

    def run_until(
        self,
        condition: Callable[[], Any],
        what: str = "it happens in time",
        limit_ms: float = 60_000,
        step_ms: float = 10,
    ) -> None:
        end_ms = self.world.now_ms + limit_ms
        while not condition():
            assert self.world.now_ms < end_ms, what
            self.world.run(step_ms)

    def pass_time_in_touch(self) -> None:
        """Simulate ten more minutes of connectivity, without running the timers of that time."""
        for node in self.nodes.values():
            node.peers._became_unusable_ms -= EXPIRED_KEPT_MS

    def wait(self, hours: float) -> None:
        """Advance the wall clocks without running the virtual time in between."""
        for ports in self.ports.values():
            ports.skew_ms += int(hours * 3_600_000)

    # --- inspection ---

    def preference_list(self, key: bytes) -> tuple[list[int], list[int]]:
        """Return the (replicas, fallbacks) of a key of bucket b. A replica group's preferred leader comes first."""
        placement = next(iter(self.nodes.values())).router.place(self.bucket_view(), b"b", key)[1]
        replicas = placement.read_replicas
        if self.bucket_view().uses_consensus:
            replicas = next(iter(self.nodes.values())).view.leaders.in_order(tuple(sorted(replicas)))
        return list(replicas), list(placement.fallbacks)

    def follow_key(self, key: bytes) -> None:
        """Set `replicas` and `others` from the preference list of a key of bucket b."""
        self.replicas, self.others = self.preference_list(key)

    def count_sent(self, kinds: Any) -> int:
        """Return the number of messages of these types in `sent`."""
        return sum(isinstance(message, kinds) for _, _, message in self.sent)

    def bucket_view(self) -> BucketView:
        return next(iter(self.nodes.values())).view.bucket(b"b")

    def hints(self) -> dict[int, dict[int, int]]:
        """Return the number of hints, by holder and then by replica."""
        found = {}
        for number, node in self.nodes.items():
            by_replica = node.storage.hints.backlog_by_replica
            if by_replica:
                found[number] = {home: count.hints for home, count in sorted(by_replica.items())}
        return found

    def counter(self, event: str) -> int:
        """Return how often `event` was counted, summed over all nodes."""
        return sum(node.ports.counters.get(event, 0) for node in self.nodes.values())

    # --- client requests ---

    def put(
        self, node: int, key: bytes, value: bytes = b"", context: Context | None = None, **more: Any
    ) -> PutResult | Failure:
        request = make_write(more.pop("bucket", b"b"), key, value, context=context, **more)
        return self._call(lambda reply: self.nodes[node].put(request, reply))

    def coordinate(self, node: int, request: WriteRequest, reply: Callable[[Any], None], remaining_ms: int) -> None:
        """Start a put as if a peer had forwarded it to `node`, or as a client's if `remaining_ms` is 0."""
        limit = Limit(self.nodes[node].ports.clock, PEER if remaining_ms else CLIENT, remaining_ms)
        limit.may_extend = may_outlast_limit(request)
        self.nodes[node].router.route_put(request, reply, limit)

    def delete(self, node: int, key: bytes, context: Context | None) -> PutResult | Failure:
        request = PutRequest(b"b", key, context=context, delete=True)
        return self._call(lambda reply: self.nodes[node].put(request, reply))

    def get(self, node: int, key: bytes, r: int = 0, bucket: bytes = b"b") -> GetResult | Failure:
        return self._call(lambda reply: self.nodes[node].get(GetRequest(bucket, key, r), reply))

    def call(self, start: Callable[[Callable[[Any], None]], None]) -> Any:
        return self._call(start)

    def _call(self, start: Callable[[Callable[[Any], None]], None]) -> Any:
        """Run virtual time until the reply arrives, which must happen exactly once."""
        replies: list[Any] = []
        start(replies.append)
        for _ in range(self.reply_limit_ms):
            if replies:
                break
            self.world.run(1)
        assert len(replies) == 1, "every request is answered exactly once"
        return replies[0]

    def values(self, node: int, key: bytes, r: int = 0) -> list[bytes]:
        result = self.get(node, key, r)
        assert isinstance(result, GetResult), result
        return sorted(sibling.value for sibling in result.siblings)

    def apply_tails(self) -> None:
        """Let the replica groups store their entries, as far as they can."""
        for _ in range(40):
            if any(self.ports[number].alive and node.storage.tails.busy for number, node in self.nodes.items()):
                self.world.run(10)

    def bodies(self, key: bytes) -> list[bytes | None]:
        """Return each node's encoded record of a key of bucket b, or None for a node that does not store it."""
        self.apply_tails()
        found = []
        for number in self.nodes:
            body = None
            for stored_key, stored in self.engines[number].scan(Space.DATA, b"", b"\xff" * 4):
                if stored_key.endswith(b"\x01b" + key):
                    body = unpack(stored_key, stored)[2]
            found.append(body)
        return found


def _founders(size: int, regions: Sequence[str], names: Sequence[str]) -> tuple[Member, ...]:
    members = [member(number, regions[(number - 1) % len(regions)]) for number in range(1, size + 1)]
    for place, name in enumerate(names):
        members[place] = replace(members[place], name=name, host=name.partition(".")[0])
    return tuple(members)


def _adapted(
    metadata: ClusterMetadata, defaults: BucketProperties | None, undo: bool, read_lease: bool
) -> ClusterMetadata:
    settings: dict[str, Any] = {"read_lease": True if read_lease and metadata.level >= LEVEL_0_14 else None}
    if not undo:
        settings["undo"] = None
    if defaults is not None:
        settings |= settings_of(defaults)
    return with_defaults(metadata, **settings)


def member(number: int, region: str = "") -> Member:
    return Member(
        number=number,
        id=f"{number:032x}",
        name=f"n{number}",
        host=f"h{number}",
        zone="z",
        weight=1,
        peer_address=f"127.0.0.1:{7600 + number}",
        client_address=f"127.0.0.1:{7400 + number}",
        http_address=f"127.0.0.1:{7500 + number}",
        region=region,
    )
