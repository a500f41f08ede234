"""A request that arrives alone stays cheap. Unlike times, calls and messages are the same on every machine.

If a change needs more, measure it with `make instructions` before you raise a limit.
"""

import cProfile

import pytest

from quorate._compiled import PACKAGE_PATH
from tests.support.clusters.stalls import start
from tests.support.protocols.cluster_client import ClusterClient

pytestmark = pytest.mark.sources
REQUESTS = 100


def cost_of(conflicts, command):
    """The function calls of all three nodes for one request, with their timers, and their messages."""
    cluster, servers = start(conflicts)
    clients = [ClusterClient(cluster, server) for server in servers]
    clients[0].call("SET", "b:k", "v")
    cluster.world.run(3_000)
    costs = []
    for place, client in enumerate(clients):
        client.pipeline(command.format("first"))
        cluster.sent.clear()
        with cProfile.Profile(builtins=False) as profile:
            for number in range(place * REQUESTS, (place + 1) * REQUESTS):
                assert not isinstance(client.pipeline(command.format(number))[0], Exception)
        functions = [one for one in profile.getstats() if not isinstance(one.code, str)]  # Python 3.14 lists built-ins.
        calls = sum(one.callcount for one in functions if one.code.co_filename.startswith(f"{PACKAGE_PATH}/"))
        costs.append((calls / REQUESTS, len(cluster.sent) / REQUESTS))
    return min(costs)  # At the node that coordinates or leads.


@pytest.mark.extended
@pytest.mark.sample(8)
@pytest.mark.parametrize(
    ("conflicts", "command", "calls_max", "messages_max"),
    [
        ("siblings", "SET b:k {}", 430, 4.1),
        ("siblings", "SET b:{} v", 420, 4.1),
        ("siblings", "GET b:k", 200, 2.1),
        ("siblings", "HSET b:h f {}", 675, 4.1),
        ("lww", "SET b:k {}", 430, 4.1),
        ("none", "SET b:k {}", 450, 2.3),
        ("none", "GET b:k", 210, 2.1),
        ("none", "HSET b:h f {}", 490, 2.3),
    ],
)
def test_a_lone_request_keeps_to_its_calls_and_messages(conflicts, command, calls_max, messages_max):
    calls, messages = cost_of(conflicts, command)
    assert calls <= calls_max and messages <= messages_max, (calls, messages)
