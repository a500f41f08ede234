"""A JSON document that does not fit its type is explained without the parser's notation."""

from typing import Annotated, Literal

import msgspec
import pytest

from quorate.api.http.invalid_documents import describe_invalid_document


class Order(msgspec.Struct, forbid_unknown_fields=True):
    count: Annotated[int, msgspec.Meta(ge=1, le=9)]
    name: Annotated[str, msgspec.Meta(min_length=1, pattern="^[a-z]*$")] | None = None
    size: Literal["small"] = "small"


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ('{"count": 0}', "count must be at least 1"),
        ('{"count": 10}', "count must be at most 9"),
        ('{"count": 1.5}', "count must be a whole number"),
        ('{"count": 1, "name": 1}', "name must be a string or null"),
        ('{"count": 1, "name": ""}', "name must have at least 1 character"),
        ('{"count": 1, "name": "A"}', "name has the wrong format"),
        ('{"count": 1, "size": "huge"}', "size cannot be 'huge'"),
        ('{"count": 1, "more": 1}', "the document cannot have a field 'more'"),
        ("{}", "the document needs the field 'count'"),
        ("[]", "the document must be an object"),
        ("{", "the body is not a valid JSON document"),
    ],
)
def test_each_broken_rule_is_named_with_its_field(body: str, text: str) -> None:
    with pytest.raises(msgspec.DecodeError) as error:
        msgspec.json.decode(body, type=Order)
    assert describe_invalid_document(error.value).startswith(text)
