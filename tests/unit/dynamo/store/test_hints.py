"""The hint store keeps one merged hint for each key and replica, is bounded in bytes, reports damage, and counts
exactly.
"""

import pytest

from quorate.base.errors import DamagedRecord, Overloaded
from quorate.base.ports import Space
from quorate.dynamo.store.hint import Hint, hint_key, pack_hint, split_hint_key, unpack_hint
from quorate.dynamo.store.hints import HintStore
from quorate.dynamo.versions.actor import make_actor
from quorate.dynamo.versions.record import Record, Sibling, decode_record, encode_record
from quorate.dynamo.versions.values import Values
from quorate.storage.commit_queue import CommitQueue
from tests.support.clusters.small_cluster import DictEngine, Ports, World
from tests.support.scenarios.planted_bugs import caught
from tests.unit.dynamo.store.node_ports import node_ports

KEY = b"\x00\x01\x01bkey"


def encoded_record(actor: int, counter: int = 1, value: bytes = b"v") -> bytes:
    return encode_record(Record({actor: counter}, [Sibling(actor, counter, counter << 16, value)]))


class HintStoreFixture:
    """A hint store on a dictionary."""

    def __init__(self, bytes_max: int = 10_000) -> None:
        self.world = World()
        self.ports = Ports(self.world)
        self.engine = DictEngine(self.ports)
        self.bytes_max = bytes_max
        self.restart()

    def restart(self) -> None:
        self.commits = CommitQueue(self.engine, self.ports, self.engine.sync, lambda error: None)
        ports = node_ports(self.engine, self.ports, hints_bytes_max=self.bytes_max)
        self.counted = ports.counters
        self.store = HintStore(ports, self.commits, Values())

    def keep(self, home: int, key: bytes = KEY, body: bytes | None = None, actor: int = 0) -> None:
        self.store.keep(home, key, body if body is not None else encoded_record(7), 0, actor)
        self.world.run(1)

    def stored_bytes(self) -> int:
        return sum(len(key) + len(value) for (space, key), value in self.engine.data.items() if space == Space.HINTS)


def test_the_checksum_of_a_hint_detects_flipped_bits_truncation_and_a_wrong_key() -> None:
    stored_key = hint_key(3, KEY)
    assert split_hint_key(stored_key) == (3, KEY)
    hint = Hint(1, 9, b"body")
    stored = pack_hint(stored_key, hint)
    assert unpack_hint(stored_key, stored) == hint
    for index in range(len(stored)):
        damaged = stored[:index] + bytes([stored[index] ^ 1]) + stored[index + 1 :]
        with pytest.raises(DamagedRecord, match="checksum"):
            unpack_hint(stored_key, damaged)
    for torn in (b"", stored[:8], stored[:-1]):
        with pytest.raises(DamagedRecord):
            unpack_hint(stored_key, torn)
    with pytest.raises(DamagedRecord):
        unpack_hint(hint_key(4, KEY), stored)


def test_later_writes_are_merged_into_the_existing_hint() -> None:
    bench = HintStoreFixture()
    bench.keep(3, body=encoded_record(7))
    bench.keep(3, body=encoded_record(8))
    bench.keep(3, body=encoded_record(7))
    ((stored_key, stored),) = bench.store.page(3, b"", 10)
    hint = unpack_hint(stored_key, stored)
    assert decode_record(hint.body).clock == {7: 1, 8: 1}
    assert bench.store.backlog_by_replica[3].hints == 1


def test_hint_counts_are_exact_and_survive_a_restart() -> None:
    bench = HintStoreFixture()
    for home in (3, 4):
        for index in range(5):
            bench.keep(home, KEY + b"%d" % index, encoded_record(1 + index, value=b"v" * index))
    bench.keep(3, KEY + b"0", encoded_record(9, value=b"w" * 100))
    for stored_key, stored in bench.store.page(4, b"", 3):
        assert bench.store.remove_if_unchanged(stored_key, stored)
    bench.world.run(1)
    counts = {home: (count.hints, count.size_bytes) for home, count in bench.store.backlog_by_replica.items()}
    assert (counts[3][0], counts[4][0]) == (5, 2)
    assert bench.store.size_bytes == bench.stored_bytes() == counts[3][1] + counts[4][1]
    bench.restart()
    assert {home: (count.hints, count.size_bytes) for home, count in bench.store.backlog_by_replica.items()} == counts
    for home in (3, 4):
        for stored_key, stored in bench.store.page(home, b"", 10):
            bench.store.remove_if_unchanged(stored_key, stored)
    assert (bench.store.backlog_by_replica, bench.store.size_bytes) == ({}, 0)


