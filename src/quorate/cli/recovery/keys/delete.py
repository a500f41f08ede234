"""`delete`: remove one key, or a selection of keys."""

import click

from quorate.cli.common.options import timeout_option, yes_option
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.data.values import context_option, delete_key, if_context_option, key_arguments, w_option
from quorate.cli.exit_codes import OK
from quorate.cli.selection.options import KeyOptions, key_options


@click.command(
    "delete",
    epilog="\b\nExamples:\n  quorate delete carts alice\n  quorate delete carts alice --context $CONTEXT\n"
    "  quorate delete carts --prefix test- --dry-run\n  quorate delete dynamodb.orders --key c7",
)
@key_arguments
@context_option
@if_context_option
@w_option
@timeout_option
@key_options
@click.option("--dry-run", is_flag=True, help="Count the selected keys, and delete nothing.")
@yes_option
@node_options
def delete_command(
    bucket: str,
    key: str | None,
    context: str | None,
    if_context: str | None,
    w: int | None,
    timeout_ms: int | None,
    wanted: KeyOptions,
    dry_run: bool,
    yes: bool,
    cluster: Cluster,
    as_json: bool,
) -> int:
    """Delete KEY, or the keys of BUCKET that --prefix, --key, --keys-from and --written-between all select.

    With --context, only the values that it covers are deleted. A value that another client writes at the same time
    stays.

    A selection needs admin rights. The command counts its keys, and asks or needs --yes. --written-between selects keys
    by their last write. It leaves those that are written again before their turn, and then exits with 9.
    """
    if wanted.are_given:
        if (key, context, if_context, w, timeout_ms) != (None,) * 5:
            raise click.UsageError("a selection takes no KEY, --context, --if-context, --w or --timeout-ms")
        from quorate.cli.recovery.keys.bulk_delete import delete_selection  # noqa: PLC0415 - slow to import

        return delete_selection(bucket, wanted, cluster, dry_run, yes, as_json)
    if dry_run:
        raise click.UsageError("--dry-run needs a selection, such as --key KEY")
    delete_key(bucket, key, context, if_context, w, timeout_ms, cluster, as_json)
    return OK
