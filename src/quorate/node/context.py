"""What every subject in `node/` may use of the node that it runs in."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from quorate.base.keyspace import canonical_name, slot_of_name
from quorate.base.limits import SLOTS
from quorate.base.node_ports import Ports
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.load import Load
from quorate.dynamo.quorum.requests import GetRequest, PutReply
from quorate.dynamo.repair.bootstrap import Bootstrap
from quorate.dynamo.ring.view import BucketView, ClusterView, Placement
from quorate.node.crdt.key_queues import KeyQueues
from quorate.node.membership.current_ring import CurrentRing
from quorate.node.regions.replication import CrossRegionReplication
from quorate.node.requests import PutRequest
from quorate.node.restore.write_holds import WriteHolds
from quorate.node.retries.late_attempts import LateAttempts
from quorate.node.storage import NodeStorage
from quorate.node.store import ExpiryRequest


class NodeContext:
    """The parts that all subjects share, and the entry points for requests, which `Router` implements."""

    queues: KeyQueues

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: ClusterView,
        peers: Peers,
        load: Load,
        rings: CurrentRing,
        storage: NodeStorage,
        bootstrap: Bootstrap,
    ) -> None:
        self.ports = ports
        self.read_only_mode = read_only_mode
        self.view = view
        self.peers = peers
        self.load = load
        self.rings = rings
        self.storage = storage
        self.bootstrap = bootstrap
        self.parts = Parts(ports, read_only_mode, view, peers, load, rings, storage, bootstrap)
        """The same parts, as `dynamo/` knows them."""
        self.write_holds = WriteHolds(ports.clock)
        self.cross_region = CrossRegionReplication(ports, read_only_mode, view, peers, rings, storage)
        self.late_attempts = LateAttempts(ports, read_only_mode, view, peers, load, storage)

    def place(self, bucket: BucketView, name: bytes, key: bytes) -> tuple[int, Placement]:
        """The partition of a key, and its replicas."""
        placements = bucket.placements
        partition = slot_of_name(canonical_name(name, key)) * len(placements) // SLOTS
        return partition, placements[partition]

    def get(self, request: GetRequest, reply: Callable[[Any], None], remaining_ms: int = 0) -> None:
        raise NotImplementedError

    def put(self, request: PutRequest, reply: PutReply, remaining_ms: int = 0, caught_up: bool = False) -> None:
        raise NotImplementedError

    def change_expiry(self, request: ExpiryRequest, reply: Callable[[Any], None]) -> None:
        raise NotImplementedError
