"""The part of a backup that a restore needs."""

from collections.abc import Collection
from fnmatch import fnmatchcase
from typing import Final, NamedTuple


class Selection(NamedTuple):
    patterns: tuple[bytes, ...] = ()
    """Names of buckets, which may have a shell's wildcards. Empty for all buckets."""
    reads_by_key: bool = False
    """True if only some keys of these buckets will be read. They are then not all checked and counted first."""

    @property
    def has_wildcards(self) -> bool:
        return any(sign in pattern for pattern in self.patterns for sign in b"*?[")

    def among(self, buckets: Collection[bytes]) -> list[bytes]:
        """Return the `buckets` that match a pattern, sorted."""
        return sorted({bucket for pattern in self.patterns for bucket in buckets_matching(pattern, buckets)})


EVERYTHING: Final = Selection()


def buckets_matching(pattern: bytes, buckets: Collection[bytes]) -> list[bytes]:
    """A bucket's name may itself contain a wildcard, and then selects only that bucket."""
    return [pattern] if pattern in buckets else [bucket for bucket in buckets if fnmatchcase(bucket, pattern)]
