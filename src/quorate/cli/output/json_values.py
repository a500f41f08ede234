"""How values appear in JSON: text as text, JSON as JSON, everything else as base64, and nothing ambiguous."""

from __future__ import annotations

import base64
import json
import sys
from datetime import UTC, datetime
from typing import Any

from quorate.base.plain_text import printable_json, printable_line


def json_line(document: Any, indent: int | None = None) -> bytes:
    """For stdout, with escapes for all control characters."""
    return printable_json(json.dumps(document, ensure_ascii=False, indent=indent)).encode() + b"\n"


def key_line(key: bytes) -> bytes:
    """For stdout. A terminal gets escapes in place of control characters, and a pipe gets the exact bytes."""
    return (printable_line(key).encode() if sys.stdout.isatty() else key) + b"\n"


def value_fields(value: bytes, content_type: str) -> dict[str, Any]:
    """`content_type` with either `value` (text) or `value_base64`, as the HTTP interface writes siblings."""
    fields: dict[str, Any] = {"content_type": content_type or "application/octet-stream"}
    text = _text(value)
    if text is None:
        fields["value_base64"] = base64.b64encode(value).decode()
    else:
        fields["value"] = text
    return fields


def key_fields(key: bytes) -> dict[str, str]:
    """`key` (text) or `key_base64`."""
    text = _text(key)
    return {"key_base64": base64.b64encode(key).decode()} if text is None else {"key": text}


def sibling_fields(row: list[Any]) -> dict[str, Any]:
    """One row of a reply to KV.GET: value, content type, and when it was written and expires in Unix milliseconds."""
    value, content_type, time_ms, expires_ms, *_ = row
    fields = {**value_fields(value, content_type.decode("ascii", "replace")), "last_modified": iso_time(time_ms)}
    return {**fields, "expires": iso_time(expires_ms)} if expires_ms else fields


def iso_time(unix_ms: int) -> str:
    """RFC 3339 with milliseconds, UTC."""
    try:
        return datetime.fromtimestamp(unix_ms / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    except (OverflowError, ValueError, OSError):
        return f"{unix_ms} ms"


def _text(body: bytes) -> str | None:
    try:
        return body.decode("utf-8")
    except UnicodeDecodeError:
        return None
