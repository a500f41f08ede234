"""The command line's side of the history: `backup --history`, `backup stop-history` and `restore --to`."""

import time
from collections import deque
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from itertools import count, pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

import click
import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from quorate.base.errors import CallerError, DamagedRecord, Forbidden, QuorateError
from quorate.base.members import Member
from quorate.cli.connections.cluster_clock import ClusterClock
from quorate.cli.connections.cluster_link import sleep_poll_interval
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.connections.member_routes import routed_members
from quorate.cli.exit_codes import NotFound
from quorate.cli.import_export.s3 import temporary_folder
from quorate.cli.output.jobs import local_job
from quorate.cli.output.tables import show_document, show_message
from quorate.cli.recovery.verification import open_archive, read_selected_records, termination_as_interrupt
from quorate.cli.selection.time_window import parse_second, second_zone_notice
from quorate.interface.backups.backups import HISTORY_KEY_CONTEXT
from quorate.interface.backups.coverage import buckets_text
from quorate.interface.backups.history import Interval, NodeHistory, utc_text
from quorate.interface.calls.backups import ShipHistory, ShowHistory, ShowPublicKey, StartHistory, StopHistory
from quorate.interface.reports.node_report import HistoryReport
from quorate.server.backups.encryption import BackupKey
from quorate.server.backups.history.archive import open_history
from quorate.server.backups.object_store import ObjectStore
from quorate.server.backups.parts import Backup
from quorate.server.backups.selection import Selection
from quorate.server.backups.verdicts import excuse_fragile_buckets, incomplete_buckets

if TYPE_CHECKING:
    from quorate.server.backups.history.moments import Catalog, Moment, Replayed

# ruff: noqa: PLC0415 - `moments` loads RocksDB


BACKUP_WAIT_S: Final = 60.0
"""How long `backup` waits for the history to reach the new backup."""
RECENT_WAIT_S: Final = 10.0
"""How long other commands wait for the nodes to upload their latest changes."""
_REPLY_TIMEOUT_S: Final = 3.0
_NODES_IN_FLIGHT: Final = 64
_GAPS_SHOWN: Final = 20


class Confirmation(msgspec.Struct, frozen=True):
    """Whether the history can restore a second after a new backup."""

    destination: str
    works: bool
    latest_s: int | None
    problems: dict[str, str]
    incomplete_buckets: list[str] | UnsetType = UNSET
    """The buckets for which it cannot, because they tolerate no lost host."""


class Archived(NamedTuple):
    """The fields of `Confirmation` that the nodes report."""

    latest_s: int | None
    problems: dict[str, str]
    incomplete_buckets: list[str] | UnsetType


class Gap(msgspec.Struct, frozen=True):
    first_s: int
    last_s: int


class Window(msgspec.Struct, frozen=True):
    """The seconds that can be restored. Only `backup verify` sets the fields from `problems` on."""

    earliest_s: int | None
    latest_s: int | None
    gaps: list[Gap]
    partial_latest_s: int | UnsetType = UNSET
    """Set if a later second is covered for all buckets but those that tolerate no lost host."""
    problems: list[str] | UnsetType = UNSET
    lost_seconds: int | UnsetType = UNSET
    read_since_s: int | UnsetType | None = UNSET


def fetch_history(cluster: Cluster) -> HistoryReport | None:
    """Return None if the cluster keeps no history."""
    try:
        return cluster.call(ShowHistory()).history
    except Forbidden:
        raise
    except CallerError:  # The node keeps its data in memory.
        return None


def current_history(place: Path | ObjectStore, cluster: Cluster) -> HistoryReport | None:
    """Return None unless the cluster keeps its history in `place`."""
    history, destination = fetch_history(cluster), str(place.absolute() if isinstance(place, Path) else place)
    return history if history is not None and history.destination == destination else None


def other_destination(cluster: Cluster, destination: str) -> str:
    """Return where the cluster keeps its history, if that is not `destination`. Otherwise return ""."""
    history = fetch_history(cluster)
    return "" if history is None or history.destination == destination else history.destination


@dataclass
class BackupOutcome:
    is_on: bool
    """True if the cluster keeps a history in the backup's destination."""
    has_part: bool = False


