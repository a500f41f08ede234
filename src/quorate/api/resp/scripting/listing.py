"""KEYS in a script: the names are listed between two runs of it, since a script cannot wait."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from quorate.api.resp.key_patterns import KeyPattern
from quorate.core.limits import ISOLATED_KEYS_MAX, LIST_PAGE_KEYS_MAX
from quorate.core.store import Failure, KeysPage

if TYPE_CHECKING:
    from quorate.api.resp.connection import RespConnection


def list_names(connection: RespConnection, text: bytes, answer: Callable[[list[bytes] | Failure], None]) -> None:
    """All names that match, and that the user of this connection may read. The caller has checked the right to run
    KEYS with this pattern. Raises `CallerError`."""
    pattern, account = KeyPattern(text), connection.account
    store, scheduler = connection.server.store, connection.server.scheduler
    names: list[bytes] = []

    def ask(cursor: str) -> None:
        store.keys(pattern.request(LIST_PAGE_KEYS_MAX, cursor), on_page)

    def on_page(page: KeysPage | Failure) -> None:
        if isinstance(page, Failure):
            answer(page)
            return
        names.extend(pattern.names(page, account))
        if len(names) > ISOLATED_KEYS_MAX:
            answer(Failure("caller", f"KEYS finds more than {ISOLATED_KEYS_MAX} keys; use a narrower pattern"))
        elif page.cursor:
            # Not from here: there may be any number of pages, and each may be answered immediately.
            scheduler.call_soon(lambda: ask(page.cursor))
        else:
            answer(names)

    ask("")
