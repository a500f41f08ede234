"""The fast path of `current_key_epoch` for usual collections gives the same result as the full rules."""

from itertools import product

import pytest

from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record_types import Record
from quorate.storage.element_types import Element, Expiry
from quorate.values.elements.elements import EXPIRY, LATEST
from quorate.values.expiry import key_epochs

NOW_MS = 100
EARLY, LATE = 10 << LOGICAL_BITS, 60 << LOGICAL_BITS
SAMPLE_EXPIRIES = [
    Expiry(*one) for one in product((EARLY, LATE), (0, 50, NOW_MS, 150, 200), (False, True), (False, True))
]


def key_epoch_fields(record: Record) -> list[object]:
    found = key_epochs.key_epoch_of(record, NOW_MS)
    return [getattr(found, name) for name in found.__slots__]


@pytest.mark.sample(2)
@pytest.mark.sources
@pytest.mark.parametrize("names", [(LATEST, EXPIRY), (LATEST, LATEST), (EXPIRY, EXPIRY), (LATEST,)])
def test_the_key_epoch_fast_path_gives_the_same_result_as_the_full_rules(
    names: tuple[bytes, ...], monkeypatch: pytest.MonkeyPatch
):
    values = (Element(b"ha", 1, 1, EARLY, b"1"), Element(b"hb", 1, 2, LATE, b"2"))
    records = []
    for claims in product(SAMPLE_EXPIRIES, repeat=len(names)):
        heads = [
            Element(name, actor, 3, LATE, claim) for actor, name, claim in zip((1, 2), names, claims, strict=False)
        ]
        records.append(Record({1: 3, 2: 3}, [], (*heads, *values)))
    short = list(map(key_epoch_fields, records))
    monkeypatch.setattr(key_epochs, "_only_deciding_interval", lambda heads: None)
    assert list(map(key_epoch_fields, records)) == short
