"""Looks into a write of any kind (`values.requests`), for the checks that all kinds pass."""

from operator import attrgetter
from typing import Any, Final, TypeIs

from msgspec import Struct
from msgspec.structs import replace

from quorate.values.elements.changes import ALWAYS, IF_UNCHANGED, Change, adds_data
from quorate.values.requests import (
    ChangeElements,
    CommitHeld,
    DataWrite,
    ExpiryByConsensus,
    FetchAndHold,
    Inquiry,
    PutRequest,
    RunPrograms,
    TransactionRequest,
    TransactionStep,
    TransactionWrite,
    WriteEnvelope,
    WriteRequest,
)
from quorate.values.step_types import Guard, LockedWrite, Step, Validate, WritingStep

_OPTIONS: Final = tuple([name for name in WriteEnvelope.__struct_fields__ if name not in ("bucket", "key")])
_read_options: Final = attrgetter(*_OPTIONS)


def is_transactional(request: object) -> TypeIs[TransactionRequest]:
    kind = type(request)
    return kind is TransactionStep or kind is TransactionWrite or kind is RunPrograms


def is_ordinary(request: WriteEnvelope) -> bool:
    """True unless `request` is a part of the commit protocol, or runs programs."""
    if type(request) is TransactionWrite:
        return type(request.step) is LockedWrite
    return type(request) is not TransactionStep and type(request) is not RunPrograms


def uses_hold(request: object) -> TypeIs[FetchAndHold | CommitHeld]:
    return type(request) is FetchAndHold or type(request) is CommitHeld


def needs_leader(request: WriteRequest) -> bool:
    """True if `request` was made or numbered for a `conflicts=none` bucket, which may be always writable by now."""
    return request.delivery is not None or type(request) is ExpiryByConsensus or is_transactional(request)


def data_write_of(request: WriteRequest) -> DataWrite | None:
    """Return the put or the changes that `request` is or carries, or None if it brings no data."""
    if type(request) is PutRequest or isinstance(request, ChangeElements):
        return request
    return request.write if type(request) is TransactionWrite else None


def changes_of(request: WriteRequest) -> tuple[Change, ...]:
    if type(request) is PutRequest:
        return ()
    if isinstance(request, ChangeElements):
        return request.changes
    return changes_of(request.write) if type(request) is TransactionWrite else ()


def value_bytes_of(request: WriteRequest) -> int:
    """Return the size of the whole value that `request` writes, or 0 if it writes none."""
    if type(request) is PutRequest:
        return len(request.value)
    return value_bytes_of(request.write) if type(request) is TransactionWrite else 0


def condition_of(request: WriteRequest) -> int:
    """Return the condition of `request`. An inquiry counts as a write whose condition never holds."""
    if type(request) is TransactionStep:
        return IF_UNCHANGED if type(request.step) in (Guard, Validate) else ALWAYS
    write = data_write_of(request)
    if write is not None:
        return write.condition
    return IF_UNCHANGED if type(request) is Inquiry else ALWAYS


def publication_of(request: WriteRequest) -> bytes:
    write = data_write_of(request)
    return b"" if write is None else write.publication


def step_of(request: object) -> Step | None:
    if type(request) is TransactionStep:
        return request.step
    return request.step if type(request) is TransactionWrite else None


def may_grow(request: WriteRequest) -> bool:
    """True if `request` can add data. A requeue only returns what a pop has removed."""
    write = data_write_of(request)
    if write is None or request.is_requeue:
        return False
    return not write.delete if type(write) is PutRequest else any(map(adds_data, write.changes))


def options_of(write: Struct) -> dict[str, Any]:
    """Return the envelope of a typed or flat write as keyword arguments, without its bucket and key."""
    return dict(zip(_OPTIONS, _read_options(write), strict=True))


def with_step(write: DataWrite, step: WritingStep) -> TransactionWrite:
    return TransactionWrite(write.bucket, write.key, step, write, **options_of(write))


def routed_write(request: TransactionWrite) -> DataWrite:
    """Return the step's write, with the bucket's epoch and the id that the step has got on its way."""
    return replace(request.write, bucket=request.bucket, delivery=request.delivery)
