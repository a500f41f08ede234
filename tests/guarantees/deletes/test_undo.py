"""A flush or deletion can be undone as a whole, for a bounded time and in bounded space."""

import json
from functools import partial

import pytest

from quorate.base.options import NodeOptions
from quorate.base.read_only import Cause
from quorate.data import flush
from quorate.metadata import undo
from quorate.replica.sizes import counters
from tests.support.clusters.redis_cluster import drop
from tests.support.clusters.table_cluster import TABLE, TableCluster, index, item, values
from tests.support.protocols.cluster_client import ClusterClient, server_of, session_of
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.bucket_commands import count_stored_records
from tests.support.scenarios.collecting import QUIET_MS, collect_tombstones, lose_hints

pytestmark = [pytest.mark.extended, pytest.mark.cheap_cases]
BOTH_KINDS = pytest.mark.parametrize("conflicts", ["siblings", "none"])


@pytest.fixture(autouse=True)
def few_keys(monkeypatch):
    monkeypatch.setattr(undo, "FEW_KEYS", 5)
    monkeypatch.setattr(flush, "COMMITTED_KEYS_MAX", 5)


class UndoCluster(TableCluster):
    def __init__(self, conflicts="siblings", size=3, **more):
        super().__init__(size, **more)
        self.configure("KV.DEFAULTS", "undo=3600", f"conflicts={conflicts}")

    def redis(self, *words):
        return session_of(self, 1).call(*words)

    def document(self, *words):
        reply = self.redis(*words)
        assert isinstance(reply, bytes), reply
        return json.loads(reply)

    def configure(self, *words):
        self.document(*words)
        self.until_steady()

    def fill(self, bucket, count, first=0):
        names = [f"{bucket}:{number}".encode() for number in range(first, first + count)]
        assert set(session_of(self, 1).pipeline(*[("SET", name, "v") for name in names])) == {b"OK"}
        return set(names)

    def names(self):
        return set(self.redis("KEYS", "*"))

    def flush(self):
        assert self.redis("FLUSHALL") == b"OK"

    def roll_back(self, bucket="", *more):
        self.document("KV.SWAP", "ROLLBACK", bucket, *more)

    def refuses_rollback(self, bucket="", *more):
        return isinstance(self.redis("KV.SWAP", "ROLLBACK", bucket, *more), Exception)

    def flush_database(self, number):
        assert session_of(self, 1).pipeline(("SELECT", number), ("FLUSHDB",)) == [b"OK", b"OK"]

    def undo_latest(self):
        self.roll_back("", self.document("KV.UNDO", "", "LATEST")["undoes"]["id"])

    def undos(self):
        return self.document("KV.UNDO")["undo"]

    def team(self, *rights):
        server = server_of(self, 1)
        server.logins.renew({"team": user(write=rights)})
        client = ClusterClient(self, server)
        client.call("AUTH", "team", PASSWORD)
        return client


@pytest.mark.parametrize("count", [2, 20])
def test_a_flush_just_after_a_power_cut_keeps_the_keys_that_are_still_in_the_log(count):
    cluster = UndoCluster("none")
    cluster.configure("KV.DEFAULTS", "durability=fsync")
    before = cluster.fill("a", count)
    for number, engine in cluster.engines.items():
        cluster.kill(number)
        engine.lose_power()
    cluster.come_back(*cluster.nodes)
    cluster.flush()
    cluster.world.run(3_000)
    assert cluster.names() == set() and len(cluster.undos()) == 1
    cluster.undo_latest()
    assert cluster.names() == before


@BOTH_KINDS
@pytest.mark.parametrize("count", [2, 20])
def test_a_rollback_returns_exactly_the_flushed_keys_of_every_kind_of_bucket(conflicts, count):
    cluster = UndoCluster(conflicts)
    cluster.configure("KV.BUCKET", "other", "conflicts=lww" if conflicts == "none" else "conflicts=none")
    before = (cluster.fill("a", count) | cluster.fill("other", 2)) - {b"a:0"}
    cluster.redis("DEL", "a:0")
    cluster.redis("EXPIRE", "a:1", 500)
    cluster.flush()
    newer = cluster.fill("new", 1)
    (listed,) = cluster.undos()
    assert (listed["command"], listed["user"], listed["keys"]) == ("FLUSHALL", "default", len(before))
    preview = cluster.document("KV.UNDO", "")
    assert (preview["returned_keys"], preview["hidden_keys"]) == (len(before), 1)
    cluster.roll_back("", listed["id"])
    assert cluster.refuses_rollback("", listed["id"])
    assert cluster.names() == before and 400 < cluster.redis("TTL", "a:1") <= 500
    cluster.roll_back()
    assert cluster.names() == newer


