"""A TLS hello ran commands.

Any web page can make a browser open https://127.0.0.1:7401/. The browser repeats, within its TLS hello, a session
ticket that the page's server has chosen ("When TLS hacks you", Black Hat 2020). A line of it was taken for a command.
"""

from __future__ import annotations

import ssl
import struct

import pytest

from tests.unit.resp_session import Session

TICKET = b"\r\nSET carts:alice pwned\r\nDEL sessions:admin\r\n"
_SESSION_TICKET = 35


def client_hello(ticket: bytes) -> bytes:
    """OpenSSL's own, with `ticket` as the content of its extension for session tickets."""
    context = ssl.create_default_context()
    outgoing = ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="rebound.example").do_handshake()
    body = outgoing.read()[9:]
    at = 34
    at += 1 + body[at]
    at += 2 + int.from_bytes(body[at : at + 2], "big")
    at += 1 + body[at]
    extensions, found, new = body[at + 2 :], 0, b""
    while found < len(extensions):
        kind, size = struct.unpack_from(">HH", extensions, found)
        content = ticket if kind == _SESSION_TICKET else extensions[found + 4 : found + 4 + size]
        new += struct.pack(">HH", kind, len(content)) + content
        found += 4 + size
    hello = body[:at] + struct.pack(">H", len(new)) + new
    return b"\x16\x03\x01" + struct.pack(">HB", len(hello) + 4, 1) + len(hello).to_bytes(3, "big") + hello


@pytest.mark.parametrize("step", [1 << 16, 1])
def test_a_tls_hello_runs_no_command(step: int) -> None:
    session = Session()
    hello = client_hello(TICKET)
    assert TICKET in hello
    for at in range(0, len(hello), step):
        if not session.transport.closed:
            session.receive(hello[at : at + step])
    assert "Protocol error" in str(session.replies()[0])
    assert session.transport.closed
    assert session.store.requests == []


@pytest.mark.parametrize("data", [b"\0\nSET k v\n", b"PING\x01\nSET k v\n", b"x\x7fy\r\nSET k v\r\n"])
def test_binary_data_is_no_list_of_commands(data: bytes) -> None:
    session = Session()
    session.receive(data)
    assert "no control characters" in str(session.replies()[0])
    assert session.transport.closed
    assert session.store.requests == []
