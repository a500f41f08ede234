"""The interface through which a node passes an operator's command to a member that the operator cannot reach."""

from collections.abc import Callable
from typing import Protocol

from quorate.base.failure import Failure


class Relay(Protocol):
    """Sends an operator's command to another member."""

    def send(self, name: str, command: list[bytes], reply: Callable[[bytes | Failure], None]) -> None:
        """Have the member `name` run `command`, and pass its encoded reply to `reply`. The caller must check the user's
        permissions."""
