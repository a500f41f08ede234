"""What a single Redis replies to the commands in `commands`. The trial compares this model with a real Redis.

It needs no clock, because a TTL is either whole hours long, or so short that its client waits for the key to expire.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from quorate_testing.sim.mixed.redis_port import Words

_EMPTY_VALUES: Final[dict[str, Callable[[], Any]]] = {
    "text": lambda: None,
    "counter": lambda: None,
    "hash": dict,
    "set": set,
    "zset": dict,
    "hyperloglog": set,
    "bitmap": set,
    "list": list,
    "stream": list,
}


@dataclass
class ModelKey:
    """One key, which keeps its type. An empty value means that it does not exist."""

    type: str
    value: Any = None
    ttl_s: int = -1

    def reply_to(self, words: Words) -> Any:
        verb, name, *arguments = words
        self.value = self.value or _EMPTY_VALUES[self.type]()
        if verb == "KEYS":
            return [name] if self.value else []
        if verb in ("DEL", "EXISTS", "EXPIRE", "PEXPIRE", "PERSIST", "TTL"):
            reply = self._run_on_key(verb, arguments)
        else:
            reply = getattr(self, f"_run_on_{self.type}")(verb, arguments)
        if not self.value:
            self.ttl_s = -1
        return reply

    def _run_on_key(self, verb: str, arguments: list[str]) -> int:
        if not self.value:
            return -2 if verb == "TTL" else 0
        ttl_s = self.ttl_s
        match verb:
            case "TTL":
                return ttl_s
            case "PERSIST":
                self.ttl_s = -1
                return int(ttl_s > 0)
            case "EXPIRE":
                self.ttl_s = int(arguments[0])
            case "DEL" | "PEXPIRE":
                self.value = None
        return 1

    def _run_on_text(self, verb: str, arguments: list[str]) -> Any:
        before = self.value
        match verb, *arguments:
            case "SET" | "GETSET", value:
                self.value = value
                self.ttl_s = -1
            case "SET", value, "EX", ttl_s:
                self.value = value
                self.ttl_s = int(ttl_s)
            case "SET", value, "KEEPTTL":
                self.value = value
            case ("SET", _, "PX", _) | ("GETDEL",):
                self.value = None
            case "GETEX", "EX", ttl_s:
                self.ttl_s = int(ttl_s)
            case "SETNX", value:
                self.value = before or value
                return int(not before)
            case "APPEND", value:
                self.value = (before or "") + value
                return len(self.value)
        return "OK" if verb == "SET" else before

    def _run_on_counter(self, verb: str, arguments: list[str]) -> Any:
        if verb != "INCRBY":
            return self._run_on_text(verb, arguments)
        self.value = str(int(self.value or 0) + int(arguments[0]))
        return int(self.value)

    def _run_on_hash(self, verb: str, arguments: list[str]) -> Any:
        fields = self.value
        match verb, *arguments:
            case "HSET", name, value:
                is_new = name not in fields
                fields[name] = value
                return int(is_new)
            case "HINCRBY", name, amount:
                fields[name] = str(int(fields.get(name, 0)) + int(amount))
                return int(fields[name])
            case "HDEL", name:
                return int(fields.pop(name, None) is not None)
        return [word for pair in fields.items() for word in pair]

    def _run_on_set(self, verb: str, arguments: list[str]) -> Any:
        before = self.value
        if verb == "SMEMBERS":
            return sorted(before)
        self.value = before - {arguments[0]} if verb == "SREM" else before | {arguments[0]}
        return int(self.value != before)

    def _run_on_zset(self, verb: str, arguments: list[str]) -> Any:
        ranked = sorted(self.value.items(), key=lambda pair: (int(pair[1]), pair[0]))
        match verb:
            case "ZADD":
                return self._run_on_hash("HSET", arguments[::-1])
            case "ZINCRBY":
                return str(self._run_on_hash("HINCRBY", arguments[::-1]))
            case "ZREM":
                return self._run_on_hash("HDEL", arguments)
            case "ZPOPMIN":
                self.value = dict(ranked[1:])
                ranked = ranked[:1]
        return [word for pair in ranked for word in pair]

    def _run_on_hyperloglog(self, verb: str, arguments: list[str]) -> Any:
        return len(self.value) if verb == "PFCOUNT" else self._run_on_set("SADD", arguments)

    def _run_on_bitmap(self, verb: str, arguments: list[str]) -> Any:
        return len(self.value) if verb == "BITCOUNT" else 1 - self._run_on_set("SADD", arguments)

    def _run_on_list(self, verb: str, arguments: list[str]) -> Any:
        if verb == "RPUSH":
            self.value += arguments
            return len(self.value)
        if verb == "LPOP":
            return self.value.pop(0) if self.value else None
        return list(self.value)

    def _run_on_stream(self, verb: str, arguments: list[str]) -> Any:
        if verb == "XRANGE":
            return list(self.value)
        self.value.append([arguments[0], arguments[1:]])
        return arguments[0]
