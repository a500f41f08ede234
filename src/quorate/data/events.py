"""Turns the writes of a command into keyspace events, with the names and classes of Redis.

A session records the effects of each of its puts, and announces them once the command has ended. In a transaction, only
the attempt that commits counts. For a write that does not come from a Redis command, the type of its key determines the
event's name.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from quorate.base.keyspace import bucket_name
from quorate.data.keys import Key
from quorate.dynamo.requests import PutResult
from quorate.interface.notifications.protocol import Event, Notifications
from quorate.interface.store import ExpiryRequest, ExpiryResult
from quorate.values.elements import changes as actions
from quorate.values.elements.elements import COUNTER, EXPIRY, HASH, HYPERLOGLOG, LIST, SET, SORTED_SET, STREAM
from quorate.values.requests import PutRequest

STRING_WRITTEN: Final = b"$"
DELETED: Final = b"del"
EXPIRE_EVENT: Final = b"expire"
PERSIST_EVENT: Final = b"persist"
REMOVED: Final = b"-"
"""The five constants above are *effects*, which describe what a put did to its key. If a put writes elements, its
effect is the prefix of their type. If it removes elements, its effect is `REMOVED` followed by that prefix."""
UNNAMED: Final = (b"unnamed",)
"""A placeholder for the effects of a write that produces no keyspace event."""
TRIMMED: Final = b"xtrim"
CONSUMER_CREATED: Final = b"xgroup-createconsumer"
"""The two effects above cannot be derived from a put, so the command records them. Each is also an event's name."""
ANNOUNCED_WRITES_MAX: Final = 1_024
"""A command on very many keys announces its writes in batches of this many."""

_EVENT_CLASS_BY_NAME: Final = {
    name.encode(): letter
    for letter, names in {
        "g": "del expire persist rename_from rename_to copy_to restore",
        "$": "set setrange append setbit incrby incrbyfloat pfadd",
        "l": "lpush rpush lpop rpop linsert lset lrem ltrim sortstore",
        "s": "sadd srem spop sinterstore sunionstore sdiffstore",
        "h": "hset hdel hincrby hincrbyfloat hexpire hpersist",
        "z": "zadd zincr zrem zpopmin zpopmax zremrangebyscore zremrangebyrank zremrangebylex zrangestore "
        "zinterstore zunionstore zdiffstore georadiusstore geosearchstore",
        "t": "xadd xdel xtrim xsetid xgroup-create xgroup-setid xgroup-destroy "
        "xgroup-createconsumer xgroup-delconsumer",
    }.items()
    for name in names.split()
}
_EVENT_BY_EFFECT: Final = {
    STRING_WRITTEN: b"set",
    COUNTER: b"incrby",
    HYPERLOGLOG: b"pfadd",
    HASH: b"hset",
    SET: b"sadd",
    SORTED_SET: b"zadd",
    REMOVED + HASH: b"hdel",
    REMOVED + SET: b"srem",
    REMOVED + SORTED_SET: b"zrem",
    REMOVED + COUNTER: DELETED,
    LIST: b"lpush",
    REMOVED + LIST: b"lpop",
}
"""The event for each effect, for commands that have no event of their own."""
_EVENT_BY_COMMAND: Final = {
    name.encode(): event.encode()
    for event, names in {
        "incrby": "incr decr decrby",
        "setbit": "bitfield",
        "zincr": "zincrby",
        "rpush": "rpushx",
        "lpop": "blpop",
        "rpop": "brpop",
        "zpopmin": "bzpopmin",
        "zpopmax": "bzpopmax",
        "copy_to": "copy",
        "sortstore": "sort",
        "georadiusstore": "georadius georadiusbymember",
    }.items()
    for name in names.split()
}
_EVENTS_REPORTED_FIRST: Final = (b"rename_from", b"srem", b"lpush", b"rpush")
"""When a command moves data between two keys, the key with one of these events is reported first."""
_REMOVAL_EVENT_WORDS: Final = (b"pop", b"rem", b"trim", b"hdel")
"""If a command removes a key's last member, and its event's name contains one of these, that event precedes `del`."""


Write = tuple[Key, Sequence[bytes], Sequence[bytes]]
"""A key, the effects of a write on it, and the arguments of the Redis command that made the write."""


def effects_of(request: PutRequest, result: PutResult) -> list[bytes]:
    """Return the effects that a put has had on its key. The list is empty if the put has changed nothing."""
    # Skip refused puts, and writes to a bucket that a bulk load is still preparing, which clients cannot see yet.
    if not result.done or bucket_name(request.bucket) != request.bucket:
        return []
    if not request.changes:
        has_ttl = request.ttl_ms > 0 or request.expiry_ms
        return [DELETED] if request.delete else [STRING_WRITTEN, EXPIRE_EVENT] if has_ttl else [STRING_WRITTEN]
    effects: dict[bytes, None] = {}
    for change, outcome in zip(request.changes, result.outcomes, strict=False):
        action, kind = change.action, change.name[:1]
        if change.name == EXPIRY:
            effects.update(
                {EXPIRE_EVENT if change.value else PERSIST_EVENT: None} if action != actions.KEEP_EXPIRY else {}
            )
        elif action in (actions.EXCHANGE, actions.PATCH) and change.value is not None:
            effects[STRING_WRITTEN] = None
        elif action in (actions.CLEAR, actions.EXCHANGE):
            effects.update({DELETED: None} if outcome not in (0, None) else {})
        elif action in (actions.REMOVE, actions.WITHDRAW, actions.REMOVE_SEEN):
            effects.update({REMOVED + kind: None} if outcome else {})
        elif action == actions.ADOPT:
            effects[kind or DELETED] = None
        elif outcome is not None and kind and (outcome or action == actions.ADD or kind in (HASH, LIST, STREAM)):
            effects[kind] = None
    return list(effects)


