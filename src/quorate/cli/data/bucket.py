"""`bucket list`, `show` and `set`: the properties of buckets.

A new n, r or w takes effect after the nodes have moved the data. The command only waits for that, like the commands in
`cli.membership`.
"""

import re
import textwrap
import time
from collections.abc import Container, Mapping

import click
from msgspec import UNSET, Struct
from msgspec.structs import asdict, replace

from quorate.base.byte_sizes import format_size
from quorate.base.errors import CallerError, OutcomeUnknown, Unavailable
from quorate.base.plain_text import printable
from quorate.base.reply_codes import ReplyCode, code_of
from quorate.cli.common.data_loss import warn_and_confirm
from quorate.cli.common.options import bucket_bytes, duration_in_seconds, yes_option
from quorate.cli.connections.cluster_clock import ClusterClock
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Cluster, Link, node_options
from quorate.cli.connections.previews import read_over
from quorate.cli.connections.size_limits import check_max_size
from quorate.cli.connections.undos import print_undos
from quorate.cli.data.bucket_epochs import delete_command, prune_command, rollback_command
from quorate.cli.data.bucket_load import load_command
from quorate.cli.exit_codes import ERROR, OK
from quorate.cli.membership.transfers import plan_text, quorum_text, watch_plan
from quorate.cli.output.tables import names_text, show_document, show_line, show_message, size_text
from quorate.dynamo.ring.buckets import (
    ALL_REGIONS,
    DEFAULTS,
    DROP_SIBLINGS,
    PROPERTIES,
    W_EACH_REGION,
    BucketProperties,
    BucketSettings,
)
from quorate.interface.calls.buckets import (
    ListBuckets,
    ListSizes,
    ListUndos,
    SetBucket,
    SetDefaults,
    ShowBucket,
    ShowDefaults,
)
from quorate.interface.calls.members import ShowTransfers
from quorate.interface.calls.reports import ShowStatus
from quorate.interface.previews.property_changes import property_stakes
from quorate.interface.reports.buckets import ShownProperties
from quorate.interface.reports.documents import ClusterDocument
from quorate.interface.reports.reply import document_of

PLANS_MAX = 20
"""A command gives up after waiting for this many changes that other operators have started."""
CONFIRMATION_S = 10.0
"""How long the command waits for all members to adopt `conflicts=none` after the change has ended."""
_OMITTED_PROPERTY_DEFAULTS = {"regions": ALL_REGIONS, "placement": "spread"}
"""Default values of properties. A node omits a property from its reply if it has this value."""
NOTES_BY_CONFLICTS = {
    "siblings": "Concurrent values are kept from now on. Values that were overwritten earlier are not restored.",
    "none": "Lists, streams and transactions work now.",
}

defaults_option = click.option("--defaults", is_flag=True, help="Use the cluster's defaults instead of BUCKET.")


class _BucketGroup(click.Group):
    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name in ("create", "add", "new"):
            ctx.fail(
                "A bucket is created automatically: write to it with `quorate put BUCKET KEY VALUE`. To choose its "
                "properties first, use `quorate bucket set BUCKET NAME=VALUE`."
            )
        return super().get_command(ctx, cmd_name)


@click.group(
    "bucket", cls=_BucketGroup, epilog="\b\nExample:\n  quorate bucket set carts n=3 r=2 w=2 conflicts=siblings"
)
def bucket_command() -> None:
    """List, configure, load and delete buckets.

    You do not have to create a bucket. Properties that you have not set follow the cluster's defaults: n=1 r=1 w=1 on
    one host, n=2 r=2 w=2 on two, and n=3 r=2 w=2 on three or more. Under `quorate up`, each node counts as a host.
    """


for _command in (delete_command, load_command, rollback_command, prune_command):
    bucket_command.add_command(_command)


