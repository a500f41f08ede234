"""Defines each command's reply, and how it changes the facts that it sees.

A command behaves the same on its own, in MULTI and in a script.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from quorate_testing.sim.model.facts import (
    FROM_COMMAND,
    FROM_CREATION,
    HASH,
    HYPERLOGLOG,
    LIFETIME,
    LIST,
    LONG_AGO,
    NEVER,
    SET,
    SORTED_SET,
    STRING,
    Fact,
    Moment,
    is_number,
    is_text,
    lifetimes_in,
)
from quorate_testing.sim.model.key import Key, Refused, Step

Command = tuple[str, ...]

READ_COMMANDS: Final = frozenset(
    {"GET", "EXISTS", "PEXPIRETIME", "HGET", "ZSCORE", "SCARD", "PFCOUNT", "KV.GET", "KV.RANGE"}
)
CONTEXT: Final = "context"
"""The type of a fact that records what a client has read. It belongs to no key."""

_TYPES_BY_COMMAND_LETTER: Final = {"H": HASH, "S": SET, "Z": SORTED_SET}


class Error(NamedTuple):
    code: str


class Row(NamedTuple):
    """One sibling in the reply of KV.GET. For a collection, `content_type` is its type."""

    value: object
    content_type: str
    ends: tuple[Moment, ...]
    """The sibling's expiry lies within one of these intervals."""


def run(step: Step, command: Command) -> object:
    """Run a command: change `step.facts`, and return the reply. A `Moment` in the reply matches any time within its
    bounds.
    """
    name, key, *arguments = command
    try:
        for run_group in (
            _run_string_command,
            _run_collection_command,
            _run_list_command,
            _run_ttl_command,
            _run_key_command,
            _run_context_command,
        ):
            if name in _COMMANDS_BY_HANDLER[run_group.__name__]:
                return run_group(step, Key(step, key), [name, *arguments])
    except Refused as refused:
        return Error(str(refused))
    raise ValueError(f"the model has no command {name}")


_COMMANDS_BY_HANDLER: Final = {
    "_run_string_command": ("GET", "SET", "GETSET", "GETDEL", "APPEND", "INCRBY"),
    "_run_collection_command": (
        *("HSET", "HINCRBY", "HDEL", "HGET", "SADD", "SREM", "SCARD"),
        *("ZADD", "ZINCRBY", "ZREM", "ZSCORE", "PFADD", "PFCOUNT"),
    ),
    "_run_list_command": ("RPUSH", "LPOP"),
    "_run_ttl_command": ("PEXPIRE", "PEXPIREAT", "PERSIST", "GETEX", "PEXPIRETIME"),
    "_run_key_command": ("DEL", "EXISTS", "COPY", "RENAME"),
    "_run_context_command": ("KV.GET", "KV.RANGE", "KV.PUT", "KV.DEL", "WATCH"),
}


def _put(key: Key, value: str, content_type: str = "", own_end: Moment | None = None) -> None:
    key.clear()
    key.add(STRING, "", value, content_type)
    key.begin(own_end)


def _put_keeping_lifetime(step: Step, key: Key, value: str, content_type: str = "") -> None:
    if step.inherits and key.lifetime is not None:
        key.rewrite(value, content_type)
    else:
        _put(key, value, content_type, _inherited_lifetime(step, key))


def _append(step: Step, key: Key, more: str) -> int:
    value, content_type = key.string()
    expired = [fact for fact in key.all if fact not in key.live and (is_text(fact) or fact.type == LIFETIME)]
    # After an APPEND, a counter's value no longer has the content type JSON.
    _put_keeping_lifetime(step, key, value + more, "" if content_type == "application/json" else content_type)
    if not step.alone and any(map(is_text, expired)) and key.choose.maybe():
        key.restore(expired)  # The other side of a partition may have extended the TTL of these values.
    return len(value + more)


def _old_value(step: Step, key: Key) -> str | None:
    """Return the old value for a command such as GETSET or GETDEL, and record the increments that it resets."""
    old = key.get(STRING)
    if old is not None and is_number(old):
        step.drained.update(fact for fact in key.facts() if isinstance(fact.value, int))
    return old


def _get_and_set(step: Step, key: Key, value: str) -> str | None:
    old, before = _old_value(step, key), key.lifetime
    expired = [fact for fact in key.all if fact not in key.live]
    _put(key, value)
    if not step.alone and any(isinstance(fact.value, int) for fact in expired) and key.choose.maybe():
        # The reply did not include the expired increments. They survive if another region extended their TTL.
        key.restore(expired)
    if before is not None and is_number(value):
        key.backdate_lifetime(before)
    return old


