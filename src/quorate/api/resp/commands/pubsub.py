"""PUBLISH, SUBSCRIBE and their variants, which send messages to the current subscribers on all nodes.

Sharded channels have their own namespace, and otherwise work the same, because every node serves every channel.

PUBLISH waits for the earlier writes of its connection, so a subscriber that reacts to a message can read them.
"""

from functools import partial
from typing import Any, Final

from quorate.api.resp import replies
from quorate.api.resp.call import Call, without_keys
from quorate.api.resp.command import NOT_IN_TRANSACTIONS, USUAL_ARGUMENTS_MAX, Command
from quorate.api.resp.commands.connection import ALWAYS_ALLOWED, HTTP_TRAP_COMMANDS
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.listener import RespListener
from quorate.api.resp.subscriptions import (
    CHANNEL,
    PATTERN,
    SENTINEL_CHANNELS,
    SHARDED,
    Subscriber,
    bucket_of,
    check_channel,
    is_open_to_all,
    may_read_channel,
)
from quorate.api.resp.traffic.pipeline import PendingReply
from quorate.api.resp.traits import Buckets, NeedOf
from quorate.api.sockets import keep_alive
from quorate.base import steps
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.data.failures import Failed
from quorate.data.glob import compile_glob, matches
from quorate.data.rights import Need
from quorate.interface.notifications.channels import Counts, add_up
from quorate.interface.notifications.protocol import SUBSCRIBES

_GROUP: Final = "pubsub"
_PUBLISH_FLAGS: Final = ("pubsub", "loading", "stale", "fast")
_SUBSCRIBE_FLAGS: Final = ("pubsub", "noscript", "loading", "stale", NOT_IN_TRANSACTIONS)
_PATTERN_BYTES_MAX: Final = 1024


def _publish(sharded: bool, connection: RespConnection, arguments: list[bytes]) -> None:
    _, channel, message = arguments
    check_channel(channel)
    counts: list[Counts] = []
    pending: PendingReply | None = None

    def on_sent(by_member: Counts) -> None:
        if pending is None:
            counts.append(by_member)
        else:
            pending.fill(replies.integer(add_up(by_member, connection.state.visible_members())))

    # Reserve the reply only afterwards: a client that subscribes to this channel gets the message first.
    connection.server.publish(channel, message, sharded, on_sent)
    connection.state.has_published = True
    pending = connection.pending_reply()
    if counts:
        on_sent(counts[0])


def _subscribe(kind: int, connection: RespConnection, arguments: list[bytes]) -> None:
    subscriptions = connection.server.subscriptions
    subscriber = connection.subscriber or Subscriber(connection)
    subscriptions.check_room(subscriber, kind, arguments[1:])
    form = _confirmation_template(connection, arguments[0])
    confirmations = []
    for name in arguments[1:]:
        subscriptions.add(subscriber, kind, name)
        confirmations.append(form % (replies.bulk(name), subscriber.count(kind)))
    if not SENTINEL_CHANNELS.isdisjoint(arguments):
        connection.server.sentinel.watch()
    if connection.subscriber is None:
        keep_alive(connection.transport)
    connection.subscriber = subscriber
    if not connection.state.resp3:
        connection.hold(_SUBSCRIBED_ERROR_TEXT, _ALLOWED_WHILE_SUBSCRIBED)
    pending = connection.pending_reply()
    # Once the subscription is confirmed, the client must get the events of all later writes, through any node.
    connection.pipeline.runs_alone = True

    def confirm() -> None:
        connection.pipeline.runs_alone = False
        pending.fill(b"".join(confirmations))

    connection.server.store.notifications.listen(
        SUBSCRIBES * bool(subscriptions.keyspace_count), partial(subscriptions.channels.when_registered, confirm)
    )


def _unsubscribe(kind: int, connection: RespConnection, arguments: list[bytes]) -> None:
    subscriber = connection.subscriber or Subscriber(connection)
    form = _confirmation_template(connection, arguments[0])
    confirmations = []
    for name in arguments[1:] or list(subscriber.names[kind]):
        connection.server.subscriptions.remove(subscriber, kind, name)
        confirmations.append(form % (replies.bulk(name), subscriber.count(kind)))
    if not confirmations:
        confirmations.append(form % (replies.null(connection.state.resp3), subscriber.count(kind)))
    if connection.subscriber is not None and not subscriber.subscriptions:
        connection.end_subscriptions()
    connection.reply(b"".join(confirmations))


def _confirmation_template(connection: RespConnection, command: bytes) -> bytes:
    """Return a template for subscription confirmations, with placeholders for the encoded name and the count.
    `replies.encode` is too slow for thousands of channels."""
    form = replies.array([replies.bulk(command.lower()), b"%b", b":%d\r\n"])
    return replies.push(form) if connection.state.resp3 else form


def _ping_while_subscribed(connection: RespConnection, arguments: list[bytes]) -> None:
    """Reply to PING with an array, which is all that a subscribed RESP2 client expects."""
    connection.reply(replies.encode([b"pong", *(arguments[1:] or [b""])], resp3=False))


