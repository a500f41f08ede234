"""Keeps a Sentinel name at its former master, until that node has paused its clients (`master_return`).

A plan gives a database another group, and so another master, while the former one is running commands. Any node serves
any database, so the switch can wait. It does not wait for a master that has failed.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.api.resp.peers.master_return import NOT_PAUSED_YET, PAUSE_QUESTION
from quorate.base.failure import Failure
from quorate.base.ports import Clock
from quorate.interface.store import Store

_RELEASE_MS: Final = 250.0
"""For this long after a master's release, further names may leave it. Its pause lasts longer."""


class FormerMasters:
    def __init__(self, store: Store, clock: Clock, on_released: Callable[[], None]) -> None:
        self._store = store
        self._clock = clock
        self._on_released = on_released
        self._asked: set[int] = set()
        self._released_until_ms: dict[int, float] = {}

    def is_released(self, member: int) -> bool:
        now_ms = self._clock.monotonic_ms()
        self._released_until_ms = {one: end_ms for one, end_ms in self._released_until_ms.items() if end_ms > now_ms}
        return member in self._released_until_ms

    def release(self, member: int) -> None:
        """Let names leave `member`, which has paused its clients, or will not do so."""
        self._released_until_ms[member] = self._clock.monotonic_ms() + _RELEASE_MS
        self._on_released()

    def ask_to_pause(self, member: int) -> None:
        """Repeat this until the release."""
        if member not in self._asked:
            self._asked.add(member)
            self._store.notifications.ask(PAUSE_QUESTION, partial(self._on_answer, member), member)

    def _on_answer(self, member: int, answer: list[bytes] | Failure) -> None:
        self._asked.remove(member)
        if answer != NOT_PAUSED_YET:
            self.release(member)
