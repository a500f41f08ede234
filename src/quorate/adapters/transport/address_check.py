"""A member whose disk was lost gets its identity back, if it asks from where that member is.

Nothing else tells it from another process that knows the cluster secret and the name of a member that is down. Whoever
can take over the address of a member passes this check, so the peer ports belong on a network where that is hard.
"""

from __future__ import annotations

import asyncio
import ipaddress
import socket

from msgspec.structs import replace

from quorate.base.plain_text import shell_word
from quorate.net.address import split_address
from quorate.node.membership.messages import CandidacyReply
from quorate.node.membership.metadata import of_value, without_secrets


async def checked(reply: CandidacyReply, remote: str) -> CandidacyReply:
    """`reply`, which gives a candidate the identity of a member; or, if that is not at the address `remote` (host:port)
    of the candidate, what to do about it."""
    member = next(member for member in of_value(reply.ring).ring.members if member.id == reply.returns_as)
    host, port = split_address(member.peer_address)
    asking = split_address(remote)[0]
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except OSError:
        found = []
    if any(_is_same(asking, str(address[0])) for *_, address in found):
        return reply
    text = (
        f"{member.name} is a member at {member.peer_address}, and this node connects from {asking}. Start it there, or"
        " start it with --cluster FILE, a copy of a running member's cluster.json. To use another machine instead,"
        " start a new node there with another --name, and run"
        f" `quorate replace {shell_word(member.name)} --by NAME --stopped`"
    )
    return replace(reply, ring=without_secrets(reply.ring), returns_as="", waits_for=text)


def _is_same(asking: str, address: str) -> bool:
    """Also if both are this machine: its name may lead to another loopback address than connections come from."""
    one, other = ipaddress.ip_address(asking.partition("%")[0]), ipaddress.ip_address(address.partition("%")[0])
    return one == other or (one.is_loopback and other.is_loopback)
