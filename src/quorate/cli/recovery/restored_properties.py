"""Applies the bucket properties, indexes and users of a backup to the target cluster.

- A bucket whose properties were set in the target cluster keeps them, and so do the defaults of a cluster with data.
  The command reports the differences.
- A merge changes neither `conflicts` nor `ttl` of a bucket that has keys.
- `--replace` must not harm the current keys, which clients use until the swap, and again after a rollback.
- A property that a bucket inherited is set explicitly if the target cluster has another default. `placement` is
  not: buckets that inherit it share their replicas, and setting it on each would separate them.
- A backup from before feature level 16 may not set `durability` at all. Its buckets then follow the target's default.
"""

import math
import secrets
from collections.abc import Callable, Iterable, Mapping
from typing import Final, get_args

import click
from msgspec import UNSET
from msgspec.structs import asdict, replace

from quorate.base.errors import CallerError
from quorate.base.feature_level import LEVEL_0_18
from quorate.base.plain_text import printable, quote_operands
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Cluster, Link
from quorate.cli.data.bucket import property_texts, send_bucket_change
from quorate.cli.membership.transfers import watch_plan
from quorate.cli.output.tables import show_message
from quorate.client.wire.ring_reply import level_of_reply
from quorate.dynamo.ring.buckets import (
    DEFAULTS,
    EMPTY_SETTINGS,
    PROPERTIES,
    BucketProperties,
    BucketSettings,
    BucketTable,
    RestoreGroup,
)
from quorate.interface.calls.access import ListUsers, SetUser
from quorate.interface.calls.buckets import CreateIndex, EnableFeed, ListBuckets, ShowBucket, ShowDefaults
from quorate.interface.calls.members import ShowTransfers
from quorate.metadata.users import DIGEST_BYTES, SALT_BYTES, PasswordHash, UserChange, Users
from quorate.values.indexes.declarations import IndexTable

_GROUPS: Final = {
    group: [name for name, one in PROPERTIES.items() if one.restore_group == group] for group in get_args(RestoreGroup)
}


def restore_properties(
    table: BucketTable,
    source: bytes,
    target: bytes,
    empty: bool,
    link: ClusterLink,
    new: Iterable[bytes] = (),
    keeps_keys: Callable[[bytes], bool] = lambda bucket: False,
    replaces: bool = False,
    only_checks: bool = False,
) -> dict[bytes, BucketSettings]:
    """Set the properties in `table`. If `source` is not empty, set only those of that bucket, on `target`.

    `empty` is true if the target holds no data. `new` lists the backup's buckets that are empty here, and
    `keeps_keys(bucket)` is true if a bucket has keys that stay. Properties that the cluster is too small for are
    reported and skipped. If the restore `replaces` the keys, it returns the settings for `set_after_swap`, and raises
    `CallerError` before any change if the current keys would be converted.
    """
    defaults = link.ask_any_member(ShowDefaults())
    defaults = replace(defaults, read_lease=bool(defaults.read_lease))
    wanted = {DEFAULTS: table.defaults, **table.buckets}
    if source:
        wanted = {target: _effective_settings(table, source, defaults) if empty else table.settings(source)}
    elif empty:
        wanted[DEFAULTS] = _effective_settings(table, DEFAULTS, defaults)
    elif _effective_settings(replace(table, buckets={}), b"any", defaults) != EMPTY_SETTINGS:
        wanted.update({bucket: _effective_settings(table, bucket, defaults) for bucket in new})
    present = link.ask_any_member(ListBuckets())
    if not empty:
        present[""] = defaults
    unset = {bucket: one for bucket, one in wanted.items() if bucket.decode(errors="replace") not in present}
    in_use = {bucket: one for bucket, one in unset.items() if _affects_keys(one, defaults) and keeps_keys(bucket)}
    later = _defer_properties(in_use, defaults) if replaces else {}
    if only_checks:
        return later
    for bucket, settings in wanted.items():
        name = bucket.decode(errors="replace")
        if name in present:
            _report_kept_properties(name, present[name], settings)
        elif bucket in in_use and not replaces:
            _report_kept_properties(name, defaults, settings)
        else:
            deferred = {field: None for field, value in asdict(later.get(bucket, EMPTY_SETTINGS)).items() if value}
            _set_properties(bucket, replace(settings, **deferred), not empty, link)
    return later


def _defer_properties(in_use: Mapping[bytes, BucketSettings], present: BucketProperties) -> dict[bytes, BucketSettings]:
    """Return the settings to apply only after the swap, because they would expire or evict the current keys.

    Raises `CallerError` for a change of `conflicts` that would drop siblings, or break the isolation of transactions.
    """
    for bucket, settings in in_use.items():
        if present.conflicts != "lww" and settings.conflicts not in (None, present.conflicts):
            name = bucket.decode(errors="replace")
            raise CallerError(
                f"nothing was restored: bucket {printable(name)} has keys with conflicts={present.conflicts}, and a "
                "rollback could not undo their conversion. Convert them first, or set the present value to keep it: "
                + printable(f"quorate bucket set {quote_operands(name)} conflicts={settings.conflicts}")
            )
    ends_s = present.ttl or math.inf
    later = {
        bucket: BucketSettings(ttl=one.ttl if one.ttl and one.ttl < ends_s else None, max_size=one.max_size)
        for bucket, one in in_use.items()
    }
    return {bucket: one for bucket, one in later.items() if one != EMPTY_SETTINGS}


def set_after_swap(later: Mapping[bytes, BucketSettings], cluster: Cluster) -> None:
    """Apply the settings that `restore_properties` has postponed until after the swap."""
    for bucket, settings in later.items():
        with ClusterLink(*cluster) as link:
            _set_properties(bucket, settings, True, link)


