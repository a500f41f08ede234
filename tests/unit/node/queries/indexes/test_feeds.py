"""Change feeds on a small cluster: replaying a feed rebuilds the bucket, whatever has happened to the members."""

import random
from typing import Any

import pytest
from hiredis import ReplyError
from msgspec.structs import replace

from quorate.base.options import NodeOptions
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.dynamo.versions.record import EMPTY_CONTEXT
from quorate.interface.feeds import decode_cursor, encode_cursor
from quorate.interface.membership import Join
from quorate.values.indexes.declarations import changed, feed_change
from quorate.values.step_types import Apply
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.protocols.cluster_client import ClusterClient, call, server_of, session_of
from tests.support.protocols.resp_session import Session, command, parse_replies
from tests.support.protocols.user_examples import PASSWORD, user
from tests.support.scenarios.indexed_bucket import KEYS, change_something, create_index, fill_bucket, index_rows, put


def enable_feed(cluster: MembershipCluster) -> None:
    assert isinstance(call(cluster, "KV.FEED", "ON", "b"), bytes)
    cluster.world.run(500)


class FeedReader:
    """Reads the change feed of bucket `b`, and rebuilds a copy of the bucket from it."""

    def __init__(self, cluster: MembershipCluster, cursor: str = "") -> None:
        self.cluster, self.cursor = cluster, cursor
        self.bucket_copy: dict[str, list[bytes]] = {}
        self.last_event_by_key: dict[str, str] = {}

    def page(self, node: int = 1, limit: int = 7) -> Any:
        """Read one page of the feed. Returns whether more changes are waiting, or the error."""
        reply = call(self.cluster, "KV.CHANGES", "b", "CURSOR", self.cursor, "LIMIT", limit, node=node)
        if isinstance(reply, ReplyError):
            return reply
        assert len(reply[1]) <= limit
        self.cursor = reply[0].decode()
        for key, event, (_, siblings) in reply[1]:
            self.last_event_by_key[key.decode()] = event.decode()
            self.bucket_copy[key.decode()] = [sibling[0] for sibling in siblings]
        return reply[2]

    def catch_up(self, node: int = 1) -> dict[str, str]:
        """Read the feed to its end, and return the last event of each key that has changed."""
        self.last_event_by_key = {}
        for _ in range(100):
            more = self.page(node)
            assert isinstance(more, int), more
            if not more:
                return self.last_event_by_key
        raise AssertionError("the feed does not end")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("conflicts", "seed", "regions"),
    [
        ("siblings", 1, 1),
        *[
            pytest.param(conflicts, seed, regions, marks=pytest.mark.slow)
            for conflicts, seed, regions in [("none", 2, 1), ("lww", 3, 2), ("none", 4, 2)]
        ],
    ],
)
def test_replaying_a_feed_rebuilds_the_bucket_despite_kills_partitions_and_a_join(
    conflicts: Any, seed: int, regions: int
) -> None:
    rng, size = random.Random(seed), 2 + 2 * regions
    cluster = MembershipCluster(
        size,
        anti_entropy=True,
        defaults=BucketProperties(conflicts=conflicts, strict=conflicts == "none"),
        options=NodeOptions(page_fanout=2),
        regions=["eu", "us"][:regions],
    )
    reader = FeedReader(cluster)

    def work() -> None:
        for _ in range(12):
            change_something(cluster, rng)
            change_something(cluster, rng)
            reader.page(rng.choice(cluster.running()), limit=rng.choice([1, 5]))

    def check() -> None:
        cluster.world.run(3_000)
        reader.catch_up(rng.choice(cluster.running()))
        for key in KEYS:
            assert reader.bucket_copy.get(key, []) == [row[0] for row in call(cluster, "KV.GET", f"b:{key}")[1]], key

    fill_bucket(cluster)
    enable_feed(cluster)
    work()
    cluster.kill(3)
    work()
    cluster.come_back(3)
    check()
    for other in range(1, size):
        cluster.cut(other, size)
    work()
    cluster.heal()
    check()
    cluster.begin(1, Join(cluster.wait_to_join(size + 1, region="eu").name))
    work()
    cluster.until_steady()
    check()
    cluster.wipe(2)
    work()
    cluster.come_back(2)
    cluster.world.run(10_000)
    check()


def test_a_feed_reader_misses_no_new_change_after_a_member_was_restored_to_an_older_state() -> None:
    cluster = MembershipCluster(1)
    enable_feed(cluster)
    reader, earlier = FeedReader(cluster), dict(cluster.engines[1].data)
    fill_bucket(cluster)
    reader.catch_up()
    cluster.kill(1)
    cluster.set_back(1, earlier, machine_restarts=True)
    cluster.boot(1)
    cluster.run_until(lambda: cluster.nodes[1].serves, "it serves")
    put(cluster, "later", 1)
    assert reader.catch_up() == {"later": "set"}


