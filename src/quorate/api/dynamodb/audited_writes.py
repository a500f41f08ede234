"""Passes the writes of items to the audit log (`api.write_log`)."""

from collections.abc import Sequence
from typing import NamedTuple

from quorate.api import write_log
from quorate.api.write_log import Result
from quorate.base.errors import CallerError
from quorate.data.session import Failed, Operation, Session
from quorate.data.tables.errors import TableError
from quorate.data.tables.writes import CHECK, CONDITION_FAILED, DUPLICATE_ITEM, TransactionCancelled, Write


class ItemAudit(NamedTuple):
    """Logs the writes of one request, whose operation is `command`."""

    log: write_log.WriteLog
    writer: write_log.Writer
    command: str

    async def run[T](self, session: Session, writes: Sequence[Write], operation: Operation[T]) -> T:
        """Await the `operation` that applies `writes`, and log them. It returns None if an earlier attempt has."""
        result: Result | None = Result.UNKNOWN
        try:
            written = await operation
            result = None if written is None else Result.OK
            return written
        except (Failed, CallerError) as error:
            result = Result.UNKNOWN if session.has_written else _result_of(error)
            raise
        finally:
            if result is not None:
                keys = [one.key for one in writes if one.kind != CHECK]
                self.log.log(self.writer, [write_log.Write(self.command, key, result) for key in keys])


def _result_of(error: Failed | CallerError) -> Result:
    if isinstance(error, Failed):
        return Result.UNKNOWN if error.failure.kind == "unknown" else Result.FAILED
    errors = error.errors if isinstance(error, TransactionCancelled) else [error]
    is_unmet = any(isinstance(one, TableError) and one.kind in (CONDITION_FAILED, DUPLICATE_ITEM) for one in errors)
    return Result.UNCHANGED if is_unmet else Result.FAILED
