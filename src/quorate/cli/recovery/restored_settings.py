"""Applies the cluster-wide settings of a backup. `restored_properties` applies those of buckets, and the users."""

import shlex

import click

from quorate.base.errors import CallerError
from quorate.base.plain_text import printable
from quorate.cli.connections.link import Link
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.redis_settings import EVICT_NOW, NO_EVICTION


def restore_settings(metadata: ClusterMetadata, link: Link, applies: bool) -> None:
    """If `applies`, copy the settings that the backup has and this cluster lacks. Report every setting that is left
    out.
    """
    for name, value, default in (
        ("as_redis", "yes" if metadata.redis.as_redis else "no", "no"),
        ("notify-keyspace-events", metadata.redis.shown_events, ""),
        ("maxmemory-policy", metadata.redis.policy, NO_EVICTION),
        ("maxmemory", str(metadata.redis.maxmemory or 0), "0"),
    ):
        if value == default or (present := link.command("CONFIG", "GET", name)[1].decode()) == value:
            continue
        if not applies or present != default:
            advice = f"To take the backup's value: CONFIG SET {name} {shlex.quote(value)}"
            click.echo(printable(f"{name}: not changed. {advice}"), err=True)
            continue
        # The restore has already asked about the keys that the backup's limit evicts.
        consent = (EVICT_NOW, "yes") if name.startswith("maxmemory") else ()
        try:
            link.command("CONFIG", "SET", name, value, *consent, write=True)
        except CallerError as error:
            click.echo(printable(f"{name}={value} was not set: {error}"), err=True)
    if delay_s := metadata.auto_replace.delay_s:
        click.echo(f"auto-replace: not changed. To take the backup's value: quorate auto-replace {delay_s}s", err=True)
