"""Checks the JSON types and the simple constraints of a request, and reports them in DynamoDB's words.

As in DynamoDB, unknown members are ignored, null means absent, and one error lists all violated constraints.
"""

import re
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any, Final, Literal

import msgspec

from quorate.data.tables.errors import TableError, invalid
from quorate.data.tables.limits import REQUEST_ELEMENTS_MAX
from quorate.data.tables.values import wrong_json_type

_ERRORS_MAX: Final = 10
_QUOTED_CHARACTERS_MAX: Final = 2_048
"""The most characters of a value that an error message quotes."""
_SHOWN_ELEMENTS_MAX: Final = 9
_VALID_NAME_PATTERN: Final = re.compile(r"[a-zA-Z0-9_.-]+")
TABLE_ARN: Final = re.compile(r"arn:aws[a-z-]*:dynamodb:[^:]*:[^:]*:table/([^/]+)")
ARNS: Final = "ARNs"
"""The name of a field that `validate_shape` adds to a request that asks for consumed capacity. The field maps table
names to the ARNs that the request used for them."""


@dataclass(frozen=True)
class Shape:
    """The JSON type of a request parameter, and the constraints on its value."""

    kind: type
    """The Python type of the decoded value."""
    low: int | None = None
    """The lowest allowed value of a number, or the shortest allowed length of a string, list or map."""
    high: int | None = None
    """The highest allowed value of a number, or the longest allowed length of a string, list or map."""
    choices: tuple[str, ...] = ()
    is_name: bool = False
    name_check: Literal["all", "first", "utf-16"] = "all"
    """How an invalid name is reported: with every rule that it breaks, only the first, or its length in UTF-16."""
    may_be_arn: bool = False
    members: dict[str, Shape] | None = None
    """The shape of each member, if this is a structure."""
    required: tuple[str, ...] = ()
    element: Shape | None = None
    """The shape of each element of a list or map. If it is None, the operation validates the elements."""
    name: str = ""
    """The structure's type name, which error messages show when they quote its value."""


class _Findings:
    """What the validation of one request has found so far."""

    def __init__(self) -> None:
        self.errors: list[str] = []
        """The violated constraints."""
        self.arns: dict[str, str] = {}
        """The ARNs that have been replaced, by table name."""
        self.elements = 0
        """The number of elements in the lists and maps."""


def structure(*required: str, **members: Shape) -> Shape:
    """Return the shape of a JSON object with these `members`, of which `required` must be present."""
    return Shape(dict, members=members, required=required)


def required(**members: Shape) -> Shape:
    """The shape of a structure in which every member is required."""
    return structure(*members, **members)


def named(name: str, shape: Shape) -> Shape:
    """Return `shape` with the type name that error messages show."""
    return replace(shape, name=name)


def one_of(*choices: str) -> Shape:
    """Return the shape of a string that must be one of `choices`."""
    return Shape(str, choices=choices)


def list_of(element: Shape, low: int | None = None, high: int | None = None) -> Shape:
    """Return the shape of a list with `low` to `high` elements."""
    return Shape(list, low, high, element=element)


def map_of(element: Shape) -> Shape:
    """Return the shape of a JSON object with any keys, and values of the shape `element`."""
    return Shape(dict, element=element)


def validate_shape(shape: Shape, given: Any) -> dict[str, Any]:
    """Validate a request, or raise `TableError`. Return it without null and unknown members, and with table names in
    place of ARNs."""
    findings = _Findings()
    request: dict[str, Any] = _check_value(shape, given, "", findings)
    errors = findings.errors
    if errors and given.get("TableName") == "" and None not in request.values():
        raise validation_error(next((error for error in errors if " at 'tableName' " in error), errors[0]))
    if errors:
        raise validation_error(*errors[:_ERRORS_MAX])
    if findings.arns and "ReturnConsumedCapacity" in request:
        request[ARNS] = findings.arns
    return request


def too_many_elements_error() -> TableError:
    return invalid(
        f"A request can have at most {REQUEST_ELEMENTS_MAX} keys, names, placeholders, conditions and updates. Split "
        "it into several"
    )


def validation_error(*errors: str) -> TableError:
    return invalid(f"{len(errors)} validation error{'s' * (len(errors) > 1)} detected: {'; '.join(errors)}")


def violation_text(value: Any, place: str, rule: str) -> str:
    quoted = "null" if value is None else f"'{value if isinstance(value, str) else quote_value(value)}'"
    return f"Value {quoted} at '{place}' failed to satisfy constraint: Member must {rule}"


def unquoted_violation(place: str, rule: str) -> TableError:
    """A violated constraint, worded as in DynamoDB's newer checks, which do not quote the value."""
    return validation_error(f"Value at '{place}' failed to satisfy constraint: Member must {rule}")


