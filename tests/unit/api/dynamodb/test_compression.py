"""Compressed requests."""

import gzip
import zlib

import pytest

from quorate.api.dynamodb.decoding import decompress_body
from quorate.data.tables.errors import TableError
from quorate.data.tables.limits import REQUEST_BYTES_MAX

GZIPPED_BODY = gzip.compress(b"ab", mtime=0)


@pytest.mark.parametrize(
    ("encoding", "body"),
    [
        ("gzip", GZIPPED_BODY),
        ("GZIP", gzip.compress(b"a", mtime=0) + gzip.compress(b"b", mtime=0)),
        ("deflate", zlib.compress(b"ab")),
    ],
    ids=["gzip", "two parts", "deflate"],
)
def test_a_compressed_request_body_is_decompressed(encoding: str, body: bytes) -> None:
    assert decompress_body(encoding, body) == b"ab"


@pytest.mark.parametrize(
    ("encoding", "body"),
    [
        ("br", GZIPPED_BODY),
        ("deflate", GZIPPED_BODY),
        ("gzip", b""),
        ("gzip", GZIPPED_BODY[:-1]),
        ("gzip", GZIPPED_BODY + b"ab"),
        ("gzip", GZIPPED_BODY * 99),
    ],
    ids=["unknown", "wrong", "empty", "short", "long", "many parts"],
)
def test_an_invalid_compressed_request_body_is_refused(encoding: str, body: bytes) -> None:
    with pytest.raises(TableError):
        decompress_body(encoding, body)


def test_concatenated_compressed_parts_share_the_request_size_limit() -> None:
    half = gzip.compress(bytes(REQUEST_BYTES_MAX // 2), compresslevel=1)
    assert len(decompress_body("gzip", 2 * half)) == REQUEST_BYTES_MAX
    with pytest.raises(TableError, match="more than"):
        decompress_body("gzip", 2 * half + GZIPPED_BODY)
