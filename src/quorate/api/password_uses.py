"""Finds the clients of one node that use a password, so that dropping an old password cuts off none of them.

An open connection counts however long it is idle. A client that connects for each request usually has none, so its
closed connections count for `RECENT_USE_MS`. HTTP and DynamoDB clients send their password with each request, and
always count that way.
"""

from collections.abc import Callable, Collection, Iterable
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from quorate.api.audit_lines import host_of
from quorate.base.ports import Clock
from quorate.interface.calls.access import RECENT_USE_MS, ClientProtocol, PasswordClient

QUESTION: Final = b"PASSWORDS"
"""Begins a peer's question, and is followed by the salts of the passwords. Quorate 0.17 answers it with no word."""
BRIEF_CONNECTION_MS: Final = 1_000
"""A Redis client that closes a longer connection has stopped or restarted, and does not connect for each request."""
_CLIENTS_MAX: Final = 32
"""The most clients of one password that a node remembers or reports."""
_ADDRESSES_MAX: Final = 3

ClientsBySalt = dict[bytes, list[PasswordClient]]
decode_answer: Final = msgspec.msgpack.Decoder(ClientsBySalt).decode


class Use(NamedTuple):
    """A connection that has authenticated with the password that `salt` identifies."""

    salt: bytes
    protocol: ClientProtocol
    address: str


class _EndedUses(NamedTuple):
    times: int
    latest_ms: float


class PasswordUses:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.open_connections: list[Callable[[], Iterable[Use]]] = []
        """Each server adds a function that lists its connections."""
        self._ended: dict[bytes, dict[tuple[str, ClientProtocol], _EndedUses]] = {}
        """For each valid password's salt, the uses that have ended, by host and protocol. The latest is last."""

    def set_valid_salts(self, salts: Iterable[bytes]) -> None:
        self._ended = {salt: self._ended.get(salt, {}) for salt in salts}

    def note_ended(self, use: Use, latest_ms: float) -> None:
        """Remember a connection that has closed, or changed its password. Its last request came at `latest_ms`."""
        ended = self._ended.get(use.salt)
        if ended is None:
            return
        client = host_of(use.address), use.protocol
        earlier = ended.pop(client, None)
        if earlier is None or latest_ms - earlier.latest_ms >= RECENT_USE_MS:
            ended[client] = _EndedUses(1, latest_ms)
        else:
            ended[client] = _EndedUses(earlier.times + 1, max(latest_ms, earlier.latest_ms))
        if len(ended) > _CLIENTS_MAX:
            del ended[min(ended, key=lambda one: ended[one].latest_ms)]

    def clients_of(self, salts: Collection[bytes], except_address: str = "") -> ClientsBySalt:
        """List the clients of these passwords, with one entry for each host and protocol."""
        addresses: dict[bytes, dict[tuple[str, ClientProtocol], list[str]]] = {salt: {} for salt in salts}
        for list_connections in self.open_connections:
            for salt, protocol, address in list_connections():
                if salt in addresses and address != except_address:
                    addresses[salt].setdefault((host_of(address), protocol), []).append(address)
        return {salt: self._describe_clients(salt, found) for salt, found in addresses.items()}

    def answer(self, salts: list[bytes]) -> list[bytes]:
        """Answer a peer's `QUESTION`."""
        return [msgspec.msgpack.encode(self.clients_of(salts))]

    def _describe_clients(
        self, salt: bytes, addresses: dict[tuple[str, ClientProtocol], list[str]]
    ) -> list[PasswordClient]:
        clients = {
            client: PasswordClient(*client, connections=len(found), addresses=found[:_ADDRESSES_MAX])
            for client, found in addresses.items()
        }
        for client, (times, latest_ms) in self._ended.get(salt, {}).items():
            age_ms = self._clock.monotonic_ms() - latest_ms
            if client not in clients and age_ms < RECENT_USE_MS:
                clients[client] = PasswordClient(*client, closed_connections=times, idle_s=int(age_ms / 1000))
        listed = list(clients.values())
        if others := listed[_CLIENTS_MAX:]:
            total = sum(one.connections for one in others)
            listed[_CLIENTS_MAX:] = [replace(others[0], host="others", connections=total, addresses=[])]
        return listed
