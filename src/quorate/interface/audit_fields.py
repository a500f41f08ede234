"""Formats a field of the audit log, for the nodes that write it and the commands that suggest a search."""

import json


def format_field(name: str, value: str) -> str:
    """Return a field as the text format has it. Only a `key` keeps characters beyond ASCII."""
    is_readable = value.isprintable() and (name == "key" or value.isascii())
    is_plain = value and is_readable and set(value).isdisjoint(' "=\\')
    return f"{name}={value if is_plain else json.dumps(value, ensure_ascii=not is_readable)}"
