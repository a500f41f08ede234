"""A retry that arrives after any number of later writes does not bring its value back."""

import random

import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.keyspace import prefix_end
from quorate.base.limits import ENDED_MAX
from quorate.base.ports import Space
from quorate.dynamo.requests import GetResult, PutResult
from quorate.dynamo.versions.record_types import EMPTY_CONTEXT
from quorate.node.common.writes import late_attempts
from quorate.replica.retries.deduplication_store import ENTRY_ROW_PREFIX, IN_DOUBT_ROW_PREFIX
from quorate.replica.retries.messages import DeduplicationAsk
from quorate.values.versions.write_rules import EXPIRED_KEPT_MS
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import RedisCluster
from tests.support.scenarios.commands import PUT_COMMANDS, each_always_writable_kind
from tests.support.scenarios.links import EU, US, SlowLinks, between_regions, two_regions
from tests.support.scenarios.planted_bugs import caught
from tests.support.scenarios.steps import isolate

# --- A put is stored on one side of a partition, and its retry on the other. The first side replaces the value many
# times.


KEY = b"{k}"
PUT = 25
WRITES = 2 * ENDED_MAX
SIDES = ["replica", "fallbacks"]


def partitioned(conflicts: str = "siblings", side: str = "replica") -> tuple[RedisCluster, list[int], list[int]]:
    """Return five nodes and their two sides, (cluster, near, far). `near` has a replica and a fallback, or two
    fallbacks.

    The clocks of `far` are ahead, so that its retry would win by time.
    """
    cluster = RedisCluster(size=5)
    cluster.call(1, f"KV.BUCKET b conflicts={conflicts}")
    cluster.world.run(1_000)
    replicas, fallbacks = cluster.preference_list(KEY)
    near = [replicas[2], fallbacks[0]] if side == "replica" else fallbacks
    far = [one for one in replicas + fallbacks if one not in near]
    for node in far:
        cluster.ports[node].skew_ms = 20_000
    cluster.part(*near)
    return cluster, near, far


def retry(cluster: RedisCluster, node: int, operation: int = PUT, **more: object) -> PutResult | Failure:
    return cluster.put(node, KEY, b"old", operation=operation, repeated=True, age_ms=500, **more)


def put_on_both_sides(
    cluster: RedisCluster, near: list[int], far: list[int], operation: int = PUT, **more: object
) -> None:
    assert isinstance(cluster.put(near[0], KEY, b"old", operation=operation, **more), PutResult)
    assert isinstance(retry(cluster, far[0], operation, **more), PutResult)


def values_shown(cluster: RedisCluster) -> set[tuple[bytes, ...]]:
    return {tuple(cluster.values(node, KEY, r=3)) for node in cluster.running()}


def values_after_heal(cluster: RedisCluster) -> set[tuple[bytes, ...]]:
    cluster.heal()
    cluster.world.run(5_000)
    return values_shown(cluster)


def heal_until_writes_meet(cluster: RedisCluster, far: list[int]) -> None:
    """Heal the partition, and run until a replica on the far side holds the writes of both sides."""
    cluster.heal()
    cluster.run_until(lambda: b"new" in cluster.bodies(KEY)[far[0] - 1], "the hint is delivered", step_ms=1)


def count_rows(cluster: RedisCluster, prefix: bytes) -> int:
    engines = [cluster.nodes[node].ports.engine for node in cluster.running()]
    return sum(len(list(engine.scan(Space.META, prefix, prefix_end(prefix)))) for engine in engines)


