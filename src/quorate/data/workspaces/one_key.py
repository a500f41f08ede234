"""The workspace of a key transaction (`data.transactions.one_key`).

The commands run on a copy, as in any transaction. But the commit cannot be the copy's final state, because it must
merge with writes that the transaction has not seen. So the workspace records the commands' changes: an increment stays
an increment, and adding a member again still wins over a concurrent removal.

It also records which nodes each command would need alone. The commit's changes do not show that: a read leaves no
change, and a later command can cancel an earlier one's.
"""

from collections.abc import Hashable, Iterator, Mapping
from contextlib import AbstractContextManager
from typing import Any, Final

from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.limits import CHANGES_MAX, ELEMENTS_MAX
from quorate.base.ranges import COUNT_MAX
from quorate.base.steps import Divided
from quorate.data.keys import Key
from quorate.data.ttls import BUCKET, expiry_after, string_put
from quorate.data.workspaces.drafts import Draft
from quorate.data.workspaces.workspace import RerunState, Workspace
from quorate.dynamo.requests import GetRequest, GetResult, Outcome, PutResult
from quorate.interface.store import KeyStore
from quorate.values.crdt.removals import is_removal, is_targeted, misses_target
from quorate.values.elements.changes import (
    ADD,
    ASSIGN,
    CLEAR,
    DELETE,
    EXCHANGE,
    GUARDS,
    KEEP_EXPIRY_CHANGE,
    POP,
    REMOVE,
    REQUIRE_TYPE,
    SAVE_STRING,
    Change,
    only_if_unchanged,
    string_with_type,
)
from quorate.values.elements.elements import COUNTER, EXPIRY, NUMBER_TYPE
from quorate.values.expiry.key_epochs import has_live_value
from quorate.values.key_transactions import CommitNeed
from quorate.values.leased_writes import may_read_and_reset
from quorate.values.request_parts import changes_of
from quorate.values.requests import ChangeElements, DataWrite, PutRequest
from quorate.values.versions.conflicts import must_be_merged, siblings_error

_FOLDED_PER_STEP: Final = 2_048


