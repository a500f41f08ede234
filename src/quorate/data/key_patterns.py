"""The patterns of KEYS and SCAN: which buckets must be listed, and which names match.

In database 0, a pattern with a colon before its first wildcard, such as `carts:*`, covers one bucket. Other patterns
cover the default bucket and all buckets whose names can match, since `c*` matches both `cats` and `carts:alice`. Every
other database is a single bucket.
"""

from collections.abc import Collection
from typing import Final

from quorate.base import databases
from quorate.base.errors import CallerError
from quorate.base.keyspace import ALL_BUCKETS, DEFAULT_BUCKET, TOKEN_BUCKET, canonical_name, split_name
from quorate.base.limits import BUCKET_NAME_BYTES_MAX, KEY_BYTES_MAX
from quorate.data.glob import compile_glob, literal_prefix, matches
from quorate.data.slot_sets import SlotSet
from quorate.interface.store import KeysPage, KeysRequest
from quorate.metadata.table_names import BUCKET_PREFIX
from quorate.metadata.users import Account, covers

_PATTERN_BYTES_MAX: Final = BUCKET_NAME_BYTES_MAX + 1 + KEY_BYTES_MAX
_DEFAULT_PREFIX: Final = DEFAULT_BUCKET + b":"


class KeyPattern:
    """A compiled pattern for one database, or for all if `database` is None. Raises `CallerError`.

    The buckets `tables` are left out, unless the pattern begins with the name of one. With `slots`, only names in
    those slots match.
    """

    __slots__ = ("_glob", "_hidden", "_literal_prefix", "_prefix_length", "bucket", "is_everything", "prefix", "slots")

    def __init__(
        self, pattern: bytes, database: int | None = 0, tables: Collection[bytes] = (), slots: SlotSet | None = None
    ) -> None:
        if len(pattern) > _PATTERN_BYTES_MAX:
            raise CallerError(f"a pattern has at most {_PATTERN_BYTES_MAX} bytes; this one has {len(pattern)}")
        self.slots = slots
        self._literal_prefix = literal = literal_prefix(pattern)
        self._glob = None if pattern == literal + b"*" else compile_glob(pattern)
        self._prefix_length = len(databases.PREFIXES[database or 0])
        """The length of the prefix that marks a name's database. Matching skips this prefix."""
        self._hidden: dict[bytes, None] = {}
        if not database and b":" not in literal:
            others = databases.BUCKETS.values() if database == 0 else ()
            unnamed = [one for one in tables if one != literal or one in (TOKEN_BUCKET, BUCKET_PREFIX)]
            self._hidden = dict.fromkeys([databases.FUNCTIONS_BUCKET, *others, *unnamed])
        self.is_everything = database is None and pattern == b"*"
        self.bucket, self.prefix = ALL_BUCKETS, b""
        if database:
            self.bucket, self.prefix = databases.BUCKETS[database], literal[:KEY_BYTES_MAX]
        elif b":" in literal:
            self.bucket, self.prefix = split_name(literal[:KEY_BYTES_MAX])
            if literal.startswith(_DEFAULT_PREFIX):
                # A name's leading `default:` may not be part of the stored key, so do not narrow the listing by prefix.
                self.prefix = b""

    def buckets(self, rights: list[bytes]) -> list[bytes] | None:
        """Return the sorted buckets that can have matching keys, or None if the user's rights have wildcards."""
        if self.bucket != ALL_BUCKETS:
            return [self.bucket]
        among = self.among(rights)
        return None if any(right.endswith(b"*") for right in among) else list(among)

    def among(self, rights: list[bytes]) -> tuple[bytes, ...]:
        """Narrow a user's `rights` to the buckets whose keys can match the pattern. Each right is a bucket's name, or a
        prefix followed by `*`."""
        found = {DEFAULT_BUCKET for right in rights if covers(right, DEFAULT_BUCKET)}
        for right in rights:
            if right.startswith(self._literal_prefix) and right not in self._hidden:
                found.add(right)
            elif right.endswith(b"*") and covers(right, self._literal_prefix):
                found.add(self._literal_prefix + b"*")
        return tuple(sorted(found))

    def lists(self, bucket: bytes) -> bool:
        """True if the pattern can match keys in this bucket."""
        return bucket not in self._hidden if self.bucket == ALL_BUCKETS else bucket == self.bucket

    def request(self, bucket: bytes, limit: int, cursor: str, rights: list[bytes]) -> KeysRequest:
        """Build the request for a page of candidate keys."""
        among = self.among(rights) if bucket == ALL_BUCKETS else ()
        hidden = tuple(self._hidden) if bucket == ALL_BUCKETS else ()
        return KeysRequest(bucket, self.prefix, limit, cursor, among=() if b"*" in among else among, hidden=hidden)

    def names(self, bucket: bytes, page: KeysPage, account: Account) -> list[bytes]:
        """Return the canonical names of the keys in `page` that match, and that the user may read."""
        if bucket == ALL_BUCKETS:
            names = [name for name in page.keys if name[: max(0, name.find(b":"))] not in self._hidden]
            if not account.everything:
                names = [name for name in names if account.reads(split_name(name)[0])]
        else:
            names = [canonical_name(bucket, key) for key in page.keys] if account.reads(bucket) else []
        test, literal, skipped = self._glob, self._literal_prefix, self._prefix_length
        if (slots := self.slots) is not None:
            names = [name for name in names if slots.holds(name[skipped:])]
        if test is not None:
            return [name for name in names if matches(test, name[skipped:])]
        return [name for name in names if name.startswith(literal, skipped)] if literal else names
