"""Paged collections against unpaged ones: the same writes and merges must give the same elements, replies and reads."""

import random
from itertools import count

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.hybrid_logical_clock import LOGICAL_BITS
from quorate.dynamo.versions.record import Element, Record, decode_record, encode_record
from quorate.values.collections.long_writes import precompute_in_steps, try_rebase
from quorate.values.collections.members import Members, PagedMembers
from quorate.values.collections.merge import synced
from quorate.values.collections.partial_records import RecordWrite
from quorate.values.collections.sorted_sets import PagedSortedSet, RangeBound, SortedSet
from quorate.values.crdt.missed_writes import apply_requests
from quorate.values.crdt.writes import ElementWrite
from quorate.values.elements.changes import ASSIGN, Change
from quorate.values.elements.elements import EXPIRY, HASH, SORTED_SET, encode_score
from quorate.values.pages import layout, tree
from quorate.values.pages.adoption import BUILDER_MEMBER_NUMBER, Adoption
from quorate.values.pages.incremental_write import IncrementalWrite
from quorate.values.pages.long_edits import LongEdit
from quorate.values.pages.page_log import encode_entry, pages_in
from quorate.values.pages.page_set import LEAF, PageSet, Row
from quorate.values.pages.selections import Selection, filter_tree, filter_tree_in_steps
from quorate.values.plain.results import get_result
from quorate.values.versions.algebra import sync
from quorate.values.versions.write_rules import EXPIRED_KEPT_MS, WriteRules
from tests.property.paged_records import (
    FANOUT,
    apply_changes,
    apply_changes_in_steps,
    kinds,
    prepare_merge,
    replicas,
    whole_key_changes,
    writes,
)
from tests.support.project.sampling import examples

keys = st.integers(0, 60).map(lambda number: b"%d" % number)
items = st.none() | st.sampled_from([b"", b"v", bytes(3_000)])
batches = st.lists(st.dictionaries(keys, items, max_size=40) | st.dictionaries(keys, items, max_size=2), max_size=12)


def row(key: bytes, item: bytes) -> Row:
    return (key, item, 1, len(item), len(item))


@examples(30)
@given(batches, st.sampled_from([2, 3, 32]))
def test_a_page_tree_depends_only_on_its_rows_and_not_on_the_order_of_edits(
    edits: list[dict[bytes, bytes | None]], fanout: int
):
    pages, root, model = PageSet(), tree.EMPTY, dict[bytes, Row]()
    for batch in edits:
        rows = {key: None if item is None else row(key, item) for key, item in batch.items()}
        before, old_root = model, root
        model = {key: one for key, one in sorted({**model, **rows}.items()) if one is not None}
        root = tree.apply_edits(pages, root, rows, fanout)
        assert root == tree.apply_edits(PageSet(), tree.EMPTY, model, fanout)
        assert list(tree.between(pages, root, 1, 30)) == list(model.values())[1:30]
        assert tree.find_all(pages, root, batch) == {key: model[key] for key in batch if key in model}
        assert tree.index(pages, root, b"3") == sum(key < b"3" for key in model)
        pairs = [(before.get(key), model.get(key)) for key in sorted({*before, *model})]
        if times := [one[3] for key, one in model.items() if key not in batch]:
            assert tree.times_without(pages, root, batch) == [min(times), max(times)]
        assert list(tree.differences(pages, old_root, root)) == [(old, new) for old, new in pairs if old != new]


def pages_below(pages: PageSet, page: bytes) -> set[bytes]:
    children = [] if page[0] == LEAF else [one[1] for one in pages.get(page)]
    return {page}.union(*[pages_below(pages, child) for child in children])


