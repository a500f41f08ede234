"""Find out what a Redis URL stands for: its primaries, their databases, and the slots of a Redis Cluster."""

from __future__ import annotations

import os
import socket
import ssl
from contextlib import closing
from functools import partial
from typing import NamedTuple
from urllib.parse import unquote_to_bytes, urlsplit

from quorate.cli.import_export.redis.servers import Command, KeyRefused, Server
from quorate.core.databases import DATABASES
from quorate.core.errors import CallerError, Forbidden
from quorate.core.keyspace import slot_of_name

PORT_DEFAULT = 6379
CONNECT_TIMEOUT_S = 5.0
Address = tuple[str, int]
_HASHES_WITH_LIFETIMES = ("subexpiry", "keys_with_volatile_items")
"""The number of hashes whose fields expire, in the INFO of Redis and of Valkey."""


class Shard(NamedTuple):
    """One database of one primary."""

    address: Address
    database: int
    server: Server
    keys: int
    has_expiry_times: bool
    """Before Redis 7, a server reports only how long a key has left."""
    has_field_lifetimes: bool


class Source:
    """Raises `CallerError` if the URL is wrong, and `Unavailable` if a primary does not answer."""

    def __init__(self, url: str) -> None:
        try:
            parts = urlsplit(url)
            self.address = parts.hostname or "127.0.0.1", parts.port or PORT_DEFAULT
            self.database = int(parts.path[1:]) if parts.path[1:] else None
            if parts.query or parts.fragment or (self.database or 0) < 0:
                raise ValueError
        except ValueError:
            raise CallerError(
                "a Redis URL is redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss://… for TLS. "
                "Percent-encode special characters in the password"
            ) from None
        self._tls = ssl.create_default_context() if parts.scheme in ("rediss", "valkeys") else None
        password = unquote_to_bytes(parts.password or "") or os.fsencode(os.environ.get("REDISCLI_AUTH", ""))
        user = [unquote_to_bytes(parts.username)] if parts.username else []
        self._login: list[Command] = [(b"AUTH", *user, password)] if password else []
        self.slots = self.read_slots()
        self.run_ids: list[str] = []
        """They change when a primary restarts or is replaced, and its cursors are then invalid."""
        self.shards: list[Shard] = []
        for address in sorted({address for *_, address in self.slots}) or [self.address]:
            self._add_shards(address)

    def read_slots(self) -> list[tuple[int, int, Address]]:
        """(first, last, primary) of each range of slots. Empty unless it is a Redis Cluster."""
        with closing(self._server(self.address, 0)) as server:
            _refuse_quorate(server)
            if _info(server).get("cluster_enabled") != "1":
                return []
            ranges = server.call(b"CLUSTER", b"SLOTS")
        return sorted(
            (first, last, ((host or b"").decode() or self.address[0], port))
            for first, last, (host, port, *_), *_ in ranges
        )

    def shard_of(self, database: int, key: bytes) -> Shard:
        slot = slot_of_name(key) if self.slots else 0
        address = next((found for first, last, found in self.slots if first <= slot <= last), self.address)
        return next(shard for shard in self.shards if (shard.address, shard.database) == (address, database))

    def close(self) -> None:
        for shard in self.shards:
            shard.server.close()

    def _add_shards(self, address: Address) -> None:
        with closing(self._server(address, 0)) as server:
            info = _info(server)
        self.run_ids.append(info.get("run_id", ""))
        used = {int(name[2:]) for name in info if name.startswith("db") and name[2:].isdigit()}
        wanted = used if self.database is None else {self.database}
        if max(wanted, default=0) >= DATABASES:
            raise CallerError(
                f"Quorate has the databases 0 to {DATABASES - 1}, but not {max(wanted)}. Move its keys to one of "
                "these, or import one database at a time: redis://HOST:PORT/DATABASE"
            )
        recent = int(info.get("redis_version", "0").partition(".")[0]) >= 7
        # Empty databases count too: an earlier run may have copied keys from them.
        for database in range(1 if self.slots else DATABASES) if self.database is None else wanted:
            counts = dict(pair.split("=", 1) for pair in info.get(f"db{database}", "keys=0").split(","))
            expiring_fields = any(counts.get(name, "0") != "0" for name in _HASHES_WITH_LIFETIMES)
            server = self._server(address, database, self.run_ids[-1])
            self.shards.append(Shard(address, database, server, int(counts["keys"]), recent, expiring_fields))

    def _server(self, address: Address, database: int, run_id: str = "") -> Server:
        greeting = [*self._login, (b"SELECT", b"%d" % database)] if database else self._login
        return Server(f"Redis at {address[0]}:{address[1]}", partial(self._connect, address), greeting, run_id)

    def _connect(self, address: Address) -> socket.socket:
        connected = socket.create_connection(address, CONNECT_TIMEOUT_S)
        return self._tls.wrap_socket(connected, server_hostname=address[0]) if self._tls else connected


def _info(server: Server) -> dict[str, str]:
    lines = server.call(b"INFO").decode(errors="replace").splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def _refuse_quorate(server: Server) -> None:
    """A copy of a cluster onto itself would delete each key before it has read it."""
    try:
        server.call(b"KV.CLUSTER")
    except (KeyRefused, Forbidden):
        return
    raise CallerError(f"{server.name} is a Quorate node. Copy its data with `quorate export` or `quorate backup`")
