"""INFO, which reports Quorate's figures under Redis's names, and omits those that Quorate does not measure."""

from __future__ import annotations

import os
import platform
import sys
from collections.abc import Callable
from functools import cache, partial
from hashlib import blake2b
from typing import Final

from quorate import __version__
from quorate._platform import memory_bytes, peak_memory_bytes, resident_bytes
from quorate.api.resp import replies
from quorate.api.resp.call import Call, without_keys
from quorate.api.resp.command import USUAL_ARGUMENTS_MAX
from quorate.api.resp.commands.connection import REDIS_VERSION
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.listener import RespListener
from quorate.base import steps
from quorate.base.databases import DATABASES
from quorate.data.rights import Need
from quorate.interface.reports.bucket_sizes import ClusterSizes
from quorate.metadata.users import Account
from quorate.net.address import split_address

Fields = dict[str, object]

_KEY_COUNT_WAIT_MS: Final = 100
_COUNT_WAIT_IF_ASKED_MS: Final = 800
_system_memory_bytes: Final = cache(memory_bytes)


def _server_section(server: RespListener, account: Account) -> Fields:
    seconds = int((server.now_ms - server.started_ms) / 1000)
    ring = server.store.ring()
    number = server.store.self_number()
    run = f"{ring.cluster_id} {number} {os.getpid()} {server.started_ms}"
    fields: Fields = {
        "redis_version": REDIS_VERSION,
        "redis_mode": "standalone" if server.as_redis else "cluster",
        "uptime_in_seconds": seconds,
        "uptime_in_days": seconds // 86_400,
        "quorate_version": __version__,
        "quorate_default_grace": server.store.admin.default_grace_ms() // 1000,
        "process_id": os.getpid(),
        "run_id": blake2b(run.encode(), digest_size=20).hexdigest(),
        "os": f"{platform.system()} {platform.release()} {platform.machine()}",
        "arch_bits": sys.maxsize.bit_length() + 1,
        "server_time_usec": 1000 * server.clock.wall_ms(),
    }
    for member in ring.members:
        if member.number == number:
            fields["tcp_port"] = split_address(member.client_address)[1]
    return fields


def _clients_section(server: RespListener, account: Account) -> Fields:
    clients = [one for one in server.connections.values() if isinstance(one, RespConnection)]
    return {
        "connected_clients": len(server.connections),
        "maxclients": server.limit.connections_max,
        "tracking_clients": len(server.tracking.trackers),
        "blocked_clients": sum([one.pipeline.is_blocked() for one in clients]),
        "pubsub_clients": sum([one.subscriber is not None for one in clients]),
        "watching_clients": sum([bool(one.watched) for one in clients]),
    }


def _memory_section(server: RespListener, account: Account) -> Fields:
    resident = resident_bytes()
    sizes = {"used_memory": resident, "used_memory_rss": resident, "used_memory_peak": peak_memory_bytes()}
    settings = server.store.notifications.settings
    if settings.maxmemory:  # Monitors divide `used_memory` by `maxmemory`, so both must measure the same thing.
        sizes["used_memory"] = server.store.quotas.database_bytes or 0
        sizes["used_memory_dataset"] = sizes["used_memory"]
    sizes["used_memory_peak"] = max(sizes.values())
    sizes["total_system_memory"] = _system_memory_bytes()
    fields: Fields = {}
    for name, size in sizes.items():
        fields |= {name: size, f"{name}_human": f"{size / (1 << 20):.2f}M"}
    clients = server.memory.held_bytes + server.memory.reading_bytes
    return fields | {
        "mem_clients_normal": clients,
        "maxmemory": settings.maxmemory or 0,
        "maxmemory_human": f"{settings.maxmemory / (1 << 20):.2f}M" if settings.maxmemory else "0B",
        "maxmemory_policy": settings.policy,
    }


def _persistence_section(server: RespListener, account: Account) -> Fields:
    """Return the persistence section. The write-ahead log does the job of an AOF, and there is no RDB file."""
    return {
        "loading": 0,
        "async_loading": 0,
        "rdb_changes_since_last_save": 0,
        "rdb_bgsave_in_progress": 0,
        "rdb_last_save_time": server.clock.wall_ms() // 1000,
        "aof_enabled": 1,
        "aof_rewrite_in_progress": 0,
    }


def _read_counters(server: RespListener) -> dict[str, float]:
    """Return the node's counters, which never decrease."""
    counts: dict[str, float] = {
        "connections": server.statistics.connections_made,
        "refused": server.statistics.connections_rejected,
        "evicted": server.store.quotas.evictions.total(),
    }
    for name, usage in server.command_log.usages.items():
        counts |= {f"{field} {name}": getattr(usage, field) for field in ("calls", "total_ms", "rejected", "failed")}
    if server.process.measures is not None:
        gets = server.process.measures.gets
        counts |= {"hits": gets["ok"] + gets["siblings"], "misses": gets["not_found"]}
    return counts


def reset_counts(server: RespListener) -> None:
    """CONFIG RESETSTAT. It affects only INFO, because the node's metrics must keep growing."""
    server.statistics.counts_at_reset = _read_counters(server)