@BOTH_KINDS
def test_repeated_flushes_of_few_keys_keep_the_first_version_and_stop_changing_the_ring(conflicts):
    cluster = UndoCluster(conflicts)
    before = cluster.fill("a", 20)
    version = cluster.ring_now().version
    for number in range(5):
        cluster.flush()
        assert not cluster.names()
        cluster.fill("a", 2, first=100 + number)
    assert cluster.ring_now().version == version + 2
    assert cluster.document("KV.UNDO", "")["flushed_again"]
    cluster.roll_back()
    assert cluster.names() == before


@BOTH_KINDS
def test_a_flush_that_is_sent_to_all_nodes_together_can_be_undone(conflicts):
    cluster = UndoCluster(conflicts)
    before = cluster.fill("a", 20)
    clients = [session_of(cluster, node) for node in cluster.nodes]
    for client in clients:
        client.send(("FLUSHALL",))
    assert {client.reply() for client in clients} == {b"OK"}
    assert cluster.document("KV.UNDO", "", "LATEST")["returned_keys"] == 20
    cluster.roll_back()
    assert cluster.names() == before


def test_a_larger_flush_replaces_only_the_buckets_that_were_filled_again():
    cluster = UndoCluster()
    carts = cluster.fill("carts", 10)
    cluster.fill("sessions", 10)
    cluster.flush()
    sessions = cluster.fill("sessions", 25, first=50)
    cluster.flush()
    assert cluster.document("KV.UNDO", "")["left_out"] == ["carts"]
    cluster.roll_back()
    assert cluster.names() == sessions
    cluster.roll_back("carts")
    assert cluster.names() == sessions | carts


def test_the_rollback_of_a_flush_returns_neither_caches_nor_buckets_that_were_deleted_before():
    cluster = UndoCluster()
    cluster.configure("KV.BUCKET", "cache", "when_full=evict", "max_size=1MB")
    kept = cluster.fill("a", 3)
    cluster.fill("cache", 3)
    deleted = cluster.fill("deleted", 3)
    cluster.document("KV.DROP", "deleted")
    cluster.flush()
    cluster.roll_back()
    assert cluster.names() == kept and cluster.refuses_rollback("cache")
    cluster.roll_back("deleted")
    assert cluster.names() == kept | deleted and cluster.refuses_rollback()


@pytest.mark.sample(1)
@pytest.mark.parametrize(("policy", "undo_s"), [("allkeys-lru", 0), ("volatile-lru", 3600), ("noeviction", 3600)])
def test_a_bucket_inherits_no_undo_if_maxmemory_may_evict_all_its_keys(policy, undo_s):
    cluster = UndoCluster()
    cluster.configure("KV.BUCKET", "own", "undo=600")
    cluster.configure("KV.BUCKET", "spared", "when_full=refuse")
    assert cluster.redis("CONFIG", "SET", "maxmemory", "1gb", "maxmemory-policy", policy) == b"OK"
    assert [cluster.document("KV.BUCKET", name)["undo"] for name in ("a", "own", "spared")] == [undo_s, 600, 3600]
    cached = cluster.fill("a", 6)
    kept = cluster.fill("own", 6) | cluster.fill("spared", 6)
    cluster.flush()
    cluster.roll_back()
    assert cluster.names() == (kept | cached if undo_s else kept)


@pytest.mark.parametrize(("policy", "prunes"), [("volatile-lru", False), ("allkeys-lru", True)])
def test_config_set_logs_a_policy_that_prunes_flushed_keys(caplog, policy, prunes):
    cluster = UndoCluster()
    cluster.fill("a", 17)
    cluster.flush()
    assert cluster.redis("CONFIG", "SET", "maxmemory", "200gb", "maxmemory-policy", policy) == b"OK"
    assert any("user default" in line and "undo=0" in line for line in caplog.messages) == prunes


