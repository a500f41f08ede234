"""Evaluates conditions and projections on an item. Their placeholders must already be replaced (`binding`)."""

import operator
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

from quorate.base.steps import Divided
from quorate.data.tables.expressions.syntax import Call, Constant, Node, Path
from quorate.data.tables.values import SCALAR_TYPES, Item, Value, comparable_bytes, kind_of

_ONE_STEP_PATHS_MAX: Final = 8
_COMPARISON_BY_OPERATOR: Final[dict[str, Callable[[bytes, bytes], bool]]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


def find(item: Item, parts: Sequence[str | int]) -> Value | None:
    """Return the value at the path `parts` in `item`, or None if there is none."""
    value: Value | None = {"M": item}
    for part in parts:
        if value is None:
            break
        if isinstance(part, str):
            value = value.get("M", {}).get(part)
        else:
            elements = value.get("L", ())
            value = elements[part] if part < len(elements) else None
    return value


def paths_in(node: Node) -> Iterator[Path]:
    waiting = [node]
    while waiting:
        node = waiting.pop()
        if isinstance(node, Path):
            yield node
        elif isinstance(node, Call):
            waiting += reversed(node.operands)


def is_condition_met(condition: Node, item: Item) -> bool:
    """True if the item meets the condition. Pass an empty item for an absent one. A comparison with a missing
    attribute, or of different types, is false, except for `<>`."""
    assert isinstance(condition, Call), "a condition is an operator or a function"
    name, operands = condition.name, condition.operands
    if name == "NOT":
        return not is_condition_met(operands[0], item)
    if name in ("AND", "OR"):
        decisive = name == "OR"
        for operand in operands:
            if is_condition_met(operand, item) == decisive:
                return decisive
        return not decisive
    first, *others = [_evaluate_operand(operand, item) for operand in operands]
    if first is None:
        return name in ("attribute_not_exists", "<>")
    if not others:
        return name == "attribute_exists"
    if name in ("=", "IN", "<>"):
        return (first in others) != (name == "<>")
    if name == "BETWEEN":
        return _is_relation_true(">=", first, others[0]) and _is_relation_true("<=", first, others[1])
    return _is_relation_true(name, first, others[0])


def evaluate_in_steps(condition: Node, item: Item) -> Divided[bool]:
    """Evaluate the condition, and yield before each comparison, because one comparison may scan the whole item."""
    assert isinstance(condition, Call), "a condition is an operator or a function"
    name, operands = condition.name, condition.operands
    if name == "NOT":
        return not (yield from evaluate_in_steps(operands[0], item))
    if name == "IN" and any(isinstance(operand, Path) for operand in operands[1:]):
        name, operands = "OR", tuple([Call("=", (operands[0], other)) for other in operands[1:]])
    if name not in ("AND", "OR"):
        yield
        return is_condition_met(condition, item)
    decisive = name == "OR"
    for operand in operands:
        if (yield from evaluate_in_steps(operand, item)) == decisive:
            return decisive
    return not decisive


def is_long(condition: Node) -> bool:
    """True if the condition has so many operands that it needs `evaluate_in_steps`."""
    return next(islice(paths_in(condition), _ONE_STEP_PATHS_MAX, None), None) is not None


def _is_relation_true(name: str, one: Value, other: Value | None) -> bool:
    if other is None:
        return False
    kind, other_kind = kind_of(one), kind_of(other)
    if name == "attribute_type":
        return other.get("S") == kind
    if name == "contains" and kind == "L":
        return other in one[kind]
    if name == "contains" and kind == other_kind + "S":
        return other[other_kind] in one[kind]
    if kind != other_kind or kind not in SCALAR_TYPES:
        return False
    left, right = comparable_bytes(one), comparable_bytes(other)
    if name in _COMPARISON_BY_OPERATOR:
        return _COMPARISON_BY_OPERATOR[name](left, right)
    return kind != "N" and (right in left if name == "contains" else left.startswith(right))


def _evaluate_operand(node: Node, item: Item) -> Value | None:
    if isinstance(node, Constant):
        return node.value
    if isinstance(node, Path):
        return find(item, node.parts)
    assert isinstance(node, Call), "only `size` is left"
    value = _evaluate_operand(node.operands[0], item)
    if value is None or (kind := kind_of(value)) in ("N", "BOOL", "NULL"):
        return None
    if kind == "S":
        return {"N": str(len(value[kind].encode("utf-16-le")) // 2)}
    return {"N": str(len(comparable_bytes(value) if kind == "B" else value[kind]))}


def project(item: Item, paths: Sequence[Path]) -> Item:
    """The parts of an item that these disjoint paths name. Elements of a list keep their order, without gaps."""
    tree: dict[Any, Any] = {}
    for path in paths:
        value = find(item, path.parts)
        if value is not None:
            branch = tree
            for part in path.parts[:-1]:
                branch = branch.setdefault(part, {})
            branch[path.parts[-1]] = Constant(value)
    return {name: _branch_to_value(branch) for name, branch in tree.items()}


def project_flat(item: Item, paths: Sequence[Path]) -> Item:
    """Return the values at these paths as top-level attributes, as a PartiQL SELECT does."""
    return {flat_name(path): value for path in paths if (value := find(item, path.parts)) is not None}


def flat_name(path: Path) -> str:
    """The last name in a path, with any list indexes that follow it: `b[0]` for `a.b[0]`."""
    name = ""
    for part in path.parts:
        name = part if isinstance(part, str) else f"{name}[{part}]"
    return name


def _branch_to_value(branch: Constant | dict[Any, Any]) -> Value:
    if isinstance(branch, Constant):
        return branch.value
    if isinstance(next(iter(branch)), int):
        return {"L": [_branch_to_value(branch[index]) for index in sorted(branch)]}
    return {"M": {name: _branch_to_value(child) for name, child in branch.items()}}
