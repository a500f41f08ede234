"""INFO, which reports Quorate's figures under Redis's names, and omits those that Quorate does not measure.

At a host's shared address, the figures cover all its workers.
"""

import os
import platform
import sys
from collections.abc import Callable
from functools import cache, partial
from hashlib import blake2b
from typing import Final

from msgspec.structs import replace

from quorate import __version__
from quorate._platform import memory_bytes
from quorate.api.resp import replies
from quorate.api.resp.call import Call, without_keys
from quorate.api.resp.client_state import ClientState
from quorate.api.resp.command import USUAL_ARGUMENTS_MAX
from quorate.api.resp.commands.connection import REDIS_VERSION
from quorate.api.resp.commands.reports.node_state import SUBSCRIPTION_GAUGES, own_figures
from quorate.api.resp.own_slots import listed_slots
from quorate.base import steps
from quorate.base.databases import DATABASES
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS
from quorate.data.failures import Failed
from quorate.data.rights import Need
from quorate.interface.durability import SaveStatus
from quorate.interface.reports.bucket_sizes import ClusterSizes
from quorate.interface.reports.server_figures import PROCESSOR_COUNTERS, Figures, HostReport, HostRequest
from quorate.net.address import split_address

Fields = dict[str, object]

_KEY_COUNT_WAIT_MS: Final = 100
_COUNT_WAIT_IF_ASKED_MS: Final = 800
_system_memory_bytes: Final = cache(memory_bytes)


def _server_section(state: ClientState, figures: Figures) -> Fields:
    server = state.server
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
    return fields | figures.identity


def _clients_section(state: ClientState, figures: Figures) -> Fields:
    kinds = ("tracking_clients", "blocked_clients", "pubsub_clients", "watching_clients")
    return {
        "connected_clients": figures.gauges["connected_clients"],
        "maxclients": state.clients_max(),
        **{name: figures.gauges[name] for name in kinds},
    }


def _memory_section(state: ClientState, figures: Figures) -> Fields:
    server = state.server
    resident = figures.gauges["used_memory_rss"]
    sizes = {
        "used_memory": resident,
        "used_memory_rss": resident,
        "used_memory_peak": figures.gauges["used_memory_peak"],
    }
    settings = server.store.notifications.settings
    if settings.maxmemory:  # Monitors divide `used_memory` by `maxmemory`, so both must measure the same thing.
        sizes["used_memory"] = server.store.quotas.database_bytes or 0
        sizes["used_memory_dataset"] = sizes["used_memory"]
    sizes["used_memory_peak"] = max(sizes.values())
    sizes["total_system_memory"] = _system_memory_bytes()
    fields: Fields = {}
    for name, size in sizes.items():
        fields |= {name: size, f"{name}_human": f"{size / (1 << 20):.2f}M"}
    return fields | {
        "mem_clients_normal": figures.gauges["mem_clients_normal"],
        "maxmemory": settings.maxmemory or 0,
        "maxmemory_human": f"{settings.maxmemory / (1 << 20):.2f}M" if settings.maxmemory else "0B",
        "maxmemory_policy": settings.policy,
    }


async def _persistence_section(call: Call, figures: Figures) -> Fields:
    """Return the persistence section. The write-ahead log stands for both the AOF and the RDB file."""
    status = await steps.Wait[SaveStatus](call.server.store.durability.save_status)
    has_bad_disk = figures.gauges.get("unwritable_logs", 0) > 0
    return {
        "loading": int(call.server.store.gate.read_refusal(ALL_BUCKETS) is not None),
        "async_loading": 0,
        "rdb_changes_since_last_save": status.unsynced_writes,
        "rdb_bgsave_in_progress": 0,
        "rdb_last_save_time": status.saved_ms // 1000,
        "rdb_last_bgsave_status": "err" if status.has_save_failed or has_bad_disk else "ok",
        "aof_enabled": 1,
        "aof_rewrite_in_progress": 0,
        "aof_rewrite_scheduled": 0,
        "aof_last_bgrewrite_status": "err" if has_bad_disk else "ok",
        "aof_last_write_status": "err" if has_bad_disk else "ok",
    }


def _command_names(figures: Figures) -> list[str]:
    return sorted([name.removeprefix("calls ") for name in figures.counters if name.startswith("calls ")])


