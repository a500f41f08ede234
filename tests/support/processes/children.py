"""Finds the processes that a node has started. This needs Linux."""

from contextlib import suppress
from pathlib import Path


def children_of(pid: int) -> list[int]:
    children: list[int] = []
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # The thread has ended.
            children += map(int, (thread / "children").read_text().split())
    return children
