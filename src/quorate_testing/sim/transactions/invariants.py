"""Scenarios that test commands on several keys, and `WATCH` on keys that expire. Each checks one invariant."""

from typing import Final

from quorate_testing.sim.base.history import FAILED
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.transactions.dialogue import Dialogue, Table, Words

CHECK_NAME: Final = "atomic"
TOKENS: Final = ("a", "b", "c")
LEASE_DURATIONS_MS: Final = (20, 100, 400)


class Tokens:
    """A scenario in which clients move tokens between lists, or between sets. Each token must be in exactly one key."""

    def __init__(self, table: Table, in_sets: bool) -> None:
        self._table = table
        self._in_sets = in_sets
        self.keys = table.spread_keys("set" if in_sets else "queue", 3)

    def set_up(self) -> Dialogue[bool]:
        return (yield from self._table.command("SADD" if self._in_sets else "RPUSH", self.keys[0], *TOKENS)).ok

    def take_turn(self, rng: SeededRng) -> Dialogue[object]:
        table, (source, target) = self._table, rng.sample(self.keys, 2)
        if rng.chance(0.3):
            return self._check_union() if self._in_sets and rng.chance(0.5) else self.audit(table)
        if rng.chance(0.25):
            return self._rename(source, target)
        if not self._in_sets:
            return table.command(
                *rng.choice((("RPOPLPUSH", source, target), ("LMOVE", source, target, "LEFT", "LEFT")))
            )
        if rng.chance(0.3):
            return table.multi([("SUNIONSTORE", target, source, target), ("DEL", source)])
        return table.command("SMOVE", source, target, rng.choice(TOKENS))

    def _rename(self, source: str, target: str) -> Dialogue[None]:
        """Move tokens with `RENAMENX`, which fails if its source is absent."""
        table = self._table
        if (yield from table.command("WATCH", source)).ok and (yield from table.command("EXISTS", source)).value:
            yield from table.multi([("RENAMENX", source, target)])

    def _check_union(self) -> Dialogue[None]:
        answer = yield from self._table.command("SUNION", *self.keys)
        if answer.ok and sorted(answer.value) != [*TOKENS]:
            self._table.report_violation(CHECK_NAME, f"tokens were lost or copied: {self.keys} hold {answer.value}")

    def audit(self, table: Table) -> Dialogue[bool]:
        reads: list[Words] = [("SMEMBERS", key) if self._in_sets else ("LRANGE", key, "0", "-1") for key in self.keys]
        answer = yield from table.multi(reads)
        if answer.ok and sorted(token for tokens in answer.value for token in tokens) != [*TOKENS]:
            table.report_violation(CHECK_NAME, f"tokens were lost or copied: {self.keys} are {answer.value}")
        return answer.ok


class Triplets:
    """A scenario in which clients set and delete three keys together, so the keys must always be equal."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._refused_values: set[str] = set()
        self.keys = table.spread_keys("triplet", 3)

    def set_up(self) -> Dialogue[bool]:
        return (yield from self._table.multi([("SET", self.keys[0], "0"), ("DEL", self.keys[0])])).ok

    def take_turn(self, rng: SeededRng) -> Dialogue[object]:
        form = rng.choice(("MSET", "MSETNX", "COPY", "DEL", "DEL", "EXISTS", "MGET", "MGET"))
        keys = rng.sample(self.keys, len(self.keys))
        if form == "MGET":
            return self.audit(self._table)
        return self._check_all_or_none(form, keys) if form in ("DEL", "EXISTS") else self._write(form, keys)

    def _write(self, form: str, keys: list[str]) -> Dialogue[None]:
        value = self._table.pad(str(next(self._table.numbers)))
        if form == "COPY":
            copies = [("COPY", keys[0], key, "REPLACE") for key in keys[1:]]
            answer = yield from self._table.multi([("SET", keys[0], value), *copies])
        else:
            answer = yield from self._table.command(form, *(word for key in keys for word in (key, value)))
        if answer.outcome == FAILED or answer.value == 0:
            self._refused_values.add(value)

    def _check_all_or_none(self, name: str, keys: list[str]) -> Dialogue[None]:
        answer = yield from self._table.command(name, *keys)
        if answer.ok and answer.value not in (0, len(keys)):
            self._table.report_violation(CHECK_NAME, f"{name} {keys} → {answer.value}")

    def audit(self, table: Table) -> Dialogue[bool]:
        answer = yield from table.command("MGET", *self.keys)
        if answer.ok and len(set(answer.value)) > 1:
            table.report_violation(CHECK_NAME, f"{self.keys} are {answer.value}")
        elif answer.ok and answer.value[0] in self._refused_values and table.backup_began_us is None:
            table.report_violation(CHECK_NAME, f"{self.keys} are {answer.value}, from a write that was not done")
        return answer.ok


class Leases:
    """A scenario with two expiring keys. A client takes one only while the other is free, so at most one exists."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self.keys = table.spread_keys("lease", 2)

    def set_up(self) -> Dialogue[bool]:
        return (yield from self._table.command("SET", self.keys[0], "0", "PX", "1")).ok

    def take_turn(self, rng: SeededRng) -> Dialogue[object]:
        return self.audit(self._table) if rng.chance(0.3) else self._take_or_renew(rng)

    def _take_or_renew(self, rng: SeededRng) -> Dialogue[None]:
        table, (own, other) = self._table, rng.sample(self.keys, 2)
        if not (yield from table.command("WATCH", own, other)).ok:
            return
        holder, rival = (yield from table.command("GET", own)), (yield from table.command("GET", other))
        if not (holder.ok and rival.ok) or (rival.value and not holder.value):
            return
        yield rng.choice((0.0, 5.0, *LEASE_DURATIONS_MS)) * rng.random()
        lease = ("SET", own, table.pad(str(next(table.numbers))), "PX", str(rng.choice(LEASE_DURATIONS_MS)))
        answer = yield from table.multi([("GET", own), lease])
        if answer.ok and answer.value[0] != holder.value:
            table.report_violation(
                CHECK_NAME, f"EXEC succeeded, but the watched {own} went from {holder.value} to {answer.value[0]}"
            )

    def audit(self, table: Table) -> Dialogue[bool]:
        answer = yield from table.command("MGET", *self.keys)
        if answer.ok and all(answer.value):
            table.report_violation(CHECK_NAME, f"both of {self.keys} are held: {answer.value}")
        return answer.ok
