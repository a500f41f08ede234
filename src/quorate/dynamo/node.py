"""The smallest complete Dynamo node: the paper's parts, on a ring that never changes. It is for reading and for tests.

It serves gets and puts of opaque values, keeps siblings, hands off hints, and repairs with Merkle trees. Read
`dynamo.coordinator` next. The server assembles the same parts in `quorate.node.node`.
"""

from collections.abc import Callable

from quorate import __version__
from quorate.base.admission.limit import Limit
from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.node_ports import Ports
from quorate.base.read_only import Cause, ReadOnlyMode
from quorate.dynamo.coordinator import Coordinator
from quorate.dynamo.gossip import gossip
from quorate.dynamo.gossip import messages as gossip_messages
from quorate.dynamo.gossip.gossiper import GossipRounds
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.handoff import Handoff
from quorate.dynamo.health import HealthMonitor
from quorate.dynamo.load import Load
from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum import batch_messages
from quorate.dynamo.quorum import messages as quorum_messages
from quorate.dynamo.quorum.batch_replica import BatchReplica
from quorate.dynamo.quorum.forward import ForwardTarget
from quorate.dynamo.quorum.jobs import Get, Put
from quorate.dynamo.quorum.messages import ForwardGet, ForwardPlainPut, ForwardReply
from quorate.dynamo.quorum.operations import Operations
from quorate.dynamo.quorum.replica import Replica
from quorate.dynamo.repair import messages as repair_messages
from quorate.dynamo.repair.anti_entropy import AntiEntropy
from quorate.dynamo.requests import GetReply, GetRequest, GetResult, PlainPutRequest, PutReply, PutResult
from quorate.dynamo.ring.local_ring import LocalRing
from quorate.dynamo.ring.view import ClusterView
from quorate.dynamo.store.bootstrap import Bootstrap
from quorate.dynamo.store.storage import Storage
from quorate.net.codec import Codec

CODEC = Codec(gossip, gossip_messages, quorum_messages, batch_messages, repair_messages)


class DynamoNode:
    """One member of the ring in `view`. The transport calls `on_message`, `on_connected` and `on_disconnected`."""

    def __init__(self, ports: Ports, view: ClusterView) -> None:
        read_only_mode = ReadOnlyMode()
        rings = LocalRing(view)
        peers = Peers(ports, read_only_mode, view)
        load = Load(ports, peers)
        storage = Storage(ports, read_only_mode, view, load.background, self._on_disk_failed)
        bootstrap = Bootstrap(ports, view, peers, storage.trees)
        self.parts = parts = Parts(ports, read_only_mode, view, peers, load, rings, storage, bootstrap)
        self._coordinator = Coordinator(Operations(parts, self.get, self.put))
        self._handoff = Handoff(parts)
        self._anti_entropy = AntiEntropy(parts, self._handoff.is_delivering_to)
        self._health = HealthMonitor(ports, peers, load, self._handoff.wake)
        own = next(member for member in view.ring.members if member.number == ports.number)
        self.gossip = GossipRounds(
            ports, rings, own, __version__, lacks_writes=lambda: False, on_time=lambda member, wall_ms: None
        )
        forwarded = ForwardTarget(parts, self._serve_forwarded).on_forward
        replica = Replica(parts)
        peers.dispatch.register(replica.handlers() | BatchReplica(parts, replica).handlers())
        peers.dispatch.register(self.gossip.handlers())
        peers.dispatch.register(
            {ForwardGet: forwarded, ForwardPlainPut: forwarded, ForwardReply: peers.dispatch.on_reply}
        )
        self.on_message = peers.dispatch.deliver

    def start(self, ready: Callable[[], None]) -> None:
        """Start the background work. `ready` is called when the node can create versions."""
        self.parts.storage.trees.start()
        self.parts.ports.tasks.start()
        self.parts.storage.epochs.start(ready)

    def get(self, request: GetRequest, reply: GetReply, limit: Limit | None = None) -> None:
        limit = limit or Limit(self.parts.ports.clock)
        self._coordinator.get(Get(self.parts.view.bucket(request.bucket), request, reply, limit))

    def put(self, request: PlainPutRequest, reply: PutReply, limit: Limit | None = None) -> None:
        limit = limit or Limit(self.parts.ports.clock)
        self._coordinator.put(Put(self.parts.view.bucket(request.bucket), request, reply, limit, len(request.value)))

    def on_connected(self, member: int) -> None:
        self.parts.peers.on_connected(member)
        self._handoff.wake(member)
        self._anti_entropy.wake(member)

    def on_disconnected(self, member: int) -> None:
        peers = self.parts.peers
        now_ms = self.parts.ports.clock.monotonic_ms()
        peers.on_disconnected(member, now_ms)
        self._handoff.on_disconnected(member)
        peers.detector.on_disconnected(member, now_ms)
        peers.requests.on_disconnected(member)

    def _serve_forwarded(self, member: int, number: int, request: GetRequest | PlainPutRequest, limit: Limit) -> None:
        def reply(result: GetResult | PutResult | Failure) -> None:
            self.parts.ports.transport.send(member, ForwardReply(number, result))

        if isinstance(request, GetRequest):
            self.get(request, reply, limit)
        else:
            self.put(request, reply, limit)

    def _on_disk_failed(self, error: StorageError) -> None:
        self.parts.storage.commits.failed = True
        self.parts.read_only_mode.enter(Cause.DISK_FAILED, str(error))
