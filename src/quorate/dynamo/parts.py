"""The components of a node that its coordinator, replica, hinted handoff and repair all use."""

from typing import Final

from quorate.base.node_ports import Ports
from quorate.base.read_only import ReadOnlyMode
from quorate.dynamo.bulk import BulkSender
from quorate.dynamo.gossip.peers import Peers
from quorate.dynamo.load import Load
from quorate.dynamo.ring.local_ring import LocalRing
from quorate.dynamo.ring.view import ClusterView
from quorate.dynamo.store.bootstrap import Bootstrap
from quorate.dynamo.store.storage import Storage
from quorate.dynamo.time_limits import TimeLimits


class Parts:
    """Holds a node's shared components. The node builds each of them once, in the order of the arguments."""

    def __init__(
        self,
        ports: Ports,
        read_only_mode: ReadOnlyMode,
        view: ClusterView,
        peers: Peers,
        load: Load,
        rings: LocalRing,
        storage: Storage,
        bootstrap: Bootstrap,
    ) -> None:
        self.ports: Final = ports
        self.read_only_mode: Final = read_only_mode
        self.view: Final = view
        self.peers: Final = peers
        self.load: Final = load
        self.rings: Final = rings
        self.storage: Final = storage
        self.bootstrap: Final = bootstrap
        self.bulk = BulkSender(peers)
        self.time_limits: Final = TimeLimits(ports, storage.sync_timer)