@pytest.mark.extended
@pytest.mark.parametrize("fanout", [2, 6, 16])
@pytest.mark.parametrize("times", [1, 3, 1_000])
def test_edits_of_a_stored_tree_make_the_same_pages_as_a_new_tree(fanout: int, times: int):
    rng, stored, root, model = random.Random(fanout), PageSet(), tree.EMPTY, dict[bytes, Row]()
    for step in range(400):
        edits = {}
        for _ in range(rng.choice([1, 1, 2, 3, 12])):
            # Often edit the first or last key: the tree handles its ends specially, and queues write there.
            ends = min(model, default=b"0"), max(model, default=b"0")
            key, time = rng.choice([b"%03d" % rng.randrange(step + 1), b"%03d" % step, *ends]), rng.randrange(times)
            edits[key] = None if rng.random() < 0.25 else (key, bytes(rng.choice([0, 9, 300])), 1, time, time * 2)
            model = {key: one for key, one in {**model, **edits}.items() if one is not None}
        pages = PageSet(b"", stored.find, lambda page: stored.made[page].encoded)
        root = tree.apply_edits(pages, root, edits, fanout)
        assert root == tree.apply_edits(PageSet(), tree.EMPTY, model, fanout)
        ids = pages.new_pages_under([root])
        entry = encode_entry(ids, [pages.made[page] for page in ids])
        assert pages_in(entry, lambda page: stored.made[page].encoded) == {one: pages.made[one].encoded for one in ids}
        stored.made.update({page: pages.made[page] for page in ids})
        assert not root or pages_below(stored, root) <= set(stored.made)


@pytest.mark.parametrize("fanout", [2, 6])
def test_a_commit_after_several_edits_stores_every_new_page_that_its_trees_need(fanout: int):
    rng, first = random.Random(fanout), PageSet()
    keys = [b"%02d" % number for number in range(60)]
    root = tree.apply_edits(first, tree.EMPTY, {key: row(key, b"") for key in keys}, fanout)
    stored = {page: first.get(page) for page in pages_below(first, root)}
    encoded = {page: first.made[page].encoded for page in stored}
    for _ in range(150):
        pages, roots = PageSet(b"", stored.get, encoded.get), [root]
        for _ in range(rng.randrange(1, 8)):  # Use few keys and values, so that edits recreate earlier pages.
            edits = {key: rng.choice([None, row(key, b""), row(key, b"v")]) for key in rng.sample(keys[::5], 2)}
            roots.append(tree.apply_edits(pages, rng.choice(roots[-2:]), edits, fanout))
        root, shown = roots[-1], rng.choice(roots)
        needed, new = pages_below(pages, root) | pages_below(pages, shown), pages.new_pages_under([root, shown])
        assert needed - stored.keys() <= set(new) <= needed
        bases = {page: encoded[page] for source in pages.sources for page in pages_below(pages, source)}
        built = pages_in(encode_entry(new, [pages.made[page] for page in new]), bases.get)
        assert built == {page: pages.made[page].encoded for page in new}
        encoded |= built
        stored = {page: pages.get(page) for page in pages_below(pages, root)}


@pytest.mark.parametrize("other", [b"01", b"03"])
def test_a_value_that_looks_like_a_page_reference_is_stored_unchanged(other: bytes):
    rows = {key: row(key, b"v") for key in (b"%02d" % number for number in range(20))}
    rows[other] = row(other, msgspec.msgpack.encode(rows[b"02"]))
    pages, edit = PageSet(), {b"02": row(b"02", b"w")}
    root = tree.apply_edits(pages, tree.EMPTY, rows, 1_024)
    assert root[0] == LEAF
    assert tree.apply_edits(pages, root, edit, 1_024) == tree.apply_edits(PageSet(), tree.EMPTY, rows | edit, 1_024)


steps = st.lists(
    st.one_of(
        st.tuples(st.just("write"), replicas, writes),
        st.tuples(st.just("write"), replicas, writes | whole_key_changes),
        st.tuples(st.just("expire"), replicas, st.sampled_from([0, 1_000, 5_000])),
        st.tuples(st.just("merge"), replicas, replicas),
        st.tuples(st.just("prepare"), replicas, replicas),
        st.tuples(st.just("adopt"), replicas, kinds),
        st.tuples(st.just("wait"), replicas, st.sampled_from([2_000, 6_000, EXPIRED_KEPT_MS])),
    ),
    min_size=10,
    max_size=30,
)


