"""`bucket list`, `show` and `set`: the properties of buckets.

A new n, r or w takes effect after the nodes have moved the data. The command only waits for that, like the commands in
`cli.membership`.
"""

from __future__ import annotations

import re
import textwrap
import time
from collections.abc import Mapping
from typing import Any

import click

from quorate.base.byte_sizes import format_size
from quorate.base.errors import CallerError, OutcomeUnknown, Unavailable
from quorate.base.plain_text import printable
from quorate.base.reply_codes import ReplyCode, code_of
from quorate.cli.common.data_loss import warn_and_confirm
from quorate.cli.common.options import bucket_bytes, duration_in_seconds, yes_option
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Cluster, Link, node_options
from quorate.cli.connections.size_limits import check_max_size
from quorate.cli.connections.undos import ask_about_undo, print_undos
from quorate.cli.data.bucket_epochs import delete_command, prune_command, rollback_command
from quorate.cli.data.bucket_load import load_command
from quorate.cli.data.bucket_losses import losses_of
from quorate.cli.exit_codes import ERROR, OK
from quorate.cli.membership.transfers import plan_text, quorum_text, watch_plan
from quorate.cli.output.tables import names_text, printable_document, show_document, show_line, show_message, size_text
from quorate.dynamo.ring.buckets import ALL_REGIONS, DEFAULTS, DROP_SIBLINGS, PROPERTIES, W_EACH_REGION