def effects_of_expiry(request: ExpiryRequest, result: ExpiryResult, now_ms: int) -> list[bytes]:
    values = result.siblings if result.collection is None else [result.collection]
    if not any(request.expiry_ms or value.expiry_ms for value in values):
        return []
    return [PERSIST_EVENT if not request.expiry_ms else EXPIRE_EVENT if request.expiry_ms > now_ms else DELETED]


def only_removes(effects: list[bytes]) -> bool:
    """True if a put has only removed members, and so may have emptied its key."""
    return len(effects) == 1 and effects[0].startswith(REMOVED)


def announce(notifications: Notifications, writes: list[Write], client: int) -> None:
    """Announce the writes of a command, a script or a transaction."""
    for key, events in named(writes):
        notifications.announce(*key, events, client)


def named(writes: list[Write]) -> list[tuple[Key, list[Event]]]:
    """Return the events of these writes, in the order in which Redis would publish them."""
    found: list[tuple[Key, list[Event]]] = []
    by_command: list[tuple[Sequence[bytes], dict[Key, list[bytes]]]] = []
    for key, effects, command in writes:
        if not by_command or by_command[-1][0] is not command:
            by_command.append((command, {}))
        by_command[-1][1].setdefault(key, []).extend(effects)
    for command, by_key in by_command:
        # A flush publishes no keyspace event for each key. Its deletes appear only in change feeds.
        is_flush = bool(command) and command[0].lower().startswith(b"flush")
        keys = [(key, _event_names_for_key(command, effects)) for key, effects in by_key.items()]
        if len(keys) > 1:
            keys.sort(key=lambda one: not any(name in _EVENTS_REPORTED_FIRST for name in one[1]))
        found += [
            (key, [("-" if is_flush else _EVENT_CLASS_BY_NAME[name], name) for name in names]) for key, names in keys
        ]
    return found


def _event_names_for_key(command: Sequence[bytes], effects: list[bytes]) -> list[bytes]:
    """Return the events of one key, given the effects that a command has had on it."""
    written = [one for one in effects if len(one) == 1]
    removed = [one for one in effects if one.startswith(REMOVED)]
    on_write, on_removal = _events_of_command(command)
    is_gone = DELETED in effects and not any(len(one) == 1 for one in effects[effects.index(DELETED) :])
    if on_removal == b"rename_from" and (removed or is_gone) and not written:
        return [on_removal]
    names = [on_write or _EVENT_BY_EFFECT.get(one, b"") for one in written[:1]]
    if (removed and not (is_gone and b"store" in on_removal)) or (
        is_gone and any(one in on_removal for one in _REMOVAL_EVENT_WORDS)
    ):
        names.append(on_removal or _EVENT_BY_EFFECT.get(removed[0], b""))
    names += [one for one in effects if one in (TRIMMED, CONSUMER_CREATED)]
    if command and command[0].lower() == b"hsetex":
        has_ttl = any(word.upper() in (b"EX", b"PX", b"EXAT", b"PXAT") for word in command[2:4])
        names = [b"hset", b"hexpire" if written else b"hdel"] if has_ttl else names
    if is_gone:
        names.append(DELETED)
    elif not written:
        names += [one for one in (EXPIRE_EVENT, PERSIST_EVENT) if one in effects and not removed]
    elif EXPIRE_EVENT in effects and names[0] == b"set" and b"KEEPTTL" not in map(bytes.upper, command[3:]):
        names.append(EXPIRE_EVENT)
    return [name for name in dict.fromkeys(names) if name]


def _events_of_command(command: Sequence[bytes]) -> tuple[bytes, bytes]:
    """Return the two events that are specific to a command: the event for a key that it writes, and the event for a key
    that it removes data from. Both are empty if the command has no specific events."""
    name = command[0].lower() if command else b""
    if name in (b"rename", b"renamenx"):
        return b"rename_to", b"rename_from"
    if name in (b"rpoplpush", b"brpoplpush"):
        return b"lpush", b"rpop"
    if name in (b"lmove", b"blmove"):
        return command[4][:1].lower() + b"push", command[3][:1].lower() + b"pop"
    if name.endswith(b"mpop"):
        at = 2 if name.startswith(b"b") else 1
        end = command[at + 1 + int(command[at])].lower()
        return b"", end[:1] + b"pop" if b"l" in name else b"zpop" + end
    if name in (b"hexpire", b"hpexpire", b"hexpireat", b"hpexpireat", b"hgetex"):
        return b"hpersist" if command[2].upper() == b"PERSIST" else b"hexpire", b"hdel"
    if name == b"xgroup":
        name += b"-" + command[1].lower()
    elif name == b"zadd" and b"INCR" in map(bytes.upper, command[2:-2]):
        name = b"zincr"
    event = _EVENT_BY_COMMAND.get(name, name)
    return (event, event) if event in _EVENT_CLASS_BY_NAME else (b"", b"")
