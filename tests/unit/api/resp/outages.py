"""A node whose writes get no answers for a while."""

from typing import Any

from quorate.base.failure import Failure
from quorate.values.request_parts import step_of
from quorate.values.requests import WriteRequest
from quorate.values.step_types import Commit, CommitAll
from tests.support.clusters.transaction_cluster import TransactionCluster

KEY = "b:jobs"
COMMIT_ACTIONS = (Commit, CommitAll)


class Outage:
    """An outage in which node 1 gets no answer to its next commit, or to any later write, until `end` is called."""

    def __init__(self, cluster: TransactionCluster, done: bool) -> None:
        self._original_put = cluster.nodes[1].put
        self._done = done
        self._ended = False
        self.commit: WriteRequest | None = None
        """The first commit request that got no answer."""
        cluster.nodes[1].put = self._send
        cluster.send_steps_by(1, self._send)

    def _send(self, request: WriteRequest, reply: Any, gave_up=None) -> None:
        failure = Failure("unknown", "no answer")
        if self._ended or (self.commit is None and step_of(request) and type(step_of(request)) not in COMMIT_ACTIONS):
            self._original_put(request, reply)
        elif self.commit is None and self._done:
            self.commit = request
            self._original_put(request, lambda _: reply(failure))
        else:
            self.commit = self.commit or request
            reply(failure)

    def end(self) -> None:
        self._ended = True
