"""`bucket delete`, `rollback` and `prune`: switch or drop the epochs of a bucket, which are generations of its keys.

Each takes one change of the ring, whatever the bucket's size. `staged_replacement` swaps all keys of a bucket in the
same way, for `bucket load` and `restore --replace`.
"""

import shlex
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

import click

from quorate.base.errors import CallerError, QuorateError
from quorate.base.keyspace import ALL_BUCKETS
from quorate.base.plain_text import keys_text, printable, quote_operands
from quorate.cli.common.data_loss import warn_and_confirm
from quorate.cli.common.options import bucket_bytes, check_can_confirm, confirm, yes_option
from quorate.cli.connections.bucket_names import warn_if_unknown
from quorate.cli.connections.cluster_link import ClusterLink
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.connections.running_jobs import watch_jobs
from quorate.cli.connections.undos import fetch_kept
from quorate.cli.output.tables import names_text, show_document, show_json, show_line, show_message
from quorate.interface.calls.buckets import (
    CancelEpoch,
    DeleteBucket,
    PreviewRollback,
    PruneEpoch,
    RollBack,
    StageEpoch,
    SwapEpochs,
)
from quorate.interface.previews.rollbacks import exchanged_keys, missing_keys, undone_text
from quorate.interface.reports.buckets import EpochIds
from quorate.interface.undo import RollbackPreview
from quorate.metadata.undo_losses import time_text

COMMIT_TIMEOUT_MS: Final = 300_000
"""How long to retry making a staged epoch live. That can take minutes if other regions are still receiving the data."""

force_option = click.option(
    "--force",
    is_flag=True,
    help="Go ahead even if unreachable members could acknowledge writes, and lose them.",
)
all_option = click.option("--all", "every", is_flag=True, help="All buckets, as after FLUSHALL or `restore --replace`.")


@contextmanager
def staged_replacement(buckets: Iterable[bytes], cluster: Cluster, force: bool = False) -> Iterator[dict[bytes, int]]:
    """Yield the id of a new, empty epoch for each bucket. An empty name stands for all buckets.

    The epochs become live together if the block succeeds, and are dropped otherwise.
    """

    staged: dict[bytes, int] = {}
    try:
        for bucket in buckets:
            staged[bucket] = cluster.call(StageEpoch(bucket, force)).staged or 0
        yield staged
        with cluster.link(patience_ms=COMMIT_TIMEOUT_MS) as link:
            warn_of_unreached(link.call(SwapEpochs(staged, force)))
    except BaseException:
        # This spares epochs that have become live. If it fails, the next load drops the others.
        with suppress(QuorateError):
            for bucket, number in staged.items():
                cluster.call(CancelEpoch(bucket, number))
        raise


def warn_of_unreached(decision: EpochIds) -> None:
    if names := ", ".join(decision.unreached):
        show_message(
            f"warning: could not reach {names}. A node that is cut off shows the old keys until it reconnects",
            err=True,
        )


@click.command("delete", epilog="\b\nExample:\n  quorate bucket delete carts --yes")
@click.argument("bucket")
@click.option(
    "--wait/--no-wait", default=None, help="Free the space now, and show the progress. This cannot be undone."
)
@force_option
@yes_option
@node_options
def delete_command(bucket: str, wait: bool | None, force: bool, yes: bool, cluster: Cluster, as_json: bool) -> None:
    """Delete all keys of BUCKET.

    The keys disappear immediately. This needs a majority of the hosts. The bucket keeps its properties. For as long
    as its property `undo` says, `bucket rollback` brings the keys back. Then nodes free the disk space in the
    background. An empty bucket gives a warning, and exit code 0.
    """
    name = bucket_bytes(bucket)
    _confirm_for_bucket(
        f"Delete all keys of bucket '{bucket}'{' for good' if wait else ''}?", name, cluster, yes, as_json
    )
    decision = cluster.call(DeleteBucket(name, force))
    if wait and decision.previous is not None:
        decision = cluster.call(PruneEpoch(name))
    warn_of_unreached(decision)
    show_document(decision, as_json, lambda _: show_message(f"deleted all keys of {bucket}"))
    if decision.previous is not None:
        if sys.stderr.isatty():
            _explain_kept_keys(name, cluster)
        return
    if wait or (wait is None and not yes and sys.stderr.isatty()):
        click.echo("The nodes are removing the records. They continue if you press Ctrl-C.", err=True)
        # The deletion has succeeded, so a wait that the user did not ask for must not fail the command.
        with suppress(*(() if wait else (QuorateError, KeyboardInterrupt))), ClusterLink(*cluster) as link:
            watch_jobs(link, "deleted-buckets")
    elif sys.stderr.isatty() and not as_json:
        click.echo("`quorate transfers --watch` shows the removal of the records.", err=True)


def _explain_kept_keys(bucket: bytes, cluster: Cluster) -> None:
    with suppress(QuorateError), cluster.link() as link:
        kept = fetch_kept(link, bucket)
        if kept and kept.undoes and kept.returned_keys:
            which = "the keys of an earlier deletion" if kept.flushed_again else "the keys"
            command = f"`quorate bucket rollback {quote_operands(bucket)}`"
            show_message(f"Until {time_text(kept.undoes.until_ms)}, {command} brings back {which}.", err=True)