class KeyWorkspace(Workspace):
    def __init__(
        self,
        store: KeyStore,
        reads: Mapping[Key, GetResult],
        listings: Mapping[Hashable, list[bytes]],
        now_ms: int,
        number: int,
        fetched: RerunState | None = None,
    ) -> None:
        super().__init__(store, reads, listings, now_ms, number, fetched)
        self._key = next(iter(reads))
        self._found = reads[self._key]
        self._need = CommitNeed.QUORUM
        self.needs_replica = False
        """True once a command has done what fallbacks alone cannot (`CommitHeld.needs_replica`)."""
        self._has_used_read = False
        """True once a command's result may depend on the value that was read."""
        self.replacement: tuple[Change, ...] = ()
        """The changes that delete the value that was read, or replace it with a string. Empty if that value stays."""
        self.edits: list[Change] = []
        """The changes of members, of the counter and of the TTL, since the `replacement`."""

    def need(self) -> CommitNeed:
        return CommitNeed.FIRST_REGION if self.must_be_serial else self._need

    def as_overwrite(self) -> DataWrite | None:
        """Return an ordinary put with the transaction's effect, if no reply depends on what the key held. Otherwise
        None."""
        if self._has_used_read or not self.replacement or self.need() is not CommitNeed.QUORUM:
            return None
        bucket, name = self._key
        after = self._drafts[self._key].read(name, self._now_ms)
        if after.collection is not None:
            return None
        if not after.siblings:
            return ChangeElements(bucket, name, DELETE)
        string = after.siblings[-1]
        return string_put(self._key, string.value, string.content_type, after.own_expiry_ms, self._now_ms)

    def savepoint(self) -> AbstractContextManager[None]:
        return _Savepoint(self, super().savepoint())

    def preparing(self, request: ChangeElements) -> Iterator[object]:
        needs_replica = self.needs_replica
        yield from super().preparing(request)
        self.needs_replica = needs_replica  # No reply depends on that read.

    def apply(self, request: GetRequest | DataWrite) -> Any:
        if not self.replacement and (type(request) is not PutRequest or request.condition):
            self._has_used_read = True
        result = super().apply(request)
        if type(result) is GetResult and not result.found:
            self.needs_replica = True
        siblings = self._found.siblings
        if type(result) is GetResult and result.siblings and not self.replacement and must_be_merged(siblings):
            # The copy keeps only the latest sibling, but a command must meet the conflict as it would alone.
            expiry_ms = result.siblings[-1].expiry_ms
            return replace(result, siblings=[replace(one, expiry_ms=expiry_ms) for one in siblings])
        return result

    def _apply_put(self, before: Draft, request: DataWrite) -> Any:
        returns_string = type(request) is not PutRequest and request.changes[0].action == EXCHANGE
        if returns_string and not self.replacement and must_be_merged(self._found.siblings):
            raise siblings_error()  # The copy follows the rules of `conflicts=none`, which has no such check.
        result = super()._apply_put(before, request)
        if type(result) is not PutResult:
            return result
        self.needs_replica = self.needs_replica or self._needs_replica_alone(request, result)
        if not result.done:
            return result
        if before.written and not self._lives(before) and self._lives(self._drafts[self._key]):
            if self.replacement:  # An expired string of this transaction has replaced the old value.
                self.needs_replica = True
            self._replace(DELETE)  # The key's TTL has ended with its last member.
        if type(request) is PutRequest:
            self._record_whole_value(request)
        for place, change in enumerate(changes_of(request)):
            self._record_change(change, result.outcomes[place])
        return result

    def _needs_replica_alone(self, request: DataWrite, result: PutResult) -> bool:
        changes = changes_of(request)
        if changes and may_read_and_reset(changes):
            return not result.done or result.outcomes[0] is None
        if not is_removal(request):
            return False
        if not (changes and result.done and is_targeted(changes)):
            return True
        if changes[0].name != EXPIRY:
            return misses_target(changes, result.outcomes)
        after = self._drafts[self._key].read(request.key, self._now_ms)
        is_string = bool(after.siblings) and after.siblings[-1].content_type != NUMBER_TYPE
        # A TTL after SET is a put with that TTL.
        return not after.found or (is_string and not self._delete_so_far())

    def _lives(self, draft: Draft) -> bool:
        return draft.record is not None and has_live_value(draft.record, self._now_ms)

    def _record_whole_value(self, request: PutRequest) -> None:
        if request.delete:
            self._replace(DELETE)
            return
        earlier = self.replacement
        is_edit = request.context is not None
        if request.content_type or (is_edit and not (earlier and earlier[-1].action == EXCHANGE)):
            string = string_with_type(request.value, request.content_type)
        else:
            string = Change(EXCHANGE, b"", request.value)
        self._replace((*(self._delete_so_far() if is_edit else DELETE), string))
        if is_edit and not earlier and self.bucket_properties(request.bucket).conflicts == "lww":
            self._raise_need(CommitNeed.MAJORITY)
        expiry_ms = request.expiry_ms or expiry_after(request.ttl_ms, self._now_ms)
        if expiry_ms != BUCKET:
            self.edits.append(Change(ASSIGN, EXPIRY, expiry_ms))

    def _record_change(self, change: Change, outcome: Outcome) -> None:
        action = change.action
        if change.conditions and action != REMOVE:
            self._raise_need(CommitNeed.MAJORITY)
        if action == POP or (action == EXCHANGE and (change.value is None or self._has_read_counter())):
            self._raise_need(CommitNeed.FIRST_REGION)
        if action == CLEAR or (action == EXCHANGE and change.value is None):
            self._replace(DELETE)
        elif action in (EXCHANGE, SAVE_STRING):
            self._replace((*self._delete_so_far(), change))
        elif action not in GUARDS and not (change.conditions and outcome is None):
            # The conditions are met, and the commit checks that nothing has changed since.
            is_removed = action in (POP, REMOVE)
            self.edits.append(Change(REMOVE, change.name) if is_removed else Change(action, change.name, change.value))

    def _has_read_counter(self) -> bool:
        if self.replacement:
            return False
        siblings = self._found.siblings
        was_counter = bool(siblings) and siblings[-1].content_type == NUMBER_TYPE
        return was_counter or any(one.action == ADD for one in self.edits)

    def _delete_so_far(self) -> tuple[Change, ...]:
        return DELETE if self.replacement[:1] == DELETE else ()

    def _replace(self, changes: tuple[Change, ...]) -> None:
        self.replacement = changes
        self.edits = []

    def _raise_need(self, need: CommitNeed) -> None:
        self._need = max(self._need, need)

    def _build_puts(self) -> Divided[list[DataWrite]]:
        """Return the commit. Its first change is a guard, so that it takes the key's lease."""
        found = self._found
        members, expiry_ms = yield from _fold(self.edits)
        if len(members) + len(self.replacement) + 2 > CHANGES_MAX:
            raise CallerError(f"a transaction can change at most {ELEMENTS_MAX} members of one collection; split it")
        replacement = self.replacement
        ending: tuple[Change, ...] = () if expiry_ms is None else (Change(ASSIGN, EXPIRY, expiry_ms),)
        is_edit = len(replacement) == 1 and replacement[0].action == SAVE_STRING and found.found and not members
        if is_edit and found.own_expiry_ms == (BUCKET if expiry_ms is None else expiry_ms):
            ending = (KEEP_EXPIRY_CHANGE,)  # Concurrent changes of the TTL then apply to the new string too.
        if replacement:  # This guard also orders the write before concurrent SETs (`values.plain.conditional_writes`).
            guard = only_if_unchanged(b"", found.context.clock)
        elif found.collection is not None:
            guard = Change(REQUIRE_TYPE, found.collection.elements[0].name[:1])
        else:
            guard = Change(REQUIRE_TYPE, members[0].name[:1] if members else COUNTER)
        return [ChangeElements(self._key[0], self._key[1], (guard, *replacement, *members, *ending))]


