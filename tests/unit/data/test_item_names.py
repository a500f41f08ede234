"""An operator sees an item by the values of its key attributes."""

import pytest

from quorate.data.tables.item_names import readable_key
from quorate.data.tables.primary_keys import stored_key

BUCKET = b"dynamodb.orders"
NUMBERS = ["0", "17", "1700", "-17", "0.05", "-0.0901", "1" + "0" * 125, "9" * 38, "-0." + "0" * 129 + "1"]


@pytest.mark.parametrize(
    ("kind", "text"), [("S", "zoë"), ("S", "/a/"), ("S", "x" * 300), ("B", "/wCA"), *[("N", one) for one in NUMBERS]]
)
def test_an_item_is_named_by_its_key_attributes(kind, text):
    item = {"id": {kind: text}, "sort": {kind: text}}
    for attributes in (("id", kind),), (("id", kind), ("sort", kind)):
        key = stored_key(b"i202f", attributes, item)
        assert readable_key(BUCKET, key).decode() == " ".join([text] * len(attributes))
        assert readable_key(b"orders", key) == key


def test_a_tables_other_keys_keep_their_names():
    assert readable_key(BUCKET, b"table") == b"table"
