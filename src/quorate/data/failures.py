"""The exception with which an operation ends if the store cannot carry it out, and common failures."""

from typing import Final

from quorate.base.errors import CallerError
from quorate.base.failure import Failure

NOT_SERVING: Final = Failure("unavailable", "nothing was done: this node is not serving requests; use another node")
BECOMING_CONFLICTS_NONE: Final = Failure(
    "unavailable", "nothing was done: the bucket is changing to conflicts=none; try again"
)
BECAME_ALWAYS_WRITABLE: Final = Failure(
    "unavailable", "nothing was done: the bucket has just become always writable; try again"
)
BECAME_CONFLICTS_NONE: Final = Failure("unavailable", "the bucket has just changed to conflicts=none; try again")


class Failed(Exception):
    """Raised when the store answers a request with a `Failure`."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure.message)
        self.failure = failure


class Abandoned(CallerError):
    """Long work has stopped because its client has left, and has changed nothing. As after any `CallerError`, the
    transactions that shared its commit group run again without it."""

    def __init__(self) -> None:
        super().__init__("the command was stopped, because the client closed the connection while it waited")
