"""Hosts with workers, spares and `auto-replace`, on the simulated network."""

from functools import partial

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.requests import PutResult
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.ring.transition import Stage
from quorate.interface.store import ExpiryRequest
from quorate.metadata.contents import quorums
from quorate.metadata.placement.joint import JointPlacements
from quorate.metadata.plans.advance import may_advance
from quorate.values.requests import PutRequest
from quorate_testing.sim.base.fault_kinds import DEAD_HOST, HOST_KINDS, KINDS
from quorate_testing.sim.base.layout import Layout
from quorate_testing.sim.base.loop import VirtualLoop
from quorate_testing.sim.base.random_streams import Streams
from quorate_testing.sim.base.trace import Trace
from quorate_testing.sim.cluster.cluster import Cluster
from quorate_testing.sim.cluster.spares import Spares
from quorate_testing.sim.observers.observer import Observer
from quorate_testing.sim.run import SimOptions, run

pytestmark = pytest.mark.extended

DELAY_S = 6
KEYS = [b"k%d" % index for index in range(20)]


class Hosts(Cluster):
    """The hosts host1, host2, … with `KEYS`, and the spares s1, s2, …. Commands go to the last founder."""

    def __init__(self, workers=(2, 2, 2), spares=1, regions=(), **more):
        super().__init__(
            nodes=sum(workers),
            defaults=BucketProperties(n=3, r=2, w=2, durability="fsync"),
            loop=VirtualLoop(),
            streams=Streams(1),
            trace=Trace(None),
            observer=Observer(judges=False),
            layout=Layout(16, workers, regions=regions),
            **more,
        )
        self.last = self.machines[sum(workers)]
        self.spares = Spares(self)
        self.spares.start_when_added()
        self.each(self.start, *sorted(self.names()))
        self.wait(lambda: self.whole() and not self.last.node.unready_reason())
        for index in range(1, spares + 1):
            self.spares.add(f"s{index}", 2, region=self.machines[1].own.region)
        for key in KEYS:
            assert isinstance(self.call(self.last.node.put, PutRequest(b"b", key, b"v")), PutResult)
        self.setting = self.call(self.last.node.admin.auto_replace.set_delay, DELAY_S)

    def names(self):
        return {member.host for member in self.ring.members}

    def workers(self, *hosts):
        return [number for number, machine in self.machines.items() if machine.own.host in hosts]

    def each(self, action, *hosts):
        for number in self.workers(*hosts):
            action(number)

    def links(self, action, sources, targets):
        for source in self.workers(*sources):
            self.each(partial(action, source), *targets)

    def sleep(self, seconds):
        self.loop.run_until(self.loop.now_us + int(seconds * 1e6))

    def wait(self, condition):
        ends_us = self.loop.now_us + 60_000_000
        while not condition():
            assert self.loop.now_us < ends_us, self.status()
            self.sleep(0.001)

    def wait_for_stage(self, stage):
        self.wait(lambda: self.ring.transition and self.ring.transition.stage == stage)

    def call(self, method, *arguments):
        replies = []
        method(*arguments, replies.append)
        self.wait(lambda: replies)
        return replies[0]

    def status(self):
        return self.call(self.last.node.admin.auto_replace.show).document

    def wait_for_hosts(self, *hosts):
        """Wait until the cluster has these hosts, and check that three of them store each key."""
        self.wait(lambda: self.names() == set(hosts) and not self.ring.transition)
        self.sleep(1)
        for key in [self.locate(b"b", key) for key in KEYS]:
            assert len({self.machines[one].own.host for one in self.replicas(key) if self.stored(one, key)}) == 3

    def check_that_nobody_is_removed(self):
        self.sleep(DELAY_S + 2)
        assert self.whole()
        assert self.rings.newest.metadata.auto_replace.attempts == []


