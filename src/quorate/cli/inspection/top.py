"""`top`: the hosts' load, the busiest buckets and users, hot and large keys, and slow commands."""

import time
from typing import Any, Final

import click

from quorate.base.byte_sizes import format_size
from quorate.base.plain_text import printable_line
from quorate.base.time_parts import TimeParts
from quorate.cli.common.options import Duration
from quorate.cli.connections.cluster_link import sleep_poll_interval
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.output.tables import names_text, show_document, show_line, show_table, size_text
from quorate.data.tables.item_names import readable_key
from quorate.interface.calls.reports import ShowTop
from quorate.interface.reports.activity import TOP_ENTRIES_MAX, HotKey, LargeKey, NodeLoad, SlowEntry, TopDocument
from quorate.interface.reports.usage import BucketUsage, UserUsage
from quorate.metadata.workers import by_host

COMMAND_CHARACTERS_MAX: Final = 100
PART_SHOWN_MIN: Final = 0.02
"""A smaller share of a command's duration is only in the JSON document."""
BUSY_CORES: Final = 0.8
"""A worker that uses this much of its core is listed below its host."""


@click.command("top", epilog="\b\nExamples:\n  quorate top\n  quorate top --json | jq '.large_keys[0]'")
@click.option(
    "--limit",
    type=click.IntRange(1, TOP_ENTRIES_MAX),
    default=10,
    show_default=True,
    help="Number of rows in each list.",
)
@click.option(
    "--wait",
    type=Duration(click.IntRange(0, 86_400)),
    default=10,
    show_default=True,
    help="Wait this long for the search for large keys.",
)
@click.option("--workers", "all_workers", is_flag=True, help="Show every worker below its host.")
@node_options
def top_command(limit: int, wait: int, all_workers: bool, cluster: Cluster, as_json: bool) -> None:
    """Show the busiest buckets and users, hot and large keys, and slow commands.

    The first table has each host's load. A worker can use one core, and `busiest` is the highest share that one of them
    uses. Workers that are nearly saturated, or whose requests fail, get their own lines.

    Nearly full buckets come first. `top writer` is the user who has recently sent a bucket the most bytes. The
    sizes of buckets without properties are estimates. If there are very many, `:others` adds up the rest.

    Hot keys and their clients are estimated from a sample of the last minute's requests. The port `*` stands for
    several connections. Nodes search their disks for large keys in the background, and the search continues after this
    command has ended.

    Slow commands are from the last hour. Four parts add up to each duration, as seen by the client's node. `queue` is
    the wait for that node, for earlier commands on the same keys, or for a retry. `disk` is the wait for its own disk,
    and `hosts` that for other nodes, mostly the one in parentheses. `work` is the command's own computation. On a
    busy node, short waits of concurrent commands can be mixed up.
    """
    ends_s = time.monotonic() + wait
    with cluster.link() as link:
        document = link.call(ShowTop())
        while document.searched < 1 and time.monotonic() < ends_s:
            sleep_poll_interval()
            document = link.call(ShowTop())
    document = document.amended(
        buckets=document.buckets[:limit],
        users=document.users[:limit],
        hot_keys=document.hot_keys[:limit],
        large_keys=document.large_keys[:limit],
        slow_commands=document.slow_commands[:limit],
    )
    show_document(document, as_json, lambda found: _print_rankings(found, limit, all_workers))


def _print_rankings(document: TopDocument, limit: int, all_workers: bool) -> None:
    hot = [(*_name_of(one), _rate_text(one.reads_per_s), _rate_text(one.writes_per_s)) for one in document.hot_keys]
    large = [(*_name_of(one), one.type, size_text(one.size_bytes)) for one in document.large_keys]
    _print_hosts(document.nodes, all_workers)
    _print_usage(document.buckets, document.users)
    _print_ranking("Hot keys in the last minute", ("bucket", "key", "reads/s", "writes/s"), hot)
    _print_key_clients(document.hot_keys, limit)
    _print_ranking("Large keys", ("bucket", "key", "type", "size"), large)
    _print_slow_commands(document.slow_commands)
    if document.searched < 1:
        show_line(f"The search for large keys has covered {document.searched:.0%} of the data. Ask again later.")
    if document.missing:
        show_line(f"These nodes did not answer, and are not included: {names_text(document.missing)}.", "! ")


def _name_of(found: HotKey | LargeKey) -> tuple[str, bytes]:
    return found.bucket, readable_key(found.bucket.encode(), found.key_base64)


def _print_key_clients(hot_keys: list[HotKey], limit: int) -> None:
    uses = sorted([(hot, one) for hot in hot_keys for one in hot.clients], key=lambda use: -use[1].requests_per_s)
    rows = [
        (*_name_of(hot), one.name, one.address, one.user, _rate_text(one.requests_per_s)) for hot, one in uses[:limit]
    ]
    if rows:
        _print_ranking(
            "Busiest clients of hot keys", ("bucket", "key", "client", "address", "user", "requests/s"), rows
        )


