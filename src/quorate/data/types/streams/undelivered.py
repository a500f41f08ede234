"""Puts the entries of an XREADGROUP back into their consumer group, if the client disconnected before receiving
them."""

from functools import partial
from typing import NamedTuple

from quorate.base.failure import Failure
from quorate.data.keys import Key
from quorate.data.session import Session
from quorate.data.types import queues
from quorate.data.types.streams import access, groups


class Deliveries(NamedTuple):
    """What one XREADGROUP has delivered from each of its streams."""

    group: bytes
    by_key: list[tuple[Key, groups.Delivery]]

    async def requeue(self, session: Session) -> Failure | None:
        """Return the entries to their groups. If that fails, they stay pending, and other consumers can claim them."""
        for key, delivery in self.by_key:
            take_back = partial(groups.undo_delivery, name=self.group, delivery=delivery)
            undo = partial(access.update, key=key, function=take_back)
            if failure := await queues.retry_undo(session, [key], undo):
                return failure
        return None
