"""A key is a set of facts. A write removes some facts that it sees, and adds new ones.

Concurrent writes merge by one rule: a fact holds if some write added it and none removed it. So every increment counts
until a reset has seen it, and a member that was added concurrently survives its removal.

Where timestamps choose a winner among concurrent facts, the model allows any of them to win.
"""

from collections.abc import Collection, Iterable
from math import inf
from typing import Any, Final, NamedTuple

from quorate_testing.sim.model.choices import Chooser

STRING: Final = "string"
HASH: Final = "hash"
SET: Final = "set"
SORTED_SET: Final = "zset"
HYPERLOGLOG: Final = "hyperloglog"
LIST: Final = "list"
LIFETIME: Final = "lifetime"


class Moment(NamedTuple):
    """A time in Unix milliseconds that is only known to lie between two bounds."""

    earliest: float
    latest: float

    def plus(self, milliseconds: float) -> Moment:
        return Moment(self.earliest + milliseconds, self.latest + milliseconds)

    def surely_before(self, other: Moment) -> bool:
        return self.latest < other.earliest

    def is_before(self, other: Moment, choose: Chooser) -> bool:
        return self.surely_before(other) or (not other.surely_before(self) and choose.maybe())


NEVER: Final = Moment(inf, inf)
LONG_AGO: Final = Moment(0, 0)

# The rank of a *lifetime*, the fact that holds a key's expiry. Among concurrent lifetimes, the higher rank wins.
FROM_EXISTING_KEY: Final = 0
"""The lifetime comes from a write to an existing key, which keeps the key's own TTL or restarts the bucket's."""
FROM_CREATION: Final = 1
"""The lifetime comes from a write that created the key."""
FROM_COMMAND: Final = 2
"""The lifetime comes from SET, or from a command such as EXPIRE or PERSIST."""


class Expiry(NamedTuple):
    """A key's lifetime: when it ends, and which write set it."""

    since: Moment
    """When the value that this lifetime applies to was created."""
    end: Moment
    own: bool
    """True if the key has its own TTL. False if it has the bucket's `ttl`, which every write restarts."""
    rank: int
    origin: int
    """The number of the write that created the value."""
    saw: frozenset[int] = frozenset()
    """The numbers of the writes whose facts the key held when this lifetime was set."""
    bound: bool = False
    """True if this lifetime applies only to the value that its command saw, and not to a concurrent replacement."""


class Fact(NamedTuple):
    """One part of a key's state that a write has added: a value, an element, an increment or a lifetime."""

    write: int
    key: str
    type: str
    name: str
    """The field or member."""
    value: Any
    """The fact's content: an increment (`int`), a string, the elements of a list, or an `Expiry`."""
    content_type: str
    at: Moment


class State(NamedTuple):
    """The facts that one command sees."""

    facts: frozenset[Fact] = frozenset()
    removed: frozenset[Fact] = frozenset()
    drained: frozenset[Fact] = frozenset()
    """The increments that this command itself has returned and reset."""

    def merge(self, other: State) -> State:
        removed = self.removed | other.removed
        return State((self.facts | other.facts) - removed, removed)


def unexpired_facts(facts: list[Fact], now: Moment, choose: Chooser) -> list[Fact]:
    """Return the facts that have not expired. When the key's longest lifetime ends, all facts that were written before
    that moment expire."""
    lifetimes = lifetimes_in(facts)
    strings = any(is_text(fact) for fact in facts)
    for lifetime in sorted(lifetimes, key=lambda one: one.end, reverse=True):
        if lifetime.end == NEVER or not lifetime.end.is_before(now, choose):
            continue
        if not any(
            _lifetime_outlasts(other, lifetime, strings, choose) for other in lifetimes if other is not lifetime
        ):
            return _facts_surviving_expiry(lifetime, facts, choose)
    return facts