def _stats_section(state: ClientState, figures: Figures) -> Fields:
    counts = figures.counters
    names = _command_names(figures)
    fields: Fields = {
        "total_connections_received": counts["connections"],
        "rejected_connections": counts["refused"],
        "total_commands_processed": sum([counts[f"calls {name}"] for name in names]),
        "instantaneous_ops_per_sec": figures.gauges["instantaneous_ops_per_sec"],
        "total_error_replies": sum([counts[f"failed {name}"] + counts[f"rejected {name}"] for name in names]),
        "evicted_keys": counts["evicted"],
        **{name: figures.gauges[name] for name in (*SUBSCRIPTION_GAUGES, "tracking_total_keys")},
    }
    if "hits" in counts:
        fields |= {"keyspace_hits": counts["hits"], "keyspace_misses": counts["misses"]}
    return fields


def _cpu_section(state: ClientState, figures: Figures) -> Fields:
    return {name: f"{figures.counters[name]:.6f}" for name in PROCESSOR_COUNTERS}


def _commandstats_section(state: ClientState, figures: Figures) -> Fields:
    counts = figures.counters
    fields = Fields()
    for name in _command_names(figures):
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
    slots = listed_slots(call)
    fields: Fields = {}
    for number in range(DATABASES):
        size = sizes.database(number)
        if slots is not None:
            size = replace(size, keys=slots.share_of(size.keys), expiring=slots.share_of(size.expiring, size.keys))
        if size.keys:
            mean_ms = max(0, size.mean_expiry_ms - call.server.clock.wall_ms())
            fields[f"db{number}"] = f"keys={size.keys},expires={size.expiring},avg_ttl={mean_ms}"
    return fields


_SECTIONS: Final[dict[str, Callable[[ClientState, Figures], Fields]]] = {
    "Server": _server_section,
    "Clients": _clients_section,
    "Memory": _memory_section,
    "Stats": _stats_section,
    "Replication": lambda state, figures: {"role": "master", "connected_slaves": 0, "master_repl_offset": 0},
    "CPU": _cpu_section,
    "Commandstats": _commandstats_section,
    "Cluster": lambda state, figures: {"cluster_enabled": int(not state.server.as_redis)},
}
_TITLES: Final = (
    "Server", "Clients", "Memory", "Persistence", "Stats", "Replication", "CPU", "Commandstats", "Cluster", "Keyspace"
)  # fmt: skip
_TITLES_WITHOUT_FIGURES: Final = frozenset(("Replication", "Cluster", "Keyspace"))


async def _read_figures(state: ClientState) -> Figures:
    if state.host is None:
        return own_figures(state.server)
    report = await steps.Wait[HostReport | Failure](partial(state.host.ask, HostRequest()))
    if isinstance(report, Failure):
        raise Failed(report)
    return report.figures


async def info(call: Call, arguments: list[bytes]) -> bytes:
    """INFO [section …]. As in Redis, the default is all sections but `commandstats`."""
    wanted = {argument.decode("latin-1").lower() for argument in arguments[1:]} or {"default"}
    named = {title for title in _TITLES if title.lower() in wanted or wanted & {"all", "everything"}}
    chosen = [title for title in _TITLES if title in named or ("default" in wanted and title != "Commandstats")]
    figures = Figures() if _TITLES_WITHOUT_FIGURES.issuperset(chosen) else await _read_figures(call.state)
    sections = []
    for title in chosen:
        if title == "Keyspace":
            fields = await _keyspace_section(call, _COUNT_WAIT_IF_ASKED_MS if title in named else _KEY_COUNT_WAIT_MS)
        elif title == "Persistence":
            fields = await _persistence_section(call, figures)
        else:
            fields = _SECTIONS[title](call.state, figures) | _role_fields(call, title)
        sections.append(_format_section(title, fields))
    return replies.bulk("\r\n".join(sections).encode())


def _role_fields(call: Call, title: str) -> Fields:
    """Return the fields of a section that differ if the client must take this node for a Sentinel or a replica."""
    if title == "Server" and call.state.expects_sentinel():
        return {"redis_mode": "sentinel"}
    if title != "Replication":
        return {}
    lost = call.state.lost_master()
    if (master := lost or call.state.reported_master()) is not None:
        host, port = split_address(master.client_address)
        status = "up" if lost is None else "down"
        return {"role": "slave", "master_host": host, "master_port": port, "master_link_status": status}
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
