"""Checks that a Redis is fit to be copied, and that the copy does it no harm.

Redis counts the replies that a client has not yet read against `maxmemory`, and evicts keys to make room for them. So
the import sizes its requests by the free memory, and stops at the first eviction, before it deletes the key's copy.
"""

from __future__ import annotations

import time
from math import inf
from typing import NamedTuple

import click

from quorate.base.errors import CallerError, Unavailable
from quorate.base.limits import KIB, MIB
from quorate.cli.connections.cluster_link import pause
from quorate.cli.import_export.redis.servers import PAGE_BYTES, Info, Server

FREE_BYTES_MIN = 512 * KIB
PAGE_BYTES_MIN = 32 * KIB
HEARTBEAT_WAIT_S_MIN = 15.0
"""The shortest wait for a replica to hear from its primary, which sends a ping every 10 seconds by default."""


class Room(NamedTuple):
    """The limits on reply sizes that keep a Redis within its `maxmemory`."""

    page_bytes: int = PAGE_BYTES
    """The most bytes that the replies in flight on one connection should have."""
    element_bytes_max: float = inf
    """Reading a larger string or member could make Redis evict keys."""


class Health:
    """Watches one Redis process for evictions and broken replication. `info` is its INFO before the import."""

    def __init__(self, info: Info) -> None:
        self._evicted = int(info.get("evicted_keys", 0))

    def check(self, server: Server) -> Room:
        """Return the current limits for requests to `server`.

        Raises `CallerError` if Redis evicts keys or is about to, and `Unavailable` if it has lost its primary.
        """
        info = server.info()
        _check_link(server, info)
        limit = int(info.get("maxmemory", 0))
        used = int(info.get("used_memory", 0)) - int(info.get("mem_not_counted_for_evict", 0))
        advice = f"Raise its limit (`CONFIG SET maxmemory {max(limit, used) * 5 // 4 // MIB + 16}mb`), and run again"
        if (evicted := int(info.get("evicted_keys", 0)) - self._evicted) > 0:
            raise CallerError(f"{server.name} has evicted {evicted} keys during the import, which stopped. {advice}")
        if not limit:
            return Room()
        free = limit - used
        page_bytes = max(PAGE_BYTES_MIN, min(PAGE_BYTES, free // 8))
        # By default, a replica leaves evictions to its primary.
        if info.get("maxmemory_policy") == "noeviction" or _is_replica(info):
            return Room(page_bytes)
        if free < FREE_BYTES_MIN:
            raise CallerError(f"{server.name} is full, so reading it would make it evict keys. {advice}")
        return Room(page_bytes, free // 2)


def wait_for_primary(server: Server, patience_s: float) -> None:
    """If `server` is a replica, wait until it receives something from its primary. Raises `Unavailable` otherwise.

    After a network failure, a replica reports its link as up for another minute.
    """
    info = server.info()
    if not _is_replica(info):
        return
    _check_link(server, info)
    click.echo(f"{server.name} is a replica: waiting for a heartbeat of its primary", err=True)
    wait_s = max(HEARTBEAT_WAIT_S_MIN, patience_s)
    offset, deadline = info.get("slave_repl_offset"), time.monotonic() + wait_s
    while offset is not None and info.get("slave_repl_offset") == offset:
        if time.monotonic() > deadline:
            raise _cut_off(server, f"has received nothing from its primary for {wait_s:.0f} s")
        pause()
        info = server.info()
        _check_link(server, info)


def _is_replica(info: Info) -> bool:
    return info.get("role") in ("slave", "replica")


def _check_link(server: Server, info: Info) -> None:
    if _is_replica(info) and info.get("master_link_status", "up") != "up":
        raise _cut_off(server, "is not connected to its primary")


def _cut_off(server: Server, problem: str) -> Unavailable:
    return Unavailable(
        f"{server.name} is a replica that {problem}, so its data may be outdated. Import from the primary. If that is "
        "lost for good, promote the replica with `REPLICAOF NO ONE`"
    )