@contextmanager
def kept_for_backup(cluster: Cluster, destination: str, key: BackupKey | None, begins: bool) -> Iterator[BackupOutcome]:
    """Turn the history on before a backup, and off again if that writes nothing. A history that is already in
    `destination` gets the backup's key."""
    before = fetch_history(cluster)
    continues = before is not None and before.destination == destination
    if begins and before is not None and not continues:
        await_second(cluster, _next_second(cluster), RECENT_WAIT_S)
    # A ring change needs a majority, which a backup does not. So do not ask for one that changes nothing.
    is_unchanged = before is not None and continues and before.key_id == ("" if key is None else key.id)
    if (begins or continues) and not is_unchanged:
        _turn_on(cluster, destination, key)
    if begins and before is not None and not continues:
        show_message(f"The history in {before.destination} ends here, and a new one begins.", err=True)
    outcome = BackupOutcome(begins or continues)
    try:
        yield outcome
    finally:
        if begins and before is None and not outcome.has_part:
            with suppress(QuorateError):
                cluster.call(StopHistory())


def _turn_on(cluster: Cluster, destination: str, key: BackupKey | None) -> None:
    call = StartHistory(destination)
    with cluster.link() as link:
        if key is not None:
            public_key = bytes.fromhex(link.call(ShowPublicKey()).public_key)
            call = StartHistory(destination, key.id, key.for_history().wrap(public_key, HISTORY_KEY_CONTEXT))
        link.call(call)


def _next_second(cluster: Cluster) -> int:
    return int(ClusterClock(cluster).now_s()) + 1


def await_second(cluster: Cluster, second: int, limit_s: float) -> Archived:
    """Have the nodes upload their changes until `second` can be restored, or the time is up."""
    members, deadline = routed_members(cluster), time.monotonic() + limit_s

    def ship(member: Member) -> HistoryReport | None:
        with suppress(QuorateError), cluster.at(member).link(_REPLY_TIMEOUT_S) as link:
            return link.call(ShipHistory()).history
        return None

    with ThreadPoolExecutor(_NODES_IN_FLIGHT) as pool:
        while True:
            reports = {one.name: found for one, found in zip(members, pool.map(ship, members), strict=True) if found}
            latest_s = max((report.latest_s or 0 for report in reports.values()), default=0)
            # Fragile buckets need every node's upload. Wait for it, unless a node is down or reports a problem.
            is_whole = any(one.latest_complete_s >= second for one in reports.values())
            is_hopeless = len(reports) < len(members) or any(one.problem for one in reports.values())
            if is_whole or (latest_s >= second and is_hopeless) or time.monotonic() > deadline:
                problems = {name: report.problem for name, report in reports.items() if report.problem}
                lacking = (one.incomplete_buckets for one in reports.values() if one.latest_s == latest_s)
                return Archived(latest_s or None, problems, UNSET if is_whole else next(lacking, UNSET))
            sleep_poll_interval()


def confirm_history(cluster: Cluster, destination: str) -> Confirmation:
    """Wait until a second after the backup that has just ended can be restored, and describe the result."""
    second = _next_second(cluster)
    archived = await_second(cluster, second, BACKUP_WAIT_S)
    return Confirmation(destination, (archived.latest_s or 0) >= second, *archived)


def print_confirmation(history: Confirmation) -> None:
    if history.works:
        but = f", except for {buckets_text(history.incomplete_buckets)}" if history.incomplete_buckets else ""
        click.echo(f"history: on, in {history.destination}. `quorate restore --to` loads any later second{but}.")
        return
    for name, problem in history.problems.items():
        click.echo(f"{name}: {problem}")
    show_message("The history is on, but cannot restore a second after this backup yet. Check `quorate status`.")


@click.command(
    "stop-history", short_help="Stop archiving changes.", epilog="\b\nExample:\n  quorate backup stop-history"
)
@node_options
def stop_history_command(cluster: Cluster, as_json: bool) -> None:
    """Turn off the history that `quorate backup DEST --history` has turned on.

    The seconds that are already in DEST can still be restored, until --keep removes them with their backups.
    """
    history, latest_s = fetch_history(cluster), None
    if history is not None:
        latest_s = await_second(cluster, _next_second(cluster), RECENT_WAIT_S).latest_s
    cluster.call(StopHistory())  # Even without a history, because the node may have an old ring.
    message = "The cluster keeps no history."
    if history is not None:
        message = f"Stopped the history in {history.destination}."
        message += f" Its latest second is {utc_text(latest_s)}." if latest_s else ""
    document = {"destination": history and history.destination, "latest_s": latest_s}
    show_document(document, as_json, lambda _: show_message(message))


def read_catalog(place: Path | ObjectStore) -> Catalog | None:
    """List the history in `place`. Returns None if there is none."""
    files = open_history(place)
    if not files.folders():
        return None
    from quorate.server.backups.history.moments import Catalog

    return Catalog(open_archive(place), files)