@bucket_command.command("list", epilog="\b\nExample:\n  quorate bucket list --json")
@click.option("--undo", "only_undos", is_flag=True, help="List only the flushes and deletions to undo.")
@node_options
def list_command(only_undos: bool, cluster: Cluster, as_json: bool) -> None:
    """List the buckets that hold keys or have properties.

    Sizes are for one copy, before compression. `size` is that of the live keys, and `dead` that of the deleted and
    expired keys that are still stored. `used` is the share of `max_size`. `quorate top` shows who uses a bucket.

    The flushes and deletions that can be undone follow. For JSON, use --undo.
    """
    with cluster.link() as link:
        kept = link.call(ListUndos())
        undos = kept.undo
        if only_undos:
            if not undos and not as_json:
                click.echo("no flush or deletion can be undone")
            show_document(undos, as_json, lambda shown: print_undos(shown, len(shown)))
            return
        configured, defaults = link.call(ListBuckets()), replace(link.call(ShowDefaults()), becomes=UNSET)
        sizes = dict.fromkeys(configured, _Size()) | _fetch_bucket_sizes(link)
    listed = sorted(sizes.items())
    document = {name: configured.get(name, defaults).document | asdict(size) for name, size in listed}
    show_document(document, as_json, lambda _: _print_buckets(listed, configured))
    if not as_json:
        print_undos(undos)
        if kept.loads:
            names = "all buckets" if "*" in kept.loads else names_text(kept.loads)
            show_line(f"can be undone until `quorate bucket prune`: the last load or restore of {names}")


class _Size(Struct, frozen=True):
    keys: int = 0
    bytes: int = 0
    dead_bytes: int = 0


def _fetch_bucket_sizes(link: Link) -> dict[str, _Size]:
    sizes: dict[str, _Size] = {}
    call = ListSizes()
    while True:
        try:
            page = link.call(call)
        except (CallerError, Unavailable) as error:
            show_message(f"buckets and sizes may be missing: {error}", err=True)
            return sizes
        sizes |= {one.bucket: _Size(one.keys, one.bytes) for one in page.buckets}
        sizes |= {name: replace(sizes.get(name, _Size()), dead_bytes=dead) for name, dead in page.dead_bytes.items()}
        if page.cursor is None:
            if not page.complete:
                click.echo("some partitions were not counted, so buckets and keys may be missing", err=True)
            return sizes
        call = ListSizes(cursor=page.cursor.encode())


@bucket_command.command("show", epilog="\b\nExamples:\n  quorate bucket show carts\n  quorate bucket show --defaults")
@click.argument("bucket", required=False)
@defaults_option
@node_options
def show_command(bucket: str | None, defaults: bool, cluster: Cluster, as_json: bool) -> None:
    """Show the properties of BUCKET."""
    name = _chosen_bucket(bucket, defaults)
    with cluster.link() as link:
        show_document(link.call(show_call(name)), as_json, lambda shown: _print_properties(_with_grace(link, shown)))


def _with_grace(link: Link, document: ShownProperties) -> ShownProperties:
    """Add the cluster's `grace` if the bucket sets none."""
    found = None if document.grace else re.search(rb"quorate_default_grace:(\d+)", link.command("INFO", "server"))
    return replace(document, grace=int(found[1])) if found else document


def _describe_properties() -> str:
    lines = ["\b", "Properties:"]
    for name, declared in PROPERTIES.items():
        text = re.sub(r"\[|\]\(.*?\)", "", f"{declared.help} Default: {declared.default}.")  # Drop the links.
        lines += textwrap.wrap(f"  {name:<11} {text}", 78, subsequent_indent=" " * 14, break_on_hyphens=False)
    return "\n".join(lines)


