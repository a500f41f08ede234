"""Packs and unpacks `Sibling.kind`. Of two copies of a value, the one with the higher `kind` wins a merge.

A `kind` of 1 is a tombstone. Any other holds two counts and a flag:

                                  bits 8 and up        bits 1 to 7          bit 0
                                  expiries by clients  by the bucket's TTL  no context
    SET k v                       0                    1                    1
    the bucket's TTL is lowered   0                    2                    1
    EXPIRE k 60                   1                    0                    1
"""

from typing import Final

from quorate.dynamo.versions.record_types import VALUE

BLIND: Final = 1
"""A flag in `Sibling.kind`: the put had no context. It must be combined with another flag, because a `kind` of exactly
1 means `TOMBSTONE`."""
BY_BUCKET: Final = 2
"""Added to `Sibling.kind` if the expiry comes from the bucket's TTL. It is added again each time a lower bucket TTL
shortens the expiry, so that the shortened copy wins a merge."""
EXPIRY_CHANGED: Final = 1 << 8
"""Added to `Sibling.kind` each time a client changes the expiry. Of two copies of a value, the higher `kind` wins."""


def kind_of(expiry_ms: int, own: bool) -> int:
    """The `Sibling.kind` of a new value. `own` is True if a client has set its expiry, and False if the bucket's TTL
    applies."""
    if own:
        return VALUE if expiry_ms else EXPIRY_CHANGED
    return BY_BUCKET


def with_blind_flag(kind: int) -> int:
    """Return `kind` with the flag `BLIND`, which marks a value that was written without a context."""
    return (kind or EXPIRY_CHANGED) + BLIND


def own_expiry_ms(kind: int, expiry_ms: int) -> int:
    """The expiry that a client has set for a value (0: never), or -1 if the value follows its bucket's TTL.

    Values from Quorate's first release count as set by a client, so that an upgrade does not make them expire.
    """
    return expiry_ms if has_own_expiry(kind) else -1


def has_own_expiry(kind: int) -> bool:
    """True if a client has set the value's expiry, and False if the bucket's TTL applies."""
    return kind % EXPIRY_CHANGED < BY_BUCKET


def has_blind_flag(kind: int) -> bool:
    """True for a value that was written without a context, and for every tombstone."""
    return kind & BLIND != 0


def ttl_changes(kind: int) -> int:
    """The count that each client's change of the expiry raises. A new value starts with 0 or 1."""
    return kind // EXPIRY_CHANGED


def pack_kind(changes: int, own: bool, blind: bool) -> int:
    """The `kind` with exactly this count of TTL changes. It omits the flag where that would spell a tombstone."""
    kind = changes * EXPIRY_CHANGED + (0 if own else BY_BUCKET)
    return kind + BLIND if blind and kind else kind


def with_ttl_changes(kind: int, changes: int) -> int:
    """The `kind` after a client has set the expiry."""
    return changes * EXPIRY_CHANGED + (kind & BLIND)


def shortened_by_bucket(kind: int) -> int:
    """The `kind` after the bucket's TTL has shortened the expiry. It stays below that of a client's next change."""
    return min(kind + BY_BUCKET, with_ttl_changes(kind, ttl_changes(kind) + 1) - BY_BUCKET)