def _run_string_command(step: Step, key: Key, words: list[str]) -> object:
    match words:
        case ["GET"]:
            return key.get(STRING)
        case ["SET", value, *options]:
            if ("NX" in options and key.type) or ("XX" in options and not key.type):
                return None
            end = step.now.plus(int(options[1])) if options[:1] == ["PX"] else None
            if "KEEPTTL" in options:
                _put_keeping_lifetime(step, key, value)
            else:
                _put(key, value, own_end=end)
            return "OK"
        case ["GETSET", value]:
            return _get_and_set(step, key, value)
        case ["GETDEL"]:
            old = _old_value(step, key)
            if old is not None:
                _remove_returned_value(key)
                key.restart_concurrent_ttl()
            elif not step.binds_lifetime and key.choose.maybe():
                key.clear()
            return old
        case ["APPEND", more]:
            return _append(step, key, more)
        case ["INCRBY", amount]:
            return _increment(key, STRING, "", int(amount))
    raise ValueError(words)


def _inherited_lifetime(step: Step, key: Key, target: Key | None = None) -> Moment | None:
    """Return the expiry that a value inherits when it is rewritten, or copied to `target`. The expiry is known less
    precisely afterwards, by the duration of the command.

    A key's own TTL is kept. A TTL that came from the bucket is replaced by the `ttl` of the target's bucket, if that
    has one.
    """
    end = key.own_expiry
    if target is not None and not step.ttls_ms[target.name] and key.end != NEVER:
        end = key.end
    return end and Moment(end.earliest - (spread := step.now.latest - step.now.earliest), end.latest + spread)


def _increment(key: Key, type: str, name: str, amount: int) -> int:
    old = key.get(type, name) or "0"
    if not is_number(old):
        raise Refused("ERR")
    key.add(type, name, amount)
    key.changed()
    return int(old) + amount


def _assign_element(step: Step, key: Key, type: str, name: str, value: str) -> int:
    old = key.get(type, name)
    # Writing an unchanged element may be a no-op if no write is concurrent. Otherwise it must win over a removal.
    if old == value and (step.alone or type == HYPERLOGLOG) and key.choose.maybe():
        return 0
    if old == value and type == HYPERLOGLOG and key.choose.maybe():
        key.changed()  # The command only restarts the bucket's `ttl`.
        return 0
    key.remove(type, name)
    key.add(type, name, value)
    key.changed()
    return int(old is None)


def _run_collection_command(step: Step, key: Key, words: list[str]) -> object:
    match words:
        case ["HSET", name, value]:
            return _assign_element(step, key, HASH, name, value)
        case ["SADD", name]:
            return _assign_element(step, key, SET, name, "")
        case ["ZADD", score, name]:
            return _assign_element(step, key, SORTED_SET, name, score)
        case ["PFADD", name]:
            return _assign_element(step, key, HYPERLOGLOG, name, "")
        case ["HINCRBY", name, amount]:
            return _increment(key, HASH, name, int(amount))
        case ["ZINCRBY", amount, name]:
            return str(_increment(key, SORTED_SET, name, int(amount)))
        case ["HDEL" | "SREM" | "ZREM" as command, name]:
            type = _TYPES_BY_COMMAND_LETTER[command[0]]
            if key.get(type, name) is None:
                return 0
            key.remove(type, name)
            key.changed()
            return 1
        case ["HGET" | "ZSCORE" as command, name]:
            return key.get(_TYPES_BY_COMMAND_LETTER[command[0]], name)
        case ["SCARD" | "PFCOUNT" as command]:
            key.expect(SET if command == "SCARD" else HYPERLOGLOG)
            return len({fact.name for fact in key.facts()})
    raise ValueError(words)


def _run_list_command(step: Step, key: Key, words: list[str]) -> object:
    key.expect(LIST)
    old: tuple[str, ...] = key.facts()[0].value if key.type else ()
    new = (*old, words[1]) if words[0] == "RPUSH" else old[1:]
    if new == old:
        return None
    key.remove(LIST, "")
    if new:
        key.add(LIST, "", new)
    key.changed()
    return len(new) if words[0] == "RPUSH" else old[0]


def _run_ttl_command(step: Step, key: Key, words: list[str]) -> object:
    match words:
        case ["PEXPIRETIME"]:
            return -2 if not key.type else -1 if key.end == NEVER else key.end
        case ["PEXPIRE" | "PEXPIREAT" as command, time, *condition]:
            end = step.now.plus(int(time)) if command == "PEXPIRE" else Moment(int(time), int(time))
            found = int(bool(key.type))
            if condition and not (found and _ttl_condition_holds(condition[0], key, end)):
                return 0
            if end.is_before(step.now, key.choose):
                # This acts like DEL, which in an `lww` bucket also wins over earlier writes that it has not seen.
                key.clear()
            elif found:
                key.expire(end)
            return found
        case ["PERSIST"]:
            return _persist(key)
        case ["GETEX", *options]:
            value = key.get(STRING)
            if options == ["PERSIST"]:
                _persist(key)
            elif value is not None:
                key.expire(step.now.plus(int(options[1])))
            return value
    raise ValueError(words)


