"""Keeps clients from writing while a backup is loaded (`node.serving.write_holds`)."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any, Final

import click

from quorate.cli.connections.link import Link
from quorate.core.errors import CallerError, QuorateError

_HOLD_MS: Final = 30_000
_RENEW_INTERVAL_S: Final = 1.0
"""Short, because a node that restarts forgets its hold."""


@contextmanager
def writes_held(members: list[dict[str, Any]], password: str | None, bucket: bytes) -> Iterator[None]:
    """Have all members refuse writes to `bucket`, or (empty) to all buckets. Raises `Unavailable`."""
    done = threading.Event()

    def hold(member: dict[str, Any], duration_ms: int) -> None:
        with Link(member["client_address"], password) as link:
            link.document("KV.RESTORE", "HOLD", duration_ms, *([bucket] if bucket else []))

    def renew(member: dict[str, Any]) -> None:
        while not done.wait(_RENEW_INTERVAL_S):
            with suppress(QuorateError):
                hold(member, _HOLD_MS)
        with suppress(QuorateError):  # Then the hold expires.
            hold(member, 0)

    with ThreadPoolExecutor(len(members)) as pool:
        try:
            for member in members:
                try:
                    hold(member, _HOLD_MS)
                except CallerError:
                    click.echo(f"{member['name']} cannot hold back writes. Keep clients away from it", err=True)
                else:
                    pool.submit(renew, member)
            yield
        finally:
            done.set()
