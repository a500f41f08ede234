"""`restore`: choose the state and the part of it to load. `bucket_restore` or `keys.key_restore` then loads it."""

from pathlib import Path
from typing import Any, Final

import click

from quorate.base.errors import CallerError
from quorate.base.keyspace import ALL_BUCKETS
from quorate.base.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.base.plain_text import quote_shell_word
from quorate.cli.common.options import Duration, yes_option
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.exit_codes import INCOMPLETE, OK
from quorate.cli.recovery.bucket_restore import BucketRestore
from quorate.cli.recovery.key_file import key_file_option, read_keys
from quorate.cli.recovery.keys.comparison import KeyComparison, buckets_to_read
from quorate.cli.recovery.keys.key_restore import KeyRestore
from quorate.cli.recovery.restore_checks import check_buckets
from quorate.cli.recovery.sources import SOURCE_TYPE, Destination, state_options
from quorate.cli.recovery.unfinished import ONLY_RESTORE, abort_restore
from quorate.cli.selection.key_selection import KeySelection, parse_bucket, parse_selection
from quorate.cli.selection.options import KeyOptions, key_options
from quorate.dynamo.ring.buckets import TTL_S_MAX
from quorate.interface.partial_transactions import format_bucket_list
from quorate.metadata.table_names import BUCKET_PREFIX
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.parts import Backup
from quorate.server.backups.selection import Selection

_BUCKET_OPTIONS: Final = ("merge", "accept_revived_keys", "users")
"""The options that apply only to whole buckets."""
_REPEATED_FLAGS: Final = (*_BUCKET_OPTIONS, "replace", "accept_partial_transactions")


@click.command(
    "restore",
    epilog="\b\nExamples:\n  quorate restore /backups\n"
    "  quorate restore /backups --to 16:59:30 --bucket carts --bucket 'shop-*' --replace --dry-run\n"
    "  quorate restore /backups --id latest --bucket carts --key alice --key bob\n"
    "  quorate restore /backups --keys-from bad.jsonl --written-between 14:05 14:30\n"
    "  quorate restore /backups --id 20261223T161500Z --bucket carts --as carts-before\n"
    "  quorate restore --abort",
)
@click.argument("place", metavar="SRC", type=SOURCE_TYPE, required=False)
@state_options
@key_options
@click.option("--as", "new_name", metavar="NAME", help="Load one bucket as NAME.")
@click.option("--merge", is_flag=True, help="Load into a cluster, or a bucket, that holds data already.")
@click.option("--replace", is_flag=True, help="Replace all keys of the named buckets, or else of ALL buckets.")
@click.option(
    "--expired-ttl",
    "expired_ttl_s",
    type=Duration(click.IntRange(1, TTL_S_MAX)),
    help="Also restore the keys that have expired since, with this TTL, such as 1h.",
)
@click.option(
    "--accept-partial-transactions", is_flag=True, help="Continue even if transactions could be half-applied."
)
@click.option("--accept-revived-keys", is_flag=True, help="Merge even if deleted keys could return.")
@click.option(
    "--users/--no-users", default=None, help="Add the backup's users.  [default: if the whole cluster is empty]"
)
@click.option("--dry-run", is_flag=True, help="Count what would change, and change nothing.")
@click.option(
    "--abort",
    "aborted_id",
    type=click.IntRange(ONLY_RESTORE),
    is_flag=False,
    flag_value=ONLY_RESTORE,
    metavar="[ID]",
    help="Give up the unfinished restore, or the one with this ID. Needs no SRC.",
)
@key_file_option
@yes_option
@node_options
def restore_command(
    place: Path | ObjectStore | None,
    to: str | None,
    backup_id: str | None,
    buckets: tuple[str, ...],
    incomplete: bool,
    wanted: KeyOptions,
    new_name: str | None,
    aborted_id: int | None,
    key_file: Path | None,
    cluster: Cluster,
    **options: Any,
) -> int:
    """Load the newest state in SRC into a running cluster of any size, with its settings and users.

    SRC is where `quorate backup` has written to. If each node has written to its own disk, copy these folders into one
    first. The newest state includes the history. In the cluster that wrote that history, choose a state with --to or
    --id, unless you merge. A time is 2026-12-23T16:15:00Z, 16:15 (the latest such local time), Unix seconds, an age
    such as 90m, or now. A second of the history, or a remote or encrypted backup, needs room in TMPDIR.

    Whole buckets must be empty. They reply LOADING until the restore has finished. If it is interrupted, run it again,
    or give it up with --abort. `quorate status` shows both commands.

    With --merge, later writes and deletes win, so a backup older than `grace` is refused. Only conflicts=none buckets
    reply LOADING. With --replace, clients use the present keys until all buckets are loaded, and swapped in one step.
    Only empty buckets reply LOADING. `quorate bucket rollback` undoes the swap. The cluster keeps the bucket properties
    that you have set. If a bucket's n exceeds the number of nodes, it gets the default n, r and w.

    --prefix, --key, --keys-from and --written-between select keys, and narrow each other. Without --bucket, write
    BUCKET:KEY. The old values become new writes, which no rollback undoes, and keys that did not exist are deleted.
    That cancels a running load of the same bucket. `quorate diff` shows the keys and values first.

    --written-between returns keys to their state at FROM, and leaves those whose value has changed again after TO.
    Without a history, it returns the keys that were last written in that time to the latest backup before it.

    The exit code is 9 if keys were left, or if the state may lack writes. Left keys are listed in restore.left.jsonl,
    for --keys-from. Before it replaces keys, the command warns, and asks or needs --yes.
    """
    if aborted_id is not None:
        if buckets or wanted.are_given:
            raise click.UsageError("--abort gives up a whole restore. To choose one, give its id from `quorate status`")
        abort_restore(aborted_id, cluster, options["dry_run"], options["yes"], options["as_json"])
        return OK
    if place is None:
        raise click.MissingParameter(param_hint="'SRC'", param_type="argument")
    _check_options(wanted, buckets, options)
    destination = Destination(place, read_keys(key_file), cluster, incomplete)
    with parse_selection(buckets, wanted, destination.clock) as selection:
        target = b"" if new_name is None else _parse_new_name(new_name, selection)
        read = buckets_to_read(selection) if wanted.are_given else Selection(selection.patterns)
        with (
            destination.open(to, backup_id, read, selection.window, options["merge"]) as states,
            cluster.link(patience_ms=REQUEST_TIMEOUT_MAX_MS) as link,
        ):
            if wanted.are_given:
                comparison = KeyComparison(destination, states, selection, link, target, bool(options["expired_ttl_s"]))
                rest = {name: one for name, one in options.items() if name not in (*_BUCKET_OPTIONS, "replace")}
                is_whole = KeyRestore(comparison, **rest).run()
            else:
                names = sorted(states.saved.buckets) if buckets else [ALL_BUCKETS]
                if buckets:
                    check_buckets(states.saved.title, names, selection.patterns, link)
                if target and len(names) > 1:
                    raise CallerError(f"--as renames one bucket, but --bucket matches {format_bucket_list(names)}")
                command = _repeating_command(destination, states.saved, buckets, new_name, key_file, options)
                is_whole = BucketRestore(destination, states, names, target, command, **options).run()
            return INCOMPLETE if destination.report_missing_writes(states) or not is_whole else OK


