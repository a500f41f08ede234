"""Turns the writes of a command into keyspace events, with the names and classes of Redis.

A session records the effects of each of its puts, and announces them once the command has ended. In a transaction, only
the attempt that commits counts. For a write that does not come from a Redis command, the type of its key determines the
event's name.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from quorate.base.keyspace import bucket_name
from quorate.data.keys import Key
from quorate.dynamo.requests import PutResult
from quorate.interface.notifications.protocol import Event, Notifications
from quorate.interface.store import ExpiryRequest, ExpiryResult
from quorate.values.elements import changes as actions
from quorate.values.elements.elements import COUNTER, EXPIRY, HASH, HYPERLOGLOG, LIST, SET, SORTED_SET, STREAM
from quorate.values.requests import DataWrite, PutRequest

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

_EVENT_BY_EFFECT: Final[dict[bytes, Event]] = {
    STRING_WRITTEN: ("$", b"set"),
    COUNTER: ("$", b"incrby"),
    HYPERLOGLOG: ("$", b"pfadd"),
    HASH: ("h", b"hset"),
    SET: ("s", b"sadd"),
    SORTED_SET: ("z", b"zadd"),
    REMOVED + HASH: ("h", b"hdel"),
    REMOVED + SET: ("s", b"srem"),
    REMOVED + SORTED_SET: ("z", b"zrem"),
    REMOVED + COUNTER: ("g", DELETED),
    LIST: ("l", b"lpush"),
    REMOVED + LIST: ("l", b"lpop"),
}
"""The event for each effect, for commands that have no event of their own."""
_EVENTS_REPORTED_FIRST: Final = (b"rename_from", b"srem", b"lpush", b"rpush")
"""When a command moves data between two keys, the key with one of these events is reported first."""


@dataclass(frozen=True, slots=True)
class Events:
    """The keyspace events that a command declares. Where a name is empty, the type of the key decides."""

    letter: str = ""
    """Their class in `notify-keyspace-events`."""
    on_write: bytes = b""
    on_removal: bytes = b""
    first: bytes = b""
    """An event that precedes either of them."""
    empties: bool = False
    """True if the command deletes a key by removing its last member, so that `on_removal` precedes `del`."""
    replaces: bool = False
    """True if the command replaces a key with a result. An empty result is announced only as `del`."""
    keeps_ttl: bool = False
    """True if a TTL that is written with a string is the old one, and so is not announced."""
    is_silent: bool = False
    """True if the writes are not published as keyspace events."""


EventsOf = Callable[[Sequence[bytes]], Events]
"""Chooses the events by the arguments of a command that has written something."""


def writes(letter: str, name: bytes) -> Events:
    return Events(letter, name, name)


def removes(letter: str, name: bytes) -> Events:
    return Events(letter, name, name, empties=True)


def stores(letter: str, name: bytes) -> Events:
    return Events(letter, name, name, replaces=True)


def moves(source_end: bytes, target_end: bytes) -> Events:
    """The events of a move between lists. Each end is LEFT or RIGHT."""
    return Events("l", target_end[:1].lower() + b"push", source_end[:1].lower() + b"pop", empties=True)


def pops_from_named_end(count_at: int) -> EventsOf:
    """The events of a pop whose arguments, from `count_at` on, are `numkeys key … end`."""
    return lambda arguments: POPS_BY_END[arguments[count_at + 1 + int(arguments[count_at])].upper()]


BY_TYPE: Final = Events()
RENAMES: Final = Events("g", b"rename_to", b"rename_from")
POPS_BY_END: Final = {
    b"LEFT": removes("l", b"lpop"),
    b"RIGHT": removes("l", b"rpop"),
    b"MIN": removes("z", b"zpopmin"),
    b"MAX": removes("z", b"zpopmax"),
}

Write = tuple[Key, Sequence[bytes], Sequence[bytes]]
"""A key, the effects of a write on it, and the arguments of the Redis command that made the write."""


def effects_of(request: DataWrite, result: PutResult) -> list[bytes]:
    """Return the effects that a put has had on its key. The list is empty if the put has changed nothing."""
    # Skip refused puts, and writes to a bucket that a bulk load is still preparing, which clients cannot see yet.
    if not result.done or bucket_name(request.bucket) != request.bucket:
        return []
    if type(request) is PutRequest:
        has_ttl = request.ttl_ms > 0 or request.expiry_ms
        return [DELETED] if request.delete else [STRING_WRITTEN, EXPIRE_EVENT] if has_ttl else [STRING_WRITTEN]
    effects: dict[bytes, None] = {}
    for change, outcome in zip(request.changes, result.outcomes, strict=False):
        action = change.action
        kind = change.name[:1]
        if action in actions.GUARDS:
            continue
        if change.name == EXPIRY:
            effects.update(
                {EXPIRE_EVENT if change.value else PERSIST_EVENT: None} if action != actions.KEEP_EXPIRY else {}
            )
        elif action in (actions.EXCHANGE, actions.PATCH, actions.SAVE_STRING) and change.value is not None:
            effects[STRING_WRITTEN] = None
        elif action in (actions.CLEAR, actions.EXCHANGE):
            effects.update({DELETED: None} if outcome not in (0, None) else {})
        elif action in (actions.REMOVE, actions.POP, actions.WITHDRAW, actions.REMOVE_SEEN):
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


def announce(
    notifications: Notifications, writes: list[Write], client: int, events_of: EventsOf = lambda _: BY_TYPE
) -> None:
    """Announce the writes of a command, a script or a transaction."""
    for key, events in named(writes, events_of):
        notifications.announce(*key, events, client)


def named(writes: list[Write], events_of: EventsOf) -> list[tuple[Key, list[Event]]]:
    """Return the events of these writes, in the order in which Redis would publish them."""
    found: list[tuple[Key, list[Event]]] = []
    by_command: list[tuple[Sequence[bytes], dict[Key, list[bytes]]]] = []
    for key, effects, command in writes:
        if not by_command or by_command[-1][0] is not command:
            by_command.append((command, {}))
        by_command[-1][1].setdefault(key, []).extend(effects)
    for command, by_key in by_command:
        declared = events_of(command)
        keys = [(key, _events_for_key(declared, effects)) for key, effects in by_key.items()]
        if len(keys) > 1:
            keys.sort(key=lambda one: not any(name in _EVENTS_REPORTED_FIRST for _, name in one[1]))
        found += [(key, [("-", name) for _, name in events]) for key, events in keys] if declared.is_silent else keys
    return found


def _events_for_key(declared: Events, effects: list[bytes]) -> list[Event]:
    """Return the events of one key, given the effects that a command has had on it."""
    written = [one for one in effects if len(one) == 1]
    removed = [one for one in effects if one.startswith(REMOVED)]
    on_write = (declared.letter, declared.on_write)
    on_removal = (declared.letter, declared.on_removal)
    is_gone = DELETED in effects and not any(len(one) == 1 for one in effects[effects.index(DELETED) :])
    if declared is RENAMES and (removed or is_gone) and not written:
        return [on_removal]
    events = [on_write if declared.on_write else _EVENT_BY_EFFECT.get(one) for one in written[:1]]
    if declared.first:
        events = [(declared.letter, declared.first), on_write if written else on_removal]
    elif (removed and not (is_gone and declared.replaces)) or (is_gone and declared.empties):
        events.append(on_removal if declared.on_removal else _EVENT_BY_EFFECT.get(removed[0]))
    events += [("t", one) for one in effects if one in (TRIMMED, CONSUMER_CREATED)]
    if is_gone:
        events.append(("g", DELETED))
    elif not written:
        events += [("g", one) for one in (EXPIRE_EVENT, PERSIST_EVENT) if one in effects and not removed]
    elif EXPIRE_EVENT in effects and events[0] == _EVENT_BY_EFFECT[STRING_WRITTEN] and not declared.keeps_ttl:
        events.append(("g", EXPIRE_EVENT))
    return [event for event in dict.fromkeys(events) if event is not None]
