"""Operation ids: how a node recognises a write that a client repeats."""

from __future__ import annotations

from typing import Final

from quorate.core.causality.dotted_version_vectors import has_operation
from quorate.core.errors import CallerError
from quorate.core.record import TOMBSTONE, Record, Sibling
from quorate.core.store import PutRequest

FOREIGN_CONTEXT: Final = (
    "this context belongs to another key: pass the context that a get or put of this key gave, or none to replace what "
    "is there"
)
ANOTHER_WRITE: Final = (
    "this operation id belongs to another write of this key: give an operation id of its own for each write, and the "
    "same one only to repeat it"
)
ENDED: Final = (
    "a write with this operation id was done, and has been replaced or deleted since: give each write an operation id "
    "of its own"
)
FORGOTTEN: Final = "an earlier attempt may have been done, and the key has changed too much since to tell; read the key"


def done_before(record: Record, request: PutRequest) -> Sibling | None:
    """What `request` has written already, if it is a retry. Raises `CallerError` if its id is that of another write."""
    done = has_operation(record, request.operation)
    if done is not None and (
        (done.kind == TOMBSTONE) != request.delete
        or done.value != request.value
        or done.content_type != request.content_type
    ):
        raise CallerError(ANOTHER_WRITE)
    return done
