"""The model of replica groups keeps its invariants, and violates one if any rule is removed."""

import random
from collections import Counter

import pytest

from quorate_testing.models.groups import bugs
from quorate_testing.models.groups.checks import Violation
from quorate_testing.models.groups.protocol import Accept, Group, Node, Ring
from quorate_testing.models.groups.search import KEYS, World, search

SEEDS = {
    bugs.BreaksPromises: 63,
    bugs.AdoptsLongestTail: 0,
    bugs.ReadsWithoutRound: 0,
    bugs.RepeatsWithoutSync: 31,
    bugs.AppliesUnsynced: 14,
    bugs.RaisesFloorAlone: 0,
    bugs.ReportsUnsyncedCheckpoint: 0,
    bugs.IgnoresGaps: 1,
    bugs.TrustsLostTail: 31,
    bugs.TrustsLostRecords: 46,
    bugs.TakesWipeForReboot: 49,
    bugs.VotesUnderSameRing: 120,
    bugs.ServesFormerGroup: 0,
    bugs.ServesBeforeClosing: 0,
    bugs.RunsRepeats: 0,
    bugs.RunsLateAttempts: 1,
    bugs.ShowsOldProposals: 28,
    bugs.ComparesBeforeUpgrade: 9,
}
"""The first seed that catches each bug. A change of the model or the search changes these seeds."""

OLD_GROUP = Group(1, (0, 1, 2), tuple(KEYS))
NEW_GROUP = Group(3, (3, 4, 5), tuple(KEYS))


class ScriptedRun(World):
    """A scripted run without random faults, in which a plan moves all keys from `OLD_GROUP` to `NEW_GROUP`. Node 0
    leads."""

    def __init__(self, node_type):
        super().__init__(random.Random(0), node_type)
        self.lateness = self.overlap = 0
        self.drops_message = lambda receiver, message: False
        self.ring = Ring(2, (OLD_GROUP,), upgraded=1)
        self.nodes = [node_type(number, self.ring, self) for number in range(6)]
        self.run_timers(OLD_GROUP)

    def send(self, sender, receiver, message):
        if not self.drops_message(receiver, message):
            super().send(sender, receiver, message)

    def write(self, leader=0):
        self.nodes[leader].on_request(self.begin(leader, (0, 1), writes=True))
        self.deliver()

    def switch_to_new_group(self):
        self.decide(self.ring._replace(groups=(NEW_GROUP,), former=(OLD_GROUP,)))
        self.spread_ring()

    def close(self):
        for _ in range(4):
            self.run_timers(OLD_GROUP)
        assert OLD_GROUP in self.nodes[5].closed

    def fetch(self, node, peers):
        for peer in peers:
            self.nodes[node].compare(NEW_GROUP, self.nodes[peer])


def an_undecided_entry_outlives_a_takeover(scene):
    """Node 0 alone has an entry. Node 1 takes over without it and is cut off, and then node 0 takes over again."""
    scene.isolated = {0}
    scene.write()
    scene.switch_to_new_group()
    scene.drops_message = lambda receiver, message: receiver == 2 and isinstance(message, Accept)
    scene.nodes[1].take_over(OLD_GROUP)
    scene.deliver()
    scene.isolated, scene.drops_message = {1}, lambda receiver, message: False
    scene.nodes[0].take_over(OLD_GROUP)
    scene.close()
    assert scene.nodes[2].stored(0).value, "the entry was decided after all"


def the_new_replicas_lose_power(scene):
    scene.write()
    scene.switch_to_new_group()
    scene.close()
    for node in NEW_GROUP.replicas:
        scene.fetch(node, range(6))
    scene.finish_plan()
    for node in NEW_GROUP.replicas:
        scene.restart(scene.nodes[node], scene.nodes[node].disks[0])


def a_comparison_outlasts_the_plan(scene):
    """Node 3 reaches no former replica, and compares with node 4 before node 4 has fetched the records."""
    scene.write()
    scene.switch_to_new_group()
    scene.close()
    scene.fetch(3, [3, 4])
    for node in (4, 5):
        scene.fetch(node, range(6))
        scene.nodes[node].sync()
    scene.finish_plan()
    assert not scene.ring.former
    scene.spread_ring()
    scene.fetch(3, [3])