PLANS_MAX = 20
"""A command gives up after waiting for this many changes that other operators have started."""
CONFIRMATION_S = 10.0
"""How long the command waits for all members to adopt `conflicts=none` after the change has ended."""
_OMITTED_PROPERTY_DEFAULTS = {"regions": ALL_REGIONS, "placement": "spread"}
"""Default values of properties. A node omits a property from its reply if it has this value."""
NOTES_BY_CONFLICTS = {
    "siblings": "Concurrent values are kept from now on. Values that were overwritten earlier are not restored.",
    "none": "Conditions, locks and scripts work now.",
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
        kept = ask_about_undo(link) or {"undo": [], "loads": []}
        undos = kept["undo"]
        if only_undos:
            if not undos and not as_json:
                click.echo("no flush or deletion can be undone")
            show_document(undos, as_json, lambda shown: print_undos(shown, len(shown)))
            return
        configured, defaults = link.document("KV.BUCKETS"), link.document("KV.DEFAULTS")
        sizes = _fetch_bucket_sizes(link)
    defaults.pop("becomes", None)
    document = {
        name: {**configured.get(name, defaults), "keys": 0, "bytes": 0, "dead_bytes": 0, **sizes.get(name, {})}
        for name in sorted({*configured, *sizes})
    }
    show_document(document, as_json, lambda shown: _print_buckets(shown, printable_document(configured)))
    if not as_json:
        print_undos(undos)
        if kept["loads"]:
            names = "all buckets" if "*" in kept["loads"] else names_text(kept["loads"])
            show_line(f"can be undone until `quorate bucket prune`: the last load or restore of {names}")


def _fetch_bucket_sizes(link: Link) -> dict[str, dict[str, int]]:
    sizes: dict[str, dict[str, int]] = {}
    more: list[str] = []
    while True:
        try:
            page = link.document("KV.SIZES", *more)
        except (CallerError, Unavailable) as error:
            show_message(f"buckets and sizes may be missing: {error}", err=True)
            return sizes
        sizes.update({one.pop("bucket"): one for one in page["buckets"]})
        for name, dead_bytes in page.get("dead_bytes", {}).items():
            sizes.setdefault(name, {})["dead_bytes"] = dead_bytes
        if page["cursor"] is None:
            if not page["complete"]:
                click.echo("some partitions were not counted, so buckets and keys may be missing", err=True)
            return sizes
        more = ["CURSOR", page["cursor"]]


@bucket_command.command("show", epilog="\b\nExamples:\n  quorate bucket show carts\n  quorate bucket show --defaults")
@click.argument("bucket", required=False)
@defaults_option
@node_options
def show_command(bucket: str | None, defaults: bool, cluster: Cluster, as_json: bool) -> None:
    """Show the properties of BUCKET."""
    request = _properties_request(bucket, defaults)
    with cluster.link() as link:
        show_document(link.document(*request), as_json, lambda shown: _print_properties(_with_grace(link, shown)))


def _with_grace(link: Link, document: dict[str, Any]) -> dict[str, Any]:
    """Add the cluster's `grace` if the bucket sets none. Nodes before 0.13.0 do not report it."""
    found = None if "grace" in document else re.search(rb"quorate_default_grace:(\d+)", link.command("INFO", "server"))
    return document | {"grace": int(found[1])} if found else document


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
    "  quorate bucket set locks conflicts=none\n"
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
        asked = _properties_request(bucket, defaults)
        losses = losses_of(link, DEFAULTS if bucket is None else bucket_bytes(bucket), changes)
        warn_and_confirm(losses, yes, as_json)
        options = [f"{DROP_SIBLINGS}=true"] if drop_siblings else []
        document = send_bucket_change(link, [*asked, *properties, *options], patient=not no_wait)
        wanted = document.get("becomes")
        if wanted is not None and not no_wait:
            ended = watch_plan(link, link.ask_any_member("KV.TRANSFERS"))
            if ended.get("abort_reason"):
                raise CallerError(ended["abort_reason"])
            before, document = document, link.ask_any_member(*asked)
            if before["conflicts"] != "none" and document["conflicts"] == "none":
                _wait_for_every_member(link, ended["ring_version"])
    omitted = {
        name: value for name, value in _OMITTED_PROPERTY_DEFAULTS.items() if name in changes and name not in document
    }
    show_document(document, as_json, lambda shown: _print_properties(shown | omitted))
    if wanted is not None and not no_wait and not wanted.items() <= (_OMITTED_PROPERTY_DEFAULTS | document).items():
        click.echo(
            "the change was aborted by an operator, or because a member did not answer. Check `quorate status`, and "
            "try again",
            err=True,
        )
        return ERROR
    if "becomes" not in document and (note := NOTES_BY_CONFLICTS.get(changes.get("conflicts", ""))):
        show_message(note, err=True)
    if changes.get("when_full") == "evict" and not document.get("max_size"):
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
            click.echo(printable(f"warning: {text} is ignored, because {used} follows it"), err=True)
    return bucket, tuple(latest.values())


def _with_duration_in_seconds(text: str) -> str:
    name, _, value = text.partition("=")
    return f"{name}={duration_in_seconds(value)}" if name in PROPERTIES and PROPERTIES[name].kind == "seconds" else text


def _wait_for_every_member(link: ClusterLink, version: int) -> None:
    """Wait until every member uses ring `version`. A member with an older ring would run MULTI without isolation."""
    ends_at = time.monotonic() + CONFIRMATION_S
    confirmed: set[str] = set()  # In a large, busy cluster, no single poll may have every member's answer.

    def lagging(status: dict[str, Any]) -> list[str]:
        confirmed.update(one["name"] for one in status["members"] if one["report"].get("ring_version", 0) >= version)
        return [member["name"] for member in status["members"] if member["name"] not in confirmed]

    names = lagging(link.until(lambda status: not lagging(status) or time.monotonic() > ends_at, "KV.STATUS", version))
    if names:
        text = f"the change is decided, but {', '.join(names)} has not confirmed it"
        raise OutcomeUnknown(f"{text}. Do not use MULTI in this bucket until `quorate status` shows no problem")


def _properties_request(bucket: str | None, defaults: bool) -> list[bytes | str]:
    """Return the request that reads the properties of `bucket`, or the defaults."""
    if defaults == (bucket is not None):
        raise click.UsageError("name a bucket, or give --defaults")
    return ["KV.DEFAULTS"] if bucket is None else ["KV.BUCKET", bucket_bytes(bucket)]


def send_bucket_change(link: ClusterLink, command: list[bytes | str], patient: bool) -> dict[str, Any]:
    """Send `command` and return its reply. If `patient`, first wait for any other change that is in progress."""
    for _ in range(PLANS_MAX):
        try:
            document: dict[str, Any] = link.document(*command, write=True)
            return document
        except CallerError as error:
            if code_of(error) is not ReplyCode.PLAN_IN_PROGRESS or not patient:
                raise
            others = link.ask_any_member("KV.TRANSFERS")
            if others["plan"] is None:
                raise
            show_message(f"{plan_text(others)}; waiting for it to finish", err=True)
            watch_plan(link, others)
    raise CallerError(
        f"the change could not start, because {PLANS_MAX} other changes kept running before it; try again"
    )


def _print_buckets(document: dict[str, Any], configured: Mapping[str, Any]) -> None:
    lines = []
    for name, found in document.items():
        properties = " ".join(property_texts(configured[name])) if name in configured else "defaults"
        sizes = f"size: {size_text(found['bytes'])}  dead: {size_text(found['dead_bytes'])}"
        if found.get("max_size"):
            sizes += f"  used: {found['bytes'] / found['max_size']:.0%}"
        lines.append(f"{name}  {properties}  keys: {found['keys']}  {sizes}")
    click.echo("\n".join(lines) or "no bucket holds keys or has properties; all have the cluster's defaults")


def _print_properties(document: dict[str, Any]) -> None:
    click.echo("\n".join(property_texts(document)))
    if "becomes" in document:
        becomes = quorum_text(document["becomes"])
        click.echo(f"becomes {becomes} once the data has moved; `quorate transfers` shows the progress", err=True)


def property_texts(document: Mapping[str, Any]) -> list[str]:
    """Format the properties in `document` as `bucket set` takes them: ["n=3", "w=each"]."""
    found = {name: value for name, value in document.items() if name in PROPERTIES}
    found |= {name: str(value).lower() for name, value in found.items() if isinstance(value, bool)}
    if found.get("max_size"):
        found["max_size"] = format_size(found["max_size"])
    if document.get("every_region"):
        found["w"] = W_EACH_REGION
    return [f"{name}={text}" for name, text in found.items() if text is not None]
