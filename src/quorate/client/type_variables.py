"""The type parameters of buckets and of their results. Each defaults to `Any`.

A bucket has two, because `Any | None` would make type checkers reject programs that use a bucket without a type.
"""

from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    # Type checkers can resolve this module even if it is not installed. `typing` supports defaults only from Python
    # 3.13.
    import typing_extensions

    Written = typing_extensions.TypeVar("Written", default=Any)
    Read = typing_extensions.TypeVar("Read", default=Any)
else:
    Written = TypeVar("Written")
    Read = TypeVar("Read")