def a_floor_passes_during_a_comparison(scene):
    """Node 3 compares with all peers that it needs, but then misses an entry before it counts its own storage."""
    scene.switch_to_new_group()
    scene.close()
    scene.fetch(3, [0, 1, 4])
    scene.fetch(4, range(6))
    scene.isolated = {3}
    scene.nodes[4].take_over(NEW_GROUP)
    scene.deliver()
    scene.write(leader=4)
    for _ in range(4):
        for node in scene.nodes[4:]:
            node.checkpoint(NEW_GROUP)
            node.sync()
        scene.nodes[4].replicate(NEW_GROUP)
        scene.deliver()
    scene.isolated = set()
    scene.nodes[4].replicate(NEW_GROUP)
    scene.deliver()
    scene.fetch(3, [3])


SCRIPTS_BY_BUG = {
    bugs.ComparesAcrossGap: a_floor_passes_during_a_comparison,
    bugs.ClosesEmptyTailEarly: an_undecided_entry_outlives_a_takeover,
    bugs.EndsPlanUnsynced: the_new_replicas_lose_power,
    bugs.ComparesAcrossRings: a_comparison_outlasts_the_plan,
}
"""A scripted scenario for each bug that a short random search would miss."""


def run_script(script, node_type):
    scene = ScriptedRun(node_type)
    script(scene)
    scene.settle()


def bug_name(bug):
    return bug.__name__


def test_every_planted_bug_has_a_test():
    assert {*SEEDS, *SCRIPTS_BY_BUG} == set(bugs.BUGS)


@pytest.mark.parametrize("bug", SEEDS, ids=bug_name)
def test_the_group_model_search_catches_each_planted_bug(bug):
    with pytest.raises(Violation):
        search(SEEDS[bug], bug)


@pytest.mark.parametrize("bug", SCRIPTS_BY_BUG, ids=bug_name)
def test_each_scripted_scenario_fails_only_with_its_planted_bug(bug):
    run_script(SCRIPTS_BY_BUG[bug], Node)
    with pytest.raises(Violation):
        run_script(SCRIPTS_BY_BUG[bug], bug)


def test_a_group_keeps_committing_after_leaders_apply_entries_unannounced():
    """Nodes 0 and 1 each learn as leaders that an entry is durable, and apply it without telling anyone."""
    scene = ScriptedRun(Node)
    scene.write()
    for leader in scene.nodes[:2]:
        leader.take_over(OLD_GROUP)
        scene.deliver()
        for node in scene.nodes:
            node.sync()
        leader.replicate(OLD_GROUP)
        scene.deliver()
        leader.checkpoint(OLD_GROUP)
        leader.sync()
    scene.nodes[2].take_over(OLD_GROUP)
    scene.deliver()
    for node in scene.nodes:
        node.sync()
    scene.nodes[2].replicate(OLD_GROUP)
    scene.deliver()
    assert scene.nodes[2].replica(OLD_GROUP).tail.floor == 1
    scene.write(leader=2)
    scene.write(leader=2)
    scene.settle()


def test_a_majority_recovers_from_a_power_failure_without_reviving_a_lost_write():
    scene = ScriptedRun(Node)
    scene.write()
    for node in scene.nodes:
        node.sync()
    scene.write()
    scene.isolated = {0}
    for node in scene.nodes[1:3]:
        scene.restart(node, node.disks[0])
    scene.decide(scene.ring)
    scene.spread_ring()
    for has_waited in (False, True):
        for node in scene.nodes[1:3] if has_waited else ():
            scene.stop_waiting(node)
        scene.nodes[1].take_over(OLD_GROUP)
        scene.deliver()
        assert bool(scene.nodes[1].leadership(OLD_GROUP)) == has_waited
    scene.settle()
    assert [len(node.stored(0).value) for node in scene.nodes[:3]] == [1, 1, 1]


@pytest.mark.extended
def test_the_correct_protocol_passes_the_seeds_that_catch_the_planted_bugs():
    seen = sum((search(seed) for seed in sorted(set(SEEDS.values()))), Counter())
    faults = {"kills", "power failures", "wiped disks", "aborts", "finished plans", "per-key proposals", "upgrades"}
    assert faults <= seen.keys() and seen["replies"] > 300


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 5_000, 250))
def test_the_replica_group_protocol_keeps_its_invariants_for_many_seeds(first):
    for seed in range(first, first + 250):
        search(seed)
