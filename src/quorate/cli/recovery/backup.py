"""`backup`: all nodes write a copy of their store to a folder at the same time (see `server.backups`).

The command starts the nodes' work, follows it, and adds up the results. Each node writes to its own disk, or to shared
storage that all nodes reach by the same path.

Multi-key transactions pause while the nodes copy their stores, so that no backup has half a transaction.
"""

import difflib
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import compress
from pathlib import Path
from typing import Final, NamedTuple

import click
import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from quorate.base.errors import CallerError, Forbidden, NewerFormat, QuorateError, Unavailable
from quorate.base.members import Member
from quorate.base.plain_text import printable
from quorate.cli.common.options import json_option
from quorate.cli.connections.cluster_clock import ClusterClock
from quorate.cli.connections.cluster_link import sleep_poll_interval
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.connections.member_routes import routed_members
from quorate.cli.exit_codes import ERROR, INCOMPLETE, NOT_PRUNED, OK, UNAVAILABLE, NotFound
from quorate.cli.import_export.s3 import PathOrS3
from quorate.cli.output.jobs import local_job
from quorate.cli.output.tables import show_document, show_message, show_table, size_text
from quorate.cli.recovery import history
from quorate.cli.recovery.history import Confirmation, Window
from quorate.cli.recovery.keep import Keep, keep_option
from quorate.cli.recovery.key_file import key_file_option, new_key_command, read_keys, refuse_key_in
from quorate.cli.recovery.verification import open_archive, verified_backup
from quorate.interface.backups.coverage import (
    buckets_text,
    buckets_with,
    fragile_rules,
    replication_of,
    straddles_conversion,
    uncovered_partitions,
    uncovered_rules,
)
from quorate.interface.calls.backups import (
    CheckEncrypted,
    PartStatus,
    Pause,
    PauseTransactions,
    PruneBackups,
    RecordBackup,
    ShowBackup,
    ShowPublicKey,
    StartBackup,
)
from quorate.metadata.plans.region_changes import buckets_not_in_region
from quorate.server.backups.encryption import BackupKey, require_library
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.parts import Archive, Backup, decode_metadata, id_at, read_existing
from quorate.server.backups.verdicts import incomplete_buckets

CONCURRENT_NODES_MAX: Final = 1_024
"""Up to this many nodes are contacted concurrently, so that their copies are from nearly the same time."""
_RESTARTED_STATUS: Final = PartStatus("failed", reason="the node was restarted")
_SYNONYMS: Final = {
    "keygen": "backup new-key",
    "ls": "backup list",
    "check": "backup verify",
    "help": "backup --help",
    "restore": "restore",
}

folder_argument = click.argument("folder", metavar="DEST", type=PathOrS3())
_REPLY_TIMEOUT_S: Final = 3.0
"""The timeout for the requests that pause transactions. It must be shorter than the pause, or the pause would expire
while this command waits for a reply."""
_SYNC_TIMEOUT_S: Final = 8.0
"""A node replies once it has synced, or after 6 s, when it knows that its disk hangs."""
_RENEW_INTERVAL_S: Final = 1.0


class NoBackup(QuorateError):
    """No backup was written or read, because a node or the object store is unreachable."""


@contextmanager
def _unavailable_as_no_backup() -> Iterator[None]:
    """Make the command exit with code 1 if a node or the object store is unreachable. The usual code, 5, would mislead
    scheduled jobs: for `backup`, it means that the backup is good but lacks some nodes."""
    try:
        yield
    except Unavailable as error:
        raise NoBackup(str(error)) from None


