"""Writes a counter or collection without reading first, and corrects the write if its coordinator had missed another.

Increments, assignments and DEL have the same effect whatever the key holds, so they are sent immediately. This write is
the *first event*. If a replica holds a write that the coordinator has missed, it replies with the record that it had
before the first event. The coordinator then computes the replies again, and writes a *second event* that replaces the
missed values and corrects the TTL. The second event skips members that another write has replaced or removed since.

The reply to an assignment or DEL depends on which write came first, and clocks cannot tell a missed write from a
concurrent one. So only the key's first replica skips the read for these commands. The missed write counts as earlier,
unless it may have got the same reply (`values.crdt.claims`).

Special cases:
- Another write may replace the first event, and reach a replica before it. The first event then counts as earlier, and
  keeps its reply. If that replica also held further writes, their order is unclear, so the outcome is unknown. A put's
  second round can be such a write, so the coordinator waits until the puts that it missed have finished
  (`node.available.merging.open_puts`).
- The first event may reach a replica early, as a hint or a repair. Say it overwrites a field, and the missed write has
  removed that field. The replica's record then does not show which of the two has removed the old value. If the reply
  depends on that, it is unknown.
- A write that has read first can still race with another. It then counts as the later one, and is corrected in the same
  way.
- A request that should have been refused, such as an increment of text, is already stored, and a read may have seen it.
  So its outcome is unknown, and it loses to the write that it missed. This is rare, because a coordinator reads first
  after any sign of a failure.
- A missed put with a context may hide the collection behind a string without removing it. The request then remains
  valid, and its reply comes from the hidden elements.
- The first event's elements may expire before the second event, because of a TTL that a missed write had removed. The
  outcome is then unknown, because applying the requests again could count them twice.
"""

from collections.abc import Collection, Sequence
from typing import Final

from quorate.base.errors import CallerError, WrongType
from quorate.dynamo.requests import Outcome
from quorate.dynamo.versions.actor import member_of
from quorate.dynamo.versions.kinds import (
    has_blind_flag,
)
from quorate.dynamo.versions.record_types import TOMBSTONE, Actor, Dot, Record, VersionVector
from quorate.dynamo.versions.version_vectors import covers, join, writes_after
from quorate.values.crdt.writes import ElementWrite
from quorate.values.elements.changes import ADD, ADDED, ASSIGN, CLEAR, DELETE, RAISE, Change, is_long
from quorate.values.elements.elements import (
    EXPIRY,
    LATEST,
    elements_of,
    elements_of_type,
    expiry_elements,
    has_data_elements,
    value_elements,
)
from quorate.values.elements.merge import differences, element_sort_key
from quorate.values.expiry.key_epochs import key_epoch_of
from quorate.values.versions.algebra import resolve_last_write_wins, sync
from quorate.values.versions.write_rules import WriteRules

Reply = tuple[Outcome, ...] | CallerError | None
"""The result of one request: its outcomes, its error, or None if the outcome is unknown."""
_ACTIONS_WITHOUT_READ: Final = (ADD, ASSIGN, RAISE)


def can_skip_read(requests: Sequence[tuple[Change, ...]], at_first_replica: bool) -> bool:
    """True if these requests can skip the read, because `UncorrectedWrite.complete` can correct them later. All must
    have the same action, so that their order does not matter."""
    action = requests[0][0].action
    if action != ADD and not at_first_replica:
        return False
    if is_long(requests[0]):  # A very large write is computed in steps, and its correction cannot be.
        return False
    if action not in _ACTIONS_WITHOUT_READ:
        return all(changes == DELETE for changes in requests)
    for changes in requests:
        for change in changes:
            if change.action != action or change.conditions or change.name == EXPIRY:
                return False
    return True


def last_writer(record: Record | None, since: int) -> int:
    """The number of the node that last changed the elements of `record`, or 0 if none has after the HLC time
    `since`."""
    member = 0
    if record is not None and has_data_elements(record.elements):
        for element in record.elements:
            if element.name:
                break
            if element.time > since:
                member, since = member_of(element.actor), element.time
    return member


