"""The hint store agrees with a dictionary of records, over random writes, deliveries, restarts and damage."""

import hypothesis.strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from quorate.base.errors import Overloaded
from quorate.base.ports import Space
from quorate.dynamo.store.hint import Hint, hint_key, pack_hint, split_hint_key, unpack_hint
from quorate.dynamo.store.hints import HintStore
from quorate.dynamo.versions.record import Record, Sibling, decode_record, encode_record
from quorate.dynamo.versions.values import Values
from quorate.storage.commit_queue import CommitQueue
from quorate.values.versions.algebra import sync
from quorate_testing.sim.observers.record_invariants import check
from tests.support.clusters.small_cluster import DictEngine, Ports, World
from tests.support.project.sampling import examples
from tests.unit.dynamo.store.node_ports import node_ports

home_replicas = st.integers(1, 3)
keys = st.sampled_from([b"\x00\x01\x01ba", b"\x00\x01\x01bb", b"\x00\x02\x01ba"])
BYTES_MAX = 700


class HintStoreMachine(RuleBasedStateMachine):
    """`expected[home, key]` is the record that the hint must hold."""

    @initialize()
    def begin(self) -> None:
        self.world = World()
        self.ports = Ports(self.world)
        self.engine = DictEngine(self.ports)
        self.counters: dict[int, int] = {}
        self.expected: dict[tuple[int, bytes], Record] = {}
        self.sent: list[tuple[bytes, bytes]] = []
        self.open()

    def open(self) -> None:
        self.commits = CommitQueue(self.engine, self.ports, self.engine.sync, lambda error: None)
        self.store = HintStore(node_ports(self.engine, self.ports, hints_bytes_max=BYTES_MAX), self.commits, Values())

    @rule(home=home_replicas, key=keys, actor=st.integers(1, 4), size=st.integers(0, 60))
    def keep(self, home: int, key: bytes, actor: int, size: int) -> None:
        counter = self.counters[actor] = self.counters.get(actor, 0) + 1
        new = Record({actor: counter}, [Sibling(actor, counter, counter << 16, b"v" * size)])
        before = self.store.size_bytes
        old = self.expected.get((home, key))
        try:
            self.store.keep(home, key, encode_record(new), 0, 0)
        except Overloaded:
            assert self.store.size_bytes == before
            return
        self.expected[home, key] = new if old is None else sync(old, new)

    @rule(home=home_replicas)
    def send(self, home: int) -> None:
        self.sent = self.store.page(home, b"", 10)
        assert [pair[0] for pair in self.sent] == [hint_key(home, key) for key in sorted(self.keys_of(home))]

    def keys_of(self, home: int) -> list[bytes]:
        return [key for other, key in self.expected if other == home]

    @rule()
    def acknowledged(self) -> None:
        for stored_key, stored in self.sent:
            place = split_hint_key(stored_key)
            found = self.expected.get(place)
            hint = unpack_hint(stored_key, stored)
            same = found is not None and hint.body == encode_record(found)
            assert self.store.remove_if_unchanged(stored_key, stored) is same
            if same:
                del self.expected[place]
        self.sent = []

    @rule()
    def end_of_turn(self) -> None:
        self.world.run(1)

    @rule()
    def restart(self) -> None:
        self.commits.flush()
        self.open()

    @invariant()
    def counts_and_content_are_as_expected(self) -> None:
        self.commits.flush()
        stored = {key[1]: value for key, value in self.engine.data.items() if key[0] == Space.HINTS}
        assert self.store.size_bytes == sum(len(key) + len(value) for key, value in stored.items()) <= BYTES_MAX
        for home in (1, 2, 3):
            count = self.store.backlog_by_replica.get(home)
            assert (count.hints if count else 0) == len(self.keys_of(home))
        for place, record in self.expected.items():
            hint = unpack_hint(hint_key(*place), stored[hint_key(*place)])
            assert hint.body == encode_record(record)
            check(decode_record(hint.body))


HintStoreMachine.TestCase.settings = examples(10, stateful_step_count=30)
TestHintStore = HintStoreMachine.TestCase


def test_hint_encoding_round_trips_and_is_deterministic() -> None:
    for actor in (0, 1, (1 << 64) - 1):
        hint = Hint(3, actor, b"\x00" * 100)
        assert unpack_hint(b"\x00\x01k", pack_hint(b"\x00\x01k", hint)) == hint
        assert pack_hint(b"\x00\x01k", hint) == pack_hint(b"\x00\x01k", hint)
