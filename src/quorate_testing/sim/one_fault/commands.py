"""Draws the commands of the one-fault check, and brings their replies into a form that can be compared."""

from typing import Any, Final

from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.mixed.redis_port import Words

HOUR_S: Final = 3_600
SHORT_TTL_MS: Final = 300

# The key follows each verb. The first command of a type reads the whole value.
_STRING: Final = ("GET", "SET {value}", "SET {value}", "SET {value} EX {ttl}", "GETDEL", "GETSET {value}")
_MERGING_TYPES: Final = {
    "text": (*_STRING, "SET {value} KEEPTTL", f"SET {{value}} PX {SHORT_TTL_MS}", "APPEND {value}", "GETEX EX {ttl}"),
    "counter": (*_STRING, *["INCRBY {number}"] * 4),
    "hash": ("HGETALL", "HSET {member} {number}", "HSET text {value}", "HINCRBY {member} {number}", "HDEL {member}"),
    "set": ("SMEMBERS", "SADD {member}", "SADD {value}", "SREM {member}"),
    "zset": ("ZRANGE 0 -1 WITHSCORES", "ZADD {number} {member}", "ZINCRBY 7 {member}", "ZREM {member}", "ZPOPMIN"),
    "hyperloglog": ("PFCOUNT", "PFADD {member}"),
}
_ALL_TYPES: Final = {
    **_MERGING_TYPES,
    "text": (*_MERGING_TYPES["text"], "SETNX {value}"),
    "bitmap": ("BITCOUNT", "SETBIT {number} 1"),
    "list": ("LRANGE 0 -1", "RPUSH {value}", "RPUSH {value}", "LPOP"),
    "stream": ("XRANGE - +", "XADD {number}-1 {member} {value}"),
}
_ANY_TYPE: Final = (*["DEL", "EXPIRE {ttl}", "PERSIST", "TTL"] * 3, "EXISTS", f"PEXPIRE {SHORT_TTL_MS}")
READS: Final = frozenset({"TTL", "EXISTS", "KEYS", *[forms[0].split()[0] for forms in _ALL_TYPES.values()]})


def draw_type(rng: SeededRng, conflicts: str) -> str:
    return rng.choice(["text", "text", *(_ALL_TYPES if conflicts == "none" else _MERGING_TYPES)])


def draw_command(rng: SeededRng, name: str, type: str, conflicts: str, number: int) -> Words:
    """Draw a command for the key `name`. `number` must grow, so that no value repeats."""
    forms = (_ALL_TYPES if conflicts == "none" else _MERGING_TYPES)[type]
    form = "KEYS" if rng.chance(0.005) else rng.choice(rng.choice((forms, forms, forms[:1], _ANY_TYPE, _ANY_TYPE)))
    padding = rng.choice((300, 6_000)) if type != "counter" and rng.chance(0.05) else 0
    verb, *arguments = form.format(
        value=f"{number}{'x' * padding}", number=number, member=rng.choice("abcd"), ttl=HOUR_S * (1 + rng.below(50))
    ).split()
    return (verb, name, *arguments)


def read_whole(name: str, type: str) -> list[Words]:
    verb, *arguments = _ALL_TYPES[type][0].split()
    return [(verb, name, *arguments), ("TTL", name)]


def sets_short_ttl(words: Words) -> bool:
    return words[0] == "PEXPIRE" or "PX" in words


def comparable(words: Words, reply: Any) -> Any:
    """Sort what Redis returns in any order, and round a TTL to the hours that it began with."""
    if words[0] == "TTL" and isinstance(reply, int) and reply > 0:
        return HOUR_S * round(reply / HOUR_S)
    if words[0] == "HGETALL" and isinstance(reply, list):
        return sorted(zip(reply[::2], reply[1::2], strict=True))
    return sorted(reply) if words[0] == "SMEMBERS" and isinstance(reply, list) else reply