def test_a_swap_that_repeats_a_bucket_is_refused():
    cluster = UndoCluster()
    names = cluster.fill("a", 3)
    staged = json.loads(cluster.redis("KV.SWAP", "STAGE", "a"))["staged"]
    assert isinstance(cluster.redis("KV.SWAP", "COMMIT", "a", 1, "a", staged), Exception)
    assert cluster.names() == names


def test_config_set_refuses_a_maxmemory_that_would_evict_stored_keys():
    cluster = UndoCluster()
    cluster.fill("a", 17)
    for setting in ("maxmemory 200gb", "maxmemory 20"):  # Without a policy, nothing is evicted.
        assert cluster.redis("CONFIG", "SET", *setting.split()) == b"OK"
    assert "17 keys" in str(cluster.redis("CONFIG", "SET", "maxmemory-policy", "allkeys-lru"))
    cluster.world.run(1_000)
    assert cluster.redis("DBSIZE") == 17


def test_several_buckets_are_swapped_in_one_change_or_not_at_all():
    cluster = UndoCluster("none")
    before = cluster.fill("a", 1) | cluster.fill("b", 1)
    first, cancelled, second = (cluster.document("KV.SWAP", "STAGE", name)["staged"] for name in "abb")
    assert isinstance(cluster.redis("KV.SWAP", "COMMIT", "a", first, "b", cancelled), Exception)
    assert cluster.names() == before
    version = cluster.nodes[1].view.version
    cluster.document("KV.SWAP", "COMMIT", "a", first, "b", second)
    assert (cluster.names(), cluster.nodes[1].view.version) == (set(), version + 1)


@pytest.mark.parametrize("mistake", ["deletion", "load"])
def test_a_rollback_of_all_does_not_pick_an_older_flush_of_another_team(mistake):
    cluster = UndoCluster()
    cluster.fill("shop", 2)
    cluster.fill("redis-db-3", 2)
    assert cluster.team("shop*").call("FLUSHALL") == b"OK"
    if mistake == "deletion":
        cluster.document("KV.DROP", "redis-db-3")
        assert "redis-db-3" in str(cluster.redis("KV.UNDO", "3"))
    else:
        cluster.document("KV.SWAP", "COMMIT", "a", cluster.document("KV.SWAP", "STAGE", "a")["staged"])
    assert cluster.refuses_rollback()


def test_a_flush_after_the_rollback_of_one_bucket_is_undone_as_a_whole():
    cluster = UndoCluster()
    before = cluster.fill("a", 6)
    cluster.flush()
    cluster.roll_back("a")
    cluster.flush()
    assert not cluster.document("KV.UNDO", "")["left_out"]
    cluster.roll_back()
    assert cluster.names() == before


def test_another_team_neither_sees_nor_feels_a_rollback():
    cluster = UndoCluster("none")
    before = cluster.fill("shop1", 8) | cluster.fill("shop2", 2)
    assert cluster.team("shop*").call("FLUSHDB") == b"OK"
    before |= cluster.fill("blog", 30)
    blog = cluster.team("blog*")
    assert json.loads(blog.call("KV.UNDO")) == {"undo": [], "loads": []}
    assert isinstance(blog.call("KV.UNDO", "shop1"), Exception)
    assert json.loads(cluster.team("shop*").call("KV.UNDO"))["undo"][0]["buckets"] == ["shop*"]
    cursor, _ = blog.call("SCAN", 0, "COUNT", 2)
    cluster.roll_back("shop2")
    cluster.roll_back()
    assert cursor != b"0" and isinstance(blog.call("SCAN", cursor), list)
    assert cluster.names() == before


@BOTH_KINDS
def test_a_delete_that_a_node_has_missed_holds_after_a_rollback_beyond_grace(conflicts):
    cluster = UndoCluster(conflicts, options=NodeOptions(collect_quiet_ms=QUIET_MS))
    cluster.configure("KV.DEFAULTS", "grace=600")
    before = cluster.fill("a", 10) - {b"a:0"}
    cluster.world.run(500)
    cluster.kill(3)
    cluster.redis("DEL", "a:0")
    cluster.flush()
    for number in (1, 2):
        lose_hints(cluster, number)
    cluster.wait(hours=0.5)
    collect_tombstones(cluster)
    cluster.come_back(3)
    collect_tombstones(cluster)
    cluster.roll_back()
    assert set(session_of(cluster, 3).call("KEYS", "*")) == before


