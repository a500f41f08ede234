"""Checks that names resolve, that the other nodes respond, and that their clocks agree with this machine's.

The checks take only seconds, whatever is broken: names are resolved in threads that the process does not wait for.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
import time
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from quorate._platform import clock_is_synchronised
from quorate.adapters.runtime.system import SystemRng
from quorate.adapters.transport.candidate import hello_of
from quorate.adapters.transport.tls import PeerTls
from quorate.base.errors import PeerError
from quorate.net.address import join_address, split_address
from quorate.server.checks.host import Finding, State
from quorate.server.directory.data_directory import new_id
from quorate.server.settings.addresses import is_loopback

RESOLVE_S_MAX: Final = 5.0
PEERS_MAX: Final = 64
"""The most other nodes that are checked. They are contacted concurrently."""
NAMED_MAX: Final = 3
OFFSET_MS_WANTED: Final = 1_000


class Peer(NamedTuple):
    """The status that the node at `address` reports."""

    address: str
    fault: str
    """Why the node did not respond."""
    cluster_id: str = ""
    offset_ms: float = 0
    """How far that node's clock is ahead of this machine's."""


def resolve(addresses: Collection[str]) -> dict[str, str]:
    """Map each host:port in `addresses` to one with an IP address. Names that cannot be resolved are left out."""
    found: dict[str, str] = {}

    def look_up(address: str) -> None:
        host, port = split_address(address)
        with contextlib.suppress(OSError):
            found[address] = join_address(str(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0][4][0]), port)

    threads = [threading.Thread(target=look_up, args=(address,), daemon=True) for address in set(addresses)]
    deadline = time.monotonic() + RESOLVE_S_MAX
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0, deadline - time.monotonic()))
    return dict(found)


def check_names(
    listen: Mapping[str, str], told: Mapping[str, str], others: Sequence[str], found: Mapping[str, str]
) -> Finding:
    """Check that the node's own addresses and those of the other nodes resolve.

    `listen` and `told` have the listening and advertised address of each port. `found` is the result of `resolve`.
    """
    every = [*listen.values(), *told.values(), *others]
    unknown = sorted({split_address(address)[0] for address in every if address not in found})
    if unknown:
        return Finding("names", "problem", f"cannot resolve {_listed(unknown)}. Correct DNS or /etc/hosts")
    for address in listen.values():
        host, here = split_address(address)[0], split_address(found[address])[0]
        if is_loopback(here) and not is_loopback(host):
            remedy = "Correct /etc/hosts, or listen on an address"
            return Finding("names", "problem", f"{host} is {here} here, so other machines cannot connect. {remedy}")
    # A name may lead to this machine's loopback here, and to its address elsewhere.
    if is_loopback(split_address(told["peer"])[0]):
        remote = [address for address in others if not is_loopback(split_address(found[address])[0])]
        if remote:
            remedy = "Set client_listen, http_listen and peer_listen"
            return Finding("names", "problem", f"{remote[0]} cannot connect to {told['peer']}. {remedy}")
    return Finding("names", "ok", f"clients connect to {told['client']}, nodes to {told['peer']}")


def ask_peers(others: Sequence[str], found: Mapping[str, str], tls: PeerTls) -> list[Peer]:
    """The reports of the nodes at `others`, except those whose names are not in `found`."""

    async def ask_all() -> list[Peer]:
        return await asyncio.gather(*(_ask(address, found[address], tls) for address in others if address in found))

    return asyncio.run(ask_all())


def check_peers(peers: Sequence[Peer], cluster_id: str, may_be_new: bool = False) -> Finding:
    """Check that `peers` respond, and all belong to `cluster_id`, or to any one cluster if that is empty.

    With `may_be_new`, they need not be running yet.
    """
    members = [peer for peer in peers if peer.cluster_id]
    strangers = [peer for peer in members if peer.cluster_id != (cluster_id or members[0].cluster_id)]
    if strangers:
        text = f"{strangers[0].address} belongs to another cluster, {strangers[0].cluster_id}"
        return Finding("peers", "problem", f"{text}. Correct the address or the data directory")
    silent = [f"{peer.address} ({peer.fault})" for peer in peers if peer.fault]
    if silent:
        state: State = "problem" if len(silent) == len(peers) and not may_be_new else "warning"
        text = f"{len(silent)} of {len(peers)} do not respond: {_listed(silent)}"
        return Finding("peers", state, f"{text}. Start them, or open their peer ports in the firewall")
    return Finding("peers", "ok", f"{len(peers)} of {len(peers)} respond")


def check_clock(peers: Sequence[Peer], skew_max_ms: int) -> Finding:
    """Check that this machine's clock agrees with those of `peers`, and that a time service keeps it synchronised."""
    offsets = [(peer.offset_ms, peer.address) for peer in peers if not peer.fault]
    now = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime())
    remedy = "Run chrony or systemd-timesyncd on all hosts"
    if offsets:
        offset_ms, address = max(offsets, key=lambda pair: abs(pair[0]))
        if abs(offset_ms) > OFFSET_MS_WANTED:
            state: State = "problem" if abs(offset_ms) > skew_max_ms else "warning"
            text = f"{abs(offset_ms) / 1000:,.1f} s {'behind' if offset_ms > 0 else 'ahead of'} {address}"
            return Finding("clock", state, f"{now}, {text}. {remedy}")
    synchronised = clock_is_synchronised()
    if synchronised is None:
        return Finding("clock", "ok", f"{now}; this system does not report whether it is synchronised")
    if not synchronised:
        return Finding("clock", "warning", f"{now}, not synchronised. {remedy}")
    return Finding("clock", "ok", f"{now}, synchronised")


async def _ask(address: str, numeric: str, tls: PeerTls) -> Peer:
    began, began_ms = time.monotonic(), time.time() * 1000
    try:
        hello = await hello_of(numeric, new_id(), SystemRng(), tls)
    except TimeoutError:
        return Peer(address, "no answer")
    except (OSError, PeerError) as error:
        return Peer(address, getattr(error, "strerror", None) or str(error))
    halfway_ms = began_ms + (time.monotonic() - began) * 500
    return Peer(address, "", hello.cluster_id, hello.wall_ms - halfway_ms)


def _listed(names: Sequence[str]) -> str:
    """Format the first few of `names`, followed by the number of the others."""
    more = len(names) - NAMED_MAX
    return ", ".join(names[:NAMED_MAX]) + (f" and {more} more" if more > 0 else "")
