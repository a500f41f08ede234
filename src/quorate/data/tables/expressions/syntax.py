"""Parses expressions into trees. Placeholders are not replaced here, so one cached tree serves all requests with the
same text. Size, operators and nesting are bounded before parsing.

The parser does not use a parser generator, because its errors must quote the neighbouring tokens exactly as DynamoDB's
errors do.
"""

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec

from quorate.data.tables import limits
from quorate.data.tables.values import Value, text_size


class Path(msgspec.Struct, frozen=True):
    """An attribute's name, followed by names in maps and indexes in lists."""

    parts: tuple[str | int, ...]


class Placeholder(msgspec.Struct, frozen=True):
    name: str


class Constant(msgspec.Struct, frozen=True):
    """A value in a tree. Binding turns each `Placeholder` into one."""

    value: Value


class Call(msgspec.Struct, frozen=True):
    """An operator or a function, applied to its operands."""

    name: str
    operands: tuple[Node, ...]


Node = Path | Placeholder | Constant | Call


class Action(NamedTuple):
    """One `SET`, `REMOVE`, `ADD` or `DELETE` of a single path in an update."""

    verb: str
    path: Path
    operand: Node | None = None


class BadExpression(Exception):
    """An expression is invalid. The caller adds the name of the parameter to the message."""


COMPARATORS: Final = ("=", "<>", "<", "<=", ">", ">=")
LOGICAL_OPERATORS: Final = ("AND", "OR", "NOT")
OPERATORS: Final = (*COMPARATORS, *LOGICAL_OPERATORS, "BETWEEN", "IN")
_UPDATE_VERBS: Final = ("SET", "REMOVE", "ADD", "DELETE")
_KEYWORDS: Final = (*LOGICAL_OPERATORS, "BETWEEN", "IN", "SET", "ADD", "DELETE")
_PRECEDENCE: Final = {"OR": 1, "AND": 2, **dict.fromkeys((*COMPARATORS, "BETWEEN", "IN"), 4)}
_NOT_PRECEDENCE: Final = 3
_TOKEN_PATTERN: Final = re.compile(r"[#:][A-Za-z0-9_]+|[A-Za-z][A-Za-z0-9_]*|0|[1-9][0-9]*|<>|<=|>=|[^ \t\r\n]")
_END_TOKEN: Final = "<EOF>"
_LIST_INDEX_MAX: Final = 2**31 - 1
_CACHED_EXPRESSIONS_MAX: Final = 256


@lru_cache(_CACHED_EXPRESSIONS_MAX)
def parse_condition(text: str) -> Node:
    parser = _Parser(text)
    return parser.expect_end(parser.parse_condition(0))


@lru_cache(_CACHED_EXPRESSIONS_MAX)
def parse_projection(text: str) -> tuple[Path, ...]:
    parser = _Parser(text)
    return parser.expect_end(parser.parse_comma_separated(parser.parse_path))


@lru_cache(_CACHED_EXPRESSIONS_MAX)
def parse_update(text: str) -> tuple[Action, ...]:
    return _Parser(text).parse_update()


def _is_word(token: str) -> bool:
    return token[0].isalpha() and token.isascii() and token.upper() not in _KEYWORDS


def _check_complexity(tokens: list[str]) -> None:
    operators = depth = 0
    for before, token in zip([_END_TOKEN, *tokens], tokens, strict=False):
        is_function = token == "(" and _is_word(before)
        operators += is_function or token in ("+", "-") or token.upper() in OPERATORS
        depth += (token == "(") - (token == ")")
        if depth > limits.PARENTHESES_MAX:
            raise BadExpression("The expression has too many nesting levels;")
    if operators > limits.OPERATORS_MAX:
        raise BadExpression(f"The expression contains too many operators; operator count: {operators}")


