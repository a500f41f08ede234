"""KV.SECRET: how `quorate secret rotate` changes the cluster's secret, step by step. No reply has a secret in it."""

from __future__ import annotations

from typing import Final

from quorate.api.resp.command import ADMIN, Command
from quorate.api.resp.connection import RespConnection
from quorate.base.errors import CallerError
from quorate.node.store import RotationStep

_STEPS: Final[dict[tuple[bytes, ...], RotationStep]] = {
    (b"STATUS",): "status",
    (b"BEGIN",): "begin",
    (b"FINISH",): "finish",
    (b"FINISH", b"NOW"): "finish now",
}


def kv_secret(connection: RespConnection, arguments: list[bytes]) -> None:
    """KV.SECRET STATUS | BEGIN | FINISH [NOW] rotates the cluster's secret in steps. No reply contains a secret."""
    step = _STEPS.get(tuple(argument.upper() for argument in arguments[1:]))
    if step is None:
        raise CallerError("KV.SECRET takes STATUS, BEGIN, or FINISH [NOW]")
    connection.store.rotate_secret(step, connection.pending_reply().tell)


COMMANDS = [Command("kv.secret", kv_secret, 2, 3, "Change the cluster secret step by step", ADMIN, group="kv")]
