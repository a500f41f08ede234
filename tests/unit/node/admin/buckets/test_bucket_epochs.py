"""Deleting and replacing buckets on a small cluster: deleted data never reappears, and the other features keep
working."""

from functools import partial
from itertools import product
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.api.bucket_sizes import permitted_bucket_sizes
from quorate.base.failure import Failure
from quorate.base.keyspace import ALL_BUCKETS, stored_bucket
from quorate.base.steps import run
from quorate.dynamo.requests import GetResult, PutResult
from quorate.interface.membership import Join
from quorate.interface.reports.bucket_sizes import SizesRequest
from quorate.interface.store import Admin, KeysRequest
from quorate.metadata.bucket_epochs import NO_BUCKET_EPOCHS, wildcard_name
from quorate.metadata.messages import StandingAsk
from quorate.node.admin.reports import bucket_census
from quorate.values.elements.changes import IF_UNCHANGED
from quorate.values.requests import PutRequest
from quorate.values.step_types import Apply, Commit
from tests.support.clusters.membership_cluster import MembershipCluster
from tests.support.clusters.redis_cluster import hold_back
from tests.support.clusters.transaction_cluster import TransactionCluster
from tests.support.scenarios.bucket_commands import (
    admin_document,
    count_stored_records,
    delete_buckets,
    list_bucket_sizes,
    run_load_step,
    write,
)
from tests.support.scenarios.planted_bugs import caught

KEYS = [b"k%d" % index for index in range(12)]


def fill_bucket(cluster: MembershipCluster, bucket: bytes, value: bytes) -> None:
    for key in KEYS:
        assert isinstance(write(cluster, bucket, key, value), PutResult)


def read_all_values(cluster: MembershipCluster, bucket: bytes = b"b", node: int = 1) -> list[bytes]:
    found = [cluster.get(node, key, bucket=bucket) for key in KEYS]
    assert all(isinstance(one, GetResult) for one in found), found
    return [sibling.value for one in found for sibling in one.siblings]


def load_and_swap(cluster: MembershipCluster, value: bytes) -> None:
    staged = admin_document(run_load_step(cluster, "stage"))["staged"]
    fill_bucket(cluster, stored_bucket(b"b", staged), value)
    admin_document(run_load_step(cluster, "swap", staged))


def list_keys(cluster: MembershipCluster, bucket: bytes) -> list[bytes]:
    keys, cursor = [], ""
    while True:
        page = cluster.call(partial(cluster.nodes[2].keys, KeysRequest(bucket, limit=5, cursor=cursor)))
        keys, cursor = keys + page.keys, page.cursor
        if not cursor:
            return sorted(keys)


def cluster_with_conflicts(conflicts: str, size: int = 3) -> MembershipCluster:
    cluster = MembershipCluster(size)
    admin_document(cluster.call(partial(cluster.nodes[1].admin.set_bucket, b"b", {"conflicts": conflicts})))
    cluster.until_steady()
    return cluster


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])
def test_a_deleted_bucket_is_empty_takes_new_keys_and_leaves_no_records(conflicts: str) -> None:
    cluster = cluster_with_conflicts(conflicts)
    for round_ in (b"1", b"2"):
        fill_bucket(cluster, b"b", round_)
        assert read_all_values(cluster, node=2) == [round_] * len(KEYS)
        assert list_keys(cluster, b"b") == sorted(KEYS)
        delete_buckets(cluster, b"b")
        assert (read_all_values(cluster, node=3), list_keys(cluster, b"b"), list_keys(cluster, ALL_BUCKETS)) == (
            [],
            [],
            [],
        )
    cluster.run_until(lambda: not count_stored_records(cluster), "the records are removed")
    assert all(node.storage.trees.empty() for node in cluster.nodes.values())


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_a_deleted_buckets_keys_do_not_return_from_an_absent_node_or_from_hints(conflicts: str) -> None:
    cluster = cluster_with_conflicts(conflicts, 4)
    fill_bucket(cluster, b"b", b"old")
    cluster.kill(4)
    cluster.world.run(3_000)
    fill_bucket(cluster, b"b", b"hinted")
    delete_buckets(cluster, b"b")
    cluster.come_back(4)
    assert read_all_values(cluster, node=4) == []
    cluster.run_until(
        lambda: not count_stored_records(cluster) and not cluster.hints(), "records and hints are removed", step_ms=200
    )
    assert read_all_values(cluster, node=4) == []


