"""Loopback ports for tests, which nothing else takes between the moment they are chosen and the moment they are bound.

A port that the kernel assigns (by binding port 0) lies in the range for outgoing connections. Once it is released, any
process may get it before the test has bound it, or while a node is down. So tests take theirs from below that range, in
blocks of `PORTS_PER_BLOCK`, and hold a lock on each block for as long as they use it. A server within the test's own
process may use `held_port` instead.
"""

import fcntl
import random
import socket
import tempfile
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

PORTS_PER_BLOCK = 300
BASE_PORTS = range(11_000, 31_000, PORTS_PER_BLOCK)
"""The ports lie below the kernel's range for outgoing connections."""
ADMIN_PORTS_SHIFT = 50
"""A test that needs its nodes' admin ports adds this to its base port. Ports that are 4,000 apart imply the same admin
port, so other tests' nodes, at the start of each hundred, could otherwise take them."""
BLOCKS_MAX = 4
"""The most blocks for one process. The limit leaves enough for several test runs at a time."""


def locked_blocks() -> Iterator[tuple[int, BinaryIO]]:
    """Yield blocks of ports that no other test process holds, each as its first port and the lock that reserves it."""
    bases = list(BASE_PORTS)
    random.shuffle(bases)
    for base in bases:
        lock = (Path(tempfile.gettempdir()) / f"quorate-test-ports-{base}.lock").open("ab")
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            lock.close()
        else:
            yield base, lock


def _cycle_own_ports() -> Iterator[int]:
    """Yield the ports of this process's blocks, which stay locked until the process ends.

    After `BLOCKS_MAX` blocks, it starts again with the first, because the tests that used those ports have ended.
    """
    mine: deque[int] = deque()
    others = locked_blocks()
    while True:
        another = next(others, None) if len(mine) < BLOCKS_MAX else None
        if another is None:
            assert mine, "other tests hold all ports"
            mine.rotate(-1)
        else:
            mine.append(another[0])
            _held_block_locks.append(another[1])
        for port in range(mine[-1], mine[-1] + PORTS_PER_BLOCK):
            try:
                socket.create_server(("127.0.0.1", port)).close()
            except OSError:
                continue
            yield port


def free_ports(count: int) -> list[int]:
    """Ports that are free now, and that no other test gets."""
    return [next(_own_ports) for _ in range(count)]


@contextmanager
def held_port() -> Iterator[int]:
    """A port that refuses connections, except while the test itself listens there with `reuse_port=True`.

    It stays bound, so the kernel gives it to no other test, whose server would then answer in place of a stopped one.
    """
    with socket.socket() as holder:
        holder.bind(("127.0.0.1", 0))
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)  # Set after the bind, to get an unshared port.
        yield holder.getsockname()[1]


_held_block_locks: list[BinaryIO] = []
_own_ports = _cycle_own_ports()