class _Parser:
    def __init__(self, text: str) -> None:
        if (size := text_size(text)) > limits.EXPRESSION_BYTES_MAX:
            raise BadExpression(f"Expression size has exceeded the maximum allowed size; expression size: {size}")
        if not text:
            raise BadExpression("The expression can not be empty;")
        self._text = text
        self._token_matches = list(_TOKEN_PATTERN.finditer(text))
        self._tokens = [*[match[0] for match in self._token_matches], _END_TOKEN]
        self._position = 0
        self._last_parenthesised: Node | None = None
        """The tree inside the last closed parentheses. It is kept to detect redundant parentheses."""
        _check_complexity(self._tokens)

    def expect_end[T](self, parsed: T) -> T:
        self._expect(_END_TOKEN)
        return parsed

    def parse_comma_separated[T](self, parse: Callable[[], T]) -> tuple[T, ...]:
        found = [parse()]
        while self._accept(","):
            found.append(parse())
        return tuple(found)

    def parse_condition(self, binding: int, may_be_operand: bool = False) -> Node:
        """Parse a condition, up to the first operator whose precedence is not above `binding`."""
        if self._accept("NOT"):
            left: Node = Call("NOT", (self.parse_condition(_NOT_PRECEDENCE),))
        elif self._accept("("):
            left = self._close_parenthesis(self.parse_condition(0, may_be_operand=True))
        else:
            left = self._parse_operand()
        while _PRECEDENCE.get(operator := self._tokens[self._position].upper(), 0) > binding:
            is_condition = isinstance(left, Call) and left.name in OPERATORS
            if not isinstance(left, Call) if operator in LOGICAL_OPERATORS else is_condition:
                raise self._syntax_error()
            self._position += 1
            right = (
                (self.parse_condition(_PRECEDENCE[operator]),)
                if operator in LOGICAL_OPERATORS
                else self._parse_right_operands(operator)
            )
            left = Call(operator, (left, *right))
        if not (may_be_operand or isinstance(left, Call)):
            raise self._syntax_error()
        return left

    def _parse_right_operands(self, operator: str) -> tuple[Node, ...]:
        if operator == "IN":
            return self._parse_arguments()
        first = self._parse_operand()
        if operator != "BETWEEN":
            return (first,)
        self._expect("AND")
        return first, self._parse_operand()

    def parse_update(self) -> tuple[Action, ...]:
        sections: dict[str, tuple[Action, ...]] = {}
        while not sections or self._tokens[self._position] != _END_TOKEN:
            verb = self._tokens[self._position].upper()
            if verb not in _UPDATE_VERBS:
                raise self._syntax_error()
            self._position += 1
            actions = self.parse_comma_separated(lambda: self._parse_action(verb))  # noqa: B023
            if verb in sections:
                raise BadExpression(f'The "{verb}" section can only be used once in an update expression;')
            sections[verb] = actions
        return tuple([action for actions in sections.values() for action in actions])

    def _parse_action(self, verb: str) -> Action:
        path = self.parse_path()
        if verb == "REMOVE":
            return Action(verb, path)
        if verb != "SET":
            return Action(verb, path, self._parse_placeholder())
        self._expect("=")
        return Action(verb, path, self._parse_sum())

    def _parse_sum(self) -> Node:
        left = self._close_parenthesis(self._parse_sum()) if self._accept("(") else self._parse_operand()
        operator = self._tokens[self._position]
        if operator not in ("+", "-") or (isinstance(left, Call) and left.name in ("+", "-")):
            return left
        self._position += 1
        return Call(operator, (left, self._parse_operand()))

    def _parse_operand(self) -> Node:
        token = self._tokens[self._position]
        if self._accept("("):
            return self._close_parenthesis(self._parse_operand())
        if token[0] == ":":
            return self._parse_placeholder()
        if _is_word(token) and self._tokens[self._position + 1] == "(":
            self._position += 1
            return Call(token, self._parse_arguments())
        return self.parse_path()

    def _parse_arguments(self) -> tuple[Node, ...]:
        self._expect("(")
        operands = self.parse_comma_separated(self._parse_operand)
        self._expect(")")
        return operands

    def _close_parenthesis(self, inner: Node) -> Node:
        self._expect(")")
        if inner is self._last_parenthesised:
            raise BadExpression("The expression has redundant parentheses;")
        self._last_parenthesised = inner
        return inner

    def _parse_placeholder(self) -> Placeholder:
        token = self._tokens[self._position]
        if token[0] != ":" or len(token) == 1:
            raise self._syntax_error()
        self._position += 1
        return Placeholder(token)

    def parse_path(self) -> Path:
        parts: list[str | int] = [self._parse_name()]
        while True:
            if self._accept("."):
                parts.append(self._parse_name())
            elif self._accept("["):
                parts.append(self._parse_list_index())
                self._expect("]")
            elif len(parts) > limits.NESTING_MAX:
                raise BadExpression(f"The document path has too many nesting levels; nesting levels: {len(parts)}")
            else:
                return Path(tuple(parts))

    def _parse_name(self) -> str:
        token = self._tokens[self._position]
        if not _is_word(token) and (token[0] != "#" or len(token) == 1):
            raise self._syntax_error()
        self._position += 1
        return token

    def _parse_list_index(self) -> int:
        token = self._tokens[self._position]
        if not (token.isascii() and token.isdigit()):
            raise self._syntax_error()
        if len(token) > len(str(_LIST_INDEX_MAX)) or int(token) > _LIST_INDEX_MAX:
            raise BadExpression(f"List index is not within the allowable range; index: [{token}]")
        self._position += 1
        return int(token)

    def _accept(self, token: str) -> bool:
        found = self._tokens[self._position].upper() == token
        self._position += found
        return found

    def _expect(self, token: str) -> None:
        if not self._accept(token):
            raise self._syntax_error()

    def _syntax_error(self) -> BadExpression:
        around = self._token_matches[max(0, self._position - 1) : self._position + 2]
        near = self._text[around[0].start() : around[-1].end()] if around else ""
        return BadExpression(f'Syntax error; token: "{self._tokens[self._position]}", near: "{near}"')