@bucket_command.command(
    "set",
    short_help="Change properties of BUCKET.",
    epilog=f"{_describe_properties()}\n\n\b\nExamples:\n  quorate bucket set sessions conflicts=lww ttl=3600\n"
    "  quorate bucket set jobs conflicts=none\n"
    "  quorate bucket set --defaults n=3 r=2 w=2",
)
@click.argument("arguments", nargs=-1, required=True, metavar="[BUCKET] NAME=VALUE...")
@defaults_option
@click.option("--no-wait", is_flag=True, help="Do not wait until data has moved.")
@click.option("--drop-siblings", is_flag=True, help="Let a change of conflicts keep only each key's latest sibling.")
@yes_option
@node_options
def set_command(
    arguments: tuple[str, ...],
    defaults: bool,
    no_wait: bool,
    drop_siblings: bool,
    yes: bool,
    cluster: Cluster,
    as_json: bool,
) -> int:
    """Change properties of BUCKET, or with --defaults of all buckets that do not set them.

    NAME=default follows the defaults again. Seconds can have a unit, as in ttl=1h. With conflicts=none, r, w and strict
    cannot be set.

    A new n, r, w, placement or conflicts takes effect once the replicas have the data, so no read misses a write.
    The command waits until then. Ctrl-C stops the wait, not the change; `quorate transfers` shows its progress.
    Changing conflicts needs every member, and fails if a key has siblings.

    The command first warns if the change would evict keys, make them expire sooner, or prune the keys
    that are kept for a rollback. It then asks, or needs --yes.
    """
    bucket, properties = _parse_arguments(arguments, defaults)
    changes = dict(text.split("=", 1) for text in properties)
    if bucket is not None and "max_size" in changes:
        check_max_size(bucket_bytes(bucket), changes["max_size"])
    with ClusterLink(*cluster) as link:
        name = _chosen_bucket(bucket, defaults)
        stakes = read_over(link, property_stakes, name, changes, ClusterClock(cluster).now_s)
        warn_and_confirm([one.text for one in stakes], yes, as_json)
        options = {DROP_SIBLINGS: "true"} if drop_siblings else {}
        document = send_bucket_change(link, name, changes | options, patient=not no_wait)
        wanted = document.becomes
        if wanted and not no_wait:
            ended = watch_plan(link, link.ask_any_member(ShowTransfers()))
            if ended.abort_reason:
                raise CallerError(ended.abort_reason)
            before, document = document, link.ask_any_member(show_call(name))
            if before.conflicts != "none" and document.conflicts == "none":
                wait_for_every_member(link, ended.ring_version)
    omitted = {
        name: value
        for name, value in _OMITTED_PROPERTY_DEFAULTS.items()
        if name in changes and not getattr(document, name)
    }
    show_document(document, as_json, lambda shown: _print_properties(replace(shown, **omitted)))
    if (
        wanted
        and not no_wait
        and not document_of(wanted).items() <= (_OMITTED_PROPERTY_DEFAULTS | document.document).items()
    ):
        click.echo(
            "the change was aborted by an operator, or because a member did not answer. Check `quorate status`, and "
            "try again",
            err=True,
        )
        return ERROR
    if not document.becomes and (note := NOTES_BY_CONFLICTS.get(changes.get("conflicts", ""))):
        show_message(note, err=True)
    if changes.get("when_full") == "evict" and not document.max_size:
        show_message("This bucket evicts once it has a limit, such as max_size=1GB.", err=True)
    return OK


def _parse_arguments(arguments: tuple[str, ...], defaults: bool) -> tuple[str | None, tuple[str, ...]]:
    bucket, properties = (None, arguments) if defaults else (arguments[0], arguments[1:])
    for text in properties:
        if "=" not in text:
            raise click.UsageError(f"expected NAME=VALUE, such as r=2; got '{text}'")
    if not properties or (bucket and "=" in bucket and bucket.partition("=")[0] in PROPERTIES):
        raise click.UsageError("name a bucket and what to change, such as: carts r=2")
    properties = tuple(map(_with_duration_in_seconds, properties))
    latest = {text.partition("=")[0]: text for text in properties}
    for text in properties:
        if text != (used := latest[text.partition("=")[0]]):
            raise click.UsageError(printable(f"{text} and {used} contradict each other. Give one of them"))
    return bucket, tuple(latest.values())