class _BackupGroup(click.Group):
    """`quorate backup DEST` means `quorate backup create DEST`, unless DEST looks like a mistyped command."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        word = args[0]
        if word in self.commands:
            return super().resolve_command(ctx, args)
        if word.isalpha() and not Path(word).is_dir():
            meant = {name: f"backup {name}" for name in self.commands} | _SYNONYMS
            for near in difflib.get_close_matches(word.lower(), meant, n=1, cutoff=0.75):
                ctx.fail(f"No such command {word!r}. Run `quorate {meant[near]}`, or write ./{word} for a folder")
        return super().resolve_command(ctx, ["create", *args])


@click.group(
    "backup",
    cls=_BackupGroup,
    context_settings={"ignore_unknown_options": True},
    subcommand_metavar="DEST [--keep N|AGE] | COMMAND DEST",
    epilog="\b\nExamples:\n  quorate backup /backups --keep 7\n  quorate backup list s3://acme/quorate --json\n"
    "  quorate backup verify /backups",
)
def backup_command() -> None:
    """Back up the cluster while it is running. `quorate restore` loads a backup into a cluster.

    Every node writes its part to the folder DEST: on its own disk, or in one place that all nodes reach. Unchanged
    files are shared with earlier backups in DEST.

    DEST can also be s3://BUCKET/PREFIX. The nodes then need AWS credentials or a role, and AWS_REGION, in
    their environment, and AWS_ENDPOINT_URL for another service than AWS. `list` and `verify` need them in their own.
    gs://BUCKET/PREFIX and az://CONTAINER/PREFIX work alike, with the GOOGLE_ and AZURE_ variables.

    With --key-file, each node encrypts its part before it writes it. Only this command needs the file.

    With --history, the nodes then archive their changes to DEST every minute, and `quorate restore --to` can load any
    second. That stays on until `quorate backup stop-history`.
    """


backup_command.add_command(new_key_command)
backup_command.add_command(history.stop_history_command)


@backup_command.command(
    "create",
    short_help="Write a backup to DEST (the default).",
    epilog="\b\nExample:\n  quorate backup /backups --keep 7",
)
@folder_argument
@keep_option
@click.option(
    "--history",
    "begins_history",
    is_flag=True,
    help="From now on, also archive all changes to DEST, for `restore --to`.",
)
@click.option("--full", is_flag=True, help="Copy every file, and share none with earlier backups.")
@click.option("--region", help="Copy only the nodes in this region. Leaves out buckets that the region does not store.")
@key_file_option
@node_options
@_unavailable_as_no_backup()
def create_command(
    folder: Path | ObjectStore,
    keep: Keep | None,
    begins_history: bool,
    full: bool,
    region: str | None,
    key_file: Path | None,
    cluster: Cluster,
    as_json: bool,
) -> int:
    """Write a backup to DEST. This is what `quorate backup DEST` does.

    \b
    Exit codes:
      0  every node has written its part
      5  some nodes have not, but the others have every acknowledged write
      1  there is no backup, or it may lack acknowledged writes; --keep removes nothing
      8  there is a backup, but --keep or --history has failed
      9  the backup may lack writes, but only of buckets that tolerate no lost host, such as with w=1
    """
    if begins_history and region is not None:
        raise click.UsageError("a history needs backups of all regions. Leave out --region or --history")
    key = None
    if key_file is not None:
        require_library()
        key = read_keys(key_file)[-1]
        if isinstance(folder, Path):
            refuse_key_in(folder, key_file)
    began = time.monotonic()
    path = str(folder.absolute() if isinstance(folder, Path) else folder)
    members = everyone = routed_members(cluster)
    if region is not None:
        members = [member for member in members if member.region == region]
        if not members:
            raise CallerError(f"no node is in region '{region}'. `quorate members` lists them")
    start = StartBackup(path, "", full, region is not None)
    if key is None and isinstance(folder, Path) and (holders := _holders_of_encrypted_backups(members, cluster, path)):
        reason = f"{path} has encrypted backups on {holders[0]}. Add --key-file, or choose another folder"
        refused = {member.name: PartStatus("failed", reason=reason) for member in members}
        written = _Written(_new_id(cluster), began, refused, {})
    else:
        written = _BackupWriter(cluster, everyone, members, path, key).write(start, begins_history)
    backup_id, parts = written.id, written.parts
    document = _summarise_parts(parts, region)
    document.id, document.folder, document.key_id = backup_id, path, None if key is None else key.id
    document.seconds = round(time.monotonic() - began, 1)
    if document.covered and not document.not_in_region:
        with ThreadPoolExecutor(CONCURRENT_NODES_MAX) as pool:
            list(
                pool.map(
                    partial(_record_good_backup, cluster, backup_id),
                    [one for one in everyone if one.name not in written.left_out],
                )
            )
    if written.has_history and document.is_usable:
        document.history = history.confirm_history(cluster, path)
    if keep is not None and document.is_usable:
        done = [member for member in members if parts[member.name].state == "done"]
        _prune_old_backups(done, cluster, keep.call(path, backup_id, document.covered), document)
    shown = {
        name: {field: value for field, value in part.document.items() if field not in ("metadata", "pinned")}
        for name, part in parts.items()
    }
    show_document(document, as_json, _print_backup_result, nodes=shown)
    written.outlast_id()
    has_failed = document.keep_errors or (document.history and not document.history.works)
    if has_failed:
        return NOT_PRUNED
    if document.history and document.history.incomplete_buckets:
        return INCOMPLETE
    return _exit_code(document, document.complete)


class _Coverage(msgspec.Struct, kw_only=True):
    """What a backup contains."""

    id: str = ""
    key_id: str | None = None
    complete: bool
    covered: bool
    """True if it has every acknowledged write."""
    partitions: int
    uncovered_partitions: int
    incomplete_buckets: list[str] | UnsetType = UNSET
    """Set if only these buckets may lack writes, because they tolerate no lost host."""
    size_bytes: int

    @property
    def is_usable(self) -> bool:
        return self.covered or bool(self.incomplete_buckets)


class _NewBackup(_Coverage, kw_only=True):
    folder: str = ""
    seconds: float = 0.0
    copied_bytes: int
    nodes: dict[str, PartStatus]
    not_in_region: list[str] | UnsetType = UNSET
    history: Confirmation | UnsetType = UNSET
    removed: list[str] | UnsetType = UNSET
    keep_errors: dict[str, str] | UnsetType = UNSET
    versions_retained: bool | UnsetType = UNSET


class _StoredBackup(_Coverage, kw_only=True):
    nodes: list[str]
    missing: list[str]
    problems: dict[str, str]
    history: Window | UnsetType = UNSET
    too_large: list[str] | UnsetType = UNSET


class _Written(NamedTuple):
    id: str
    began: float
    parts: dict[str, PartStatus]
    left_out: dict[str, str]
    """The nodes that are sick or did not answer, each with the reason."""
    has_history: bool = False
    """True if the cluster keeps its history in the same destination."""

    def outlast_id(self) -> None:
        """Take at least a second: backup ids are times in whole seconds, and the next backup needs a different id."""
        while time.monotonic() - self.began < 1:
            sleep_poll_interval()


@dataclass
class _BackupWriter:
    """Has `members` write a backup to `path`, while `everyone` pauses transactions."""

    cluster: Cluster
    everyone: list[Member]
    members: list[Member]
    path: str
    key: BackupKey | None

    def write(self, start: StartBackup, begins_history: bool) -> _Written:
        elsewhere = history.other_destination(self.cluster, self.path)
        if elsewhere and not begins_history:
            show_message(
                f"The history stays in {elsewhere}. Keep backing up there, or move it with --history.", err=True
            )
        elif elsewhere:
            # A history that works must not end for a destination that does not. So try that with a plain backup,
            # whose files the second one shares.
            trial = self._write_plain(start)
            if not _summarise_parts(trial.parts, None).covered:
                show_message(f"The history stays in {elsewhere}.", err=True)
                return trial
            trial.outlast_id()
            start = replace(start, full=False)
        with history.kept_for_backup(self.cluster, self.path, self.key, begins_history) as outcome:
            written = self._write_plain(start)
            outcome.has_part = any(part.state == "done" for part in written.parts.values())
        return written._replace(has_history=outcome.is_on)

    def _write_plain(self, start: StartBackup) -> _Written:
        backup_id, began, copied = _new_id(self.cluster), time.monotonic(), threading.Event()
        start = replace(start, id=backup_id)
        with transactions_paused(self.everyone, self.cluster, copied) as left_out:
            parts = _write_parts(self.members, self.cluster, start, self.key, left_out, copied)
        return _Written(backup_id, began, parts, left_out)


def _new_id(cluster: Cluster) -> str:
    return id_at(ClusterClock(cluster).now_s())


def _holders_of_encrypted_backups(members: list[Member], cluster: Cluster, path: str) -> list[str]:
    """Return the members whose latest backup in `path` is encrypted. Each refuses to add plaintext to its own folder,
    but a new host with a disk of its own would not know that the key was forgotten."""

    def is_encrypted(member: Member) -> bool:
        try:
            with cluster.at(member).link(_REPLY_TIMEOUT_S) as link:
                return link.call(CheckEncrypted(path)).encrypted
        except Forbidden:
            raise
        except QuorateError:  # The node is down.
            return False

    with ThreadPoolExecutor(min(len(members), CONCURRENT_NODES_MAX)) as pool:
        return [member.name for member in compress(members, pool.map(is_encrypted, members))]


def _write_parts(
    members: list[Member],
    cluster: Cluster,
    start: StartBackup,
    key: BackupKey | None,
    left_out: dict[str, str],
    copied: threading.Event,
) -> dict[str, PartStatus]:
    """Have all members except those `left_out` write their parts of the backup, and return each member's result. Set
    `copied` once all have copied their stores."""
    found = {name: PartStatus("failed", reason=reason) for name, reason in left_out.items()}
    names = [member.name for member in members]
    showing = threading.Lock()
    with local_job("backup", "bytes") as show, ThreadPoolExecutor(min(len(members), CONCURRENT_NODES_MAX)) as pool:

        def on_progress(name: str, document: PartStatus) -> None:
            found[name] = document
            all_answered = all(name in found for name in names)
            with showing:
                known = list(found.values())
                done, total = sum(each.done_bytes for each in known), sum(each.total_bytes for each in known)
                is_sized = all(each.total_bytes or each.state != "writing" for each in known)
                show(done, total if is_sized else None)
            writing = [each for each in known if each.state == "writing"]
            if all_answered and all(each.pinned for each in writing):
                copied.set()

        def follow(member: Member) -> None:
            try:
                node = cluster.at(member)
                wrapped = key and key.wrap(bytes.fromhex(node.call(ShowPublicKey()).public_key), start.id)
                for state in node.job(replace(start, wrapped_key=wrapped), ShowBackup()):
                    on_progress(member.name, state if state.id == start.id else _RESTARTED_STATUS)
            except Forbidden:
                raise
            except QuorateError as error:
                on_progress(member.name, PartStatus("failed", reason=str(error)))

        list(pool.map(follow, [member for member in members if member.name not in left_out]))
    return {name: found[name] for name in names}


def _summarise_parts(parts: dict[str, PartStatus], region: str | None) -> _NewBackup:
    """Summarise the nodes' results, and check that they cover all acknowledged writes, or those of one `region`."""
    done = [part for part in parts.values() if part.state == "done"]
    uncovered = partitions = 1
    elsewhere: list[str] = []
    incomplete: list[str] = []
    if done:
        rings = list(map(decode_metadata, dict.fromkeys(part.metadata for part in done)))
        metadata = max(rings, key=lambda found: found.ring.version)
        receiving = [part.number for part in done if part.receives_hints]
        copies = {part.number: part.unfilled for part in done}
        count = partial(
            uncovered_partitions, copies=copies, receiving=receiving, regions=() if region is None else (region,)
        )
        replication = replication_of(metadata)
        uncovered, lacking = count(replication), uncovered_rules(replication, count)
        partitions = metadata.ring.partitions
        if straddles_conversion(list(map(replication_of, rings))):
            click.echo(
                "A bucket changed from conflicts=none during the backup, so the parts are inconsistent.", err=True
            )
            uncovered = partitions
        elif set(lacking) <= set(fragile_rules(replication)):
            incomplete = buckets_with(lacking, metadata)
        if region is not None:
            elsewhere = buckets_not_in_region(metadata.ring, metadata.buckets, region)
    return _NewBackup(
        complete=len(done) == len(parts),
        covered=not uncovered,
        partitions=partitions,
        uncovered_partitions=uncovered,
        incomplete_buckets=incomplete or UNSET,
        not_in_region=elsewhere or UNSET,
        size_bytes=sum(part.total_bytes for part in done),
        copied_bytes=sum(part.copied_bytes for part in done),
        nodes=parts,
    )


