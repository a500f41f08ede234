"""Passes accepted connections from the supervisor to a worker, as file descriptors on a socket pair (see unix(7)).

Each descriptor travels with one byte, which names the port. The socket's buffer bounds the queue.
"""

import socket
from collections.abc import Iterator
from typing import Final

_BYTE_BY_KIND: Final = {"client": b"c", "http": b"h"}
_KIND_BY_BYTE: Final = {byte: kind for kind, byte in _BYTE_BY_KIND.items()}
_BUFFER_BYTES_PER_CLIENT: Final = 384


def put_client(queue: socket.socket, kind: str, client: socket.socket) -> bool:
    """Move `client` into the queue. Returns False, and leaves it open, if the queue is full."""
    try:
        socket.send_fds(queue, [_BYTE_BY_KIND[kind]], [client.fileno()])
    except OSError:
        return False
    client.close()
    return True


def limit_clients(queue: socket.socket, count: int) -> None:
    """Let the queue hold about `count` clients. The kernel keeps that between about 5 and 500."""
    queue.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, max(1, count) * _BUFFER_BYTES_PER_CLIENT)


def take_clients(queue: socket.socket) -> Iterator[tuple[str, socket.socket]]:
    """Yield the queued clients, each with the kind of its port."""
    while True:
        try:
            byte, descriptors, _, _ = socket.recv_fds(queue, 1, 1)
        except OSError:
            return
        if not byte:
            return
        # There is no descriptor if this process has too many open files. The kernel has then closed the connection.
        for descriptor in descriptors:
            client = socket.socket(fileno=descriptor)
            client.setblocking(False)
            yield _KIND_BY_BYTE[byte], client
