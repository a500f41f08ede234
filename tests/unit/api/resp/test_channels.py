"""Pub/sub and notifications in rings that are large enough to have directories."""

from collections import Counter
from itertools import count, islice

import pytest

from quorate.base.feature_level import FEATURE_LEVEL_MIN
from quorate.dynamo.gossip.gossip import GossipMessage
from quorate.interface.notifications import messages
from quorate.interface.notifications.channels import CHANNEL
from quorate.interface.notifications.messages import ChannelMessage, KeysChanged, Listen, SubscribersAsk
from quorate.node.common.limits.messages import HoldingsAsk
from quorate.node.queries.channels.directories import Directories
from quorate.node.queries.channels.registry import CACHED_MS
from quorate.node.queries.notifications.service import LEASE_MS
from tests.support.clusters.small_cluster import messages_of, messages_to, no_messages
from tests.unit.api.resp.three_servers import Client, RedisServers


def started(size: int = 6, **more) -> RedisServers:
    cluster = RedisServers(size=size, **more)
    cluster.client(1, "CONFIG SET as_redis yes")
    cluster.world.run(1_000)
    cluster.sent.clear()
    return cluster


def channel_at(cluster: RedisServers, directory: int) -> str:
    directories = Directories(cluster.nodes[directory].view, directory)
    return next(f"c{one}" for one in count() if directories.to_ask((CHANNEL, b"c%d" % one)) == directory)


def texts(client: Client) -> list[str]:
    return [one[-1].decode() for one in client.pushes() if one[0].endswith(b"message")]


def routes(cluster: RedisServers) -> list[tuple[int, int]]:
    return [(sender, target) for sender, target, message in cluster.sent if isinstance(message, ChannelMessage)]


@pytest.mark.parametrize("size", [3, 6, pytest.param(16, marks=pytest.mark.extended)])
def test_a_jobs_result_takes_few_messages_in_any_ring(size: int) -> None:
    cluster = started(size)
    subscriber = cluster.client(2, "SUBSCRIBE result")
    assert cluster.client(1).call("PUBLISH result done") == 1
    assert texts(subscriber) == ["done"]
    subscriber.call("UNSUBSCRIBE")
    subscriber.wait(50)
    assert sum(not isinstance(message, GossipMessage) for _, _, message in cluster.sent) <= (9 if size == 3 else 7)
    assert cluster.client(1).call("PUBLISH result again") == 0
    assert routes(cluster) == [(1, 2)]


@pytest.mark.extended
def test_channels_of_one_family_share_messages_where_keys_are_together() -> None:
    cluster = started()
    early = cluster.client(3, "SUBSCRIBE result-1")
    cluster.call(lambda reply: cluster.nodes[1].admin.set_bucket(b"", {"placement": "together"}, reply))
    cluster.until_steady()
    cluster.sent.clear()
    late = cluster.client(2, "SUBSCRIBE " + " ".join(f"result-{number}" for number in range(50)))
    assert cluster.count_sent(messages.SubscriptionsUpdate) <= 1
    assert cluster.client(1).call("PUBLISH result-1 done") == 2
    assert texts(early) == texts(late) == ["done"]


def test_a_busy_channel_needs_few_lookups_and_still_finds_a_new_subscriber() -> None:
    cluster = started()
    channel = channel_at(cluster, 5)
    publisher = cluster.client(1)
    for _ in range(30):
        assert publisher.call(f"PUBLISH {channel} early") == 0
        publisher.wait(CACHED_MS / 25)
    assert cluster.count_sent(SubscribersAsk) <= 4
    cluster.link_ms[5, 1] = 50
    subscriber = cluster.client(2, f"SUBSCRIBE {channel}")
    assert publisher.call(f"PUBLISH {channel} late") == 1
    assert texts(subscriber) == ["late"]


def test_a_new_subscriber_is_found_at_any_age_of_the_publishers_cached_answer() -> None:
    cluster = started()
    directories = Directories(cluster.nodes[5].view, 5)
    names = (f"c{one}" for one in count() if directories.to_ask((CHANNEL, b"c%d" % one)) == 5)
    channels = list(islice(names, 22))
    publisher = cluster.client(1, *[f"PUBLISH {channel} early" for channel in channels for _ in range(2)])
    for channel in channels:
        publisher.wait(CACHED_MS / 20)
        subscriber = cluster.client(2, f"SUBSCRIBE {channel}")
        assert publisher.call(f"PUBLISH {channel} late") == 1
        assert texts(subscriber) == ["late"]


def test_a_scripts_messages_keep_their_order_and_count_all_subscribers() -> None:
    cluster = started()
    channels = list(map(str, range(300)))
    subscriber = cluster.client(2, "SUBSCRIBE " + " ".join(channels))
    cluster.client(3, "PSUBSCRIBE ?")
    cluster.link_ms[5, 1] = 50
    script = "local n = 0 for i = 0, 299 do n = n + redis.call('PUBLISH', i, i) end return n".replace(" ", "--[[]]")
    assert cluster.client(1).call(f"EVAL {script} 1 key") == 310
    assert texts(subscriber) == channels


