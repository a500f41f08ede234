"""Limits a cluster client's listings and counts to the slots of the node that it asks.

Every node lists all keys, as a plain client expects. A cluster client asks every node, and would get each key several
times. A node cannot tell the two apart, so a cluster client ends its name with `@slots`. Most libraries can set a name
on all their connections.
"""

from typing import Final

from quorate.api.resp.call import Call
from quorate.data.slot_sets import SlotSet

_SUFFIX: Final = b"@slots"


def wants_own_slots(call: Call) -> bool:
    return call.state.name.endswith(_SUFFIX)


def listed_slots(call: Call) -> SlotSet | None:
    """Return the slots that CLUSTER SLOTS assigns to this node, or None if the client lists all keys."""
    if not wants_own_slots(call):
        return None
    server = call.server
    ranges = server.topology.view().ranges_of(server.store.self_number())
    return SlotSet([range(one.first, one.last + 1) for one in ranges])
