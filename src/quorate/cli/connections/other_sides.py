"""Asks the members that the node of --node does not reach, so that a command can show both sides of a partition."""

import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from quorate.base.errors import QuorateError
from quorate.base.members import Member
from quorate.cli.connections.link import Cluster
from quorate.interface.calls.call import AdminCall

_WAIT_S: Final = 1.5
"""The time for all answers together. A dead host costs the command this long."""
_ASKED_MAX: Final = 8


def ask_other_sides[R](cluster: Cluster, cluster_id: str, members: Sequence[Member], call: AdminCall[R]) -> list[R]:
    """Send `call` to one of `members` on each host, and return the replies that arrive in time."""
    addresses = {(one.host, one.name.partition(".")[0]): one.client_address for one in members}
    documents: dict[str, R] = {}

    def ask(address: str) -> None:
        with suppress(QuorateError), cluster._replace(node=address).link(_WAIT_S) as link:
            # Behind a forwarded port, the address may belong to another cluster.
            if link.command("KV.CLUSTER") == cluster_id.encode():
                documents[address] = link.call(call)

    # The threads are daemons, because an attempt to connect to a dead host outlasts the command.
    threads = [threading.Thread(target=ask, args=(one,), daemon=True) for one in list(addresses.values())[:_ASKED_MAX]]
    deadline_s = time.monotonic() + _WAIT_S
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, deadline_s - time.monotonic()))
    return [documents[address] for address in addresses.values() if address in documents]
