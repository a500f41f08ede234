"""Messages and keyspace events leave a group's leader in the order of the commits, after them, and once."""

from typing import Any

import pytest

from quorate.dynamo.quorum.messages import ForwardReply
from quorate.interface.notifications.messages import ChannelMessage, FrontEndAsk, KeysChanged
from quorate.node.queries.channels.deliveries import DELIVERY_WAIT_MS
from quorate.replica.consensus.messages import Accept, Accepted
from tests.support.clusters.small_cluster import messages_of, no_messages
from tests.support.protocols.cluster_client import ClusterClient
from tests.support.protocols.resp_session import Command
from tests.unit.api.resp.three_servers import RedisServers

SCRIPT = "redis.call('INCR', KEYS[1]) return redis.call('PUBLISH', 'room', ARGV[1])"
LEADER = 1


def script(text: str, before: str = "") -> list[Command]:
    return [("EVAL", before + SCRIPT, 1, "n", text)]


def multi(text: str) -> list[Command]:
    return ["MULTI", "INCR n", f"PUBLISH room {text}", "EXEC"]


FORMS = {
    "script": script,
    "multi": multi,
    "pipelined script": lambda text: ["GET n", *script(text)],
    "multi that only reads": lambda text: ["MULTI", "GET n", f"PUBLISH room {text}", "EXEC"],
    # A leader declines a script that lists keys, so the client's node runs and commits these.
    "declined script": lambda text: script(text, "redis.call('DBSIZE') "),
    "declined script with two keys": lambda text: script(text, "redis.call('SET', 'm', redis.call('DBSIZE')) "),
}
every_form = pytest.mark.parametrize("form", FORMS.values(), ids=FORMS)


def is_for_subscribers(sender: int, target: int, message: object) -> bool:
    return isinstance(message, ChannelMessage | KeysChanged | FrontEndAsk)


class Room(RedisServers):
    """Node 1 leads, and node 3 has the subscriber."""

    def __init__(self, subscription: str = "SUBSCRIBE room", **more: Any) -> None:
        super().__init__(**more)
        self.client(LEADER, "CONFIG SET as_redis yes notify-keyspace-events EA")
        self.start(LEADER, script("early")).reply()
        self.subscriber = self.client(3, subscription)
        self.world.run(200)

    def start(self, node: int, commands: list[Command]) -> ClusterClient:
        client = ClusterClient(self, self.servers[node])
        client.send(*commands)
        return client

    def texts(self) -> list[str]:
        return [one[-1].decode() for one in self.subscriber.pushes(1_000)]


@every_form
def test_a_slow_link_of_the_clients_node_reorders_no_messages(form: Any) -> None:
    room = Room()
    room.link_ms[2, 3] = 60
    room.start(2, form("a")).reply()
    room.start(3, form("b")).reply()
    assert room.texts() == ["a", "b"]


@pytest.mark.parametrize(
    ("commands", "events"),
    [
        (["SET k 1 EX 9"], ["set k", "expire k"]),
        (["INCR k", "HSET h f 1"], ["incrby k", "hset h"]),
        (["RPUSH k 1"], ["rpush k"]),
        (["SREM s x"], ["srem s", "del s"]),
        (["EXPIRE s 9"], ["expire s"]),
        (["DEL s"], ["del s"]),
        (["KV.PUT k 1"], ["set k"]),
        (["MSET k 1 m 2"], ["set k", "set m"]),
        (["SADD s x"], []),
    ],
)
def test_events_of_any_write_keep_the_order_of_the_commits(commands: list[Command], events: list[str]) -> None:
    room = Room("PSUBSCRIBE __keyevent@0__:*")
    room.client(LEADER, "SADD s x")
    room.link_ms[2, 3] = 60
    room.start(2, commands).reply()
    room.client(3, "SET last 1")
    assert room.subscriber.events() == ["sadd s", *events, "set last"]


@pytest.mark.parametrize("slow_node", [LEADER, 2])
@pytest.mark.parametrize("form", [script, multi])
def test_a_connections_messages_keep_their_order_on_both_routes(form: Any, slow_node: int) -> None:
    room = Room()
    room.link_ms[slow_node, 3] = 60
    client = room.start(2, ["PUBLISH room a", *form("b"), "PUBLISH room c"])
    client.reply()
    client.pipeline(*form("d"))
    assert room.texts() == ["a", "b", "c", "d"]


@every_form
def test_a_resent_write_publishes_once(form: Any) -> None:
    room = Room()
    room.drops = lambda sender, target, message: isinstance(message, ForwardReply) and has_message()

    def has_message() -> bool:
        return bool(room.subscriber.transport.written)

    client = room.start(2, form("a"))
    room.run_until(has_message)
    room.world.run(50)
    assert not client.has_reply()
    room.drops = no_messages
    room.kill(LEADER)
    assert not isinstance(client.reply(), Exception)
    assert room.texts() == ["a"]


