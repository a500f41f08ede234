"""The port for what only the process around a node can find out. The server and the simulator each supply one."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from quorate.interface.reports.compaction import DiskRoom
from quorate.interface.reports.node_report import PeerLink
from quorate.metadata.client_settings import ClientSettings


@dataclass(frozen=True, kw_only=True)
class Probes:
    """A probe is None if there is nothing to measure, as with an engine in memory or a simulated network."""

    measure_room: Callable[[], DiskRoom] | None
    """Returns the free space, and the space that the engine needs for flushes and compactions."""
    measure_links: Callable[[Callable[[dict[int, PeerLink]], None]], None] | None
    """Replies with the link to each member."""
    find_living: Callable[[Sequence[int]], Awaitable[list[int]]] | None
    """Selects the disconnected members that show signs of life below the transport."""
    certificate_fault: Callable[[], str]
    """Returns why clients refuse this node's certificate, or ""."""
    admin_port_fault: Callable[[], str]
    """Returns why an admin port of this node or its host is closed, or ""."""
    own_settings: Callable[[], ClientSettings]
    """Returns this node's settings that clients depend on."""
