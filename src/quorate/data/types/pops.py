"""Chooses and removes members of a collection, as SPOP and ZPOPMIN do.

In a `conflicts=none` bucket, each member goes to exactly one client. In an always-writable bucket, a client gets only
the members that the key's coordinator has removed for it under a lease, and chooses again if there were none. Clients
of one node choose different members, so one write can serve them all.
"""

from collections.abc import Callable, Iterable, Set
from functools import partial
from typing import Final

from quorate.base.failure import Code, Failure
from quorate.base.limits import ELEMENTS_MAX
from quorate.data import slices
from quorate.data.keys import Key
from quorate.data.run_command import outcome_of
from quorate.data.session import Failed, Operation, Session
from quorate.data.transactions.runner import atomically_if_possible
from quorate.data.types import elements
from quorate.dynamo.requests import Outcome
from quorate.values.collections.members import Members
from quorate.values.elements.changes import POP, REMOVE, Change

type Choose[T] = Callable[[Members, Set[bytes]], dict[bytes, T]]
"""A callback that chooses the members to pop, skipping the names in its second argument. It returns a map from each
chosen name to the result for the client."""
type Rescore[T] = Callable[[T, bytes], T]
"""Updates a result with the score that its member had at removal, which may have changed since the read."""

ATTEMPTS_MAX: Final = 100
_POPPED_BY_OTHERS: Final = Failure("overloaded", "other clients popped the chosen members first; try again", [], 10)


async def take[T](
    session: Session, key: Key, kind: bytes, chooser: Callable[[Session], Choose[T]], rescore: Rescore[T] | None = None
) -> list[T]:
    """Choose and remove members, and retry if other clients took them first. `chooser` is called for each attempt."""

    async def attempts(session: Session) -> list[T]:
        taken = session.database.taken if session.workspace is None else {}

        def reader(choose: Choose[T], found: Members) -> dict[bytes, T]:
            # If other pops have already chosen all members, choose among those anyway, because the other pops may fail.
            return choose(found, taken.get(key, frozenset())) or choose(found, frozenset())

        for _ in range(ATTEMPTS_MAX):
            chosen = await elements.look(session, key, kind, partial(reader, chooser(session)), before_write=True)
            if not chosen:
                return []
            if removed := await _remove(session, key, list(chosen), taken):
                return _collect_pop_results(chosen, rescore, removed)
        raise Failed(_POPPED_BY_OTHERS)

    return await atomically_if_possible(session, [key], attempts)


async def take_many[T](
    session: Session,
    key: Key,
    count: int,
    choose: Callable[[Session, int], Operation[list[tuple[bytes, T]]]],
    rescore: Rescore[T] | None = None,
) -> list[T]:
    """Pop up to `count` members, and let other requests run during a large pop. `choose(session, n)` returns up to n
    candidates, each as (element name, result for the client)."""
    count = min(count, ELEMENTS_MAX)

    async def attempts(session: Session) -> list[T]:
        taken = session.database.taken if session.workspace is None else {}
        for _ in range(ATTEMPTS_MAX):
            found = await choose(session, count + len(taken.get(key, ())))
            others = taken.get(key, frozenset())
            chosen = dict(([one for one in found if one[0] not in others] or found)[:count])
            if not chosen:
                return []
            if removed := await _remove(session, key, list(chosen), taken):
                return await slices.map_in_steps(session, removed, partial(_collect_pop_results, chosen, rescore))
        raise Failed(_POPPED_BY_OTHERS)

    return await atomically_if_possible(session, [key], attempts)


def _collect_pop_results[T](
    chosen: dict[bytes, T], rescore: Rescore[T] | None, removed: Iterable[tuple[bytes, Outcome]]
) -> list[T]:
    return [
        rescore(chosen.pop(name), outcome) if rescore and isinstance(outcome, bytes) else chosen.pop(name)
        for name, outcome in removed
    ]


async def _remove(
    session: Session, key: Key, names: list[bytes], taken: dict[Key, frozenset[bytes]]
) -> list[tuple[bytes, Outcome]]:
    """Remove `names`, and return those that were still there, with their outcomes. During the write, `taken` lists
    them, so that this node's other pops choose different members."""
    action = REMOVE if session.is_consensus_key(key) else POP
    others = taken.get(key, frozenset())
    own = frozenset(names) - others
    taken[key] = others | own
    outcomes = await outcome_of(session, elements.change(session, key, [Change(action, name) for name in names]))
    if left := taken.pop(key, frozenset()) - own:
        taken[key] = left
    if isinstance(outcomes, Failure):
        if outcomes.code is Code.TAKEN_BY_ANOTHER and session.connected:
            return []
        raise Failed(outcomes)
    return [removed for removed in zip(names, outcomes, strict=True) if removed[1]]
