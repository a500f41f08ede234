"""Describes unfinished restores (`metadata.restores`), for `quorate status`, the dashboard and errors."""

from collections.abc import Sequence

from quorate.base.keyspace import ALL_BUCKETS
from quorate.base.plain_text import names_text, printable_line
from quorate.interface.reports.documents import RestoreStatus
from quorate.metadata.bucket_epochs import Restore
from quorate.metadata.restores import abort_command


def restore_status(number: int, restore: Restore) -> RestoreStatus:
    effect = f", so clients get LOADING from {_describe_buckets(restore.loading)}" if restore.loading else ""
    return RestoreStatus(
        number,
        restore.mode,
        buckets=[printable_line(name) or None for name in restore.buckets],
        loading=[printable_line(name) or None for name in restore.loading],
        text=f"Restore {number} of {_describe_buckets(restore.buckets)} is unfinished{effect}",
        finish_command=printable_line(restore.command),
        abort_command=abort_command(number),
    )


def describe_with_remedies(restore: RestoreStatus) -> str:
    return (
        f"{restore.text}. If its command has stopped, finish it with `{restore.finish_command}`, or abort it with "
        f"`{restore.abort_command}`."
    )


def _describe_buckets(names: Sequence[bytes]) -> str:
    return "all buckets" if ALL_BUCKETS in names else names_text([printable_line(name) for name in names])
