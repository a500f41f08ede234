"""With 1,024 partitions and 16 databases, refills, reconnections and plans cost a worker no more in a larger ring.

Cost is counted in function calls of the uncompiled code, which do not depend on the machine. `-s` prints them.
"""

import cProfile

import pytest
from benchmarks.scaling.hosts import Shape
from benchmarks.scaling.simulated_hosts import SimulatedHosts

from quorate.base.databases import PREFIXES
from quorate.interface.membership import Leave

pytestmark = [pytest.mark.slow, pytest.mark.sources]

NAMES = [f"{prefix.decode()}key" for prefix in PREFIXES]


class Scenario:
    def __init__(self, workers):
        self.hosts = SimulatedHosts(Shape(3, workers), as_redis=True, is_timed=False)
        self.cluster = self.hosts.cluster
        self.first_host = range(1, workers + 1)
        self.contact = workers + 1

    def send(self, pipeline):
        replies = []

        async def client():
            replies.extend(await self.hosts.connect(self.contact)(pipeline))

        self.hosts.run(client())
        return replies

    def wait_until(self, is_done):
        for _ in range(600):
            self.hosts.wait(100)
            if is_done():
                return
        pytest.fail("the cluster has made no progress")

    def refill_host(self):
        """The peers of each worker keep reconnecting, as they do on starved cores."""
        for number in self.first_host:
            self.cluster.wipe(number)
            self.cluster.start(number)
        machines = [self.cluster.machines[number] for number in self.first_host]
        self.wait_until(lambda: all(one.serves for one in machines))
        for peer in range(self.contact, self.contact + 8):
            for machine in machines:
                machine.node.on_connected(peer)
            self.hosts.wait(10)
        self.wait_until(lambda: not any(one.node.unready_reason() for one in machines))

    def remove_worker(self):
        admin = self.cluster.machines[self.contact].node.admin
        change = Leave(self.cluster.ring.members[-1].name)
        replies = []
        admin.plans.plan(change, lambda plan: admin.plans.commit(change, plan.document["id"], replies.append))
        self.wait_until(lambda: replies and self.cluster.ring.transition is None)


def count_calls(work):
    profile = cProfile.Profile(builtins=False)
    profile.runcall(work)
    # Python 3.14 lists built-ins anyway, by their names.
    return sum(entry.callcount for entry in profile.getstats() if not isinstance(entry.code, str))


@pytest.mark.parametrize("workers", [4, 16])
def test_a_refill_and_a_plan_take_bounded_work(workers):
    scenario = Scenario(workers)
    scenario.send([("SET", name, "value") for name in NAMES])
    refill = count_calls(scenario.refill_host) // workers
    plan = count_calls(scenario.remove_worker) // (3 * workers)
    print(f"calls: {refill:,} for each refilled worker, and {plan:,} for each member during a plan")
    assert len(scenario.cluster.ring.members) == 3 * workers - 1
    assert scenario.send([("EXISTS", *NAMES)]) == [len(NAMES)]
    assert refill < 500_000 and plan < 300_000
