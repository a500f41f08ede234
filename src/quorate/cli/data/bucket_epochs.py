"""`bucket delete`, `rollback` and `prune`. Each is one change of the ring, whatever the size of the bucket."""

from __future__ import annotations

import click

from quorate.base.keyspace import ALL_BUCKETS
from quorate.cli.common.bucket_names import warn_if_unknown
from quorate.cli.common.confirmation import check_answerable, yes_option
from quorate.cli.common.options import bucket_bytes, node_options
from quorate.cli.connections.link import Link
from quorate.cli.connections.staging import force_option, warn_of_unreached
from quorate.cli.exit_codes import ERROR
from quorate.cli.output.tables import show_document

all_option = click.option("--all", "every", is_flag=True, help="All buckets, as after `restore --replace`.")


@click.command("delete", epilog="\b\nExample:\n  quorate bucket delete carts --yes")
@click.argument("bucket")
@force_option
@yes_option
@node_options
def delete_command(bucket: str, force: bool, yes: bool, node: str, password: str | None, as_json: bool) -> None:
    """Delete all keys of BUCKET.

    This takes the same time for any size, needs a majority of the members, and cannot be rolled back. The bucket keeps
    its properties. Nodes free the disk space in the background. An empty bucket gives a warning, and exit code 0.
    """
    name = bucket_bytes(bucket)
    _confirm(f"Delete all keys of bucket '{bucket}'?", name, node, password, yes, as_json)
    _decide(["KV.DROP", name, *["FORCE"] * force], f"deleted all keys of {bucket}", node, password, as_json)


@click.command("rollback", epilog="\b\nExamples:\n  quorate bucket rollback prices\n  quorate bucket rollback --all")
@click.argument("bucket", required=False)
@all_option
@force_option
@node_options
def rollback_command(
    bucket: str | None, every: bool, force: bool, node: str, password: str | None, as_json: bool
) -> None:
    """Return BUCKET to the keys that it had before the last swap.

    `bucket load` and `restore --replace` swap. The keys that are live now are kept, so a second rollback undoes this.
    """
    command: list[bytes | str] = ["KV.SWAP", "ROLLBACK", _name(bucket, every), *["FORCE"] * force]
    _decide(command, f"rolled back {bucket or 'all buckets'}", node, password, as_json)


@click.command("prune", epilog="\b\nExample:\n  quorate bucket prune prices --yes")
@click.argument("bucket", required=False)
@all_option
@yes_option
@node_options
def prune_command(bucket: str | None, every: bool, yes: bool, node: str, password: str | None, as_json: bool) -> None:
    """Free the space of the keys that BUCKET keeps for a rollback."""
    name = _name(bucket, every)
    command: list[bytes | str] = ["KV.SWAP", "PRUNE", name]
    _confirm("A rollback will no longer be possible. Continue?", name, node, password, yes, as_json)
    _decide(command, f"deleted the previous keys of {bucket or 'all buckets'}", node, password, as_json)


def _name(bucket: str | None, every: bool) -> bytes:
    if every == (bucket is not None):
        raise click.UsageError("name a bucket, or give --all")
    return ALL_BUCKETS if bucket is None else bucket_bytes(bucket)


def _confirm(question: str, bucket: bytes, node: str, password: str | None, yes: bool, as_json: bool) -> None:
    check_answerable(yes, as_json)
    if bucket != ALL_BUCKETS:
        with Link(node, password) as link:
            warn_if_unknown(link, bucket)
    if not (yes or click.confirm(question, err=True)):
        click.echo("nothing was changed", err=True)
        raise click.exceptions.Exit(ERROR)


def _decide(command: list[bytes | str], text: str, node: str, password: str | None, as_json: bool) -> None:
    with Link(node, password) as link:
        decision = link.document(*command, write=True)
    if command[1] != "PRUNE":
        warn_of_unreached(decision)
    show_document(decision, as_json, lambda _: click.echo(text))
