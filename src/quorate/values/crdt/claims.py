"""Decides whether the reply to a write without a lease can be trusted, if two nodes have coordinated its key.

A *claim* is a write whose reply programs rely on: the number of an increment, "added" for a member or field, or
"deleted" for a key. A *rival* is a write of this region that the claim's coordinator had not seen, and that may have
got the same reply.

Each replica that stores a claim reports the rivals that it holds. The reply is sent only if the acknowledging majority
has reported none. Two majorities share a replica, so of two claims with a reply, one has seen the other.

A second round may correct the reply for the reported writes (`values.crdt.missed_writes`). But two coordinators could
each count the other's write as earlier. So the corrected reply is a new claim, which the majority of the second round
must confirm in the same way. It also fails if a rival has built on the first round, and so may have counted it.

A claim that fails is still stored, and counts once. Only its reply is unknown. To keep that rare, a key has one
coordinator, and two take turns (`node.available.leases.contested_keys`).

Rejected: a lease for every claim, which makes an increment cost 1.5 times as much.
"""

from collections.abc import Callable
from typing import Final

from quorate.dynamo.versions.actor import member_of
from quorate.dynamo.versions.record_types import TOMBSTONE, Actor, Dot, Record, VersionVector
from quorate.dynamo.versions.version_vectors import covers, join
from quorate.values.elements.changes import ADD, ASSIGN, ASSIGN_EXPIRING, DELETE, RAISE, Change, is_long
from quorate.values.elements.elements import EXPIRY, elements_of, expiry_elements
from quorate.values.pages.layout import is_paged

_CLAIMING_ACTIONS: Final = (ADD, ASSIGN, ASSIGN_EXPIRING, RAISE)


def is_claim(changes: tuple[Change, ...]) -> bool:
    first = changes[0]
    return (first.action in _CLAIMING_ACTIONS and first.name != EXPIRY) or changes == DELETE


class Rivals:
    """Finds the writes in a record that the clock `known` lacks. `is_near` is True for the members of this region."""

    def __init__(self, known: VersionVector, is_near: Callable[[int], bool]) -> None:
        self._known: Final = known
        self._is_near: Final = is_near

    def beyond(self, records: list[Record]) -> Rivals:
        """The rivals that none of these `records` has."""
        known = self._known
        for record in records:
            known = join(known, record.clock)
        return Rivals(known, self._is_near)

    def has_any_write(self, record: Record) -> bool:
        return any(self._is_unseen(actor, counter) for actor, counter in record.clock.items())

    def has_element_write(self, record: Record) -> bool:
        return any(self._is_unseen(one.actor, one.counter) for one in expiry_elements(record.elements))

    def may_have_built_on(self, record: Record, dot: Dot, time: int) -> bool:
        """True if a rival in `record` may have seen the write with this `dot` and HLC `time`."""
        if not covers(record.clock, *dot):
            return False
        return any(
            one.time > time and self._is_unseen(one.actor, one.counter) for one in expiry_elements(record.elements)
        )

    def contest_first_reply(self, record: Record, changes: tuple[Change, ...]) -> bool:
        """True if a rival in `record` may have changed what the claim `changes` has changed."""
        if changes == DELETE or is_long(changes) or is_paged(record):
            return self.contest_corrected_reply(record, changes)
        names = [change.name for change in changes if change.name != EXPIRY]
        return any(
            self._is_unseen(one.actor, one.counter) for name in names for one in elements_of(record.elements, name)
        )

    def contest_corrected_reply(self, record: Record, changes: tuple[Change, ...]) -> bool:
        """Like `contest_first_reply`, but any element counts, because a rival's second round may change none of the
        claim's."""
        if changes != DELETE:
            return self.has_element_write(record)
        return any(one.kind == TOMBSTONE and self._is_unseen(one.actor, one.counter) for one in record.siblings)

    def _is_unseen(self, actor: Actor, counter: int) -> bool:
        return self._known.get(actor, 0) < counter and self._is_near(member_of(actor))
