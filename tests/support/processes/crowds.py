"""Helpers to open more connections than a node has file descriptors."""

import contextlib
import resource
import socket
from collections.abc import Iterator

import pytest

FILES_MAX = 400
VALUE = b"v" * 65_536


@pytest.fixture
def many_files_here() -> Iterator[None]:
    """Raise this process's limit of open files, because each of its connections needs one."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 12 * FILES_MAX), hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def open_many_connections(address: str, count: int, stack: contextlib.ExitStack) -> None:
    host, port = address.rsplit(":", 1)
    for _ in range(count):
        client = socket.socket()
        stack.callback(client.close)
        client.setblocking(False)
        client.connect_ex((host, int(port)))