@pytest.mark.parametrize("as_redis", [False, True])
def test_spares_replace_two_hosts_in_turn(as_redis):
    hosts = Hosts((3, 1, 2), spares=2, as_redis=as_redis)
    hosts.each(hosts.kill, "host1")
    hosts.sleep(DELAY_S - 2)
    assert hosts.status()["due_in_s"] in (2, 3)
    hosts.wait_for_hosts("s1", "host2", "host3")
    hosts.each(hosts.lose_power, "host2")
    hosts.wait_for_hosts("s1", "s2", "host3")
    assert hosts.status()["spares"] == []
    assert hosts.counters()["auto_replacements"] == 2


def test_without_spares_the_cluster_shrinks_by_two_hosts_until_an_operator_allows_more():
    hosts = Hosts((2, 1, 1, 1, 1, 1), spares=0)
    for name in ("host1", "host2"):
        hosts.each(hosts.kill, name)
        hosts.wait_for_hosts(*hosts.names() - {name})
    hosts.each(hosts.kill, "host3")
    hosts.sleep(2 * DELAY_S)
    assert hosts.status()["state"] == "blocked"
    assert hosts.machines[5].node.admin.auto_replace.report().is_blocked
    hosts.call(hosts.last.node.admin.auto_replace.set_delay, DELAY_S)
    hosts.wait_for_hosts("host4", "host5", "host6")


@pytest.mark.parametrize("as_redis", [False, True])
@pytest.mark.parametrize("stage", list(Stage))
def test_a_spare_that_dies_while_it_joins_blocks_nothing(stage, as_redis):
    hosts = Hosts(spares=2, as_redis=as_redis)
    hosts.each(hosts.kill, "host1")
    hosts.wait_for_stage(stage)
    hosts.wait(lambda: all(hosts.machines[one].up for one in hosts.workers("s1")))
    hosts.each(hosts.kill, "s1")
    hosts.wait_for_hosts("s2", "host2", "host3")


def test_changes_of_a_ttl_do_not_need_the_dead_host_when_the_ring_changes():
    hosts = Hosts(spares=0)
    hosts.call(hosts.last.node.admin.set_bucket, b"b", {"strict": "true"})
    hosts.each(hosts.kill, "host1")
    hosts.sleep(DELAY_S)
    replies = []

    def persist(key, reply=None):
        replies.append(reply)
        hosts.loop.after_ms(
            0.1, lambda: hosts.last.node.change_expiry(ExpiryRequest(b"b", key, 0), partial(persist, key))
        )

    for key in KEYS:
        persist(key)
    for delay_s in range(100, 104):
        hosts.call(hosts.machines[3].node.admin.auto_replace.set_delay, delay_s)
    assert hosts.counters()["requests_begun_again"]
    assert [one for one in replies if isinstance(one, Failure)] == []


def test_a_spare_whose_disk_fills_is_given_up():
    hosts = Hosts(spares=2)
    hosts.each(hosts.kill, "host1")
    hosts.wait_for_stage(Stage.CONNECT)
    hosts.machines[7].disk.free = 0.0
    hosts.wait_for_hosts("s2", "host2", "host3")


def test_a_dead_spare_is_reported_across_restarts_until_it_is_forgotten():
    hosts = Hosts()
    hosts.sleep(3)
    assert isinstance(hosts.call(hosts.last.node.admin.auto_replace.forget_spare, "s1"), Failure)
    hosts.spares.waiting["s1"].pop()
    hosts.each(hosts.stop, *hosts.names())
    hosts.each(hosts.start, *hosts.names())
    hosts.sleep(16)
    assert [(one["name"], one["state"]) for one in hosts.status()["spares"]] == [("s1", "down")]
    assert hosts.call(hosts.last.node.admin.auto_replace.forget_spare, "s1").document["spares"] == []


def test_an_aborted_replacement_is_not_repeated_within_the_delay():
    hosts = Hosts(spares=2)
    hosts.each(hosts.kill, "host1")
    hosts.wait_for_stage(Stage.CONNECT)
    hosts.sleep(0.1)
    hosts.call(hosts.last.node.admin.plans.abort)
    hosts.sleep(DELAY_S - 1)
    assert hosts.counters()["auto_replacements"] == 1