def _persist(key: Key) -> int:
    had_one = key.end != NEVER
    if had_one or (key.type and key.choose.maybe()):
        key.expire(NEVER)
    return int(had_one)


def _ttl_condition_holds(condition: str, key: Key, end: Moment) -> bool:
    if condition in ("NX", "XX"):
        return (key.end == NEVER) == (condition == "NX")
    return key.end.is_before(end, key.choose) == (condition == "GT")


def _run_key_command(step: Step, key: Key, words: list[str]) -> object:
    match words:
        case ["EXISTS"]:
            return int(bool(key.type))
        case ["DEL", "IF-LISTED"] if key.all and not key.type and key.choose.maybe():
            return 0  # A flush may skip an expired key, which a node with a slower clock still shows.
        case ["DEL"] | ["DEL", "IF-LISTED"]:
            key.clear()
            return int(bool(key.type))
        case ["COPY", target, "REPLACE"]:
            return int(_copy(step, key, Key(step, target)))
        case ["RENAME", target]:
            if step.conflicts != "none" or not _copy(step, key, Key(step, target)):
                raise Refused("ERR")
            key.clear()
            return "OK"
    raise ValueError(words)


def _remove_returned_value(key: Key) -> None:
    """Remove the value that a command returned. An expired value may stay, in case a concurrent write has extended
    its TTL.
    """
    expired = [fact for fact in key.all if fact not in key.live]
    spared = expired if not all(is_text(fact) or fact.type == LIFETIME for fact in expired) else []
    spared = spared if spared and key.choose.maybe() else []
    key.clear(lambda fact: fact not in spared)


def _copy(step: Step, source: Key, target: Key) -> bool:
    if source.type == STRING:
        value, content_type = source.string()
        counted = not all(map(is_text, source.facts()))
        _put(
            target,
            value,
            "" if counted and step.choose.maybe() else content_type,
            _inherited_lifetime(step, source, target),
        )
    elif source.type:
        target.clear()
        items = {"": source.facts()[0].value} if source.type == LIST else source.items()
        for name, item in items.items():
            target.add(source.type, name, item)
        # With no TTL to inherit, the target is an ordinary new collection, to which a concurrent EXPIRE can apply.
        end = _inherited_lifetime(step, source, target)
        target.begin(end, FROM_COMMAND if end else FROM_CREATION)
    return bool(source.type)


def _run_context_command(step: Step, key: Key, words: list[str]) -> object:
    """Run the commands that use contexts.

    Contexts have symbolic names, such as `@7`. `KV.GET key @7` and `WATCH key @7` record a context under that name.
    """
    match words:
        case ["KV.GET" | "KV.RANGE" | "WATCH" as command, *names]:
            for name in names:
                seen = frozenset(key.all), _visible_facts(key)
                step.facts.add(Fact(step.write, "", CONTEXT, name, seen, "", LONG_AGO))
            return "OK" if command == "WATCH" else _sibling_rows(step, key)
        case ["KV.PUT" | "KV.DEL" as command, *arguments]:
            value = arguments.pop(0) if command == "KV.PUT" else ""
            options = dict(zip(arguments[::2], arguments[1::2], strict=True))
            if "CTX" in options and step.conflicts == "none" and not is_unchanged(step, key, options["CTX"]):
                return _sibling_rows(step, key)
            end = _expiry_of_put(step, key, options) if command == "KV.PUT" else None
            if "CTX" in options and step.conflicts == "siblings":
                key.clear(_covered_facts(step, key, options["CTX"]).__contains__)
            elif "CTX" in options and step.conflicts == "lww" and key.choose.maybe():
                puts = {fact.write for fact in key.all if is_text(fact)}
                read = _facts_read_by_context(step, key, options["CTX"])
                key.clear(lambda fact: fact.write in puts or fact in read)
            else:
                key.clear()
            # A value that inherits a past expiry is gone, unless a concurrent write has extended that TTL.
            has_expired = end is not None and "TTL" not in options and end.is_before(step.now, key.choose)
            if command == "KV.PUT" and (not has_expired or key.choose.maybe()):
                key.add(STRING, "", value, options.get("TYPE", ""))
                key.begin(end)
            return "OK"
    raise ValueError(words)


