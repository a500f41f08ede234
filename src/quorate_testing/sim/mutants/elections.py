"""Planted bugs in the rules that choose a group's leader, and that let a majority continue after a restart."""

from typing import Final

from quorate.api.resp.listener import RespListener
from quorate.base.admission.fair_queue import FairQueue
from quorate.node.admin.reports.readiness import MEMBER_WAIT_MS, Readiness
from quorate.node.consistent.groups.election import LEADER_SILENCE_MS, Election
from quorate.node.consistent.groups.leader import Leader
from quorate.node.consistent.groups.loads import Loads
from quorate.node.consistent.groups.service import Groups
from quorate.node.consistent.votes import ConsensusVotes
from quorate.replica.consensus.abstention import Abstention
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.mutants.groups import DETECTING_CHECKS, WHY_ONLY_A_SCENARIO_FINDS_IT
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

WHY_UNDETECTED: Final = "it delays requests, and harms no data; a scenario covers it"


@mutant("After a power failure, a takeover always needs every voter.", ("heal",), unseen_because=WHY_UNDETECTED)
def a_rebooted_voter_waits_for_ever(patches: Patches) -> None:
    patches.replace(Abstention, "_may_stop_waiting", lambda self, voters: False)


@mutant(
    "A rebooted voter does not wait for a voter that has its lost entries.",
    DETECTING_CHECKS,
    unseen_because=WHY_ONLY_A_SCENARIO_FINDS_IT,
)
def a_rebooted_voter_does_not_wait(patches: Patches) -> None:
    patches.replace(Abstention, "_may_stop_waiting", lambda self, voters: self.is_intact)


@mutant(
    "A reboot makes a store count as intact while it recovers from a lost disk.",
    DETECTING_CHECKS,
    unseen_because=WHY_ONLY_A_SCENARIO_FINDS_IT,
)
def a_reboot_hides_a_lost_disk(patches: Patches) -> None:
    patches.replace(ConsensusVotes, "_has_only_rebooted", lambda self: True)


@mutant(
    "A voter applies entries that a power failure can take from the others.",
    DETECTING_CHECKS,
    unseen_because=WHY_ONLY_A_SCENARIO_FINDS_IT,
)
def unsynced_entries_are_applied(patches: Patches) -> None:
    patches.replace(Leader, "_must_be_synced", lambda self, entry: entry.needs_sync)


@mutant(
    "A voter replaces a working leader whose replies are late.", (Check.AVAILABILITY,), unseen_because=WHY_UNDETECTED
)
def a_late_reply_causes_a_takeover(patches: Patches) -> None:
    patches.replace(Election, "leader_answers", lambda self: False)


@mutant(
    "An overloaded leader gets no more time than an idle one.", (Check.AVAILABILITY,), unseen_because=WHY_UNDETECTED
)
def load_is_taken_for_silence(patches: Patches) -> None:
    patches.replace(Election, "_silence_ms", lambda self: LEADER_SILENCE_MS)


@mutant("Followers forward without limit to a slow leader.", (Check.AVAILABILITY,), unseen_because=WHY_UNDETECTED)
def followers_shed_no_load(patches: Patches) -> None:
    patches.replace(FairQueue, "_resize_window", lambda self, now_ms: None)


@mutant("A voter that keeps stalling takes the lead.", (Check.AVAILABILITY,), unseen_because=WHY_UNDETECTED)
def a_stalling_voter_takes_the_lead(patches: Patches) -> None:
    patches.replace(Election, "has_stalled_within", lambda self, period_ms: False)


@mutant(
    "A voter that has lost the lead competes again immediately.", (Check.AVAILABILITY,), unseen_because=WHY_UNDETECTED
)
def a_deposed_leader_does_not_back_off(patches: Patches) -> None:
    patches.replace(Election, "on_deposed", lambda self: None)


@mutant("A rebooted node is ready before it can vote.", (Check.AVAILABILITY,), unseen_because=WHY_UNDETECTED)
def a_node_is_ready_without_its_votes(patches: Patches) -> None:
    patches.replace(Readiness, "_awaits_votes", lambda self, waited_ms: False)


@mutant(
    "A restarted node is ready before it has its groups' writes.", (Check.AVAILABILITY,), unseen_because=WHY_UNDETECTED
)
def a_node_is_ready_before_it_catches_up(patches: Patches) -> None:
    patches.replace(Loads, "is_catching_up", lambda self: False)


@mutant(
    "A restarted node is ready while a cached DNS name hides a peer.",
    (Check.AVAILABILITY,),
    unseen_because=WHY_UNDETECTED,
)
def a_node_does_not_outwait_dns(patches: Patches) -> None:
    patches.replace(Readiness, "_wait_ms", lambda self: MEMBER_WAIT_MS)


@mutant("A stopping node keeps the lead until it is gone.", (Check.AVAILABILITY,), unseen_because=WHY_UNDETECTED)
def a_stopping_node_keeps_the_lead(patches: Patches) -> None:
    patches.replace(Groups, "hand_over", lambda self: True)


@mutant(
    "A stopping node hands out jobs that workers cannot record.",
    DETECTING_CHECKS,
    unseen_because=WHY_ONLY_A_SCENARIO_FINDS_IT,
)
def a_stopping_node_pops(patches: Patches) -> None:
    patches.replace(RespListener, "may_pop", lambda self, arguments: False)