def _record_good_backup(cluster: Cluster, backup_id: str, member: Member) -> None:
    """Have `member` store the time of this good backup. Monitoring uses the latest time that any member has."""
    with suppress(QuorateError):  # Ignore a node that is down.
        cluster.at(member).call(RecordBackup(backup_id))


def _prune_old_backups(members: list[Member], cluster: Cluster, call: PruneBackups, result: _NewBackup) -> None:
    """Have the members remove old backups. Add their ids to `result`, and the error of each member that failed."""
    replies, errors = [], {}
    for member in members:
        try:
            replies.append(cluster.at(member).call(call))
        except QuorateError as error:
            errors[member.name] = str(error)
            show_message(f"{member.name}: old backups were not removed: {error}", err=True)
    result.removed = sorted({one for reply in replies for one in reply.removed})
    result.keep_errors = errors
    result.versions_retained = any(reply.versioned for reply in replies) or UNSET


def _exit_code(document: _Coverage, is_intact: bool) -> int:
    if not document.covered:
        return INCOMPLETE if document.is_usable else ERROR
    return OK if is_intact else UNAVAILABLE


def _print_backup_result(document: _NewBackup) -> None:
    rows = []
    for name, part in document.nodes.items():
        figures = (size_text(part.total_bytes), size_text(part.copied_bytes), part.seconds) if part.id else (None,) * 3
        rows.append((name, part.state, *figures))
    show_table(("node", "state", "size", "copied", "seconds"), rows)
    for name, part in document.nodes.items():
        if part.reason:
            click.echo(f"{name}: {part.reason}")
    if not any(part.state == "done" for part in document.nodes.values()):
        click.echo("The backup failed on every node. No earlier backup was removed.")
        return
    size, copied = size_text(document.size_bytes), size_text(document.copied_bytes)
    click.echo(f"backup {document.id}: {size}, of which {copied} are new, in {document.seconds} s")
    if document.key_id:
        click.echo(f"encrypted with key {document.key_id}")
    elsewhere = document.not_in_region
    if elsewhere:
        names = ", ".join(elsewhere)
        click.echo(f"The region does not store {names}, or has only non-voting copies. Back up all regions.")
    else:
        _print_coverage(document)
    if not document.is_usable and not elsewhere:
        click.echo("No earlier backup was removed. Start another one when `quorate status` reports no problems.")
    if document.history:
        history.print_confirmation(document.history)
    if document.removed:
        click.echo(f"removed {', '.join(document.removed)}")
    if document.versions_retained:
        click.echo(
            "The bucket retains the removed backups as noncurrent versions. "
            "A lifecycle rule can free their space once any Object Lock retention has ended."
        )


