"""A small cluster in which chosen messages get lost, to compare replies with what was stored."""

from __future__ import annotations

from typing import Any

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.versions.record import Context
from tests.unit.cluster_client import session_of
from tests.unit.membership_cluster import MembershipCluster
from tests.unit.resp_session import command

KEY = b"k"
WRITABLE = ["siblings", "lww"]
KINDS = [*WRITABLE, "none"]


class OutcomeCluster(MembershipCluster):
    def __init__(self, size: int, conflicts: Any, **more: Any) -> None:
        defaults = BucketProperties(conflicts=conflicts, strict=conflicts == "none")
        super().__init__(size, defaults=defaults, anti_entropy="options" not in more, **more)
        self.world.run(3_000)
        self.replicas, self.others = self.preference_list(KEY)

    def do(self, node: int, line: str) -> Any:
        session = session_of(self, node)
        session.connection.data_received(command(*line.split()))
        self.world.run(1)
        self.run_until(lambda: session.transport.written, f"{line[:100]} gets a reply", 10_000, step_ms=1)
        return session.replies()[0]

    def stop(self, *nodes: int) -> None:
        self.world.run(100)
        for node in nodes:
            self.kill(node)
        self.world.run(3_000)

    def resume(self, *nodes: int) -> None:
        self.come_back(*nodes)
        self.world.run(10_000)

    def context(self, node: int) -> Context:
        result = self.get(node, KEY)
        assert isinstance(result, GetResult)
        return result.context

    def overwrite(self, times: int) -> None:
        for index in range(times):
            assert isinstance(self.put(self.replicas[0], KEY, b"later", operation=100 + index), PutResult)


def kind_of(result: PutResult | Failure) -> str:
    return result.kind if isinstance(result, Failure) else "done" if result.done else "refused"
