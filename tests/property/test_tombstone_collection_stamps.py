"""A store that missed a tombstone collection detects it, and no other store raises a false alarm. The reference model
remembers every collection."""

from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from quorate.replica.tombstones.stamps import CollectionStamps, time_of
from tests.support.project.sampling import examples

MEMBERS = (1, 2, 3)
FOUNDER = 1
"""The founder's number. The others joined later, so the founder is the only member of the first ring."""
PARTITIONS = (0, 1)

member = st.sampled_from(MEMBERS)
partition_sets = st.sets(st.sampled_from(PARTITIONS), min_size=1)
recent_indexes = st.integers(0, 3)
reached = st.one_of(st.just(set(MEMBERS)), st.sets(member))
skew_ms = st.sampled_from((0, 0, 5, -7, 1_000_000))


class Proof:
    """One attempt to collect tombstones in some partitions, and the members that have confirmed it."""

    def __init__(self, partitions: frozenset[int], stamp: int) -> None:
        self.partitions = partitions
        self.stamp = stamp
        self.confirmed_by: set[int] = set()
        self.removed = False


class ReferenceStore:
    """What one store would know if it remembered everything. It is restored together with its stamps."""

    def __init__(self) -> None:
        self.proofs_taken_part_in: set[Proof] = set()
        self.set_back = False


class CollectionStampsMachine(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.stores = {number: CollectionStamps({}) for number in MEMBERS}
        self.reference_stores = {number: ReferenceStore() for number in MEMBERS}
        self.history: dict[int, list[tuple[dict[int, tuple[int, int]], set[Proof]]]] = {
            n: [({}, set())] for n in MEMBERS
        }
        self.proofs: list[Proof] = []
        self.now_ms = 100

    @rule(first=member, partitions=partition_sets, skew=skew_ms)
    def ask(self, first: int, partitions: set[int], skew: int) -> None:
        self.now_ms += 1
        store = self.stores[first]
        stamp = store.next_stamp(partitions, MEMBERS[-1], max(1, self.now_ms + skew))
        assert time_of(stamp) >= self.now_ms + skew
        self.proofs.append(Proof(frozenset(partitions), stamp))

    @rule(number=member, which=recent_indexes)
    def confirm(self, number: int, which: int) -> None:
        """Deliver a collection's first request to a member. Requests arrive late, in any order, or never."""
        for proof in self.proofs[-1 - which :][:1]:
            store = self.stores[number]
            if store.may_confirm(proof.partitions, proof.stamp):
                store.confirm(proof.partitions, proof.stamp)
                proof.confirmed_by.add(number)
                self.reference_stores[number].proofs_taken_part_in.add(proof)

    @rule(which=recent_indexes, reached=reached)
    def collect(self, which: int, reached: set[int]) -> None:
        """Send a collection's second request to the members in `reached`. Tombstones are removed only if it reaches
        all."""
        for number in MEMBERS:
            self.confirm(number, which)
        for proof in self.proofs[-1 - which :][:1]:
            if len(proof.confirmed_by) < len(MEMBERS):
                return
            if any(proof not in twin.proofs_taken_part_in for twin in self.reference_stores.values()):
                return  # The store was restored since, and does not remember the first request.
            for number in reached:
                self.stores[number].record_all_confirmed(proof.partitions, proof.stamp)
            proof.removed |= len(reached) == len(MEMBERS)

    @rule(partitions=partition_sets, skew=skew_ms)
    def collect_alone(self, partitions: set[int], skew: int) -> None:
        """Let the founder collect under its oldest ring, in which it is alone. That must neither count as a
        confirmation by the other members, nor hide a collection that the founder has missed."""
        self.now_ms += 1
        store = self.stores[FOUNDER]
        stamp = store.next_stamp(partitions, FOUNDER, max(1, self.now_ms + skew))
        if store.may_confirm(partitions, stamp):
            store.confirm(partitions, stamp)
            store.record_all_confirmed(partitions, stamp)

    @rule(number=member, ago=recent_indexes)
    def set_back(self, number: int, ago: int) -> None:
        """Restore a store to one of its latest states, and let it meet all peers again."""
        stamps, took_part = self.history[number][-1 - ago :][0]
        self.stores[number] = CollectionStamps(stamps)
        self.reference_stores[number].proofs_taken_part_in = set(took_part)
        self.reference_stores[number].set_back = True
        for other in MEMBERS:
            if other != number:
                self.meet(number, other)

    @rule(one=member, other=member)
    def meet(self, one: int, other: int) -> None:
        mine, theirs = dict(self.stores[one].stamps), dict(self.stores[other].stamps)
        self.stores[one].merge_peer_stamps(theirs, one)
        self.stores[other].merge_peer_stamps(mine, other)
        for number, peer in ((one, other), (other, one)):
            self._check_found(number, peer)

    def _check_found(self, number: int, peer: int) -> None:
        """Check that `number` knows of every removal that `peer` took part in and `number` missed."""
        for proof in self.proofs:
            if (
                proof.removed
                and proof in self.reference_stores[peer].proofs_taken_part_in
                and proof not in self.reference_stores[number].proofs_taken_part_in
            ):
                missed = self.stores[number].missed
                known = {p for p in proof.partitions if self.stores[peer].stamps.get(p, (0, 0))[1] >= proof.stamp}
                assert all(partition in missed for partition in known), (proof.stamp, missed)

    @rule(number=member)
    def catch_up(self, number: int) -> None:
        """Record that the store has discarded everything older than the collected tombstones."""
        store, twin = self.stores[number], self.reference_stores[number]
        for partition, stamp in list(store.missed.items()):
            store.catch_up(partition)
            assert store.stamps[partition] == (stamp, stamp)
            if not store.missed:
                twin.proofs_taken_part_in |= {
                    p for p in self.proofs if all(store.stamps.get(q, (0, 0))[1] >= p.stamp for q in p.partitions)
                }

    @invariant()
    def remember(self) -> None:
        for number, store in self.stores.items():
            state = dict(store.stamps), set(self.reference_stores[number].proofs_taken_part_in)
            if state != self.history[number][-1]:
                self.history[number].append(state)

    @invariant()
    def only_restored_stores_are_flagged(self) -> None:
        for number, store in self.stores.items():
            assert not store.missed or self.reference_stores[number].set_back

    @invariant()
    def stamps_survive_a_restart(self) -> None:
        for store in self.stores.values():
            assert CollectionStamps(store.stamps).missed == store.missed


TestStores = CollectionStampsMachine.TestCase
TestStores.settings = examples(25, stateful_step_count=40)
