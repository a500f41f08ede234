"""Any bytes that Redis takes as a key work here: each name comes back as it was sent, and has the slot that cluster
clients compute for it. The reference model is a dict from name to value."""

from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from redis.crc import key_slot

from quorate.base.keyspace import canonical_name, slot_of_name, split_name
from tests.support.project.sampling import examples
from tests.support.protocols.resp_session import Session

parts = st.sampled_from(
    [b"", b"default", b"carts", b"a", b"1", b"*", b"[b]", b"\\", b"{t}", b"\x00", b"\r\n", b"b" * 65]
)
names = st.lists(parts | st.binary(max_size=3), max_size=5).map(b":".join)
"""Key names with colons and `default` in any position."""


def scan(session: Session, *options: Any) -> list[bytes]:
    found: list[bytes] = []
    cursor = b"0"
    while True:
        cursor, keys = session.call("SCAN", cursor, "COUNT", 3, *options)
        found += keys
        if cursor == b"0":
            return found


def escaped(text: bytes) -> bytes:
    """A pattern that only `text` matches."""
    return b"".join(b"\\" + bytes([byte]) if byte in b"*?[\\" else bytes([byte]) for byte in text)


def scan_everything(session: Session, twin: dict[bytes, bytes]) -> set[bytes]:
    buckets = {split_name(name)[0] for name in twin} - {b"default"}
    found = scan(session)
    for bucket in buckets:
        found += scan(session, "MATCH", escaped(bucket) + b":*")
    return set(found)


@examples(30)
@given(st.lists(names, min_size=1, max_size=12), st.data())
def test_redis_key_names_map_to_bucket_and_key_without_collisions(sent: list[bytes], data: st.DataObject) -> None:
    session = Session()
    twin: dict[bytes, bytes] = {}
    for number, name in enumerate(sent):
        twin[name] = b"%d" % number
        assert session.call("SET", name, twin[name]) == b"OK"
    assert session.call("MGET", *twin) == list(twin.values())
    assert scan_everything(session, twin) == set(twin)
    for name in data.draw(st.sets(st.sampled_from(sorted(twin)))):
        del twin[name]
        assert session.call("DEL", name, name) == 1
    for name in sent:
        assert session.call("GET", name) == twin.get(name)
    assert scan_everything(session, twin) == set(twin)
    for name in twin:
        assert scan(session, "MATCH", escaped(name)) == [name]


@examples(30)
@given(names | st.binary(max_size=100))
def test_a_key_is_in_the_slot_that_redis_py_computes_from_its_name(name: bytes) -> None:
    session = Session()
    session.call("SET", name, "v")
    [(bucket, key)] = {(request.bucket, request.key) for request in session.store.requests}
    assert slot_of_name(canonical_name(bucket, key)) == key_slot(name)
