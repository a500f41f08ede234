"""The shortcut for validating transferred records agrees with the decoder."""

import pytest

from quorate.dynamo.versions.record import Record, Sibling, decode_record, encode_record
from quorate.dynamo.versions.version_vectors import writes_after
from quorate.replica.sizes.meter import FIRST_WRITE, NOT_BARE, OVERWRITE, classify_record

ONE = 1 << 48 | 5
TWO = 2 << 48 | 5


@pytest.mark.extended
@pytest.mark.parametrize(
    ("record", "expected"),
    [
        (Record({ONE: 1}, [Sibling(ONE, 1, 1 << 56, b"v")]), FIRST_WRITE),
        (Record({ONE: 1, TWO: 193}, [Sibling(TWO, 193, 7, b"", kind=1 << 40, expiry_ms=1 << 40)]), OVERWRITE),
    ],
)
def test_no_changed_or_missing_byte_makes_an_invalid_record_pass(record, expected):
    body = encode_record(record)
    assert classify_record(body) == expected
    changed = [body[:at] + bytes([byte]) + body[at + 1 :] for at in range(len(body) + 1) for byte in range(256)]
    for other in [*changed, *(body[:at] for at in range(len(body)))]:
        if (found := classify_record(other)) != NOT_BARE:
            decoded = decode_record(other)
            assert [one.operation for one in decoded.siblings] == [0] and not decoded.elements
            assert (found == OVERWRITE) == (writes_after(decoded.clock, {}) > 1)