def quote_value(value: Any, shape: Shape | None = None) -> str:
    """Quote the beginning of an unvalidated value for an error. Given a shape, use Java's format as DynamoDB does."""
    if shape is not None:
        if shape.members is not None and isinstance(value, dict):
            members = [
                f"{_lower_first_letter(name)}={quote_value(value.get(name), one)}"
                for name, one in shape.members.items()
            ]
            return f"{shape.name}({', '.join(members)})"
        if shape.kind is list and isinstance(value, list):
            return f"[{_join_for_error([quote_value(one, shape.element) for one in value[:_SHOWN_ELEMENTS_MAX]])}]"
        if shape.kind is dict and isinstance(value, dict):
            first = islice(value.items(), _SHOWN_ELEMENTS_MAX)
            return f"{{{_join_for_error([f'{key}={quote_value(one, shape.element)}' for key, one in first])}}}"
    return (value if isinstance(value, str) else msgspec.json.encode(value).decode())[:_QUOTED_CHARACTERS_MAX]


def _join_for_error(elements: list[str]) -> str:
    if len(elements) == _SHOWN_ELEMENTS_MAX:
        elements[-1] = "..."
    text = ", ".join(elements)
    return (
        text
        if len(text) <= _QUOTED_CHARACTERS_MAX
        else f"{text[: _QUOTED_CHARACTERS_MAX // 2]} ... {text[-_QUOTED_CHARACTERS_MAX // 4 :]}"
    )


def _lower_first_letter(name: str) -> str:
    return name[0].lower() + name[1:]


def _check_value(shape: Shape, value: Any, place: str, findings: _Findings) -> Any:
    errors = findings.errors
    if value is None:
        errors.append(violation_text(None, place, "not be null"))
        return None
    if type(value) is not shape.kind:
        if type(value) not in (int, float) or shape.kind not in (int, float):
            raise wrong_json_type(value, shape.kind)
        value = int(value)
    if shape.members is not None:
        return _validate_members(shape, value, place and f"{place}.", findings)
    if shape.may_be_arn and (arn := TABLE_ARN.fullmatch(value)):
        findings.arns[arn[1]] = value
        value = arn[1]
    if len(errors) < _ERRORS_MAX:
        for rule in _broken_rules(shape, value):
            errors.append(violation_text(quote_value(value, shape), place, rule))
    element = shape.element
    if element is None or len(errors) >= _ERRORS_MAX:
        return value
    findings.elements += len(value)
    if findings.elements > REQUEST_ELEMENTS_MAX:
        raise too_many_elements_error()
    if shape.kind is list:
        return [_check_value(element, one, f"{place}.{at}.member", findings) for at, one in enumerate(value, start=1)]
    return {
        key: _check_value(element, one, f"{place}.{key[:_QUOTED_CHARACTERS_MAX]}.member", findings)
        for key, one in value.items()
    }


def _validate_members(shape: Shape, given: dict[str, Any], prefix: str, findings: _Findings) -> dict[str, Any]:
    found = {}
    for name, member in (shape.members or {}).items():
        value = given.get(name)
        if value is not None or name in shape.required:
            if type(value) is not member.kind or not _passes_fast_check(member, value):
                value = _check_value(member, value, prefix + _lower_first_letter(name), findings)
            found[name] = value
    return found


def _passes_fast_check(shape: Shape, value: Any) -> bool:
    """A fast check for the usual parameters. If it returns False, the value needs the full check."""
    if shape.is_name:
        return (shape.low or 0) <= len(value) <= (shape.high or 0) and _VALID_NAME_PATTERN.fullmatch(value) is not None
    if shape.choices:
        return value in shape.choices
    return shape.members is None and shape.element is None and shape.low is None and shape.high is None


def _broken_rules(shape: Shape, value: Any) -> list[str]:
    if shape.choices:
        return [] if value in shape.choices else [f"satisfy enum value set: [{', '.join(shape.choices)}]"]
    if shape.may_be_arn and not value:
        return ["have length greater than or equal to 1"]
    if not shape.is_name or _VALID_NAME_PATTERN.fullmatch(value):
        return _broken_bounds(shape, value)
    pattern = f"satisfy regular expression pattern: {_VALID_NAME_PATTERN.pattern}"
    if shape.name_check == "utf-16":
        return [*_broken_bounds(shape, value.encode("utf-16-le")[::2]), pattern]
    bounds = _broken_bounds(shape, value)
    return bounds if bounds and shape.name_check == "first" else [pattern, *bounds]


def _broken_bounds(shape: Shape, value: Any) -> list[str]:
    rules = []
    if shape.low is not None or shape.high is not None:
        measure, amount = ("value", value) if shape.kind is int else ("length", len(value))
        if shape.low is not None and amount < shape.low:
            rules.append(f"have {measure} greater than or equal to {shape.low}")
        if shape.high is not None and amount > shape.high:
            rules.append(f"have {measure} less than or equal to {shape.high}")
    return rules