def test_a_write_without_a_majority_publishes_nothing() -> None:
    room = Room()
    room.drops = messages_of(Accept)
    room.start(LEADER, script("lost"))
    room.world.run(100)
    room.kill(LEADER)
    room.drops = no_messages
    assert room.start(2, multi("kept")).reply() == [2, 1]
    assert room.texts() == ["kept"]


def test_a_refused_publish_fails_alone() -> None:
    room = Room()
    count, refusal, heard = room.start(2, []).multi(["INCR n", ("PUBLISH", "x" * 100_000, "a"), "PUBLISH room b"])
    assert (count, heard, room.texts()) == (2, 1, ["b"]) and "name of a channel" in str(refusal)


def test_an_aborted_multi_publishes_nothing() -> None:
    room = Room()
    assert room.start(2, ["WATCH n", "INCR n", *multi("a")]).reply() is None
    assert room.texts() == []


@pytest.mark.sample(3)
@every_form
@pytest.mark.parametrize("subscription", ["SUBSCRIBE room", "PSUBSCRIBE *"])
def test_a_new_leader_publishes_what_a_crashed_one_has_committed(form: Any, subscription: str) -> None:
    received = []
    for crashes in (False, True):
        room = Room(subscription)
        room.holds = is_for_subscribers if crashes else no_messages
        client = room.start(2, form("a"))
        if crashes:
            room.run_until(lambda room=room: bool(room.held_back))
            room.world.run(200)  # Two checkpoints must not drop the entry.
            room.kill(LEADER)
            room.holds = no_messages
        assert not isinstance(client.reply(), Exception)
        room.start(3, form("b")).reply()
        received.append(room.texts())
    assert received[0] == received[1] and "a" in received[1]


@pytest.mark.parametrize("delay_ms", [0, 3_500])
def test_a_stalled_leader_neither_delays_nor_repeats_its_successors_messages(delay_ms: int) -> None:
    room = Room()
    room.holds = lambda sender, target, message: target == LEADER
    room.start(LEADER, script("old"))
    room.run_until(lambda: any(isinstance(message, Accepted) for _, _, message in room.held_back))
    (group,) = room.nodes[2].consensus.groups.groups.values()
    group.take_over()
    assert room.start(2, multi("new")).reply() == [3, 1]
    assert [one[-1] for one in room.subscriber.pushes(delay_ms)] == [b"old", b"new"]
    room.holds = no_messages
    room.release_held()
    assert room.texts() == []


def test_a_returning_leader_keeps_its_messages_for_a_node_that_it_reaches_late() -> None:
    room = Room()
    room.world.run(3_000)
    room.kill(LEADER)
    room.cut(LEADER, 3)
    room.restart(LEADER)
    assert room.start(LEADER, multi("a")).reply()[0] == 2
    assert room.subscriber.pushes(800) == []
    room.heal()
    room.start(LEADER, multi("b")).reply()
    assert room.texts() == ["a", "b"]


def test_a_subscriber_that_leaves_a_crashed_leader_gets_no_message_again() -> None:
    room = Room()
    before = room.client(LEADER, "SUBSCRIBE room")
    room.start(2, script("a")).reply()
    assert len(before.pushes(5)) == 1
    room.kill(LEADER)
    room.subscriber = room.client(2, "SUBSCRIBE room")
    room.start(3, script("b")).reply()
    assert room.texts() == ["b"]


@pytest.mark.parametrize(("subscription", "text"), [("SUBSCRIBE room", "b"), ("SUBSCRIBE __keyevent@0__:incrby", "n")])
def test_a_write_is_answered_early_if_only_its_own_node_has_subscribers(subscription: str, text: str) -> None:
    room = Room(subscription)
    room.world.run(500)  # At first, a node acts as if it had stalled, and sends to all members.
    room.start(3, multi("a")).reply()
    room.subscriber.pushes(20)
    room.holds = messages_of(Accepted)
    assert room.start(3, multi("b")).reply()[0] == 3
    assert [one[-1].decode() for one in room.subscriber.pushes(0)] == [text]
    room.holds = no_messages
    room.release_held()
    assert room.texts() == []


def test_a_frozen_subscribers_node_delays_one_write() -> None:
    room = Room()
    room.muted.add(3)
    clock = room.servers[2].clock
    began_ms = clock.monotonic_ms()
    for text in "abcde":
        room.start(2, script(text)).reply()
    assert clock.monotonic_ms() - began_ms < 2 * DELIVERY_WAIT_MS