@pytest.mark.sample(2)
@pytest.mark.parametrize("conflicts", ["siblings", "none"])
@pytest.mark.parametrize("delay_ms", (0, 3, 6))
def test_requests_during_a_bucket_swap_see_the_old_or_the_new_contents_and_no_read_fails(
    conflicts: str, delay_ms: int
) -> None:
    cluster = cluster_with_conflicts(conflicts, 4)
    fill_bucket(cluster, b"b", b"old")
    staged = admin_document(run_load_step(cluster, "stage"))["staged"]
    fill_bucket(cluster, stored_bucket(b"b", staged), b"new")
    replies: list[Any] = []
    cluster.nodes[1].admin.epochs.take(b"b", "swap", staged, replies.append)
    cluster.world.run(delay_ms)
    assert set(read_all_values(cluster, node=4)) <= {b"old", b"new"} and len(read_all_values(cluster, node=3)) == len(
        KEYS
    )
    cluster.run_until(lambda: bool(replies), "the swap is decided")
    assert read_all_values(cluster, node=2) == [b"new"] * len(KEYS)


def with_a_swap_that_node_3_has_missed() -> MembershipCluster:
    cluster = MembershipCluster()
    load_and_swap(cluster, b"old")
    staged = admin_document(run_load_step(cluster, "stage"))["staged"]
    fill_bucket(cluster, stored_bucket(b"b", staged), b"new")
    transmit = cluster.transmit
    cluster.transmit = lambda sender, target, message: None if target == 3 else transmit(sender, target, message)
    cluster.nodes[1].admin.epochs.take(b"b", "swap", staged, lambda reply: None)
    first, second, third = (node.view for node in cluster.nodes.values())
    cluster.run_until(lambda: first.version == second.version > third.version, "the swap is decided")
    cluster.transmit = transmit
    return cluster


def test_a_read_at_a_node_that_missed_a_bucket_swap_sees_the_new_contents() -> None:
    assert set(read_all_values(with_a_swap_that_node_3_has_missed(), node=3)) == {b"new"}


def test_a_node_that_missed_a_bucket_swap_acknowledges_no_write_to_the_old_contents() -> None:
    cluster = with_a_swap_that_node_3_has_missed()
    result = cluster.call(partial(cluster.nodes[3].put, PutRequest(b"b", KEYS[0], b"late")))
    assert isinstance(result, Failure) or b"late" in read_all_values(cluster)


@pytest.mark.sources
def test_the_tests_catch_requests_that_keep_using_a_retired_bucket_epoch() -> None:
    with caught("reads-stay-in-a-retired-bucket-generation"):
        test_a_read_at_a_node_that_missed_a_bucket_swap_sees_the_new_contents()
    with caught("writes-end-in-a-retired-bucket-generation"):
        test_a_node_that_missed_a_bucket_swap_acknowledges_no_write_to_the_old_contents()


def test_a_bulk_load_is_invisible_until_it_is_swapped_in_and_a_rollback_can_be_undone() -> None:
    cluster = MembershipCluster()
    fill_bucket(cluster, b"b", b"old")
    assert run_load_step(cluster, "rollback").kind == "caller"
    staged = admin_document(run_load_step(cluster, "stage"))["staged"]
    fill_bucket(cluster, stored_bucket(b"b", staged), b"new")
    assert set(read_all_values(cluster)) == {b"old"} and len(list_keys(cluster, ALL_BUCKETS)) == len(KEYS)
    for name, expected in (("swap", b"new"), ("rollback", b"old"), ("rollback", b"new"), ("prune", b"new")):
        admin_document(run_load_step(cluster, name, staged if name == "swap" else 0))
        cluster.world.run(2_500)
        assert read_all_values(cluster) == [expected] * len(KEYS)
        assert list_keys(cluster, ALL_BUCKETS) == sorted(b"b:" + key for key in KEYS)
    assert count_stored_records(cluster) == 3 * len(KEYS)


