"""Formats keys and values for JSON output: text as text, JSON as JSON, and other bytes in Base64."""

from __future__ import annotations

import base64
import json
import sys
from datetime import UTC, datetime
from typing import Any

from quorate.base.plain_text import printable_json, printable_line


def json_line(document: Any, indent: int | None = None) -> bytes:
    """Encode `document` as a line of JSON for stdout, with all control characters escaped."""
    return printable_json(json.dumps(document, ensure_ascii=False, indent=indent)).encode() + b"\n"


def key_line(key: bytes) -> bytes:
    """Format `key` as a line for stdout. A terminal gets control characters escaped, and a pipe gets the exact
    bytes."""
    return (printable_line(key).encode() if sys.stdout.isatty() else key) + b"\n"


def value_fields(value: bytes, content_type: str) -> dict[str, Any]:
    """Return the JSON fields of a value, as in the HTTP API: `content_type`, and either `value` or `value_base64`."""
    fields: dict[str, Any] = {"content_type": content_type or "application/octet-stream"}
    text = _text(value)
    if text is None:
        fields["value_base64"] = base64.b64encode(value).decode()
    else:
        fields["value"] = text
    return fields


def key_fields(key: bytes) -> dict[str, str]:
    text = _text(key)
    return {"key_base64": base64.b64encode(key).decode()} if text is None else {"key": text}


def sibling_fields(row: list[Any]) -> dict[str, Any]:
    """Return the JSON fields for one row of a KV.GET reply: value, content type, write time and expiry."""
    value, content_type, time_ms, expires_ms, *_ = row
    fields = {**value_fields(value, content_type.decode("ascii", "replace")), "last_modified": iso_time(time_ms)}
    return {**fields, "expires": iso_time(expires_ms)} if expires_ms else fields


def iso_time(unix_ms: int) -> str:
    """Format a Unix time as RFC 3339 in UTC, with milliseconds."""
    try:
        return datetime.fromtimestamp(unix_ms / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    except (OverflowError, ValueError, OSError):
        return f"{unix_ms} ms"


def _text(body: bytes) -> str | None:
    try:
        return body.decode("utf-8")
    except UnicodeDecodeError:
        return None