def test_no_node_tries_to_delete_kept_keys_that_expire():
    cluster = UndoCluster()
    kept = cluster.fill("a", 1)
    cluster.redis("SET", "a:brief", "v" * 1_000, "EX", 10)
    cluster.flush()
    cluster.wait(hours=0.5)
    cluster.world.run(15_000)
    assert not cluster.counter("expired_values_postponed")
    cluster.roll_back()
    assert cluster.names() == kept


@pytest.mark.parametrize("command", ["FLUSHALL", "flushall async", "FLUSHDB SYNC", "MULTI; FLUSHDB; EXEC"])
def test_a_flush_that_could_not_be_undone_deletes_nothing_unless_the_buckets_have_no_undo(command):
    cluster = UndoCluster(size=5)
    cluster.configure("KV.DEFAULTS", "n=5")
    cluster.configure("KV.BUCKET", "locks", "conflicts=none")
    before = cluster.fill("a", 2) | cluster.fill("locks", 2)
    cluster.kill(4)
    cluster.kill(5)
    cluster.world.run(3_000)
    assert "UNAVAILABLE" in str(session_of(cluster, 1).pipeline(*command.split("; "))[-1])
    assert cluster.names() == before
    cluster.document("KV.DEFAULTS", "undo=0")
    cluster.flush()
    assert cluster.names() == set()


def test_each_bucket_keeps_its_keys_for_its_own_time():
    cluster = UndoCluster()
    cluster.configure("KV.BUCKET", "long", "undo=7200")
    cluster.fill("a", 4)
    cluster.fill("long", 2)
    cluster.flush()
    for records in (3 * 2, 0):
        cluster.wait(hours=1.1)
        cluster.run_until(lambda: count_stored_records(cluster) == records, step_ms=200)  # noqa: B023
        assert cluster.refuses_rollback("a")
    assert not cluster.nodes[1].view.bucket_epochs.undos


def test_a_node_that_is_short_of_space_prunes_the_kept_keys(caplog):
    cluster = UndoCluster()
    cluster.fill("a", 4)
    cluster.flush()
    cluster.nodes[3].read_only_mode.enter(Cause.NEARLY_FULL, "the disk is full")
    cluster.run_until(lambda: not count_stored_records(cluster), step_ms=200)
    assert cluster.refuses_rollback() and "FLUSHALL" in str(cluster.redis("KV.UNDO", "a"))
    assert any(record.name.endswith(".undo") for record in caplog.records)


def test_the_smallest_deletions_are_dropped_first_and_named(monkeypatch, caplog):
    monkeypatch.setattr(undo, "SMALL_UNDOS_MAX", 2)
    caplog.set_level("INFO")
    cluster = UndoCluster()
    cluster.redis("SET", "heavy:k", "v" * 70_000)
    cluster.document("KV.DROP", "heavy")
    for bucket, count in (("large", 10), ("a", 4), ("tiny", 1), ("b", 3), ("c", 1)):
        cluster.fill(bucket, count)
        cluster.document("KV.DROP", bucket)
    assert [one["buckets"] for one in cluster.undos()] == [["c"], ["b"], ["a"], ["large"], ["heavy"]]
    assert "bucket delete of tiny" in str(cluster.redis("KV.SWAP", "ROLLBACK", "tiny"))
    assert any("bucket delete of tiny" in line for line in caplog.messages)
    cluster.wait(hours=1.1)
    cluster.run_until(lambda: not cluster.nodes[1].view.bucket_epochs.losses, step_ms=500)


@BOTH_KINDS
@pytest.mark.sample(4)
@pytest.mark.parametrize("flushes_before", [0, 3])
@pytest.mark.parametrize("write", [("SET", "v" * 90_000), ("SADD", *(f"{at:0100}" for at in range(900)))])
def test_one_large_key_outweighs_several_small_ones(conflicts, flushes_before, write):
    cluster = UndoCluster(conflicts)
    for turn in range(flushes_before + 3):
        cluster.redis(write[0], "a:jobs", *write[1:]) if turn == flushes_before else cluster.fill("a", 3)
        cluster.flush()
    assert cluster.document("KV.UNDO", "")["lost"]
    cluster.roll_back()
    assert cluster.names() == {b"a:jobs"}


