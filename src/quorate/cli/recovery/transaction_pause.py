"""Pauses multi-key transactions while the nodes copy their stores, so that a backup has each one whole or not at
all."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from quorate.base.errors import CallerError, Forbidden, QuorateError
from quorate.cli.connections.link import Link

_REPLY_TIMEOUT_S: Final = 3.0
"""The wait for a node's reply. It is shorter than a pause, so one silent node cannot let the others' pauses expire."""
_RENEW_INTERVAL_S: Final = 1.0


@contextmanager
def transactions_paused(
    members: list[dict[str, Any]], password: str | None, copied: threading.Event
) -> Iterator[set[str]]:
    """Pause transactions until `copied` is set. Yield the members that did not answer, which must not write a part."""
    with ThreadPoolExecutor(len(members)) as pool:
        answers = list(pool.map(partial(_tell, "DRAIN", password), members))
        if not any(answer and answer["needed"] for answer in answers):
            yield set()
            return
        drained = [member for member, answer in zip(members, answers, strict=True) if answer is not None]
        answers = list(pool.map(partial(_tell, "FREEZE", password), drained))
        frozen = {member["name"] for member, answer in zip(drained, answers, strict=True) if answer is not None}

        def keep_paused(member: dict[str, Any]) -> None:
            while not copied.wait(_RENEW_INTERVAL_S):
                _tell("RENEW", password, member)
            _tell("END", password, member)

        for member in drained:
            pool.submit(keep_paused, member)
        try:
            yield {member["name"] for member in members} - frozen
        finally:
            copied.set()


def _tell(stage: str, password: str | None, member: dict[str, Any]) -> dict[str, Any] | None:
    """Send one `stage` of the pause to `member`. Return its reply, or None if it did not answer."""
    try:
        with Link(member["client_address"], password, _REPLY_TIMEOUT_S) as link:
            answer: dict[str, Any] = link.document("KV.BACKUP", "PAUSE", stage)
            return answer
    except Forbidden:
        raise
    except CallerError:  # This node cannot write backups, so it needs no pause.
        return {"needed": False}
    except QuorateError:
        return None
