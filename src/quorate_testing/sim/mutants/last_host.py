"""Planted bugs in `when_alone=accept`."""

from quorate.dynamo.ring.view import BucketView
from quorate.node.common.peers.node_peers import NodePeers
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.one_fault.last_host import COPIES_CHECK

_CUTS = SimOptions(workload="last-host", seconds=8, faults=("isolate", "kill"), durability="os")
_WHY = "only there does a bucket accept writes alone"


@mutant("A node that has lost one host acknowledges writes alone, beside another host.", (COPIES_CHECK,), _CUTS, _WHY)
def a_write_is_alone_beside_a_reachable_host(patches: Patches) -> None:
    def serves_alone(self: NodePeers, bucket: BucketView) -> bool:
        return bucket.accepts_alone and not all(map(self.shares_host, self.disconnected))

    patches.replace(NodePeers, "serves_alone", serves_alone)
