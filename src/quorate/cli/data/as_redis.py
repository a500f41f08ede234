"""`as-redis`: converts a running cluster for software that was made for one Redis server.

It only changes defaults and settings, one after the other, so running it again finishes an interrupted conversion. The
step that can fail for the data's sake, the change of `conflicts`, comes before those that Redis clients notice.
"""

from collections.abc import Mapping, Sequence
from typing import Final

import click
from msgspec import Struct

from quorate.base.errors import CallerError, Unavailable
from quorate.cli.common.options import bucket_bytes, check_can_confirm, confirm, yes_option
from quorate.cli.connections.bucket_sizes import fetch_sizes
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.data.bucket import send_bucket_change, show_call, wait_for_every_member
from quorate.cli.membership.transfers import watch_plan
from quorate.cli.output.tables import names_text, show_document, show_message, size_text
from quorate.dynamo.ring.buckets import DEFAULTS, DROP_SIBLINGS, USE_DEFAULT, BucketProperties, majority
from quorate.interface.calls.buckets import ListBuckets, ShowDefaults
from quorate.interface.calls.members import ShowTransfers
from quorate.interface.previews.stored_keys import BucketSize

_WITH_CONSENSUS: Final = {"conflicts": "none"} | dict.fromkeys(("r", "w", "strict", "when_alone"), USE_DEFAULT)
"""The change of the defaults. It resets the properties that `conflicts=none` rules out."""


class Conversion(Struct, frozen=True):
    """What the command has to change."""

    changes: list[str]
    """Those of "conflicts", "placement" and "as_redis" that differ."""
    converted: list[str]
    """The buckets that get `conflicts=none`, unless they set `conflicts` themselves."""
    kept: list[str]
    """The buckets that stay always writable."""
    bytes: int
    """The size of one copy of the converted buckets."""


def plan_conversion(
    defaults: BucketProperties,
    configured: Mapping[str, BucketProperties],
    sizes: Mapping[str, BucketSize],
    is_as_redis: bool,
    keep: Sequence[str],
) -> Conversion:
    is_done = {"conflicts": defaults.uses_consensus, "placement": bool(defaults.placement), "as_redis": is_as_redis}
    buckets = dict.fromkeys([*sizes, *keep], defaults) | dict(configured)
    writable = {name: one for name, one in sorted(buckets.items()) if not one.uses_consensus}
    kept = [name for name, one in writable.items() if name in keep or _has_own_choice(one, defaults)]
    converted = [name for name in writable if name not in kept]
    size_bytes = sum(sizes[name].size_bytes for name in converted if name in sizes)
    return Conversion([name for name in is_done if not is_done[name]], converted, kept, size_bytes)


def _has_own_choice(bucket: BucketProperties, defaults: BucketProperties) -> bool:
    """True if the bucket has its own `conflicts`, or its own settings that `conflicts=none` would refuse."""
    return (
        bucket.conflicts != defaults.conflicts
        or bucket.r not in (majority(bucket.n), defaults.r)
        or bucket.w not in (majority(bucket.n), defaults.w)
        or (bool(bucket.every_region) and not defaults.every_region)
        or (bucket.accepts_alone and not defaults.accepts_alone)
    )


def _print_preview(plan: Conversion) -> None:
    effects = {
        "conflicts": "Buckets get conflicts=none by default. Lists, streams, locks and scripts then work, and every "
        "request needs a majority of its replicas.",
        "placement": "Buckets get placement=together by default. Each Redis database must then fit on one node.",
        "as_redis": "Redis clients see one standalone server. Clients in Redis Cluster mode can no longer connect.",
    }
    lines = [f"- {effects[name]}" for name in plan.changes] or ["The cluster already runs as one Redis server."]
    if plan.converted:
        lines.append(
            f"Converted, unless they set conflicts themselves: {names_text(plan.converted)} ({size_text(plan.bytes)}). "
            "To keep one always writable, add --keep BUCKET."
        )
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
    conflicts, r, w or when_alone stays always writable. The conversion needs every member, and fails if a converted
    key has siblings. Run it again to finish an interrupted one.
    """
    for name in keep:
        bucket_bytes(name)
    with ClusterLink(*cluster) as link:
        is_as_redis = link.command("CONFIG", "GET", "as_redis")[1] == b"yes"
        defaults, configured = link.call(ShowDefaults()), link.call(ListBuckets())
        plan = plan_conversion(defaults, configured, fetch_sizes(link)[0], is_as_redis, keep)
        show_document(plan, as_json, _print_preview)
        if plan_only or not plan.changes:
            return
        check_can_confirm(yes, as_json)
        if not yes:
            confirm("Convert the cluster?")
        if "conflicts" in plan.changes:
            for name in plan.kept:
                _change(link, bucket_bytes(name), {"conflicts": configured.get(name, defaults).conflicts})
            _change(link, DEFAULTS, _WITH_CONSENSUS | ({DROP_SIBLINGS: "true"} if drop_siblings else {}))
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


def _change(link: ClusterLink, bucket: bytes, changes: dict[str, str]) -> None:
    """Change a bucket or the defaults, and wait until that applies."""
    if not send_bucket_change(link, bucket, changes, patient=True).becomes:
        return
    ended = watch_plan(link, link.ask_any_member(ShowTransfers()))
    if ended.abort_reason:
        advice = "Here, that is --drop-siblings. To leave a bucket as it is, add --keep BUCKET"
        raise CallerError(f"{ended.abort_reason}. {advice}")
    now = link.ask_any_member(show_call(bucket))
    if any((getattr(now, name) or "spread") != changes[name] for name in changes.keys() & {"conflicts", "placement"}):
        raise Unavailable(
            "the conversion was aborted by an operator, or because a member did not answer. Check `quorate status`, "
            "and run it again"
        )
