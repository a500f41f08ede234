"""Attribute values, in the form that DynamoDB sends them: `{"S": "text"}`, `{"L": [{"N": "1"}]}`.

Values are checked once, when they arrive, and made canonical: numbers in plain notation, sets sorted. So equal values
are equal in Python, and a stored item can be sent as it is. Values are never changed in place.
"""

from binascii import a2b_base64, b2a_base64
from collections.abc import Iterable
from typing import Any, Final

from quorate.base.steps import Divided
from quorate.data.tables.errors import INVALID_PARAMETER, TableError, invalid, invalid_parameter
from quorate.data.tables.limits import ATTRIBUTE_NAME_BYTES_MAX, NESTING_MAX
from quorate.data.tables.numbers import canonical_number, size_of_number
from quorate.values.indexes.item_keys import sortable_bytes

Value = dict[str, Any]
Item = dict[str, Value]

SCALAR_TYPES: Final = ("S", "N", "B")
SET_TYPES: Final = ("SS", "NS", "BS")
_JSON_TYPE_BY_KIND: Final = {
    **dict.fromkeys(SCALAR_TYPES, str),
    **dict.fromkeys(SET_TYPES, list),
    **{"L": list, "M": dict, "BOOL": bool, "NULL": bool},  # noqa: PIE800
}
TYPES: Final = tuple(_JSON_TYPE_BY_KIND)
TOO_DEEP_ERROR: Final = (
    "Nesting Levels have exceeded supported limits: Attributes in the item have nested levels beyond supported limit"
)
ITEM_TOO_LARGE: Final = "Item size has exceeded the maximum allowed size"
_VALUES_PER_STEP: Final = 128
_EMPTY_SET_ERROR_BY_KIND: Final = {
    "SS": "An string set  may not be empty",
    "NS": "An number set  may not be empty",
    "BS": "Binary sets should not be empty",
}
_SHORT_NAME_CHARACTERS: Final = ATTRIBUTE_NAME_BYTES_MAX // 4
"""An attribute name of up to this many characters is within the size limit, even at four bytes per character."""
_ONE_TYPE_RULE: Final = "must contain exactly one of the supported datatypes"
SEVERAL_TYPES_ERROR: Final = f"Supplied AttributeValue has more than one datatypes set, {_ONE_TYPE_RULE}"


class CheckedValue(Value):
    """A value that has been validated, made canonical and measured, so that none of this is repeated."""

    __slots__ = ("size",)
    size: int


def kind_of(value: Value) -> str:
    return next(iter(value))


def wrong_json_type(found: object, expected: type) -> TableError:
    """The error for a member of a request that has the wrong JSON type."""
    if isinstance(found, dict):
        message = "Start of structure or map found where not expected"
    elif isinstance(found, list):
        message = "Start of list found where not expected"
    elif expected in (dict, list):
        message = "Unexpected field type"
    else:
        token = {str: "STRING", int: "NUMBER", float: "DECIMAL"}.get(type(found)) or str(found).upper()
        message = f"{token}_VALUE cannot be converted to { {str: 'String', bool: 'Boolean'}.get(expected, 'Integer') }"
    return TableError("SerializationException", message)


def check_name(name: str) -> None:
    """Raise `TableError` if an attribute name is empty or too long."""
    if not name:
        raise invalid_parameter("Empty attribute name").formerly("Empty attribute name")
    if len(name) > _SHORT_NAME_CHARACTERS and text_size(name) > ATTRIBUTE_NAME_BYTES_MAX:
        raise invalid_parameter(f"Attribute name is too large, must be less than {ATTRIBUTE_NAME_BYTES_MAX + 1} bytes")


def checked_item(given: dict[str, Any], depth: int = 1) -> Item:
    """The canonical form of an item or map from a request. Raises `TableError`."""
    if "" in given:
        check_name("")
    item = {}
    for name, value in given.items():
        if len(name) > _SHORT_NAME_CHARACTERS:
            check_name(name)
        is_string = type(value) is dict and len(value) == 1 and type(value.get("S")) is str
        item[name] = value if is_string and depth <= NESTING_MAX else canonical_value(value, depth)
    return item


def canonical_value(given: Any, depth: int = 1) -> Value:
    """The canonical form of a value from a request. Raises `TableError`."""
    if type(given) is CheckedValue:
        return given
    kind, content = _split_type_and_content(given)
    if depth > NESTING_MAX:
        raise invalid(TOO_DEEP_ERROR)
    if kind in SCALAR_TYPES:
        return {kind: _canonical_scalar(kind, content)}
    if kind == "M":
        return {kind: checked_item(content, depth + 1)}
    if kind == "L":
        return {kind: [canonical_value(element, depth + 1) for element in content]}
    if kind in SET_TYPES:
        return _canonical_set(kind, content)
    if kind == "NULL" and not content:
        raise invalid_parameter("Null attribute value types must have the value of true")
    return {kind: content}


def validate_in_steps(given: Any, bytes_max: int) -> Divided[CheckedValue]:
    """Validate a large value in steps, and return its canonical form. It changes the lists and maps of `given` in
    place, and raises as soon as the size exceeds `bytes_max`."""
    value, size = yield from _canonicalise_in_steps(given, 1, bytes_max)
    result = CheckedValue(value)
    result.size = size
    return result


