"""Finds the keys that the `WHERE` clause of a PartiQL statement selects, so that it reads no more than it needs."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import product
from math import prod
from typing import Final, NamedTuple

from quorate.data.tables.errors import KeyMismatch, TableError, invalid
from quorate.data.tables.expressions.syntax import Call, Constant, Node, Path
from quorate.data.tables.key_ranges import KeyCondition, KeyRange, parse_key_condition, range_of
from quorate.data.tables.table import Index, KeySchema, Table
from quorate.data.tables.values import Item, Value, comparable_bytes

PARTITION_KEYS_MAX: Final = 50
"""DynamoDB's limit on the partition keys that one `SELECT` names."""
_LISTED_KEYS_MAX: Final = 500
"""The most sort keys that a statement looks up one by one. With more, it reads the whole range that they span."""
_WRONG_KEY_TYPE_ERROR: Final = "Key attribute's data type should match its data type in table's schema"


class Query(NamedTuple):
    """The part of a table or index that a `SELECT` reads for one partition key."""

    partition_key: Value
    places: KeyRange
    equalities: dict[str, KeyCondition]
    """The values of the partition key, and of the first attributes of the sort key if the clause fixes them."""


def split_off_primary_key(table: Table, where: Node | None) -> tuple[Item, Node | None] | None:
    """Split a clause into a whole primary key and the remaining condition. Returns None if it names no such key."""
    key: Item = {}
    others: list[Node] = []
    for part in _conjuncts(where):
        name, condition = _as_key_condition(part)
        if condition.operator == "=" and name in dict(table.key_schema) and name not in key:
            key[name] = condition.values[0]
        else:
            others.append(part)
    if len(key) < len(table.key_schema):
        return None
    for name, kind in table.key_schema:
        _check_key_type(name, kind, [key[name]])
    table.check_key(key)
    return key, Call("AND", tuple(others)) if others else None


def queries_of(table: Table, index: Index | None, where: Node | None, descending: bool) -> list[Query] | None:
    """One query for each partition key that the clause allows, in order. Returns None if it needs a scan.

    The queries can find more items than the clause selects, so the caller also applies it as a filter.
    """
    schema, choices = (index or table).schema, []
    for name, kind in schema.partition:
        values = None if where is None else _possible_values(where, name)
        if values is None:
            return None
        _check_key_type(name, kind, values)
        choices.append([value for _, value in sorted({comparable_bytes(one): one for one in values}.items())])
    if prod(map(len, choices)) > PARTITION_KEYS_MAX:
        raise invalid(f"A statement can name at most {PARTITION_KEYS_MAX} partition keys. Split it into several")
    fixed, bounds = _sort_conditions(schema, where)
    found = []
    for chosen in product(*choices):
        keys = {name: KeyCondition("=", [value]) for (name, _), value in zip(schema.partition, chosen, strict=True)}
        ranges = [range_of(table, index, keys | fixed | bound) for bound in bounds or [{}]]
        if places := _intersect_ranges(ranges):
            found.append(Query(chosen[0], places, keys | fixed))
    return found[::-1] if descending else found


def split_by_sort_key(
    table: Table, index: Index | None, where: Node | None, queries: list[Query], reverse: bool
) -> Iterator[Query]:
    """Split each query into one for each sort key that the clause lists with `IN` or `OR`."""
    for query in queries:
        ranges = _listed_ranges(table, index, where, query.equalities)
        if ranges is None:
            yield query
            continue
        if len(ranges) * len(queries) > _LISTED_KEYS_MAX:
            ranges = [KeyRange(ranges[0].prefix, ranges[0].start, ranges[-1].stop)]
        for listed in reversed(ranges) if reverse else ranges:
            if places := _intersect_ranges([query.places, listed]):
                yield query._replace(places=places)


def _listed_ranges(
    table: Table, index: Index | None, where: Node | None, equalities: dict[str, KeyCondition]
) -> list[KeyRange] | None:
    """Return one key range for each value that the clause lists for the next sort attribute, in order. Returns None if
    it lists no values."""
    name = next((name for name, _ in (index or table).schema.sort if name not in equalities), None)
    if where is None or name is None or (values := _possible_values(where, name, equalities)) is None:
        return None
    ranges = set()
    for value in values:
        with suppress(TableError):  # A value that is not a valid key matches no item.
            ranges.add(range_of(table, index, equalities | {name: KeyCondition("=", [value])}))
    return sorted(ranges)


