"""A planned switch of the deciding region loses and repeats no write."""

from itertools import count

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.requests import PutResult
from quorate.interface.membership import Region, SetWeight, SwitchRegion
from quorate.interface.store import Admin
from tests.support.clusters.two_regions import TwoRegions
from tests.support.protocols.cluster_client import session_of

pytestmark = pytest.mark.extended

PAUSE_MAX_MS = 3_000
TO_US = SwitchRegion(Region("us"))


def deciding_region(cluster):
    return cluster.call(cluster.nodes[1].admin.progress.members).document["deciding_region"]


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("size", "properties"),
    [
        (8, {"conflicts": "none"}),
        (8, {"conflicts": "none", "placement": "together"}),
        (6, {"conflicts": "none", "read_lease": "true"}),
        (6, {"conflicts": "none", "regions": "eu,us"}),
        (6, {"conflicts": "none", "regions": "eu"}),
    ],
)
def test_a_queue_works_throughout_switches(size, properties):
    cluster = TwoRegions(size, anti_entropy=True)
    cluster.configure(b"b", **properties)
    clients = [session_of(cluster, node) for node in (1, 2)]
    jobs = count(1)
    for region in "us", "eu", "us":
        cluster.begin(1, SwitchRegion(Region(region)))
        for job in jobs:
            is_last = cluster.steady()
            began_ms = cluster.now_ms()
            assert clients[job % 2].multi([f"RPUSH b:jobs {job}", "INCR b:count"]) == [1, job]
            assert clients[1 - job % 2].call("LPOP", "b:jobs") == b"%d" % job
            assert clients[1 - job % 2].call("GET", "b:count") == b"%d" % job
            assert cluster.now_ms() - began_ms < PAUSE_MAX_MS
            if is_last:
                break
        assert deciding_region(cluster) == region
    cluster.check_places()


def test_pops_of_an_always_writable_bucket_move_too():
    cluster = TwoRegions()
    clients = [session_of(cluster, node) for node in (1, 2)]
    clients[0].call("SADD", "b:jobs", *map(str, range(40)))
    cluster.replicate()
    cluster.begin(1, TO_US)
    popped = [clients[turn % 2].call("SPOP", "b:jobs") for turn in range(30)]
    cluster.until_steady()
    cluster.replicate()
    cluster.cut_link()
    popped += [clients[1].call("SPOP", "b:jobs") for _ in range(10)]
    assert sorted(map(int, popped)) == list(range(40))


def test_the_new_region_catches_up_first_and_then_decides_alone():
    cluster = TwoRegions()
    cluster.configure(b"b", conflicts="none")
    cluster.cut_link()
    cluster.put(1, b"k", b"missed")
    cluster.heal()
    cluster.begin(2, TO_US)
    cluster.until_steady()
    cluster.begin(1, SetWeight("n1", 2))
    cluster.until_steady()
    cluster.cut_link()
    assert cluster.values(2, b"k") == [b"missed"]
    assert isinstance(cluster.put(2, b"k", b"new"), PutResult)
    assert isinstance(cluster.put(1, b"k", b"refused"), Failure)


def test_both_regions_read_locally_in_every_stage():
    cluster = TwoRegions()
    cluster.configure(b"b", conflicts="none")
    cluster.put(1, b"k", b"v")
    cluster.replicate()
    readers = [session_of(cluster, node) for node in (1, 2)]
    cluster.begin(1, TO_US)
    while not cluster.steady():
        assert [reader.pipeline("READONLY LOCAL", "GET b:k")[1] for reader in readers] == [b"v", b"v"]
        cluster.world.run(20)
    cluster.cut_link()
    assert [reader.pipeline("READONLY LOCAL", "GET b:k")[1] for reader in readers] == [b"v", b"v"]


def test_an_aborted_switch_keeps_the_deciding_region():
    cluster = TwoRegions()
    cluster.configure(b"b", conflicts="none")
    cluster.reports_plan_progress = False
    cluster.begin(1, TO_US)
    assert isinstance(cluster.abort(1), Admin)
    cluster.until_steady()
    assert deciding_region(cluster) == "eu"


@pytest.mark.parametrize(
    ("options", "region", "problem"),
    [
        ({}, "eu", "already"),
        ({}, "mars", "Regions: eu, us"),
        ({"size": 5}, "us", "n=3 needs 3 nodes"),
    ],
)
def test_an_impossible_switch_is_refused(options, region, problem):
    cluster = TwoRegions(**options)
    refusal = cluster.call(lambda reply: cluster.nodes[1].admin.plans.plan(SwitchRegion(Region(region)), reply))
    assert refusal.kind == "caller" and problem in refusal.message
