"""Keeps programs of the first release working: its Python client, and its names of keys.

In a cluster that was upgraded from that release, `default:x` is a second name of the key `x`.

Its Python client needs rows of three elements from KV.GET. That client does not send its version. It starts each
connection with a plain `KV.RING` or `KV.CLUSTER`, and gives each KV.GET a TIMEOUT. Later Python clients send
`KV.CLUSTER UNORDERED`, and Redis libraries start with HELLO or CLIENT.

`quorate get --node a,b --timeout-ms N` of the second release sends the same commands, and needs four elements. Only the
TIMEOUT differs: people choose round numbers, and the client sends nine tenths of a time that it has computed.

`quorate get` of the first release needs three elements too, but it sends the same bytes as that of the next two, which
need four. No reply suits both, so the node's setting `kv_get_elements` decides for clients that have not identified
themselves. Today's command line asks for LIFETIMES, and works with either.
"""

from __future__ import annotations

from typing import Final

from quorate.api.resp.options import NOT_SAID, TimeLimit
from quorate.base.keyspace import DEFAULT_BUCKET, canonical_name, split_name

_DEFAULT_PREFIX: Final = DEFAULT_BUCKET + b":"

UNKNOWN: Final = 0
LATER: Final = 1
"""The client has sent something that the client of the first release never sends."""
POSSIBLY_FIRST: Final = 2
FIRST: Final = 3
PRESUMED_FIRST: Final = 4
"""Takes the place of `UNKNOWN` if `kv_get_elements` is 3."""


def after_handshake(client: int) -> int:
    """What is known of a client after a plain `KV.RING` or `KV.CLUSTER`."""
    return POSSIBLY_FIRST if client == UNKNOWN else client


def after_get(client: int, limit: TimeLimit) -> int:
    """What is known of a client after a KV.GET with this TIMEOUT."""
    limit_ms, sent_ms, _ = limit
    if client == PRESUMED_FIRST and sent_ms == NOT_SAID:
        return client
    if not limit_ms or sent_ms != NOT_SAID:
        return LATER
    chosen_by_hand = limit_ms % 50 == 0 and limit_ms % 9 != 0
    return client if chosen_by_hand else FIRST


def present_name(name: bytes) -> bytes:
    """Today's name of the key that the first release called `name`."""
    return canonical_name(DEFAULT_BUCKET, name[len(_DEFAULT_PREFIX) :]) if name.startswith(_DEFAULT_PREFIX) else name


def former_name(name: bytes) -> bytes:
    """The inverse of `present_name`."""
    return _DEFAULT_PREFIX + split_name(name)[1] if name.startswith(_DEFAULT_PREFIX) else name
