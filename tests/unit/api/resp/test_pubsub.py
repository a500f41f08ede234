"""Pub/sub on one node behaves as in Redis."""

from typing import Any

import hiredis
import pytest

from quorate.base import limits
from quorate.metadata.users import User
from tests.support.protocols.resp_session import Session, command
from tests.support.protocols.user_examples import PASSWORD, user


def another_client(session: Session) -> Session:
    """Another client of the same node."""
    return Session(server=session.server)


def send_subscription(session: Session, *arguments: str) -> list[Any]:
    """Send a command that has several replies."""
    session.transport.written.clear()
    session.receive(command(*arguments))
    return session.replies()


def publish_and_deliver(session: Session, *arguments: str | bytes) -> int:
    """Publish a message, and let all clients receive it."""
    received: int = session.call(*arguments)
    return received


def test_a_message_reaches_the_subscribers_of_its_channel() -> None:
    one = Session()
    two, writer = another_client(one), another_client(one)
    assert send_subscription(one, "SUBSCRIBE", "news", "sport") == [
        [b"subscribe", b"news", 1],
        [b"subscribe", b"sport", 2],
    ]
    assert send_subscription(two, "subscribe", "news") == [[b"subscribe", b"news", 1]]
    assert publish_and_deliver(writer, "PUBLISH", "news", b"\r\n\0") == 2
    assert publish_and_deliver(writer, "PUBLISH", "sport", "goal") == 1
    assert publish_and_deliver(writer, "PUBLISH", "weather", "rain") == 0
    assert one.replies() == [[b"message", b"news", b"\r\n\0"], [b"message", b"sport", b"goal"]]
    assert two.replies() == [[b"message", b"news", b"\r\n\0"]]
    assert writer.store.published[0] == (b"news", b"\r\n\0", False)


def test_patterns_and_sharded_channels_deliver_messages() -> None:
    one = Session()
    writer = another_client(one)
    assert send_subscription(one, "PSUBSCRIBE", "n*", "*s") == [[b"psubscribe", b"n*", 1], [b"psubscribe", b"*s", 2]]
    assert send_subscription(one, "SSUBSCRIBE", "news") == [[b"ssubscribe", b"news", 1]]
    assert send_subscription(one, "SUBSCRIBE", "news") == [[b"subscribe", b"news", 3]]
    assert publish_and_deliver(writer, "PUBLISH", "news", "x") == 3
    assert one.replies() == [
        [b"message", b"news", b"x"], [b"pmessage", b"n*", b"news", b"x"], [b"pmessage", b"*s", b"news", b"x"],
    ]  # fmt: skip
    assert publish_and_deliver(writer, "SPUBLISH", "news", "y") == 1
    assert one.replies() == [[b"smessage", b"news", b"y"]]


def test_unsubscribing_ends_the_subscriptions() -> None:
    session = Session()
    writer = another_client(session)
    assert send_subscription(session, "UNSUBSCRIBE") == [[b"unsubscribe", None, 0]]
    send_subscription(session, "SUBSCRIBE", "a", "b", "c")
    send_subscription(session, "PSUBSCRIBE", "*")
    assert send_subscription(session, "UNSUBSCRIBE", "b", "z") == [[b"unsubscribe", b"b", 3], [b"unsubscribe", b"z", 3]]
    assert send_subscription(session, "UNSUBSCRIBE") == [[b"unsubscribe", b"a", 2], [b"unsubscribe", b"c", 1]]
    assert "was not executed: while it is subscribed" in session.error("GET", "k")
    assert send_subscription(session, "PUNSUBSCRIBE") == [[b"punsubscribe", b"*", 0]]
    assert session.call("GET", "k") is None
    assert publish_and_deliver(writer, "PUBLISH", "a", "x") == 0


def test_resp2_allows_few_commands_while_subscribed() -> None:
    session = Session()
    send_subscription(session, "SUBSCRIBE", "news")
    assert session.error("SET", "k", "v").startswith("ERR 'SET' was not executed: while it is subscribed")
    assert session.call("PING") == [b"pong", b""]
    assert session.call("PING", "x") == [b"pong", b"x"]
    assert session.call("RESET") == b"RESET"
    assert session.call("PING") == b"PONG"
    assert session.store.requests == []
    assert publish_and_deliver(another_client(session), "PUBLISH", "news", "x") == 0


def test_resp3_pushes_messages_between_replies() -> None:
    session = Session()
    session.call("HELLO", 3)
    assert session.raw("SUBSCRIBE", "news") == b">3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n"
    assert session.call("SET", "k", "v") == b"OK"
    publish_and_deliver(another_client(session), "PUBLISH", "news", "x")
    session.receive(command("GET", "k"))
    found = b"".join(session.transport.written)
    assert found == b"+OK\r\n>3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\nx\r\n$1\r\nv\r\n"
    assert session.raw("UNSUBSCRIBE") == b">3\r\n$11\r\nunsubscribe\r\n$4\r\nnews\r\n:0\r\n"


