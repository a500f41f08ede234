"""Reads the conditions, updates and projections of a request, given as expressions or in the legacy form."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate.api.dynamodb import legacy
from quorate.api.dynamodb.call import ATTRIBUTES, TEXT, Document
from quorate.api.dynamodb.shapes import map_of
from quorate.data.tables.errors import invalid
from quorate.data.tables.expressions.binding import Bindings
from quorate.data.tables.expressions.syntax import Action, Node, Path
from quorate.data.tables.key_ranges import KeyCondition, split_key_conditions

NAMES_PARAMETER: Final = {"ExpressionAttributeNames": map_of(TEXT)}
PLACEHOLDER_PARAMETERS: Final = {**NAMES_PARAMETER, "ExpressionAttributeValues": ATTRIBUTES}
PROJECTION_PARAMETERS: Final = {
    "ProjectionExpression": TEXT,
    "AttributesToGet": legacy.ATTRIBUTES_TO_GET,
    **NAMES_PARAMETER,
}

_EXPRESSION_PARAMETERS: Final = (
    "ProjectionExpression",
    "UpdateExpression",
    "ConditionExpression",
    "FilterExpression",
    "KeyConditionExpression",
)
_LEGACY_PARAMETERS: Final = (
    "AttributesToGet",
    "AttributeUpdates",
    "Expected",
    "QueryFilter",
    "ScanFilter",
    "ConditionalOperator",
    "KeyConditions",
)
_CLAUSE_PARAMETERS: Final = frozenset((*_EXPRESSION_PARAMETERS, *_LEGACY_PARAMETERS, *PLACEHOLDER_PARAMETERS))


class Clauses(NamedTuple):
    """The parsed conditions, updates and projection of a request."""

    condition: Node | None = None
    """The condition of a write, or the filter of a read."""
    actions: Sequence[Action] = ()
    """The changes that an update makes."""
    projection: Sequence[Path] = ()
    """The paths to return. If it is empty, all attributes are returned."""
    keys: dict[str, KeyCondition] | None = None
    """The key conditions of a query, by attribute name."""
    is_flat: bool = False
    """True if nested paths are returned as top-level attributes, as in PartiQL."""


_NO_CLAUSES: Final = Clauses()


def parse_clauses(request: Document, *with_values: str) -> Clauses:
    """Parse the request's clauses, or raise `TableError`. `with_values` lists the expression parameters of this
    operation that may refer to `ExpressionAttributeValues`."""
    if _CLAUSE_PARAMETERS.isdisjoint(request):
        return _NO_CLAUSES
    expressions = [name for name in _EXPRESSION_PARAMETERS if name in request]
    # DynamoDB allows the legacy `KeyConditions` together with any expression except `KeyConditionExpression`.
    old = [
        name
        for name in _LEGACY_PARAMETERS
        if name in request and (name != "KeyConditions" or _EXPRESSION_PARAMETERS[-1] in request)
    ]
    if expressions and old:
        both = f"Non-expression parameters: {{{', '.join(old)}}} Expression parameters: {{{', '.join(expressions)}}}"
        raise invalid(f"Can not use both expression and non-expression parameters in the same request: {both}")
    if "ExpressionAttributeNames" in request and not expressions:
        raise invalid("ExpressionAttributeNames can only be specified when using expressions")
    if "ExpressionAttributeValues" in request and not any(name in request for name in with_values):
        absent = f"{' and '.join(with_values)} {'are' if len(with_values) > 1 else 'is'} null"
        message = "ExpressionAttributeValues can only be specified when using expressions"
        raise invalid(message).formerly(f"{message}: {absent}")
    clauses = _parse_expressions(request) if expressions else _parse_legacy_parameters(request)
    if "KeyConditions" in request:
        return clauses._replace(keys=legacy.key_conditions_of(request["KeyConditions"]))
    return clauses


def _parse_expressions(request: Document) -> Clauses:
    bindings = Bindings(request.get("ExpressionAttributeNames"), request.get("ExpressionAttributeValues"))
    actions = bindings.update(request["UpdateExpression"]) if "UpdateExpression" in request else ()
    keys, condition, filtered = [
        bindings.condition(name, request[name]) if name in request else None
        for name in ("KeyConditionExpression", "ConditionExpression", "FilterExpression")
    ]
    projection = bindings.projection(request["ProjectionExpression"]) if "ProjectionExpression" in request else ()
    bindings.check_all_used()
    return Clauses(condition or filtered, actions, projection, None if keys is None else split_key_conditions(keys))


def _parse_legacy_parameters(request: Document) -> Clauses:
    actions = legacy.actions_of(request.get("AttributeUpdates", {}))
    parameter = next((name for name in ("QueryFilter", "ScanFilter") if name in request), "Expected")
    projection = legacy.projection_of(request.get("AttributesToGet", []))
    return Clauses(legacy.condition_of(request, parameter), actions, projection)