def put_writers(record: Record, known: VersionVector) -> list[int]:
    """Return the nodes that may have coordinated a put that the clock of `record` covers, but the clock `known` does
    not.

    A put that has lost under last-write-wins leaves only an entry in the clock. So the result includes the node of
    every actor whose counter has advanced, unless that actor has written elements.
    """
    actors = [one.actor for one in record.siblings if not covers(known, one.actor, one.counter)]
    of_elements = [element.actor for element in expiry_elements(record.elements)]
    for actor, counter in record.clock.items():
        if counter > known.get(actor, 0) and actor not in of_elements and actor not in actors:
            actors.append(actor)
    return [member_of(actor) for actor in actors]


def apply_requests(write: ElementWrite, requests: Sequence[tuple[Change, ...]]) -> list[Reply]:
    """Apply the requests in order, and return the outcomes or the error of each."""
    replies: list[Reply] = []
    for changes in requests:
        try:
            replies.append(tuple(write.apply(changes)))
        except CallerError as error:
            replies.append(error)
    return replies


def _wrongly_skipped(
    requests: Sequence[tuple[Change, ...]], first: list[Reply], informed: list[Reply]
) -> list[tuple[Change, ...]]:
    """Return each `RAISE` whose `first` outcome was 0, unless its `informed` one is too."""
    return [
        (change,)
        for changes, before, after in zip(requests, first, informed, strict=True)
        for at, change in enumerate(changes)
        if isinstance(before, tuple) and not before[at] and not (isinstance(after, tuple) and not after[at])
    ]


def _allow_hidden_type(kind: bytes, informed: ElementWrite, second: ElementWrite) -> None:
    """If a missed put has hidden a collection of type `kind` behind a string, let the replayed write (`informed`) and
    the correction (`second`) change that collection anyway.

    This applies only if the put had a context. A put without a context removes the collection, so only concurrent
    writes can remain, and their replies need no correction.
    """
    has_context = not any(has_blind_flag(one.kind) for one in informed.event.found.siblings[-1:])
    if has_context and informed.buffer.allow_hidden_type(kind):
        second.buffer.allow_hidden_type(kind)


