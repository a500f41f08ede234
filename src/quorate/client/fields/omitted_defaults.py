"""Writes the indexed fields that msgspec's `omit_defaults` would leave out, so that their indexes find every value."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import inspect, structs

from quorate.client.fields.unknown_fields import decode_document, encode_document


def omits_default(info: Any, field: inspect.Field) -> bool:
    """True if the type `info` may leave out a value of `field`. Nulls do not count, because they are never indexed."""
    omits = isinstance(info, inspect.StructType) and info.cls.__struct_config__.omit_defaults
    return omits and field.default is not None and field.default is not msgspec.NODEFAULT


def omits_any_default(kind: Any) -> bool:
    """True if `omits_default` holds for any field that an index can reach, which excludes those in lists."""
    pending: list[Any] = [inspect.type_info(kind)]
    seen: dict[int, Any] = {}
    while pending:
        info = pending.pop()
        if id(info) in seen:
            continue
        seen[id(info)] = info
        fields = getattr(info, "fields", ())
        if any(omits_default(info, field) for field in fields):
            return True
        pending += [field.type for field in fields]
        match info:
            case inspect.UnionType():
                pending += info.types
            case inspect.Metadata(type=inner) | inspect.DictType(value_type=inner):
                pending.append(inner)
    return False


def dump_with_defaults(indexed: list[str], value: Any) -> bytes:
    document = _document_of(value)
    for path in indexed:
        _add_default(document, value, path)
    return encode_document(document)


def _add_default(document: Any, value: Any, path: str) -> None:
    if not path or not isinstance(document, dict):
        return
    name, _, rest = path.partition(".")
    if isinstance(value, msgspec.Struct):
        inner = dict(zip(value.__struct_encode_fields__, structs.astuple(value), strict=True)).get(name)
        if name not in document and inner is not None and inner is not msgspec.UNSET:
            document[name] = _document_of(inner)
    else:
        inner = value.get(name) if isinstance(value, dict) else getattr(value, name, None)
    _add_default(document.get(name), inner, rest)


def _document_of(value: Any) -> Any:
    return decode_document(msgspec.json.encode(value))
