"""Finds the disconnected members that evidently still run, so that `auto-replace` leaves them alone.

A cut in one direction ends a TCP connection in both. If only a member's own packets arrive, its attempts to connect
stay half-open, which the kernel knows but tells no listener. If its own packets are lost, nothing distinguishes it from
a dead one.

A closed port is no sign of life, nor is one that accepts and stays silent: the machine runs, but its node does not. No
sign is authenticated, so signs may only prevent an action.

Rejected: heartbeats over UDP. They would need another rule in every firewall.
"""

import socket
from collections.abc import Mapping, Sequence

from quorate._platform import half_open_sources
from quorate.adapters.runtime.threads import in_thread
from quorate.adapters.transport.dialer import Dialer
from quorate.base.members import Member
from quorate.net.address import split_address


async def find_living(dialers: Mapping[int, Dialer], listen_address: str, numbers: Sequence[int]) -> list[int]:
    """Return those of the members `numbers` that fail their handshakes, or try in vain to reach `listen_address`."""
    calling = await find_calling(dialers, listen_address, numbers)
    return [one for one in numbers if one in calling or (one in dialers and dialers[one].was_rejected_lately())]


async def find_calling(dialers: Mapping[int, Dialer], listen_address: str, numbers: Sequence[int]) -> list[int]:
    """Return those of the members `numbers` whose packets reach `listen_address`, but that miss the answers."""
    members = [dialers[number].member for number in numbers if number in dialers]
    return [member.number for member in await in_thread(_find_calling, members, split_address(listen_address)[1])]


def _find_calling(members: Sequence[Member], port: int) -> list[Member]:
    sources = half_open_sources(port)
    return [member for member in members if sources and not sources.isdisjoint(_ip_addresses(member))]


def _ip_addresses(member: Member) -> list[object]:
    try:
        return [found[4][0] for found in socket.getaddrinfo(*split_address(member.peer_address))]
    except OSError:
        return []
