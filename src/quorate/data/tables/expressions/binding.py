"""Replaces the placeholders in parsed expressions, and refuses expressions that are invalid for any item."""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from quorate.data.tables import limits
from quorate.data.tables.errors import TableError, invalid
from quorate.data.tables.expressions import syntax
from quorate.data.tables.expressions.reserved_words import RESERVED_WORDS
from quorate.data.tables.expressions.syntax import Action, BadExpression, Call, Constant, Node, Path
from quorate.data.tables.values import (
    SCALAR_TYPES,
    SET_TYPES,
    TYPES,
    Value,
    canonical_value,
    check_name,
    comparable_bytes,
    item_size,
    kind_of,
    text_size,
)

_PREDICATES: Final = {
    "attribute_exists": 1,
    "attribute_not_exists": 1,
    "attribute_type": 2,
    "begins_with": 2,
    "contains": 2,
}
"""The functions that are conditions, each with its number of operands."""
_CONDITION_FUNCTIONS: Final = {**_PREDICATES, "size": 1}
_UPDATE_FUNCTIONS: Final = {"if_not_exists": 2, "list_append": 2}
_OPERATORS: Final = (*syntax.OPERATORS, "+", "-")
_FUNCTIONS_ON_PATHS: Final = ("attribute_exists", "attribute_not_exists", "if_not_exists")
_NEED_DISTINCT_OPERANDS: Final = (*syntax.COMPARATORS, "begins_with", "contains")
"""The operators and functions whose two operands must not be the same path."""
_OPERAND_TYPES_BY_OPERATOR: Final[dict[str, tuple[str, ...]]] = {
    **dict.fromkeys(("<", "<=", ">", ">=", "BETWEEN"), SCALAR_TYPES),
    **dict.fromkeys(("+", "-"), ("N",)),
    "begins_with": ("S", "B"),
    "size": ("S", "B", "L", "M", *SET_TYPES),
    "list_append": ("L",),
}
_TYPE_NAMES: Final = {"S": "STRING", "N": "NUMBER", "B": "BINARY", "L": "LIST", "M": "MAP", "BOOL": "BOOLEAN"}
_ALL_TYPES_TEXT: Final = "{NS,SS,L,BS,N,M,B,BOOL,NULL,S}"
_PLACEHOLDER_PATTERN: Final = re.compile(r"[A-Za-z0-9_]+")
_WRONG_TYPE_ERROR: Final = "Incorrect operand type for operator or function; "


