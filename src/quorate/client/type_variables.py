"""The type parameters of buckets and of their results. Each defaults to `Any`.

A bucket has two, because `Any | None` would make type checkers reject programs that use a bucket without a type.
"""

from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    import typing_extensions  # Type checkers know it without an installation. `typing` has defaults from Python 3.13.

    Written = typing_extensions.TypeVar("Written", default=Any)
    Read = typing_extensions.TypeVar("Read", default=Any)
else:
    Written = TypeVar("Written")
    Read = TypeVar("Read")
