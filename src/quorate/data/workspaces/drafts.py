"""A draft records what a transaction has written to one key. `draft_puts` turns it into a single put."""

from msgspec.structs import replace

from quorate.base.keyspace import key_hash
from quorate.base.limits import CHANGES_PER_STEP_MAX
from quorate.base.steps import Divided
from quorate.data.ttls import BUCKET, expiry_after
from quorate.data.workspaces.element_list import ElementList
from quorate.dynamo.requests import GetResult, Outcome, PutResult
from quorate.dynamo.versions.record import Record
from quorate.values.consensus.next_values import ConsensusValue
from quorate.values.elements.changes import ASSIGN, CLEAR, EXCHANGE, Change
from quorate.values.elements.elements import COUNTER, EXPIRY, value_elements
from quorate.values.expiry.key_epochs import has_live_value
from quorate.values.pages.layout import join_elements
from quorate.values.pages.long_edits import build_tree_in_steps
from quorate.values.pages.page_set import PageSet
from quorate.values.plain.results import get_result, record_of
from quorate.values.request_parts import changes_of
from quorate.values.requests import DataWrite, PutRequest
from quorate.values.versions.contexts import context_of


class Draft:
    """A key's state inside a transaction. Each write makes a new draft, so a savepoint only keeps the previous one."""

    __slots__ = ("changed", "changes", "edits", "element_list", "expiry_ms", "record", "replaced", "written")

    def __init__(self, record: Record | None, written: bool, replaced: bool, expiry_ms: int) -> None:
        self.record = record
        """The key as the next command sees it."""
        self.written = written
        """True if the transaction has written the key."""
        self.replaced = replaced
        """True if the key was absent, replaced or deleted, so that neither its old value nor its TTL remains."""
        self.expiry_ms = expiry_ms
        """The expiry that a command has set; `BUCKET` if none has."""
        self.changes: list[Change] = []
        self.changed = 0
        """How many items at the start of `changes` belong to this draft. Later drafts append to the same list."""
        self.element_list: ElementList | None = None
        """If set, this list holds the collection's elements, and `record` has only the TTL and a few of them."""
        self.edits = 0
        """How many edits of `element_list` belong to this draft."""

    def with_record(self, record: Record | None, element_list: ElementList | None) -> Draft:
        draft = Draft(record, self.written, self.replaced, self.expiry_ms)
        draft.changes = self.changes
        draft.changed = self.changed
        if element_list is not None:
            draft.element_list = element_list
            draft.edits = element_list.edits
        return draft

    def plain_assignments(self) -> tuple[Change, ...]:
        """The changes, if they only assign a few different members of the collection that was read. Otherwise ()."""
        if self.replaced or self.expiry_ms != BUCKET or self.changed > CHANGES_PER_STEP_MAX:
            return ()
        changes = self.changes[: self.changed]
        names = {one.name for one in changes if one.action == ASSIGN and not one.conditions and one.name != COUNTER}
        return tuple(changes) if len(names) == len(changes) else ()

    def read(self, key: bytes, now_ms: int) -> GetResult:
        found = get_result(self.record, key_hash(key), now_ms)
        if self.element_list is not None and found.collection is not None:
            return replace(found, collection=replace(found.collection, elements=self.element_list.as_tuple()))
        return found

    def full_record(self) -> Record | None:
        return (
            self.record
            if self.element_list is None or self.record is None
            else self.element_list.full_record(self.record)
        )


def draft_of(found: GetResult, now_ms: int) -> Draft:
    """Return a key's first draft. The key may have expired since it was read."""
    record = record_of(found)
    return Draft(record, False, record is None or not has_live_value(record, now_ms), BUCKET)


def moved_into_pages(draft: Draft, pages: PageSet, fanout: int) -> Divided[Draft]:
    """Move the collection in `draft` into a tree of pages, in steps."""
    record = draft.full_record()
    if record is None:
        return draft
    values = value_elements(record.elements)
    top = yield from build_tree_in_steps(pages, values, fanout)
    elements = join_elements(record.elements[: -len(values)], [top])
    return draft.with_record(Record(record.clock, record.siblings, elements), None)


def apply_to_open_form(value: ConsensusValue, request: DataWrite) -> PutResult | None:
    """Apply the usual changes to a key without pages, or return None. `ConsensusValue` does not open such a key,
    because an open value ignores the limits on its size. A workspace has checked them."""
    changes = changes_of(request)
    if value.fanout or not changes or changes[0].name == EXPIRY or request.condition:
        return None
    outcomes: list[Outcome] = []
    opened = value.opened()
    after = None if opened is None else opened.after(changes, outcomes)
    if after is None:
        return None
    value.write_open_value(after)
    siblings = 0 if value.record is None else len(value.record.siblings)
    return PutResult(context_of(value.record, key_hash(request.key)), siblings, tuple(outcomes))


def next_draft(
    before: Draft, request: DataWrite, record: Record | None, element_list: ElementList | None, now_ms: int
) -> Draft:
    """Return the draft that follows `before` after `request` has changed the key to `record`."""
    if record is None or not has_live_value(record, now_ms):
        return Draft(record, True, True, BUCKET)
    if type(request) is PutRequest:
        return Draft(record, True, True, request.expiry_ms or expiry_after(request.ttl_ms, now_ms))
    draft = before.with_record(record, element_list)
    draft.written = True
    edits: list[Change] = []
    for change in request.changes:
        if change.action in (CLEAR, EXCHANGE):
            draft = Draft(record, True, True, BUCKET)
        elif change.name == EXPIRY:
            assert isinstance(change.value, int), "an expiry is a time"
            draft.expiry_ms = change.value
        else:
            edits.append(change)
    if draft.changed:
        draft.changes[draft.changed :] = edits  # Overwrite any changes that a savepoint has rolled back.
    else:
        draft.changes = edits
    draft.changed = len(draft.changes)
    return draft
