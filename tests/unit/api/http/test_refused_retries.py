"""An attempt that was refused leaves no response record that would stop its retry."""

import pytest

from quorate.api.http.response_records import AttemptRecorder, ResponseRecord, UnusedRecords
from quorate.base import steps
from quorate.base.failure import Failure
from quorate.data.run_command import outcome_of
from quorate.data.session import Session
from tests.support.clusters.table_cluster import TableCluster


class Attempts:
    def __init__(self):
        self.cluster, self.unused = TableCluster(), UnusedRecords()

    def at(self, node):
        return AttemptRecorder(*self.cluster.parts(node), b"digest", f"attempt {node}", self.unused)

    def finish(self, operation):
        results = []
        steps.run(outcome_of(Session(self.cluster.parts(1)[0]), operation), results.append)
        self.cluster.until(lambda: results)
        return results[0]

    def lose_next_reply(self, monkeypatch):
        node = self.cluster.nodes[1]
        put = node.put

        def lose_reply(request, reply, *more):
            monkeypatch.setattr(node, "put", put)
            put(request, lambda _: reply(Failure("unknown", "no answer")), *more)

        monkeypatch.setattr(node, "put", lose_reply)


def test_a_retry_runs_although_the_overload_has_refused_the_deletion_of_its_record(monkeypatch):
    attempts = Attempts()
    first = attempts.at(1)
    assert attempts.finish(first.create()) is None
    with monkeypatch.context() as overload:
        overload.setattr(attempts.cluster.nodes[1], "put", lambda _, reply, *more: reply(Failure("overloaded", "busy")))
        attempts.finish(first.delete())
        attempts.cluster.world.run(500)
    assert attempts.finish(attempts.at(2).create()) is None


@pytest.mark.parametrize("has_other_attempt_begun", [False, True])
def test_an_attempt_whose_record_is_in_doubt_deletes_only_its_own(monkeypatch, has_other_attempt_begun):
    attempts = Attempts()
    if has_other_attempt_begun:
        assert attempts.finish(attempts.at(3).create()) is None
    attempts.lose_next_reply(monkeypatch)
    assert attempts.finish(attempts.at(1).create()).kind == "unavailable"
    assert attempts.finish(attempts.at(2).create()) == (ResponseRecord() if has_other_attempt_begun else None)