def _repeating_command(
    destination: Destination,
    saved: Backup,
    buckets: tuple[str, ...],
    new_name: str | None,
    key_file: Path | None,
    options: dict[str, Any],
) -> str:
    """Return a command that restores the same state again, from any folder. It has no address and no password."""
    place = destination.place
    words: list[object] = ["quorate", "restore", place.absolute() if isinstance(place, Path) else place]
    words += ["--to", saved.moment] if saved.moment else ["--id", saved.id]
    words += [word for bucket in buckets for word in ("--bucket", bucket)]
    key_path = key_file and key_file.absolute()
    values = {"--as": new_name, "--expired-ttl": options["expired_ttl_s"], "--key-file": key_path}
    words += [word for name, value in values.items() if value is not None for word in (name, value)]
    words += [f"--{name.replace('_', '-')}" for name in _REPEATED_FLAGS if options[name]]
    if options["users"] is False:
        words.append("--no-users")
    if destination.accepts_incomplete or (saved.moment and saved.caveats):
        words.append("--incomplete")
    return " ".join(map(quote_shell_word, words))


def _check_options(wanted: KeyOptions, buckets: tuple[str, ...], options: dict[str, Any]) -> None:
    if options["merge"] and options["replace"]:
        raise click.UsageError("give --merge or --replace, not both")
    if options["merge"] and options["expired_ttl_s"]:
        raise click.UsageError(
            "a merge keeps expired keys expired. Use --expired-ttl with --keys-from, --as or --replace"
        )
    if wanted.are_given and (given := [name for name in _BUCKET_OPTIONS if options[name]]):
        raise click.UsageError(f"--{given[0].replace('_', '-')} applies only to whole buckets, not to selected keys")
    if wanted.are_given and not (buckets or wanted.keys or wanted.keys_from):
        raise click.UsageError(
            "this would undo writes in every bucket. Name them with --bucket, or all with --bucket '*'"
        )


def _parse_new_name(name: str, selection: KeySelection) -> bytes:
    sources = selection.patterns or (selection.named_buckets() if selection.names_keys else [])
    if len(sources) != 1:
        raise click.UsageError("--as renames one bucket: name it with --bucket")
    target = parse_bucket(name)
    if target.startswith(BUCKET_PREFIX) and not sources[0].startswith(BUCKET_PREFIX):
        raise click.UsageError("--as names a DynamoDB table, but --bucket does not. A table can hold only items")
    return b"" if target == sources[0] else target