@contextmanager
def verified_moment(
    place: Path | ObjectStore,
    to: str,
    keys: Sequence[BackupKey],
    selection: Selection,
    cluster: Cluster,
    is_lax: bool,
    replayed: dict[int, Replayed],
) -> Iterator[Backup]:
    """Yield the second `to` as a temporary backup. Unless `is_lax`, refuse one that may lack selected writes.

    The latest second is not refused for fragile buckets. A warning and `Backup.caveats` name them.
    Nested calls share `replayed`, so that a later second continues from an earlier one.
    """
    from quorate.server.backups.history.latest import find_latest
    from quorate.server.backups.history.moments import Moment

    clock = ClusterClock(cluster)
    wanted = None if to == "latest" else parse_second(to, clock.now_s())
    if wanted is not None and (notice := second_zone_notice(to, wanted)):
        show_message(notice, err=True)
    fetch_recent_changes(place, cluster, wanted)
    catalog = read_catalog(place)
    if catalog is None:
        raise NotFound(f"there is no history in {place}. `quorate backup --history` begins one. Leave out --to")
    with termination_as_interrupt(), temporary_folder() as folder:
        latest = find_latest(catalog, keys, folder, clock.now_s()) if wanted is None else (wanted, list[str]())
        if latest is None:
            raise NotFound(f"the history in {place} covers no second. Use --id latest for the latest backup")
        second, caveats = latest
        moment = Moment(catalog, second, keys, folder, replayed)
        if wanted is not None and not (is_lax and moment.segments):
            _require_coverage(place, catalog, second, selection, clock.now_s())
        show_message(f"reading the state of {utc_text(second)}", err=True)
        with local_job("replayed", "segments") as show:
            counts = count()
            backup = moment.build(lambda: show(next(counts), len(moment.segments)))
        if keys and moment.has_plaintext:
            _check_plaintext(moment, is_lax)
        for fallback in moment.fallbacks:
            show_message(fallback.replace(f"{folder}/", ""), err=True)
        backup.problems = {node: text.replace(f"{folder}/", "") for node, text in backup.problems.items()}
        read_selected_records(backup, selection, clock.now_ms())
        if wanted is None or is_lax:
            excuse_fragile_buckets(backup)
        backup.caveats += caveats
        if not is_lax and backup.uncovered()[0] and not _includes(covered := catalog.covered(), second):
            raise _refusal(place, backup, _nearest_text(covered, second))
        for caveat in backup.caveats:
            show_message(f"warning: {caveat}", err=True)
        replayed.update(moment.replayed)
        yield backup


def _check_plaintext(moment: Moment, is_lax: bool) -> None:
    """A second between a change to encryption and the end of its backup has both kinds of file."""
    problem = "the history is not encrypted, so the key cannot show who wrote it. If you trust it,"
    if not any(one.description.key_id for one in moment.segments):
        raise CallerError(f"{problem} leave out --key-file")
    if not is_lax:
        raise CallerError(f"a part of {problem} add --incomplete")


def _require_coverage(
    place: Path | ObjectStore, catalog: Catalog, second: int, selection: Selection, now_s: float
) -> None:
    """Refuse a second before its long replay, if possible. Only the replay reveals which bucket has which quorum."""
    covered = catalog.covered()
    if _includes(covered, second):
        return
    why = ", which is in the future" if second > now_s else ""
    if _includes(catalog.covered(Interval.covers_any_bucket), second):
        if selection.patterns:
            return
        why = " for all buckets. Select some with --bucket, or load what is there with --incomplete"
    raise NotFound(f"the history in {place} does not cover {utc_text(second)}{why}. {_nearest_text(covered, second)}")


def _refusal(place: Path | ObjectStore, backup: Backup, nearest: str) -> QuorateError:
    remedy = ". --incomplete loads what is there" if backup.readable else ""
    if not backup.problems:
        buckets = buckets_text(incomplete_buckets(backup))
        return NotFound(f"the history in {place} does not cover {backup.moment} for {buckets}{remedy}. {nearest}")
    for node, problem in backup.problems.items():
        show_message(f"{node}: {problem}", err=True)
    return CallerError(f"the history is damaged, so {backup.moment} may lack acknowledged writes{remedy}. {nearest}")


def fetch_recent_changes(place: Path | ObjectStore, cluster: Cluster, wanted: int | None) -> None:
    """If the target cluster itself keeps this history, have it upload the seconds that are still on its disks."""
    history, next_s = current_history(place, cluster), _next_second(cluster)
    second = next_s if wanted is None else wanted
    if history and history.latest_complete_s < second <= next_s:
        await_second(cluster, second, RECENT_WAIT_S)


def _includes(covered: list[tuple[int, int]], second: int) -> bool:
    return any(first_s <= second <= last_s for first_s, last_s in covered)