def _canonicalise_in_steps(given: Any, depth: int, bytes_max: int) -> Divided[tuple[Value, int]]:
    """Validate a value in steps, and return its canonical form and its size."""
    kind, content = _split_type_and_content(given)
    if kind in ("L", "M") and depth <= NESTING_MAX:
        value, size = {kind: content}, 3 + len(content)
        places: Iterable[Any] = range(len(content)) if kind == "L" else content
        for count, place in enumerate(places):
            if size > bytes_max:
                break
            if kind == "M":
                check_name(place)
                size += text_size(place)
            content[place], more = yield from _canonicalise_in_steps(content[place], depth + 1, bytes_max - size)
            size += more
            if not count % _VALUES_PER_STEP:
                yield
    elif kind in SET_TYPES and len(content) > _VALUES_PER_STEP and depth <= NESTING_MAX:
        value, size = yield from _validate_set_in_steps(kind, content, bytes_max)
    else:
        value = canonical_value(given, depth)
        size = value_size(value)
        if kind in SET_TYPES:
            yield
    if size > bytes_max:
        raise invalid(ITEM_TOO_LARGE)
    return value, size


def _validate_set_in_steps(kind: str, given: list[Any], bytes_max: int) -> Divided[tuple[Value, int]]:
    members: dict[bytes, str] = {}
    size = 0
    for count, text in enumerate(given):
        if type(text) is not str:
            raise wrong_json_type(text, str)
        member = _canonical_scalar(kind[0], text)
        members[sortable_bytes(kind[0], member)] = member
        if len(members) <= count:
            raise _duplicates_error(kind, given[: count + 1])
        size += _scalar_size(kind[0], member)
        if size > bytes_max:
            raise invalid(ITEM_TOO_LARGE)
        if not count % _VALUES_PER_STEP:
            yield
    return {kind: [members[key] for key in sorted(members)]}, size


def _split_type_and_content(given: Any) -> tuple[str, Any]:
    if type(given) is dict and len(given) == 1:
        ((kind, content),) = given.items()
        if type(content) is _JSON_TYPE_BY_KIND.get(kind):
            return kind, content
    elif given is not None and type(given) is not dict:
        raise wrong_json_type(given, dict)
    members = [member for member in (given or {}).items() if member[0] in _JSON_TYPE_BY_KIND and member[1] is not None]
    if not members:
        raise invalid(f"Supplied AttributeValue is empty, {_ONE_TYPE_RULE}")
    if len(members) > 1:
        raise invalid(SEVERAL_TYPES_ERROR)
    kind, content = members[0]
    if type(content) is not _JSON_TYPE_BY_KIND[kind]:
        raise wrong_json_type(content, _JSON_TYPE_BY_KIND[kind])
    return kind, content


def _canonical_scalar(kind: str, text: str) -> str:
    if kind == "S":
        return text
    if kind == "N":
        return canonical_number(text)
    if len(text) % 4:
        message = f"Base64 encoded length is expected a multiple of 4 bytes but found: {len(text)}"
        raise TableError("SerializationException", message)
    try:
        return b2a_base64(a2b_base64(text, strict_mode=True), newline=False).decode()
    except ValueError:
        raise TableError("SerializationException", "Invalid Base64 character") from None


def _canonical_set(kind: str, given: list[Any]) -> Value:
    if not given:
        raise invalid_parameter(_EMPTY_SET_ERROR_BY_KIND[kind])
    for member in given:
        if type(member) is not str:
            raise wrong_json_type(member, str)
    value = make_set_value(kind, [_canonical_scalar(kind[0], member) for member in given])
    if len(value[kind]) < len(given):
        raise _duplicates_error(kind, given)
    return value


def _duplicates_error(kind: str, given: list[str]) -> TableError:
    if kind == "NS":
        message = "Input collection contains duplicates"
        return invalid_parameter(f"{message}.").formerly(message)
    distinct: dict[str, None] = {}
    for member in given:
        if member in distinct:
            break
        distinct[member] = None
    # Like DynamoDB, quote the members before the first duplicate in sorted order, and the rest as they were sent.
    members = [f'"{member}"' for member in make_set_value(kind, distinct)[kind] + given[len(distinct) :]]
    of_type, separator = ("of type BS", ",") if kind == "BS" else ("", ", ")
    message = f"{INVALID_PARAMETER}Input collection [%s]{of_type} contains duplicates."
    return invalid(message % separator.join(members)[:1024]).formerly(message % ", ".join(given)[:1024])


def make_set_value(kind: str, members: Iterable[str]) -> Value:
    return {kind: sorted(set(members), key=lambda member: sortable_bytes(kind[0], member))}


def comparable_bytes(value: Value) -> bytes:
    """Encode a string, number or binary as bytes that sort in DynamoDB's order."""
    ((kind, text),) = value.items()
    return sortable_bytes(kind, text)


def depth_of(value: Value) -> int:
    children = value["M"].values() if "M" in value else value.get("L", ())
    return 1 + max(map(depth_of, children), default=0)


def text_size(text: str) -> int:
    return len(text) if text.isascii() else len(text.encode())


def item_size(item: Item | None) -> int:
    """An item's size in bytes, as DynamoDB counts it for limits and billing."""
    size = 0
    for name, value in item.items() if item else ():
        text = value.get("S")
        size += text_size(name) + value_size(value) if text is None else text_size(name + text)
    return size


def value_size(value: Value) -> int:
    if type(value) is CheckedValue:
        return value.size
    if "N" in value:
        return size_of_number(value["N"])
    ((kind, content),) = value.items()
    if kind in SCALAR_TYPES:
        return _scalar_size(kind, content)
    if kind == "M":
        return 3 + len(content) + item_size(content)
    if kind == "L":
        return 3 + len(content) + sum(map(value_size, content))
    return sum([_scalar_size(kind[0], member) for member in content]) if kind in SET_TYPES else 1


def _scalar_size(kind: str, text: str) -> int:
    if kind == "S":
        return text_size(text)
    return size_of_number(text) if kind == "N" else len(text) // 4 * 3 - text[-2:].count("=")