@pytest.fixture
def no_background(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(late_attempts, "_PASS_INTERVAL_MS", EXPIRED_KEPT_MS)


def replace_repeatedly(cluster: MembershipCluster, node: int, times: int = WRITES, r: int = 0) -> None:
    for number in range(times):
        context = cluster.get(node, KEY, r).context
        assert isinstance(cluster.put(node, KEY, b"new", context, operation=1_000 + number), PutResult)


def partitioned_with_replaced_put(
    conflicts: str = "siblings", side: str = "replica"
) -> tuple[RedisCluster, list[int], list[int]]:
    cluster, near, far = partitioned(conflicts, side)
    put_on_both_sides(cluster, near, far)
    replace_repeatedly(cluster, near[0])
    return cluster, near, far


@each_always_writable_kind
@pytest.mark.parametrize("side", SIDES)
def test_a_late_retry_does_not_revive_a_replaced_value(conflicts: str, side: str) -> None:
    cluster, _, _ = partitioned_with_replaced_put(conflicts, side)
    assert values_after_heal(cluster) == {(b"new",)}
    assert len(set(cluster.bodies(KEY)) - {None}) == 1


@pytest.mark.sources
def test_the_tests_catch_nodes_that_do_not_store_the_operation_ids_of_replaced_writes() -> None:
    with caught("nodes-store-no-endings"):
        test_a_late_retry_does_not_revive_a_replaced_value("siblings", "replica")


@each_always_writable_kind
@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("GET b:{k}", b"new"),
        ("GETDEL b:{k}", b"new"),
        ("APPEND b:{k} +; GET b:{k}", b"new+"),
        ("GETEX b:{k} EX 99", b"new"),
        ("COPY b:{k} b:{k}2; GET b:{k}2", b"new"),
    ],
)
@pytest.mark.usefixtures("no_background")
def test_a_late_retry_does_not_make_a_replaced_value_visible_to_any_command(
    conflicts: str, line: str, reply: bytes
) -> None:
    cluster, _, far = partitioned_with_replaced_put(conflicts, "fallbacks")
    cluster.heal()
    cluster.world.run(5_000)
    assert cluster.call(far[0], line) == reply


@each_always_writable_kind
def test_a_late_retry_does_not_revive_a_deleted_key(conflicts: str) -> None:
    cluster, near, _ = partitioned_with_replaced_put(conflicts)
    assert cluster.call(near[0], "DEL b:{k}") == 1
    assert values_after_heal(cluster) == {()}


@pytest.mark.usefixtures("no_background")
def test_a_late_retry_does_not_make_an_expired_key_appear_in_listings() -> None:
    cluster, near, far = partitioned_with_replaced_put("lww", "fallbacks")
    assert isinstance(cluster.put(near[0], KEY, b"new", cluster.get(near[0], KEY).context, ttl_ms=10), PutResult)
    cluster.heal()
    cluster.world.run(5_000)
    assert cluster.call(far[0], "KEYS b:*") == []


@pytest.mark.extended
@pytest.mark.parametrize("edit", ["APPEND b:{k} +", "GETSET b:{k} +", "GETDEL b:{k}"])
@each_always_writable_kind
def test_edits_and_pops_replace_a_retried_write(conflicts: str, edit: str) -> None:
    cluster, near, far = partitioned(conflicts)
    near, far = far, near
    cluster.ports[far[0]].skew_ms = 40_000
    put_on_both_sides(cluster, near, far)
    for number in range(WRITES):
        assert not isinstance(cluster.call(near[0], edit), Exception)
        cluster.put(near[0], KEY, b"new", operation=1_000 + number)
    cluster.call(near[0], "SET b:{k} new")
    assert values_after_heal(cluster) == {(b"new",)}


@pytest.mark.extended
def test_one_write_can_replace_very_many_retried_siblings() -> None:
    cluster, near, far = partitioned()
    for operation in range(1, WRITES):
        put_on_both_sides(cluster, near, far, operation, context=EMPTY_CONTEXT)
    replace_repeatedly(cluster, near[0], 1)
    assert values_after_heal(cluster) == {(b"new",)}


@pytest.mark.parametrize(("conflicts", "values"), [("siblings", (b"new", b"old")), ("lww", (b"old",))])
def test_a_retried_put_is_kept_if_its_first_attempt_never_arrived(conflicts: str, values: tuple[bytes, ...]) -> None:
    cluster, near, far = partitioned(conflicts)
    cluster.put(near[0], KEY, b"other", operation=PUT + 1)
    assert isinstance(retry(cluster, far[0]), PutResult)
    replace_repeatedly(cluster, near[0])
    assert values_after_heal(cluster) == {values}
    cluster.world.run(5_000)
    asked = cluster.count_sent(DeduplicationAsk)
    assert values_shown(cluster) == {values}
    assert cluster.count_sent(DeduplicationAsk) == asked and not count_rows(cluster, IN_DOUBT_ROW_PREFIX)


