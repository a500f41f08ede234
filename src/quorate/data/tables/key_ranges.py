"""Turns the key condition of a query into a range of bytes."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.data.tables.errors import invalid, invalid_parameter
from quorate.data.tables.expressions.syntax import Call, Constant, Node, Path
from quorate.data.tables.primary_keys import SORT_SEPARATOR
from quorate.data.tables.table import Index, KeySchema, Table, check_key_value
from quorate.data.tables.values import Value, comparable_bytes
from quorate.values.indexes.item_keys import PART_END, escape_part

_MIRRORED_OPERATORS: Final = {"=": "=", "<": ">", "<=": ">=", ">": "<", ">=": "<="}
_KEY_OPERATORS: Final = (*_MIRRORED_OPERATORS, "BETWEEN", "begins_with")
_INVALID_CONDITION_ERROR: Final = "Invalid condition in KeyConditionExpression: "
UNSUPPORTED_CONDITION_ERROR: Final = "Query key condition not supported"


class KeyCondition(NamedTuple):
    operator: str
    values: Sequence[Value]


class KeyRange(NamedTuple):
    """A range of places: those that consist of `prefix` and a suffix with start ≤ suffix < stop.

    An item's *place* is the byte string by which it is sorted. In a table, that is the item's key. In an index, it is
    the encoded index key followed by the item's key.
    """

    prefix: bytes
    start: bytes = b""
    stop: bytes = b""
    """If it is empty, the range has no upper bound."""

    def contains(self, place: bytes) -> bool:
        rest = place[len(self.prefix) :]
        return place.startswith(self.prefix) and self.start <= rest and (not self.stop or rest < self.stop)

    def after(self, place: bytes, reverse: bool) -> KeyRange:
        """The rest of the range after `place`, in the direction of reading."""
        rest = place[len(self.prefix) :]
        return self._replace(stop=rest) if reverse else self._replace(start=rest + b"\x00")


def split_key_conditions(expression: Node) -> dict[str, KeyCondition]:
    """Split a key condition into one condition for each attribute. Raises `TableError` if the parts are not joined by
    AND, or if two restrict the same attribute."""
    found: dict[str, KeyCondition] = {}
    waiting = [expression]
    while waiting:
        call = waiting.pop()
        assert isinstance(call, Call), "a condition is an operator or a function"
        if call.name == "AND":
            waiting += reversed(call.operands)
            continue
        name, condition = parse_key_condition(call)
        if found.setdefault(name, condition) is not condition:
            raise invalid(
                "Invalid KeyConditionExpression: KeyConditionExpressions must only contain one condition per key"
            )
    return found


def parse_key_condition(call: Call) -> tuple[str, KeyCondition]:
    """Return the attribute that a comparison restricts, and the restriction. Raises `TableError` if `call` is not a
    valid key condition."""
    operator, operands = call.name, call.operands
    if operator not in _KEY_OPERATORS:
        raise invalid(f"Invalid operator used in KeyConditionExpression: {operator}")
    if any(isinstance(operand, Call) for operand in operands):
        raise invalid("KeyConditionExpressions cannot contain nested operations")
    if operator in _MIRRORED_OPERATORS and isinstance(operands[0], Constant):
        operator, operands = _MIRRORED_OPERATORS[operator], operands[::-1]
    path, values = operands[0], [operand.value for operand in operands[1:] if isinstance(operand, Constant)]
    if not isinstance(path, Path):
        first = f"{operator} operator must have the key attribute as its first operand"
        raise invalid(
            _INVALID_CONDITION_ERROR + ("No key attribute specified" if operator in _MIRRORED_OPERATORS else first)
        )
    if len(values) < len(operands) - 1:
        raise invalid(f"{_INVALID_CONDITION_ERROR}Multiple attribute names used in one condition")
    if len(path.parts) > 1:
        raise invalid("KeyConditionExpressions cannot have conditions on nested attributes")
    return str(path.parts[0]), KeyCondition(operator, values)


def range_of(table: Table, index: Index | None, conditions: dict[str, KeyCondition]) -> KeyRange:
    """Return the range of a table or index that the key conditions select. Raises `TableError` if the conditions do not
    fit the key schema."""
    schema = (index or table).schema
    used = _conditions_in_key_order(schema, conditions)
    sorts = len(used) > len(schema.partition)
    equal = [comparable_bytes(condition.values[0]) for condition in (used[:-1] if sorts else used)]
    if index is None:
        prefix, separator = table.collection_prefix(equal[0]), SORT_SEPARATOR
    else:
        prefix, separator = b"".join([escape_part(part) + PART_END for part in equal]), b""
    if not sorts:
        return KeyRange(prefix)
    operator, values = used[-1]
    parts = [separator + (escape_part(part) if index else part) for part in map(comparable_bytes, values)]
    if operator == "begins_with":
        stem = parts[0].rstrip(b"\xff")
        return KeyRange(prefix, parts[0], stem and stem[:-1] + bytes([stem[-1] + 1]))
    # Items whose sort key encodes to `part` lie in the half-open range from `part + first` to `part + end`.
    first, end = (PART_END, b"\x00\x02") if index else (b"", b"\x00")
    start = b"" if operator in ("<", "<=") else parts[0] + (end if operator == ">" else first)
    stop = b"" if operator in (">", ">=") else parts[-1] + (first if operator == "<" else end)
    return KeyRange(prefix, start, stop)


def _check_sort_prefix(schema: KeySchema, conditions: dict[str, KeyCondition]) -> None:
    """Check that a condition on a sort attribute comes with equality conditions on all earlier sort attributes."""
    loose: list[str] = []
    for name, _ in schema.sort:
        if name in conditions and loose:
            needed = f"RANGE key attributes {', '.join(loose)} must have equality conditions specified in the query"
            raise invalid(f"{needed} because a condition is present on key attribute {name}")
        if name not in conditions or conditions[name].operator != "=":
            loose.append(name)


def _conditions_in_key_order(schema: KeySchema, conditions: dict[str, KeyCondition]) -> list[KeyCondition]:
    if len(conditions) > max(2, len(schema.attributes)):
        given, defined = f"The number of query conditions ({len(conditions)})", len(schema.attributes)
        raise invalid(f"{given} exceeds the number of key attributes defined in the schema ({defined})")
    _check_sort_prefix(schema, conditions)
    used = []
    for attribute in schema.attributes[: max(len(conditions), len(schema.partition))]:
        condition = conditions.get(attribute.name)
        if condition is None:
            raise invalid(f"Query condition missed key schema element: {attribute.name}")
        is_partition_key = attribute in schema.partition
        for value in condition.values:
            if attribute.kind not in value:
                raise invalid_parameter("Condition parameter type does not match schema type")
            check_key_value(attribute, value, is_partition_key)
        used.append(condition)
        if condition.operator != "=" and (is_partition_key or len(used) < len(conditions)):
            raise invalid(UNSUPPORTED_CONDITION_ERROR)
    if len(used) < len(conditions):
        raise invalid(UNSUPPORTED_CONDITION_ERROR)
    return used