def test_the_plan_does_not_end_while_the_replaced_host_could_form_an_old_quorum():
    hosts = Hosts((1, 1, 1))
    hosts.each(hosts.kill, "host1")
    hosts.wait_for_stage(Stage.READ_NEW)
    confirmed = dict.fromkeys((2, 4, 5), hosts.ring.version)
    assert may_advance(JointPlacements(hosts.ring), confirmed, {}, quorums(hosts.rings.newest.metadata)).members == (3,)


def test_a_replaced_host_that_returns_hands_over_what_only_it_has():
    hosts = Hosts((1, 1, 1))
    hosts.links(hosts.network.block, ["host1"], ["host2", "host3"])
    hosts.sleep(3)
    assert isinstance(hosts.call(hosts.machines[1].node.put, PutRequest(b"b", b"lone", b"v", w=1)), PutResult)
    hosts.kill(1)
    hosts.wait_for_hosts("s1", "host2", "host3")
    hosts.links(hosts.network.unblock, ["host1"], ["host2", "host3"])
    hosts.start(1)
    hosts.wait(lambda: not hosts.machines[1].up)
    key = hosts.locate(b"b", b"lone")
    assert all(hosts.stored(one, key) for one in hosts.replicas(key))


def test_a_rolling_restart_removes_nobody():
    hosts = Hosts()
    for name in ("host1", "host1", "host2", "host3"):
        hosts.each(hosts.stop, name)
        hosts.sleep(DELAY_S - 2)
        hosts.each(hosts.start, name)
        hosts.wait(hosts.whole)
    hosts.check_that_nobody_is_removed()


def test_a_power_failure_of_all_hosts_removes_nobody():
    hosts = Hosts()
    hosts.each(hosts.lose_power, *hosts.names())
    for name, after_s in (("host3", 3_600), ("host2", 2 * DELAY_S), ("host1", DELAY_S - 2)):
        hosts.sleep(after_s)
        hosts.each(hosts.start, name)
    hosts.check_that_nobody_is_removed()


def test_a_cut_between_regions_that_heals_unevenly_removes_nobody():
    hosts = Hosts((1,) * 7, regions=(3, 4))
    far = ["host4", "host5", "host6", "host7"]
    hosts.links(hosts.network.block, ["host1", "host2", "host3"], far)
    hosts.sleep(2 * DELAY_S)
    hosts.stop(1)
    hosts.links(hosts.network.unblock, ["host1", "host2", "host3"], far)
    hosts.sleep(DELAY_S - 2)
    hosts.start(1)
    hosts.check_that_nobody_is_removed()


def test_a_one_way_partition_removes_nobody():
    hosts = Hosts((2, 1, 1, 1, 1))
    hosts.links(hosts.network.block, ["host1"], ["host2", "host3", "host5"])
    hosts.sleep(3 * DELAY_S)
    assert "still connected to n5" in hosts.status()["text"]
    hosts.links(hosts.network.unblock, ["host1"], ["host2", "host3", "host5"])
    hosts.check_that_nobody_is_removed()


def test_jumps_of_the_clocks_remove_nobody():
    hosts = Hosts()
    hosts.each(hosts.stop, "host1")
    hosts.sleep(1)
    hosts.pass_days(86_400_000)
    hosts.sleep(2)
    hosts.each(hosts.start, "host1")
    for by_ms in (3_600_000, -3_600_000):
        hosts.each(partial(hosts.jump, by_ms=by_ms), "host1")
        hosts.sleep(2 * DELAY_S)
    hosts.check_that_nobody_is_removed()


@pytest.mark.slow
@pytest.mark.timeout(900)  # The 24 seeds run in one test, because it counts their replacements.
@pytest.mark.parametrize(
    "options",
    [SimOptions(seconds=10, faults=(*KINDS, *HOST_KINDS, DEAD_HOST)), SimOptions(workload="spares", seconds=4)],
    ids=["all faults", "one fault"],
)
def test_hosts_are_replaced_under_load(options):
    """Other faults often forbid a replacement, and any change of the code changes in which seeds they do."""
    outcomes = [run(seed, options) for seed in range(1, 25)]
    assert [(one.seed, one.violations) for one in outcomes if not one.ok] == []
    assert sum("auto_replacements" in one.reached for one in outcomes) >= 4