class Bindings:
    """The placeholders of one request. Bind all its expressions, then call `check_all_used`. Raises `TableError`."""

    def __init__(self, names: Mapping[str, str] | None, values: Mapping[str, Any] | None) -> None:
        _check_placeholders("ExpressionAttributeNames", "#", names)
        _check_placeholders("ExpressionAttributeValues", ":", values)
        self._names_by_placeholder = names or {}
        self._values_by_placeholder: dict[str, Value] = {}
        self._used_placeholders: dict[str, None] = {}
        for key, name in self._names_by_placeholder.items():
            if not name:
                raise invalid(f"ExpressionAttributeNames contains invalid value: Empty attribute name for key {key}")
            check_name(name)
        for key, value in (values or {}).items():
            try:
                self._values_by_placeholder[key] = canonical_value(value)
            except TableError as error:
                if error.kind == "ValidationException":
                    error.formerly(
                        f"ExpressionAttributeValues contains invalid value: {error.older_wording} for key {key}"
                    )
                raise
        size = item_size(self._values_by_placeholder) + sum(
            [len(key) + text_size(name) for key, name in self._names_by_placeholder.items()]
        )
        if size > limits.SUBSTITUTED_BYTES_MAX:
            raise invalid("Combined size of ExpressionAttributeNames and ExpressionAttributeValues exceeds max size")

    def condition(self, parameter: str, text: str) -> Node:
        return _bind_parameter(parameter, lambda: self._bind_condition(syntax.parse_condition(text)))

    def projection(self, text: str) -> list[Path]:
        return _bind_parameter(
            "ProjectionExpression", lambda: _check_no_overlap(list(map(self._bind_path, syntax.parse_projection(text))))
        )

    def update(self, text: str) -> list[Action]:
        return _bind_parameter("UpdateExpression", lambda: self._bind_actions(syntax.parse_update(text)))

    def check_all_used(self) -> None:
        for parameter, given in (("Names", self._names_by_placeholder), ("Values", self._values_by_placeholder)):
            if unused := [key for key in given if key not in self._used_placeholders]:
                keys = ", ".join(unused)[:1024]
                raise invalid(
                    f"Value provided in ExpressionAttribute{parameter} unused in expressions: keys: {{{keys}}}"
                )

    def _bind_condition(self, node: Node) -> Node:
        assert isinstance(node, Call), "the parser accepts no other condition"
        if node.name in syntax.LOGICAL_OPERATORS:
            return Call(node.name, tuple(map(self._bind_condition, node.operands)))
        if node.name == "size":
            raise _misuse_error(node.name)
        return self._bind_call(node, _CONDITION_FUNCTIONS)

    def _bind_actions(self, actions: Sequence[Action]) -> list[Action]:
        bound = []
        for verb, path, operand in actions:
            action = Action(verb, self._bind_path(path), operand and self._bind_operand(operand, _UPDATE_FUNCTIONS))
            if verb != "SET" and isinstance(action.operand, Constant):
                kind = kind_of(action.operand.value)
                if kind not in SET_TYPES and (verb, kind) != ("ADD", "N"):
                    found = f"operator: {verb}, operand type: {_TYPE_NAMES.get(kind, kind)}"
                    raise BadExpression(f"{_WRONG_TYPE_ERROR}{found}, typeSet: ALLOWED_FOR_{verb}_OPERAND")
            bound.append(action)
        _check_no_overlap([action.path for action in bound])
        return bound

    def _bind_operand(self, node: Node, functions: Mapping[str, int]) -> Node:
        if isinstance(node, Path):
            return self._bind_path(node)
        if isinstance(node, Call):
            if node.name in _PREDICATES and node.name in functions:
                raise _misuse_error(node.name)
            return self._bind_call(node, functions)
        if isinstance(node, Constant):
            return node
        if node.name not in self._values_by_placeholder:
            undefined = "An expression attribute value used in expression is not defined"
            raise BadExpression(f"{undefined}; attribute value: {node.name}")
        self._used_placeholders[node.name] = None
        return Constant(self._values_by_placeholder[node.name])

    def _bind_call(self, node: Call, functions: Mapping[str, int]) -> Call:
        name, count = node.name, len(node.operands)
        if name not in functions and name not in _OPERATORS:
            if name in _CONDITION_FUNCTIONS or name in _UPDATE_FUNCTIONS:
                place = "a condition" if name in _UPDATE_FUNCTIONS else "an update"
                raise BadExpression(f"The function is not allowed in {place} expression; function: {name}")
            raise BadExpression(f"Invalid function name; function: {name}")
        call = Call(name, tuple([self._bind_operand(operand, functions) for operand in node.operands]))
        if count != functions.get(name, count):
            wrong = "Incorrect number of operands for operator or function"
            raise BadExpression(f"{wrong}; operator or function: {name}, number of operands: {count}")
        if name == "IN" and count - 1 > limits.IN_OPERANDS_MAX:
            raise BadExpression(f"The IN operator is provided with too many operands; number of operands: {count - 1}")
        if name in _FUNCTIONS_ON_PATHS and not isinstance(call.operands[0], Path):
            raise BadExpression(f"Operator or function requires a document path; operator or function: {name}")
        first = call.operands[0]
        if name in _NEED_DISTINCT_OPERANDS and isinstance(first, Path) and first == call.operands[1]:
            wrong = "The first operand must be distinct from the remaining operands for this operator or function"
            raise BadExpression(f"{wrong}; operator: {name}, first operand: {_format_path(first)}")
        _check_types(call)
        return call

    def _bind_path(self, path: Path) -> Path:
        return Path(tuple([part if isinstance(part, int) else self._resolve_name(part) for part in path.parts]))

    def _resolve_name(self, name: str) -> str:
        if name[0] != "#":
            if name.upper() in RESERVED_WORDS:
                raise BadExpression(f"Attribute name is a reserved keyword; reserved keyword: {name}")
            return name
        if name not in self._names_by_placeholder:
            undefined = "An expression attribute name used in the document path is not defined"
            raise BadExpression(f"{undefined}; attribute name: {name}")
        self._used_placeholders[name] = None
        return self._names_by_placeholder[name]