@BOTH_KINDS
@pytest.mark.parametrize("repeats", [1, 3])
def test_a_later_flushdb_is_undone_without_an_older_flushall(conflicts, repeats):
    cluster = UndoCluster(conflicts)
    for count in (20, 1, 1)[:repeats]:
        cluster.fill("old", count)
        cluster.flush()
    live = cluster.fill("live", 8)
    flushed = cluster.fill("redis-db-1", 2)
    cluster.flush_database(1)
    assert cluster.refuses_rollback()
    cluster.undo_latest()
    assert isinstance(cluster.redis("KV.UNDO", "", "LATEST"), Exception)
    assert cluster.names() == live and cluster.redis("EXISTS", *flushed) == 2


def test_an_older_flush_is_not_undone_in_place_of_one_that_was_not_kept():
    cluster = UndoCluster()
    cluster.fill("redis-db-1", 20)
    cluster.flush()
    cluster.fill("redis-db-1", 8)
    cluster.flush_database(1)
    for command in (("KV.UNDO", "", "LATEST"), ("KV.SWAP", "ROLLBACK", "")):
        refusal = cluster.redis(*command)
        assert isinstance(refusal, Exception) and "FLUSHDB of redis-db-1" in str(refusal)


def test_small_flushes_of_both_kinds_of_bucket_leave_a_larger_flush_whole():
    cluster = UndoCluster(size=5)
    cluster.configure("KV.BUCKET", "locks", "conflicts=none")
    before = cluster.fill("a", 20)
    for _ in range(3):
        cluster.flush()
        cluster.fill("a", 1)
        cluster.fill("locks", 2)
    cluster.roll_back()
    assert cluster.names() == before


@pytest.mark.parametrize("entries_max", [1, undo.SPLIT_ENTRIES_MAX])
def test_a_second_flush_keeps_new_buckets_that_are_large_together_if_the_ring_has_room(monkeypatch, entries_max):
    monkeypatch.setattr(undo, "SPLIT_ENTRIES_MAX", entries_max)
    cluster = UndoCluster()
    before = cluster.fill("a", 40)
    cluster.flush()
    newer = cluster.fill("b", 4) | cluster.fill("c", 2)
    cluster.flush()
    if entries_max > 1:
        cluster.undo_latest()
        assert cluster.names() == newer
    cluster.roll_back()
    assert cluster.names() == (before | newer if entries_max > 1 else before)


def test_the_latest_flush_is_named_although_an_earlier_one_was_lost_too():
    cluster = UndoCluster()
    cluster.configure("KV.BUCKET", "redis-db-4", "undo=0", "conflicts=none")
    for count in (20, 8):
        cluster.fill("a", count)
        cluster.flush()
    cluster.fill("redis-db-4", 8)
    cluster.flush_database(4)
    assert "redis-db-4" in str(cluster.redis("KV.UNDO", "", "LATEST"))


def test_a_key_counts_although_its_first_replica_has_missed_it():
    cluster = UndoCluster()
    cluster.fill("b", 2)
    cluster.flush()
    (first, second, _), _ = cluster.preference_list(b"k")
    drop(cluster, lambda sender, target, message: target == first and hasattr(message, "body"))
    assert session_of(cluster, second).call("SET", "b:k", "v" * 9_000) == b"OK"
    assert session_of(cluster, second).call("FLUSHALL") == b"OK"
    assert [one["keys"] for one in cluster.undos()] == [1]
    assert session_of(cluster, second).pipeline("SET b:1 v", "SET b:2 v", "FLUSHALL") == [b"OK"] * 3
    assert [one["keys"] for one in cluster.undos()] == [1]


def test_a_table_that_was_created_after_a_flush_does_not_keep_that_flush_listed():
    cluster = UndoCluster()
    cluster.fill("a", 3)
    cluster.flush()
    cluster.create({"pk": "S"})
    second = cluster.fill("a", 20)
    cluster.flush()
    assert [(one["buckets"], one["keys"]) for one in cluster.undos()] == [(["*"], 20)]
    cluster.undo_latest()
    assert cluster.ask("ListTables")["TableNames"] == [TABLE] and cluster.names() >= second