async def _pubsub(call: Call, arguments: list[bytes]) -> bytes:
    """PUBSUB CHANNELS | SHARDCHANNELS [pattern] | NUMSUB | SHARDNUMSUB [channel …] | NUMPAT"""
    server = call.server
    subcommand = arguments[1].upper()
    rest = arguments[2:]
    kind = SHARDED if subcommand.startswith(b"SHARD") else CHANNEL

    async def ask(what: bytes, kind: int, *words: bytes) -> list[bytes]:
        question = [what, b"%d" % kind, *words]
        send = partial(server.store.notifications.ask_reachable, call.state.visible_members(), question)
        others: list[bytes] | Failure = await steps.Wait(send)
        if isinstance(others, Failure):
            raise Failed(others)
        return answer_pubsub_query(server, question) + others

    found: Any
    match subcommand:
        case b"CHANNELS" | b"SHARDCHANNELS" if len(rest) <= 1:
            names = dict.fromkeys(await ask(b"CHANNELS", kind, _validate_pattern(rest[0]) if rest else b"*"))
            found = [name for name in names if may_read_channel(call.account, kind, name)]
        case b"NUMSUB" | b"SHARDNUMSUB":
            shown = [name for name in rest if may_read_channel(call.account, kind, name)]
            counts = list(map(int, await ask(b"NUMSUB", kind, *shown)))
            found = [part for at, name in enumerate(shown) for part in (name, sum(counts[at :: len(shown)]))]
        case b"NUMPAT" if not rest:
            found = len(set(await ask(b"CHANNELS", PATTERN, b"*")))
        case _:
            raise CallerError(
                "PUBSUB takes CHANNELS [pattern], NUMSUB [channel …], NUMPAT, SHARDCHANNELS [pattern] or "
                "SHARDNUMSUB [channel …]"
            )
    return replies.encode(found, call.resp3)


def answer_pubsub_query(server: RespListener, question: list[bytes]) -> list[bytes]:
    """Return this node's part of the answer to a PUBSUB."""
    match question:
        case [b"CHANNELS", b"0" | b"1" | b"2" as kind, pattern]:
            glob = compile_glob(_validate_pattern(pattern))
            return [name for name in server.subscriptions.subscribers[int(kind)] if matches(glob, name)]
        case [b"NUMSUB", b"0" | b"2" as kind, *names]:
            return [b"%d" % len(server.subscriptions.subscribers[int(kind)].get(name, ())) for name in names]
    return []


def _validate_pattern(pattern: bytes) -> bytes:
    if len(pattern) > _PATTERN_BYTES_MAX:
        raise CallerError(f"a pattern has at most {_PATTERN_BYTES_MAX} bytes")
    return pattern


def _need_to_subscribe(kind: int) -> NeedOf:
    """Require the right to read the bucket of each channel. Channels belong to buckets as keys do."""
    return lambda arguments: (
        Need.READ,
        [bucket_of(kind, name) for name in arguments[1:] if not is_open_to_all(kind, name)],
    )


def _need_to_publish(arguments: list[bytes]) -> Need | Buckets:
    return Need.ADMIN if arguments[1] in SENTINEL_CHANNELS else (Need.WRITE, [bucket_of(CHANNEL, arguments[1])])


_pubsub_command: Final = partial(Command, group=_GROUP)
_SUBSCRIPTION_COMMANDS: Final = [
    _pubsub_command(
        "subscribe",
        partial(_subscribe, CHANNEL),
        2,
        USUAL_ARGUMENTS_MAX,
        "Subscribe to channels",
        _SUBSCRIBE_FLAGS,
        need=_need_to_subscribe(CHANNEL),
    ),
    _pubsub_command(
        "psubscribe",
        partial(_subscribe, PATTERN),
        2,
        USUAL_ARGUMENTS_MAX,
        "Subscribe to patterns",
        _SUBSCRIBE_FLAGS,
        need=_need_to_subscribe(PATTERN),
    ),
    _pubsub_command(
        "ssubscribe",
        partial(_subscribe, SHARDED),
        2,
        USUAL_ARGUMENTS_MAX,
        "Subscribe to sharded channels",
        _SUBSCRIBE_FLAGS,
        need=_need_to_subscribe(SHARDED),
    ),
    _pubsub_command(
        "unsubscribe",
        partial(_unsubscribe, CHANNEL),
        1,
        USUAL_ARGUMENTS_MAX,
        "End subscriptions",
        _SUBSCRIBE_FLAGS,
        need=Need.NOTHING,
    ),
    _pubsub_command(
        "punsubscribe",
        partial(_unsubscribe, PATTERN),
        1,
        USUAL_ARGUMENTS_MAX,
        "Unsubscribe from patterns",
        _SUBSCRIBE_FLAGS,
        need=Need.NOTHING,
    ),
    _pubsub_command(
        "sunsubscribe",
        partial(_unsubscribe, SHARDED),
        1,
        USUAL_ARGUMENTS_MAX,
        "End sharded subscriptions",
        _SUBSCRIBE_FLAGS,
        need=Need.NOTHING,
    ),
]
_SUBSCRIBED_ERROR_TEXT: Final = (
    "while it is subscribed, a RESP2 connection only executes (P|S)SUBSCRIBE, (P|S)UNSUBSCRIBE, PING, \
QUIT and RESET"
)
_ALLOWED_WHILE_SUBSCRIBED: Final[dict[bytes, Command]] = {
    **{command.name.upper().encode(): command for command in _SUBSCRIPTION_COMMANDS},
    b"PING": Command("ping", _ping_while_subscribed, 1, 2, "", need=Need.NOTHING),
    **ALWAYS_ALLOWED,
    **HTTP_TRAP_COMMANDS,
}
COMMANDS = [
    *_SUBSCRIPTION_COMMANDS,
    _pubsub_command(
        "publish",
        partial(_publish, False),
        3,
        3,
        "Send a message to the subscribers of a channel",
        _PUBLISH_FLAGS,
        publishes_to=CHANNEL,
        need=_need_to_publish,
    ),
    _pubsub_command(
        "spublish",
        partial(_publish, True),
        3,
        3,
        "Publish to a sharded channel",
        _PUBLISH_FLAGS,
        publishes_to=SHARDED,
        need=_need_to_publish,
    ),
    without_keys(
        "pubsub", _pubsub, 2, USUAL_ARGUMENTS_MAX, "List channels and count subscribers", (), _GROUP, need=Need.NOTHING
    ),
]
