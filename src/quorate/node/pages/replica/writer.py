"""Stores the logged pages that are still needed, and removes their log entries (`node.pages.page_log`).

A round *seals* the current entries of every log, which marks them for removal, and waits for `PAGES_KEPT_MS`. Then it
stores the logged pages of all trees that were in use at any time during the wait, and removes the sealed entries.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final

from quorate.base.errors import DamagedRecord, StorageError
from quorate.base.limits import PAGES_KEPT_MS
from quorate.base.node_ports import Ports
from quorate.net.waits import pause
from quorate.node.pages.replica.store import PageStore

log: Final = logging.getLogger(__name__)

_PAUSE_MS: Final = 1.0
_AT_ONCE: Final = 32
"""How many keys, pages or entries are handled in one iteration of the event loop."""


class PageWriter:
    """The background task that empties this node's page logs."""

    def __init__(
        self, ports: Ports, store: PageStore, roots_of: Callable[[bytes], list[bytes]], is_on: Callable[[], bool]
    ) -> None:
        """`roots_of` returns the roots of all trees that the node needs for a key. It may raise `StorageError`."""
        self._ports = ports
        self._store = store
        self._logs = store.logs
        self._roots_of = roots_of
        self._is_on = is_on
        self._done = 0

    async def run(self) -> None:
        await pause(self._ports, _PAUSE_MS)
        while self._is_on():
            self._logs.begin_round()
            keys = list(self._logs.by_key)
            for key in keys:
                self._seal(key)
                await self._count(1)
            await pause(self._ports, PAGES_KEPT_MS)
            for key in keys:
                try:
                    await self._write(key)
                except StorageError as error:
                    log.debug("the logged pages of %r are not stored now: %s", key, error)

    def _seal(self, key: bytes) -> None:
        try:
            roots = self._roots_of(key) if self._is_on() else []
        except (StorageError, DamagedRecord):
            roots = list(self._logs.by_key[key].pages)  # The record cannot be read, so keep all its pages.
        self._logs.seal(key, roots)

    async def _write(self, key: bytes) -> None:
        own = self._logs.by_key[key]
        while self._is_on() and self._logs.by_key.get(key) is own and self._logs.has_older(key, own.sealed):
            if own.needed:
                self._store.store_needed(key)
                await self._count(1)
            else:
                self._store.remove_sealed(key, _AT_ONCE)
                await self._count(_AT_ONCE // 2)

    async def _count(self, work: int) -> None:
        self._done += work
        if self._done >= _AT_ONCE:
            self._done = 0
            await pause(self._ports, _PAUSE_MS)
