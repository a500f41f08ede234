"""The Redis that an import reads or an export writes: its primaries, databases, slots and health.

Redis counts the replies that a client has not yet read against `maxmemory`, and evicts keys to make room for them. So
the import sizes its requests by the free memory, and stops at the first eviction. Otherwise it would take the evicted
key for deleted, and delete its copy.
"""

import os
import socket
import ssl
import time
from contextlib import closing
from functools import partial
from math import inf
from typing import NamedTuple
from urllib.parse import unquote_to_bytes, urlsplit

from quorate.base.databases import DATABASES
from quorate.base.errors import CallerError, Forbidden, PeerError, Unavailable
from quorate.base.keyspace import slot_of_name
from quorate.base.limits import KIB, MIB
from quorate.cli.connections.cluster_link import sleep_poll_interval
from quorate.cli.import_export.journal import RedisTls
from quorate.cli.import_export.redis.servers import (
    PAGE_BYTES,
    RESHARDED_MESSAGE,
    RESTARTED_ADVICE,
    Command,
    Info,
    KeyRefused,
    Server,
)
from quorate.cli.output.tables import show_message
from quorate.client.connections.tls import client_context

PORT_DEFAULT = 6379
CONNECT_TIMEOUT_S = 5.0
SOURCE_FREE_MEMORY_BYTES_MIN = 512 * KIB
PAGE_BYTES_MIN = 32 * KIB
HEARTBEAT_WAIT_S_MIN = 15.0
"""The shortest wait for a heartbeat from a replica's primary. By default, Redis sends one every 10 seconds."""
Address = tuple[str, int]
_FIELD_TTL_INFO_NAMES = ("subexpiry", "keys_with_volatile_items")
"""The INFO fields in which Redis and Valkey count the hashes whose fields expire."""
_LOGIN_ADVICE = "Put the password in REDISCLI_AUTH, or write :PASSWORD@ before the URL's host"
_TLS_ADVICE = "If this port needs TLS, use rediss://"
_CERTIFICATE_ADVICE = "If Redis asks for a client certificate, give one with --redis-certificate and --redis-key"


class Shard(NamedTuple):
    """One database of one primary."""

    address: Address
    database: int
    server: Server
    health: HealthWatcher
    keys: int
    has_expiry_times: bool
    """True if the server supports PEXPIRETIME. Before version 7, Redis reports only a key's remaining TTL."""
    has_field_ttls: bool


