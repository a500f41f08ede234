"""Counts everything that a node holds, by kind. It has no list of the kinds, so it also finds those that are new.

A kind of row is named by its space and the word that begins its key: `META stamps`. A table in memory is named by the
attribute that holds it: `PageCache._cache`. That includes the ring's metadata: `BucketEpochs.buckets`.
"""

import gc
import re
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from enum import Enum
from functools import cache, partial
from types import BuiltinMethodType, CellType, CoroutineType, FunctionType, MethodType
from typing import Final

from quorate.base.ports import Space
from quorate_testing.sim.cluster.cluster import Machine
from quorate_testing.sim.leaks.bounds import OPAQUE

_FIRST_WORD: Final = re.compile(rb"[a-z_]*")
_CONTAINERS: Final = (dict, list, set, frozenset, deque)


def sizes_of(machine: Machine) -> Counter[str]:
    """Return the number of rows of each kind on the machine's disk, and of entries in each table of its process."""
    rows = Counter(_kind_of_row(space, key) for space, keys in machine.disk.keys.items() for key in keys)
    return rows + count_entries([machine.node, *machine.front_ends])


def _kind_of_row(space: Space, key: bytes) -> str:
    if space is not Space.META:
        return space.name
    word = _FIRST_WORD.findall(key)[0]
    return f"META {word.decode() or key[:2].hex()}"


def count_entries(roots: Iterable[object]) -> Counter[str]:
    """Count the entries of all containers that the product's objects reach from `roots`."""
    sizes: Counter[str] = Counter()
    seen: dict[int, object] = {}
    waiting = deque(("", root) for root in roots)
    while waiting:
        name, value = waiting.popleft()
        if isinstance(value, (bytes, str, int, float, Enum, type)) or id(value) in seen:
            continue
        seen[id(value)] = value
        if isinstance(value, _CONTAINERS):
            sizes[name] += len(value)
        if name not in OPAQUE:
            waiting.extend(_parts_of(name, value))
    return sizes


def _parts_of(name: str, value: object) -> Iterator[tuple[str, object]]:
    kind: type = type(value)
    if isinstance(value, dict):
        yield from ((name, part) for pair in value.items() for part in pair)
    elif isinstance(value, (*_CONTAINERS, tuple)):
        yield from ((name, part) for part in value)
    elif isinstance(value, FunctionType):
        yield from ((name, cell) for cell in value.__closure__ or () if _is_product(value.__module__))
    elif isinstance(value, partial):
        yield from ((name, part) for part in (value.func, *value.args, *value.keywords.values()))
    elif isinstance(value, (CellType, CoroutineType)):
        yield from ((name, part) for part in gc.get_referents(value))
    elif isinstance(value, (MethodType, BuiltinMethodType)):
        yield name, value.__self__
    if _is_product(kind.__module__):
        for attribute in (*_declared_attributes(kind), *getattr(value, "__dict__", ())):
            yield f"{kind.__name__}.{attribute}", getattr(value, attribute, None)


def _is_product(module: object) -> bool:
    # The class of a compiled closure has a descriptor in place of its module's name.
    return isinstance(module, str) and module.startswith("quorate.")


@cache
def _declared_attributes(kind: type) -> list[str]:
    lists = ("__slots__", "__struct_fields__", "__mypyc_attrs__")
    names = {
        name
        for base in kind.__mro__
        if _is_product(base.__module__)
        for one in lists
        for name in getattr(base, one, ())
    }
    return sorted(names - {"__dict__", "__weakref__"})