def without_expired_keys(facts: frozenset[Fact], now: Moment) -> frozenset[Fact]:
    """Return `facts` without the keys that have certainly expired since their last write."""
    left: list[Fact] = []
    for key in {fact.key for fact in facts}:
        own = [fact for fact in facts if fact.key == key]
        end = max([one.end for one in lifetimes_in(own)], key=lambda one: one.latest, default=NEVER)
        if not (end.surely_before(now) and all(fact.at.surely_before(end) for fact in own)):
            left += own
    return frozenset(left)


def _facts_surviving_expiry(lifetime: Expiry, facts: list[Fact], choose: Chooser) -> list[Fact]:
    # Compare by write, not by time: the commands of one MULTI have the same time bounds, and the expiry can fall
    # between them.
    times = {fact.write: fact.at for fact in facts}
    late = {write: lifetime.end.is_before(at, choose) for write, at in times.items()}
    left = [fact for fact in facts if late[fact.write] and fact.value is not lifetime]
    # An increment that was concurrent with the TTL command may survive the expiry, as it survives a delete, if its
    # counter is incremented again afterwards.
    counting = {_counter_added_to(fact) for fact in left if lifetime.own} - {None}
    # If the key has expired before, an increment from before the current value was created cannot survive.
    is_first = not any(other.end.surely_before(lifetime.since) for other in lifetimes_in(facts))
    unseen = [
        fact
        for fact in facts
        if _counter_added_to(fact) in counting and not late[fact.write]
        if fact.at != LONG_AGO and fact.write not in lifetime.saw
        if is_first or not fact.at.surely_before(lifetime.since)
    ]
    return left + [fact for fact in unseen if choose.maybe()]


def _counter_added_to(fact: Fact) -> tuple[str, str] | None:
    """Return the counter or the HyperLogLog that `fact` adds to."""
    if fact.type == HYPERLOGLOG:
        return fact.type, ""
    return (fact.type, fact.name) if isinstance(fact.value, int) else None


def lifetime_of(facts: list[Fact], now: Moment, choose: Chooser) -> Expiry | None:
    """Return the lifetime of the unexpired facts. If there are concurrent lifetimes, the longest wins."""
    lifetimes = [one for one in lifetimes_in(facts) if not one.end.surely_before(now)]
    strings = any(is_text(fact) for fact in facts)
    best = [one for one in lifetimes if not any(_lifetime_surely_wins(other, one, strings) for other in lifetimes)]
    return choose.one_of(best or lifetimes) if lifetimes else None


def _lifetime_outlasts(one: Expiry, other: Expiry, strings: bool, choose: Chooser) -> bool:
    if _lifetime_surely_wins(other, one, strings) or other.end.surely_before(one.since):
        return False
    if one.end.surely_before(other.end):
        return False
    return (_lifetime_surely_wins(one, other, strings) and one.since.surely_before(other.end)) or choose.maybe()


def _lifetime_surely_wins(one: Expiry, other: Expiry, strings: bool) -> bool:
    if strings and one.origin != other.origin:
        return False  # Siblings keep their own lifetimes.
    if one.rank == FROM_COMMAND and (one.own or one.end == NEVER) and other.rank == FROM_EXISTING_KEY:
        return True
    comparable = one.rank == FROM_COMMAND or not (one.own or other.own)
    return comparable and other.end.surely_before(one.end)


def lifetimes_in(facts: Iterable[Fact]) -> list[Expiry]:
    return [fact.value for fact in facts if fact.type == LIFETIME]


def is_text(fact: Fact) -> bool:
    """True if the fact is a sibling of a plain value."""
    return fact.type == STRING and isinstance(fact.value, str)


def is_number(text: str) -> bool:
    return text.removeprefix("-").isdigit()


def total(facts: Collection[Fact], choose: Chooser) -> tuple[str, str]:
    """Return the value and content type of a string, field or score: one assigned value plus all increments."""
    assigned = [fact for fact in facts if isinstance(fact.value, str)]
    increments = [fact.value for fact in facts if isinstance(fact.value, int)]
    if not assigned:
        return str(sum(increments)), "application/json"
    latest = choose.one_of(assigned)
    if not increments or not is_number(latest.value):
        return latest.value, latest.content_type
    return str(int(latest.value) + sum(increments)), "application/json"