class Source:
    """The Redis or Redis Cluster at a URL. Raises `CallerError` for a bad URL, and `Unavailable` if a primary is
    down."""

    def __init__(self, url: str, tls: RedisTls) -> None:
        try:
            parts = urlsplit(url)
            self.address = parts.hostname or "127.0.0.1", parts.port or PORT_DEFAULT
            self.database = int(parts.path[1:]) if parts.path[1:] else None
            if parts.query or parts.fragment or (self.database or 0) < 0:
                raise ValueError
        except ValueError:
            raise CallerError(
                "a Redis URL is redis://HOST[:PORT][/DATABASE], or rediss://… for TLS. To log in, put "
                "[USER]:PASSWORD@ before HOST, and percent-encode special characters in the password"
            ) from None
        is_encrypted = parts.scheme in ("rediss", "valkeys")
        if any(tls) and not is_encrypted:
            raise CallerError("--redis-ca and --redis-certificate need a URL that begins with rediss://")
        self._tls_context = client_context(*tls, labels=("--redis-ca", "--redis-certificate")) if is_encrypted else None
        password = unquote_to_bytes(parts.password or "") or os.fsencode(os.environ.get("REDISCLI_AUTH", ""))
        user = [unquote_to_bytes(parts.username)] if parts.username else []
        self._login_commands: list[Command] = [(b"AUTH", *user, password)] if password else []
        self.slots = self.read_slots()
        self.run_ids: list[str] = []
        """The run id of each primary. It changes when a primary restarts or is replaced, which invalidates its
        cursors."""
        self.replication_ids: list[str] = []
        """The `replication_id` of each of these servers."""
        self.shards: list[Shard] = []
        self.primaries = sorted({address for *_, address in self.slots}) or [self.address]
        for address in self.primaries:
            self._add_shards(address)

    def read_slots(self) -> list[tuple[int, int, Address]]:
        """Return the first slot, last slot and primary of each slot range. The list is empty without Redis Cluster."""
        with closing(self._make_server(self.address, 0)) as server:
            _refuse_quorate(server)
            info = server.info()
            if "sentinel" in (info.get("redis_mode"), info.get("server_mode")):
                raise CallerError(f"{server.name} is a Sentinel. Name the primary, which `SENTINEL MASTERS` shows")
            if info.get("cluster_enabled") != "1":
                return []
            ranges = server.call(b"CLUSTER", b"SLOTS")
        return sorted(
            (first, last, ((host or b"").decode() or self.address[0], port))
            for first, last, (host, port, *_), *_ in ranges
        )

    def check_slots(self) -> None:
        if self.read_slots() != self.slots:
            raise PeerError(RESHARDED_MESSAGE)

    def survey(self) -> tuple[list[Shard], list[int]]:
        """Return the shards with their present counts, and the other databases that have keys.

        Raises the errors of `HealthWatcher.check`.
        """
        infos = {}
        for first in self._first_shards():
            infos[first.address] = first.server.info()
            first.health.judge(first.server, infos[first.address])
        used = {database for info in infos.values() for database in _used_databases(info)}
        _check_database_numbers(used if self.database is None else set())
        others = sorted(used - {shard.database for shard in self.shards})
        return [_with_counts(shard, infos[shard.address]) for shard in self.shards], others

    def count_swaps(self) -> list[str]:
        """Return the statistics of SWAPDB at each primary, which change with every call."""
        return [first.server.info(b"commandstats").get("cmdstat_swapdb", "") for first in self._first_shards()]

    def new_server(self, address: Address) -> Server:
        """Return another client of a primary. The caller closes it."""
        return self._make_server(address, 0, self.run_ids[self.primaries.index(address)])

    def shard_of(self, database: int, key: bytes) -> Shard:
        slot = slot_of_name(key) if self.slots else 0
        address = next((found for first, last, found in self.slots if first <= slot <= last), self.address)
        return next(shard for shard in self.shards if (shard.address, shard.database) == (address, database))

    def by_shard(self, database: int, keys: list[bytes]) -> list[tuple[Shard, list[bytes]]]:
        groups: dict[Shard, list[bytes]] = {}
        for key in keys:
            groups.setdefault(self.shard_of(database, key), []).append(key)
        return list(groups.items())

    def used_databases(self) -> set[tuple[Address, int]]:
        """Return the primary and number of each database that has keys now."""
        used: set[tuple[Address, int]] = set()
        for address in {shard.address for shard in self.shards}:
            with closing(self._make_server(address, 0)) as server:
                used |= {(address, database) for database in _used_databases(server.info())}
        return used

    def close(self) -> None:
        for shard in self.shards:
            shard.server.close()

    def _first_shards(self) -> list[Shard]:
        return [shard for shard in self.shards if shard.database == (self.database or 0)]

    def _add_shards(self, address: Address) -> None:
        with closing(self._make_server(address, 0)) as server:
            info = server.info()
        self.run_ids.append(info.get("run_id", ""))
        self.replication_ids.append(replication_id(info))
        wanted = _used_databases(info) if self.database is None else {self.database}
        _check_database_numbers(wanted)
        recent = int(info.get("redis_version", "0").partition(".")[0]) >= 7
        health = HealthWatcher(info)
        # Include empty databases, because an earlier run may have copied keys that Redis has deleted since.
        for database in range(DATABASES) if self.database is None else wanted:
            server = self._make_server(address, database, self.run_ids[-1])
            self.shards.append(_with_counts(Shard(address, database, server, health, 0, recent, False), info))

    def _make_server(self, address: Address, database: int, run_id: str = "") -> Server:
        greeting = [*self._login_commands, (b"SELECT", b"%d" % database)] if database else self._login_commands
        advice = _CERTIFICATE_ADVICE if self._tls_context else _TLS_ADVICE
        return Server(_label_of(address), partial(self._connect, address), greeting, run_id, advice, _LOGIN_ADVICE)

    def _connect(self, address: Address) -> socket.socket:
        connected = socket.create_connection(address, CONNECT_TIMEOUT_S)
        if self._tls_context is None:
            return connected
        try:
            return self._tls_context.wrap_socket(connected, server_hostname=address[0])
        except ssl.SSLCertVerificationError as error:
            raise CallerError(
                f"the TLS certificate of {_label_of(address)} was refused: {error.verify_message}. Name its CA with "
                "--redis-ca, and use a host name that the certificate has"
            ) from None
        except OSError as error:
            if "ALERT" in (getattr(error, "reason", None) or ""):
                raise  # `Server` explains these errors itself, because they can also occur after connecting.
            raise Unavailable(
                f"{_label_of(address)} did not complete the TLS handshake ({error}). If this port has no TLS, use redis://"
            ) from None


def _check_database_numbers(wanted: set[int]) -> None:
    if max(wanted, default=0) >= DATABASES:
        raise CallerError(
            f"Quorate has the databases 0 to {DATABASES - 1}, but not {max(wanted)}. Move its keys to one of "
            "these, or copy one database at a time: redis://HOST:PORT/DATABASE"
        )


def _with_counts(shard: Shard, info: Info) -> Shard:
    counts = dict(pair.split("=", 1) for pair in info.get(f"db{shard.database}", "keys=0").split(","))
    has_field_ttls = any(counts.get(name, "0") != "0" for name in _FIELD_TTL_INFO_NAMES)
    return shard._replace(keys=int(counts["keys"]), has_field_ttls=has_field_ttls)


def _label_of(address: Address) -> str:
    return f"Redis at {address[0]}:{address[1]}"


