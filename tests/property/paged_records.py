"""Strategies and writes for records with tiny pages."""

from hypothesis import strategies as st

from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Record
from quorate.values.collections.long_writes import precompute_in_steps
from quorate.values.collections.merge import Merge, merge_in_steps
from quorate.values.collections.partial_records import RecordWrite
from quorate.values.crdt.missed_writes import apply_requests
from quorate.values.elements.changes import ADD, ASSIGN, DELETE, EXCHANGE, IF_ABSENT, REMOVE, Change
from quorate.values.elements.elements import HASH, SORTED_SET, encode_score
from quorate.values.pages import layout
from quorate.values.pages.incremental_write import IncrementalWrite
from quorate.values.pages.page_set import PageSet
from quorate.values.versions.write_rules import WriteRules

FANOUT = 2


def changes_of(kind: bytes, action: str, members: list[int], amount: int) -> tuple[Change, ...]:
    value = encode_score(amount * -0.5) if kind == SORTED_SET else b"%d" % amount
    names = [kind + b"%d" % member for member in members]
    if action == "fill":
        return tuple(Change(ASSIGN, kind + b"%d" % member, value) for member in range(members[0], members[0] + 12))
    if action == "empty":
        return tuple(Change(REMOVE, kind + b"%d" % member) for member in range(members[0], members[0] + 20))
    if action == "add":
        return tuple(Change(ADD, name, value if kind == SORTED_SET else amount) for name in names)
    if action == "remove":
        return tuple(Change(REMOVE, name) for name in names)
    return tuple(Change(ASSIGN, name, value, IF_ABSENT if action == "create" else 0) for name in names)


replicas = st.integers(0, 2)
actions = st.sampled_from(["fill", "fill", "add", "add", "remove", "empty", "assign", "create"])
members = st.lists(st.integers(0, 15), min_size=1, max_size=6)
kinds = st.sampled_from([SORTED_SET] * 5 + [HASH])
writes = st.builds(changes_of, kinds, actions, members, st.integers(0, 4))
whole_key_changes = st.sampled_from([DELETE, (Change(EXCHANGE, b"", b"text"),)])


def prepare_merge(pages: PageSet, left: Record, right: Record, earlier: Merge | None) -> Merge | None:
    if not layout.is_paged(left) and not layout.is_paged(right):
        return earlier
    try:
        steps = merge_in_steps(pages, left, right, earlier)
        while True:
            next(steps)
    except StopIteration as end:
        return end.value


def apply_changes_in_steps(
    pages: PageSet, record: Record, changes: tuple[Change, ...], event: tuple[int, int, int], rules: WriteRules
):
    """Apply a write in steps, and return the replies and the record."""
    incremental = IncrementalWrite(record, changes, event, rules.linear)
    list(precompute_in_steps(pages, record, incremental, rules, FANOUT))
    pages.incremental = incremental
    write = RecordWrite(pages, record, changes, event, rules, FANOUT)
    pages.incremental = None
    return apply_requests(write.elements, [changes]), write.result()


def apply_changes(
    pages: PageSet, record: Record, changes: tuple[Change, ...], member: int, now_ms: int, rules: WriteRules
):
    event = (make_actor(member, 1), now_ms << LOGICAL_BITS, now_ms)
    write = RecordWrite(pages, record, changes, event, rules, FANOUT)
    apply_requests(write.elements, [changes])
    return write.result()
