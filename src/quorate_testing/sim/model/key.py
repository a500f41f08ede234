"""One key as one command sees it, with the basic operations on facts from which all commands are built."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from quorate_testing.sim.model.choices import Chooser
from quorate_testing.sim.model.facts import (
    FROM_COMMAND,
    FROM_CREATION,
    FROM_EXISTING_KEY,
    LIFETIME,
    LONG_AGO,
    NEVER,
    STRING,
    Expiry,
    Fact,
    Moment,
    is_text,
    lifetime_of,
    lifetimes_in,
    total,
    unexpired_facts,
)


class Refused(Exception):
    """The command replies with this error code, and changes nothing."""


@dataclass(slots=True)
class Step:
    """The state in which the model runs one command. The command changes `facts`."""

    write: int
    now: Moment
    conflicts: str
    had_conditions: bool
    """True if the bucket had `conflicts=none` in this round."""
    ttls_ms: dict[str, int]
    """For each key, the `ttl` of its bucket."""
    alone: bool
    """True if no other write is concurrent, so expired values cannot return."""
    inherits: bool
    """True if this write keeps the key's TTL, and a concurrent TTL change must also apply to the value it writes."""
    binds_lifetime: bool
    """True if a change of the lifetime applies only to the value that the command has seen."""
    is_edit: Callable[[int], bool]
    """Returns True if the write with this number keeps the key's lifetime."""
    first_of_round: int
    """The number of this round's first write. All replicas have the writes with lower numbers."""
    facts: set[Fact]
    unseen: list[Fact]
    """Siblings that the command has not seen. Under last-write-wins it may discard them, because they may be older."""
    overruled: set[Fact]
    """The `unseen` siblings that the command has discarded."""
    choose: Chooser
    drained: set[Fact] = field(default_factory=set)
    """The increments that this command, a GETSET or GETDEL, has returned and reset."""


