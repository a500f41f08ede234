"""KV.LEVEL: how `quorate level` shows and raises the cluster's feature level."""

from __future__ import annotations

from quorate.api.resp.command import ADMIN, Command
from quorate.api.resp.connection import RespConnection
from quorate.base.errors import CallerError


def kv_level(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.LEVEL SHOW | RAISE shows or raises the cluster's feature level."""
    action = arguments[1].upper()
    if action == b"SHOW":
        connection.store.feature_level(connection.pending_reply().tell)
    elif action == b"RAISE":
        connection.store.raise_feature_level(connection.pending_reply().tell)
    else:
        raise CallerError("KV.LEVEL takes SHOW or RAISE")


COMMANDS = [Command("kv.level", kv_level, 2, 2, "Show or raise the cluster's feature level", ADMIN, group="kv")]
