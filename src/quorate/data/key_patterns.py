"""The patterns of KEYS and SCAN: which buckets they are about, and which names match.

A pattern with a colon before its first wildcard is about one bucket: `carts:*`. All others are about all buckets that
the user may read, since `c*` matches `cats` as well as `carts:alice`.
"""

from __future__ import annotations

from quorate.core.errors import CallerError
from quorate.core.keyspace import ALL_BUCKETS, DEFAULT_BUCKET, canonical_name, split_name
from quorate.core.limits import BUCKET_NAME_BYTES_MAX, KEY_BYTES_MAX
from quorate.core.store import KeysPage, KeysRequest
from quorate.core.users import Account
from quorate.data.glob import compile_glob, literal_prefix, matches

_PATTERN_BYTES_MAX = BUCKET_NAME_BYTES_MAX + 1 + KEY_BYTES_MAX
_DEFAULT_PREFIX = DEFAULT_BUCKET + b":"


class KeyPattern:
    """Raises `CallerError`."""

    __slots__ = ("_literal", "_test", "bucket", "prefix")

    def __init__(self, pattern: bytes) -> None:
        if len(pattern) > _PATTERN_BYTES_MAX:
            raise CallerError(f"a pattern has at most {_PATTERN_BYTES_MAX} bytes; this one has {len(pattern)}")
        self._literal = literal = literal_prefix(pattern)
        self._test = None if pattern == literal + b"*" else compile_glob(pattern)
        self.bucket, self.prefix = ALL_BUCKETS, b""
        if b":" in literal:
            self.bucket, self.prefix = split_name(literal[:KEY_BYTES_MAX])
            if literal.startswith(_DEFAULT_PREFIX):
                self.prefix = b""  # The names of some keys begin with that, and the keys do not.

    def request(self, limit: int, cursor: str = "") -> KeysRequest:
        """For a page of keys, some of which may match."""
        return KeysRequest(self.bucket, self.prefix, limit, cursor)

    def names(self, page: KeysPage, account: Account) -> list[bytes]:
        """Those of the page that match, and that the user may see."""
        if self.bucket == ALL_BUCKETS:
            names = page.keys
            if not account.everything:
                names = [name for name in names if account.reads(split_name(name)[0])]
        else:
            names = [canonical_name(self.bucket, key) for key in page.keys]
        test, literal = self._test, self._literal
        if test is not None:
            return [name for name in names if matches(test, name)]
        return [name for name in names if name.startswith(literal)] if literal else names
