"""The states in which a replica can hold a key."""

from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.record import TOMBSTONE, VALUE, Record, Sibling

A, B = make_actor(1, 7), make_actor(2, 7)
TIME = 1_700_000_000_000 << 16
FIRST_SIBLING = Sibling(A, 1, TIME, b"v", "", VALUE)
RECORD_STATES: dict[str, Record | None] = {
    "absent": None,
    "first": Record({A: 1}, [FIRST_SIBLING]),
    "deleted": Record({A: 2}, [Sibling(A, 2, TIME + 1, b"", "", TOMBSTONE)]),
    "expired": Record({A: 2}, [Sibling(A, 2, TIME + 1, b"w", "", VALUE, 1)]),
    "beside": Record({A: 1, B: 1}, [FIRST_SIBLING, Sibling(B, 1, TIME + 2, b"", "", TOMBSTONE)]),
    "again": Record({A: 3}, [Sibling(A, 3, TIME + 3, b"x", "", VALUE)]),
}
LIVE, DEAD = {"first", "beside", "again"}, {"absent", "deleted", "expired"}
