"""One replica forbade a put's second round, and the ids in another replica's report pushed that warning out."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from quorate.core.limits import ENDED_MAX
from quorate.core.messages import Contested
from quorate.core.store import Failure, PutRequest
from tests.regressions.test_a_lost_write_forgets_its_retries import third_of
from tests.regressions.test_repair_overtakes_a_put import SlowLinks
from tests.unit.node.serving.test_kept_lifetimes import on_key


@pytest.mark.parametrize("operation", [0, 7])
def test_the_warning_outlasts_other_ids(operation: int) -> None:
    cluster, answers = SlowLinks("siblings"), []
    first, second, third = cluster.first, cluster.second, third_of(cluster)
    cluster.held = {(first, third): [], (second, third): []}
    cluster.call(first, on_key(0, "INCR @; wait 3"))
    cluster.nodes[third].put(PutRequest(b"b", b"{k}0", b"100", w=3, operation=operation), answers.append)
    cluster.world.run(3)
    for replica, ended in ((first, (operation,)), (second, tuple(range(100, 100 + ENDED_MAX)))):
        [report] = [one for one in cluster.held.pop((replica, third)) if isinstance(one, Contested)]
        cluster.transmit(replica, third, replace(report, others=replace(report.others, ended=ended)))
    cluster.world.run(20)
    assert isinstance(answers[0], Failure) and answers[0].kind == "unknown"
