"""`bucket delete`, `rollback` and `prune`: switch or drop the epochs of a bucket, which are generations of its keys.

Each takes one change of the ring, whatever the bucket's size. `staged_replacement` swaps all keys of a bucket in the
same way, for `bucket load` and `restore --replace`.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import click

from quorate.base.errors import QuorateError
from quorate.base.keyspace import ALL_BUCKETS
from quorate.cli.common.options import bucket_bytes, check_can_confirm, confirm, yes_option
from quorate.cli.connections.bucket_names import warn_if_unknown
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.connections.running_jobs import watch_jobs
from quorate.cli.output.tables import show_document

_COMMIT_TIMEOUT_MS: Final = 300_000
"""How long to retry making a staged epoch live. That can take minutes if other regions are still receiving the data."""

force_option = click.option(
    "--force",
    is_flag=True,
    help="Go ahead even if unreachable members could acknowledge writes, and lose them.",
)
all_option = click.option("--all", "every", is_flag=True, help="All buckets, as after `restore --replace`.")


@contextmanager
def staged_replacement(bucket: bytes, cluster: Cluster, force: bool = False) -> Iterator[int]:
    """Yield the id of a new, empty epoch of `bucket`. It becomes live if the block succeeds, and is dropped otherwise.

    An empty `bucket` stands for all buckets.
    """

    def step(action: str, *arguments: int, patience_ms: float | None = None) -> Any:
        with cluster.link(patience_ms=patience_ms) as link:
            return link.document("KV.SWAP", action, bucket, *arguments, *["FORCE"] * force, write=True)

    staged = step("STAGE")["staged"]
    try:
        yield staged
    except BaseException:
        with suppress(QuorateError):  # If this cleanup fails, the next load drops the staged epoch.
            step("CANCEL", staged)
        raise
    warn_of_unreached(step("COMMIT", staged, patience_ms=_COMMIT_TIMEOUT_MS))


def warn_of_unreached(decision: dict[str, Any]) -> None:
    if names := ", ".join(decision.get("unreached", ())):
        click.echo(
            f"warning: could not reach {names}. A node that is cut off shows the old keys until it reconnects",
            err=True,
        )


@click.command("delete", epilog="\b\nExample:\n  quorate bucket delete carts --yes")
@click.argument("bucket")
@click.option(
    "--wait/--no-wait", default=None, help="Show progress until the records are removed.  [default: without --yes]"
)
@force_option
@yes_option
@node_options
def delete_command(bucket: str, wait: bool | None, force: bool, yes: bool, cluster: Cluster, as_json: bool) -> None:
    """Delete all keys of BUCKET.

    The keys disappear immediately. This needs a majority of the members, and cannot be rolled back. The bucket keeps
    its properties. Nodes free the disk space in the background. An empty bucket gives a warning, and exit code 0.
    """
    name = bucket_bytes(bucket)
    _confirm_for_bucket(f"Delete all keys of bucket '{bucket}'?", name, cluster, yes, as_json)
    _send_and_report(["KV.DROP", name, *["FORCE"] * force], f"deleted all keys of {bucket}", cluster, as_json)
    if wait or (wait is None and not yes and sys.stderr.isatty()):
        click.echo("The nodes are removing the records. They continue if you press Ctrl-C.", err=True)
        # The deletion has succeeded, so a wait that the user did not ask for must not fail the command.
        with suppress(*(() if wait else (QuorateError, KeyboardInterrupt))), ClusterLink(*cluster) as link:
            watch_jobs(link, "deleted-buckets")
    elif sys.stderr.isatty() and not as_json:
        click.echo("`quorate transfers --watch` shows the removal of the records.", err=True)


@click.command("rollback", epilog="\b\nExamples:\n  quorate bucket rollback prices\n  quorate bucket rollback --all")
@click.argument("bucket", required=False)
@all_option
@force_option
@node_options
def rollback_command(bucket: str | None, every: bool, force: bool, cluster: Cluster, as_json: bool) -> None:
    """Return BUCKET to the keys that it had before the last swap.

    `bucket load` and `restore --replace` swap. The keys that are live now are kept, so a second rollback undoes this.
    """
    command: list[bytes | str] = ["KV.SWAP", "ROLLBACK", _chosen_bucket(bucket, every), *["FORCE"] * force]
    _send_and_report(command, f"rolled back {bucket or 'all buckets'}", cluster, as_json)


@click.command("prune", epilog="\b\nExample:\n  quorate bucket prune prices --yes")
@click.argument("bucket", required=False)
@all_option
@yes_option
@node_options
def prune_command(bucket: str | None, every: bool, yes: bool, cluster: Cluster, as_json: bool) -> None:
    """Free the space of the keys that BUCKET keeps for a rollback."""
    name = _chosen_bucket(bucket, every)
    command: list[bytes | str] = ["KV.SWAP", "PRUNE", name]
    _confirm_for_bucket("A rollback will no longer be possible. Continue?", name, cluster, yes, as_json)
    _send_and_report(command, f"deleted the previous keys of {bucket or 'all buckets'}", cluster, as_json)


def _chosen_bucket(bucket: str | None, every: bool) -> bytes:
    if every == (bucket is not None):
        raise click.UsageError("name a bucket, or give --all")
    return ALL_BUCKETS if bucket is None else bucket_bytes(bucket)


def _confirm_for_bucket(question: str, bucket: bytes, cluster: Cluster, yes: bool, as_json: bool) -> None:
    check_can_confirm(yes, as_json)
    if bucket != ALL_BUCKETS:
        with cluster.link() as link:
            warn_if_unknown(link, bucket)
    if not yes:
        confirm(question)


def _send_and_report(command: list[bytes | str], text: str, cluster: Cluster, as_json: bool) -> None:
    decision = cluster.document(*command, write=True)
    if command[1] != "PRUNE":
        warn_of_unreached(decision)
    show_document(decision, as_json, lambda _: click.echo(text))
