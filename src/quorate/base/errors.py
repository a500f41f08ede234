"""The exceptions that Quorate raises.

A request has three outcomes: done (no error), *not done* (`CallerError`, `ConditionNotMet`, `Unavailable`) and
*unknown* (`OutcomeUnknown`). Our own bugs raise assertions, never these classes.
"""

from collections.abc import Callable
from typing import Any


class QuorateError(Exception):
    """Root of everything that Quorate raises on purpose."""

    code: str = ""
    """A fixed word for the cause, such as `sibling-limit`, if the error has one. Branch on this, not on the text."""


def with_code[Error: QuorateError](error: Error, code: str) -> Error:
    error.code = code
    return error


class CallerError(QuorateError):
    """The caller's input is wrong; nothing was done, and asking again unchanged will not help."""


class WrongType(CallerError):
    """The key holds a value of another type."""


class BucketFull(CallerError):
    """The bucket has reached its `max_size`, or the cluster its `maxmemory`. Delete keys, or raise the limit."""


class Forbidden(CallerError):
    """The user lacks the permission for this request."""


class ConditionNotMet(QuorateError):
    """The key does not meet the write's condition, so nothing was done."""

    def __init__(self, message: str, got: Any = None) -> None:
        super().__init__(message)
        self.got = got
        """The key's current value, as a get returns it. Pass its `context` to the next attempt."""


class LockNotHeld(QuorateError):
    """The lock could not be taken in time, or it has expired and another client has taken it since."""


class Unavailable(QuorateError):
    """The request was not done and never will be: too few replicas could be reached. Asking again is safe."""


class Overloaded(Unavailable):
    """The node shed the request before doing anything; ask again after `retry_after_ms`."""

    def __init__(self, message: str, retry_after_ms: int = 100) -> None:
        super().__init__(message)
        self.retry_after_ms = retry_after_ms


class OutcomeUnknown(QuorateError):
    """A write may or may not have been done: it was sent to at least one replica, but no quorum answered in time."""

    __slots__ = ("repeat",)  # With a slot, pickling the error skips the callback, which cannot be pickled.

    def __init__(self, *details: object) -> None:
        super().__init__(*details)
        self.repeat: Callable[[float | None], Any] | None = None
        """The callback behind `retry`. The Python clients set it if the write is safe to repeat."""

    def retry(self, timeout_ms: float | None = None) -> Any:
        """Repeat the put or delete that raised this. If the first attempt was done as well, both count as one write.
        If the cluster cannot tell, the outcome stays unknown.

        Returns the new context, or raises what a put does. With the asynchronous client, await it.

        A change of a TTL, or of the fields or members of a collection, has no operation id. So its retry is a new
        write, which overrides any change of the same TTL, field or member since the first attempt.
        """
        if self.repeat is None:
            raise CallerError(
                "this call cannot be retried safely. Read the key, and then decide whether to write again"
            )
        return self.repeat(timeout_ms)


class BatchError(QuorateError):
    """`put_many` or `delete_many` has failed for some keys. The others were written."""

    def __init__(self, message: str, outcomes: dict[Any, str | QuorateError] | None = None) -> None:
        super().__init__(message)
        self.outcomes = outcomes or {}
        """For each key, its new context, or the error of its write."""

    @property
    def errors(self) -> dict[Any, QuorateError]:
        """The error of each key that has failed. An `OutcomeUnknown` among them has its `retry()`."""
        return {key: outcome for key, outcome in self.outcomes.items() if isinstance(outcome, QuorateError)}


class SiblingsError(QuorateError):
    """The caller asked for a single value, but the key holds several concurrent ones."""


class PeerError(QuorateError):
    """A peer broke the protocol; its connection is closed."""


class StorageError(QuorateError):
    """The node's own disk has failed (ENOSPC, EIO, read-only). The node stops accepting writes."""


class DamagedRecord(StorageError):
    """A stored record does not match its checksum. It is never returned; the replica counts as not having it."""


class DamagedBlock(DamagedRecord):
    """A block of the store in `path` does not match its checksum."""

    def __init__(self, message: str, path: object) -> None:
        super().__init__(message)
        self.path = str(path)


class StartupError(QuorateError):
    """A node cannot start; the message names the cause and the next step."""


class DamagedStore(StartupError):
    """The store's files are damaged. `reason` states only the cause, whereas the message also advises a next step."""

    def __init__(self, message: str, reason: str) -> None:
        super().__init__(message)
        self.reason = reason


class NewerFormat(StartupError):
    """A file or directory was written by a newer Quorate. Do not change it, skip it, or treat it as damaged."""

    def __init__(self, path: object, evidence: str) -> None:
        super().__init__(path, evidence)

    def __str__(self) -> str:
        path, evidence = self.args
        return f"{path} was written by a newer version of Quorate: {evidence}. Use that version, or a later one"
