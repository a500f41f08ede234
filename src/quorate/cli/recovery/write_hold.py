"""Keeps clients from writing while a backup is loaded (`node.restore.write_holds`)."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any, Final

import click

from quorate.base.errors import CallerError, QuorateError
from quorate.cli.connections.link import Link
from quorate.server.backups.parts import Backup
from quorate.server.backups.verification import BUCKETS_LISTED_MAX

_HOLD_MS: Final = 30_000
_RENEW_INTERVAL_S: Final = 1.0
"""Short, because a node that restarts forgets its hold."""
_BUCKETS_MAX: Final = 32
"""Beyond this, all buckets are held."""


def present_conflicts(backup: Backup, target: bytes, link: Link) -> dict[bytes, str]:
    """The buckets that a merge into `target` loads → their `conflicts` now. The empty name stands for all others."""
    configured, defaults = link.document("KV.BUCKETS"), link.document("KV.DEFAULTS")
    names = [target] if target else sorted(backup.buckets)
    if len(names) >= BUCKETS_LISTED_MAX:  # The backup has more. The empty name has the defaults.
        names = [b"", *(name.encode() for name in configured), *backup.newest.cluster().buckets.buckets]
    return {name: configured.get(name.decode(errors="replace"), defaults)["conflicts"] for name in names}


def buckets_to_hold(conflicts: dict[bytes, str], had_registers: Callable[[bytes], bool]) -> list[bytes]:
    """The buckets that have `conflicts=none`, now or in the backup. The empty name stands for all.

    A merge cannot combine two values there. An INCR of a key that is not restored yet would replace the backup's count.
    """
    found = [name for name, present in conflicts.items() if present == "none" or had_registers(name)]
    return found if len(found) <= _BUCKETS_MAX else [b""]


@contextmanager
def writes_held(members: list[dict[str, Any]], password: str | None, buckets: Sequence[bytes]) -> Iterator[None]:
    """Have all members refuse writes to `buckets`; the empty name stands for all. Raises `Unavailable`."""
    done = threading.Event()

    def hold(member: dict[str, Any], duration_ms: int) -> None:
        with Link(member["client_address"], password) as link:
            for bucket in buckets:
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