def test_a_feed_cursor_from_now_omits_earlier_changes_even_after_a_restart() -> None:
    cluster = MembershipCluster()
    fill_bucket(cluster)
    enable_feed(cluster)
    reader = FeedReader(cluster, "now")
    assert reader.catch_up() == {}
    cluster.kill(2)
    cluster.come_back(2)
    cluster.world.run(1_000)
    call(cluster, "DEL", "b:k01")
    assert reader.catch_up(2) == {"k01": "del"}


def test_the_expiry_of_each_sibling_appears_in_the_feed() -> None:
    cluster = MembershipCluster(1)
    enable_feed(cluster)
    reader = FeedReader(cluster)
    for seconds in (1, 2):
        cluster.put(1, b"k", b"%d" % seconds, EMPTY_CONTEXT, ttl_ms=1_000 * seconds)
    for event, values in (("set", [b"1", b"2"]), ("set", [b"2"]), ("expired", [])):
        assert (reader.catch_up(), reader.bucket_copy) == ({"k": event}, {"k": values})
        cluster.world.run(1_300)


@pytest.mark.extended
def test_a_committed_transaction_appears_in_the_feed_although_its_coordinator_died() -> None:
    cluster = TransactionCluster()
    enable_feed(cluster)
    reader = FeedReader(cluster)
    cluster.interrupt(1, Apply, [("SET", "b:x", 1), ("SET", "b:y", 2)])
    cluster.run_until(lambda: not cluster.pending(), 60_000)
    assert reader.catch_up(2) == {"x": "set", "y": "set"}


def test_a_delete_stays_in_the_feed_after_its_tombstone_is_collected_and_is_then_cleaned_up() -> None:
    cluster = MembershipCluster(1, options=NodeOptions(grace_ms=20_000, sweep_interval_ms=1_000, collect_quiet_ms=100))
    enable_feed(cluster)
    old, empty = FeedReader(cluster), len(index_rows(cluster))
    put(cluster, "k", 1)
    old.catch_up()
    call(cluster, "DEL", "b:k")
    cluster.run_until(lambda: cluster.bodies(b"k") == [None], "the tombstone is removed", step_ms=500)
    assert FeedReader(cluster).catch_up() == {"k": "del"}
    cluster.run_until(lambda: len(index_rows(cluster)) == empty, "the entry is removed", step_ms=500)
    assert "too old" in str(old.page())
    call(cluster, "KV.BUCKET", "b", "grace=3600")
    cluster.kill(1)
    cluster.come_back(1)
    assert "too old" in str(old.page())


@pytest.mark.extended
@pytest.mark.parametrize("event", ["nothing", "restart", "join"])
def test_a_first_copy_that_outlasts_grace_gets_every_delete_or_is_refused(event: str) -> None:
    cluster = MembershipCluster(
        options=NodeOptions(grace_ms=4_000, sweep_interval_ms=500, collect_quiet_ms=100), anti_entropy=True
    )
    enable_feed(cluster)
    for number in range(24):
        put(cluster, f"k{number}", 1)
    reader = FeedReader(cluster)
    reader.page(limit=1)
    (deleted,) = reader.bucket_copy
    call(cluster, "DEL", f"b:{deleted}")
    for _ in range(15):
        cluster.world.run(1_000)
        assert reader.page(limit=1) == 1
    assert cluster.bodies(deleted.encode()) == [None] * 3
    if event == "join":
        cluster.begin(1, Join(cluster.wait_to_join(4).name))
        assert "too old" in str(reader.page())
        return
    if event == "restart":
        cluster.kill(2)
        cluster.come_back(2)
    assert reader.catch_up(2)[deleted] == "del"
    assert sum(map(bool, reader.bucket_copy.values())) == 23


def test_raising_grace_keeps_a_removed_keys_entry() -> None:
    cluster = MembershipCluster(1, options=NodeOptions(sweep_interval_ms=1_000, collect_quiet_ms=100))
    call(cluster, "KV.BUCKET", "b", "grace=20")
    enable_feed(cluster)
    old = FeedReader(cluster)
    put(cluster, "k", 1)
    old.catch_up()
    call(cluster, "DEL", "b:k")
    cluster.run_until(lambda: cluster.bodies(b"k") == [None], "the tombstone is removed", step_ms=500)
    call(cluster, "KV.BUCKET", "b", "grace=3600")
    cluster.world.run(25_000)
    assert old.catch_up() == {"k": "del"}