def _print_coverage(document: _Coverage) -> None:
    if document.incomplete_buckets:
        show_message(
            f"Acknowledged writes may be missing in {buckets_text(document.incomplete_buckets)}: the quorum tolerates "
            "no lost host. All other buckets have every acknowledged write."
        )
    elif uncovered := document.uncovered_partitions:
        show_message(f"Acknowledged writes may be missing in {uncovered} of {document.partitions} partitions.")
    elif not document.complete:
        click.echo("Parts are missing or damaged. The others have every acknowledged write.")


@backup_command.command(
    "list", short_help="List the backups in DEST.", epilog="\b\nExample:\n  quorate backup list /backups"
)
@folder_argument
@json_option
def list_command(folder: Path | ObjectStore, as_json: bool) -> None:
    """List the backups in DEST: a folder on this machine, or a URL such as s3://BUCKET/PREFIX. This needs no key.

    It also shows the seconds that a history covers. With --json, they are in the last backup's field `history`.
    """
    if isinstance(folder, Path) and not folder.exists():
        raise NotFound(f"there is no folder {folder} on this machine. Nodes write their backups to their own disks")
    archive = open_archive(folder)
    documents = [_describe_backup(_read_for_list(archive, backup_id)) for backup_id in archive.ids()]
    if (catalog := history.read_catalog(folder)) is not None and documents:
        documents[-1].history = history.describe_window(catalog)
    show_document(documents, as_json, _print_list)