@pytest.mark.parametrize("side", SIDES)
@pytest.mark.parametrize("lost", [0, 1])
def test_a_single_node_can_recognise_a_late_retry(side: str, lost: int) -> None:
    cluster, near, _ = partitioned_with_replaced_put("siblings", side)
    for node in near:
        cluster.kill(node)
    cluster.come_back(near[1 - lost])
    cluster.heal()
    cluster.world.run(5_000)
    assert {tuple(cluster.values(node, KEY)) for node in cluster.running()} == {(b"new",)}


def test_a_late_retry_stays_hidden_if_all_nodes_restart_before_they_have_checked_it() -> None:
    cluster, near, far = partitioned_with_replaced_put("siblings", "fallbacks")
    heal_until_writes_meet(cluster, far)
    for node in cluster.nodes.copy():
        cluster.kill(node)
    cluster.come_back(*far)
    cluster.world.run(3_000)
    cluster.come_back(*near)
    cluster.world.run(5_000)
    for node in near:
        cluster.kill(node)
    assert values_shown(cluster) == {(b"new",)}


@pytest.mark.parametrize(
    ("before", "after"), [("siblings", "lww"), ("siblings", "none"), ("lww", "none"), ("lww", "siblings")]
)
@pytest.mark.usefixtures("no_background")
def test_a_bucket_conversion_keeps_the_value_that_replaced_a_late_retry(before: str, after: str) -> None:
    cluster, _, far = partitioned_with_replaced_put(before, "fallbacks")
    heal_until_writes_meet(cluster, far)
    assert not isinstance(cluster.call(far[0], f"KV.BUCKET b conflicts={after}"), Exception)
    cluster.until_steady()
    assert values_shown(cluster) == {(b"new",)}


@each_always_writable_kind
def test_a_fallback_does_not_apply_a_late_retry_over_later_writes(conflicts: str) -> None:
    cluster, near, _ = partitioned(conflicts, "fallbacks")
    cluster.put(near[0], KEY, b"old", operation=PUT)
    replace_repeatedly(cluster, near[0])
    assert retry(cluster, near[1]).kind == "unknown"
    assert cluster.values(near[0], KEY) == [b"new"]
    assert isinstance(retry(cluster, near[1], PUT + 1), PutResult)


@pytest.mark.extended
def test_a_late_retry_does_not_revive_a_replaced_value_in_another_region() -> None:
    cluster = two_regions()
    cluster.postpones = between_regions(400)
    assert isinstance(cluster.put(EU, KEY, b"old", operation=PUT), PutResult)
    assert isinstance(cluster.put(US, KEY, b"old", operation=PUT, repeated=True, age_ms=50), PutResult)
    replace_repeatedly(cluster, EU)
    for _ in range(20):
        cluster.world.run(100)
        assert cluster.values(EU, KEY) == [b"new"]
    assert cluster.values(US, KEY) == [b"new"]


def race_with_second_round(cluster: SlowLinks, line: str, writes: int) -> list[list[bytes]]:
    """The value of the put `line` is read and replaced while its second round waits. Returns what each node reads."""
    (editor, other, setter), (fallback,) = cluster.preference_list(KEY)
    cluster.held = {link: [] for node in (editor, other, fallback) for link in ((setter, node), (node, setter))}
    cluster.begin(setter, line)
    assert cluster.call(other, "SET b:{k} u") == b"OK"
    for node in (other, editor):
        cluster.deliver(setter, node)
        cluster.held[setter, node] = []
    cluster.deliver(editor, setter)
    cluster.part(setter)
    cluster.held.clear()
    assert cluster.values(editor, KEY) == [b"u", b"v"]
    replace_repeatedly(cluster, editor, writes)
    cluster.heal()
    cluster.world.run(5_000)
    return [cluster.values(node, KEY, r=3) for node in cluster.nodes]


@pytest.mark.parametrize("line", PUT_COMMANDS)
def test_a_late_second_round_does_not_revive_a_replaced_put(line: str) -> None:
    assert race_with_second_round(SlowLinks("siblings"), line, WRITES) == [[b"new"]] * 4


def test_a_replaced_put_stays_replaced_even_if_the_keys_list_of_operation_ids_is_full() -> None:
    cluster = SlowLinks("siblings")
    for operation in range(1, WRITES):
        cluster.call(cluster.first, f"KV.PUT b:{{k}} x OP {operation}; GETDEL b:{{k}}")
    cluster.world.run(100)
    assert race_with_second_round(cluster, PUT_COMMANDS[0], 1) == [[b"new"]] * 4