@pytest.mark.parametrize("fault", ["killed", "frozen", "restarted", "cut from subscriber", "cut from publisher"])
def test_messages_arrive_without_their_directory(fault: str) -> None:
    cluster = started()
    channel = channel_at(cluster, 5)
    old = cluster.client(3, f"SUBSCRIBE {channel}")
    publisher = cluster.client(1, *[f"PUBLISH {channel} cached"] * 2)
    if fault == "frozen":
        cluster.muted.add(5)
    elif fault.startswith("cut"):
        cluster.cut(5, 2 if fault.endswith("subscriber") else 1)
    else:
        cluster.kill(5)
    if fault == "restarted":
        cluster.restart(5)
    began_ms = cluster.world.now_ms
    new = cluster.client(2, f"SUBSCRIBE {channel}")
    counted = publisher.call(f"PUBLISH {channel} a")
    cluster.client(4, *[f"PUBLISH {channel} b"] * 3)
    assert cluster.world.now_ms - began_ms < 800
    assert texts(new) == texts(old)[2:] == list("abbb")
    assert counted == 2 or fault == "cut from publisher"


def test_a_lost_registration_is_repeated() -> None:
    cluster = started()
    cluster.drops = messages_of(messages.SubscriptionsUpdate)
    subscriber = cluster.client(2, "PSUBSCRIBE n*")
    cluster.drops = no_messages
    subscriber.wait(600)
    assert cluster.client(1).call("PUBLISH news a") == 1
    assert texts(subscriber) == ["a"]


@pytest.mark.parametrize("size", [6, 10])
def test_a_message_crosses_to_another_region_at_most_once(size: int) -> None:
    cluster = started(size, regions=("eu", "us"))
    cluster.client(3, "SUBSCRIBE near")
    subscribers = [cluster.client(node, "SUBSCRIBE news") for node in cluster.nodes]
    cluster.sent.clear()
    cluster.client(1, "PUBLISH news a", "PUBLISH near b")
    assert list(map(texts, subscribers)) == [["a"]] * size
    assert sum(sender % 2 != target % 2 for sender, target in routes(cluster)) == 1


def test_a_subscription_waits_for_a_full_link_to_another_region() -> None:
    cluster = started(regions=("eu", "us"))
    cluster.postpones = lambda sender, target, message: 600 * (sender % 2 != target % 2)
    subscriber = cluster.client(2, "SUBSCRIBE news")
    assert cluster.client(1).call("PUBLISH news a") == 1
    subscriber.wait(600)
    assert texts(subscriber) == ["a"]


def test_a_subscription_outlasts_the_rise_of_the_level() -> None:
    cluster = started(level=FEATURE_LEVEL_MIN)
    subscriber = cluster.client(2, "SUBSCRIBE news")
    publisher = cluster.client(1)
    assert publisher.call("PUBLISH news first") == 1
    cluster.nodes[3].admin.levels.raise_level(lambda result: None)
    for number in range(100):
        publisher.call(f"PUBLISH news {number}")
    assert texts(subscriber) == ["first", *map(str, range(100))]
    cluster.sent.clear()
    assert publisher.call("PUBLISH news last") == 1
    assert routes(cluster) == [(1, 2)]


@pytest.mark.extended
def test_idle_listeners_renew_few_leases_and_keep_all() -> None:
    cluster = started(9)
    subscriber = cluster.client(2, "CONFIG SET notify-keyspace-events E$", "SUBSCRIBE __keyevent@0__:set")
    cache = cluster.client(2, "CLIENT TRACKING ON")
    cluster.sent.clear()
    assert cache.invalidated(3 * LEASE_MS) == []
    assert cluster.count_sent(Listen) <= 2 * 3 * LEASE_MS / 1_000
    for node in cluster.nodes:
        cluster.client(node, f"SET k{node} v")
    assert subscriber.events() == [f"set k{node}" for node in cluster.nodes]
    assert cache.invalidated(3_000) == []


@pytest.mark.extended
def test_a_lost_invalidation_is_noticed_before_the_next_renewal() -> None:
    cluster = started(9)
    cache = cluster.client(2, "CLIENT TRACKING ON", "GET key")
    cluster.drops = messages_to({2}, KeysChanged)
    for _ in range(4):
        cluster.client(7, "SET key v")
        assert cache.invalidated(1_100) == ["all"]


@pytest.mark.extended
def test_surveys_of_maxmemory_rest_until_a_write_anywhere() -> None:
    cluster = started()
    writer = cluster.client(1, "CONFIG SET maxmemory 20000")
    writer.wait(2_000)
    cluster.sent.clear()
    writer.wait(2_000)
    assert not cluster.count_sent(HoldingsAsk)
    writer.call("SET large " + "x" * 30_000)
    writer.wait(700)
    assert Counter(cluster.client(node).call("SET more v").word for node in cluster.nodes) == {"OOM": 6}
