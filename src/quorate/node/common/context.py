"""The shared parts of a node. Each subfolder of `node/` reaches the rest of the node through them."""

from collections.abc import Awaitable, Callable
from typing import Any

from quorate.base.admission.limit import GaveUp, Limit
from quorate.base.node_ports import Ports
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.load import Load
from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.quorum.jobs import Put, partition_of
from quorate.dynamo.quorum.quorum_put import QuorumPut
from quorate.dynamo.quorum.routing import Routing
from quorate.dynamo.requests import GetRequest, PutReply
from quorate.dynamo.ring.view import BucketView, Placement
from quorate.dynamo.versions.record import Context, Record
from quorate.interface.local_reads import LocalReader
from quorate.interface.store import ExpiryRequest
from quorate.metadata.current_ring import CurrentRing
from quorate.metadata.grace import GracePeriods
from quorate.metadata.local_copies import LocalCopies
from quorate.metadata.view import NodeView
from quorate.node.common.limits.quotas import Quotas
from quorate.node.common.limits.sizes import Sizes
from quorate.node.common.peers.node_peers import NodePeers
from quorate.node.common.peers.pressure import NodePressure
from quorate.node.common.regions.cross_region import CrossRegionReplication
from quorate.node.common.writes.key_queues import KeyQueues
from quorate.node.common.writes.late_attempts import LateAttempts
from quorate.node.common.writes.lone_copies import LoneCopies
from quorate.node.common.writes.write_gate import WriteGate
from quorate.node.common.writes.write_holds import WriteHolds
from quorate.replica.consensus.abstention import Abstention
from quorate.replica.storage import NodeStorage
from quorate.values.requests import WriteEnvelope, WriteRequest


class NodeContext:
    """The parts of a node that all features share. The subclass `Router` implements the request methods."""

    queues: KeyQueues
    quorum_put: QuorumPut[Put[WriteEnvelope]]
    local_reader: LocalReader
    coordinator: Routing[Any]
    """Coordinates ordinary gets and puts, as in the Dynamo paper (`node.available.plain.path`)."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: NodeView,
        peers: NodePeers,
        load: Load,
        rings: CurrentRing,
        storage: NodeStorage,
    ) -> None:
        self.ports = ports
        self.read_only_mode = read_only_mode
        self.view = view
        self.peers = peers
        self.load = load
        self.rings = rings
        self.storage = storage
        self.bootstrap = bootstrap = storage.bootstrap
        self.parts = Parts(ports, read_only_mode, view, peers, load, rings, storage, bootstrap)
        """The constructor's arguments as one object, which is how the classes in `dynamo/` take them."""
        self.abstention = Abstention(ports, peers, rings, bootstrap, storage.tails, storage.withheld, storage.emptied)
        self.grace = GracePeriods(view, ports)
        self.local_copies = LocalCopies(ports.number, view)
        self.lone_copies = LoneCopies(ports, view, peers, storage)
        self.pressure = NodePressure(self.parts)
        self.write_holds = WriteHolds(ports.clock)
        self.cross_region = CrossRegionReplication(ports, read_only_mode, view, peers, rings, storage)
        self.late_attempts = LateAttempts(ports, read_only_mode, view, peers, load, storage)
        self.sizes = Sizes(ports, view, peers, storage, bootstrap, load.background)
        self.quotas = Quotas(self.parts, view, storage, self.sizes)
        self.key_uses = self.quotas.uses
        self.gate = WriteGate(view, self.write_holds, self.quotas)
        self.on_new_sibling: list[Callable[[bytes], None]] = []
        """Called with a key that has got a sibling which the running change of `conflicts` would drop."""
        self.on_second_round: Callable[[bytes, bytes, Context], None] | None = None
        """A hook for the simulator, called when a put writes again to replace versions that its coordinator missed."""
        self.on_conditional_delete: list[Callable[[bytes, Record], None]] = []
        """A hook for the simulator, called with a record that this node is about to delete on its own initiative."""

    def place(self, bucket: BucketView, name: bytes, key: bytes) -> tuple[int, Placement]:
        """The partition of a key, and its replicas."""
        partition = partition_of(bucket, name, key)
        return partition, bucket.placements[partition]

    def new_get(self, bucket: BucketView, placement: Placement, key: bytes, r: int, timeout_ms: int) -> GetOperation:
        """Prepare a get that this node coordinates, for callers that need each replica's answer."""
        raise NotImplementedError

    def get(self, request: GetRequest, reply: Callable[[Any], None], limit: Limit | None = None) -> None:
        raise NotImplementedError

    def put(self, request: WriteRequest, reply: PutReply, gave_up: GaveUp | None = None) -> None:
        """Coordinate or forward a new write."""
        raise NotImplementedError

    def route_put(self, request: WriteRequest, reply: PutReply, limit: Limit, caught_up: bool = False) -> None:
        """Like `put`, for a write that already has a limit, if that still allows it. `caught_up` is True if it has
        waited for the disk, and has read the other replicas."""
        raise NotImplementedError

    def pause_leaders(self, members: list[int]) -> Awaitable[None]:
        """Wait for the replica groups' leaders on this node and on `members` to finish their rounds of consensus
        (`node.consistent.groups.pause`)."""
        raise NotImplementedError

    def route_expiry(self, request: ExpiryRequest, reply: Callable[[Any], None], limit: Limit) -> None:
        raise NotImplementedError