def test_a_load_that_another_load_has_superseded_is_never_swapped_in() -> None:
    cluster = MembershipCluster()
    first = admin_document(run_load_step(cluster, "stage"))["staged"]
    admin_document(run_load_step(cluster, "stage"))
    assert isinstance(write(cluster, stored_bucket(b"b", first), KEYS[0], b"late"), Failure)
    assert run_load_step(cluster, "swap", first).kind == "caller"
    assert read_all_values(cluster) == []


def test_deleting_one_bucket_spares_the_others_and_deleting_all_leaves_no_per_bucket_metadata() -> None:
    cluster = MembershipCluster()
    longest = b"x" * 64
    for round_ in range(2):
        for bucket in (b"b", b"default", longest):
            fill_bucket(cluster, bucket, b"v")
        delete_buckets(cluster, b"b")
        assert list_bucket_sizes(cluster) == [(b"default", len(KEYS)), (longest, len(KEYS))], round_
        delete_buckets(cluster, ALL_BUCKETS)
        assert (
            list_bucket_sizes(cluster),
            read_all_values(cluster, longest),
            read_all_values(cluster, b"default"),
        ) == ([], [], [])
    assert not cluster.nodes[1].view.bucket_epochs.buckets


def test_a_conditional_bucket_delete_spares_contents_that_were_replaced_meanwhile() -> None:
    cluster = MembershipCluster()
    node = cluster.nodes[1]
    seen = node.admin.bucket_epoch(b"b")
    admin_document(cluster.call(lambda reply: node.admin.delete_buckets([b"b"], reply, seen)))
    fill_bucket(cluster, b"b", b"v")
    assert cluster.call(lambda reply: node.admin.delete_buckets([b"b"], reply, seen)).kind == "caller"
    assert len(read_all_values(cluster)) == len(KEYS)


def test_an_old_context_covers_no_value_written_after_a_bucket_delete() -> None:
    for conflicts in ("siblings", "none"):
        cluster = cluster_with_conflicts(conflicts)
        context = write(cluster, b"b", KEYS[0], b"old").context
        delete_buckets(cluster, b"b")
        write(cluster, b"b", KEYS[0], b"new")
        if conflicts == "none":
            assert not write(cluster, b"b", KEYS[0], b"late", context=context, condition=IF_UNCHANGED).done
            assert read_all_values(cluster) == [b"new"]
        else:
            write(cluster, b"b", KEYS[0], b"late", context=context)
            assert sorted(read_all_values(cluster)) == [b"late", b"new"]


@pytest.mark.parametrize("bucket", [b"b", ALL_BUCKETS])
def test_a_listing_cursor_does_not_continue_after_its_bucket_was_replaced(bucket: bytes) -> None:
    cluster = MembershipCluster()
    fill_bucket(cluster, b"b", b"old")
    for value in (b"1", b"2"):
        cursor = cluster.call(partial(cluster.nodes[1].keys, KeysRequest(bucket, limit=2))).cursor
        load_and_swap(cluster, value)
        assert cluster.call(partial(cluster.nodes[1].keys, KeysRequest(bucket, cursor=cursor))).kind == "caller"


