"""The usage of buckets and users, and the events that changes of the ring cause."""

import logging

import pytest

from quorate.interface.reports.activity import HISTORY_STEP_MS
from quorate.interface.reports.usage import MAXMEMORY, OTHER_BUCKETS, USAGE_ROWS_MAX
from quorate.interface.reports.user_counts import UserCounts
from quorate.node.admin.reports.messages import CensusAsk
from tests.support.clusters.activity import reports_of
from tests.support.clusters.small_cluster import SmallCluster, messages_of
from tests.support.protocols.cluster_client import ClusterClient, server_of, session_of
from tests.support.protocols.resp_session import command
from tests.support.protocols.user_examples import PASSWORD, user


class Tenants:
    def __init__(self, nodes):
        self.cluster = SmallCluster(nodes)
        self.servers = {number: server_of(self.cluster, number) for number in self.cluster.nodes}
        self.reports = {}
        for number, server in self.servers.items():
            server.logins.renew({"shop": user(write=["*"]), "logger": user(write=["logs"])})
            self.reports[number] = reports_of(self.cluster, number, server)

    def client(self, node, name=None):
        client = ClusterClient(self.cluster, self.servers[node])
        if name:
            client.call("AUTH", name, PASSWORD)
        return client

    def usage(self):
        return self.cluster.call(self.reports[1].usage)

    def counts(self, node=1):
        return self.cluster.call(self.reports[node].usage_totals).counts

    def run_periods(self, count):
        for _ in range(count):
            self.cluster.world.run(HISTORY_STEP_MS)
            for reports in self.reports.values():
                reports.end_period()


@pytest.mark.extended
def test_a_full_bucket_comes_first_and_names_its_writer_after_that_has_stopped():
    tenants = Tenants(3)
    tenants.client(1).call("KV.BUCKET", "logs", "max_size=1000000")
    logger = tenants.client(2, "logger")
    shop = tenants.client(3, "shop")
    for number in range(12):
        shop.call("SET", f"logs:small{number}", "x")
        shop.call("SET", "carts:busy", "x" * 200_000)
        logger.call("SET", f"logs:{number}", "x" * 100_000)
    tenants.cluster.world.run(3_000)
    assert "OOM" in str(logger.call("SET", "logs:more", "x"))
    logs, carts = tenants.usage().buckets
    assert (logs.bucket, logs.top_writer, logs.when_full) == ("logs", "logger", "refuse")
    assert logs.used_fraction >= 1 and logs.refusals_per_s > 0
    assert (carts.bucket, carts.top_writer, carts.keys) == ("carts", "shop", 1)

    tenants.cluster.kill(3)
    del tenants.reports[3]
    tenants.run_periods(14)
    usage = tenants.usage()
    assert (usage.buckets[0].top_writer, usage.buckets[0].writes_per_s) == ("logger", 0)
    assert usage.users == [] and len(usage.missing) == 1
    assert tenants.counts(2)["writes"]["logs"] == 13
    assert "logger" not in tenants.counts(2)["commands"], "the ring has no such user"


def test_buckets_without_properties_have_their_own_sizes():
    tenants = Tenants(3)
    client = tenants.client(2)
    for bucket, size in (("carts", 5_000), ("users", 70_000)):
        client.call("SET", f"{bucket}:a", "x" * size)
        tenants.cluster.world.run(5_000)
        rows = {one.bucket: one for one in tenants.cluster.call(tenants.reports[1].top).buckets}
        assert rows[bucket].live_bytes == pytest.approx(size, abs=200)
    assert rows.keys() == {"carts", "users"}


def test_a_report_does_not_wait_for_estimates_of_sizes_that_hang():
    tenants = Tenants(3)
    tenants.client(2).call("SET", "carts:a", "milk")
    tenants.cluster.world.run(5_000)
    tenants.cluster.drops = messages_of(CensusAsk)
    began_ms = tenants.cluster.world.now_ms
    assert {one.bucket: one.keys for one in tenants.usage().buckets} == {"carts": None, OTHER_BUCKETS: 1}
    assert tenants.cluster.world.now_ms - began_ms < 1_000


