"""Notices that an index without a type was created on numbers or on nothing, for Python and the command line."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any, Final

from quorate.base.numbers import number_of
from quorate.client.fields.model_fields import value_at
from quorate.client.values import got_of_reply

NUMBER_SAMPLE: Final = (b"FROM", b"1", b"TO", b":", b"VALUES", b"LIMIT", b"3")
"""The options of a KV.QUERY for a few values that begin with a digit."""
_HASH_TYPE: Final = "application/vnd.quorate.hash+json"


def holds_numbers(reply: list[Any], field: str) -> bool:
    """True if the reply to a `NUMBER_SAMPLE` has a JSON number in `field`, or a hash whose field spells one."""
    for _, got, *_ in reply[1]:
        for sibling in got_of_reply(got, None).siblings:
            with suppress(ValueError, RecursionError):
                document = json.loads(sibling.data)
                if sibling.content_type == _HASH_TYPE:
                    if number_of(str(document.get(field)).encode()) is not None:
                        return True
                elif type(value_at(document, tuple(field.split(".")))) in (int, float):
                    return True
    return False


def nothing_indexed_warning(index: str, field: str) -> str:
    return (
        f"index '{index}' finds none of the bucket's keys, because none has text or a number in {field!r}. Check the "
        "field's name. Lists and objects are not indexed"
    )


def numbers_warning(index: str, as_number: str, as_text: str) -> str:
    return (
        f"index '{index}' compares text, so 10 comes before 9, but its field holds numbers. For ranges, drop it, and "
        f"create it with {as_number}. If text is right, say so with {as_text}"
    )
