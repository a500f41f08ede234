"""What is left of a command's time limit when it starts."""

from __future__ import annotations

from typing import Final

from quorate.api.resp import replies
from quorate.api.resp.options import NOT_SAID, TimeLimit
from quorate.base.errors import Overloaded
from quorate.base.ports import Clock
from quorate.net.age import FrameAge

TOO_LATE: Final = "not done: timed out behind earlier commands for the same key on this connection"
LATE: Final = replies.error("LATE", "not done: the command arrived after its TIMEOUT")


class Late(Exception):
    """The command's TIMEOUT passed before it could start."""


def time_left(limit: TimeLimit, waited_ms: int, age: FrameAge, clock: Clock) -> int:
    """Return what is left of a command's time limit (0 means no limit) after it has waited for `waited_ms`.

    If the command carries its send time, the limit counts from then. A client that has given up on a write may have
    written the key again through another node.
    """
    limit_ms, sent_ms, _ = limit
    if sent_ms != NOT_SAID:
        limit_ms -= int(age.of(sent_ms, clock.monotonic_ms()))
        if limit_ms <= 0:
            raise Late
        return limit_ms
    if not limit_ms or not waited_ms:
        return limit_ms
    if limit_ms <= waited_ms:
        raise Overloaded(TOO_LATE)
    return limit_ms - waited_ms