@pytest.mark.parametrize("line", PUT_COMMANDS)
def test_the_second_round_of_a_put_does_not_overwrite_later_writes(line: str) -> None:
    cluster = SlowLinks("lww")
    (editor, other, setter), (fallback,) = cluster.preference_list(KEY)
    cluster.held = {link: [] for node in (editor, other, fallback) for link in ((setter, node), (node, setter))}
    put = cluster.begin(setter, line)
    cluster.deliver(setter, editor)
    replace_repeatedly(cluster, editor, ENDED_MAX + 4, r=1)
    cluster.deliver(setter, other)
    cluster.deliver(other, setter)
    for link in list(cluster.held):
        cluster.deliver(*link)
    cluster.world.run(5_000)
    assert "UNKNOWN" in str(put.replies()[0]) and cluster.values(setter, KEY, r=3) == [b"new"]


def test_a_late_retry_stays_hidden_even_if_its_replacement_loses_by_timestamp() -> None:
    cluster, (near, _), (far, _, alone) = partitioned("lww")
    cluster.part(alone)
    cluster.put(near, KEY, b"old", operation=PUT)
    cluster.put(near, KEY, b"new", cluster.get(near, KEY).context)
    cluster.put(far, KEY, b"new")
    assert isinstance(retry(cluster, alone, w=1), PutResult)
    cluster.heal()
    isolate(cluster, alone)
    cluster.world.run(5_000)
    assert values_after_heal(cluster) == {(b"new",)}


def test_increments_do_not_repeat_the_peer_check_of_a_retried_put() -> None:
    cluster, near, far = partitioned("lww")
    cluster.put(near[0], KEY, b"other", operation=PUT + 1)
    cluster.put(far[0], KEY, b"5", operation=PUT, repeated=True, age_ms=5)
    replace_repeatedly(cluster, near[0])
    assert values_after_heal(cluster) == {(b"5",)}
    asked = cluster.count_sent(DeduplicationAsk)
    assert cluster.call(far[0], "INCR b:{k}; INCR b:{k}; wait 1000; INCR b:{k}") == 8
    assert cluster.count_sent(DeduplicationAsk) == asked


@pytest.mark.usefixtures("no_background")
def test_a_late_retry_stays_hidden_even_if_the_node_cannot_store_the_result_of_checking_it() -> None:
    cluster, _, far = partitioned_with_replaced_put("lww", "fallbacks")
    cluster.heal()
    cluster.world.run(5_000)
    cluster.engines[far[0]].failure = StorageError("broken")
    assert [cluster.values(far[0], KEY) for _ in range(3)] == [[b"new"]] * 3


@pytest.mark.slow
def test_a_late_retry_stays_hidden_even_if_a_hint_holds_it_for_a_long_time() -> None:
    cluster, near, far = partitioned("siblings", "fallbacks")
    near, far = far, near
    put_on_both_sides(cluster, near, far)
    replace_repeatedly(cluster, near[0])
    for free, wait_ms in (0.0, 3 * EXPIRED_KEPT_MS), (0.5, 60_000):
        for node in near:
            cluster.engines[node].free = free
        cluster.world.run(15_000)
        cluster.heal()
        cluster.world.run(wait_ms)
    assert values_shown(cluster) == {(b"new",)}


@pytest.mark.slow
def test_replaced_operations_are_remembered_through_a_long_partition_and_dropped_after_it() -> None:
    cluster, _, _ = partitioned_with_replaced_put("siblings", "fallbacks")
    cluster.world.run(2 * EXPIRED_KEPT_MS)
    cluster.heal()
    cluster.world.run(2 * EXPIRED_KEPT_MS + 10_000)
    assert count_rows(cluster, ENTRY_ROW_PREFIX) == count_rows(cluster, IN_DOUBT_ROW_PREFIX) == 0
    assert values_shown(cluster) == {(b"new",)}


# --- Random partitions, retries and long chains of updates.