def test_data_kept_for_rollback_survives_a_join_and_bucket_property_changes() -> None:
    cluster = MembershipCluster()
    load_and_swap(cluster, b"1")
    load_and_swap(cluster, b"2")
    cluster.begin(1, Join(cluster.wait_to_join(4).name))
    cluster.until_steady()
    for changes in ({"n": "2"}, {"conflicts": "none"}):
        admin_document(cluster.call(partial(cluster.nodes[1].admin.set_bucket, b"b", changes)))
        cluster.until_steady()
    cluster.run_until(
        lambda: count_stored_records(cluster) == 2 * 2 * len(KEYS), "two copies of each stay", step_ms=200
    )
    assert read_all_values(cluster, node=4) == [b"2"] * len(KEYS)
    admin_document(run_load_step(cluster, "rollback"))
    assert read_all_values(cluster, node=4) == [b"1"] * len(KEYS)


@pytest.mark.parametrize(("action", "expected"), [(Apply, b"1"), (Commit, None)])
def test_a_transaction_stays_atomic_when_its_primary_bucket_is_deleted(action: int, expected: bytes) -> None:
    cluster = TransactionCluster()
    cluster.interrupt(3, action, [("INCR", "a:k"), ("INCR", "y:k"), ("INCR", "z:k")])
    delete_buckets(cluster, b"a")
    cluster.come_back(3)
    cluster.run_until(lambda: not cluster.pending() and all(n.view.drained_version for n in cluster.nodes.values()))
    assert [cluster.client(1).call("GET", name) for name in ("a:k", "y:k", "z:k")] == [None, expected, expected]


def test_deleting_a_bucket_aborts_only_the_transactions_that_were_watching_it() -> None:
    cluster = TransactionCluster()
    client = cluster.client(2)
    client.call("SET", "a:k", "1")
    client.call("WATCH", "a:k")
    delete_buckets(cluster, b"a")
    cluster.client(2).call("SET", "a:k", "1")
    assert client.multi([("INCR", "a:k")]) is None
    assert client.multi([("INCR", "a:k"), ("INCR", "a:other")]) == [2, 1]


def test_watch_notices_a_write_even_if_the_bucket_was_then_deleted() -> None:
    cluster = TransactionCluster()
    client = cluster.client(2)
    client.call("WATCH", "a:k", "b:k")
    cluster.client(1).call("SET", "a:k", "1")
    delete_buckets(cluster, b"a")
    assert client.multi([("INCR", "b:k")]) is None
    client.call("WATCH", "a:k", "b:k")
    delete_buckets(cluster, b"c")
    assert client.multi([("INCR", "a:k"), ("INCR", "b:k")]) == [1, 1]


def test_bucket_sizes_count_each_live_key_once_even_while_a_node_is_down() -> None:
    cluster = MembershipCluster(4)
    expected = sorted((b"p%d" % index, 1 + index % 3) for index in range(15))
    for bucket, count in expected:
        for key in KEYS[:count]:
            write(cluster, bucket, key, b"v")
    write(cluster, b"gone", b"k", b"", delete=True)
    cluster.world.run(100)
    assert list_bucket_sizes(cluster) == list_bucket_sizes(cluster, limit=2) == expected
    assert list_bucket_sizes(cluster, bucket=b"p2") == [(b"p2", 3)]
    cluster.kill(4)
    cluster.world.run(100)
    assert list_bucket_sizes(cluster, limit=4) == expected


def test_a_read_only_bucket_takes_loads_and_is_read_in_transactions_but_refuses_writes() -> None:
    cluster = TransactionCluster()
    admin_document(cluster.call(partial(cluster.nodes[1].admin.set_bucket, b"b", {"read_only": "true"})))
    load_and_swap(cluster, b"1")
    assert write(cluster, b"b", KEYS[0], b"2", node=2).kind == "caller"
    assert cluster.call(partial(cluster.nodes[1].admin.delete_buckets, [b"b"])).kind == "caller"
    client = cluster.client(2)
    assert client.multi([("GET", "b:k0"), ("INCR", "a:k")]) == [b"1", 1]
    client.call("MULTI")
    assert "read-only" in str(client.call("INCR", "b:k0"))
    assert client.call("INCR", "a:k") == b"QUEUED" and str(client.call("EXEC")).startswith("EXECABORT")
    assert client.call("GET", "a:k") == b"1"
    delete_buckets(cluster, ALL_BUCKETS)
    assert (read_all_values(cluster), client.call("GET", "a:k")) == ([b"1"] * len(KEYS), None)