def _read_for_list(archive: Archive, backup_id: str) -> Backup:
    """Read a backup for `backup list`. A backup that a newer version has written is shown as empty, so that its error
    does not hide the other backups."""
    try:
        return read_existing(archive, backup_id)
    except NewerFormat as error:
        show_message(str(error), err=True)
        return Backup(backup_id, Path(backup_id), {}, {"all": str(error)})


@backup_command.command(
    "verify",
    short_help="Read all files and records of a backup.",
    epilog="\b\nExample:\n  quorate backup verify /backups 20261223T161500Z",
)
@folder_argument
@click.argument("backup_id", metavar="[ID]", required=False)
@key_file_option
@json_option
@_unavailable_as_no_backup()
def verify_command(folder: Path | ObjectStore, backup_id: str | None, key_file: Path | None, as_json: bool) -> int:
    """Read the backup ID in DEST, or the latest, as a restore would: all files and all records.

    Exits with 0 if all parts are there and intact, 5 if the readable copies have every acknowledged write, 9 if
    only buckets that tolerate no lost host may lack some, else 1.
    A backup that is in S3 or encrypted is first copied to the temporary folder (TMPDIR).

    It also reads the history since that backup. Damage there exits with 1 if it costs any second, and else with 5.
    """
    keys = read_keys(key_file)
    with verified_backup(folder, backup_id, keys) as backup:
        document = replace(_describe_backup(backup), too_large=list(map(printable, backup.too_large)))
        if backup.is_usable:
            document.incomplete_buckets = incomplete_buckets(backup) or UNSET
    checked = history.verify_history(folder, backup, keys)
    if checked is not None:
        document.history = checked
    show_document(document, as_json, _print_verified, records=backup.records)
    if backup.too_large or (checked and checked.lost_seconds):
        return ERROR
    return _exit_code(document, document.complete and not (checked and checked.problems))


