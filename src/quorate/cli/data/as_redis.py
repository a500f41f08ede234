"""`as-redis`: converts a running cluster for software that was made for one Redis server.

It only changes defaults and settings, one after the other, so running it again finishes an interrupted conversion. The
step that can fail for the data's sake, the change of `conflicts`, comes before those that Redis clients notice.
"""

from collections.abc import Mapping, Sequence
from typing import Final

import click
from msgspec import Struct
from msgspec.structs import replace

from quorate.base.errors import CallerError, Unavailable
from quorate.cli.common.options import bucket_bytes, check_can_confirm, confirm, yes_option
from quorate.cli.connections.bucket_sizes import fetch_sizes
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.data.bucket import property_texts, send_bucket_change, show_call, wait_for_every_member
from quorate.cli.membership.transfers import watch_plan
from quorate.cli.output.tables import names_text, show_document, show_message, size_text
from quorate.dynamo.ring.buckets import (
    DEFAULTS,
    DROP_SIBLINGS,
    EMPTY_SETTINGS,
    USE_DEFAULT,
    BucketProperties,
    BucketSettings,
)
from quorate.interface.calls.buckets import ListBuckets, ListBucketSettings, ShowDefaults
from quorate.interface.calls.members import ShowTransfers
from quorate.interface.previews.stored_keys import BucketSize

_WITH_CONSENSUS: Final = {"conflicts": "none"} | dict.fromkeys(("r", "w", "strict", "when_alone"), USE_DEFAULT)
"""The change of the defaults. It resets the properties that `conflicts=none` rules out."""


class Conversion(Struct, frozen=True):
    """What the command has to change."""

    changes: list[str]
    """Those of "conflicts", "placement" and "as_redis" that differ."""
    converted: list[str]
    """The buckets that get `conflicts=none`."""
    kept: list[str]
    """The buckets that stay always writable."""
    moved: list[str]
    """The buckets that get `placement=together`."""
    moved_bytes: int
    """The size of one copy of those."""


def plan_conversion(
    defaults: BucketProperties,
    settings: Mapping[str, BucketSettings],
    sizes: Mapping[str, BucketSize],
    is_as_redis: bool,
    keep: Sequence[str],
) -> Conversion:
    """Raises `CallerError` if a bucket in `keep` is not always writable."""
    is_done = {"conflicts": defaults.uses_consensus, "placement": bool(defaults.placement), "as_redis": is_as_redis}
    buckets = {name: settings.get(name, EMPTY_SETTINGS) for name in sorted({*sizes, *keep, *settings})}
    writable = {name: own for name, own in buckets.items() if not own.over(defaults).uses_consensus}
    if refused := [name for name in keep if name not in writable]:
        raise CallerError(f"{names_text(refused)} cannot be kept always writable: conflicts=none already applies")
    kept = {name for name, own in writable.items() if name in keep or property_texts(own, _WITH_CONSENSUS)}
    moved = [name for name, own in buckets.items() if not (name in kept or own.placement or defaults.placement)]
    return Conversion(
        changes=[name for name in is_done if not is_done[name]],
        converted=[name for name in writable if name not in kept],
        kept=sorted(kept),
        moved=moved,
        moved_bytes=sum(sizes[name].size_bytes for name in moved if name in sizes),
    )


def inherited_settings(own: BucketSettings, defaults: BucketProperties) -> dict[str, str]:
    """Return the settings that a kept bucket needs, because it will no longer inherit them."""
    now = own.over(defaults)
    later = replace(own, conflicts=now.conflicts).over(BucketSettings(conflicts="none").over(defaults))
    lost = set(property_texts(now, _WITH_CONSENSUS)) - set(property_texts(later, _WITH_CONSENSUS))
    changes = dict(text.split("=") for text in sorted(lost))
    return changes if own.conflicts else changes | {"conflicts": now.conflicts}