def restore_read_only(table: BucketTable, source: bytes, target: bytes, cluster: Cluster, applies: bool) -> None:
    """If `applies`, make the backup's read-only buckets read-only again. Otherwise report them. Call this after the
    load, which `read_only` would block."""
    for bucket, settings in table.buckets.items():
        if settings.read_only and source in (b"", bucket):
            with ClusterLink(*cluster) as link:
                if applies:
                    send_bucket_change(link, target or bucket, {"read_only": "true"}, patient=True)
                elif not link.ask_any_member(ShowBucket(target or bucket)).read_only:
                    show_message(f"bucket {printable(target or bucket)}: read_only=true was not set", err=True)


def _affects_keys(settings: BucketSettings, present: BucketProperties) -> bool:
    names = [name for name, one in PROPERTIES.items() if one.affects_stored_keys]
    return any(getattr(settings, name) not in (None, getattr(present, name)) for name in names)


def _effective_settings(table: BucketTable, bucket: bytes, defaults: BucketProperties) -> BucketSettings:
    """Return the settings that give `bucket` its backed-up properties in a cluster with these `defaults`."""
    settings, had = table.settings(bucket), table.properties(bucket)
    names = [name for name in _GROUPS["behaviour"] if getattr(had, name) not in (UNSET, getattr(defaults, name))]
    if table.defaults.durability is None:
        names = [name for name in names if name != "durability"]
    # With `conflicts=none`, `strict` is implied and cannot be set.
    if had.uses_consensus or defaults.conflicts == "none":
        names = [name for name in names if name != "strict"] + ["strict"] * (had.strict and not had.uses_consensus)
    changes = {name: getattr(had, name) for name in names}
    if had.grace and settings.own_grace is None and had.grace != defaults.grace:
        changes.update(grace=had.grace)
    # A quorum that followed the number of hosts in the old cluster should follow it in the new one too.
    inherited = [] if settings.n is not None else ["n"] if had.uses_consensus else _GROUPS["quorum"]
    chosen = {name: getattr(table.defaults, name) for name in inherited if getattr(settings, name) is None}
    if any(value not in (None, getattr(defaults, name)) for name, value in chosen.items()):
        changes.update(chosen)
    return replace(settings, **changes)


def _report_kept_properties(name: str, present: BucketProperties, settings: BucketSettings) -> None:
    here = [*property_texts(present), *([] if present.placement else ["placement=spread"])]
    names = [name for name, one in PROPERTIES.items() if one.restore_group]
    others = " ".join(text for text in property_texts(settings, names) if text not in here)
    if others:
        command = f"quorate bucket set {quote_operands(name) if name else '--defaults'} {others}"
        show_message(
            f"{printable(_bucket_title(name))}: not changed. The backup has other properties. To set them: {command}",
            err=True,
        )


def _set_properties(bucket: bytes, settings: BucketSettings, report: bool, link: ClusterLink) -> None:
    title = _bucket_title(bucket.decode(errors="replace"))
    for names in _GROUPS.values():
        texts = property_texts(settings, names)
        if not texts:
            continue
        try:
            document = send_bucket_change(link, bucket, dict(text.split("=", 1) for text in texts), patient=True)
            if document.becomes:
                watch_plan(link, link.ask_any_member(ShowTransfers()))
            if report:
                show_message(f"{printable(title)}: {' '.join(texts)} was set, as in the backup", err=True)
        except CallerError as error:
            show_message(f"{printable(title)}: {' '.join(texts)} was not set: {error}", err=True)


def _bucket_title(name: str) -> str:
    return f"bucket {name}" if name else "the defaults"


def restore_users(users: Users, link: Link) -> list[str]:
    """Add those of `users` that the cluster lacks, and return their names."""
    present = link.call(ListUsers())
    added = sorted(name for name in users if name not in present)
    for name in added:
        user = users[name]
        flush, monitor = (None if right is UNSET or user.admin else right for right in (user.flush, user.monitor))
        change = UserChange(user.read, user.write, user.admin, flush=flush, monitor=monitor)
        for password in user.passwords:
            link.call(SetUser(name, change, password))
        if not user.passwords:
            _add_without_password(link, name, change)
    return added


def _add_without_password(link: Link, name: str, change: UserChange) -> None:
    if level_of_reply(link.command("KV.RING")) >= LEVEL_0_18:
        link.call(SetUser(name, replace(change, no_password=True)))
    else:
        unusable = PasswordHash("sha256", secrets.token_bytes(SALT_BYTES), secrets.token_bytes(DIGEST_BYTES))
        link.call(SetUser(name, change, unusable))
    advice = f"Unless it logs in with a certificate, run `quorate user password {name}`"
    show_message(f"user {name} has no password in this backup. {advice}", err=True)


def restore_indexes(table: IndexTable, source: bytes, target: bytes, cluster: Cluster) -> None:
    """Create the indexes in `table`. If `source` is not empty, create only that bucket's indexes, on `target`.

    The indexes of DynamoDB tables are skipped, because tables declare them from their own descriptions.
    """
    for bucket, indexes in table.items():
        for index in indexes if source in (b"", bucket) else ():
            if index.attributes:
                continue
            try:
                with cluster.link() as link:
                    if index.is_feed:
                        link.call(EnableFeed(target or bucket))
                    else:
                        link.call(CreateIndex(target or bucket, index.name, index.field, index.type))
            except CallerError as error:
                name = printable(target or bucket)
                click.echo(printable(f"bucket {name}: '{index.name}' was not created: {error}"), err=True)
