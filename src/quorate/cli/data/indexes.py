"""`index create`, `drop`, `list` and `query`: secondary indexes."""

import math
import time
from collections.abc import Sequence
from contextlib import suppress

import click
from click.core import ParameterSource

from quorate.base.errors import CallerError, QuorateError, Unavailable
from quorate.cli.common.options import bucket_bytes, partial_option, warn_of_partial_result, write_bytes
from quorate.cli.connections.bucket_names import warn_if_unknown
from quorate.cli.connections.link import Cluster, Link, node_options
from quorate.cli.connections.running_jobs import fetch_jobs
from quorate.cli.output.jobs import job_bar, slowest_progress
from quorate.cli.output.json_values import entry_fields, json_line, key_line
from quorate.cli.output.tables import show_document, show_line, show_message, show_table
from quorate.client.index_checks import nothing_indexed_warning
from quorate.interface.calls.buckets import CreateIndex, DropIndex, ListIndexes
from quorate.interface.index_queries import BUILD_TASK, IndexDocument, IndexesDocument, build_subject
from quorate.interface.reports.documents import NodeJob
from quorate.interface.reports.reply import document_of
from quorate.values.indexes.declarations import IndexType

POLL_INTERVAL_S = 0.2
JOBS_INTERVAL_S = 1.0
COUNTED_MAX = 10_000
"""`index list` stops counting at this many entries, because counting reads every entry's key with a quorum."""


@click.group(
    "index",
    epilog="\b\nExamples:\n  quorate index create users by_city address.city\n"
    "  quorate index query users by_city Oslo --json",
)
def index_command() -> None:
    """Find keys by a field of their JSON value or hash."""


@index_command.command(
    "create",
    epilog="\b\nExamples:\n  quorate index create users by_city address.city\n"
    "  quorate index create users age --type number",
)
@click.argument("bucket")
@click.argument("name")
@click.argument("field", required=False)
@click.option(
    "--type",
    "kind",
    type=click.Choice(["text", "number", "time"]),
    default="text",
    show_default=True,
    help="How to compare.",
)
@click.option("--no-wait", is_flag=True, help="Do not wait until the existing keys are indexed.")
@node_options
def create_command(
    bucket: str, name: str, field: str | None, kind: IndexType, no_wait: bool, cluster: Cluster, as_json: bool
) -> None:
    """Create the index NAME on FIELD, which is NAME by default.

    FIELD is a field of hashes and of JSON objects. In JSON, dots lead into nested objects. The nodes index existing
    keys in the background, while clients keep writing.
    """
    stored = bucket_bytes(bucket)
    create = CreateIndex(stored, name, name if field is None else field, kind)
    with cluster.link() as link:
        warn_if_unknown(link, stored)
        document = link.call(create)
        if not no_wait:
            document = _wait_until_built(link, create, document)
            if click.get_current_context().get_parameter_source("kind") is ParameterSource.DEFAULT:
                _warn_if_nothing_is_indexed(link, stored, _find_index(document, name))
    show_document(document, as_json, _print_indexes)


def _warn_if_nothing_is_indexed(link: Link, bucket: bytes, index: IndexDocument) -> None:
    with suppress(QuorateError):  # The index has been created.
        if _finds_no_key(link, bucket, index.name):
            show_message(f"warning: {nothing_indexed_warning(index.name, index.field)}", err=True)


def _finds_no_key(link: Link, bucket: bytes, name: str) -> bool:
    """True if the bucket has keys, and the index has none of them."""
    has_keys = link.command("KV.KEYS", bucket, "LIMIT", "1")[1]
    return bool(has_keys) and not any(link.command("KV.QUERY", bucket, name, "TEXT", "LIMIT", "1")[:2])


def _wait_until_built(link: Link, create: CreateIndex, document: IndexesDocument) -> IndexesDocument:
    """Show the progress of the new index, and return the bucket's indexes once it is ready."""
    bucket, name = create.bucket, create.index
    wanted = (BUILD_TASK, build_subject(bucket, name))
    jobs: list[NodeJob] = []
    due_s = time.monotonic() + JOBS_INTERVAL_S
    with job_bar() as show:
        while (index := _find_index(document, name)).state != "ready":
            if time.monotonic() >= due_s:
                due_s = time.monotonic() + JOBS_INTERVAL_S
                try:
                    jobs = [job for job in fetch_jobs(link) if (job.name, job.subject) == wanted]
                except QuorateError:  # Only an admin may see the jobs, and each refusal goes to the audit log.
                    jobs = []
                    due_s = math.inf
            show(*(slowest_progress(jobs) if jobs else (index.progress, f"building {name}")))
            time.sleep(POLL_INTERVAL_S)
            document = link.call(ListIndexes(bucket))
            if document.stalled:
                # Unlike a listing, a repeated creation reports what the reachable nodes have built.
                document = link.call(create)
        show(1.0, f"built {name}")
    return document