class PartiqlValidator(Bindings):
    """Validates the trees of a PartiQL statement, which have no placeholders and no reserved words."""

    def __init__(self) -> None:
        super().__init__(None, None)

    def check(self, condition: Node | None, actions: Sequence[Action]) -> None:
        """Validate a tree. Raises `BadExpression`."""
        if condition is not None:
            self._bind_condition(condition)
        self._bind_actions(actions)

    def _resolve_name(self, name: str) -> str:
        return name


def _bind_parameter[T](parameter: str, bind: Callable[[], T]) -> T:
    try:
        return bind()
    except BadExpression as error:
        raise invalid(f"Invalid {parameter}: {error}") from None


def _check_placeholders(parameter: str, sigil: str, given: Mapping[str, Any] | None) -> None:
    if given is not None and not given:
        raise invalid(f"{parameter} must not be empty")
    for key in given or ():
        if len(key) > limits.PLACEHOLDER_BYTES_MAX:
            too_long = f"The expression attribute map contains a key that is too long; size of key: {len(key)}"
            raise invalid(f"{parameter} contains invalid key: {too_long}")
        if key[:1] != sigil or not _PLACEHOLDER_PATTERN.fullmatch(key, 1):
            raise invalid(f'{parameter} contains invalid key: Syntax error; key: "{key}"')


def _misuse_error(function: str) -> BadExpression:
    return BadExpression(f"The function is not allowed to be used this way in an expression; function: {function}")


def _known_type(node: Node) -> str:
    """The type of an operand, or "" if it depends on the item."""
    if isinstance(node, Constant):
        return kind_of(node.value)
    return "N" if isinstance(node, Call) and node.name == "size" else ""


def _check_types(call: Call) -> None:
    name, operands = call.name, call.operands
    allowed = _OPERAND_TYPES_BY_OPERATOR.get(name, TYPES)
    if name == "attribute_type":
        allowed, operands = ("S",), operands[1:]
        if isinstance(operands[0], Path):
            raise BadExpression(f"{_WRONG_TYPE_ERROR}operator or function: {name}, operand type: {_ALL_TYPES_TEXT}")
    for kind in map(_known_type, operands):
        if kind and kind not in allowed:
            raise BadExpression(f"{_WRONG_TYPE_ERROR}operator or function: {name}, operand type: {kind}")
    values = [operand.value for operand in call.operands[1:] if isinstance(operand, Constant)]
    if name == "attribute_type" and values and values[0]["S"] not in TYPES:
        valid = "valid types: {B,NULL,SS,BOOL,L,BS,N,NS,S,M}"
        raise BadExpression(f"Invalid attribute type name found; type: {values[0]['S'][:256]}, {valid}")
    if name == "BETWEEN" and len(values) == 2:
        low, high = values
        if kind_of(low) != kind_of(high):
            raise _between_bounds_error("same data type for lower and upper bounds", low, high)
        if comparable_bytes(low) > comparable_bytes(high):
            raise _between_bounds_error("upper bound to be greater than or equal to lower bound", low, high)


def _between_bounds_error(rule: str, *bounds: Value) -> BadExpression:
    low, high = [f"AttributeValue: {{{kind}:{text[:1024]}}}" for bound in bounds for kind, text in bound.items()]
    return BadExpression(
        f"The BETWEEN operator requires {rule}; lower bound operand: {low}, upper bound operand: {high}"
    )


def _check_no_overlap(paths: list[Path]) -> list[Path]:
    """Refuse paths of which one contains another, or which treat one value as both a map and a list."""
    through: dict[tuple[str | int, ...], Path] = {}
    """Each prefix of a path → the first path that has this prefix."""
    for path in paths:
        parts = path.parts
        for length in range(1, len(parts) + 1):
            other = through.setdefault(parts[:length], path)
            if other is path:
                continue
            if length in (len(parts), len(other.parts)):
                raise _overlap_error("overlap", other, path)
            if type(parts[length]) is not type(other.parts[length]):
                raise _overlap_error("conflict", other, path)
    return paths


def _overlap_error(verb: str, one: Path, other: Path) -> BadExpression:
    advice = f"Two document paths {verb} with each other; must remove or rewrite one of these paths"
    return BadExpression(f"{advice}; path one: {_format_path(one)}, path two: {_format_path(other)}")


def _format_path(path: Path) -> str:
    return f"[{', '.join([part if isinstance(part, str) else f'[{part}]' for part in path.parts])}]"