class _Savepoint:
    """Also forgets the recorded changes of a command that raises."""

    def __init__(self, workspace: KeyWorkspace, drafts: AbstractContextManager[None]) -> None:
        self._workspace = workspace
        self._drafts = drafts
        self._replacement = workspace.replacement
        self._edits = workspace.edits
        self._edit_count = len(workspace.edits)

    def __enter__(self) -> None:
        self._drafts.__enter__()

    def __exit__(self, kind: Any, error: BaseException | None, traceback: Any) -> None:
        self._drafts.__exit__(kind, error, traceback)
        if isinstance(error, Exception):
            del self._edits[self._edit_count :]
            self._workspace.replacement = self._replacement
            self._workspace.edits = self._edits


def _fold(edits: list[Change]) -> Divided[tuple[list[Change], int | None]]:
    """Return the fewest changes of members that have the effect of `edits`, and the last expiry among them."""
    by_name: dict[bytes, list[Change]] = {}
    expiry_ms: int | None = None
    for place, change in enumerate(edits):
        if place and not place % _FOLDED_PER_STEP:
            yield
        value = change.value
        if change.name == EXPIRY:
            assert isinstance(value, int), "an expiry is a time"
            expiry_ms = value
            continue
        earlier = by_name.get(change.name)
        if earlier is None or change.action in (ASSIGN, REMOVE):
            by_name[change.name] = [change]
            continue
        last = earlier[-1].value if earlier[-1].action == ADD == change.action else None
        if isinstance(last, int) and isinstance(value, int) and abs(last + value) < COUNT_MAX:
            earlier[-1] = Change(ADD, change.name, last + value)
        else:
            earlier.append(change)
    return [change for changes in by_name.values() for change in changes], expiry_ms