def _with_duration_in_seconds(text: str) -> str:
    name, _, value = text.partition("=")
    return f"{name}={duration_in_seconds(value)}" if name in PROPERTIES and PROPERTIES[name].kind == "seconds" else text


def wait_for_every_member(link: ClusterLink, version: int) -> None:
    """Wait until every member uses ring `version`. A member with an older ring would run MULTI without isolation."""
    ends_at = time.monotonic() + CONFIRMATION_S
    confirmed: set[str] = set()  # In a large, busy cluster, no single poll may have every member's answer.

    def lagging(status: ClusterDocument) -> list[str]:
        confirmed.update(one.name for one in status.members if one.report.ring_version >= version)
        return [member.name for member in status.members if member.name not in confirmed]

    names = lagging(link.until(lambda status: not lagging(status) or time.monotonic() > ends_at, ShowStatus(), version))
    if names:
        text = f"the change is decided, but {', '.join(names)} has not confirmed it"
        raise OutcomeUnknown(f"{text}. Do not use MULTI in this bucket until `quorate status` shows no problem")


def _chosen_bucket(bucket: str | None, defaults: bool) -> bytes:
    if defaults == (bucket is not None):
        raise click.UsageError("name a bucket, or give --defaults")
    return DEFAULTS if bucket is None else bucket_bytes(bucket)


def show_call(bucket: bytes) -> ShowBucket | ShowDefaults:
    return ShowDefaults() if bucket == DEFAULTS else ShowBucket(bucket)


def send_bucket_change(link: ClusterLink, bucket: bytes, changes: dict[str, str], patient: bool) -> ShownProperties:
    """Change a bucket, or the `DEFAULTS`. If `patient`, first wait for any other change that is in progress."""
    for _ in range(PLANS_MAX):
        try:
            return link.call(SetDefaults(changes) if bucket == DEFAULTS else SetBucket(bucket, changes))
        except CallerError as error:
            if code_of(error) is not ReplyCode.PLAN_IN_PROGRESS or not patient:
                raise
            others = link.ask_any_member(ShowTransfers())
            if others.plan is None:
                raise
            show_message(f"{plan_text(others)}; waiting for it to finish", err=True)
            watch_plan(link, others)
    raise CallerError(
        f"the change could not start, because {PLANS_MAX} other changes kept running before it; try again"
    )


def _print_buckets(listed: list[tuple[str, _Size]], configured: Mapping[str, BucketProperties]) -> None:
    lines = []
    for name, found in listed:
        properties = " ".join(property_texts(configured[name])) if name in configured else "defaults"
        sizes = f"size: {size_text(found.bytes)}  dead: {size_text(found.dead_bytes)}"
        if name in configured and (max_size := configured[name].max_size):
            sizes += f"  used: {found.bytes / max_size:.0%}"
        lines.append(f"{name}  {properties}  keys: {found.keys}  {sizes}")
    show_message("\n".join(lines) or "no bucket holds keys or has properties; all have the cluster's defaults")


def _print_properties(document: ShownProperties) -> None:
    click.echo("\n".join(property_texts(document)))
    if document.becomes:
        becomes = quorum_text(document.becomes)
        click.echo(f"becomes {becomes} once the data has moved; `quorate transfers` shows the progress", err=True)


def property_texts(properties: BucketProperties | BucketSettings, names: Container[str] = PROPERTIES) -> list[str]:
    """Format the properties that are set, among `names`, as `bucket set` takes them: ["n=3", "w=each"]."""
    found = {
        name: str(value).lower() if isinstance(value, bool) else value for name, value in asdict(properties).items()
    }
    if properties.max_size:
        found.update(max_size=format_size(properties.max_size))
    if isinstance(properties, BucketProperties) and properties.every_region:
        found.update(w=W_EACH_REGION)
    return [f"{name}={text}" for name, text in found.items() if name in names and text not in (None, UNSET)]