def _print_preview(plan: Conversion) -> None:
    effects = {
        "conflicts": "Buckets get conflicts=none by default. Lists, streams, locks and scripts then work, and every "
        "request needs a majority of its replicas.",
        "placement": "Buckets get placement=together by default. All buckets of a Redis database must then fit on "
        "one node.",
        "as_redis": "Redis clients see one standalone server. Clients in Redis Cluster mode can no longer connect.",
    }
    lines = [f"- {effects[name]}" for name in plan.changes] or ["The cluster already runs as one Redis server."]
    if plan.converted:
        lines.append(
            f"Converted: {names_text(plan.converted)}. To keep one always writable, use "
            "`quorate as-redis --keep BUCKET`."
        )
    if plan.moved:
        lines.append(f"Moved together: {names_text(plan.moved)} ({size_text(plan.moved_bytes)})")
    if plan.kept:
        lines.append(f"Still always writable: {names_text(plan.kept)}")
    show_message("\n".join(lines))


@click.command("as-redis", epilog="\b\nExamples:\n  quorate as-redis --plan-only\n  quorate as-redis --keep carts")
@click.option("--keep", multiple=True, metavar="BUCKET", help="Keep this bucket always writable. Repeat it for more.")
@click.option("--drop-siblings", is_flag=True, help="Keep only the latest sibling of each converted key.")
@click.option("--plan-only", is_flag=True, help="Show the changes without making them.")
@yes_option
@node_options
def as_redis_command(
    keep: tuple[str, ...], drop_siblings: bool, plan_only: bool, yes: bool, cluster: Cluster, as_json: bool
) -> None:
    """Convert a running cluster for software that needs one Redis server, such as Celery.

    The command shows the changes, and asks first. The cluster keeps its data, and keeps serving. A bucket with its own
    conflicts, r, w, strict or when_alone stays always writable. The conversion needs every member, and fails if a
    converted key has siblings. Run it again to finish an interrupted one.
    """
    for name in keep:
        bucket_bytes(name)
    with ClusterLink(*cluster) as link:
        is_as_redis = link.command("CONFIG", "GET", "as_redis")[1] == b"yes"
        defaults, settings = link.call(ShowDefaults()), link.call(ListBucketSettings())
        plan = plan_conversion(defaults, settings, fetch_sizes(link)[0], is_as_redis, keep)
        show_document(plan, as_json, _print_preview)
        if plan_only or not plan.changes:
            return
        check_can_confirm(yes, as_json)
        if not yes:
            confirm("Convert the cluster?")
        if "conflicts" in plan.changes:
            for name in plan.kept:
                if inherited := inherited_settings(settings.get(name, EMPTY_SETTINGS), defaults):
                    _change(link, bucket_bytes(name), inherited)
            _convert_defaults(link, drop_siblings)
        writable = {name: one for name, one in link.call(ListBuckets()).items() if not one.uses_consensus}
        if "placement" in plan.changes:
            for name in [name for name, one in writable.items() if not one.placement]:
                _change(link, bucket_bytes(name), {"placement": "spread"})
            _change(link, DEFAULTS, {"placement": "together"})
        link.command("CONFIG", "SET", "as_redis", "yes", write=True)
        wait_for_every_member(link, link.ask_any_member(ShowTransfers()).ring_version)
        has_spare_members = len(link.learn_members().members) > defaults.n
    notes = ["The cluster now runs as one Redis server."]
    notes += [f"Still always writable: {names_text(list(writable))}"] if writable else []
    notes += ["To spread the databases over all nodes, run `quorate align`."] if has_spare_members else []
    show_message("\n".join(notes), err=True)


def _convert_defaults(link: ClusterLink, drop_siblings: bool) -> None:
    try:
        _change(link, DEFAULTS, _WITH_CONSENSUS | ({DROP_SIBLINGS: "true"} if drop_siblings else {}))
    except CallerError as error:
        if DROP_SIBLINGS not in str(error):
            raise
        advice = "For `quorate as-redis`, that is --drop-siblings. To leave a bucket as it is, add --keep BUCKET"
        raise CallerError(f"{error}. {advice}") from None


def _change(link: ClusterLink, bucket: bytes, changes: dict[str, str]) -> None:
    """Change a bucket or the defaults, and wait until that applies."""
    if not send_bucket_change(link, bucket, changes, patient=True).becomes:
        return
    ended = watch_plan(link, link.ask_any_member(ShowTransfers()))
    if ended.abort_reason:
        raise CallerError(ended.abort_reason)
    now = link.ask_any_member(show_call(bucket))
    if any((getattr(now, name) or "spread") != changes[name] for name in changes.keys() & {"conflicts", "placement"}):
        raise Unavailable(
            "the conversion was aborted by an operator, or because a member did not answer. Check `quorate status`, "
            "and run it again"
        )