def _used_databases(info: Info) -> set[int]:
    return {int(name[2:]) for name in info if name.startswith("db") and name[2:].isdigit()}


def _refuse_quorate(server: Server) -> None:
    """Refuse a source that is itself Quorate. Copying a cluster onto itself would delete each key before reading it."""
    try:
        server.call(b"KV.CLUSTER")
    except KeyRefused, Forbidden:
        return
    raise CallerError(
        f"{server.name} is a Quorate node. To copy between clusters, use `quorate export BUCKET FILE` "
        "or `quorate backup`"
    )


class ReplyLimits(NamedTuple):
    """The limits on reply sizes that keep a Redis within its `maxmemory`."""

    page_bytes: int = PAGE_BYTES
    """The limit on the total size of the replies in flight on one connection."""
    element_bytes_max: float = inf
    """The size of the largest string or member that can be read without the risk that Redis evicts keys."""


class HealthWatcher:
    """Watches one Redis process for evictions and broken replication. `info` is its INFO before the import."""

    def __init__(self, info: Info) -> None:
        self._evicted_keys_at_start = int(info.get("evicted_keys", 0))
        self._replication_id = replication_id(info)

    def check(self, server: Server) -> ReplyLimits:
        """Return the current limits for requests to `server`.

        Raises `CallerError` if Redis evicts keys, is about to, or now has the data of another primary. Raises
        `Unavailable` if it has lost its primary.
        """
        return self.judge(server, server.info())

    def judge(self, server: Server, info: Info) -> ReplyLimits:
        """Like `check`, with an `info` that was just read."""
        _check_replication_link(server, info)
        self._check_same_primary(server, info)
        limit = int(info.get("maxmemory", 0))
        used = int(info.get("used_memory", 0)) - int(info.get("mem_not_counted_for_evict", 0))
        advice = f"Raise its limit (`CONFIG SET maxmemory {max(limit, used) * 5 // 4 // MIB + 16}mb`), and run again"
        if (evicted := int(info.get("evicted_keys", 0)) - self._evicted_keys_at_start) > 0:
            raise CallerError(f"{server.name} has evicted {evicted} keys during the copy, which stopped. {advice}")
        if not limit:
            return ReplyLimits()
        free = limit - used
        page_bytes = max(PAGE_BYTES_MIN, min(PAGE_BYTES, free // 8))
        # By default, a replica leaves evictions to its primary.
        if info.get("maxmemory_policy") == "noeviction" or is_replica(info):
            return ReplyLimits(page_bytes)
        if free < SOURCE_FREE_MEMORY_BYTES_MIN:
            raise CallerError(f"{server.name} is full, so reading it would make it evict keys. {advice}")
        return ReplyLimits(page_bytes, free // 2)

    def _check_same_primary(self, server: Server, info: Info) -> None:
        if replication_id(info) == self._replication_id:
            return
        if not is_replica(info):
            raise CallerError(
                f"{server.name} is no longer a replica, so it may lack writes. Import from the server that your "
                "clients write to, with --restart"
            )
        event = "is a replica whose primary has restarted or changed" if self._replication_id else "became a replica"
        raise CallerError(f"{server.name} {event} during the copy. {RESTARTED_ADVICE}")


def wait_for_primary(server: Server, patience_s: float) -> None:
    """If `server` is a replica, wait until it receives something from its primary. Raises `Unavailable` otherwise.

    After a network failure, a replica reports its link as up for another minute.
    """
    info = server.info()
    if not is_replica(info):
        return
    _check_replication_link(server, info)
    show_message(f"{server.name} is a replica: waiting for a heartbeat of its primary", err=True)
    wait_s = max(HEARTBEAT_WAIT_S_MIN, patience_s)
    offset, deadline = info.get("slave_repl_offset"), time.monotonic() + wait_s
    while offset is not None and info.get("slave_repl_offset") == offset:
        if time.monotonic() > deadline:
            raise _stale_replica_error(server, f"has received nothing from its primary for {wait_s:.0f} s")
        sleep_poll_interval()
        info = server.info()
        _check_replication_link(server, info)


def is_replica(info: Info) -> bool:
    return info.get("role") in ("slave", "replica")


def replication_id(info: Info) -> str:
    """Identify the history that a replica follows, which changes if its primary restarts. Empty for a primary."""
    return info.get("master_replid", "unknown") if is_replica(info) else ""


def redis_time_ms(server: Server) -> int:
    clock = server.info(b"server").get("server_time_usec")
    return int(clock) // 1000 if clock else int(time.time() * 1000)


def _check_replication_link(server: Server, info: Info) -> None:
    if is_replica(info) and info.get("master_link_status", "up") != "up":
        raise _stale_replica_error(server, "is not connected to its primary")


def _stale_replica_error(server: Server, problem: str) -> Unavailable:
    return Unavailable(
        f"{server.name} is a replica that {problem}, so its data may be outdated. Import from the primary. If that is "
        "lost for good, promote the replica with `REPLICAOF NO ONE`"
    )