def _intersect_ranges(ranges: list[KeyRange]) -> KeyRange | None:
    start, stop = max([one.start for one in ranges]), min([one.stop for one in ranges if one.stop], default=b"")
    return KeyRange(ranges[0].prefix, start, stop) if not stop or start < stop else None


def sort_directions(schema: KeySchema, where: Node | None, order: Sequence[tuple[str, bool]]) -> tuple[bool, bool]:
    """Return whether `ORDER BY` makes the partition keys descend, and whether it makes the sort keys descend.

    Raises `TableError` unless reading the keys in those directions gives the requested order.
    """
    if not order:
        return False, False
    if where is None:
        raise invalid("Must have WHERE clause in the statement when using ORDER BY clause.")
    for name, _ in order:
        if name not in dict(schema.attributes):
            raise invalid(f"Variable reference {name} in ORDER BY clause must be part of the primary key")
    counts = {name: len(_possible_values(where, name) or ()) for name, _ in schema.attributes}
    if not all(counts[name] for name, _ in schema.partition):
        raise invalid("Must have at least one non-optional hash key condition in WHERE clause when using ORDER BY.")
    varying = [name for name, count in counts.items() if count != 1]
    wanted = {name: descends for name, descends in order if name in varying}
    partition, sort = [{wanted[name] for name, _ in part if name in wanted} for part in (schema.partition, schema.sort)]
    if list(wanted) != varying[: len(wanted)] or len(partition) > 1 or len(sort) > 1:
        rule = "in the order of the key schema, and with one direction for the hash key and one for the range key"
        raise invalid(f"ORDER BY must begin with the first key attribute that can have several values, {rule}")
    return any(partition), any(sort)


def _sort_conditions(
    schema: KeySchema, where: Node | None
) -> tuple[dict[str, KeyCondition], list[dict[str, KeyCondition]]]:
    """Return the clause's equality conditions on the leading sort key attributes, and up to two range conditions on the
    next attribute."""
    conditions = [_as_key_condition(part) for part in _conjuncts(where)]
    fixed: dict[str, KeyCondition] = {}
    for name, kind in schema.sort:
        own = [condition for attribute, condition in conditions if attribute == name]
        _check_key_type(name, kind, [value for condition in own for value in condition.values])
        equality = next((condition for condition in own if condition.operator == "="), None)
        if equality is None:
            return fixed, [{name: condition} for condition in own[:2]]
        fixed[name] = equality
    return fixed, []


def _possible_values(node: Node, name: str, given: dict[str, KeyCondition] | None = None) -> list[Value] | None:
    """Return the values that a condition allows for the attribute `name`, or None if it does not enumerate them.

    Branches of the condition that contradict the `given` equalities are ignored.
    """
    assert isinstance(node, Call), "a condition is an operator or a function"
    if node.name in ("AND", "OR"):
        listed = [values for operand in node.operands if (values := _possible_values(operand, name, given)) is not None]
        if node.name == "AND":
            return min(listed, key=len) if listed else None
        return [value for values in listed for value in values] if len(listed) == len(node.operands) else None
    for other, (_, (value,)) in (given or {}).items():
        allowed = _possible_values(node, other)
        if allowed and not any(
            one.keys() == value.keys() and comparable_bytes(one) == comparable_bytes(value) for one in allowed
        ):
            return []
    constants = [operand.value for operand in node.operands if isinstance(operand, Constant)]
    compared = node.operands if node.name == "=" else node.operands[:1] if node.name == "IN" else ()
    return constants if Path((name,)) in compared and len(constants) == len(node.operands) - 1 else None


def _conjuncts(node: Node | None) -> Iterator[Call]:
    """The conditions that are joined by `AND` at the top of a clause."""
    if isinstance(node, Call) and node.name == "AND":
        for operand in node.operands:
            yield from _conjuncts(operand)
    elif isinstance(node, Call):
        yield node


def _as_key_condition(call: Call) -> tuple[str, KeyCondition]:
    """Return the attribute that a condition restricts, and the restriction. The name is "" if `call` is not a valid key
    condition."""
    try:
        return parse_key_condition(call)
    except TableError:
        return "", KeyCondition("", ())


def _check_key_type(name: str, kind: str, values: Sequence[Value]) -> None:
    if any(kind not in value for value in values):
        raise KeyMismatch(f"{_WRONG_KEY_TYPE_ERROR}: Key {name}")
