"""Pauses transactions on several keys while the nodes copy their stores (`node.transactions.backup_pause`)."""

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
"""Less than a pause lasts, so that one silent node does not let it lapse on the others."""
_RENEW_INTERVAL_S: Final = 1.0


@contextmanager
def transactions_paused(
    members: list[dict[str, Any]], password: str | None, copied: threading.Event
) -> Iterator[set[str]]:
    """Pause until `copied` is set. Gives the names of the members that did not answer: their copies would not fit."""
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
    """None: the member did not answer."""
    try:
        with Link(member["client_address"], password, _REPLY_TIMEOUT_S) as link:
            answer: dict[str, Any] = link.document("KV.BACKUP", "PAUSE", stage)
            return answer
    except Forbidden:
        raise
    except CallerError:  # It writes no backups.
        return {"needed": False}
    except QuorateError:
        return None
