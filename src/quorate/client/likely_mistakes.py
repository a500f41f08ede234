"""Warns of calls that are valid, and that lose or repeat a change in most programs that make them.

Refusing them would break the few programs that mean them. So would the `warnings` module, where warnings are errors.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Final, Protocol

_PLACES_MAX: Final = 1_000
_warned_places: Final[set[tuple[str, int]]] = set()


class _Transaction(Protocol):
    _is_open: bool

    def _note_outside_read(self, calls: object, bucket: bytes, key: object) -> None: ...


RUNNING_TRANSACTION: Final[ContextVar[_Transaction | None]] = ContextVar("quorate_transaction", default=None)
"""The transaction whose function runs in this thread or task, or has started this task."""


def warn_if_in_transaction() -> None:
    """Warn if a transaction's function makes the write that is about to be sent. A transaction's own writes are not
    sent until the function has ended."""
    transaction = RUNNING_TRANSACTION.get()
    if transaction is not None and transaction._is_open:
        _warn_once(
            "this write is not part of the transaction whose function makes it. It takes effect even if the "
            "transaction fails, and again each time the function runs. Write through tx.bucket(name), or after the "
            "transaction"
        )


def note_read_if_in_transaction(calls: object, bucket: bytes, key: object) -> None:
    """Let the running transaction, if any, remember that its function has read `key` without it."""
    transaction = RUNNING_TRANSACTION.get()
    if transaction is not None and transaction._is_open:
        transaction._note_outside_read(calls, bucket, key)


def warn_of_outside_read() -> None:
    _warn_once(
        "this key was read outside the transaction that now writes it, so the write can overwrite another client's "
        "change. Read it through tx.bucket(name)"
    )


def warn_if_copy_has_changed(earlier: object, fresh: object, decode: Callable[[], object]) -> None:
    """Warn if the program has changed the `earlier` copy of a `Got.value`, and now reads a `fresh` one."""
    with suppress(Exception):  # Some values, such as NumPy's arrays, cannot be compared.
        # Decode a third copy, because NaN and a class without `__eq__` differ even from an unchanged one.
        if earlier != fresh and fresh == decode():
            _warn_once(
                "each use of .value decodes a new copy, which lacks the changes made to the previous one. Keep the "
                "copy in a variable: value = got.value"
            )


def warn_of_tested_handle() -> None:
    _warn_once("this object only names a key, so it is always true. Test the result of its get() or size()")


def warn_if_compared_with_contents(other: object) -> None:
    if isinstance(other, int | float | dict | set | frozenset | list):
        _warn_once("this object only names a key, so it equals no value. Compare the result of its get() or all()")


def warn_of_replaced_collection() -> None:
    _warn_once(
        "this key was read as a map, set or other collection, and put replaces it with plain JSON. To keep its type, "
        'pass the content_type that get has returned. If you mean JSON, pass content_type="application/json"'
    )


def _warn_once(message: str) -> None:
    """Log `message` with the application's line that has called the client, once for each line."""
    frame = sys._getframe()
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith("quorate."):
        frame = frame.f_back
    place = frame.f_code.co_filename, frame.f_lineno
    if place not in _warned_places and len(_warned_places) < _PLACES_MAX:
        _warned_places.add(place)
        warn(f"{place[0]}:{place[1]}: {message}")


def warn(message: str) -> None:
    import logging  # noqa: PLC0415 (a short program should not wait for this import)

    logging.getLogger("quorate.client").warning("%s", message)