def test_bucket_listings_and_their_cursors_reveal_only_buckets_that_the_user_may_read() -> None:
    cluster = MembershipCluster()
    for index in range(9):
        write(cluster, b"p%d" % index, b"k", b"v")
    cluster.world.run(100)
    account: Any = SimpleNamespace(reads=lambda name: name in (b"p2", b"p7"))
    found, cursor = [], ""
    while True:
        page = cluster.call(
            partial(
                run,
                permitted_bucket_sizes(cluster.nodes[1], account, SizesRequest(cursor=cursor, limit=2), lambda: False),
            )
        )
        found, cursor = found + [one.name for one in page.buckets], page.cursor
        if not cursor:
            break
        assert account.reads(bytes.fromhex(cursor))
    assert found == [b"p2", b"p7"]


@pytest.mark.sources
def test_the_size_of_a_large_bucket_without_counters_is_estimated_from_a_sample(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bucket_census, "COUNTED_MAX", 30)
    monkeypatch.setattr("quorate.replica.sizes.counters.TALLIES_MAX", 0)
    cluster = MembershipCluster(1)
    for index in range(400):
        write(cluster, b"b", b"k%d" % index, b"v")
    assert 300 < list_bucket_sizes(cluster)[0][1] < 500


def test_every_region_applies_a_bucket_swap_and_delete_and_counts_each_key_once() -> None:
    cluster = MembershipCluster(4, regions=("eu", "us"))
    fill_bucket(cluster, b"b", b"old")
    load_and_swap(cluster, b"new")
    cluster.run_until(lambda: read_all_values(cluster, node=2) == [b"new"] * len(KEYS), "the other region has the load")
    assert list_bucket_sizes(cluster) == [(b"b", len(KEYS))]
    delete_buckets(cluster, b"b", node=2)
    assert read_all_values(cluster, node=1) == []
    cluster.run_until(lambda: not count_stored_records(cluster), "the records are removed", step_ms=200)


def test_the_write_block_of_a_restore_also_applies_to_a_bucket_that_was_deleted() -> None:
    cluster = MembershipCluster(1)
    delete_buckets(cluster, b"b")
    admin_document(cluster.call(partial(cluster.nodes[1].admin.restores.hold, b"b", 5_000)))
    assert write(cluster, b"b", KEYS[0], b"v").kind == "unavailable"


def test_rolling_back_all_buckets_does_not_affect_a_bucket_that_was_loaded_later() -> None:
    table = NO_BUCKET_EPOCHS.with_staged([b"early"], 1).swapped_in({b"early": 1}, 2)
    table = table.with_staged([ALL_BUCKETS], 3).swapped_in({ALL_BUCKETS: 3}, 4)
    table = table.with_staged([b"late"], 5).swapped_in({b"late": 5}, 6)
    for version, expected in ((7, [0, 1, 5]), (8, [3, 3, 5])):
        table = table.rolled_back(ALL_BUCKETS, version)
        assert [table.entry(name).live for name in (b"other", b"early", b"late")] == expected


BUCKET_NAMES = [b"a", b"a*", b"ab", b"abc", b"abd", b"b"]
FLUSH_TARGETS = st.sampled_from([*BUCKET_NAMES, *map(wildcard_name, [b"", b"a", b"ab", b"abc", b"b"])])


