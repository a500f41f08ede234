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
    if content_type != _JSON_TYPE and not _declares_json(content_type):
        return ""
    try:
        _skip_document(value)
        if not value.isascii():
            value.decode()
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        # The fast check also refuses some documents that clients can read, such as one with a lone surrogate.
        try:
            json.loads(value, parse_constant=_refuse_constant)
        except (ValueError, RecursionError) as error:
            return str(error)
    return ""


def _declares_json(content_type: str) -> bool:
    media = content_type.partition(";")[0].strip().lower()
    return media == _JSON_TYPE or (media.endswith("+json") and not media.startswith(_COLLECTION_PREFIX))


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a JSON value")