@index_command.command("drop", epilog="\b\nExample:\n  quorate index drop users by_city")
@click.argument("bucket")
@click.argument("name")
@node_options
def drop_command(bucket: str, name: str, cluster: Cluster, as_json: bool) -> None:
    """Drop the index NAME. The keys stay."""
    stored = bucket_bytes(bucket)
    with cluster.link() as link:
        _find_index(link.call(ListIndexes(stored)), name)
        show_document(link.call(DropIndex(stored, name)), as_json, _print_indexes)


@index_command.command("list", epilog="\b\nExample:\n  quorate index list users")
@click.argument("bucket")
@click.option("--count-all", is_flag=True, help=f"Count beyond {COUNTED_MAX:,} entries. This reads all indexed keys.")
@node_options
def list_command(bucket: str, count_all: bool, cluster: Cluster, as_json: bool) -> None:
    """List the indexes of BUCKET, with their state and number of entries."""
    stored = bucket_bytes(bucket)
    with cluster.link() as link:
        document = link.call(ListIndexes(stored))
        counts = [_count_entries(link, stored, index.name, count_all) for index in document.indexes]
    counted = [
        document_of(index) | {"entries": count, "more_entries": more}
        for index, (count, more) in zip(document.indexes, counts, strict=True)
    ]
    show_document(document, as_json, lambda shown: _print_indexes(shown, counts), indexes=counted)


def _count_entries(link: Link, bucket: bytes, name: str, count_all: bool) -> tuple[int | None, bool]:
    """Return an index's number of entries, or None if it cannot be queried now, and whether it may have more."""
    count, more = 0, False
    try:
        for keys, more in link.pages(["KV.QUERY", bucket, name, "TEXT"], None if count_all else COUNTED_MAX):  # noqa: B007
            count += len(keys)
    except CallerError, Unavailable:  # The index is still being built, or belongs to a DynamoDB table.
        return None, False
    return count, more


@index_command.command(
    "query",
    epilog="\b\nExamples:\n  quorate index query users by_city Oslo\n"
    "  quorate index query users age --from 18 --to 30 --json",
)
@click.argument("bucket")
@click.argument("name")
@click.argument("value", required=False)
@click.option("--from", "start", help="Lower bound of the field, inclusive.")
@click.option("--to", "stop", help="Upper bound of the field, exclusive.")
@click.option(
    "--text", "as_text", is_flag=True, help="Compare text, even if the field, the bounds or VALUE spell numbers."
)
@click.option("--reverse", is_flag=True, help="List the greatest first.")
@click.option("--limit", type=click.IntRange(min=1), help="List at most this many keys.")
@partial_option
@node_options
def query_command(
    bucket: str,
    name: str,
    value: str | None,
    start: str | None,
    stop: str | None,
    as_text: bool,
    reverse: bool,
    limit: int | None,
    partial: bool,
    cluster: Cluster,
    as_json: bool,
) -> None:
    """List the keys whose field is VALUE, or in a range.

    They are ordered by the field, one per line. With --json, each line is a JSON object that also has the values.
    """
    command: list[bytes | str] = ["KV.QUERY", bucket_bytes(bucket), name]
    for option, text in (("EQ", value), ("FROM", start), ("TO", stop)):
        command += [] if text is None else [option, text]
    flags = {"REV": reverse, "VALUES": as_json, "PARTIAL": partial, "TEXT": as_text}
    command += [option for option, given in flags.items() if given]
    with cluster.link() as link:
        for entries, _ in link.pages(command, limit):
            write_bytes(
                b"".join([json_line(entry_fields(*entry)) if as_json else key_line(entry) for entry in entries])
            )
        if link.incomplete:
            warn_of_partial_result()


def _find_index(document: IndexesDocument, name: str) -> IndexDocument:
    for index in document.indexes:
        if index.name == name:
            return index
    raise CallerError(f"the bucket has no index '{name}'. `quorate index list` lists its indexes")


def _print_indexes(document: IndexesDocument, counts: Sequence[tuple[int | None, bool]] = ()) -> None:
    if not document.indexes:
        show_line("The bucket has no indexes.")
        return
    rows: list[list[object]] = []
    for index in document.indexes:
        state = "ready" if index.state == "ready" else f"building, {index.progress:.0%}"
        rows.append([index.name, index.field, index.type, state])
    for row, (count, more) in zip(rows, counts, strict=False):
        row.append(f"{count}+" if more else count)
    show_table(("index", "field", "type", "state", "entries")[: len(rows[0])], rows)
    if document.missing:
        show_line(f"Not counted, because they did not answer: {', '.join(document.missing)}")
