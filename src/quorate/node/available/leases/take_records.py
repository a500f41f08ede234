"""Stores *take records*, which list what recent pops returned, on a majority of replicas
(`values.crdt.takes`)."""

from collections.abc import Callable
from functools import partial
from typing import Final

from quorate.dynamo.gossip.answers import Answers, answers_until
from quorate.dynamo.ring.buckets import majority
from quorate.net.messages import PeerMessage, Status
from quorate.net.waits import Wait
from quorate.node.available.leases.messages import TakeRecordsAsk, TakeRecordsReply, TakeRecordsWrite
from quorate.node.available.leases.quorum_lease import ReplicaSets, are_majorities
from quorate.node.common.context import NodeContext
from quorate.values.crdt.takes import TakeRecord

_ASK_TIMEOUT_MS: Final = 500
_OK: Final = int(Status.OK)
_NOT_READY: Final = int(Status.NOT_READY)
_REFUSED: Final = int(Status.FENCED)


class TakeRecordsLost(Exception):
    """Raised if a read may be incomplete, because too many replicas may have lost take records."""


class TakeRecords:
    """Writes and reads take records on a majority of replicas, and serves such requests from peers."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        dispatch = node.peers.dispatch
        dispatch.register({TakeRecordsWrite: self._on_request, TakeRecordsAsk: self._on_request})
        dispatch.register({TakeRecordsReply: dispatch.on_reply})

    async def store(self, key: bytes, take_records: list[TakeRecord], sides: ReplicaSets, timeout_ms: int) -> bool:
        """Store the records on a majority of each replica set. Returns False if that fails."""

        def are_stored(answers: Answers) -> bool:
            return are_majorities(sides, [member for member, one in answers.items() if one.status == _OK])

        write = partial(TakeRecordsWrite, key=key, take_records=take_records)
        return are_stored(await self._ask_replica_sets(sides, write, timeout_ms, are_stored))

    async def read(
        self, key: bytes, names: list[bytes], since_ms: float, sides: ReplicaSets, others: tuple[int, ...]
    ) -> list[TakeRecord] | None:
        """Read all take records that were stored since `since_ms` on a majority of any replica set in `sides`.

        `others` are further members that may have been replicas under a ring that this node missed. Returns None if too
        few answer, and raises `TakeRecordsLost` if too many may have lost records.
        """
        node = self._node
        groups = [(side, majority(len(side))) for side in sides]
        groups.append((others, min([needed for _, needed in groups])))

        def may_hide_a_record(is_silent: Callable[[int], bool]) -> bool:
            return any(sum(map(is_silent, group)) >= needed for group, needed in groups)

        def is_complete(answers: Answers) -> bool:
            return not may_hide_a_record(lambda member: member not in answers or answers[member].status != _OK)

        # A replica measures `age_ms` back from the request's arrival, so add the request's longest time in transit.
        asked = [*sides, others]
        way_ms = _ASK_TIMEOUT_MS + node.peers.patience_ms([member for side in asked for member in side])
        age_ms = int(node.ports.clock.monotonic_ms() - since_ms + way_ms)
        question = partial(TakeRecordsAsk, key=key, names=names, age_ms=age_ms)
        answers = await self._ask_replica_sets(asked, question, _ASK_TIMEOUT_MS, is_complete)
        if is_complete(answers):
            return [take_record for one in answers.values() for take_record in one.take_records]
        lost = [member for member, one in answers.items() if one.status == _NOT_READY]
        if may_hide_a_record(lambda member: member in lost or member not in node.view.names):
            raise TakeRecordsLost
        return None

    def _ask_replica_sets(
        self,
        sides: ReplicaSets,
        question: Callable[[int], PeerMessage],
        timeout_ms: int,
        suffice: Callable[[Answers], bool],
    ) -> Wait[Answers]:
        """Ask all members of the replica sets `sides`, which may include this node, and wait until `suffice` returns
        True for their answers."""
        ports, peers = self._node.ports, self._node.peers
        members = list(dict.fromkeys([one for side in sides for one in side]))
        return answers_until(ports, peers, members, question, timeout_ms, suffice, ask_self=self._serve_request)

    def _on_request(self, member: int, message: PeerMessage, age_ms: float) -> None:
        self._serve_request(message, partial(self._node.peers.send, member))

    def _serve_request(self, message: PeerMessage, reply: Callable[[TakeRecordsReply], object]) -> None:
        node, storage = self._node, self._node.storage
        assert isinstance(message, (TakeRecordsWrite, TakeRecordsAsk))
        number = message.id

        def on_stored(argument: None, durable: bool) -> None:
            reply(TakeRecordsReply(number, _OK if durable else _REFUSED))

        if node.read_only_mode.reason or not node.view.serves:
            reply(TakeRecordsReply(number, _REFUSED))
        elif isinstance(message, TakeRecordsWrite):
            storage.take_records.add(message.key, message.take_records)
            storage.commits.wait(False, on_stored, None)
        else:
            since_ms = node.ports.clock.monotonic_ms() - message.age_ms
            knows = storage.take_records.complete_since_ms < since_ms
            found = storage.take_records.records_about(message.key, set(message.names), since_ms)
            reply(TakeRecordsReply(number, _OK if knows else _NOT_READY, found))
