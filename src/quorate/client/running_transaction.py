"""Lets calls through `Client.bucket` find the transaction whose function makes them.

Such a read joins the transaction. Such a write is refused: it would take effect in each run of the function, even if
the transaction fails.

A task inherits the transaction with its context, but a thread does not, and Python does not reveal who has started it.
So the first transaction wraps `Thread.start` and `ThreadPoolExecutor.submit`. Outside a transaction's function, both
work as before. Rejected: suspecting every thread that is younger than the transaction, which would refuse the writes of
a server that starts a thread for each request.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache, partial, wraps
from typing import Any, Final, Protocol

from quorate.base.errors import CallerError


class _Transaction(Protocol):
    _is_open: bool
    _has_committed: bool

    async def _join_read(self, calls: object, bucket: bytes, key: object, reply: list[Any]) -> list[Any]: ...

    async def _watch_key(self, calls: object, bucket: bytes, key: object) -> None: ...


RUNNING_TRANSACTION: Final[ContextVar[_Transaction | None]] = ContextVar("quorate_transaction", default=None)
"""The transaction whose function runs in this thread or task, or has started it."""
_IS_STARTED_THREAD: Final = ContextVar("quorate_started_thread", default=False)


def refuse_write_in_transaction() -> None:
    """Raise `CallerError` in a transaction's function, and in the tasks that it has started, unless that run has
    committed. The commit itself is sent outside the function.

    A thread that the function has started is refused only until the function ends, as it may go on to serve others.
    """
    transaction = RUNNING_TRANSACTION.get()
    if transaction is None or transaction._has_committed:
        return
    if transaction._is_open or not _IS_STARTED_THREAD.get():
        raise CallerError(
            "nothing was written, because this write is not part of the transaction whose function makes it. Write "
            "through tx.bucket(name), or after the transaction"
        )


@cache
def let_threads_inherit_transactions() -> None:
    """Pass the running transaction on to the threads that its function starts, and to the work that it submits."""
    from concurrent.futures import ThreadPoolExecutor  # noqa: PLC0415 - slow to import, and only needed here

    start_thread = threading.Thread.start
    submit_work: Callable[..., Any] = ThreadPoolExecutor.submit

    @wraps(start_thread)
    def start(thread: threading.Thread) -> None:
        if (transaction := RUNNING_TRANSACTION.get()) is not None and transaction._is_open:
            thread.run = partial(_run_for, transaction, thread.run)  # type: ignore[method-assign]
        start_thread(thread)

    @wraps(submit_work)
    def submit(pool: ThreadPoolExecutor, work: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
        if (transaction := RUNNING_TRANSACTION.get()) is None or not transaction._is_open:
            return submit_work(pool, work, *arguments, **options)
        # The pool may start a thread now, which belongs to no transaction.
        return _run_for(None, submit_work, pool, partial(_run_for, transaction, work), *arguments, **options)

    threading.Thread.start = start  # type: ignore[method-assign, assignment]
    ThreadPoolExecutor.submit = submit  # type: ignore[method-assign, assignment]


def _run_for(transaction: _Transaction | None, work: Callable[..., Any], /, *arguments: Any, **options: Any) -> Any:
    running, started = RUNNING_TRANSACTION.set(transaction), _IS_STARTED_THREAD.set(True)
    try:
        return work(*arguments, **options)
    finally:
        _IS_STARTED_THREAD.reset(started)
        RUNNING_TRANSACTION.reset(running)
