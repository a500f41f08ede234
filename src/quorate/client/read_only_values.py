"""The dicts and lists that `map[field]` returns. They refuse changes, which would not reach the map.

Writing each change through instead would race with other clients, and store what a program meant as its own copy.
"""

from __future__ import annotations

from typing import Any, NoReturn


def _refuse_change(*_: object, **__: object) -> NoReturn:
    raise TypeError(
        "this value is a read-only copy of a map's field. To change the field, use value = map.get(field), change the "
        "value, and assign map[field] = value"
    )


class _ReadOnlyDict(dict[Any, Any]):
    __setitem__ = __delitem__ = clear = pop = popitem = setdefault = update = _refuse_change

    def __ior__(self, other: Any) -> Any:  # type: ignore[misc]
        """Return a new dict, which `map[field] |= other` then stores."""
        return {**self, **dict(other)}

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)


class _ReadOnlyList(list[Any]):
    __setitem__ = __delitem__ = append = clear = extend = insert = pop = remove = reverse = sort = _refuse_change

    def __iadd__(self, other: Any) -> Any:  # type: ignore[misc]
        """Return a new list, which `map[field] += other` then stores."""
        return [*self, *other]

    def __imul__(self, count: Any) -> Any:  # type: ignore[misc]
        return list(self) * count

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (list(self),)


def make_read_only(value: Any) -> Any:
    """Return an equal value whose dicts and lists refuse changes. `copy.deepcopy` gives plain ones again."""
    if type(value) is dict:
        return _ReadOnlyDict(zip(value, map(make_read_only, value.values()), strict=True))
    if type(value) is list:
        return _ReadOnlyList(map(make_read_only, value))
    return value
