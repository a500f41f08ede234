"""Applies the actions of an update. All operands, and all indexes in lists, refer to the item before the update."""

from collections.abc import Sequence
from copy import copy
from typing import Any, Final

from quorate.data.tables import numbers
from quorate.data.tables.errors import WrongOperandType, invalid
from quorate.data.tables.expressions.evaluation import find
from quorate.data.tables.expressions.syntax import Action, Call, Constant, Node, Path
from quorate.data.tables.limits import ITEM_BYTES_MAX, NESTING_MAX
from quorate.data.tables.values import TOO_DEEP_ERROR, Item, Value, depth_of, kind_of, make_set_value, value_size

UPDATE_TOO_LARGE_ERROR: Final = "Item size to update has exceeded the maximum allowed size"
_BAD_PATH_ERROR: Final = "The document path provided in the update expression is invalid for update"


def apply_actions(item: Item, actions: Sequence[Action]) -> Item:
    """Return a copy of the item with the actions applied. Raises `TableError`."""
    assigned: list[tuple[tuple[Any, ...], Value]] = []
    removed: list[tuple[Any, ...]] = []
    assigned_bytes = 0
    for action in actions:
        parts = action.path.parts
        before = find(item, parts)
        value = _value_after_action(action, before, item)
        parent = find(item, parts[:-1])
        if parent is None or kind_of(parent) != ("L" if isinstance(parts[-1], int) else "M"):
            raise invalid(_BAD_PATH_ERROR)
        if value is not None:
            assigned_bytes += value_size(value)
            if assigned_bytes > ITEM_BYTES_MAX:  # Stop early, because each action can copy the largest attribute.
                raise invalid(UPDATE_TOO_LARGE_ERROR)
            if len(parts) - 1 + depth_of(value) > NESTING_MAX:
                raise invalid(TOO_DEEP_ERROR)
            assigned.append((parts, value))
        elif before is not None:
            removed.append(parts)
    after = dict(item)
    for parts, value in sorted(assigned, key=lambda pair: pair[0]):
        container = _copy_parent_container(after, parts)
        if isinstance(parts[-1], int) and parts[-1] >= len(container):
            container.append(value)
        else:
            container[parts[-1]] = value
    for parts in sorted(removed, reverse=True):
        del _copy_parent_container(after, parts)[parts[-1]]
    return after


def _copy_parent_container(item: Item, parts: tuple[Any, ...]) -> Any:
    """Return the map or list that contains the path's last part, ready to be changed. That container and its parents
    are copied first, because items share their values."""
    container: Any = item
    for part in parts[:-1]:
        ((kind, content),) = container[part].items()
        container[part] = {kind: copy(content)}
        container = container[part][kind]
    return container


def _value_after_action(action: Action, before: Value | None, item: Item) -> Value | None:
    """The value at the action's path after the update, or None if the action removes it."""
    if action.operand is None:
        return None
    operand = _evaluate(action.operand, item)
    if action.verb == "SET":
        return operand
    if before is None:
        return operand if action.verb == "ADD" else None
    kind = kind_of(operand)
    if kind not in before:
        raise WrongOperandType
    if kind == "N":
        return {kind: numbers.add(before[kind], operand[kind])}
    if kind == "L":  # Only the legacy parameter `AttributeUpdates` can `ADD` to a list.
        return {kind: before[kind] + operand[kind]}
    if action.verb == "ADD":
        return make_set_value(kind, before[kind] + operand[kind])
    deleted = set(operand[kind])
    left = [member for member in before[kind] if member not in deleted]
    return {kind: left} if left else None


def _evaluate(node: Node, item: Item) -> Value:
    if isinstance(node, Constant):
        return node.value
    if isinstance(node, Path):
        value = find(item, node.parts)
        if value is None:
            raise invalid("The provided expression refers to an attribute that does not exist in the item")
        return value
    assert isinstance(node, Call), "the tree is bound"
    first, second = node.operands
    if node.name == "if_not_exists":
        assert isinstance(first, Path), "binding has checked this"
        return find(item, first.parts) or _evaluate(second, item)
    left, right = _evaluate(first, item), _evaluate(second, item)
    kind = "L" if node.name == "list_append" else "N"
    if kind not in left or kind not in right:
        raise WrongOperandType
    if kind == "N":
        return {kind: (numbers.add if node.name == "+" else numbers.subtract)(left[kind], right[kind])}
    if len(left[kind]) + len(right[kind]) > ITEM_BYTES_MAX:
        raise invalid(UPDATE_TOO_LARGE_ERROR)
    return {kind: left[kind] + right[kind]}
