"""Runs a command, or one of its steps, and turns its end into an outcome.

This lies above the commands. Their reads and writes pass through `session`, which lies below them.
- A command that fails after one of its writes reports "unknown", never "not done".
- A command's writes are announced when it ends (`events`).
"""

from collections.abc import Callable

from quorate.base import steps
from quorate.base.errors import CallerError, WrongType
from quorate.base.failure import Failure, error_code
from quorate.data.failures import Failed
from quorate.data.session import Operation, Session


def run_command[T](session: Session, operation: Operation[T], reply: Callable[[T | Failure], None]) -> None:
    """Start an operation. `reply` is called once, possibly before this returns."""
    steps.run(outcome_of(session, operation), reply)


async def outcome_of[T](session: Session, operation: Operation[T]) -> T | Failure:
    """Await an operation, and return its result or failure. In a transaction, a failed operation is rolled back."""
    try:
        if session.workspace is None:
            result = await operation
            if session.unannounced:
                session.announce_writes()
            return result
        with session.workspace.savepoint():
            return await operation
    except Failed as error:
        failure = error.failure
    except CallerError as error:
        failure = failure_of(error)
    return _end_failed_command(session, failure) if session.workspace is None else failure


def _end_failed_command(session: Session, failure: Failure) -> Failure:
    session.announce_writes()
    if failure.kind == "unknown":
        session.database.store.notifications.doubt()
    return failure.after(session.progress or "part of the command was applied") if session.has_written else failure


def failure_of(error: CallerError) -> Failure:
    return Failure("wrong type" if isinstance(error, WrongType) else "caller", str(error), code=error_code(error))
