"""Scripted schedules in which a fault must hit one exact moment, which random seeds rarely do."""

import msgspec
import pytest

from quorate.base.errors import StorageError
from quorate.base.failure import Failure
from quorate.base.ports import Space
from quorate.dynamo.requests import PutResult
from quorate.dynamo.versions.record import EMPTY_CONTEXT
from quorate.interface.membership import Leave
from quorate.interface.store import KeysPage, KeysRequest
from quorate.metadata.contents import decode_ring_value
from quorate.metadata.current_ring import LEDGER_KEY
from quorate.metadata.paxos.ledger import LedgerState
from quorate.storage.documents import strip_checksum
from tests.simulation.story import BUCKET, ScriptedSimulation
from tests.support.scenarios.planted_bugs import caught


def test_an_acknowledgement_for_an_earlier_incarnation_of_a_node_is_ignored() -> None:
    """n1 dies while n2 syncs its write. n2's answer then reaches the next incarnation of n1, which has its own write in
    flight to n2. Request numbers that restarted with each process would confuse the two."""
    story = ScriptedSimulation(nodes=3, durability="fsync")
    story.cut_off(3)
    story.cluster.machines[2].disk.sync_min_ms = 3_000.0
    story.put(1, b"a", b"first")
    story.advance_ms(20)
    story.cluster.kill(1)
    story.advance_ms(20)
    story.cluster.start(1)
    story.wait_until_reachable(1, 2)
    answers = story.put(1, b"b", b"second", timeout_ms=10_000)
    while not answers:
        story.advance_ms(10)
    assert isinstance(answers[0], PutResult)
    assert story.copies(b"b", b"second") == 2


def test_a_forwarded_write_that_may_have_been_applied_is_not_reported_as_not_done() -> None:
    """One replica applies the write, and all its messages are lost. The others refuse, because their disks have not
    reserved epochs yet. One replica's refusal says nothing about another. The test runs three times, so that each
    replica is tried first once."""
    for forwards_before in range(3):
        story = ScriptedSimulation(nodes=4, durability="os")
        stored_key = story.cluster.locate(BUCKET, b"k")
        replicas = story.cluster.replicas(stored_key)
        (outsider,) = [number for number in story.cluster.machines if number not in replicas]
        for young in replicas[1:]:
            story.cluster.machines[young].disk.sync_min_ms = 60_000.0
            story.cluster.kill(young)
            story.cluster.start(young)
            for other in (*replicas, outsider):
                if other != young:
                    story.wait_until_pair_connected(young, other)
        for number in range(forwards_before):
            story.put(outsider, b"k", b"before %d" % number)
            story.advance_ms(100)
        for other in (*replicas[1:], outsider):
            story.cluster.network.links[replicas[0], other].loss = 1.0
        answers = story.put(outsider, b"k", b"value", operation=1, timeout_ms=600, strict=True)
        story.advance_ms(1_500)
        stored = [sibling.value for sibling in story.cluster.observer.dots[stored_key].values()]
        assert b"value" in stored, "the one replica that can coordinate was asked"
        assert len(answers) == 1
        assert isinstance(answers[0], Failure) and answers[0].kind == "unknown", answers[0]


def test_a_wiped_coordinator_does_not_reuse_its_dots() -> None:
    """This reproduces the bug of riak_kv#679 on whole nodes."""
    story = ScriptedSimulation(nodes=3, durability="os")
    for value in (b"1", b"2", b"3"):
        story.put(1, b"k", value)
        story.advance_ms(100)
    story.cut_off(1)
    story.cluster.wipe(1)
    for (source, target), link in story.cluster.network.links.items():
        if link.blocked:
            story.cluster.network.unblock(source, target)
    story.cluster.start(1)
    story.until_connected()
    answers = story.put(1, b"k", b"after the wipe", context=EMPTY_CONTEXT)
    story.advance_ms(500)
    assert isinstance(answers[0], PutResult)
    story.until_filled()
    for node in (1, 2, 3):
        assert sorted(sibling.value for sibling in story.get(node, b"k", r=3).siblings) == [b"3", b"after the wipe"]
    assert story.cluster.observer.violations == []


def test_an_isolated_node_reads_the_writes_of_the_majority_after_the_partition_heals() -> None:
    """The majority side keeps serving. A write that only the isolated node stored is unknown, and may appear later."""
    story = ScriptedSimulation(nodes=3)
    story.put(2, b"k", b"before")
    story.advance_ms(100)
    story.cut_off(1)
    alone = story.put(1, b"k", b"alone")
    together = story.put(2, b"k", b"together")
    story.advance_ms(2_000)
    assert isinstance(alone[0], Failure) and alone[0].kind == "unavailable"
    assert isinstance(together[0], PutResult)
    for source, target in story.cluster.network.links:
        if story.cluster.network.links[source, target].blocked:
            story.cluster.network.unblock(source, target)
    story.until_connected()
    assert [sibling.value for sibling in story.get(1, b"k", r=3).siblings] == [b"together"]


