"""Draws the requests for one key. Every value and every increment is unique, so a reply shows which writes it
includes.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.base.value_sizes import ValueSizes
from quorate_testing.sim.mixed.features import VALUE_TYPES
from quorate_testing.sim.model.commands import Command

KEY: Final = "key"
TWIN: Final = "twin"
"""The placeholder for a key in another bucket that `KEY` is copied to and from."""
FULL_READ: Final = ("KV.GET", KEY)
"""A command that reads the value, its type, its content type and its expiry."""

_ELEMENT_NAMES: Final = ("a", "a", "b", "c")
_TTLS_MS: Final = (8, 60, 250, 250, 700, 700, 1_500, 4_000, 600_000)
_READ_COMMANDS_BY_TYPE: Final = {
    "string": ("GET",),
    "counter": ("GET",),
    "hash": ("HGET", "a"),
    "set": ("SCARD",),
    "hyperloglog": ("PFCOUNT",),
}


class Request(NamedTuple):
    """The commands that a client sends together, and the features that they use."""

    commands: tuple[Command, ...]
    features: tuple[str, ...] = ()
    wrapper: str = ""
    """How the commands are sent: `multi`, `script`, or empty for a single command."""
    watched: bool = False


class Traffic:
    """Draws the requests for one key in one round."""

    def __init__(
        self,
        rng: SeededRng,
        features: frozenset[str],
        type: str,
        numbers: Iterator[int],
        decided: bool,
        now_ms: int,
        sizes: ValueSizes,
    ) -> None:
        """`type` is the data type of most commands. `decided` is true if the key is in a `conflicts=none` bucket."""
        self._rng = rng
        self._features = features if decided else features - {"list", "script", "condition"}
        self._enabled_types = [one for one in VALUE_TYPES if one in self._features] or ["string"]
        self._type = type if type in self._enabled_types else self._enabled_types[0]
        self._unique_numbers = numbers
        self._uses_consensus = decided
        self._now_ms = now_ms
        self._sizes = sizes

    def read(self) -> Request:
        rng = self._rng
        if "range" in self._features and rng.chance(0.5):
            return Request((("KV.RANGE", KEY),), ("range",))
        name, *arguments = rng.choice(
            (_READ_COMMANDS_BY_TYPE.get(self._type, ("EXISTS",)), ("PEXPIRETIME",), ("KV.GET",), ("KV.GET",))
        )
        return Request(((name, KEY, *arguments),))

    def write(self, first_client: bool) -> list[Request]:
        """Draw a random write, together with any read that belongs to it."""
        rng = self._rng
        feature = rng.choice(("rename", "multi", "script", "context", "", "", "", ""))
        if feature not in self._features:
            command, features = self._draw_command()
            return [Request((command,), features)]
        if feature == "context":
            return self._draw_writes_with_context()
        if feature == "rename":
            return self._draw_move() if first_client else []
        drawn = [self._wrapped_command() for _ in range(1 + rng.below(3 if self._uses_consensus else 2))]
        commands = tuple(command for command, _ in drawn)
        features = (feature, *(name for _, names in drawn for name in names))
        watched = feature == "multi" and "condition" in self._features and rng.chance(0.4)
        return [Request(commands, features + ("condition",) * watched, feature, watched)]

    def write_with_short_ttl(self) -> list[Request]:
        name, *arguments = self._draw_update(self._type)
        expire = ("PEXPIRE", KEY, str(400 + self._rng.below(800)))
        return [Request(((name, KEY, *arguments),), (self._type,)), Request((expire,), ("expire",))]

    def append(self) -> Request:
        return Request((("APPEND", KEY, self._unique_value()),), ("string", "race"))

    def renewal_and_put(self) -> tuple[list[Request], Request, Request]:
        """Return (requests that make the key a counter, a TTL change, a put). The last two are sent concurrently."""
        counter = [
            Request((("DEL", KEY),), ("reset",)),
            Request((("INCRBY", KEY, self._draw_increment()),), ("counter",)),
        ]
        renewal = self._rng.choice((("GETEX", KEY, "PX", "600000"), ("PERSIST", KEY)))
        put = ("SET", KEY, self._draw_increment(), *self._rng.choice(((), ("PX", "900000"))))
        return counter, Request((renewal,), ("expire", "race")), Request((put,), ("reset", "race"))

    def late_repeat(self, others: int) -> list[Request]:
        """Return a put, as many further puts as `others` specifies, and a retry of the first with its operation id."""
        puts = [("KV.PUT", KEY, self._unique_value(), "OP", str(next(self._unique_numbers))) for _ in range(1 + others)]
        return [Request((put,), ("repeat", "string")) for put in (*puts, puts[0])]

    def repeat_after_increment(self) -> list[Request]:
        """Return a put, an increment of its value, a retry of the put with the same operation id, and a read."""
        number = str(next(self._unique_numbers))
        put = Request((("KV.PUT", KEY, number, "OP", number),), ("repeat", "counter"))
        return [put, Request((("INCRBY", KEY, number),), ("counter",)), put, self.read()]

    def _draw_writes_with_context(self) -> list[Request]:
        context = f"@{next(self._unique_numbers)}"
        put = ("KV.PUT", KEY, self._unique_value(), "CTX", context)
        delete = ("KV.DEL", KEY, "CTX", context)
        writes = self._rng.choice(
            ((put,), (put,), (delete,), (put, delete), (put, (*put[:2], self._unique_value(), *put[3:])))
        )
        return [Request((command,), ("context",)) for command in ((*FULL_READ, context), *writes)]

    def _draw_move(self) -> list[Request]:
        copies = [("COPY", KEY, TWIN, "REPLACE"), ("COPY", TWIN, KEY, "REPLACE")]
        renames = [("RENAME", TWIN, KEY), ("RENAME", KEY, TWIN)] if self._uses_consensus else []
        command = self._rng.choice([*copies, *renames])
        return [Request((command,), ("rename",)), Request((("KV.GET", TWIN),))]

    def _wrapped_command(self) -> tuple[Command, tuple[str, ...]]:
        """Draw a command for a script or MULTI. It is never a KV command, because scripts cannot call those, and MULTI
        does not isolate them.
        """
        command, features = self._draw_command()
        return (("EXISTS", KEY), ()) if command[0].startswith("KV.") else (command, features)

    def _draw_command(self) -> tuple[Command, tuple[str, ...]]:
        rng, features = self._rng, self._features
        type = self._type if rng.chance(0.93) else rng.choice(self._enabled_types)
        if "expire" in features and rng.chance(0.3):
            name, *arguments = self._draw_ttl_command(type)
            used = ["expire"]
        elif "reset" in features and rng.chance(0.3):
            name, *arguments = self._draw_reset(type)
            used = ["reset", type]
        else:
            name, *arguments = self._draw_update(type)
            used = [type]
        if "condition" in features and name in ("SET", "PEXPIRE") and rng.chance(0.4):
            arguments.append(rng.choice(("NX", "XX") if name == "SET" else ("NX", "XX", "GT", "LT")))
            used.append("condition")
        return (name, KEY, *arguments), tuple(used)

    def _draw_update(self, type: str) -> Command:
        name, amount = self._rng.choice(_ELEMENT_NAMES), self._draw_increment()
        choices: dict[str, tuple[Command, ...]] = {
            "string": (
                ("SET", self._unique_value()),
                ("APPEND", self._unique_value()),
                ("KV.PUT", self._unique_value(), "TYPE", "text/csv"),
            ),
            "counter": (("INCRBY", amount),),
            "hash": (("HSET", name, amount), ("HINCRBY", name, amount), ("HINCRBY", name, amount)),
            "set": (("SADD", name), ("SADD", self._unique_name())),
            "zset": (("ZADD", amount, name), ("ZINCRBY", amount, name), ("ZINCRBY", amount, name)),
            "hyperloglog": (("PFADD", name),),
            "list": (("RPUSH", self._unique_value()), ("RPUSH", self._unique_value()), ("LPOP",)),
        }
        return self._rng.choice(choices[type])

    def _draw_reset(self, type: str) -> Command:
        name, amount = self._rng.choice(_ELEMENT_NAMES), self._draw_increment()
        choices: dict[str, tuple[Command, ...]] = {
            "string": (("GETSET", self._unique_value()), ("GETDEL",)),
            "counter": (("SET", amount), ("GETSET", amount), ("GETDEL",), ("KV.PUT", amount)),
            "hash": (("HDEL", name), ("HDEL", name), ("HSET", name, self._unique_value())),
            "set": (("SREM", name), ("SREM", name)),
            "zset": (("ZREM", name), ("ZREM", name)),
        }
        return self._rng.choice((("DEL",), self._rng.choice((("KV.DEL",), ("DEL",))), *choices.get(type, ()) * 2))

    def _draw_ttl_command(self, type: str) -> Command:
        rng = self._rng
        time = str(rng.choice(_TTLS_MS))
        choices: list[Command] = [("PEXPIRE", time), ("PEXPIRE", time), ("PERSIST",)]
        choices.append(("PEXPIREAT", str(self._now_ms + int(time) + rng.below(1_000))))
        if type in ("string", "counter"):
            value = self._unique_value() if type == "string" else self._draw_increment()
            choices += [("SET", value, "PX", time), ("SET", value, "KEEPTTL")]
            choices.append(rng.choice((("GETEX", "PX", time), ("GETEX", "PERSIST"))))
            choices.append(("KV.PUT", value, "TTL", rng.choice(("0", "1"))))
        return rng.choice(choices)

    def _unique_value(self) -> str:
        return self._sizes.pad(self._unique_name())

    def _unique_name(self) -> str:
        return f"v{next(self._unique_numbers)}"

    def _draw_increment(self) -> str:
        """Return an increment that is random enough for different sets of increments to have different sums."""
        return str((1 + self._rng.below(999_999)) * self._rng.choice((1, 1, 1, -1)))
