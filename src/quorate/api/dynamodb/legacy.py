"""Translates DynamoDB's legacy parameters, such as `Expected`, into the syntax trees that expressions are parsed
into."""

from collections.abc import Mapping
from typing import Final

from quorate.api.dynamodb.call import ATTRIBUTES, FLAG, TEXT, Document
from quorate.api.dynamodb.shapes import list_of, map_of, one_of, structure
from quorate.data.tables.errors import invalid, invalid_parameter
from quorate.data.tables.expressions.syntax import Action, Call, Constant, Node, Path
from quorate.data.tables.key_ranges import KeyCondition
from quorate.data.tables.values import (
    SCALAR_TYPES,
    SET_TYPES,
    TYPES,
    Value,
    canonical_value,
    check_name,
    comparable_bytes,
    kind_of,
)

_OPERATORS: Final[dict[str, tuple[str, tuple[str, ...]]]] = {
    "IN": ("IN", SCALAR_TYPES),
    "NULL": ("attribute_not_exists", ()),
    "BETWEEN": ("BETWEEN", SCALAR_TYPES),
    "LT": ("<", SCALAR_TYPES),
    "NOT_CONTAINS": ("contains", SCALAR_TYPES + ("BOOL", "NULL")),  # noqa: RUF005
    "EQ": ("=", TYPES),
    "GT": (">", SCALAR_TYPES),
    "NOT_NULL": ("attribute_exists", ()),
    "NE": ("<>", TYPES),
    "LE": ("<=", SCALAR_TYPES),
    "BEGINS_WITH": ("begins_with", ("S", "B")),
    "GE": (">=", SCALAR_TYPES),
    "CONTAINS": ("contains", SCALAR_TYPES + ("BOOL", "NULL")),  # noqa: RUF005
}
"""Legacy operator → (the same operator in expressions, the types of values that it accepts)."""

_COMPARISON_PARAMETERS: Final = {"AttributeValueList": list_of(ATTRIBUTES), "ComparisonOperator": one_of(*_OPERATORS)}
CONDITIONS_SHAPE: Final = map_of(structure("ComparisonOperator", **_COMPARISON_PARAMETERS))
EXPECTED_SHAPE: Final = map_of(structure(Value=ATTRIBUTES, Exists=FLAG, **_COMPARISON_PARAMETERS))
CONDITIONAL_OPERATOR: Final = one_of("OR", "AND")
ATTRIBUTE_UPDATES: Final = map_of(structure(Value=ATTRIBUTES, Action=one_of("ADD", "PUT", "DELETE")))
ATTRIBUTES_TO_GET: Final = list_of(TEXT, 1)


def condition_of(request: Document, parameter: str) -> Node | None:
    """Translate `Expected`, `QueryFilter` or `ScanFilter`, whichever `parameter` names, into a condition."""
    given: Mapping[str, Document] = request.get(parameter, {})
    if "ConditionalOperator" in request and not given:
        raise invalid("ConditionalOperator cannot be used without Filter or Expected")
    conditions = []
    for name, one in given.items():
        operator, values = _parse_comparison(_normalise_expected(name, one) if parameter == "Expected" else one)
        call = Call(_OPERATORS[operator][0], (Path((name,)), *map(Constant, values)))
        if operator == "NOT_CONTAINS":  # Unlike `NOT contains(…)`, it is false for a missing attribute.
            call = Call("AND", (Call("attribute_exists", call.operands[:1]), Call("NOT", (call,))))
        conditions.append(call)
    return Call(request.get("ConditionalOperator", "AND"), tuple(conditions)) if conditions else None


def key_conditions_of(given: Mapping[str, Document]) -> dict[str, KeyCondition]:
    comparisons = {name: _parse_comparison(one) for name, one in given.items()}
    if not comparisons:
        raise invalid("Conditions can be of length 1 or 2 only")
    if any(operator in ("NE", "IN") or operator.endswith(("NULL", "CONTAINS")) for operator, _ in comparisons.values()):
        raise invalid("Attempted conditional constraint is not an indexable operation")
    return {name: KeyCondition(_OPERATORS[operator][0], values) for name, (operator, values) in comparisons.items()}


def _normalise_expected(name: str, given: Document) -> Document:
    """Normalise an entry of `Expected` to a `ComparisonOperator` with an `AttributeValueList`."""
    operator, has_value, has_list = given.get("ComparisonOperator"), "Value" in given, "AttributeValueList" in given
    problem = ""
    if has_value and has_list:
        problem = "Value and AttributeValueList cannot be used together"
    elif operator and "Exists" in given:
        problem = "Exists and ComparisonOperator cannot be used together"
    elif operator and not (has_value or has_list or operator.endswith("NULL")):
        problem = f"Value or AttributeValueList must be used with ComparisonOperator: {operator}"
    elif not operator and has_list:
        problem = "AttributeValueList can only be used with a ComparisonOperator"
    elif not operator and given.get("Exists", True) and not has_value:
        problem = f"Value must be provided when Exists is {'true' if 'Exists' in given else 'null'}"
    elif not given.get("Exists", True) and has_value:
        problem = "Value cannot be used when Exists is false"
    if problem:
        raise invalid_parameter(f"{problem} for Attribute: {name}")
    values = [given["Value"]] if has_value else given.get("AttributeValueList", [])
    return {"ComparisonOperator": operator or ("EQ" if has_value else "NULL"), "AttributeValueList": values}


def _parse_comparison(given: Document) -> tuple[str, list[Value]]:
    operator, values = (
        given["ComparisonOperator"],
        [canonical_value(value) for value in given.get("AttributeValueList", ())],
    )
    count = {"NULL": 0, "NOT_NULL": 0, "BETWEEN": 2, "IN": max(1, len(values))}.get(operator, 1)
    if len(values) != count:
        raise invalid_parameter(f"Invalid number of argument(s) for the {operator} ComparisonOperator")
    if len(set(map(kind_of, values))) > 1:
        raise invalid_parameter("AttributeValues inside AttributeValueList must be of same type")
    if values and (kind := kind_of(values[0])) not in _OPERATORS[operator][1]:
        raise invalid_parameter(f"ComparisonOperator {operator} is not valid for {kind} AttributeValue type")
    if operator == "BETWEEN" and comparable_bytes(values[0]) > comparable_bytes(values[1]):
        raise invalid(
            "The BETWEEN condition was provided a range where the lower bound is greater than the upper bound"
        )
    return operator, values


def actions_of(given: Mapping[str, Document]) -> list[Action]:
    """Translate `AttributeUpdates` into the actions of an update expression."""
    actions = []
    for name, update in given.items():
        verb, path = update.get("Action", "PUT"), Path((name,))
        check_name(name)
        if "Value" not in update:
            if verb != "DELETE":
                raise invalid_parameter("Only DELETE action is allowed when no attribute value is specified")
            actions.append(Action("REMOVE", path))
            continue
        value = canonical_value(update["Value"])
        kind = kind_of(value)
        if verb == "DELETE" and kind not in SET_TYPES:
            raise invalid_parameter(f"DELETE action with value is not supported for the type {kind}")
        if verb == "ADD" and kind not in (*SET_TYPES, "N", "L"):
            raise invalid_parameter(f"ADD action is not supported for the type {kind}")
        actions.append(Action("SET" if verb == "PUT" else verb, path, Constant(value)))
    return actions


def projection_of(names: list[str]) -> list[Path]:
    paths: dict[str, Path] = {}
    for name in names:
        check_name(name)
        if name in paths:
            raise invalid_parameter(f"Duplicate value in attribute name: {name}")
        paths[name] = Path((name,))
    return list(paths.values())
