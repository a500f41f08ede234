"""Makes some nodes refuse a bucket's writes while this command runs (`other_regions`)."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Final

from quorate.base.errors import QuorateError
from quorate.base.members import Member
from quorate.cli.connections.link import Cluster
from quorate.interface.calls.restores import HoldWrites

_WRITE_HOLD_MS: Final = 30_000
_RENEW_INTERVAL_S: Final = 1.0
"""The interval at which the request to refuse writes is repeated. It is short, because a node accepts writes again
after a restart."""


@contextmanager
def writes_held(members: list[Member], cluster: Cluster, bucket: bytes) -> Iterator[None]:
    """Have `members` refuse writes to `bucket`. Raises `Unavailable`."""
    done = threading.Event()

    def hold(member: Member, duration_ms: int) -> None:
        cluster.at(member).call(HoldWrites(duration_ms, bucket))

    def renew(member: Member) -> None:
        while not done.wait(_RENEW_INTERVAL_S):
            with suppress(QuorateError):
                hold(member, _WRITE_HOLD_MS)
        with suppress(QuorateError):  # If this request fails, the hold expires automatically.
            hold(member, 0)

    with ThreadPoolExecutor(len(members)) as pool:
        try:
            for member in members:
                hold(member, _WRITE_HOLD_MS)
                pool.submit(renew, member)
            yield
        finally:
            done.set()
