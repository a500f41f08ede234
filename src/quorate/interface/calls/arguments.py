"""The types of the calls' fields. Each is annotated with an `Argument`, which converts it from and to words."""

from collections.abc import Callable
from typing import Annotated, Any, NamedTuple

import msgspec

from quorate.base.errors import CallerError
from quorate.base.keyspace import check_bucket_name
from quorate.base.ranges import COUNT_MAX

_DIGITS_MAX = 20


def to_word(value: object) -> bytes:
    return value if isinstance(value, bytes) else str(value).encode(errors="surrogateescape")


class Argument(NamedTuple):
    """`parse` raises `CallerError`. For a field such as `name...`, both functions work with a list of words."""

    parse: Callable[[Any], Any]
    format: Callable[[Any], Any] = to_word
    words_max: int = 1


def integer(name: str, least: int, most: int = COUNT_MAX) -> Argument:
    def parse(word: bytes) -> int:
        if not (word.isdigit() and len(word) <= _DIGITS_MAX and least <= int(word) <= most):
            raise CallerError(f"{name} must be an integer from {least} to {most}; got '{word[:32].decode('latin-1')}'")
        return int(word)

    return Argument(parse)


def one_of(name: str, *choices: str) -> Argument:
    def parse(word: bytes) -> str:
        for choice in choices:
            if word.upper() == choice.upper().encode():
                return choice
        raise CallerError(f"{name} must be {' or '.join(choices).upper()}")

    return Argument(parse)


def json_of(kind: Any, what: str, bytes_max: int, check: Callable[[Any], object] = id) -> Argument:
    def parse(word: bytes) -> Any:
        if len(word) > bytes_max:
            raise CallerError(f"{what} must have at most {bytes_max} bytes, but has {len(word)}")
        try:
            value = msgspec.json.decode(word, type=kind)
        except (ValueError, RecursionError) as error:
            raise CallerError(f"{what} must be valid JSON: {error}") from None
        check(value)
        return value

    return Argument(parse, _encode_json)


def _encode_json(value: object) -> bytes:
    try:
        return msgspec.json.encode(value)
    except UnicodeEncodeError:
        raise CallerError("names must be UTF-8") from None


def parse_bucket(word: bytes) -> bytes:
    check_bucket_name(word)
    return word


def parse_text(word: bytes) -> str:
    return word.decode(errors="replace")


Bytes = Annotated[bytes, Argument(bytes)]
Text = Annotated[str, Argument(parse_text)]
BucketName = Annotated[bytes, Argument(parse_bucket)]
BucketOrAll = Annotated[bytes, Argument(lambda word: word and parse_bucket(word))]
"""An empty name stands for all buckets."""
Id = Annotated[int, integer("the id", 1)]
