"""Prints the totals of a restore of single keys. Each selected key is restored, deleted, equal, expired or left."""

import os
from collections.abc import Callable, Iterator
from functools import partial
from math import ceil
from typing import Final

import click
import msgspec

from quorate.base.plain_text import keys_text, printable, quote_shell_word
from quorate.cli.connections.cluster_link import sleep_poll_interval
from quorate.cli.output.tables import show_document, show_message
from quorate.cli.recovery.keys.comparison import KeyComparison
from quorate.cli.recovery.keys.plan import COPIES, WRITES, KeyPlan
from quorate.cli.selection.left_keys import LeftKeys, write_left_keys
from quorate.interface.backups.history import utc_text
from quorate.server.backups.parts import Backup

_MARK_DELAY_S: Final = 0.2
"""The nodes mark each second in the history just after it begins. A write before the mark would count as earlier."""


class _BucketPlan(msgspec.Struct, frozen=True):
    bucket: str
    overwrite: int = 0
    recreate: int = 0
    delete: int = 0
    equal: int = 0
    expired: int = 0
    left: int = 0


class _Result(msgspec.Struct, frozen=True):
    id: str
    buckets: list[_BucketPlan]
    seconds: float
    selected: int
    keys: int
    deleted: int
    equal: int
    expired: int
    left: int
    left_file: str | None
    undo: str | None


def _bucket_plans(plan: KeyPlan) -> list[_BucketPlan]:
    return [
        _BucketPlan(printable(name), **{str(one): counts[one] for one in counts})
        for name, counts in plan.counts.items()
    ]


def describe_losses(backup: Backup, plan: KeyPlan) -> Iterator[str]:
    for bucket in plan.counts:
        if plan.count(bucket, *WRITES):
            steps = _describe_steps(plan, bucket)
            yield f"the selected keys of bucket '{printable(bucket)}' return to {backup.title}: {steps}"
    for reason, count in plan.left_by_reason():
        yield f"this leaves {keys_text(count)} {reason}"


def _describe_steps(plan: KeyPlan, bucket: bytes) -> str:
    return (
        f"restore {keys_text(plan.count(bucket, *COPIES))}, delete {plan.count(bucket, 'delete'):,}, "
        f"leave {plan.count(bucket, 'left'):,}"
    )


def print_plan(backup: Backup, plan: KeyPlan, as_json: bool) -> None:
    def print_text(_: object) -> None:
        for bucket, counts in plan.counts.items():
            others = f"{counts['equal']:,} are already equal, and {counts['expired']:,} have expired"
            show_message(f"{printable(bucket)}: would {_describe_steps(plan, bucket)}. {others}")
        click.echo(f"dry run with {backup.title}: nothing was changed. `quorate diff` shows the keys")

    show_document({"id": backup.id, "buckets": _bucket_plans(plan), "dry_run": True}, as_json, print_text)


def undo_command(comparison: KeyComparison) -> Callable[[], str] | None:
    """Call it just before the first write, and its result after the last. None if no command would undo exactly those.

    The restore's writes are a window in the history like any other.
    """
    selection, destination = comparison.selection, comparison.destination
    options, file = selection.options, selection.options.keys_from
    is_repeatable = file is None or os.path.isfile(file.name)  # noqa: PTH113
    if comparison.new_name or not (selection.names_keys and is_repeatable and destination.keeps_current_history()):
        return None
    words: list[object] = ["quorate", "restore", destination.place]
    words += [word for pattern in selection.patterns for word in ("--bucket", pattern)]
    words += [word for key in options.keys for word in ("--key", key)]
    words += ["--keys-from", file.name] if file else []
    words += ["--prefix", options.prefix] if options.prefix else []
    now_s = destination.clock.now_s
    start_s = ceil(now_s())
    while now_s() < start_s + _MARK_DELAY_S:
        sleep_poll_interval()
    return lambda: " ".join(
        map(quote_shell_word, [*words, "--written-between", utc_text(start_s), utc_text(ceil(now_s()))])
    )


def print_result(backup: Backup, plan: KeyPlan, seconds: float, undo: str | None, as_json: bool) -> bool:
    """Return False if keys were left."""
    left = write_left_keys("restore", plan.left_keys())
    result = _Result(
        backup.id,
        _bucket_plans(plan),
        round(seconds, 1),
        selected=sum(counts.total() for counts in plan.counts.values()),
        keys=plan.total(*COPIES),
        deleted=plan.total("delete"),
        equal=plan.total("equal"),
        expired=plan.total("expired"),
        left=left.total,
        left_file=left.file,
        undo=undo,
    )
    show_document(result, as_json, partial(_print_text, backup.title, left))
    return not left.total


def _print_text(title: str, left: LeftKeys, result: _Result) -> None:
    click.echo(f"restored {result.keys:,} of {keys_text(result.selected)} to {title}")
    if result.deleted:
        click.echo(f"deleted {result.deleted:,}, which did not exist then")
    if result.equal:
        click.echo(f"{result.equal:,} already equal")
    if result.expired:
        click.echo(f"{result.expired:,} expired since. --expired-ttl restores them")
    for line in left.lines():
        show_message(line)
    if result.undo:
        click.echo(f"to undo: {result.undo}")