def _describe_backup(backup: Backup) -> _StoredBackup:
    uncovered, partitions = backup.uncovered()
    return _StoredBackup(
        id=backup.id,
        nodes=list(backup.parts),
        missing=backup.missing,
        problems=backup.problems,
        complete=bool(backup.parts) and not backup.missing and not any((backup.gaps or {}).values()),
        covered=not uncovered,
        partitions=partitions,
        uncovered_partitions=uncovered,
        size_bytes=backup.size_bytes,
        key_id=backup.key_id,
    )


def _print_list(documents: list[_StoredBackup]) -> None:
    rows = []
    for one in documents:
        covered = "all" if one.covered else "some may be missing"
        missing = ", ".join(one.missing) or None
        rows.append((one.id, size_text(one.size_bytes), len(one.nodes), missing, covered, one.key_id))
    heads = ["backup", "size", "nodes", "missing", "acknowledged writes"]
    if any(one.key_id for one in documents):
        heads.append("key")
    show_table(heads, [row[: len(heads)] for row in rows])
    if documents and documents[-1].history:
        history.print_window(documents[-1].history)


def _print_verified(document: _StoredBackup) -> None:
    for name, problem in document.problems.items():
        click.echo(f"{name}: {problem}")
    for name in document.missing:
        if name not in document.problems:
            click.echo(f"{name}: its part is missing")
    if document.complete:
        click.echo(f"backup {document.id} is complete and intact: {len(document.nodes)} nodes")
    _print_coverage(document)
    for name in document.too_large or ():
        click.echo(f"key {name} is too large to be restored: merge its siblings, and make another backup")
    if document.problems:
        click.echo("`quorate backup DEST --full` makes a backup that shares no files with the damaged ones.")
    if document.history:
        history.print_window(document.history)


@contextmanager
def transactions_paused(members: list[Member], cluster: Cluster, copied: threading.Event) -> Iterator[dict[str, str]]:
    """Pause transactions until `copied` is set. Yield the members that must not write a part, each with the reason."""
    left_out: dict[str, str] = {}
    with ThreadPoolExecutor(len(members)) as pool:

        def enter(stage: str) -> list[Pause]:
            """Take the remaining members to `stage`. One that fails is not asked again, or it would delay the rest."""
            asked = [member for member in members if member.name not in left_out]
            answers = list(pool.map(partial(_send_pause_stage, stage, cluster), asked))
            left_out.update({one.name: why for one, why in zip(asked, answers, strict=True) if isinstance(why, str)})
            return [answer for answer in answers if isinstance(answer, Pause)]

        def keep_paused(member: Member) -> None:
            while not copied.wait(_RENEW_INTERVAL_S):
                _send_pause_stage("RENEW", cluster, member)
            _send_pause_stage("END", cluster, member)

        enter("SYNC")  # Find the sick and the silent members before anything is paused.
        if not any(answer.needed for answer in enter("DRAIN")):
            yield left_out
            return
        drained = [member for member in members if member.name not in left_out]
        enter("FREEZE")
        for member in drained:
            pool.submit(keep_paused, member)
        try:
            yield left_out
        finally:
            copied.set()


def _send_pause_stage(stage: str, cluster: Cluster, member: Member) -> Pause | str:
    """Send one `stage` of the pause to `member`. Return its reply, or why it has not entered that stage."""
    try:
        with cluster.at(member).link(_SYNC_TIMEOUT_S if stage == "SYNC" else _REPLY_TIMEOUT_S) as link:
            return link.call(PauseTransactions(stage))
    except Forbidden:
        raise
    except CallerError:  # This node cannot write backups, so it needs no pause.
        return Pause(False)
    except QuorateError as error:
        return str(error)
