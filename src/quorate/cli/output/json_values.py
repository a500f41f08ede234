"""Formats keys and values for JSON output: text as text, JSON as JSON, and other bytes in Base64."""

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


def key_fields(key: bytes) -> dict[str, str]:
    return _text_or_base64_field("key", key)


def entry_fields(key: bytes, got: list[Any], **more: str) -> dict[str, Any]:
    """Describe `key` with the context and siblings in `got`, which has the form of a reply to KV.GET."""
    return {**key_fields(key), **more, "context": got[0].decode(), "siblings": list(map(sibling_fields, got[1]))}


def sibling_fields(row: list[Any]) -> dict[str, Any]:
    value, content_type, time_ms, expires_ms, *_ = row
    kind = content_type.decode("ascii", "replace") or "application/octet-stream"
    fields = {"content_type": kind, **_text_or_base64_field("value", value), "last_modified": iso_time(time_ms)}
    return {**fields, "expires": iso_time(expires_ms)} if expires_ms else fields


def iso_time(unix_ms: int) -> str:
    """Format a Unix time as RFC 3339 in UTC, with milliseconds."""
    try:
        return datetime.fromtimestamp(unix_ms / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    except OverflowError, ValueError, OSError:
        return f"{unix_ms} ms"


def _text_or_base64_field(name: str, body: bytes) -> dict[str, str]:
    try:
        return {name: body.decode("utf-8")}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(body).decode()}
