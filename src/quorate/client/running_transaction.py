"""Lets calls through `Client.bucket` find the transaction whose function makes them.

Such a read joins the transaction. Such a write is refused: it would take effect in each run of the function, even if
the transaction fails.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, Final, Protocol

from quorate.base.errors import CallerError


class _Transaction(Protocol):
    _has_committed: bool

    async def _join_read(self, calls: object, bucket: bytes, key: object, reply: list[Any]) -> list[Any]: ...

    async def _watch_key(self, calls: object, bucket: bytes, key: object) -> None: ...


RUNNING_TRANSACTION: Final[ContextVar[_Transaction | None]] = ContextVar("quorate_transaction", default=None)
"""The transaction whose function runs in this thread or task, or has started this task."""


def refuse_write_in_transaction() -> None:
    """Raise `CallerError` in a transaction's function, and in the tasks that it has started, unless that run has
    committed. The commit itself is sent outside the function."""
    transaction = RUNNING_TRANSACTION.get()
    if transaction is not None and not transaction._has_committed:
        raise CallerError(
            "nothing was written, because this write is not part of the transaction whose function makes it. Write "
            "through tx.bucket(name), or after the transaction"
        )