@given(
    st.lists(
        st.tuples(st.lists(FLUSH_TARGETS, min_size=1, max_size=2), st.lists(st.sampled_from(BUCKET_NAMES), max_size=2))
    )
)
def test_a_flush_empties_exactly_the_buckets_that_it_names_or_matches(flushes) -> None:
    table, live = NO_BUCKET_EPOCHS, dict.fromkeys(BUCKET_NAMES, 0)
    for version, (names, others) in enumerate(flushes, 1):
        spared = [name for name in others if name not in names]
        prefixes = tuple(name[:-2] for name in names if name[-1:] in b":")
        live |= {
            name: version
            for name in BUCKET_NAMES
            if name in names or (name.startswith(prefixes) and name not in spared)
        }
        table = table.flushed(names, version, spared)
    for one in (table, NO_BUCKET_EPOCHS.merged(table, 1_000), table.merged(NO_BUCKET_EPOCHS, 1_000)):
        assert {name: one.entry(name).live for name in BUCKET_NAMES} == live


def test_merging_forked_rings_keeps_the_bucket_deletes_of_both_sides() -> None:
    ours, theirs = NO_BUCKET_EPOCHS.deleted([b"a"], 5), NO_BUCKET_EPOCHS.deleted([b"b"], 5).deleted([b"a"], 6)
    assert not ours.is_dropped(stored_bucket(b"a", 6))
    for merged in (ours.merged(theirs, 7), theirs.merged(ours, 7)):
        assert [merged.entry(name).live for name in (b"a", b"b", b"c")] == [6, 5, 0]


def test_a_bucket_delete_works_during_a_join_and_reports_unreachable_members() -> None:
    cluster = MembershipCluster()
    fill_bucket(cluster, b"b", b"old")
    cluster.begin(1, Join(cluster.wait_to_join(4).name))
    delete_buckets(cluster, b"b")
    write(cluster, b"b", KEYS[0], b"new")
    cluster.until_steady()
    assert read_all_values(cluster, node=4) == [b"new"]
    cluster.kill(3)
    assert admin_document(cluster.call(partial(cluster.nodes[1].admin.delete_buckets, [b"b"])))["unreached"] == ["n3"]


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_every_region_counts_each_key_once(conflicts: str) -> None:
    cluster = MembershipCluster(6, regions=("eu", "us"))
    admin_document(cluster.call(partial(cluster.nodes[1].admin.set_bucket, b"b", {"conflicts": conflicts})))
    cluster.until_steady()
    fill_bucket(cluster, b"b", b"v")
    cluster.world.run(1_000)
    for node in (1, 2):
        assert cluster.call(cluster.nodes[node].admin.cluster_sizes).database(0).keys == len(KEYS)


def test_a_bucket_swap_waits_until_every_region_has_the_loaded_data() -> None:
    cluster = MembershipCluster(7, regions=("eu", "us"))
    staged = admin_document(run_load_step(cluster, "stage"))["staged"]
    for near, far in product((1, 3, 5, 7), (2, 4, 6)):
        cluster.cut(near, far)
    cluster.world.run(3_000)
    fill_bucket(cluster, stored_bucket(b"b", staged), b"new")
    assert run_load_step(cluster, "swap", staged).kind == "unavailable"
    cluster.heal()
    cluster.run_until(lambda: isinstance(run_load_step(cluster, "swap", staged), Admin), "the swap is decided")
    assert read_all_values(cluster, node=2) == [b"new"] * len(KEYS)


@pytest.mark.parametrize(("sends_pings", "busy_from_ms"), [(True, 0), (True, 2), (False, 0)])
def test_a_delete_waits_for_busy_members_but_not_for_silent_ones(sends_pings, busy_from_ms):
    cluster = MembershipCluster()
    cluster.talking = {2, 3} if sends_pings else set()
    replies = []
    cluster.nodes[1].admin.delete_buckets([b"b"], replies.append)
    cluster.world.run(busy_from_ms)
    for member in (2, 3):
        let_go = hold_back(cluster, member, StandingAsk.replies if sends_pings else object)
        cluster.world.at(8_000 - member, let_go)
    cluster.run_until(lambda: replies)
    assert isinstance(replies[0], Admin if sends_pings else Failure)
