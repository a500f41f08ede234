"""The ports of a node without peers, for tests of a single store."""

from quorate.base import node_ports as real
from quorate.base.options import NodeOptions


def node_ports(engine, ports, **options):
    """`ports` is the clock, scheduler and source of randomness of a `SmallCluster` node."""
    return real.Ports(1, engine, ports, ports, ports, ports, NodeOptions(**options))