def test_a_rollback_does_not_hide_a_protected_table():
    cluster = UndoCluster()
    before = cluster.fill("a", 3)
    cluster.flush()
    cluster.create({"pk": "S"}, DeletionProtectionEnabled=True)
    assert cluster.refuses_rollback() and cluster.refuses_rollback(f"dynamodb.{TABLE}")
    cluster.roll_back("a")
    assert cluster.ask("ListTables")["TableNames"] == [TABLE] and cluster.names() >= before


@pytest.mark.sources
@pytest.mark.parametrize("tallies_max", [0, 32], ids=["shared counters", "own counters"])
def test_kept_keys_count_towards_no_size(monkeypatch, tallies_max):
    monkeypatch.setattr(counters, "TALLIES_MAX", tallies_max)
    cluster = UndoCluster()

    def until_counted(keys):
        def is_counted():
            sizes = cluster.call(partial(cluster.nodes[1].admin.cluster_sizes))
            return sizes is not None and not sizes.is_estimate and sizes.database(0).keys == keys

        cluster.run_until(is_counted, step_ms=200)

    for bucket in ("shop1", "shop2", "deleted", "stays"):
        cluster.fill(bucket, 10)
    cluster.team("shop*").call("FLUSHDB")
    until_counted(20)
    cluster.document("KV.DROP", "deleted")
    until_counted(10)
    cluster.roll_back("shop1")
    until_counted(20)
    cluster.document("KV.SWAP", "PRUNE", "")
    cluster.run_until(lambda: count_stored_records(cluster) == 3 * 20, step_ms=200)
    until_counted(20)


def test_a_small_flush_keeps_the_keys_from_before_a_load():
    cluster = UndoCluster()
    before = cluster.fill("a", 10)
    cluster.document("KV.SWAP", "COMMIT", "", cluster.document("KV.SWAP", "STAGE", "")["staged"])
    cluster.fill("a", 1, first=50)
    cluster.flush()
    cluster.wait(hours=2)
    cluster.world.run(3_000)
    assert cluster.document("KV.UNDO") == {"undo": [], "loads": ["*"]}
    assert cluster.document("KV.UNDO", "")["flushed_again"]
    cluster.roll_back()
    assert cluster.names() == before


@pytest.mark.parametrize("count", [2, 105])
def test_a_table_returns_with_its_items_indexes_and_a_working_stream(count):
    cluster = UndoCluster()
    bucket = f"dynamodb.{TABLE}".encode()
    stream = {"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"}
    cluster.create({"pk": "S", "c": "S"}, GlobalSecondaryIndexes=[index("by-c", "c")], StreamSpecification=stream)
    for number in range(count):
        cluster.ask("PutItem", 2, Item=item(pk=str(number), c="red"))
    cluster.ask("DeleteTable")
    cluster.keep_up()
    cluster.world.run(12_000)
    assert cluster.ask("ListTables")["TableNames"] == []
    assert bool(cluster.nodes[1].indexes.declared(bucket)) == (count > 100)
    cluster.roll_back(bucket)
    cluster.document("KV.SWAP", "PRUNE", bucket)
    assert cluster.nodes[1].indexes.declared(bucket)
    cluster.keep_up()
    cluster.ask("PutItem", 2, Item=item(pk="new", c="red"))
    query = {"KeyConditionExpression": "c = :c", **values(c="red")}
    assert len(cluster.items("Query", IndexName="by-c", **query)) == count + 1
    records = cluster.records(cluster.ask("DescribeTable")["Table"]["LatestStreamArn"])
    assert item(pk="new") in [record["dynamodb"]["Keys"] for record in records]
    cluster.ask("DeleteTable")
    assert cluster.ask("ListTables")["TableNames"] == []


def test_after_a_flush_tables_are_created_without_all_nodes_and_leave_the_ring_when_nothing_is_kept():
    cluster = UndoCluster()
    cluster.fill("a", 20)
    cluster.flush()
    cluster.kill(3)
    cluster.create({"pk": "S", "c": "S"}, GlobalSecondaryIndexes=[index("by-c", "c")])
    cluster.come_back(3)
    cluster.ask("DeleteTable")
    cluster.document("KV.SWAP", "PRUNE", f"dynamodb.{TABLE}")
    cluster.keep_up()
    cluster.run_until(lambda: f"dynamodb.{TABLE}".encode() not in cluster.nodes[1].buckets(), step_ms=500)
