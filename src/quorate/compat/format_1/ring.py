"""Converts a ring of data format 1, and a node's Paxos vote on its successor.

Nodes identify a ring by the digest of its bytes, and each node converts its own copy. The result is therefore built
from plain dictionaries: it must not change when today's types get new fields.

Format 1 had no membership key, and the cluster secret alone made a node a member. The key is derived from that secret,
the only one that all nodes share. This gives the secret no power that it did not have, and the first
`quorate secret rotate` replaces both with random ones. Until then, a wrong secret can be corrected (`with_secret`).
"""

import hmac
from typing import Any

import msgspec
from msgspec.structs import replace

from quorate.base.errors import PeerError
from quorate.compat.levels import FORMAT_1_LEVEL
from quorate.compat.rings import migrated_ring, with_rings
from quorate.dynamo.ring.buckets import majority
from quorate.dynamo.ring.ring import Ring
from quorate.metadata.contents import decode_ring_value
from quorate.metadata.paxos.ledger import LedgerState
from quorate.metadata.paxos.protocol import RingValue

_UNSET = {"conflicts": "siblings", "ttl": 0, "durability": "os", "strict": False}
"""The bucket defaults of format 1, which no command could change."""
_MEMBER_FIELDS = ("number", "id", "name", "host", "zone", "weight", "peer_address", "client_address", "http_address")


def is_format_1(value: RingValue) -> bool:
    """True for a ring of format 1, which is recognised by its field `defaults`."""
    try:
        return "defaults" in msgspec.msgpack.decode(value.body, type=dict[str, msgspec.Raw])
    except ValueError, RecursionError:
        return False


def converted_ring(value: RingValue, secret: bytes) -> RingValue:
    """Convert the ring `value` to format 2, and migrate it (`compat.rings`).

    `secret` is the cluster secret. Raises `PeerError`.
    """
    if not is_format_1(value):
        return migrated_ring(value)
    old = msgspec.msgpack.decode(value.body)
    try:
        copies = old["defaults"]["n"]
        buckets = {name: _settings(properties, copies) for name, properties in old["buckets"].items()}
        converted = replace(value, body=_body(old["ring"], copies, buckets, secret))
    except (KeyError, TypeError, AttributeError) as error:
        raise PeerError(f"cannot read the ring of data format 1: {error!r}") from error
    return migrated_ring(converted)


def founding_ring(ring: Ring, secret: bytes) -> RingValue:
    """Rebuild a cluster's first ring from the `ring` in a cluster file of format 1, and convert it.

    Raises `PeerError`.
    """
    numbers = sorted(member.number for member in ring.members)
    old = {
        "cluster_id": ring.cluster_id,
        "version": ring.version,
        "members": [{name: getattr(member, name) for name in _MEMBER_FIELDS} for member in ring.members],
        "owners": ring.owners,
        "transition": None,
        "departed": [],
        "last_number": numbers[-1],
    }
    value = RingValue(ring.cluster_id, 0, ring.version, tuple(numbers), _body(old, min(3, len(numbers)), {}, secret))
    return migrated_ring(value)


def converted_ledger(state: LedgerState, secret: bytes) -> LedgerState:
    """Convert a node's Paxos state to format 2. Raises `PeerError`.

    The node's vote is converted instead of dropped, because the ring that it voted for may have been decided.
    """
    return with_rings(state, lambda value: converted_ring(value, secret))


def has_derived_key(value: RingValue, secret: bytes) -> bool:
    """True if the ring's only membership key is the one derived from `secret`, which means that it was never
    rotated."""
    return [pair.membership_key for pair in decode_ring_value(value).secrets] == [_key(value.cluster_id, secret)]


def with_secret(value: RingValue, secret: bytes) -> RingValue:
    """Return the ring `value` as if the upgrade had used `secret`.

    All other bytes stay the same, so the ring's digest matches that on the other nodes.
    """
    fields = msgspec.msgpack.decode(value.body, type=dict[str, msgspec.Raw])
    return replace(value, body=msgspec.msgpack.encode({**fields, "secrets": _secrets(value.cluster_id, secret)}))


def _key(cluster_id: str, secret: bytes) -> str:
    return hmac.digest(secret, f"quorate membership key of {cluster_id}".encode(), "sha256").hex()


def _secrets(cluster_id: str, secret: bytes) -> list[dict[str, str]]:
    return [{"secret": _secret_text(secret), "membership_key": _key(cluster_id, secret)}]


def _body(ring: dict[str, Any], copies: int, buckets: dict[bytes, dict[str, Any]], secret: bytes) -> bytes:
    return msgspec.msgpack.encode(
        {
            "ring": ring,
            "buckets": {"copies": copies, "buckets": {name: found for name, found in buckets.items() if found}},
            "secrets": _secrets(ring["cluster_id"], secret),
            "raised_level": FORMAT_1_LEVEL,
            "from_first_release": True,
        }
    )


def _settings(properties: dict[str, Any], copies: int) -> dict[str, Any]:
    """The properties that differ from the defaults. Format 1 did not record which ones an operator had set."""
    quorum = majority(properties["n"])
    implied = {"n": copies, "r": quorum, "w": quorum, **_UNSET}
    return {name: properties[name] for name, default in implied.items() if properties[name] != default}


def _secret_text(secret: bytes) -> str:
    """Return the secret as text for a configuration file.

    The text is derived from the secret's bytes, because the nodes' files may spell the same secret differently.
    """
    text = secret.decode(errors="replace")
    try:
        bytes.fromhex(text)
    except ValueError:
        if text.isprintable() and text.encode() == secret:
            return text
    return secret.hex()
