"""Adds, changes and deletes users. They are stored with the ring, so each change is a ring version decided by Paxos.

The reply is sent when all reachable members use the new ring, so a deleted user can no longer log in to any of them. A
member that is cut off learns of the change when it reconnects.
"""

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.interface.calls.access import UserRights, describe_users
from quorate.metadata.users import PasswordHash, User, UserChange, changed_users, without_user
from quorate.net.waits import run
from quorate.node.common.component import Reply
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.decisions import RingDecisions


class UserChanges:
    """Carries out an operator's commands to add, change and delete users."""

    def __init__(self, node: NodeContext, decisions: RingDecisions) -> None:
        self._view = node.view
        self._decisions = decisions

    def set(
        self, name: str, change: UserChange, password: PasswordHash | None, reply: Reply[dict[str, UserRights]]
    ) -> None:
        """Add the user `name`, or apply `change` to that user. A new `password` is added, and the user's existing
        password stays valid too."""
        run(self._apply_user_change(lambda users: changed_users(users, name, change, password)), reply)

    def delete(self, name: str, reply: Reply[dict[str, UserRights]]) -> None:
        run(self._apply_user_change(lambda users: without_user(users, name)), reply)

    async def _apply_user_change(
        self, change: Callable[[Mapping[str, User]], dict[str, User]]
    ) -> dict[str, UserRights] | Failure:
        failure = await self._decisions.apply(lambda old: replace(old.next_version(), users=change(old.users)))
        return failure or describe_users(self._view.metadata.users)
