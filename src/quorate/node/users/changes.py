"""Changing users: a decision of the members, like every change of the cluster's metadata.

The reply comes when all members in reach go by the change, so that a user who was deleted can log in nowhere. A node
that is cut off from the others learns of it when it is back.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.node_ports import Ports
from quorate.dynamo.gossip.peers import Peers
from quorate.net.waits import run
from quorate.node.buckets.bucket_changes import known_everywhere
from quorate.node.membership.current_ring import CurrentRing
from quorate.node.membership.metadata import ClusterMetadata
from quorate.node.membership.paxos.decisions import RingDecisions
from quorate.node.membership.plans.obstacles import no_majority
from quorate.node.membership.view import NodeView
from quorate.node.store import Admin
from quorate.node.users.users import PasswordHash, User, UserChange, changed_users, users_document, without_user

Reply = Callable[[Admin | Failure], None]


class UserChanges:
    """The users of this cluster, changed from this node."""

    def __init__(
        self, ports: Ports, view: NodeView, peers: Peers, rings: CurrentRing, decisions: RingDecisions
    ) -> None:
        self._ports = ports
        self._view = view
        self._peers = peers
        self._rings = rings
        self._decisions = decisions

    def set(self, name: str, change: UserChange, password: PasswordHash | None, reply: Reply) -> None:
        """See `node.store.Store.set_user`."""
        self._change(lambda users: changed_users(users, name, change, password), reply)

    def delete(self, name: str, reply: Reply) -> None:
        """See `node.store.Store.delete_user`."""
        self._change(lambda users: without_user(users, name), reply)

    def _change(self, change: Callable[[Mapping[str, User]], dict[str, User]], reply: Reply) -> None:
        if self._view.serves:
            run(self._decided(change), reply)
        else:
            reply(Failure("unavailable", self._rings.why_not_serving))

    async def _decided(self, change: Callable[[Mapping[str, User]], dict[str, User]]) -> Admin | Failure:
        def changed(present: ClusterMetadata) -> ClusterMetadata:
            ring = replace(present.ring, version=present.ring.version + 1)
            return replace(present, ring=ring, users=change(present.users))

        try:
            # What makes no sense now is refused at once, with or without a majority in reach.
            changed(self._view.metadata)
        except CallerError as error:
            return Failure("caller", str(error))
        stuck = await no_majority(self._ports, self._peers, self._rings)
        failure = stuck or await self._decisions.decided(changed)
        if failure is not None:
            return failure
        await known_everywhere(self._ports, self._view, self._peers, self._view.version)
        return Admin(users_document(self._view.metadata.users))