@click.command("rollback", epilog="\b\nExamples:\n  quorate bucket rollback --latest\n  quorate bucket rollback prices")
@click.argument("bucket", required=False)
@click.option("--latest", is_flag=True, help="Undo the cluster's latest flush or deletion, and nothing else.")
@all_option
@click.option("--id", "undo_id", type=click.IntRange(1), metavar="ID", help="Undo this entry of `quorate bucket list`.")
@click.option("--dry-run", is_flag=True, help="Only show what would return.")
@force_option
@yes_option
@node_options
def rollback_command(
    bucket: str | None,
    latest: bool,
    every: bool,
    undo_id: int | None,
    dry_run: bool,
    force: bool,
    yes: bool,
    cluster: Cluster,
    as_json: bool,
) -> None:
    """Undo a flush, deletion or load of BUCKET.

    It undoes FLUSHALL, FLUSHDB, `bucket delete` and DeleteTable for as long as the property `undo` says, and
    `bucket load` and `restore --replace` until `bucket prune`. A table's bucket is dynamodb.TABLE. --all undoes the
    flush or restore that covered all buckets, or else the latest flush, if no deletion or load has followed it. It
    refuses if another flush could be meant. Keys return with their TTLs and indexes. A deleted table gets a new stream.

    The keys that are live now are hidden, and kept in the same way, so a second rollback undoes this. With --latest or
    --id, the command is safe to repeat. It refuses to hide a table with deletion protection.

    A bucket keeps one earlier version: of two flushes or deletions, the one with more bytes. A cluster keeps the latest
    and the 1,000 largest, but only the 32 largest of those with up to 100 keys and 64 KiB.
    """
    if latest == (every or bucket is not None or undo_id is not None):
        raise click.UsageError("give --latest alone, or name a bucket, or give --all or --id")
    name = _chosen_bucket(bucket, every or bucket is None)
    preview = cluster.call(PreviewRollback(name, undo_id or 0, latest))
    if undo_id is None and _is_pointless(preview):
        lost = "".join(f": {text}" for text in preview.lost[:1])
        raise CallerError(
            f"nothing was changed: no keys would return to {printable(name) or 'any bucket'}{lost}. "
            "`quorate bucket list` shows what can be undone"
        )
    warn_and_confirm(_rollback_warnings(preview, bucket, latest), yes or dry_run, as_json)
    if dry_run:
        show_document(preview, as_json, lambda _: _print_rollback(preview, "would undo"))
        return
    # Undo exactly what was announced.
    decision = cluster.call(RollBack(name, preview.undoes.id if preview.undoes else undo_id or 0, force))
    warn_of_unreached(decision)
    if as_json:
        show_json(decision, **preview.document)
    elif preview.undoes:
        _print_rollback(preview, "rolled back")
    else:
        show_message(f"rolled back {bucket or 'all buckets'}")


def _is_pointless(preview: RollbackPreview) -> bool:
    """True for a mistyped name, for example: a flush, or its rollback, also covers the buckets that do not exist."""
    if not preview.undoes or preview.returned_keys or not preview.complete:
        return False
    return preview.undoes.command != "rollback" or preview.is_part or not preview.hidden_keys


def _rollback_warnings(preview: RollbackPreview, bucket: str | None, is_latest: bool) -> Iterator[str]:
    yield from (one.text for one in missing_keys(preview, is_latest))
    if preview.undoes and (exchange := exchanged_keys(preview)).is_loss:
        again = "--id ID`, with its id from `quorate bucket list`" if bucket is None else f"{shlex.quote(bucket)}`"
        yield f"{exchange.text}: `quorate bucket rollback {again}"


def _print_rollback(preview: RollbackPreview, verb: str) -> None:
    show_line(f"{verb} {undone_text(preview)}")
    where = f" in {names_text(preview.buckets)}" if preview.buckets else ""
    show_line(f"returns {keys_text(preview.returned_keys, preview.complete)}{where}")
    show_line(f"hides {keys_text(preview.hidden_keys, preview.complete)}")


@click.command("prune", epilog="\b\nExample:\n  quorate bucket prune prices --yes")
@click.argument("bucket", required=False)
@all_option
@yes_option
@node_options
def prune_command(bucket: str | None, every: bool, yes: bool, cluster: Cluster, as_json: bool) -> None:
    """Free the space of the keys that BUCKET keeps for a rollback."""
    name = _chosen_bucket(bucket, every)
    _confirm_for_bucket("A rollback will no longer be possible. Continue?", name, cluster, yes, as_json)
    decision = cluster.call(PruneEpoch(name))
    show_document(decision, as_json, lambda _: show_message(f"deleted the previous keys of {bucket or 'all buckets'}"))


def _chosen_bucket(bucket: str | None, every: bool) -> bytes:
    if every == (bucket is not None):
        raise click.UsageError("name a bucket, or give --all")
    return ALL_BUCKETS if bucket is None else bucket_bytes(bucket)


def _confirm_for_bucket(question: str, bucket: bytes, cluster: Cluster, yes: bool, as_json: bool) -> None:
    check_can_confirm(yes, as_json)
    if bucket != ALL_BUCKETS:
        with cluster.link() as link:
            kept = fetch_kept(link, bucket)
            if not (kept and kept.returned_keys):
                warn_if_unknown(link, bucket)
    if not yes:
        confirm(question)