def assert_reads_alike(pages: PageSet, paged: Record, plain: Record, now_ms: int) -> None:
    found, expected = get_result(paged, 0, now_ms), get_result(plain, 0, now_ms)
    is_paged = layout.is_paged(paged)
    assert (found.context, found.siblings, found.own_expiry_ms) == (
        # A paged read has no counter totals in its context, so the marks are not compared.
        replace(expected.context, marks=found.context.marks) if is_paged else expected.context,
        expected.siblings,
        expected.own_expiry_ms,
    )
    if found.collection is None or not found.collection.is_paged:
        assert found.collection == expected.collection
        return
    assert expected.collection is not None
    elements = expected.collection.elements
    shown, model = PagedMembers(pages, found.collection), Members(elements)
    assert (tuple(shown.each()), len(shown)) == (elements, len(model))
    names = [elements[0].name[:1] + b"%d" % member for member in range(8)]
    assert shown.all_named(names) == model.all_named(names)
    assert shown.between(names[1], names[5], 3, reverse=True) == model.between(names[1], names[5], 3, reverse=True)
    if elements[0].name[:1] == SORTED_SET:
        ranked, ranked_model = PagedSortedSet(shown), SortedSet(elements)
        assert repr(ranked.by_rank(0, 99)) == repr(ranked_model.ranked)
        assert ranked.rank(b"5") == ranked_model.rank(b"5")
        for place in (RangeBound(0.0, False), RangeBound(-0.0, True), RangeBound(-1.0, True)):
            assert ranked.score_index(place) == ranked_model.score_index(place)


def record_with_built_tree(
    pages: PageSet, record: Record, kind: bytes, event: tuple[int, int, int], rules: WriteRules
) -> Record:
    builder = make_actor(BUILDER_MEMBER_NUMBER, event[0] >> 48)
    counter = record.clock.get(builder, 0) + 64
    elements = tuple(
        Element(kind + b"%d" % member, builder, counter, event[1] - 1, encode_score(member)) for member in range(9)
    )
    changes = Adoption(layout.build_tree(pages, elements, FANOUT), counter).changes()
    write = RecordWrite(pages, record, changes, event, rules, FANOUT)
    write.elements.apply(changes)
    assert layout.unpaged(pages, write.result()).elements[-9:] == elements
    return write.result()


@pytest.mark.sources
@pytest.mark.usefixtures("inline_reset_markers")
@examples(40)
@given(steps, st.sampled_from([0, 3_000]), st.booleans())
@pytest.mark.extended
def test_paged_collections_write_and_merge_like_inline_collections(history: list[tuple], ttl_ms: int, apart: bool):
    pages, now_ms, ticks = PageSet(), 1_000_000, count()
    plain, paged = [Record({}, [])] * 3, [Record({}, [])] * 3
    rules = WriteRules(ttl_ms, apart_since_ms=int(apart))
    earlier = None
    for step, at, argument in history:
        if step == "wait":
            now_ms += argument
        elif step == "prepare":
            earlier = prepare_merge(pages, paged[at], paged[argument], earlier)
        elif step == "adopt":
            event = (make_actor(at + 1, 1), (now_ms << LOGICAL_BITS) + next(ticks) + 1, now_ms)
            paged[at] = record_with_built_tree(pages, paged[at], argument, event, rules)
            plain[at], _ = layout.unpaged(pages, paged[at]), next(ticks)
        elif step == "merge":
            merged = synced(pages, paged[at], paged[argument], earlier)
            assert encode_record(merged) == encode_record(synced(pages, paged[argument], paged[at]))
            plain[at], paged[at] = sync(plain[at], plain[argument]), merged
        else:
            changes = argument if step == "write" else (Change(ASSIGN, EXPIRY, argument and now_ms + argument),)
            event = (make_actor(at + 1, 1), (now_ms << LOGICAL_BITS) + next(ticks), now_ms)
            model, write = (
                ElementWrite(plain[at], *event, rules),
                RecordWrite(pages, paged[at], changes, event, rules, FANOUT),
            )
            replies = repr(apply_requests(model, [changes]))
            assert repr(apply_requests(write.elements, [changes])) == replies
            before, plain[at], paged[at] = paged[at], model.result(), write.result()
            if len(changes) > 8:
                in_steps, paged[at] = apply_changes_in_steps(pages, before, changes, event, rules)
                assert repr(in_steps) == replies
        assert layout.unpaged(pages, decode_record(encode_record(paged[at]))) == plain[at]
        assert_reads_alike(pages, paged[at], plain[at], now_ms)