def test_invalid_or_outdated_cursors_are_refused() -> None:
    cluster = MembershipCluster()
    assert isinstance(FeedReader(cluster).page(), ReplyError)
    for commands in ([("KV.DROP", "b")], [("KV.FEED", "OFF", "b"), ("KV.FEED", "ON", "b")]):
        enable_feed(cluster)
        reader = FeedReader(cluster)
        reader.catch_up()
        assert isinstance(FeedReader(cluster, "A" + reader.cursor[1:]).page(), ReplyError)
        for one in commands:
            call(cluster, *one)
        cluster.world.run(500)
        assert isinstance(reader.page(), ReplyError)
        assert FeedReader(cluster).page() == 0
    cluster.kill(2)
    cluster.kill(3)
    assert isinstance(FeedReader(cluster).page(), ReplyError)


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_each_change_and_expiry_is_notified_once(conflicts: Any) -> None:
    cluster = MembershipCluster(defaults=BucketProperties(conflicts=conflicts, strict=conflicts == "none"))
    enable_feed(cluster)
    listener = session_of(cluster, 2)
    listener.send("SUBSCRIBE __keyspace@0__:b:k __keyevent@0__:expired")
    cluster.world.run(100)
    for one in (("SET", "b:k", 1), ("DEL", "b:k"), ("SET", "b:k", 2, "PX", 700), ("SET", "other:k", 1, "PX", 1)):
        call(cluster, *one)
        cluster.world.run(500)
    cluster.world.run(1_000)
    messages = [reply[2] for reply in listener.replies() if reply[0] == b"message"]
    assert messages == [b"set", b"del", b"set", b"expired", b"b:k"]
    listener.send("UNSUBSCRIBE")
    cluster.world.run(500)
    assert not listener.server.subscriptions.keyspace_count


def test_queries_feeds_and_notifications_reveal_nothing_of_a_bucket_that_the_user_may_not_read() -> None:
    cluster = MembershipCluster(1)
    create_index(cluster)
    enable_feed(cluster)
    server, received = server_of(cluster, 1), {}
    server.logins.renew({"in": user(read=("b", "__key*")), "out": user(read=("c", "__key*"))})
    for name in ("in", "out"):
        session = Session(server=server)
        session.connection.data_received(command("AUTH", name, PASSWORD))
        cluster.world.run(1_000)
        for one in (
            ("KV.QUERY", "b", "n"),
            ("KV.CHANGES", "b"),
            ("KV.INDEX", "LIST", "b"),
            ("KV.INDEX", "DROP", "b", "n"),
        ):
            session.connection.data_received(command(*one))
        session.connection.data_received(command("PSUBSCRIBE", "__keyevent@0__:*"))
        cluster.world.run(100)
        received[name] = session.transport.written
    assert ClusterClient(cluster, server).call("SET", "b:k", 1) == b"OK"
    cluster.world.run(500)
    allowed, refused = [parse_replies(b"".join(written))[1:] for written in received.values()]
    assert [str(reply).startswith("NOPERM") for reply in allowed] == [False, False, False, True, False, False]
    assert allowed[-1][-1] == b"b:k"
    assert [str(reply).startswith("NOPERM") for reply in refused] == [True, True, True, True, False]


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_deleting_an_expired_value_adds_no_change_or_event(conflicts: Any) -> None:
    defaults = BucketProperties(conflicts=conflicts, strict=conflicts == "none")
    cluster = MembershipCluster(defaults=defaults, options=NodeOptions(expired_kept_ms=3_000))
    enable_feed(cluster)
    reader = FeedReader(cluster)
    listener = session_of(cluster, 2)
    listener.send("SUBSCRIBE __keyspace@0__:b:k")
    cluster.world.run(100)
    call(cluster, "SET", "b:k", 1, "PX", 100)
    cluster.world.run(1_500)
    assert reader.catch_up() == {"k": "expired"}
    cluster.world.run(4_000)
    assert all(b"ttl" in body for body in cluster.bodies(b"k"))
    assert reader.catch_up() == {}
    assert [reply[2] for reply in listener.replies() if reply[0] == b"message"] == [b"set", b"expired"]


def test_a_restored_cluster_gives_its_feed_another_id() -> None:
    lost, restored = (changed({}, feed_change(b"b", on=True), cluster_id, 2)[b"b"][0] for cluster_id in "12")
    assert lost.id != restored.id


@pytest.mark.parametrize(("cluster_id", "is_refused"), [("another", True), ("", False)])
def test_a_cursor_is_refused_if_it_names_another_cluster(cluster_id: str, is_refused: bool) -> None:
    cluster = MembershipCluster()
    enable_feed(cluster)
    reader = FeedReader(cluster)
    reader.catch_up()
    cursor = decode_cursor(reader.cursor)
    assert cursor.cluster
    reader.cursor = encode_cursor(replace(cursor, cluster=cluster_id))
    assert isinstance(reader.page(), ReplyError) == is_refused
