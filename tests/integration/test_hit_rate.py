"""INFO counts each key that a client reads once, however often a transaction reads it."""

from contextlib import ExitStack

import pytest
import redis

import quorate
from tests.support.processes.patience import PATIENT_TIMEOUT_MS

pytestmark = [pytest.mark.integration, pytest.mark.extended]

MISSING = [f"c:missing-{number}" for number in range(6)]
TRANSACTIONS = [
    [["MULTI"], *[["GET", key] for key in [*MISSING, "c:here"]], ["EXEC"]],
    [["WATCH", *MISSING], ["MULTI"], ["EXISTS", *MISSING, "c:here"], ["SET", "c:written", "1"], ["EXEC"]],
    [["MGET", *MISSING, "c:here"]],
    [["EVAL", "return redis.call('EXISTS', unpack(KEYS))", 7, *MISSING, "c:here"]],
]


def test_a_transaction_on_keys_with_different_replicas_counts_each_read_once(make_cluster):
    cluster = make_cluster(4, patient=True)
    with ExitStack() as stack:
        db = stack.enter_context(quorate.connect(cluster.addresses, timeout_ms=PATIENT_TIMEOUT_MS))
        db.bucket("c").configure(conflicts="none")
        db.bucket("c").put("here", 1)
        nodes = [stack.enter_context(redis.Redis(port=cluster.port(number), protocol=2)) for number in range(1, 5)]

        def counts():
            sections = [node.info("stats") for node in nodes]
            return [sum(one[name] for one in sections) for name in ("keyspace_hits", "keyspace_misses")]

        for commands in TRANSACTIONS:
            before, pipeline = counts(), nodes[0].pipeline(transaction=False)
            pipeline.command_stack = [(tuple(command), {}) for command in commands]
            pipeline.execute()
            assert [after - earlier for after, earlier in zip(counts(), before, strict=True)] == [1, 6], commands