@examples(10)
@given(st.lists(st.tuples(replicas, writes), min_size=2, max_size=8), st.integers(1, 8))
def test_incremental_and_full_filtering_give_the_same_page_tree(history: list[tuple], time_ms: int):
    time = time_ms << LOGICAL_BITS
    for selection in (Selection(time), Selection(before=time), Selection(sums_beside=make_actor(1, 1))):
        pages, record, source = PageSet(), Record({}, []), None
        edit = LongEdit(pages, None, FANOUT)
        for now_ms, (at, changes) in enumerate(history, 1):
            record = apply_changes(pages, record, changes, at + 1, now_ms, WriteRules())
            if layout.is_paged(record) and (source is None or source.name == record.elements[-1].name):
                assert not any(filter_tree_in_steps(pages, record.elements[-1], selection, source, edit))
                source = record.elements[-1]
                assert edit.top == filter_tree(pages, source, selection)


@examples(10)
@given(writes, writes, writes | whole_key_changes)
def test_an_incremental_paged_write_includes_another_write_that_arrived_meanwhile(
    first: tuple, long: tuple, other: tuple
):
    pages, rules = PageSet(), WriteRules()
    base = apply_changes(pages, Record({}, []), first, 1, 1, rules)
    incremental = IncrementalWrite(base, long, (make_actor(1, 1), 3 << LOGICAL_BITS, 3), False)
    list(precompute_in_steps(pages, base, incremental, rules, FANOUT))
    if (result := incremental.result) is not None:
        # The prepared write cannot be adapted to a record in which its own dot is already used.
        assert not try_rebase(pages, incremental, apply_changes(pages, base, long, 1, 2, rules), rules, FANOUT)
        current = apply_changes(pages, base, other, 2, 2, rules)
        if try_rebase(pages, incremental, current, rules, FANOUT):
            assert incremental.builds_on(current) and incremental.result == synced(pages, current, result)


@pytest.mark.parametrize(("apart_since_ms", "generations"), [(1, 9), (0, 6)])
def test_paged_and_inline_collections_retain_the_same_expired_elements(apart_since_ms: int, generations: int):
    """Elements that expired in the last ten seconds stay. During a partition, the oldest expired ones stay too."""
    pages, paged, plain = PageSet(), Record({}, []), Record({}, [])
    rules = WriteRules(1_000, apart_since_ms=apart_since_ms)
    for number in range(1, 16):
        now_ms = number * 2_100
        changes = tuple(Change(ASSIGN, HASH + b"%d" % (member * 16 + number), b"") for member in range(50))
        model = ElementWrite(plain, make_actor(1, 1), now_ms << LOGICAL_BITS, now_ms, rules)
        model.apply(changes)
        paged, plain = apply_changes(pages, paged, changes, 1, now_ms, rules), model.result()
        assert layout.unpaged(pages, paged) == plain
    assert len(plain.elements) // 50 == generations


@pytest.mark.parametrize("is_key_large", [False, True], ids=["large values", "large keys"])
def test_a_tiny_row_is_logged_without_its_large_neighbours(is_key_large: bool):
    rng, stored = random.Random(1), PageSet()
    large = [(b"%02d" % number, rng.randbytes(1_000)) for number in range(0, 100, 4)]
    rows = [row(key + item, b"") if is_key_large else row(key, item) for key, item in large]
    root = tree.apply_edits(stored, tree.EMPTY, {one[0]: one for one in rows}, 32)
    sizes = []
    for number in range(300):  # About one in 32 of these rows ends a page.
        key, tiny = b"%02d\xff%d" % (number % 99, number), b"%d" % number
        for edit in (row(key, tiny), None):
            pages = PageSet(b"", stored.find, lambda page: stored.made[page].encoded)
            root = tree.apply_edits(pages, root, {key: edit}, 32)
            new = {page: pages.made[page] for page in pages.new_pages_under([root])}
            entry = encode_entry(list(new), list(new.values()))
            assert pages_in(entry, lambda page: stored.made[page].encoded) == {one: new[one].encoded for one in new}
            sizes.append(
                sum(sum(len(part) for *_, part in one.edits) if one.base else len(one.encoded) for one in new.values())
            )
            stored.made.update(new)
    assert sum(sizes) / len(sizes) < (200 if is_key_large else 70)
