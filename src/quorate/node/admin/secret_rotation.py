"""Replaces the cluster's pair of secrets (`metadata.secrets`) without downtime, in two steps that are each decided by
Paxos.

    begin    members accept a new pair of secrets as well as the old one
    finish   members stop accepting the old pair

A node that accepts both pairs authenticates with both, so it can connect to any other node, and no request fails.

A member that is down when the old pair is dropped cannot reconnect until an operator gives it a newer cluster file. A
removed node never gets the new secrets, and may still have data to hand over. So `finish` waits for both kinds of node
unless the operator overrides it, and the old pair never expires automatically.
"""

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.dynamo.gossip.answers import answers
from quorate.interface.calls.access import BeginRotation, FinishRotation, Rotation, ShowRotation
from quorate.metadata.contents import ClusterMetadata
from quorate.metadata.messages import StandingAsk
from quorate.metadata.secrets import KEY_BYTES, ClusterSecret
from quorate.net.waits import run
from quorate.node.common.component import Component, Reply
from quorate.node.common.context import NodeContext
from quorate.node.common.ring.decisions import RingDecisions
from quorate.node.common.ring.obstacles import wait_for_majority

ASK_TIMEOUT_MS: Final = 500.0
_Step = ShowRotation | BeginRotation | FinishRotation


class SecretRotation(Component):
    """Carries out an operator's commands to replace the cluster's secrets."""

    def __init__(self, node: NodeContext, decisions: RingDecisions, has_former_members: Callable[[], bool]) -> None:
        """`has_former_members()` returns whether a removed node may still have data to hand over."""
        super().__init__(node)
        self._decisions = decisions
        self._has_former_members = has_former_members

    def run_step(self, step: _Step, reply: Reply[Rotation]) -> None:
        """Carry out one step of a rotation, and reply with the rotation's status."""
        run(self._do_step(step), reply)

    async def _do_step(self, step: _Step) -> Rotation | Failure:
        if not self._view.serves:
            return Failure("unavailable", self._rings.why_not_serving)
        present, failure = self._view.metadata.secrets, None
        if isinstance(step, BeginRotation) and len(present) == 1:
            token = self._ports.rng.token_bytes
            pair = ClusterSecret(token(KEY_BYTES).hex(), token(KEY_BYTES).hex())
            failure = await self._decide_secrets(present, [*present, pair])
        elif isinstance(step, FinishRotation) and len(present) > 1:
            document = await self._rotation_status()
            if not step.now and (document.missing or document.owes):
                return Failure("caller", f"the old secret is still needed by {_describe_old_secret_users(document)}")
            failure = await self._decide_secrets(present, present[-1:])
        return failure or await self._rotation_status()

    async def _decide_secrets(self, before: list[ClusterSecret], after: list[ClusterSecret]) -> Failure | None:
        """Have the members replace the secrets `before` with `after`. Fails if the secrets have changed since."""

        def change(present: ClusterMetadata) -> ClusterMetadata:
            if present.secrets != before:
                raise CallerError("the secret is being changed through another node. Run the command again")
            return replace(present.next_version(), secrets=after)

        return await wait_for_majority(self._node) or await self._decisions.decided(change)

    async def _rotation_status(self) -> Rotation:
        ring, position = self._view.ring, self._rings.chain.confirmed.position
        if len(self._view.metadata.secrets) <= 1:
            return Rotation(ring.version, False)
        others = [number for number in self._view.other_numbers if number not in ring.stopped]
        found = await answers(self._peers, others, StandingAsk, ASK_TIMEOUT_MS)
        missing = [number for number in others if number not in found or found[number].confirmed < position]
        return Rotation(ring.version, True, self._peers.names(missing), self._has_former_members())


def _describe_old_secret_users(document: Rotation) -> str:
    removed = ["a removed node that may have writes to hand over"] if document.owes else []
    return ", ".join([*document.missing, *removed])