def test_each_command_counts_once_and_a_denied_one_for_no_bucket():
    tenants = Tenants(1)
    logger = tenants.client(1, "logger")
    commands = [("MULTI",), ("SET", "logs:a", "1"), ("EXEC",), ("GET", "logs:a"), ("SET", "carts:a", "1"), ("GET",)]
    for words in commands:
        logger.call(*words)
    counts = tenants.counts()
    assert counts["commands"]["logger"] == len(commands)
    assert counts["received_bytes"]["logger"] == sum(len(command(*words)) for words in commands)
    assert counts["sent_bytes"]["logger"] > 0
    assert counts["reads"][OTHER_BUCKETS] == counts["writes"][OTHER_BUCKETS] == 1


def test_time_in_the_queue_of_a_busy_node_is_charged_to_the_user():
    tenants = Tenants(1)
    logger = tenants.client(1, "logger")
    tenants.servers[1].queue.window = 0
    logger.call("GET", "logs:a")
    waited_ms = tenants.counts()["waited_ms"]
    assert waited_ms["logger"] > 0 and waited_ms["default"] == 0


def test_maxmemory_is_listed_as_a_limit_that_refuses_while_no_key_may_be_evicted():
    tenants = Tenants(1)
    tenants.client(1).call("CONFIG", "SET", "maxmemory", "10mb", "maxmemory-policy", "volatile-ttl")
    shop = tenants.client(1, "shop")
    shop.call("SELECT", "2")
    shop.call("SET", "k", "v")
    tenants.run_periods(1)
    rows = {one.bucket: one for one in tenants.usage().buckets}
    assert (rows[MAXMEMORY].keys, rows[MAXMEMORY].when_full, rows[MAXMEMORY].top_writer) == (1, "refuse", "shop")
    assert rows["redis-db-2"].writes_per_s > 0


def test_only_the_busiest_users_and_buckets_are_listed():
    tenants = Tenants(1)
    for number in range(1, 301):
        counts = tenants.servers[1].command_log.counts_of(f"u{number}")
        counts.commands = number
        counts.add_sample(number, 10, b"b%d" % number, True)
    usage = tenants.usage()
    assert len(usage.users) == len(usage.buckets) == len(tenants.counts()["commands"]) == USAGE_ROWS_MAX
    assert usage.users[0].user == usage.buckets[0].top_writer == "u300"


def test_few_samples_estimate_a_repeating_pattern_of_buckets():
    counts = UserCounts()
    samples = 0
    for number in range(100_000):
        if weight := counts.count_command():
            counts.add_sample(weight, 1, b"often" if number % 4 else b"seldom", False)
            samples += 1
    assert samples < 400
    assert counts.take_samples()[b"often"].reads == pytest.approx(75_000, rel=0.15)


@pytest.mark.parametrize(
    ("words", "event"),
    [
        ("KV.DROP carts", "bucket carts deleted"),
        ("KV.BUCKET carts max_size=20GB", "bucket carts set to max_size=20GB"),
        ("KV.INDEX CREATE carts by_owner owner", "index by_owner of bucket carts created"),
        ("CONFIG SET maxmemory-policy allkeys-lru", "maxmemory-policy set to allkeys-lru"),
    ],
)
def test_a_change_of_the_ring_is_logged_once_as_what_it_means(caplog, words, event):
    cluster = SmallCluster(1)
    client = session_of(cluster, 1)
    client.call("SET", "carts:a", "1")
    with caplog.at_level(logging.INFO, "quorate"):
        client.call(*words.split())
        cluster.world.run(5_000)
    assert caplog.messages.count(event) == 1


def test_maxmemory_shows_what_its_policy_cannot_evict():
    tenants = Tenants(3)
    client = tenants.client(1)
    client.call("CONFIG", "SET", "maxmemory", "40k", "maxmemory-policy", "volatile-lru")
    client.call("SET", "job", "x" * 30_000)
    client.call("SET", "login", "x" * 5_000, "EX", "900")
    tenants.cluster.world.run(3_000)
    (row,) = [one for one in tenants.usage().buckets if one.max_size]
    assert (row.live_bytes // 1_000, row.unevictable_bytes // 1_000, row.when_full) == (35, 30, "evict")
