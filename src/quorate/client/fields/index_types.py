"""Finds the form in which a typed bucket writes a field, which decides the type of its index."""

from __future__ import annotations

from typing import Any, Final

from msgspec import inspect

_FORMS: Final = {
    inspect.BytesType: "base64",
    inspect.ByteArrayType: "base64",
    inspect.DateTimeType: "time",
    inspect.IntType: "number",
    inspect.FloatType: "number",
    inspect.DecimalType: "number",
    "base64": "base64",
    "base64url": "base64",
    "date-time": "time",
    "integer": "number",
    "number": "number",
}


def stored_form(kind: Any, adapter: Any, field: str) -> str:
    """Return "text", "number", "time" or "base64" for the dotted `field` of `kind`, or for its elements.

    `adapter` is its Pydantic `TypeAdapter`, or None.
    """
    if adapter is None:
        found = _types_in_msgspec(inspect.type_info(kind), field.split("."))
    else:
        try:
            schema = _build_schema(adapter)
        except TypeError, RuntimeError:  # Some models have no schema.
            return "text"
        found = _types_in_schema(schema, field.split("."), schema.get("$defs", {}))
    return found.pop() if len(found) == 1 else "text"


def _build_schema(adapter: Any) -> Any:
    from pydantic.json_schema import GenerateJsonSchema  # noqa: PLC0415 - only the application depends on it

    class DecimalsAsNumbers(GenerateJsonSchema):
        """A decimal is stored as a JSON string, which a number index parses exactly."""

        def decimal_schema(self, schema: Any) -> dict[str, Any]:
            return {"type": "number"}

    return adapter.json_schema(mode="serialization", by_alias=False, schema_generator=DecimalsAsNumbers)


def _types_in_msgspec(info: Any, path: list[str]) -> set[str]:
    if isinstance(info, inspect.Metadata):
        return _types_in_msgspec(info.type, path)
    if isinstance(info, inspect.UnionType):
        return {found for one in info.types for found in _types_in_msgspec(one, path)}
    if not path and isinstance(info, inspect.CollectionType):
        return _types_in_msgspec(info.item_type, path)
    if not path and isinstance(info, inspect.TupleType):
        return {found for one in info.item_types for found in _types_in_msgspec(one, path)}
    if not path and isinstance(info, inspect.EnumType | inspect.LiteralType):
        values = [member.value for member in info.cls] if isinstance(info, inspect.EnumType) else info.values
        return {"number" if type(value) is int else "text" for value in values if value is not None}
    if not path:
        return set() if isinstance(info, inspect.NoneType) else {_FORMS.get(type(info), "text")}
    fields = {field.encode_name: field.type for field in getattr(info, "fields", ())}
    inner = fields.get(path[0], getattr(info, "value_type", None))
    return set() if inner is None else _types_in_msgspec(inner, path[1:])


def _types_in_schema(schema: dict[str, Any], path: list[str], definitions: dict[str, Any]) -> set[str]:
    if "$ref" in schema:
        return _types_in_schema(definitions.get(schema["$ref"].rpartition("/")[2], {}), path, definitions)
    if choices := schema.get("anyOf") or schema.get("oneOf"):
        return {found for one in choices for found in _types_in_schema(one, path, definitions)}
    if not path and schema.get("type") == "array":
        items = [one for one in (schema.get("items"), *schema.get("prefixItems", ())) if isinstance(one, dict)]
        return {found for one in items for found in _types_in_schema(one, path, definitions)}
    if not path:
        name = str(schema.get("format") if schema.get("type") == "string" else schema.get("type"))
        return set() if name == "null" else {_FORMS.get(name, "text")}
    inner = schema.get("properties", {}).get(path[0], schema.get("additionalProperties"))
    return _types_in_schema(inner, path[1:], definitions) if isinstance(inner, dict) else set()
