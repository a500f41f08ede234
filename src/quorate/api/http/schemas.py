"""Rewrites msgspec's JSON schemas into the forms from which generators of clients make working types.

Each rule keeps the set of valid documents, apart from tuples. `tests/foreign/test_generated_clients.py` runs four
generators on the result.
"""

import json
from typing import Any, Final

Schema = dict[str, Any]

_FORMATS: Final = {"integer": "int64", "number": "double"}
"""Without a format, Java's integers and Go's floats have 32 bits."""
_RAW_JSON: Final = {"x-go-type": "json.RawMessage", "x-go-type-skip-optional-pointer": True}
"""Go would otherwise round large integers, and drop a null."""


def portable(schema: Schema) -> Schema:
    """Return `schema` and all that it contains in portable form."""
    if not schema:
        return dict(_RAW_JSON)
    schema = dict(schema)
    if "prefixItems" in schema:  # Generators have no tuples.
        schema["maxItems"] = len(schema["prefixItems"])
        schema["items"] = {"anyOf": schema.pop("prefixItems")}
    if "anyOf" in schema:
        schema = _simplify_union(schema)
    for name in ("items", "additionalProperties"):
        if isinstance(schema.get(name), dict):
            schema[name] = portable(schema[name])
    if "properties" in schema:
        schema["properties"] = {name: _portable_property(one) for name, one in schema["properties"].items()}
    if "enum" in schema and all(isinstance(choice, str) for choice in schema["enum"]):
        schema["type"] = "string"
    if schema.get("contentEncoding") == "base64":
        schema["format"] = "byte"
    if schema.get("type") in _FORMATS:
        schema["format"] = _FORMATS[schema["type"]]
    return schema


def _portable_property(schema: Schema) -> Schema:
    # With a default, TypeScript's generator makes the property required.
    result = portable({name: value for name, value in schema.items() if name != "default"})
    if default := schema.get("default"):
        result["description"] = f"The default is {json.dumps(default)}."
    if {"type": "null"} in result.get("anyOf", ()):
        result["x-omitempty"] = True  # Go would send null for an unset field, which resets a setting or a TTL.
    return result


def _simplify_union(schema: Schema) -> Schema:
    """Merge the alternatives that overlap, because a generated client cannot choose between them."""
    choices = [choice for one in schema["anyOf"] for choice in one.get("enum", ())]
    has_float = {"type": "number"} in schema["anyOf"]
    alternatives: list[Schema] = []
    for one in schema.pop("anyOf"):
        merged = {"enum": choices} if "enum" in one else one
        if merged not in alternatives and not (has_float and one == {"type": "integer"}):
            alternatives.append(merged)
    if len(alternatives) == 1:
        return schema | alternatives[0]
    return schema | {"oneOf" if "discriminator" in schema else "anyOf": [portable(one) for one in alternatives]}
