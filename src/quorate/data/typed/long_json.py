"""Encodes and decodes megabytes of JSON in steps, between which other requests run. The results match those of the
standard `json` module."""

import json
import re
from math import inf
from typing import Any, Final

import msgspec

from quorate.base.steps import Divided

_CHARACTERS_PER_STEP: Final = 1 << 14
_SHORT_BYTES: Final = 1 << 18
"""JSON up to this size is handled in a single step."""
_FRAGMENTS_PER_STEP: Final = 1 << 13
_encode: Final = msgspec.json.Encoder().encode
_encode_in_fragments: Final = json.JSONEncoder(separators=(",", ":")).iterencode
_decode_at: Final = json.JSONDecoder().raw_decode
_NON_WHITESPACE_PATTERN: Final = re.compile(r"[^ \t\n\r]")


def encode_in_steps(document: Any) -> Divided[bytes]:
    try:
        return _encode(document)  # msgspec is fast enough for one step, but refuses lone surrogates.
    except UnicodeEncodeError:
        pass
    parts: list[bytes] = []
    waiting, size = list[str](), 0
    for fragment in _encode_in_fragments(document):
        waiting.append(fragment)
        size += len(fragment)
        if len(waiting) == _FRAGMENTS_PER_STEP or size > _SHORT_BYTES:
            parts.append("".join(waiting).encode())
            waiting, size = [], 0
            yield
    return b"".join([*parts, "".join(waiting).encode()])


def decoded(data: bytes, items_max: int) -> Divided[Any]:
    """Decode JSON in steps. If the top-level array or object has more than `items_max` items, only the first
    `items_max` + 1 are certain to be returned.

    Raises `ValueError` or `RecursionError`.
    """
    if len(data) <= _SHORT_BYTES:
        return json.loads(data)
    text = data.decode(json.detect_encoding(data), "surrogatepass")
    at = _skip_whitespace(text, 0)
    if not text.startswith(("[", "{"), at):
        return json.loads(text)
    document, at = yield from _decode_container(text, at, items_max)
    if len(document) <= items_max and _skip_whitespace(text, at) < len(text):
        raise json.JSONDecodeError("Extra data", text, at)
    return document


def _decode_container(text: str, at: int, items_max: float = inf) -> Divided[tuple[Any, int]]:
    """Decode the array or object at `at`, and return it with its end. An array inside an array is decoded in one
    step."""
    is_object = text[at] == "{"
    found: Any = {} if is_object else []
    closing, nested = ("}", ("{", "[")) if is_object else ("]", ("{",))
    at = paused_at = _skip_whitespace(text, at + 1)
    if text.startswith(closing, at):
        return found, at + 1
    name = None
    while len(found) <= items_max:
        if is_object:
            if not text.startswith('"', at):
                raise json.JSONDecodeError("Expecting property name enclosed in double quotes", text, at)
            name, at = _decode_at(text, at)
            at = _skip_delimiter(":", text, _skip_whitespace(text, at))
        item, at = (yield from _decode_container(text, at)) if text.startswith(nested, at) else _decode_at(text, at)
        if is_object:
            found[name] = item
        else:
            found.append(item)
        at = _skip_whitespace(text, at)
        if text.startswith(closing, at):
            return found, at + 1
        at = _skip_delimiter(",", text, at)
        if at - paused_at > _CHARACTERS_PER_STEP:
            paused_at = at
            yield
    return found, at


def _skip_delimiter(delimiter: str, text: str, at: int) -> int:
    if not text.startswith(delimiter, at):
        raise json.JSONDecodeError(f"Expecting '{delimiter}' delimiter", text, at)
    return _skip_whitespace(text, at + 1)


def _skip_whitespace(text: str, at: int) -> int:
    found = _NON_WHITESPACE_PATTERN.search(text, at)
    return len(text) if found is None else found.start()
