"""The second round of a put that is to replace everything: when it is needed, and what it is told.

A put without a context replaces whatever is there; in a last-write-wins bucket every put does. Its coordinator makes it
replace what it holds itself, and has it stored by the others. Two puts one after the other, each acknowledged, must
leave the second, so the coordinator has to learn of what it does not hold: with W + W > N one of the W nodes that
acknowledge the new put holds the old one. Such a node stores the new record and answers `Conflict` in place of a
`WriteReply`: the put's event is not alone there, or has lost to a later time. When W nodes have answered, and one of
them so, the coordinator sends the put once more, before it answers the client (`node.router`):

- *The same event with a larger clock*, if it is later than all that it was told of. Who has seen it meanwhile and
  replaced it stays in the right: the event is known there.
- *Else a new event*, later than all of it, that replaces the first one too. The first one may have lost by its time and
  be gone on some replicas; sent again with another time, it would be taken for overwritten there. The new event has the
  next number of the same put (`causality.version_vectors`), so that a writer who was shown the first one replaces this
  one as well, where its coordinator holds it. If that write and the new event do not meet, both stand. A put also
  becomes a new event if it has more writes to name that end with it (`Sibling.ended`). A writer who has read the key
  after a concurrent put replaced the first event has not seen the value, and leaves the new event (`Context.shown`).
- *Nothing new*, if its event has been replaced here meanwhile, by something that is later than all that it was told of:
  what the put had to replace is marked as replaced. If that something is earlier, the put is done once more. So is a
  put that has lost by its time to a value that it has to replace, even if elements were changed since, and one that was
  replaced by a late attempt, which only a value that it has to replace keeps hidden.
- *Nothing at all*, if somebody has replaced or deleted another attempt at it, or a node held it beside elements, which
  may be newer. Its outcome is unknown.

A new event has the name of the put (`name_of_put`). GETDEL, GETSET and RENAME record the names of the values that they
take, so such an event stays hidden behind them, in whatever order the two arrive. If the coordinator knows of the
taker, it makes no new event. Edits of a string and writes with a context name the recent puts that they have read in
the same way (`unfinished_puts`). Those names come from dots, or from operation ids, so that they also end the retries
of a put.

It never speaks for another put. That one may have been acknowledged and replaced in the meantime, elsewhere.

Why two puts that hear of each other do not remove each other: an event is only ever replaced by a later one. Of all
events of a key the latest is therefore never replaced.

One second round is enough. What W nodes did not hold in the first was not acknowledged when the put began; what turns
up later is concurrent with it, and stands beside it or wins by time as such. For the same reason nothing is done about
a `Conflict` that comes after the client's answer: what it tells of may be younger than that.

A replica may hear of the put from others first, and hold elements beside it when the put itself arrives. It leaves them
out of its answer only if the coordinator knew everything that the replica knew before it heard of the put
(`node.crdt.arrivals`).

A write of elements that has not read first asks as well. A node that knows anything which the coordinator does not
answers with the record that it held before. The second round is another one then: `node.crdt.operation`.

If the time is over between the rounds, or the second finds too few nodes, the outcome is unknown: W nodes hold the
event. A retry with the same operation id finds it standing alone here and sends it again, which leads to the same
question. If the ring changes in the first round, that begins again, and asks again; in the second, what it has to
replace is known. Fallbacks answer for the hints that they keep of the key for any home, so puts of a partition's
smaller side replace each other too, as far as they meet.

A replica that holds just what the coordinator built on has nothing to compare, which is the usual case: there the rule
costs nothing. Rejected: reading before each put without a context (a round trip for each, and still a race).
"""

from __future__ import annotations

from msgspec.structs import replace