class Key:
    """One key's facts as a command sees them, with the operations that read and change them."""

    def __init__(self, step: Step, name: str) -> None:
        self._step = step
        self.name = name
        self.choose = choose = step.choose
        self.all = sorted([fact for fact in step.facts if fact.key == name], key=lambda fact: fact[:4])
        """All of the key's facts, including expired ones."""
        self.live = self._without_expired_siblings(unexpired_facts(self._without_stray_lifetimes(), step.now, choose))
        """The key's facts that have not expired."""
        # Try the most recently changed type first. It is the likely one, and a wrong guess makes the search expensive.
        types = list(dict.fromkeys([fact.type for fact in reversed(self.live) if fact.type != LIFETIME]))
        self.type = choose.one_of(types) if types else ""
        """The key's type, or empty if it does not exist. If concurrent writes left several types, one hides the
        others.
        """
        self.lifetime = lifetime_of(self.live, step.now, choose) if types else None

    def _without_stray_lifetimes(self) -> list[Fact]:
        """Return the key's facts without TTL changes that applied only to a value which a put has replaced."""
        values = [fact for fact in self.all if fact.type != LIFETIME]
        if not values or not all(is_text(fact) and not self._step.is_edit(fact.write) for fact in values):
            return self.all
        puts = {fact.write for fact in values}
        stray = [one for one in lifetimes_in(self.all) if one.bound and puts.isdisjoint(one.saw)]
        return [fact for fact in self.all if fact.value not in stray]

    def _without_expired_siblings(self, facts: list[Fact]) -> list[Fact]:
        siblings = [fact for fact in facts if is_text(fact)]
        lifetimes = lifetimes_in(facts)
        if len(siblings) < 2 or all(self._step.now.surely_before(one.end) for one in lifetimes):
            return facts
        kept = self.choose.one_of(siblings)
        expired = [fact for fact in siblings if fact is not kept and self.choose.maybe()]
        return [fact for fact in facts if fact not in expired]

    # Reading.

    @property
    def end(self) -> Moment:
        """The key's expiry, or `NEVER`."""
        return self.lifetime.end if self.lifetime else NEVER

    @property
    def own_expiry(self) -> Moment | None:
        """Return the key's own expiry, or None if no command has set one."""
        return self.lifetime.end if self.lifetime and self.lifetime.own else None

    def expect(self, type: str) -> None:
        """Refuse the command with WRONGTYPE if the key has another type."""
        if self.type not in ("", type):
            raise Refused("WRONGTYPE")

    def facts(self, name: str | None = None) -> list[Fact]:
        return [fact for fact in self.live if fact.type == self.type and name in (None, fact.name)]

    def get(self, type: str, name: str = "") -> str | None:
        self.expect(type)
        facts = self.facts(name)
        return total(facts, self.choose)[0] if facts else None

    def items(self) -> dict[str, str]:
        return {name: total(self.facts(name), self.choose)[0] for name in sorted({f.name for f in self.facts()})}

    def string(self) -> tuple[str, str]:
        """The value and its content type; both empty if the key does not exist."""
        self.expect(STRING)
        return total(self.facts(), self.choose) if self.type else ("", "")

    # Writing.

    def add(self, type: str, name: str, value: Any, content_type: str = "") -> None:
        step = self._step
        expired = [fact for fact in self.all if fact not in self.live and fact in step.facts]
        if step.alone:
            self._remove(expired)
        elif any(map(is_text, expired)) and any(map(is_text, self.live)) and not self.choose.maybe():
            self._remove(filter(is_text, expired))  # Expired siblings must not get the lifetime of the live ones.
        fact = Fact(step.write, self.name, type, name, value, content_type, LONG_AGO if step.alone else step.now)
        step.facts.add(fact)
        self.live = [*self.live, fact]

    def remove(self, type: str, name: str) -> None:
        self._remove([fact for fact in self.all if (fact.type, fact.name) == (type, name)])

    def clear(self, covered: Callable[[Fact], bool] = lambda fact: True) -> None:
        """Remove the value, or as much of it as a context covers."""
        gone = [fact for fact in self.all if covered(fact)]
        if self._step.unseen and any(map(self._is_recent_ttl_change, gone)) and self.choose.maybe():
            # Keep the TTL, because a concurrent value that this command has not seen may have inherited it.
            gone = [fact for fact in gone if not self._is_recent_ttl_change(fact)]
        self._remove(gone)
        self.lifetime = None
        self._overrule_unseen()

    def _overrule_unseen(self) -> None:
        """Under last-write-wins, explore both outcomes: this write discards the unseen siblings, or leaves them."""
        if self._step.conflicts == "lww" and self._step.unseen and not self.choose.maybe():
            self._step.overruled.update(fact for fact in self._step.unseen if fact.key == self.name)

    def _is_recent_ttl_change(self, fact: Fact) -> bool:
        """True if the fact is a lifetime that a command such as EXPIRE has set in this round."""
        is_change = fact.type == LIFETIME and fact.value.rank == FROM_COMMAND and fact.value.origin != fact.write
        return is_change and fact.write >= self._step.first_of_round

    def rewrite(self, value: str, content_type: str) -> None:
        """Replace the value of an existing key, and keep its lifetime. A concurrent EXPIRE or PERSIST overrides that
        lifetime.
        """
        lifetime = self.lifetime
        assert lifetime is not None
        stays = [fact for fact in self.live if fact.value is lifetime and lifetime.own]
        self._remove([fact for fact in self.all if fact not in stays])
        self.add(STRING, "", value, content_type)
        if not (stays and self._step.alone):
            end = lifetime.end if lifetime.own else self._bucket_ttl_expiry()
            self.add(LIFETIME, "", lifetime._replace(end=end, rank=FROM_EXISTING_KEY, bound=False))

    def restore(self, facts: Iterable[Fact]) -> None:
        """Undo the removal of expired facts."""
        self._step.facts.update(facts)

    def _remove(self, facts: Iterable[Fact]) -> None:
        gone = set(facts)
        self._step.facts -= gone
        self.live = [fact for fact in self.live if fact not in gone]

    def begin(self, own_end: Moment | None, rank: int = FROM_COMMAND) -> None:
        """Give a new value its lifetime, which ends at `own_end`, or else after the bucket's `ttl`."""
        since = LONG_AGO if self._step.alone else self._step.now
        end = own_end or self._bucket_ttl_expiry()
        self.add(LIFETIME, "", Expiry(since, end, self._is_own_ttl(own_end), rank, self._step.write))

    def backdate_lifetime(self, before: Expiry) -> None:
        """Explore both outcomes: the new lifetime starts with the new value, or with the replaced one, in which case it
        also applies to concurrent writes.
        """
        if not self._step.alone and not self.choose.maybe():
            [fact] = [fact for fact in self.live if fact.type == LIFETIME and fact.write == self._step.write]
            self._remove([fact])
            self.add(LIFETIME, "", fact.value._replace(since=before.since))

    def restart_concurrent_ttl(self) -> None:
        """Explore both outcomes: a removal restarts the bucket's `ttl`, or does not. A restart is possible because the
        removal's second step counts as a write to any value that was created after its first step."""
        step = self._step
        if step.ttls_ms[self.name] and not step.alone and step.conflicts != "none" and self.choose.maybe():
            self.add(LIFETIME, "", Expiry(step.now, self._bucket_ttl_expiry(), False, FROM_EXISTING_KEY, step.write))

    def _is_own_ttl(self, end: Moment | None) -> bool:
        """True if `end` is stored as the key's own TTL. In a bucket without a `ttl`, "never" need not be stored."""
        return end is not None and (end != NEVER or bool(self._step.ttls_ms[self.name]) or not self.choose.maybe())

    def expire(self, end: Moment) -> None:
        self._replace_lifetime(end, self._is_own_ttl(end), FROM_COMMAND, self._step.binds_lifetime)

    def changed(self) -> None:
        """Update the lifetime after a write to a part of the value: keep the key's own TTL, or else restart the
        bucket's.
        """
        lifetimes = [fact for fact in self.live if fact.type == LIFETIME]
        if len(lifetimes) == len(self.live):
            self._remove(lifetimes)
            if self.type:
                self._overrule_unseen()
        elif not self.type:
            self._remove(lifetimes)
            self.begin(None, FROM_CREATION)
        elif self.lifetime is None or not self.lifetime.own:
            recent = any(
                fact.value.rank > FROM_EXISTING_KEY and fact.write >= self._step.first_of_round for fact in lifetimes
            )
            self._replace_lifetime(
                self._bucket_ttl_expiry(),
                False,
                FROM_CREATION if recent and not self._step.alone else FROM_EXISTING_KEY,
            )
        elif not self._step.alone:
            # Copy the lifetime, so that this write keeps it if a concurrent delete removes the original.
            self.add(LIFETIME, "", self.lifetime._replace(rank=FROM_EXISTING_KEY, bound=False))

    def _replace_lifetime(self, end: Moment, own: bool, rank: int, bound: bool = False) -> None:
        since = min([one.since for one in lifetimes_in(self.live)], default=LONG_AGO)
        first_write = min([fact.at for fact in self.live], default=LONG_AGO)
        ended = [one for one in lifetimes_in(self.all) if since.surely_before(one.end) and one.end <= first_write]
        if ended and not self.choose.maybe():
            since = first_write  # The key had expired unnoticed by this writer, whose write recreated it.
        origin = self.lifetime.origin if self.lifetime else self._step.write
        self._remove([fact for fact in self.live if fact.type == LIFETIME])
        saw = frozenset(fact.write for fact in self.live)
        self.add(LIFETIME, "", Expiry(since, end, own, rank, origin, saw, bound))

    def _bucket_ttl_expiry(self) -> Moment:
        ttl_ms = self._step.ttls_ms[self.name]
        return self._step.now.plus(ttl_ms) if ttl_ms else NEVER
