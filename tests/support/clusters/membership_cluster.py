"""A small cluster whose members change, with joining nodes, operator commands and consistency checks."""

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from quorate.api.resp.server import RespServer
from quorate.base.failure import Failure
from quorate.base.keyspace import split_storage_key
from quorate.base.members import Member
from quorate.base.ports import Space
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.transition import Stage, StagedRing
from quorate.interface.membership import Join, MembershipChange
from quorate.interface.store import Admin
from quorate.metadata.contents import decode_ring_value
from quorate.metadata.messages import Candidacy, CandidacyReply, StandingReply
from quorate.metadata.paxos.protocol import RingValue
from quorate.net.messages import PeerMessage
from quorate.node.admin.plans.driver import UNSOLICITED_REPORT_ID
from tests.support.clusters.small_cluster import SmallCluster, member
from tests.support.clusters.tree_model import digests_in, mismatched_trees

KEYS = [b"k%d" % index for index in range(40)]
CANDIDACY_INTERVAL_MS = 1_000
JOIN = Join("n4")


class MembershipCluster(SmallCluster):
    """A cluster in which nodes can wait to join. They start as members as soon as a ring includes them."""

    reports_plan_progress = True
    """If false, members do not report their progress in a plan, so that its stages last for a while."""
    starts_newcomers = True
    """If false, an accepted candidate runs only after the test has called `join`."""
    starting = 0
    """The number of the candidate that was accepted last."""

    def __init__(self, size: int = 3, **more: Any) -> None:
        super().__init__(size, **more)
        self.waiting: dict[str, Member] = {}
        """The candidates that wait to join, by id, because they have no member number yet."""
        self.refused: dict[str, str] = {}

    def transmit(self, sender: int, target: int, message: PeerMessage) -> None:
        if self.reports_plan_progress or not isinstance(message, StandingReply) or message.id != UNSOLICITED_REPORT_ID:
            super().transmit(sender, target, message)

    # --- candidates ---

    def wait_to_join(self, index: int, **changes: Any) -> Member:
        """Let a node ask to join, by default with the name, id and host of the member `index`."""
        found = msgspec.structs.replace(member(index), number=0, **changes)
        self.waiting[found.id] = found
        self._ask(found.id)
        self.world.run(5)
        return found

    def _ask(self, candidate_id: str) -> None:
        """Ask all running nodes to admit this candidate, and repeat that while it waits."""
        found = self.waiting.get(candidate_id)
        if found is None:
            return
        fields = ("id", "name", "host", "zone", "weight", "peer_address", "client_address", "http_address")
        message = Candidacy(
            *(getattr(found, field) for field in fields), software="1", engine="dict", region=found.region
        )
        for number, node in list(self.nodes.items()):
            if self.ports[number].alive and number not in self.muted:
                node.on_candidacy(message, partial(self._on_reply, candidate_id, number))
        self.world.at(CANDIDACY_INTERVAL_MS, lambda: self._ask(candidate_id))

    def _on_reply(self, candidate_id: str, number: int, reply: CandidacyReply) -> None:
        """Handle a reply from member `number`. If its ring lists the candidate, start the candidate with that ring."""
        if reply.refused:
            self.refused[candidate_id] = reply.refused
        for found in decode_ring_value(reply.ring).ring.members:
            if found.id == candidate_id and candidate_id in self.waiting:
                del self.waiting[candidate_id]
                self.world.at(0, partial(self._enter, found, self.nodes[number].rings.chain.confirmed))

    def _enter(self, own: Member, ring: RingValue) -> None:
        self.own[own.number] = own
        self.founding_of[own.number] = ring
        self.starting = own.number
        if self.starts_newcomers:
            self.join(own.number, newborn=True)

    # --- clients ---

    def server(self, node: int) -> RespServer:
        """Return a new Redis server for a node."""
        return RespServer(self.nodes[node], self.ports[node], self.ports[node])

    # --- operators ---

    def plan(self, node: int, change: MembershipChange) -> dict[str, Any]:
        result = self.call(lambda reply: self.nodes[node].admin.plans.plan(change, reply))
        assert isinstance(result, Admin), result
        return result.document

    def commit(self, node: int, change: MembershipChange, plan_id: str = "") -> Admin | Failure:
        plan_id = plan_id or self.plan(node, change)["id"]
        result: Admin | Failure = self.call(lambda reply: self.nodes[node].admin.plans.commit(change, plan_id, reply))
        return result

    def begin(self, node: int, change: MembershipChange) -> None:
        """Commit a plan for this change, which must succeed."""
        result = self.commit(node, change)
        assert isinstance(result, Admin), result

    def abort(self, node: int) -> Admin | Failure:
        result: Admin | Failure = self.call(self.nodes[node].admin.plans.abort)
        return result

    # --- waiting ---

    def until_stage(self, stage: Stage | None, step_ms: float = 1) -> None:
        """Wait until some node uses a ring in this stage. None means a steady ring."""
        self.run_until(
            lambda: any(self.stage(number) == stage for number in self.running()), f"{stage}", 60_000, step_ms
        )

    def until_steady(self, limit_ms: float = 90_000) -> None:
        self.run_until(self.steady, "the plan comes to its end, and everybody hears of it", limit_ms)

    def steady(self) -> bool:
        """Return whether all running nodes use the same ring, with no plan in progress."""
        rings = [self.nodes[number].ring() for number in self.running()]
        return all(ring == rings[0] and ring.transition is None for ring in rings)

    def stage(self, number: int) -> Stage | None:
        transition = self.nodes[number].ring().transition
        return None if transition is None else transition.stage

    def running(self) -> list[int]:
        return [number for number in self.nodes if self.ports[number].alive and number not in self.muted]

    # --- checks ---

    def ring_now(self) -> StagedRing:
        return max((self.nodes[number].ring() for number in self.running()), key=lambda ring: ring.version)

    def check_agreement(self) -> None:
        """Check that all running nodes use one steady, durable ring, and know that of each other."""
        self.until_steady()
        self.world.run(15_000)
        running = self.running()
        positions = {number: self.nodes[number].rings.chain.confirmed.id for number in running}
        assert len(set(positions.values())) == 1, positions
        position = positions[running[0]].position
        for number in running:
            for other in self.nodes[number].view.names:
                if other in running:
                    facts = self.nodes[number].ring_service.gossip.facts_of(other)
                    assert facts is not None and facts.confirmed == position, (number, other)

    def check_data(self, keys: list[bytes], value_of: Callable[[bytes], bytes]) -> None:
        """Check that reading each key with r=2 through each running node returns `value_of(key)`."""
        for number in self.running():
            for key in keys:
                assert self.values(number, key, r=2) == [value_of(key)], (number, key)

    def check_places(self) -> None:
        """Check that each member's records and trees hold exactly the partitions that the ring gives it."""
        self.world.run(10_000)
        held = {number: self.held(number) for number in self.running()}
        for number in self.running():
            view = self.nodes[number].view
            for key in held[number]:
                partition, bucket, _ = split_storage_key(key)
                assert view.bucket(bucket).placements[partition].stores, f"{number} keeps {key!r} no more"
            assert mismatched_trees(self.nodes[number], digests_in(self.engines[number])) == []
        for key in {key for keys in held.values() for key in keys}:
            partition, bucket, _ = split_storage_key(key)
            write_replicas = self.nodes[self.running()[0]].view.bucket(bucket).placements[partition].write_replicas
            assert all(key in held[home] for home in write_replicas if home in held), (
                f"{key!r} is at all of {write_replicas}"
            )

    def held(self, number: int) -> list[bytes]:
        """Return the storage keys of the records in this node's engine."""
        self.nodes[number].storage.commits.flush()
        return sorted(key for space, key in self.engines[number].data if space == Space.DATA)

    def stock(self) -> None:
        """Write a value to each of `KEYS`, on three replicas."""
        for key in KEYS:
            assert isinstance(self.put(1, key, b"v-" + key, w=3), PutResult)
        self.world.run(100)

    def check_all(self) -> None:
        self.check_agreement()
        self.check_data(KEYS, lambda key: b"v-" + key)
        self.check_places()

    def read(self, node: int, key: bytes, r: int = 2) -> list[bytes] | None:
        result = self.get(node, key, r)
        return [sibling.value for sibling in result.siblings] if isinstance(result, GetResult) else None


def candidacy(index: int = 7, **changes: Any) -> Candidacy:
    fields: dict[str, Any] = {
        "id": f"{index:032x}",
        "name": f"n{index}",
        "host": f"h{index}",
        "zone": "z",
        "weight": 1,
        "peer_address": f"127.0.0.1:{7600 + index}",
        "client_address": f"127.0.0.1:{7400 + index}",
        "http_address": f"127.0.0.1:{7500 + index}",
        "software": "1",
        "engine": "dict",
    }
    return Candidacy(**{**fields, **changes})


def ask(cluster: MembershipCluster, message: Candidacy) -> CandidacyReply:
    """Send a request to join to node 1, and return its reply."""
    replies: list[CandidacyReply] = []
    cluster.nodes[1].on_candidacy(message, replies.append)
    assert len(replies) == 1
    return replies[0]


def joining(**more: object) -> MembershipCluster:
    """Three members with data, and a fourth node that waits to join."""
    cluster = MembershipCluster(3, **more)
    cluster.stock()
    cluster.wait_to_join(4)
    return cluster
