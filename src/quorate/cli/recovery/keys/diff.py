"""`diff`: print what a restore of the same selection would change, with the values."""

from collections import Counter
from pathlib import Path
from typing import Any

import click

from quorate.base.errors import CallerError
from quorate.base.keyspace import canonical_name
from quorate.base.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.base.plain_text import keys_text, printable_line
from quorate.base.reply_codes import ReplyCode, code_of
from quorate.cli.common.options import write_bytes
from quorate.cli.connections.link import Cluster, Link, node_options
from quorate.cli.exit_codes import INCOMPLETE, OK
from quorate.cli.output.json_values import iso_time, key_fields
from quorate.cli.output.plain_values import (
    LARGE_COLLECTION,
    describe_difference,
    describe_value,
    encode_plain,
    plain_values,
)
from quorate.cli.recovery.key_file import key_file_option, read_keys
from quorate.cli.recovery.keys.comparison import KeyChange, KeyComparison, buckets_to_read
from quorate.cli.recovery.keys.rules import Reason
from quorate.cli.recovery.saved_keys import shown_value
from quorate.cli.recovery.sources import Destination, source_options
from quorate.cli.selection.key_selection import BucketKeys, parse_selection
from quorate.cli.selection.options import KeyOptions, key_options
from quorate.data.typed.key_states import KeyState
from quorate.server.backups.object_store import ObjectStore


@click.command(
    "diff",
    epilog="\b\nExamples:\n  quorate diff /backups --bucket products --written-between 02:10 02:11\n"
    "  quorate diff /backups --to 16:59 --bucket carts --prefix al\n"
    "  quorate diff /backups --id latest --bucket carts --json > changed.jsonl",
)
@source_options
@key_options
@key_file_option
@node_options
def diff_command(
    place: Path | ObjectStore,
    to: str | None,
    backup_id: str | None,
    buckets: tuple[str, ...],
    incomplete: bool,
    wanted: KeyOptions,
    key_file: Path | None,
    cluster: Cluster,
    as_json: bool,
) -> int:
    """Show the keys that differ between SRC and the cluster, with their values before and after. It changes nothing.

    The options mean the same as for `restore`. With --written-between and a history, it compares the two ends of that
    time, and marks the keys that have changed again since.

    With --json, each line has `bucket`, `key`, `change`, `before`, `after`, `changed_again` and `restore`, which is
    what a restore would do. `before_expires` and `after_expires` show a key's own TTL. A value is JSON if it can be,
    and null if the key is absent. `restore --keys-from` reads these lines.
    """
    destination, counts = Destination(place, read_keys(key_file), cluster, incomplete), Counter[str]()
    with (
        parse_selection(buckets, wanted, destination.clock) as selection,
        destination.open(to, backup_id, buckets_to_read(selection), selection.window) as states,
        cluster.link(patience_ms=REQUEST_TIMEOUT_MAX_MS) as link,
    ):
        destination.check_coverage(states)
        comparison = KeyComparison(destination, states, selection, link, new_name=b"", revives=False)
        selected = comparison.buckets()
        for keys, changes in comparison.changes(selected):
            lines = []
            for change in filter(_differs, changes):
                entry = _describe(link, keys, change)
                counts[entry["change"]] += 1
                lines.append(encode_plain(entry) if as_json else _text_line(keys, change, entry, len(selected) > 1))
            write_bytes(b"".join(line + b"\n" for line in lines))
        destination.check_coverage(states)  # Reading may have revealed damage.
        kinds = ", ".join(f"{counts[kind]:,} {kind}" for kind in ("modified", "created", "deleted"))
        expired = f", {counts['expired']:,} expired" if counts["expired"] else ""
        click.echo(f"{keys_text(counts.total())}: {kinds}{expired}", err=as_json)
        return INCOMPLETE if destination.report_missing_writes(states) else OK


def _state_after(change: KeyChange) -> KeyState:
    return change.present if change.end is None else change.end.state


def _differs(change: KeyChange) -> bool:
    return not change.old.state.holds_same(_state_after(change))


def _name_change(change: KeyChange) -> str:
    if not change.old.state.exists:
        return "created"
    if _state_after(change).exists:
        return "modified"
    return "expired" if change.end is None and change.old.has_expired else "deleted"


def _describe(link: Link, keys: BucketKeys, change: KeyChange) -> dict[str, Any]:
    before, after, is_item = change.old.state, _state_after(change), keys.table is not None
    if change.end is not None:
        value = shown_value(change.end.found, change.end.members, is_item)
    else:
        value = _fetch_value(link, canonical_name(keys.bucket, change.key), is_item) if after.exists else None
    entry = {
        "bucket": keys.bucket.decode(),
        **key_fields(change.key),
        "change": _name_change(change),
        "before": shown_value(change.old.found, change.old.members, is_item),
        "after": value,
        "changed_again": change.step.reason is Reason.CHANGED_AGAIN,
        "restore": change.step.action,
    }
    expiries = {"before_expires": before.own_expiry_ms, "after_expires": after.own_expiry_ms}
    return entry | {name: iso_time(expiry_ms) for name, expiry_ms in expiries.items() if expiry_ms > 0}


def _fetch_value(link: Link, name: bytes, is_item: bool) -> Any:
    try:
        _, rows, *_ = link.command("KV.GET", name)
    except CallerError as error:
        if code_of(error) is not ReplyCode.COLLECTION_TOO_LARGE:
            raise
        return LARGE_COLLECTION
    return plain_values([(row[0], row[1].decode(errors="replace")) for row in rows], is_item)


def _text_line(keys: BucketKeys, change: KeyChange, entry: dict[str, Any], names_bucket: bool) -> bytes:
    name, before, after = printable_line(change.key), entry["before"], entry["after"]
    if keys.table is not None:
        name = " ".join(str((before or after or {}).get(attribute)) for attribute, _ in keys.table.key_schema)
    if entry["change"] != "modified":
        parts = [f"{entry['change']}: {describe_value(after if entry['change'] == 'created' else before)}"]
    else:
        parts = [] if change.old.state.digest == _state_after(change).digest else [describe_difference(before, after)]
        if not parts or entry.get("before_expires") != entry.get("after_expires"):
            parts.append(f"expires: {entry.get('before_expires', 'never')} -> {entry.get('after_expires', 'never')}")
    note = "   (changed again since)" if entry["changed_again"] else ""
    bucket = f"{entry['bucket']}:" if names_bucket else ""
    return printable_line(f"{bucket}{name:<5} {', '.join(parts)}{note}").encode()
