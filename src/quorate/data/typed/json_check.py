"""Checks that a value with a JSON content type is JSON. Otherwise every client that decodes it would fail."""

import json
from typing import Final, NoReturn

import msgspec

from quorate.base.errors import CallerError

_JSON_TYPE: Final = "application/json"
_COLLECTION_PREFIX: Final = "application/vnd.quorate."
_skip_document: Final = msgspec.json.Decoder(msgspec.Raw).decode


def check_json(value: bytes, content_type: str) -> None:
    """Raise `CallerError` if `content_type` declares JSON, and `value` is not. Collections have their own checks."""
    if error := json_error(value, content_type):
        raise CallerError(
            f"the value is not valid JSON: {error}. Correct it, or use another content type, such as text/plain"
        )


def json_error(value: bytes, content_type: str) -> str:
    """Return why `check_json` refuses the value, or an empty string."""
    if not declares_json(content_type) or _passes_fast_check(value):
        return ""
    return _error_of_full_check(value)


def is_utf8_json(value: bytes) -> bool:
    """True if `value` can be part of a larger document. `check_json` also accepts UTF-16, and a byte order mark."""
    try:
        return _passes_fast_check(value) or not _error_of_full_check(value.decode())
    except UnicodeDecodeError:
        return False


def _passes_fast_check(value: bytes) -> bool:
    """This also refuses some documents that clients can read, such as one with a lone surrogate."""
    try:
        _skip_document(value)
        if not value.isascii():
            value.decode()
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return False
    return True


def _error_of_full_check(value: bytes | str) -> str:
    try:
        json.loads(value, parse_constant=_refuse_constant)
    except (ValueError, RecursionError) as error:
        return str(error)
    return ""


def declares_json(content_type: str) -> bool:
    if content_type == _JSON_TYPE:
        return True
    media = content_type.partition(";")[0].strip().lower()
    return media == _JSON_TYPE or (media.endswith("+json") and not media.startswith(_COLLECTION_PREFIX))


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a JSON value")
