"""What a simulated process finds out for its node: it has no file system, sockets, certificate or configuration."""

from typing import Final

from quorate.node.admin.probes import Probes

NO_PROBES: Final = Probes(
    measure_room=None,
    measure_links=None,
    find_living=None,
    certificate_fault=str,
    admin_port_fault=str,
    own_settings=dict,
)