def _counters_since_reset(server: RespListener) -> dict[str, float]:
    return {
        name: count - server.statistics.counts_at_reset.get(name, 0) for name, count in _read_counters(server).items()
    }


def _stats_section(server: RespListener, account: Account) -> Fields:
    counts = _counters_since_reset(server)
    names = server.command_log.usages
    channels, patterns, sharded = map(len, server.subscriptions.subscribers)
    fields: Fields = {
        "total_connections_received": counts["connections"],
        "rejected_connections": counts["refused"],
        "total_commands_processed": sum([counts[f"calls {name}"] for name in names]),
        "instantaneous_ops_per_sec": server.statistics.commands_per_s,
        "total_error_replies": sum([counts[f"failed {name}"] + counts[f"rejected {name}"] for name in names]),
        "evicted_keys": counts["evicted"],
        "pubsub_channels": channels,
        "pubsub_patterns": patterns,
        "pubsubshard_channels": sharded,
        "tracking_total_keys": len(server.tracking.readers),
    }
    if "hits" in counts:
        fields |= {"keyspace_hits": counts["hits"], "keyspace_misses": counts["misses"]}
    return fields


def _cpu_section(server: RespListener, account: Account) -> Fields:
    times = os.times()
    return {"used_cpu_sys": f"{times.system:.6f}", "used_cpu_user": f"{times.user:.6f}"}


def _commandstats_section(server: RespListener, account: Account) -> Fields:
    counts = _counters_since_reset(server)
    fields = Fields()
    for name in sorted(server.command_log.usages):
        calls = counts[f"calls {name}"]
        rejected = counts[f"rejected {name}"]
        total_us = 1000 * counts[f"total_ms {name}"]
        if calls or rejected:
            fields[f"cmdstat_{name}"] = (
                f"calls={calls},usec={int(total_us)},usec_per_call={total_us / max(1, calls):.2f},"
                f"rejected_calls={rejected},failed_calls={counts[f'failed {name}']}"
            )
    return fields


async def _keyspace_section(call: Call, patience_ms: int) -> Fields:
    """Return the key counts of each database, across the cluster, for the buckets that the user may read."""
    sizes = await steps.Wait[ClusterSizes](partial(call.server.key_counts.get, call.account, patience_ms))
    sizes = sizes.without(call.server.store.gate.table_buckets())
    fields: Fields = {}
    for number in range(DATABASES):
        size = sizes.database(number)
        if size.keys:
            mean_ms = max(0, size.mean_expiry_ms - call.server.clock.wall_ms())
            fields[f"db{number}"] = f"keys={size.keys},expires={size.expiring},avg_ttl={mean_ms}"
    return fields


_SECTIONS: Final[dict[str, Callable[[RespListener, Account], Fields]]] = {
    "Server": _server_section,
    "Clients": _clients_section,
    "Memory": _memory_section,
    "Persistence": _persistence_section,
    "Stats": _stats_section,
    "Replication": lambda server, account: {"role": "master", "connected_slaves": 0, "master_repl_offset": 0},
    "CPU": _cpu_section,
    "Commandstats": _commandstats_section,
    "Cluster": lambda server, account: {"cluster_enabled": int(not server.as_redis)},
}
_TITLES: Final = (*_SECTIONS, "Keyspace")


async def info(call: Call, arguments: list[bytes]) -> bytes:
    """INFO [section …]. As in Redis, the default is all sections but `commandstats`."""
    wanted = {argument.decode("latin-1").lower() for argument in arguments[1:]} or {"default"}
    named = {title for title in _TITLES if title.lower() in wanted or wanted & {"all", "everything"}}
    chosen = [title for title in _TITLES if title in named or ("default" in wanted and title != "Commandstats")]
    sections = []
    for title in chosen:
        if title == "Keyspace":
            fields = await _keyspace_section(call, _COUNT_WAIT_IF_ASKED_MS if title in named else _KEY_COUNT_WAIT_MS)
        else:
            fields = _SECTIONS[title](call.server, call.account) | _role_fields(call, title)
        sections.append(_format_section(title, fields))
    return replies.bulk("\r\n".join(sections).encode())


def _role_fields(call: Call, title: str) -> Fields:
    """Return the fields of a section that differ if the client takes this node for a Sentinel or a replica."""
    if title == "Server" and call.state.expects_sentinel():
        return {"redis_mode": "sentinel"}
    if title == "Replication" and (master := call.state.reported_master()) is not None:
        host, port = split_address(master.client_address)
        return {"role": "slave", "master_host": host, "master_port": port, "master_link_status": "up"}
    return {}


def _format_section(title: str, fields: Fields) -> str:
    return f"# {title}\r\n" + "".join(f"{name}:{value}\r\n" for name, value in fields.items())


COMMANDS = [
    without_keys(
        "info",
        info,
        1,
        USUAL_ARGUMENTS_MAX,
        "Information about this server",
        ("loading", "stale"),
        "server",
        need=Need.NOTHING,
    )
]