def test_a_pushed_message_never_interrupts_an_array_reply() -> None:
    session = Session()
    writer = another_client(session)
    session.call("HELLO", 3)
    session.raw("SUBSCRIBE", "news")
    session.store.mode = "held"
    count = limits.PIPELINE_REQUESTS_MAX + 3
    session.transport.written.clear()
    session.receive(b"".join([command("MULTI"), *(command("SET", f"k{i}", i) for i in range(count)), command("EXEC")]))
    publish_and_deliver(writer, "PUBLISH", "news", "one")
    while session.store.held:
        session.store.release()
        session.scheduler.run()
    publish_and_deliver(writer, "PUBLISH", "news", "two")
    found = b"".join(session.transport.written).partition(b"*%d\r\n" % count)[2]
    messages = b"".join(b">3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$3\r\n%b\r\n" % text for text in (b"one", b"two"))
    assert found == b"+OK\r\n" * count + messages


def test_publish_waits_for_the_writes_before_it() -> None:
    session = Session()
    listener = another_client(session)
    send_subscription(listener, "SUBSCRIBE", "news")
    session.store.mode = "held"
    session.transport.written.clear()
    session.receive(command("SET", "k", "v") + command("PUBLISH", "news", "look at k"))
    assert listener.replies() == []
    session.store.release()
    session.scheduler.run()
    assert listener.replies() == [[b"message", b"news", b"look at k"]]
    assert session.replies() == [b"OK", 1]


def test_a_transaction_allows_publish_but_not_subscribe() -> None:
    session = Session()
    session.call("MULTI")
    assert session.call("PUBLISH", "news", "x") == b"QUEUED"
    assert session.call("EXEC") == [0]
    session.call("MULTI")
    assert session.error("SUBSCRIBE", "news") == "ERR 'subscribe' is not allowed inside a transaction"
    assert session.error("EXEC").startswith("EXECABORT")


def test_pubsub_lists_the_subscriptions_on_this_node() -> None:
    session = Session()
    one, two = another_client(session), another_client(session)
    send_subscription(one, "SUBSCRIBE", "news", "sport")
    send_subscription(two, "SUBSCRIBE", "news")
    send_subscription(one, "PSUBSCRIBE", "a*", "b*")
    send_subscription(two, "PSUBSCRIBE", "a*")
    send_subscription(two, "SSUBSCRIBE", "shard")
    assert sorted(session.call("PUBSUB", "CHANNELS")) == [b"news", b"sport"]
    assert session.call("PUBSUB", "channels", "n*") == [b"news"]
    assert session.call("PUBSUB", "NUMSUB", "news", "none") == [b"news", 2, b"none", 0]
    assert session.call("PUBSUB", "NUMPAT") == 2
    assert session.call("PUBSUB", "SHARDCHANNELS") == [b"shard"]
    assert session.call("PUBSUB", "SHARDNUMSUB", "shard", "news") == [b"shard", 1, b"news", 0]
    assert "PUBSUB takes CHANNELS" in session.error("PUBSUB", "NONSENSE")
    two.connection.connection_lost(None)
    assert session.call("PUBSUB", "NUMSUB", "news") == [b"news", 1]


@pytest.mark.extended
def test_a_subscriber_that_does_not_read_is_disconnected() -> None:
    session = Session()
    slow, writer = another_client(session), another_client(session)
    send_subscription(slow, "SUBSCRIBE", "news")
    send_subscription(session, "SUBSCRIBE", "news")
    slow.transport.taken = False
    message = b"x" * limits.VALUE_BYTES_MAX_DEFAULT
    fitting = limits.SUBSCRIBER_BYTES_MAX // len(message)
    for _ in range(fitting):
        assert publish_and_deliver(writer, "PUBLISH", "news", message) == 2
        session.transport.written.clear()
    assert publish_and_deliver(writer, "PUBLISH", "news", message) == 1
    assert slow.transport.aborted and not session.transport.closed
    assert session.store.counted == ["subscribers_dropped"]


