"""A push that arrives just after a blocking pop reaches one worker, whatever fails meanwhile."""

import pytest

from tests.unit.node.consistent.groups.group_cluster import GROUP, group_cluster

JOB = [b"b:jobs", b"job"]


def cluster_with_workers(*nodes, command=("BLPOP", "b:jobs", 0), apart_ms=2):
    cluster = group_cluster()
    cluster.client(1).call("INCR", "b:x")
    cluster.world.run(120)
    cluster.sent.clear()
    workers = [cluster.client(node) for node in nodes]
    for worker in workers:
        worker.send(command)
        cluster.world.run(apart_ms)
    return cluster, workers


@pytest.mark.parametrize(
    ("pop", "push", "reply"),
    [
        ("BRPOP b:none b:jobs 5", "LPUSH b:jobs job", JOB),
        ("BZPOPMIN b:jobs 0", "ZADD b:jobs 1 job", [*JOB, b"1"]),
        ("BLMOVE b:jobs c:taken LEFT LEFT 0", "RPUSH b:jobs job", b"job"),
    ],
)
def test_a_transaction_wakes_every_kind_of_blocked_pop(pop, push, reply):
    cluster, (worker,) = cluster_with_workers(2, command=pop.split())
    assert cluster.client(1).multi([push.split(), ("INCR", "c:y")]) == [1, 1]
    assert worker.reply() == reply
    assert cluster.client(3).call("EXISTS", "b:jobs") == 0


@pytest.mark.parametrize("apart_ms", [1, 3, 6])
@pytest.mark.parametrize("pause_ms", range(10))
def test_workers_are_served_in_order_of_arrival(apart_ms, pause_ms):
    cluster, workers = cluster_with_workers(2, 3, 2, apart_ms=apart_ms)
    cluster.world.run(pause_ms)
    cluster.client(1).call("RPUSH", "b:jobs", "a", "b", "c")
    assert [worker.reply()[1] for worker in workers] == [b"a", b"b", b"c"]


def test_a_blocked_pop_from_a_silent_node_takes_no_element():
    cluster, _ = cluster_with_workers(2)
    cluster.drops = lambda sender, target, message: 2 in (sender, target)
    cluster.client(3).call("RPUSH", "b:jobs", "job")
    assert cluster.client(3).call("LPOP", "b:jobs") == b"job"


def test_a_blocked_pop_from_a_crashed_node_takes_no_element():
    cluster, _ = cluster_with_workers(2)
    cluster.kill(2)
    cluster.world.run(2)
    cluster.client(1).call("RPUSH", "b:jobs", "job")
    assert cluster.client(3).call("LPOP", "b:jobs") == b"job"


def test_an_element_is_put_back_if_its_worker_has_disconnected():
    cluster, (worker,) = cluster_with_workers(2)
    worker.hang_up()
    cluster.client(1).call("RPUSH", "b:jobs", "job", "next")
    cluster.world.run(100)
    assert cluster.client(3).call("LRANGE", "b:jobs", 0, -1) == [b"job", b"next"]


@pytest.mark.parametrize("after_ms", range(4))
@pytest.mark.parametrize("fault", ["kill", "takeover", "ring"])
def test_a_waiting_pop_takes_one_element_while_the_leader_changes(after_ms, fault):
    cluster, (worker,) = cluster_with_workers(2)
    producer = cluster.client(3)
    producer.send(["RPUSH", "b:jobs", "job", "next"])
    cluster.world.run(after_ms)
    if fault == "kill":
        cluster.kill(1)
    elif fault == "takeover":
        cluster.nodes[3].consensus.groups.groups[GROUP].take_over()
    else:
        cluster.client(2).send(["KV.BUCKET", "other", "ttl=5"])
    assert (worker.reply(), producer.reply()) == (JOB, 2)
    assert producer.call("LRANGE", "b:jobs", 0, -1) == [b"next"]


@pytest.mark.parametrize("after_ms", [0, 2, 4, 6, 8])
def test_a_pop_cancelled_by_client_unblock_takes_no_later_element(after_ms):
    cluster = group_cluster()
    worker, admin = cluster.client(2), cluster.client(2)
    number = worker.call("CLIENT", "ID")
    worker.send(["BLPOP", "b:jobs", 0])
    cluster.world.run(after_ms)
    assert admin.pipeline(("CLIENT", "UNBLOCK", number), ("RPUSH", "b:jobs", "job")) == [1, 1]
    assert worker.reply() is None
    assert admin.call("LRANGE", "b:jobs", 0, -1) == [b"job"]
