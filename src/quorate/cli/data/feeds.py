"""`feed` and `watch`: change feeds."""

import time
from pathlib import Path
from typing import Any

import click

from quorate.base.errors import CallerError
from quorate.base.limits import LIST_PAGE_KEYS_MAX
from quorate.cli.common.options import LocalPath, bucket_bytes, partial_option, warn_of_partial_result, write_bytes
from quorate.cli.connections.bucket_names import warn_if_unknown
from quorate.cli.connections.link import Cluster, node_options
from quorate.cli.output.json_values import entry_fields, json_line, key_line
from quorate.cli.output.tables import show_document, show_message
from quorate.client.asynchronous_indexes import unrepeated
from quorate.interface.calls.buckets import DisableFeed, EnableFeed, ListIndexes
from quorate.interface.feeds import NOW, POLL_MS, WAIT_MS_MAX, DuplicateFilter
from quorate.server.directory.json_files import raise_os_errors_as

RETRY_WINDOW_MS = 10_000
"""How long `watch` repeats a request that the cluster cannot answer."""


@click.command("feed", epilog="\b\nExample:\n  quorate feed on carts")
@click.argument("action", type=click.Choice(["on", "off", "show"]))
@click.argument("bucket")
@node_options
def feed_command(action: str, bucket: str, cluster: Cluster, as_json: bool) -> None:
    """Turn the change feed of BUCKET on or off, or show its state.

    `on` waits until the feed has listed the existing keys. `off` makes all its cursors invalid.
    """
    name = bucket_bytes(bucket)
    with cluster.link() as link:
        if action == "off":
            warn_if_unknown(link, name)
        listing, change = ListIndexes(name), EnableFeed(name) if action == "on" else DisableFeed(name)
        document = link.call(listing if action == "show" else change)
        while (state := document.feed) == "building" and action == "on":
            time.sleep(POLL_MS / 1000)
            # Unlike a listing, a repeated change reports what the reachable nodes have built.
            document = link.call(change if document.stalled else listing)
    show_document({"feed": state}, as_json, lambda _: show_message(f"the change feed of {bucket} is {state}"))


@click.command(
    "watch",
    epilog="\b\nExamples:\n  quorate watch carts\n  quorate watch carts --all --once --cursor-file carts.cursor --json",
)
@click.argument("bucket")
@click.option("--all", "every", is_flag=True, help="Begin with all keys of the bucket, not with the next change.")
@click.option(
    "--cursor-file",
    type=LocalPath(dir_okay=False),
    help="Continue from the cursor in this file, if it exists, and keep it up to date.",
)
@click.option("--once", is_flag=True, help="Stop when all changes so far are printed.")
@partial_option
@node_options
def watch_command(
    bucket: str, every: bool, cursor_file: Path | None, once: bool, partial: bool, cluster: Cluster, as_json: bool
) -> None:
    """Print the keys of BUCKET as they change.

    Each line has the event (set, del or expired) and the key. With --json, it is a JSON object that also has the
    values. The bucket needs a change feed: `quorate feed on BUCKET`.
    """
    command: list[bytes | str | int] = ["KV.CHANGES", bucket_bytes(bucket), "LIMIT", LIST_PAGE_KEYS_MAX]
    command += ["PARTIAL", "CURSOR"] if partial else ["CURSOR"]
    cursor, repeats, more = _read_cursor_file(cursor_file) or (b"" if every else NOW.encode()), DuplicateFilter(), True
    wait: list[str | int] = [] if once else ["WAIT", WAIT_MS_MAX]
    with cluster.link(patience_ms=RETRY_WINDOW_MS) as link:
        while more or not once:
            time.sleep(0 if more else POLL_MS / 1000)
            cursor, rows, more, *mark = link.command(*command, cursor, *([] if more else wait))
            if mark[:1] == [1] and not link.incomplete:
                warn_of_partial_result()
            link.incomplete = mark[:1] == [1]
            write_bytes(b"".join([_format_change(row, as_json) for row in unrepeated(rows, repeats)]))
            if cursor_file is not None:
                _write_cursor_file(cursor_file, cursor)


def _format_change(row: list[Any], as_json: bool) -> bytes:
    key, event, got, *_ = row
    return json_line(entry_fields(key, got, event=event.decode())) if as_json else b"%b %b" % (event, key_line(key))


def _read_cursor_file(path: Path | None) -> bytes:
    with raise_os_errors_as(CallerError, f"cannot read {path}"):
        return path.read_bytes().strip() if path is not None and path.exists() else b""


def _write_cursor_file(path: Path, cursor: bytes) -> None:
    new = path.with_name(f"{path.name}.new")
    with raise_os_errors_as(CallerError, f"cannot write {path}"):
        new.write_bytes(cursor + b"\n")
        new.replace(path)
