"""KV.COMPACT: what `quorate compact` asks of each node."""

from __future__ import annotations

from typing import Final

from quorate.api.resp.command import ADMIN, Command
from quorate.api.resp.connection import RespConnection
from quorate.base.errors import CallerError
from quorate.node.store import Admin

PROGRESS_MS: Final = 200.0
"""During a compaction, KV.COMPACT STATUS delays its reply by this long, so that clients can poll in a loop."""


def kv_compact(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.COMPACT START | STATUS. START begins a compaction of this node's store, and both return its progress."""
    action, compactions = arguments[1].upper(), connection.server.compactions
    if action not in (b"START", b"STATUS"):
        raise CallerError("KV.COMPACT takes START or STATUS")
    if compactions is None:  # The store is in memory.
        connection.pending_reply().tell(Admin({"state": "done", "bytes_before": 0, "bytes": 0}))
        return
    if action == b"START":
        compactions.request()
    tell, progress = connection.pending_reply().tell, compactions.progress
    if action == b"STATUS" and progress()["state"] == "compacting":
        connection.server.scheduler.call_later(PROGRESS_MS, lambda: tell(Admin(progress())))
    else:
        tell(Admin(progress()))


COMMANDS = [
    Command("kv.compact", kv_compact, 2, 2, "Give back this node's disk space, and show progress", ADMIN, group="kv")
]
