"""Divide an exported collection that is too large for one put. Its JSON can have six times the size of its members."""

from __future__ import annotations

import json
from typing import Any

from msgspec.structs import replace

from quorate.cli.import_export.export_format import Value

_STREAM = "application/vnd.quorate.stream+json"
_HYPERLOGLOG = "application/vnd.quorate.hyperloglog+json"


def halves(value: Value) -> tuple[Value, Value] | None:
    """Split the collection in `value` into two parts. Return None if it has only one member, or is invalid."""
    if value.content_type == _HYPERLOGLOG:
        return None
    try:
        document = json.loads(value.data)
        divided = _of_stream(document) if value.content_type == _STREAM else _of_members(document)
    # Leave an invalid value whole, so that the node reports what is wrong with it.
    except (ValueError, RecursionError, LookupError, TypeError, AttributeError):
        return None
    if divided is None:
        return None
    first, second, count = divided
    return (
        replace(value, data=_encoded(first)),
        replace(value, data=_encoded(second), members_before=value.members_before + count),
    )


def _of_members(document: list[Any] | dict[str, Any]) -> tuple[Any, Any, int] | None:
    """Split a collection's members. Return both halves, and the number of members in the first."""
    middle = len(document) // 2
    if not middle:
        return None
    if isinstance(document, list):
        return document[:middle], document[middle:], middle
    members = list(document.items())
    return dict(members[:middle]), dict(members[middle:]), middle


def _of_stream(document: Any) -> tuple[Any, Any, int] | None:
    """Split a stream. Both halves repeat the stream's header, and the consumer groups follow all entries."""
    entries, groups = document["entries"], document.get("groups", [])
    if len(entries) + bool(groups) > 1:
        middle = max(1, len(entries) // 2)
        return (
            {**document, "entries": entries[:middle], "groups": []},
            {**document, "entries": entries[middle:]},
            middle,
        )
    divided = _of_group(groups[0]) if len(groups) == 1 else _of_members(groups)
    if divided is None:
        return None
    # The first half has no entries, but the stream's header counts as one member.
    return {**document, "groups": divided[0]}, {**document, "groups": divided[1]}, 1


def _of_group(group: dict[str, Any]) -> tuple[Any, Any, int] | None:
    """Split a consumer group's pending entries. The second half repeats only the consumers that its entries need."""
    divided = _of_members(group["pending"])
    if divided is None:
        return None
    first, second, count = divided
    needed = {entry["consumer"] for entry in second}
    consumers = [consumer for consumer in group["consumers"] if consumer["name"] in needed]
    return [{**group, "pending": first}], [{**group, "pending": second, "consumers": consumers}], count


def _encoded(document: Any) -> bytes:
    """Encode `document` as JSON. Bytes that are not UTF-8 are lone surrogates in it, and are written as escapes."""
    return json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode("utf-8", "backslashreplace")
