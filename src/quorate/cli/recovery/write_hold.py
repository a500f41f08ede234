"""Makes the nodes refuse clients' writes while a backup is being loaded."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Final

from quorate.base.errors import CallerError, QuorateError
from quorate.base.members import Member
from quorate.cli.connections.link import Cluster, Link
from quorate.cli.output.tables import show_message
from quorate.interface.calls.buckets import ListBuckets, ShowDefaults
from quorate.interface.calls.restores import HoldWrites
from quorate.server.backups.parts import Backup
from quorate.server.backups.reader import BUCKETS_LISTED_MAX

_WRITE_HOLD_MS: Final = 30_000
_RENEW_INTERVAL_S: Final = 1.0
"""The interval at which the request to refuse writes is repeated. It is short, because a node accepts writes again
after a restart."""
HELD_BUCKETS_MAX: Final = 32
"""If a restore must block writes to more buckets than this, it blocks writes to all buckets instead."""


def fetch_conflict_modes(backup: Backup, target: bytes, link: Link) -> dict[bytes, str]:
    """Return the current `conflicts` of each bucket that a merge loads. The empty name stands for all other buckets."""
    configured, defaults = link.call(ListBuckets()), link.call(ShowDefaults())
    names = [target] if target else sorted(backup.buckets)
    # The backup's list of buckets was truncated, so add the empty name, which stands for the rest.
    if len(names) >= BUCKETS_LISTED_MAX:
        names = [b"", *(name.encode() for name in configured), *backup.newest.cluster().buckets.buckets]
    return {name: configured.get(name.decode(errors="replace"), defaults).conflicts for name in names}


def buckets_to_hold(conflicts: dict[bytes, str], had_registers: Callable[[bytes], bool]) -> list[bytes]:
    """Return the buckets that have `conflicts=none`, now or in the backup. The empty name stands for all buckets.

    Writes to these buckets must be refused during a merge, because it cannot combine two values there. For example, an
    INCR of a key that is not restored yet would replace the backup's count.
    """
    found = [name for name, present in conflicts.items() if present == "none" or had_registers(name)]
    return found if len(found) <= HELD_BUCKETS_MAX else [b""]


@contextmanager
def writes_held(members: list[Member], cluster: Cluster, buckets: Sequence[bytes]) -> Iterator[None]:
    """Have all members refuse writes to `buckets`; the empty name stands for all. Raises `Unavailable`."""
    done = threading.Event()

    def hold(member: Member, duration_ms: int) -> None:
        with cluster.at(member).link() as link:
            for bucket in buckets:
                link.call(HoldWrites(duration_ms, bucket))

    def renew(member: Member) -> None:
        while not done.wait(_RENEW_INTERVAL_S):
            with suppress(QuorateError):
                hold(member, _WRITE_HOLD_MS)
        with suppress(QuorateError):  # If this request fails, the hold expires automatically.
            hold(member, 0)

    with ThreadPoolExecutor(len(members)) as pool:
        try:
            for member in members:
                try:
                    hold(member, _WRITE_HOLD_MS)
                except CallerError:
                    show_message(
                        f"{member.name} cannot hold back writes. Do not let clients write to it during the restore",
                        err=True,
                    )
                else:
                    pool.submit(renew, member)
            yield
        finally:
            done.set()