class UncorrectedWrite:
    """A write that was sent to the replicas, and must be corrected if they report writes that it missed. It turned the
    record `built_on` into `sent`."""

    def __init__(self, write: ElementWrite, built_on: Record, sent: Record, replies: list[Reply]) -> None:
        self.dot = write.dot
        self.time = write.event.time
        self.now_ms = write.event.now_ms
        self.built_on = built_on
        self.sent = sent
        self.replies = replies
        self.remote_members: Collection[int] = ()
        """The cluster members in other regions. They may have acknowledged writes that have not arrived here yet."""

    def complete(
        self, second: ElementWrite, requests: Sequence[tuple[Change, ...]], held: Sequence[Record], rules: WriteRules
    ) -> list[Reply]:
        """Apply the correction to `second`, and return the final replies.

        `second` is a new write on the merge of all records received so far. `held` are the records that other nodes had
        when the first event reached them. A DEL that missed nothing leaves `second` unchanged, because deleting again
        would remove only later writes.
        """
        before = self._record_before(held, rules)
        informed = ElementWrite(before, self.dot[0], self.time, self.now_ms, rules)
        _allow_hidden_type(requests[0][0].name[:1], informed, second)
        replies = apply_requests(informed, requests)
        other_replies = self._replies_after_hidden_removals(requests, held, rules) or replies.copy()
        replaces = self._misses_values(before, requests)
        overtaken = self._overwritten_names(second, requests)
        withdrawn = 0
        for place, changes in enumerate(requests):
            reply, first = replies[place], self.replies[place]
            assert isinstance(first, tuple), "a request that is refused waits for a read"
            if resets := [record for record in held if self._is_replaced_in(record, changes)]:
                has_missed_more = any(writes_after(record.clock, self.sent.clock) > 1 for record in resets)
                replies[place] = None if has_missed_more else first
            elif isinstance(reply, tuple):
                is_certain = reply == other_replies[place]
                replies[place] = self._choose_outcomes(changes, first, reply, held, before) if is_certain else None
                # Apply the changes again to replace missed values. If a DEL now removes any, its reply becomes 1.
                again = tuple([one for one in changes if one.name not in overtaken])
                if replaces and again and apply_requests(second, [again]) == [(1,)] and changes == DELETE:
                    replies[place] = (1,)
            elif not self._should_have_been_refused(changes[0], reply, informed):
                replies[place] = first
            else:
                replies[place] = None
                # Undo the request, or its elements would hide the acknowledged value of the other type.
                if isinstance(reply, WrongType):
                    withdrawn += 1
                    for change in changes:
                        second.buffer.undo_event(change.name, self.dot)
        if requests[0] == DELETE:
            return replies
        if requests[0][0].action == RAISE and not withdrawn:
            # The first event skipped items that changed nothing. Add those that matter given the missed writes.
            apply_requests(second, _wrongly_skipped(requests, self.replies, replies))
        second.event.expiry_ms, second.event.own = informed.event.expiry_ms, informed.event.own
        second.event.restarts_ttl = withdrawn < len(requests)
        second.buffer.changed = True
        return [None for _ in replies] if self._expired_wrongly(second, informed) else replies

    def _record_before(self, held: Sequence[Record], rules: WriteRules, unrestored: Sequence[Record] = ()) -> Record:
        """The key with the missed writes, but without the first event. In the records `unrestored`, what that event has
        replaced stays removed."""
        before = self.built_on
        for record in held:
            before = sync(before, self._without_event(record, restores=record not in unrestored))
        return resolve_last_write_wins(before) if rules.last_write_wins else before

    def _replies_after_hidden_removals(
        self, requests: Sequence[tuple[Change, ...]], held: Sequence[Record], rules: WriteRules
    ) -> list[Reply] | None:
        """The replies if the missed writes have removed all that the first event replaced. None if the records show
        what they have removed, as they always do for counters."""
        if requests[0][0].action == ADD:
            return None
        shown = self.sent.clock
        for record in held:
            if not covers(record.clock, *self.dot):
                shown = join(shown, record.clock)
        unclear = [record for record in held if self._may_hide_removal(record, shown, requests[0] == DELETE)]
        if not unclear:
            return None
        write = ElementWrite(self._record_before(held, rules, unclear), self.dot[0], self.time, self.now_ms, rules)
        return apply_requests(write, requests)

    def _may_hide_removal(self, record: Record, shown: VersionVector, is_delete: bool) -> bool:
        """True if `record` has a write of this region beyond `shown`, which may have preceded the first event."""
        # A later write replaces the event's TTL element. A DEL has none, and its tombstone may lose to an earlier one.
        is_latest = is_delete or any(self._is_own(one.dot) for one in expiry_elements(record.elements))
        return is_latest and any(
            counter > shown.get(actor, 0) and actor != self.dot[0] and member_of(actor) not in self.remote_members
            for actor, counter in record.clock.items()
        )

    def _is_replaced_in(self, record: Record, changes: tuple[Change, ...]) -> bool:
        """True if a later write in `record` has removed all elements that the event wrote for `changes`."""
        if not covers(record.clock, *self.dot):
            return False
        return all(
            self._has_element(self.sent, change.name) and not self._has_element(record, change.name)
            for change in changes
        )

    def _is_own(self, dot: Dot) -> bool:
        """True for each dot of the first event. It has further ones for shards, TTLs and copies in an expired epoch."""
        return dot[0] == self.dot[0] and self.dot[1] <= dot[1] <= self.sent.clock.get(dot[0], 0)

    def _has_element(self, record: Record, name: bytes) -> bool:
        return any(element.dot == self.dot for element in elements_of(record.elements, name))

    def _overwritten_names(self, second: ElementWrite, requests: Sequence[tuple[Change, ...]]) -> set[bytes]:
        """The names of the elements that the first event assigned, and a later write has replaced or removed. The
        second event must not assign them again."""
        found, names = second.event.found, {one.name for changes in requests for one in changes if one.action == ASSIGN}
        standing = [
            element
            for name in names
            for elements in (found.elements, found.expired)
            for element in elements_of(elements, name)
        ]
        return names - {element.name for element in standing if element.dot == self.dot}

    def _expired_wrongly(self, second: ElementWrite, informed: ElementWrite) -> bool:
        """True if the event's elements have expired, although the TTL that they should have had is still running."""
        if not any(
            element.actor == self.dot[0] and element.time == self.time for element in second.event.found.expired
        ):
            return False
        expiry_ms = informed.event.expiry_after_write()
        return not 0 < expiry_ms <= second.event.now_ms and expiry_ms != key_epoch_of(self.sent, self.now_ms).expiry_ms

    def _without_event(self, record: Record, restores: bool) -> Record:
        """Undo the first event in another replica's `record`, if it had already arrived there by another route. With
        `restores`, put back what it has replaced. The result is never stored."""
        if not covers(record.clock, *self.dot):
            return record
        old = self.built_on if restores else Record({}, [])
        replaced, written = differences(old.elements, self.sent.elements)
        # An element in both lists is a counter that the event only marked as reset. Do not count it as replaced.
        places = {element_sort_key(element) for element in written}
        replaced = [element for element in replaced if element_sort_key(element) not in places]
        # A missed SET or DEL has ended the older TTL, of which `LATEST` holds a copy.
        ended = max([one.time for one in record.siblings if not covers(self.sent.clock, *one.dot)], default=0)
        replaced = [element for element in replaced if element.name != LATEST or element.time > ended]
        elements = sorted(
            [element for element in record.elements if not self._is_own(element.dot)] + replaced, key=element_sort_key
        )
        siblings = [one for one in record.siblings if one.dot != self.dot]
        siblings += [one for one in old.siblings if one.dot not in [kept.dot for kept in self.sent.siblings]]
        return Record(record.clock, sorted(siblings, key=lambda one: one.dot), tuple(elements))

    def _misses_values(self, before: Record, requests: Sequence[tuple[Change, ...]]) -> bool:
        """True if `before` holds a value that the first event should have replaced, but had not seen."""
        action, known = requests[0][0].action, self.built_on.clock
        if action == CLEAR:
            dots = [one.dot for one in before.siblings if one.kind != TOMBSTONE]
            dots += [element.dot for element in expiry_elements(before.elements) + value_elements(before.elements)]
            return any(not covers(known, *dot) for dot in dots)
        if action != ASSIGN:
            return False
        names = [change.name for changes in requests for change in changes]
        return any(not covers(known, *element.dot) for name in names for element in elements_of(before.elements, name))

    def _should_have_been_refused(self, change: Change, error: CallerError | None, informed: ElementWrite) -> bool:
        """True if `change`, which is already stored, should have been refused.

        `error` came from applying it again after the missed writes. A type error counts only if the key had no elements
        of the change's type, not even hidden ones. Any other error counts only for an increment.
        """
        if isinstance(error, WrongType):
            return not elements_of_type(informed.event.found.elements, change.name[:1])
        return change.action == ADD

    def _later_events(self, change: Change, held: Sequence[Record]) -> list[Dot]:
        """Return the dots of the writes in `held` that were made by nodes which had already received the first
        event."""
        dots: list[Dot] = []
        for record in held:
            if not covers(record.clock, *self.dot):
                continue
            if change.action == ASSIGN and self._has_element(record, change.name):
                continue  # The first event's element is still there, so no assignment in this record came after it.
            dots += [dot for dot, time in self._missed_events_affecting(change, record) if time > self.time]
        return dots

    def _missed_events_affecting(self, change: Change, record: Record) -> list[tuple[Dot, int]]:
        """The dots and times of the missed events in `record` that affect the reply to `change`."""
        elements = record.elements if change.action == CLEAR else elements_of(record.elements, change.name)
        events = [(element.dot, element.time) for element in elements]
        if change.action == CLEAR:
            events += [(one.dot, one.time) for one in record.siblings]
        return [(dot, time) for dot, time in events if not (self._is_own(dot) or covers(self.built_on.clock, *dot))]

    def _choose_outcomes(
        self,
        changes: tuple[Change, ...],
        first: tuple[Outcome, ...],
        informed: tuple[Outcome, ...],
        held: Sequence[Record],
        before: Record,
    ) -> tuple[Outcome, ...]:
        """For each change, choose between its `first` outcome and the `informed` one, which accounts for missed writes.

        If two coordinators add the same member concurrently, each learns of the other's write, and both clients could
        be told that it already existed. So `first` is kept if all missed writes came after this write. Timestamps
        decide that order only for writes from other regions (`remote_members`). Within this region they cannot be
        trusted: with clock skew, a write can have a later timestamp and yet have finished earlier.
        """
        outcomes = list(informed)
        for place, change in enumerate(changes):
            if change.action == ADD or not (first[place] == ADDED if change.action == ASSIGN else first[place]):
                continue
            followers, events = self._later_events(change, held), self._missed_events_affecting(change, before)
            if events and all(dot in followers or self._precedes_remote_write(dot[0], time) for dot, time in events):
                outcomes[place] = first[place]
        return tuple(outcomes)

    def _precedes_remote_write(self, actor: Actor, time: int) -> bool:
        return member_of(actor) in self.remote_members and (self.time, self.dot[0]) < (time, actor)