@pytest.mark.sources
def test_pubsub_subscriptions_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SUBSCRIPTIONS_MAX", 3)
    monkeypatch.setattr(limits, "SUBSCRIPTIONS_BYTES_MAX", 5 * (limits.KEY_IN_USE_BYTES + 1))
    session = Session()
    other = another_client(session)
    assert "at most 3 subscriptions" in session.error("SUBSCRIBE", *"abcd")
    assert session.call("GET", "k") is None, "it has not subscribed to any"
    assert len(send_subscription(session, "SUBSCRIBE", "a", "b", "a", "c")) == 4
    assert "at most 3 subscriptions" in session.error("PSUBSCRIBE", "d")
    assert "this node has no room for more subscriptions" in other.error("SUBSCRIBE", *"abc")
    send_subscription(session, "UNSUBSCRIBE", "a")
    assert len(send_subscription(other, "SUBSCRIBE", "a", "b", "c")) == 3
    assert "the name of a channel has at most 4096 bytes" in session.error("SUBSCRIBE", "x" * 4097)
    assert "the name of a channel has at most 4096 bytes" in another_client(session).error("PUBLISH", "x" * 4097, "")


def test_an_idle_subscriber_stays_connected() -> None:
    session = Session()
    other = another_client(session)
    send_subscription(session, "SUBSCRIBE", "news")
    session.pass_time(limits.CLIENT_IDLE_TIMEOUT_MS + limits.CLIENT_SWEEP_INTERVAL_MS)
    session.pass_time(1)
    assert other.transport.aborted and not session.transport.closed


def test_a_channel_needs_the_same_bucket_rights_as_a_key_of_that_name() -> None:
    session = Session(password="sesame")
    session.server.logins.renew({"shop": user(read=("catalog",), write=("carts*",)), "all": user(read=("*",))})
    session.call("AUTH", "shop", PASSWORD)
    everything, admin = another_client(session), another_client(session)
    everything.call("AUTH", "all", PASSWORD)
    admin.call("AUTH", "sesame")
    for refused in ["PUBLISH catalog:a x", "SPUBLISH news x", "SUBSCRIBE carts:a payroll:a", "PSUBSCRIBE ?*",
                    "PSUBSCRIBE carts*", "SSUBSCRIBE news", "PSUBSCRIBE payroll:*"]:  # fmt: skip
        assert session.error(*refused.split()).startswith("NOPERM user 'shop' may not"), refused
    assert session.call("PUBLISH", "carts:a", "x") == 0
    assert len(send_subscription(everything, "PSUBSCRIBE", "*")) == 1
    send_subscription(admin, "SUBSCRIBE", "payroll:a")
    assert session.call("PUBSUB", "CHANNELS") == []
    assert session.call("PUBSUB", "NUMSUB", "payroll:a") == []
    assert len(send_subscription(session, "SUBSCRIBE", "catalog:a", "carts:a")) == 2
    assert len(send_subscription(session, "PSUBSCRIBE", "carts:*")) == 1


def test_a_pattern_without_a_bucket_delivers_only_the_channels_that_its_user_may_read() -> None:
    session = Session(password="sesame")
    session.server.logins.renew({"jobs": user(write=("default",))})
    session.call("AUTH", "jobs", PASSWORD)
    admin = another_client(session)
    admin.call("AUTH", "sesame")
    send_subscription(session, "PSUBSCRIBE", "pay*")
    assert [admin.call("PUBLISH", channel, "x") for channel in ("payroll:a", "payday")] == [0, 1]
    assert session.replies() == [[b"pmessage", b"pay*", b"payday", b"x"]]


@pytest.mark.parametrize("line", ["SUBSCRIBE __keyevent@0__:evicted", "PSUBSCRIBE __key*__:*"])
def test_any_user_gets_the_keyspace_events_of_its_own_buckets_only(line: str) -> None:
    session = Session(password="sesame")
    session.server.logins.renew({"web": user(read=("cache",))})
    session.call("AUTH", "web", PASSWORD)
    send_subscription(session, *line.split())
    for bucket in (b"payroll", b"cache"):
        session.server.subscriptions.notify(bucket, b"a", b"evicted", b"E")
    session.server.subscriptions.deliver(b"__keyevent@0__:evicted", b"published", False)
    session.scheduler.run()
    assert [message[-1] for message in session.replies()] == [b"cache:a"]


def test_a_client_that_loses_the_right_to_a_channel_is_disconnected() -> None:
    session = Session(password="sesame")
    session.server.logins.renew({"shop": user(read=("catalog", "logs"))})
    session.call("AUTH", "shop", PASSWORD)
    send_subscription(session, "SUBSCRIBE", "catalog:a")
    known = session.server.logins.users["shop"]
    session.server.logins.renew({"shop": User(read=["catalog"], passwords=known.passwords)})
    assert not session.transport.closed
    session.server.logins.renew({"shop": User(read=["logs"], passwords=known.passwords)})
    assert session.transport.closed


def test_subscribe_without_a_channel_returns_an_error() -> None:
    reply = Session().call("SUBSCRIBE")
    assert isinstance(reply, hiredis.ReplyError) and "wrong number of arguments" in str(reply)