def test_a_wiped_node_refuses_writes_until_it_has_learned_the_bucket_properties() -> None:
    """Regression: a wiped, isolated node had lost a bucket's `strict` setting, and accepted a put as a fallback."""
    story = ScriptedSimulation(nodes=5)
    story.set_bucket(strict="true")
    key = story.key_without_replica(4)
    story.cut_off(4)
    story.cluster.wipe(4)
    story.cluster.start(4)
    story.advance_ms(1_000)
    answers = story.put(4, key, b"value", w=1)
    story.advance_ms(1_500)
    assert isinstance(answers[0], Failure) and answers[0].kind == "unavailable", answers
    story.heal()
    answers = story.put(4, key, b"value", w=1)
    story.advance_ms(1_000)
    assert isinstance(answers[0], PutResult)


def test_a_fallback_stores_complete_hints_even_if_the_put_times_out() -> None:
    """Regression: when a put ended before its sync did, the record that was sent afterwards and its hints
    were empty."""
    story = ScriptedSimulation(nodes=5, durability="fsync")
    key = story.key_without_replica(4)
    story.cut_off(4)
    story.cluster.machines[4].disk.sync_min_ms = 2_000.0
    answers = story.put(4, key, b"value", w=1, timeout_ms=500)
    story.advance_ms(4_000)
    assert isinstance(answers[0], Failure) and answers[0].kind == "unknown"
    assert story.cluster.copies.hint_counts() == {4: 3}, "one for each replica"
    story.cluster.machines[4].disk.recover()
    story.heal()
    story.advance_ms(3_000)
    assert story.cluster.copies.hint_counts() == {}
    assert story.copies(key, b"value") == 3


def test_a_restarted_fallback_delivers_its_hints_without_any_client_traffic() -> None:
    """This reproduces the fault of riak_core#154 and riak_kv#847."""
    story = ScriptedSimulation(nodes=5, durability="os")
    key = story.key_without_replica(4)
    home, coordinator, _ = story.replicas(key)
    story.cut_off(home)
    assert isinstance(story.wait_for_answer(story.put(coordinator, key, b"value", w=3)), PutResult)
    (holder,) = story.cluster.copies.hint_counts()
    assert holder not in story.replicas(key)
    story.cluster.kill(holder)
    story.heal(but=holder)
    story.cluster.start(holder)
    story.advance_ms(5_000)
    assert story.cluster.copies.hint_counts() == {}
    assert story.cluster.stored(home, story.cluster.locate(BUCKET, key)) is not None


def test_successive_puts_at_an_isolated_node_replace_each_other() -> None:
    """W=1 needs any one node. A second put there builds on the first, with one actor and no repeated dot."""
    story = ScriptedSimulation(nodes=5, durability="os")
    key = story.key_without_replica(4)
    story.cut_off(4)
    first = story.wait_for_answer(story.put(4, key, b"first", w=1))
    assert isinstance(first, PutResult)
    second = story.wait_for_answer(story.put(4, key, b"second", w=1))
    assert isinstance(second, PutResult) and second.siblings == 1
    assert [sibling.value for sibling in story.get(4, key, r=1).siblings] == [b"second"]
    story.heal()
    story.advance_ms(3_000)
    for node in story.replicas(key):
        assert [sibling.value for sibling in story.get(node, key, r=3).siblings] == [b"second"]
    assert story.cluster.observer.violations == []


def test_both_sides_of_a_partition_accept_writes_that_become_siblings_when_it_heals() -> None:
    """In a partition of two and three nodes, W=2 is met through fallbacks. Concurrent updates then become siblings."""
    story = ScriptedSimulation(nodes=5, durability="os")
    left, right = (1, 2), (3, 4, 5)
    for a in left:
        for b in right:
            story.cluster.network.block(a, b)
            story.cluster.network.block(b, a)
    story.advance_ms(4_000)
    for side in (left, right):
        for node in side:
            value = b"from %d" % node
            assert isinstance(story.wait_for_answer(story.put(node, b"k", value)), PutResult)
    story.heal()
    story.advance_ms(3_000)
    assert story.cluster.copies.hint_counts() == {}
    for node in story.replicas(b"k"):
        values = [sibling.value for sibling in story.get(node, b"k", r=3).siblings]
        assert len(values) >= 2, values
        assert {value[-1:] in b"12" for value in values} == {True, False}, "something of each side stands"


def test_a_replica_and_its_fallback_count_as_one_copy() -> None:
    """Regression: a replica and its fallback both acknowledged, but the hint was already delivered: W=2, one copy."""
    story = ScriptedSimulation(nodes=5, durability="fsync")
    coordinator, slow, silent = story.replicas(b"k")
    stored_key = story.cluster.locate(BUCKET, b"k")
    partition = int.from_bytes(stored_key[:2], "big")
    _, unreachable = story.cluster.rings.newest.joints[""].of(partition, 3).fallbacks
    links = story.cluster.network.links
    for lost in ((coordinator, silent), (coordinator, unreachable)):
        links[lost].loss = 1.0
    links[slow, coordinator].set_delay(2_500.0, 0.1)
    story.cluster.machines[coordinator].disk.sync_min_ms = 6_000.0
    answers = story.put(coordinator, b"k", b"value", timeout_ms=4_000)
    story.advance_ms(300)
    assert story.simulation.wait_until(lambda: story.copies(b"k", b"value") == 1, 2_000), "the hint goes home"
    assert answers == []
    story.advance_ms(4_500)
    assert isinstance(answers[0], Failure) and answers[0].kind == "unknown"


