"""Adds, changes and deletes users. They are stored with the ring, so each change is a ring version decided by Paxos.

The reply is sent when all reachable members use the new ring, so a deleted user can no longer log in to any of them. A
member that is cut off learns of the change when it reconnects.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.net.waits import run
from quorate.node.buckets.bucket_changes import known_everywhere
from quorate.node.context import NodeContext
from quorate.node.membership.metadata import ClusterMetadata
from quorate.node.membership.paxos.decisions import RingDecisions
from quorate.node.membership.plans.obstacles import no_majority
from quorate.node.store import Admin
from quorate.node.users.users import PasswordHash, User, UserChange, changed_users, users_document, without_user

Reply = Callable[[Admin | Failure], None]


class UserChanges:
    """Carries out an operator's commands to change users."""

    def __init__(self, node: NodeContext, decisions: RingDecisions) -> None:
        self._ports = node.ports
        self._view = node.view
        self._peers = node.peers
        self._rings = node.rings
        self._decisions = decisions

    def set(self, name: str, change: UserChange, password: PasswordHash | None, reply: Reply) -> None:
        """Add the user `name`, or apply `change` to that user. A `password` is added beside the user's existing one."""
        self._change(lambda users: changed_users(users, name, change, password), reply)

    def delete(self, name: str, reply: Reply) -> None:
        self._change(lambda users: without_user(users, name), reply)

    def _change(self, change: Callable[[Mapping[str, User]], dict[str, User]], reply: Reply) -> None:
        if self._view.serves:
            run(self._decided(change), reply)
        else:
            reply(Failure("unavailable", self._rings.why_not_serving))

    async def _decided(self, change: Callable[[Mapping[str, User]], dict[str, User]]) -> Admin | Failure:
        def changed(present: ClusterMetadata) -> ClusterMetadata:
            return replace(present.next_version(), users=change(present.users))

        try:
            # Try the change locally first, so that an invalid one is rejected even if no majority is reachable.
            changed(self._view.metadata)
        except CallerError as error:
            return Failure("caller", str(error))
        stuck = await no_majority(self._ports, self._peers, self._rings)
        failure = stuck or await self._decisions.decided(changed)
        if failure is not None:
            return failure
        await known_everywhere(self._ports, self._view, self._peers, self._view.version)
        return Admin(users_document(self._view.metadata.users))