class RandomHistory:
    """Runs random steps in a cluster, and records which values were acknowledged and replaced."""

    def __init__(self, seed: int, conflicts: str, blind: bool) -> None:
        self.cluster, _, _ = partitioned(conflicts)
        self.rng, self.blind = random.Random(seed), blind
        self.keeps_all = conflicts == "siblings" and not blind
        self.acknowledged, self.replaced, self.maybe_replaced = set(), set(), set()
        self.operation, self.has_deleted = 0, False
        self.retries, self.log = [], []
        self.prefix = 0 if seed % 2 else 18  # Even seeds first fill the key's list of operation ids.
        for ports in self.cluster.ports.values():
            ports.skew_ms = 20_000 + self.rng.choice([0, 0, 5_000, 20_000])

    def attempt(self, node: int, read: set[bytes], **request) -> None:
        value = b"" if request["delete"] else b"%d" % request["operation"]
        result = self.cluster.put(node, KEY, value, **request)
        self.maybe_replaced |= read
        self.has_deleted |= request["delete"]
        if isinstance(result, PutResult):
            self.replaced |= read
            self.acknowledged |= {value} - {b""}
        self.log.append((node, request["operation"], value, read, request.get("age_ms"), getattr(result, "kind", "ok")))

    def write(self, node: int, is_retried: bool) -> None:
        rng, found = self.rng, self.cluster.get(node, KEY, r=1)
        context, read = None if self.blind else EMPTY_CONTEXT, set()
        if isinstance(found, GetResult) and not (is_retried and rng.random() < 0.4):
            context, read = found.context, {one.value for one in found.siblings}
        self.operation += 1
        request = {"context": context, "operation": self.operation, "w": rng.choice([1, 2]) if is_retried else 1}
        request["delete"] = bool(read) and rng.random() < 0.03
        if is_retried:
            self.retries.append((self.cluster.world.now_ms, read, request))
        self.attempt(node, read, **request)

    def retry_one(self, index: int) -> None:
        began_ms, read, request = self.retries[index]
        age_ms = int(self.cluster.world.now_ms - began_ms) + 2
        self.attempt(self.rng.randint(1, 5), read, **request, repeated=True, age_ms=age_ms)

    def step(self) -> None:
        rng = self.rng
        node, draw = rng.randint(1, 5), rng.random()
        if draw < 0.55:
            self.write(node, True)
            if rng.random() < 0.7:
                self.retry_one(-1)
            for _ in range(rng.choice([0, 1, 22])):
                self.write(node, False)
        elif draw < 0.7 and self.retries:
            self.retry_one(rng.randrange(len(self.retries)))
        elif draw < 0.85:
            self.write(node, False)
        elif draw < 0.96:
            self.repartition()
        else:
            self.cluster.world.run(20)
            self.cluster.kill(node)
            self.cluster.come_back(node)
            self.log.append(("restart", node))

    def repartition(self) -> None:
        self.cluster.heal()
        self.cluster.world.run(self.rng.choice([0, 0, 600]))
        count = self.rng.choice([2, 3, 5])
        sides = {node: self.rng.randrange(count) for node in self.cluster.nodes}
        for one, side in sides.items():
            for other in range(1, one):
                if side != sides[other]:
                    self.cluster.cut(one, other)
        self.cluster.world.run(20)
        self.log.append(("sides", sides))

    def faults(self, steps: int) -> dict[str, object]:
        self.cluster.heal()
        for _ in range(self.prefix):
            self.write(1, False)
        self.repartition()
        for _ in range(steps):
            self.step()
        shown = values_after_heal(self.cluster)
        values = {value for one in shown for value in one}
        self.cluster.world.run(1_500)
        faults = {
            "returned": values & self.replaced,
            "lost": self.keeps_all and self.acknowledged - self.maybe_replaced - values,
            "empty": self.acknowledged and not values and not self.has_deleted,
            "diverged": len(shown) > 1 or len(set(self.cluster.bodies(KEY)) - {None}) > 1,
        }
        return {name: fault for name, fault in faults.items() if fault}


@pytest.mark.extended
@pytest.mark.parametrize("seed", [*range(12), 329])
@pytest.mark.parametrize("blind", [False, True])
@each_always_writable_kind
def test_random_partitions_and_retries_neither_revive_nor_lose_a_value(conflicts: str, blind: bool, seed: int) -> None:
    history = RandomHistory(seed, conflicts, blind)
    assert not history.faults(7 if seed < 12 else 12), history.log