def test_a_listing_fails_within_its_time_limit_if_reads_of_differing_keys_get_no_reply() -> None:
    """The quorum reads of differing keys must not get the full time limit again after the scans have used half of
    it."""
    story = ScriptedSimulation(nodes=3)
    links = story.cluster.network.links
    links[1, 2].loss = links[1, 3].loss = 1.0
    story.put(1, b"k", b"only here", w=1)
    story.advance_ms(250)  # The put first waits for an answer from a peer.
    for other in (2, 3):
        links[1, other].loss = 0.0
        links[other, 1].set_delay(400.0, 0.1)
    store = story.cluster.machines[1].node
    assert store is not None
    answers: list[KeysPage | Failure] = []
    store.keys(KeysRequest(BUCKET, b"", 10, "", 1_000), answers.append)
    story.advance_ms(300)
    # The scans' results are already in flight. The replies to the reads will be lost.
    links[2, 1].loss = links[3, 1].loss = 1.0
    story.advance_ms(750)
    assert len(answers) == 1 and isinstance(answers[0], Failure) and answers[0].kind == "unavailable"


def dots_reused_after_kill_during_put(batches: bool = False) -> list[str]:
    """Kill a coordinator before each of the callbacks of a put, and let it write again before it is repaired."""
    found = []
    for callbacks in range(1, 10):
        story = ScriptedSimulation(batches=batches, nodes=3, durability="os")
        story.put(1, b"k", b"before")
        story.advance_ms(100)
        process = story.cluster.machines[1].process
        assert process is not None
        process.call_before_callback(callbacks, lambda story=story: story.cluster.kill(1))  # type: ignore[misc]
        story.put(1, b"k", b"killed")
        story.advance_ms(500)
        if not story.cluster.machines[1].up:
            story.cluster.start(1)
            story.until_connected()
        story.put(1, b"k", b"after")
        story.advance_ms(100)
        found += [violation.check for violation in story.cluster.observer.violations]
    return found


@pytest.mark.extended
@pytest.mark.parametrize("batches", [False, True])
def test_a_coordinator_killed_during_a_put_reuses_no_dot(batches: bool) -> None:
    """A record must be on the local disk before it is sent to other nodes."""
    assert dots_reused_after_kill_during_put(batches) == []


@pytest.mark.extended
@pytest.mark.sources
def test_the_planted_bug_of_sending_a_put_before_storing_it_is_caught() -> None:
    """Seeds rarely show this bug, because hints soon bring the lost event back."""
    with caught("reply-before-the-commit"):
        assert "dot" not in dots_reused_after_kill_during_put()


def test_bucket_properties_survive_a_power_loss_in_either_durability_mode() -> None:
    """With durability `os`, a machine once lost its unsynced META space, and then treated a strict bucket as sloppy."""
    for durability in ("os", "fsync"):
        story = ScriptedSimulation(nodes=5, durability=durability)
        story.set_bucket(strict="true")
        kept = 0
        for machine in story.cluster.machines.values():
            stored = strip_checksum(machine.disk.synced_value(LEDGER_KEY, Space.META) or b"")
            assert stored is not None
            kept += (
                decode_ring_value(msgspec.msgpack.decode(stored, type=LedgerState).ring)
                .buckets.properties(BUCKET)
                .strict
            )
        assert kept == 5


def test_a_failed_disk_does_not_stop_a_node_with_delivered_hints_from_leaving() -> None:
    story = ScriptedSimulation(nodes=4, regions=1, durability="os")
    cluster, key = story.cluster, story.key_without_replica(4)
    home, leaver = story.replicas(key)[0], cluster.machines[4]
    cluster.kill(home)
    story.advance_ms(3_000)
    assert isinstance(story.wait_for_answer(story.put(story.replicas(key)[1], key, b"v")), PutResult)
    cluster.network.block(4, home)  # So the hint stays until the node has left.
    cluster.start(home)
    story.advance_ms(5_000)
    node, leave, planned = cluster.machines[1].node, Leave("n4"), []
    node.admin.plans.plan(leave, planned.append)
    while not planned and cluster.loop.now_us < 120_000_000:
        story.advance_ms(1)
    node.admin.plans.commit(leave, planned[0].document["id"], lambda reply: None)
    while leaver.node.view.is_member and cluster.loop.now_us < 120_000_000:
        story.advance_ms(1)
    assert not leaver.node.view.is_member
    leaver.disk.fail_with(StorageError("EIO"), ["write"])
    assert story.simulation.wait_until(lambda: leaver.is_removed, 60_000)
    assert leaver.disk.keys[Space.HINTS] and story.simulation.all_violations() == []