def test_the_byte_limit_is_exact_and_hints_above_it_are_refused_and_counted() -> None:
    probe = HintStoreFixture()
    probe.keep(3)
    size = probe.store.size_bytes
    bench = HintStoreFixture(bytes_max=2 * size)
    bench.keep(3)
    bench.keep(4)
    with pytest.raises(Overloaded) as refused:
        bench.keep(5)
    assert refused.value.retry_after_ms > 0
    assert bench.counted["hints_refused"] == 1
    with pytest.raises(Overloaded):
        bench.keep(3, body=encoded_record(8))
    bench.keep(3)  # Storing the same hint again adds nothing.
    assert (bench.store.size_bytes, bench.stored_bytes()) == (2 * size, 2 * size)
    bench.restart()
    with pytest.raises(Overloaded):
        bench.keep(5)
    bench.store.remove_if_unchanged(*bench.store.page(4, b"", 1)[0])
    bench.keep(5)


def test_a_hint_that_was_updated_during_its_delivery_is_not_removed() -> None:
    bench = HintStoreFixture()
    bench.keep(3)
    ((stored_key, stored),) = bench.store.page(3, b"", 10)
    bench.store.keep(
        3, KEY, encoded_record(8), 0, 0
    )  # The hint was written in this turn, and is not in the engine yet.
    assert not bench.store.remove_if_unchanged(stored_key, stored)
    bench.world.run(1)
    assert not bench.store.remove_if_unchanged(stored_key, stored)
    ((_, changed),) = bench.store.page(3, b"", 10)
    assert bench.store.remove_if_unchanged(stored_key, changed)
    assert not bench.store.remove_if_unchanged(stored_key, changed), "once"
    assert bench.store.backlog_by_replica == {}


def test_hint_pages_are_in_key_order_and_cover_one_replica_each() -> None:
    bench = HintStoreFixture()
    keys = [KEY + bytes([value]) for value in (9, 0, 255, 4)]
    for home in (2, 3, 4):
        for key in keys:
            bench.keep(home, key)
    found: list[bytes] = []
    after = b""
    while page := bench.store.page(3, after, 3):
        found += [split_hint_key(stored_key)[1] for stored_key, _ in page]
        assert all(split_hint_key(stored_key)[0] == 3 for stored_key, _ in page)
        after = page[-1][0]
    assert found == sorted(keys)


def test_a_damaged_hint_is_reported_never_used_and_replaced_by_the_next() -> None:
    bench = HintStoreFixture()
    bench.keep(3, body=encoded_record(7))
    place = (Space.HINTS, hint_key(3, KEY))
    bench.engine.data[place] = bench.engine.data[place][:-1] + b"?"
    bench.restart()
    assert bench.store.held([3], KEY) == (None, 0)
    assert "hints_damaged" in bench.counted
    bench.keep(3, body=encoded_record(8))
    found, _ = bench.store.held([3], KEY)
    assert found is not None
    assert found.clock == {8: 1}
    assert (bench.store.backlog_by_replica[3].hints, bench.store.size_bytes) == (1, bench.stored_bytes())


def test_a_fallback_merges_all_its_hints_for_one_key() -> None:
    """One node has two hints for one key. Each has its own actor, and only the later one covers both."""
    bench = HintStoreFixture()
    early, late, elsewhere = make_actor(1, 7), make_actor(1, 8), make_actor(2, 9)
    assert bench.store.held([3, 4], KEY) == (None, 0)
    bench.keep(3, body=encoded_record(early), actor=early)
    bench.keep(4, body=encoded_record(late), actor=late)
    for home, actor in ((3, 0), (4, late), (5, 0), (0, 0)):
        found, got = bench.store.held([3, 4, 5], KEY, home)
        assert found is not None
        assert (found.clock, got) == ({early: 1, late: 1}, actor)
    bench.keep(3, body=encoded_record(elsewhere))
    assert bench.store.held([3], KEY, 3)[1] == early, "another coordinator's write is merged in; the actor stays"
    bench.keep(3, body=encoded_record(late, 2))
    assert bench.store.held([3], KEY, 3)[1] == 0, "this node has issued events that the hint did not know"


def test_a_new_hint_for_a_key_is_visible_in_the_same_loop_turn() -> None:
    bench = HintStoreFixture()
    assert not bench.store.holds(KEY)
    bench.store.keep(3, KEY, encoded_record(7), 0, 0)
    assert bench.store.holds(KEY) and not bench.store.holds(KEY + b"2")
    bench.world.run(1)
    bench.store.remove_if_unchanged(*bench.store.page(3, b"", 1)[0])
    assert not bench.store.holds(KEY)


def test_a_page_of_hints_can_be_limited_to_one_partition() -> None:
    bench = HintStoreFixture()
    keys = [b"\x00\x01\x01ba", b"\x00\x01\x01bb", b"\x00\x02\x01ba"]
    for home in (3, 4):
        for key in keys:
            bench.keep(home, key)
    first = bench.store.page(3, b"", 1, b"\x00\x01")
    rest = bench.store.page(3, first[-1][0], 10, b"\x00\x01")
    assert [split_hint_key(stored_key) for stored_key, _ in first + rest] == [(3, key) for key in keys[:2]]


@pytest.mark.sources
def test_the_tests_catch_the_removal_of_an_updated_hint() -> None:
    with caught("a-hint-is-removed-although-it-has-changed"):
        test_a_hint_that_was_updated_during_its_delivery_is_not_removed()
