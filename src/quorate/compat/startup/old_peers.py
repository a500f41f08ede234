"""Ask the nodes at some peer addresses for the feature level of their ring, before a directory is migrated.

The answers are not authenticated. They only decide whether a start is refused with advice: the handshake keeps old and
new nodes apart in any case.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import closing
from typing import Final

import msgspec

from quorate.adapters.runtime.system import SystemRng
from quorate.adapters.transport.candidate import hello_of
from quorate.adapters.transport.tls import PeerTls
from quorate.base.errors import CallerError, PeerError
from quorate.compat.levels import FIRST_LEVEL
from quorate.net.address import split_address
from quorate.net.framing import frame_header
from quorate.net.handshake import CANDIDATE, MAGIC, NONCE_BYTES, HandshakeRefused

PEERS_ASKED_MAX: Final = 32
TIMEOUT_S: Final = 2.0
_ANSWER_BYTES_MAX: Final = 4096
_NODE_ID: Final = "0" * 32


def levels_at(addresses: Sequence[str], cluster_id: str, tls: PeerTls) -> dict[str, int]:
    """The feature level of each member of this cluster ("": of any) that answers at one of `addresses`. This blocks."""
    asked = addresses[:PEERS_ASKED_MAX]

    async def ask_all() -> list[int | None]:
        return await asyncio.gather(*(_level_at(address, cluster_id, tls) for address in asked))

    return {address: level for address, level in zip(asked, asyncio.run(ask_all()), strict=True) if level is not None}


async def _level_at(address: str, cluster_id: str, tls: PeerTls) -> int | None:
    try:
        hello = await hello_of(address, _NODE_ID, SystemRng(), tls)
    except (HandshakeRefused, CallerError, TimeoutError):
        return None
    except (OSError, PeerError):
        return FIRST_LEVEL if await _runs_first_release(address, cluster_id) else None
    return hello.level if hello.cluster_id and cluster_id in ("", hello.cluster_id) else None


async def _runs_first_release(address: str, cluster_id: str) -> bool:
    """True if the first release runs at `address`. It used no TLS, and answers a plain-text hello with its own."""
    hello = msgspec.msgpack.encode([1, MAGIC, 1, 1, cluster_id, CANDIDATE, _NODE_ID, "upgrade", bytes(NONCE_BYTES)])
    try:
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(*split_address(address))
            with closing(writer):
                writer.write(frame_header(len(hello), 0.0) + hello)
                answer = await reader.read(_ANSWER_BYTES_MAX)
    except OSError:
        return False
    # A member of another cluster answers with a refusal instead. Skip the first byte, which is the number of fields.
    return msgspec.msgpack.encode([1, MAGIC, 1, 1])[1:] in answer