def _print_slow_commands(entries: list[SlowEntry]) -> None:
    columns = ("duration", "time spent (ms)", "at (UTC)", "node", "client", "command")
    rows = [
        (
            f"{one.duration_ms:,.1f} ms",
            "" if one.parts is None else _parts_text(one.parts, one.duration_ms),
            _format_time_of_day(one.unix_ms),
            one.node,
            f"{one.client_name} {one.client}".lstrip(),
            _shorten_command(one.command),
        )
        for one in entries
    ]
    _print_ranking("Slow commands in the last hour", columns, rows)


def _parts_text(parts: TimeParts, duration_ms: float) -> str:
    """The parts that matter, largest first: "hosts 269.4 (n3), work 19.6"."""
    ranked = sorted(parts.in_microseconds().items(), key=lambda part: -part[1])
    return ", ".join(
        f"{name} {part_us / 1000:.1f}" + (f" ({parts.waited_for})" if name == "hosts" else "")
        for name, part_us in ranked
        if part_us / 1000 > PART_SHOWN_MIN * duration_ms
    )


def _print_hosts(nodes: list[NodeLoad], all_workers: bool) -> None:
    rows = []
    for host, workers in by_host(nodes, lambda one: (one.name, one.host)):
        rows.append(_load_row(host, workers))
        if len(workers) > 1:
            shown = [one for one in workers if all_workers or one.cores >= BUSY_CORES or one.failures_per_s]
            rows += [_load_row(f"  {one.name}", [one]) for one in shown]
    if rows:
        columns = ("node", "gets/s", "puts/s", "failed/s", "cores", "busiest", "memory")
        _print_ranking("Hosts in the last minute", columns, rows)


def _load_row(name: str, nodes: list[NodeLoad]) -> tuple[str, ...]:
    return (
        name,
        _rate_text(sum(one.gets_per_s for one in nodes)),
        _rate_text(sum(one.puts_per_s for one in nodes)),
        _rate_text(sum(one.failures_per_s for one in nodes)),
        f"{sum(one.cores for one in nodes):.2f} of {len(nodes)}",
        f"{max(one.cores for one in nodes):.0%}",
        size_text(sum(one.memory_bytes for one in nodes)),
    )


def _print_usage(buckets: list[BucketUsage], users: list[UserUsage]) -> None:
    sizes = [
        (
            one.bucket,
            size_text(one.live_bytes),
            size_text(one.dead_bytes),
            _limit_text(one),
            _rate_text(one.evictions_per_s),
            _rate_text(one.refusals_per_s),
        )
        for one in buckets
        if one.live_bytes is not None
    ]
    traffic = [
        (
            one.bucket,
            one.top_writer or "",
            _rate_text(one.reads_per_s),
            _rate_text(one.writes_per_s),
            size_text(round(one.written_bytes_per_s)),
        )
        for one in buckets
        if one.top_writer or one.reads_per_s or one.writes_per_s
    ]
    rates = [
        (
            one.user,
            _rate_text(one.commands_per_s),
            size_text(round(one.received_bytes_per_s)),
            size_text(round(one.sent_bytes_per_s)),
            f"{_rate_text(one.waited_ms_per_s)} ms",
        )
        for one in users
    ]
    _print_ranking("Bucket sizes", ("bucket", "live", "dead", "limit", "evicted/s", "refused/s"), sizes)
    _print_ranking("Buckets in the last minute", ("bucket", "top writer", "reads/s", "writes/s", "written/s"), traffic)
    _print_ranking("Users in the last minute", ("user", "commands/s", "in/s", "out/s", "waited/s"), rates)


def _limit_text(bucket: BucketUsage) -> str:
    limit = bucket.max_size
    return f"{(bucket.live_bytes or 0) / limit:.0%} of {format_size(limit)}" if limit else ""


def _rate_text(per_s: float) -> str:
    return f"{per_s:,.1f}" if per_s >= 1 else f"{per_s:.2g}"


def _print_ranking(title: str, columns: tuple[str, ...], rows: list[Any]) -> None:
    click.secho(title if rows else f"{title}: none\n", bold=True)
    if rows:
        show_table(columns, [list(map(printable_line, row)) for row in rows])


def _shorten_command(arguments: list[str]) -> str:
    text = " ".join(arguments)
    return text if len(text) <= COMMAND_CHARACTERS_MAX else text[: COMMAND_CHARACTERS_MAX - 1] + "…"


def _format_time_of_day(unix_ms: int) -> str:
    return time.strftime("%H:%M:%S", time.gmtime(unix_ms / 1000))
