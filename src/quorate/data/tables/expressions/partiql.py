"""Parses DynamoDB's subset of PartiQL into the same trees as expressions (`syntax`).

Literals and `?` parameters become constants during parsing. The caller bounds the length of a statement, and the parser
bounds its nesting and its operators.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from quorate.data.tables import limits
from quorate.data.tables.errors import invalid
from quorate.data.tables.expressions.binding import PartiqlValidator
from quorate.data.tables.expressions.evaluation import flat_name
from quorate.data.tables.expressions.syntax import COMPARATORS, Action, BadExpression, Call, Constant, Node, Path
from quorate.data.tables.values import SCALAR_TYPES, SET_TYPES, Value, canonical_value, check_name, kind_of, value_size

_TOKEN_PATTERN: Final = re.compile(
    r"""(?P<blank>\s+|--[^\n]*|/\*.*?(?:\*/|\Z))
    |(?P<string>'(?:[^']|'')*+')
    |(?P<quoted>"(?:[^"]|"")*+")
    |(?P<number>(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)
    |(?P<word>[A-Za-z_$][A-Za-z0-9_$]*)
    |(?P<symbol><<|>>|<=|>=|<>|!=|.)""",
    re.VERBOSE | re.DOTALL,
)
_VALUE_BY_KEYWORD: Final[dict[str, Value]] = {"TRUE": {"BOOL": True}, "FALSE": {"BOOL": False}, "NULL": {"NULL": True}}
_KEYWORDS: Final = (
    *("SELECT", "INSERT", "UPDATE", "DELETE", "FROM", "INTO", "VALUE", "SET", "REMOVE", "WHERE", "ORDER", "RETURNING"),
    *("AND", "OR", "NOT", "BETWEEN", "IN", "IS", "MISSING", *_VALUE_BY_KEYWORD),
)
"""An attribute or table with one of these names needs double quotes."""
_PREDICATES: Final = ("begins_with", "contains", "attribute_type")
_VERB_BY_SET_FUNCTION: Final = {"set_add": "ADD", "set_delete": "DELETE"}
_TYPES: Final = {"NULL": "NULL", "BOOLEAN": "BOOL", "STRING": "S", "NUMBER": "N", "LIST": "L", "TUPLE": "M"}
"""The types that can follow `IS`, with DynamoDB's names for them."""
_NESTING_MAX: Final = 2 * limits.NESTING_MAX
_INDEX_DIGITS_MAX: Final = 9


class Statement(NamedTuple):
    verb: str
    """`SELECT`, `INSERT`, `UPDATE`, `DELETE` or `EXISTS`."""
    table: str
    index_name: str | None = None
    where: Node | None = None
    projection: Sequence[Path] = ()
    """The selected paths. It is empty for `*`."""
    order: Sequence[tuple[str, bool]] = ()
    """The attributes after `ORDER BY`, each with True if it is descending."""
    value: Value | None = None
    """The value after `INSERT … VALUE`."""
    actions: Sequence[Action] = ()
    returning: str = "NONE"
    """The `RETURNING` clause, as the equivalent `ReturnValues` parameter."""


def parse_statement(text: str, parameters: Sequence[Any]) -> Statement:
    """Parse a statement, with `parameters` in place of its question marks. Raises `TableError`."""
    values = [canonical_value(parameter) for parameter in parameters]
    if sum(map(value_size, values)) > limits.SUBSTITUTED_BYTES_MAX:
        raise invalid(f"The parameters of a statement can have at most {limits.SUBSTITUTED_BYTES_MAX} bytes")
    try:
        statement = _Parser(text, values).parse_statement()
        PartiqlValidator().check(statement.where, statement.actions)
    except BadExpression as error:
        raise invalid(f"Statement wasn't well formed, can't be processed: {error}") from None
    return statement


class _Token(NamedTuple):
    kind: str
    text: str
    offset: int


class _Parser:
    def __init__(self, text: str, parameters: list[Value]) -> None:
        matches = [match for match in _TOKEN_PATTERN.finditer(text) if match.lastgroup != "blank"]
        self._tokens = [_Token(match.lastgroup or "", match[0], match.start()) for match in matches]
        self._tokens += [_Token("end", "", len(text))] * 2
        self._parameters = iter(parameters)
        self._position = self._depth = self._operator_count = 0
        if [token.text for token in self._tokens].count("?") != len(parameters):
            raise invalid("Number of parameters in request and statement don't match.")

    def parse_statement(self) -> Statement:
        verb = self._expect("SELECT", "INSERT", "UPDATE", "DELETE", "EXISTS")
        if verb == "SELECT":
            statement = self._parse_select()
        elif verb == "INSERT":
            self._expect("INTO")
            table = self._parse_name()
            self._expect("VALUE")
            statement = Statement(verb, table, value=self._parse_literal())
        elif verb == "EXISTS":
            self._expect("(")
            self._expect("SELECT")
            statement = self._parse_select()._replace(verb=verb)
            self._expect(")")
        else:
            statement = self._parse_update_or_delete(verb)
        self._accept(";")
        if self._tokens[self._position].kind != "end":
            raise self._syntax_error("the end of the statement")
        return statement

    def _parse_select(self) -> Statement:
        projection = [] if self._accept("*") else self._parse_list_of(self._parse_path)
        if len(set(map(flat_name, projection))) < len(set(projection)):
            raise BadExpression("Two selected paths end in the same name. Select their parents instead")
        self._expect("FROM")
        table, index = self._parse_name(), self._parse_name() if self._accept(".") else None
        where = self._parse_condition() if self._accept("WHERE") else None
        order = self._parse_list_of(self._parse_order_by) if self._accept("ORDER") and self._expect("BY") else []
        return Statement("SELECT", table, index, where, _refuse_overlapping_paths(projection), order)

    def _parse_order_by(self) -> tuple[str, bool]:
        return self._parse_name(), self._accept("ASC", "DESC") == "DESC"

    def _parse_update_or_delete(self, verb: str) -> Statement:
        """Parse the rest of an `UPDATE` or a `DELETE`."""
        if verb == "DELETE":
            self._expect("FROM")
        table, actions = self._parse_name(), list[Action]()
        while verb == "UPDATE" and (clause := (self._accept if actions else self._expect)("SET", "REMOVE")):
            actions += self._parse_list_of(
                self._parse_assignment if clause == "SET" else lambda: Action("REMOVE", self._parse_path())
            )
        where, returning = self._parse_condition() if self._accept("WHERE") else None, "NONE"
        if self._accept("RETURNING"):
            scope, age = self._expect("ALL", "MODIFIED"), self._expect("OLD", "NEW")
            self._expect("*")
            returning = f"{'ALL' if scope == 'ALL' else 'UPDATED'}_{age}"
            if verb == "DELETE" and returning != "ALL_OLD":
                only = "Only RETURNING ALL OLD * is allowed in DELETE statements."
                raise invalid(f"Invalid returning clause: RETURNING {scope} {age} *. {only}")
        return Statement(verb, table, where=where, actions=actions, returning=returning)

    def _parse_assignment(self) -> Action:
        path = self._parse_path()
        self._expect("=")
        operand = self._parse_sum()
        if not isinstance(operand, Call) or operand.name not in _VERB_BY_SET_FUNCTION:
            return Action("SET", path, operand)
        members = operand.operands[-1]
        if (
            operand.operands[:-1] != (path,)
            or not isinstance(members, Constant)
            or kind_of(members.value) not in SET_TYPES
        ):
            raise BadExpression(f"{operand.name} takes the attribute that is being set, and a set of values")
        return Action(_VERB_BY_SET_FUNCTION[operand.name], path, members)

    def _parse_sum(self) -> Node:
        left = self._parse_term()
        operator = self._accept("+", "-")
        return self._make_call(operator, left, self._parse_term()) if operator else left

    def _parse_term(self) -> Node:
        if not self._accept("("):
            return self._parse_operand()
        inner = self._parse_nested(self._parse_sum)
        self._expect(")")
        return inner

    def _parse_condition(self) -> Node:
        return self._parse_joined("OR", lambda: self._parse_joined("AND", self._parse_boolean_factor))

    def _parse_joined(self, operator: str, parse: Callable[[], Node]) -> Node:
        operands = self._parse_list_of(parse, operator)
        return operands[0] if len(operands) == 1 else self._make_call(operator, *operands)

    def _parse_boolean_factor(self) -> Node:
        if self._accept("NOT"):
            return self._make_call("NOT", self._parse_nested(self._parse_boolean_factor))
        if self._accept("("):
            inner = self._parse_nested(self._parse_condition)
            self._expect(")")
            return inner
        left = self._parse_operand()
        return left if isinstance(left, Call) and left.name in _PREDICATES else self._parse_comparison(left)

    def _parse_comparison(self, left: Node) -> Node:
        operator = self._expect(*COMPARATORS, "!=", "BETWEEN", "IN", "IS", "NOT")
        is_negated = operator == "NOT" or (operator == "IS" and self._accept("NOT"))
        if operator == "NOT":
            operator = self._expect("BETWEEN", "IN")
        if operator == "IS" and (kind := self._expect("MISSING", *_TYPES)) == "MISSING":
            call = self._make_call("attribute_not_exists", left)
        elif operator == "IS":
            call = self._make_call("attribute_type", left, Constant({"S": _TYPES[kind]}))
        elif operator == "IN":
            call = self._make_call(operator, left, *self._parse_in_list())
        elif operator == "BETWEEN":
            low = self._parse_operand()
            self._expect("AND")
            call = self._make_call(operator, left, low, self._parse_operand())
        else:
            call = self._make_call("<>" if operator == "!=" else operator, left, self._parse_operand())
        return self._make_call("NOT", call) if is_negated else call

    def _parse_in_list(self) -> list[Node]:
        """Parse the operands after `IN`."""
        closing = "]" if self._expect("[", "(") == "[" else ")"
        choices = self._parse_list_of(self._parse_operand)
        self._expect(closing)
        return choices

    def _parse_operand(self) -> Node:
        token = self._tokens[self._position]
        if not self._is_at_name():
            return Constant(self._parse_literal())
        if token.kind != "word" or self._tokens[self._position + 1].text != "(":
            return self._parse_path()
        if token.text.lower() not in (*_PREDICATES, *_VERB_BY_SET_FUNCTION, "size", "list_append", "if_not_exists"):
            raise BadExpression(f"Invalid function name; function: {token.text[:256]}")
        self._position += 2
        operands = self._parse_nested(lambda: self._parse_list_of(self._parse_operand))
        self._expect(")")
        return self._make_call(token.text.lower(), *operands)

    def _parse_path(self) -> Path:
        parts: list[str | int] = [self._parse_name()]
        while separator := self._accept(".", "["):
            parts.append(self._parse_name() if separator == "." else self._parse_subscript())
        if len(parts) > limits.NESTING_MAX:
            raise BadExpression(f"The document path has too many nesting levels; nesting levels: {len(parts)}")
        return Path(tuple(parts))

    def _parse_subscript(self) -> str | int:
        kind, text, _ = self._tokens[self._position]
        if kind != "string" and not (kind == "number" and text.isdigit() and len(text) <= _INDEX_DIGITS_MAX):
            raise self._syntax_error("an index in a list, or a name in single quotes")
        self._position += 1
        self._expect("]")
        return _unquote_attribute_name(text) if kind == "string" else int(text)

    def _is_at_name(self) -> bool:
        kind, text, _ = self._tokens[self._position]
        return kind == "quoted" or (kind == "word" and text.upper() not in _KEYWORDS)

    def _parse_name(self) -> str:
        if not self._is_at_name():
            raise self._syntax_error("a name, which needs double quotes if it is a keyword or has special characters")
        kind, text, _ = self._tokens[self._position]
        self._position += 1
        return _unquote_attribute_name(text) if kind == "quoted" else text

    def _parse_literal(self) -> Value:
        if opening := self._accept("[", "{", "<<"):
            return self._parse_nested(
                {"[": self._parse_list_literal, "{": self._parse_map_literal, "<<": self._parse_set_literal}[opening]
            )
        if word := self._accept("?", *_VALUE_BY_KEYWORD):
            return next(self._parameters) if word == "?" else _VALUE_BY_KEYWORD[word]
        sign = self._accept("-", "+")
        kind, text, _ = self._tokens[self._position]
        if kind != "number" and (sign or kind != "string"):
            raise self._syntax_error("a value")
        self._position += 1
        return canonical_value({"N": sign + text} if kind == "number" else {"S": _unquote(text)})

    def _parse_list_literal(self) -> Value:
        return {"L": self._parse_until_closing(self._parse_literal, "]")}

    def _parse_map_literal(self) -> Value:
        pairs = self._parse_until_closing(self._parse_map_entry, "}")
        if len(dict(pairs)) < len(pairs):
            raise BadExpression("A tuple has the same name twice")
        return {"M": dict(pairs)}

    def _parse_map_entry(self) -> tuple[str, Value]:
        name = self._parse_literal().get("S")
        if name is None:
            raise BadExpression("The names in a tuple must be strings")
        check_name(name)
        self._expect(":")
        return name, self._parse_literal()

    def _parse_set_literal(self) -> Value:
        members = self._parse_until_closing(self._parse_literal, ">>")
        kind = kind_of(members[0]) if members else ""
        if kind not in SCALAR_TYPES or any(kind not in member for member in members):
            raise BadExpression(
                "A set needs at least one member, and holds only strings, only numbers or only binaries"
            )
        return canonical_value({f"{kind}S": [member[kind] for member in members]})

    def _parse_until_closing[T](self, parse: Callable[[], T], closing: str) -> list[T]:
        elements = [] if self._tokens[self._position].text == closing else self._parse_list_of(parse)
        self._expect(closing)
        return elements

    def _parse_list_of[T](self, parse: Callable[[], T], separator: str = ",") -> list[T]:
        found = [parse()]
        while self._accept(separator):
            found.append(parse())
        return found

    def _parse_nested[T](self, parse: Callable[[], T]) -> T:
        self._depth += 1
        if self._depth > _NESTING_MAX:
            raise BadExpression(f"The statement has more than {_NESTING_MAX} nesting levels")
        parsed = parse()
        self._depth -= 1
        return parsed

    def _make_call(self, name: str, *operands: Node) -> Call:
        self._operator_count += len(operands) - 1 if name in ("AND", "OR") else 1
        if self._operator_count > limits.OPERATORS_MAX:
            raise BadExpression(f"The statement has more than {limits.OPERATORS_MAX} operators and functions")
        return Call(name, operands)

    def _accept(self, *wanted: str) -> str:
        """Consume and return the next token if it is one of these keywords or symbols. Otherwise return ""."""
        text = self._tokens[self._position].text
        if text.upper() not in wanted:
            return ""
        self._position += 1
        return text.upper()

    def _expect(self, *wanted: str) -> str:
        if taken := self._accept(*wanted):
            return taken
        raise self._syntax_error(" or ".join(wanted))

    def _syntax_error(self, expected: str) -> BadExpression:
        _, text, offset = self._tokens[self._position]
        found = f"{text[:64]} at character {offset + 1}" if text else "the end of the statement"
        return BadExpression(f"Expected {expected}, but found {found}")


def _refuse_overlapping_paths(paths: list[Path]) -> list[Path]:
    """Refuse a projection in which one path lies inside another. Each path returns its own copy of the data, so the
    reply could be many times larger than the item."""
    distinct = dict.fromkeys([path.parts for path in paths])
    if any(parts[:length] in distinct for parts in distinct for length in range(1, len(parts))):
        raise BadExpression("Two selected paths overlap. Select only the outer one")
    return list(map(Path, distinct))


def _unquote(text: str) -> str:
    return text[1:-1].replace(text[0] * 2, text[0])


def _unquote_attribute_name(quoted: str) -> str:
    check_name(name := _unquote(quoted))
    return name
