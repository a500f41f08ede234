"""Shows the buckets without properties apart, although nodes count only their total size (`:others`)."""

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.base.node_ports import Ports
from quorate.interface.reports.activity import text_of
from quorate.interface.reports.bucket_sizes import SizesPage, SizesRequest
from quorate.interface.reports.usage import OTHER_BUCKETS, BucketUsage
from quorate.net.waits import Wait, within

type Census = Callable[[SizesRequest, Callable[[SizesPage | Failure], None]], None]

_PATIENCE_MS: Final = 700
"""A report waits this long for new estimates, and then uses the previous ones."""
_REST_MS_MIN: Final = 1_000
_REST_MS_MAX: Final = 30_000
_REST_FACTOR: Final = 30
"""The rest between two estimates is this many times as long as the last one took, because estimates read records."""


class EstimatedSizes:
    """Keeps the latest estimates, and renews them only when a report needs them."""

    def __init__(self, ports: Ports, census: Census) -> None:
        self._ports = ports
        self._census = census
        self._page: SizesPage | None = None
        self._due_ms = 0.0

    async def add_to(self, counted: list[BucketUsage]) -> list[BucketUsage]:
        """Return the `counted` rows, and one for each bucket that they have only as part of `:others`."""
        others = next((one for one in counted if one.bucket == OTHER_BUCKETS), None)
        if others is None or not (others.live_bytes or others.dead_bytes):
            return counted
        if self._ports.clock.monotonic_ms() >= self._due_ms:
            await within(self._ports, Wait(self._renew), _PATIENCE_MS, None)
        return counted if self._page is None else _split_others(counted, others, self._page)

    def _renew(self, done: Callable[[None], None]) -> None:
        now_ms = self._ports.clock.monotonic_ms()
        self._due_ms = now_ms + _REST_MS_MAX
        self._census(SizesRequest(with_dead=True), partial(self._on_page, now_ms, done))

    def _on_page(self, asked_ms: float, done: Callable[[None], None], page: SizesPage | Failure) -> None:
        now_ms = self._ports.clock.monotonic_ms()
        self._due_ms = now_ms + min(_REST_MS_MIN + _REST_FACTOR * (now_ms - asked_ms), _REST_MS_MAX)
        if isinstance(page, SizesPage):
            self._page = page
        done(None)


def _split_others(counted: list[BucketUsage], others: BucketUsage, page: SizesPage) -> list[BucketUsage]:
    rows = {one.bucket: one for one in counted if one is not others}
    estimated = [
        BucketUsage(name, one.keys, one.size_bytes, one.dead_bytes)
        for one in page.buckets
        if (name := text_of(one.name)) not in rows
    ]
    if estimated and page.complete and not page.cursor:
        return [*rows.values(), *estimated]
    rest = {
        figure: max(0, getattr(others, figure) - sum(getattr(one, figure) for one in estimated))
        for figure in ("keys", "live_bytes", "dead_bytes")
    }
    return [*rows.values(), *estimated, replace(others, **rest)]