def _expiry_of_put(step: Step, key: Key, options: dict[str, str]) -> Moment | None:
    """Return the own expiry of the value that KV.PUT writes, or None if it gets the bucket's `ttl`.

    A put with a context keeps the TTL that its client has read, or a later one that its coordinator holds.
    """
    if "TTL" in options:
        seconds = int(options["TTL"])
        return step.now.plus(1000 * seconds) if seconds else NEVER
    if "CTX" not in options:
        return None
    if step.conflicts == "none":
        return key.own_expiry
    seen, visible = _context_facts(step, options["CTX"])
    if not seen:
        return None
    read = [one.end if one.own else None for one in lifetimes_in(sorted(visible, key=lambda fact: fact[:4]))]
    later = [one.end for one in lifetimes_in([fact for fact in key.all if fact not in seen]) if one.own]
    return key.choose.one_of(list(dict.fromkeys([*(read or [None]), *later])))


def _visible_facts(key: Key) -> frozenset[Fact]:
    return frozenset(key.live if key.type else ())


def _context_facts(step: Step, name: str) -> tuple[frozenset[Fact], frozenset[Fact]]:
    """Return two sets for the context `name`: all facts that its read saw, and those that had not expired."""
    nothing: tuple[frozenset[Fact], frozenset[Fact]] = frozenset(), frozenset()
    return next((fact.value for fact in step.facts if (fact.type, fact.name) == (CONTEXT, name)), nothing)


def _facts_read_by_context(step: Step, key: Key, name: str) -> frozenset[Fact]:
    """Return the facts that a context covers. It may omit expired ones, because another replica may have extended
    their TTL.
    """
    seen, visible = _context_facts(step, name)
    return seen if seen == visible or not key.choose.maybe() else visible


def _covered_facts(step: Step, key: Key, name: str) -> frozenset[Fact]:
    """Return the facts that a write with this context replaces. That may be none if the string changed while the bucket
    had `conflicts=none`, where every change is a new version."""
    seen = _context_facts(step, name)[0]
    rewritten = step.had_conditions and key.type == STRING and not seen.issuperset(key.all)
    return frozenset() if rewritten and key.choose.maybe() else _facts_read_by_context(step, key, name)


def is_unchanged(step: Step, key: Key, context: str) -> bool:
    """True if the key counts as unchanged since `context` was read.

    The model also allows False for an equal value, because a write may have left the value as it was.
    """
    seen = _context_facts(step, context)[1]
    return seen == _visible_facts(key) and not key.choose.maybe()


def _sibling_rows(step: Step, key: Key) -> list[Row]:
    if not key.type:
        return []
    if key.type != STRING:
        return [Row(_whole_value(key), key.type, (key.end,))]
    siblings = [fact for fact in key.facts() if is_text(fact)]
    ends = (key.end,) if len(siblings) < 2 else tuple(one.end for one in lifetimes_in(key.live))
    if step.conflicts != "siblings" or not siblings:
        return [Row(*key.string(), ends)]
    if len(siblings) == len(key.facts()):
        return [Row(fact.value, fact.content_type, ends) for fact in siblings]
    latest = key.choose.one_of(siblings)
    others = [fact for fact in siblings if fact is not latest]
    key.live = [fact for fact in key.live if fact not in others]
    return [Row(*key.string(), ends), *(Row(fact.value, fact.content_type, ends) for fact in others)]


def _whole_value(key: Key) -> object:
    if key.type == LIST:
        return list(key.facts()[0].value)
    items = key.items()
    return sorted(items) if key.type == SET else len(items) if key.type == HYPERLOGLOG else items


def keep_latest_sibling(step: Step, name: str) -> None:
    """Keep only the latest sibling, as a bucket may when it stops keeping siblings."""
    siblings = sorted(fact for fact in step.facts if fact.key == name and is_text(fact))
    if len(siblings) > 1:
        kept = step.choose.one_of(siblings)
        step.facts -= {fact for fact in siblings if fact is not kept and step.choose.maybe()}


def matches(allowed: object, reply: object) -> bool:
    """True if `reply` matches the model's `allowed` reply."""
    if isinstance(allowed, Moment):
        return isinstance(reply, int) and allowed.earliest <= (reply or NEVER.earliest) <= allowed.latest
    if isinstance(allowed, Row):
        return (
            isinstance(reply, tuple)
            and allowed[:2] == reply[:2]
            and any(matches(end, reply[2]) for end in allowed.ends)
        )
    if isinstance(allowed, list) and allowed and isinstance(allowed[0], Row):
        return (
            isinstance(reply, list)
            and len(reply) == len(allowed)
            and all(any(matches(row, found) for found in reply) for row in allowed)
        )
    return allowed == reply


def matches_all(allowed: Sequence[object] | None, replies: Sequence[object] | None) -> bool:
    if allowed is None or replies is None:
        return allowed is replies
    return len(allowed) == len(replies) and all(map(matches, allowed, replies, strict=False))