def _nearest_text(covered: list[tuple[int, int]], second: int) -> str:
    nearest = [last_s for _, last_s in covered if last_s < second][-1:]
    nearest += [first_s for first_s, _ in covered if first_s > second][:1]
    if not nearest:
        return "It covers no second. Use --id latest for the latest backup"
    return f"The nearest that it covers: {' and '.join(f'--to {utc_text(one)}' for one in nearest)}"


def verify_history(place: Path | ObjectStore, backup: Backup, keys: Sequence[BackupKey]) -> Window | None:
    """Read the segments since `backup`, and describe the window without the damaged ones. None if there is none."""
    catalog = read_catalog(place)
    if catalog is None:
        return None
    listed, usable_s = catalog.covered(), _total_s(catalog.covered(Interval.is_usable))
    marks = [part.history.first_s for part in backup.readable.values() if part.history is not msgspec.UNSET]
    since_s = min(marks, default=None)
    holes = [] if since_s is None else _holes_since(catalog, since_s)
    problems = [] if since_s is None else _remove_damaged_segments(catalog, since_s, keys)
    lost_s = 0
    if problems:
        lost_s = max(
            _total_s(listed) - _total_s(catalog.covered()), usable_s - _total_s(catalog.covered(Interval.is_usable))
        )
    missing = set[int]()
    for folder, first_s, last_s in holes:
        problems.append(f"{folder}: the changes from {utc_text(first_s)} to {utc_text(last_s)} are missing")
        missing.update(second for second in range(first_s, last_s + 1) if not _includes(listed, second))
    lost_s += len(missing)
    return replace(describe_window(catalog), problems=problems, lost_seconds=lost_s, read_since_s=since_s)


def _total_s(ranges: list[tuple[int, int]]) -> int:
    return sum(last_s - first_s + 1 for first_s, last_s in ranges)


def _holes_since(catalog: Catalog, since_s: int) -> list[tuple[str, int, int]]:
    return [
        (folder, first_s, last_s)
        for folder, found in catalog.segments.items()
        for first_s, last_s in NodeHistory(found, ()).holes()
        if last_s >= since_s
    ]


def _remove_damaged_segments(catalog: Catalog, since_s: int, keys: Sequence[BackupKey]) -> list[str]:
    """Read the segments from `since_s` on. Remove the damaged ones from `catalog`, and return their problems."""
    from quorate.server.backups.history.segment_reader import SegmentReader

    problems = []
    due = {folder: [one for one in found if one.last_s >= since_s] for folder, found in catalog.segments.items()}
    counts, total = count(), sum(map(len, due.values()))
    with termination_as_interrupt(), temporary_folder() as scratch, local_job("checked", "segments") as show:
        for folder, segments in due.items():
            with closing(SegmentReader(catalog.files, folder, keys, scratch, segments)) as reader:
                for segment in segments:
                    show(next(counts), total)
                    try:
                        deque(reader.steps(segment), maxlen=0)
                    except DamagedRecord as error:
                        problems.append(f"{folder}: {error}")
                        catalog.segments[folder].remove(segment)
    return problems


def describe_window(catalog: Catalog) -> Window:
    """Describe the ranges of seconds that can be restored, and the gaps between them."""
    covered, usable = catalog.covered(), catalog.covered(Interval.is_usable)
    gaps = [Gap(before[1] + 1, after[0] - 1) for before, after in pairwise(covered)]
    window = Window(covered[0][0], covered[-1][1], gaps) if covered else Window(None, None, gaps)
    is_ahead = usable and usable[-1][1] > (window.latest_s or 0)
    return replace(window, partial_latest_s=usable[-1][1]) if is_ahead else window


def print_window(window: Window) -> None:
    for problem in window.problems or ():
        click.echo(problem)
    if window.partial_latest_s:
        click.echo(f"history: up to {utc_text(window.partial_latest_s)}, except buckets that tolerate no lost host")
    if window.earliest_s is None or window.latest_s is None:
        click.echo("history: no second can be restored" + (" for all buckets" if window.partial_latest_s else ""))
        return
    gaps = window.gaps
    but = ", except:" if gaps else ""
    click.echo(f"history: any second from {utc_text(window.earliest_s)} to {utc_text(window.latest_s)}{but}")
    if len(gaps) > _GAPS_SHOWN:
        click.echo(f"  {len(gaps) - _GAPS_SHOWN:,} earlier gaps, which --json lists")
    for gap in gaps[-_GAPS_SHOWN:]:
        click.echo(f"  gap from {utc_text(gap.first_s)} to {utc_text(gap.last_s)}")
    if (since_s := window.read_since_s) and window.earliest_s < since_s:
        click.echo(f"The changes before {utc_text(since_s)} were not read. To check them, verify an earlier backup.")
