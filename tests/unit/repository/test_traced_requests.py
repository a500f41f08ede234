"""The steps of a put, a get and a job in ARCHITECTURE.md are the ones that run under load."""

import re
import sys

import pytest

from quorate.dynamo.ring.buckets import BucketProperties
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.project.source_tree import ROOT
from tests.support.protocols.cluster_client import session_of
from tests.support.protocols.resp_session import command
from tests.unit.node.consistent.groups.group_cluster import group_cluster

pytestmark = pytest.mark.sources


def documented_files(heading):
    """The files that a section names in its numbered steps, and those that it names afterwards, for other cases."""
    section = (ROOT / "ARCHITECTURE.md").read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
    parts = section.split("\n1. ")[1].split("\n\n", 1)
    return [re.findall(r"`([\w/]+\.py)`", part) for part in parts]


def trace(cluster, send):
    """Return the files that run after `send`, in the order of their first call."""
    files, profiler = {}, sys.getprofile()
    cluster.sent.clear()
    sys.setprofile(lambda frame, event, argument: files.setdefault(frame.f_code.co_filename))
    try:
        send()
        cluster.world.run(5)
    finally:
        sys.setprofile(profiler)
    return [file.rpartition("/quorate/")[2] for file in files]


def trace_pipeline(cluster, name, *arguments):
    """Pipeline a command for 32 keys. Returns the replies, and the files that ran."""
    session = session_of(cluster, 1)
    cluster.world.run(5)  # A new front end first registers its subscriptions.
    pipeline = b"".join(command(name, f"b:{key}", *arguments) for key in range(32))
    traced = trace(cluster, lambda: session.connection.data_received(pipeline))
    return session.replies(), traced


def assert_documented(heading, traced):
    steps, other_cases = documented_files(heading)
    assert len(steps) > 3
    assert [file for file in traced if file in steps] == steps
    assert other_cases and not set(other_cases) & set(traced)


@pytest.mark.parametrize(
    ("heading", "conflicts", "words", "reply", "messages"),
    [
        ("A put", "", ("SET", "v"), b"OK", 4),
        ("A get", "", ("GET",), b"v", 2),
        ("A put with consensus", "none", ("SET", "v"), b"OK", 2),
    ],
)
def test_a_pipeline_runs_the_documented_steps_in_order(heading, conflicts, words, reply, messages):
    cluster = SmallCluster(defaults=BucketProperties(durability="fsync"))
    if conflicts:
        admin = session_of(cluster, 1)
        admin.connection.data_received(command("KV.BUCKET", "b", f"conflicts={conflicts}"))
        cluster.world.run(2_000)
        trace_pipeline(cluster, "SET", "v")  # This elects the leader.
        cluster.world.run(300)
    trace_pipeline(cluster, "SET", "v")  # An idle node would not batch its first request.
    trace_pipeline(cluster, "GET")
    replies, traced = trace_pipeline(cluster, *words)
    assert replies == [reply] * 32
    assert len(cluster.sent) == messages
    assert_documented(heading, traced)


@pytest.mark.parametrize(("durability", "messages"), [("fsync", 4), ("os", 2)])
def test_jobs_take_the_documented_route(durability, messages):
    cluster = group_cluster(durability=durability)
    clients = [cluster.client(2) for _ in range(32)]
    clients[0].call("LPUSH", "b:jobs", "first")  # Only a follower that has just answered gets replies with its entries.
    traced = trace(cluster, lambda: [client.send(("LPUSH", "b:jobs", "job")) for client in clients])
    assert len(cluster.sent) == messages
    assert [client.reply() for client in clients] == list(range(2, 34))
    assert_documented("A job", traced)