from quorate.dynamo.quorum.messages import FLAG_CHANGES_ELEMENTS, FLAG_KEEPS_ELEMENTS
from quorate.dynamo.versions.dotted_version_vectors import winner
from quorate.dynamo.versions.record import Context, Record, Sibling, VersionVector
from quorate.dynamo.versions.record_types import EXPIRY_CHANGED, TOMBSTONE
from quorate.dynamo.versions.version_vectors import covers, descends
from quorate.node.crdt.elements import has_names, latest_time
from quorate.node.crdt.merge import before_each
from quorate.node.crdt.sums import observed_resets_for, observed_resets_in
from quorate.node.retries.attempts import has_operation, latest_of, lists_as_ended
from quorate.node.versions.contexts import context_of
from quorate.storage.element_types import CONTEXT_MARKS_MAX


def beside(own: Sibling, record: Record, last_write_wins: bool, elements_follow: bool) -> Context | None:
    """What stands in `record` beside `own`, the event of a put that was to replace everything, or has beaten it there.

    None: nothing does, or (where siblings are kept) a writer that has seen `own` has replaced it already,
    and no elements may be older. `elements_follow`: the elements came after `own`, and are not for it to replace.
    """
    others = [sibling for sibling in record.siblings if sibling.dot != own.dot]
    if not others and own in record.siblings and elements_follow:
        return None
    has_elements = has_names(record.elements)
    is_replaced = len(others) == len(record.siblings) and not last_write_wins
    if not (others or has_elements) or (is_replaced and (elements_follow or not has_elements)):
        return None
    ended = [operation for sibling in others for operation in sibling.ended if operation != own.operation]
    if lists_as_ended(record, own.operation):
        ended.append(own.operation)
    time = max([latest_time(record.elements), *[sibling.time for sibling in others]])
    marks = [mark for mark in observed_resets_in(record.elements) if mark.reset] + observed_resets_for(record.elements)
    return Context(record.clock, time, 0, latest_of(tuple(ended)), tuple(marks[:CONTEXT_MARKS_MAX]))


Told = tuple[Context, bytes]
"""`Conflict.others` and `.held`."""


def told(
    flags: int,
    own: Record,
    merged: Record,
    body: bytes,
    last_write_wins: bool,
    held: Record,
    known_before: VersionVector | None = None,
) -> Told | None:
    """What the writer of `own` has to hear from a node that has made `merged` of it and the record `held`, if anything.

    `flags`: of the write. `body`: `held`, encoded. `known_before`: the node's clock when it first heard of the put, or
    None if it cannot tell.
    """
    if flags & FLAG_CHANGES_ELEMENTS:
        return None if merged is own and not _drops_a_lifetime(own, held) else (context_of(merged), body)
    if len(own.siblings) != 1:
        return None
    if flags & FLAG_KEEPS_ELEMENTS:
        merged = Record(before_each(merged.elements, merged.clock), merged.siblings)
    put = own.siblings[0]
    is_overtaken = covers(held.clock, *put.dot)
    elements_follow = is_overtaken and known_before is not None and descends(own.clock, known_before)
    others = beside(put, merged, last_write_wins, elements_follow)
    if others is None:
        return None
    if has_names(merged.elements) and _may_be_built_on(put, held, last_write_wins):
        # Coordinators of every release give up at the put's id, even the 0 of a put without one. So it is never stored.
        others = replace(others, ended=latest_of((*others.ended, put.operation)))
    return others, b""


def _may_be_built_on(own: Sibling, held: Record, last_write_wins: bool) -> bool:
    """True if elements in `held` may have been written after the put `own` took effect, so it must not remove them."""
    if has_operation(held, own.operation) is not None:
        return True
    if not last_write_wins and covers(held.clock, *own.dot) and all(one.dot != own.dot for one in held.siblings):
        return True  # A writer that had seen it has replaced it.
    return bool(held.siblings) and winner(held.siblings).dot == own.dot and latest_time(held.elements) > own.time


def _drops_a_lifetime(own: Record, held: Record) -> bool:
    """A change of a string's lifetime has no dot, so a writer that removes the string may have missed one."""
    for sibling in held.siblings:
        has_lifetime = sibling.kind >= EXPIRY_CHANGED or (sibling.expiry_ms > 0 and sibling.kind != TOMBSTONE)
        if has_lifetime and sibling not in own.siblings:
            return True
    return False
