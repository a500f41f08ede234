"""Planted bugs in replica groups: at least one for each invariant that `quorate.node.consistent.groups` lists."""

from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from quorate.data.transactions.outbox import Sequence
from quorate.node.consistent.groups import commits, executor, key_writes
from quorate.node.consistent.groups.follower import Follower
from quorate.node.consistent.groups.handover import EntryCopier
from quorate.node.consistent.groups.leader import Leader
from quorate.node.consistent.groups.loads import Loads
from quorate.node.consistent.groups.programs import GroupKeys
from quorate.node.consistent.groups.service import Groups
from quorate.replica.consensus.tail import EntryFate, Tail
from quorate.replica.consensus.tail_store import TailStore
from quorate.values.consensus.next_values import ConsensusValue
from quorate.values.consensus.record_types import NO_BALLOT
from quorate.values.requests import RunPrograms
from quorate_testing.sim.base.fault_kinds import BLACKOUT, FAILOVER, MEMBERSHIP
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registers import WHY_THESE_OPTIONS, WITH_FAILOVERS, WITH_WIPED_DISKS, register_options
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.transactions.features import APPENDS, BACKUP, CONTENTION, PIPELINES

DETECTING_CHECKS: Final = ("serial", "bank", "atomic", "register")
WITH_MEMBERSHIP_CHANGES: Final = register_options(seconds=8, nodes=4, faults=(MEMBERSHIP,))
_transaction_options: Final = partial(
    SimOptions, workload="transactions", seconds=1, clients=6, features=(APPENDS, CONTENTION)
)
ONE_GROUP: Final = _transaction_options(nodes=3, faults=())
WITH_STALE_COPIES: Final = _transaction_options(seconds=3, nodes=3, clients=12, faults=(FAILOVER,))
WITH_BLACKOUTS: Final = _transaction_options(nodes=7, clients=3, durability="os", faults=(BLACKOUT,))
PIPELINED: Final = replace(ONE_GROUP, features=(PIPELINES, CONTENTION))
WITH_BACKUPS: Final = replace(ONE_GROUP, seconds=0.5, features=(APPENDS, CONTENTION, BACKUP))
WHY_ONLY_A_SCENARIO_FINDS_IT: Final = "it needs faults within milliseconds of a write; a scenario covers it"


@mutant(
    "A voter accepts entries from a term below the one that it has promised.",
    DETECTING_CHECKS,
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
)
def a_voter_follows_a_deposed_leader(patches: Patches) -> None:
    def on_accept(self: Any, member: int, message: Any, tail: Tail, age_ms: float) -> bool:
        if message.entries and not tail.has(message.entries[-1].ballot):
            tail.promised = message.term  # Only for new entries, or the log's own check would fail first.
        return bool(genuine(self, member, message, tail, age_ms))

    genuine = patches.replace(Follower, "on_accept", on_accept)


@mutant(
    "A restarted voter forgets the term that it has promised.",
    DETECTING_CHECKS,
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
    WHY_ONLY_A_SCENARIO_FINDS_IT,
)
def promises_on_registers_are_forgotten_at_a_restart(patches: Patches) -> None:
    def load(self: Any) -> None:
        genuine(self)
        for tail in self.tails.values():
            tail.promised = NO_BALLOT

    genuine = patches.replace(TailStore, "_load", load)


@mutant(
    "A minority of the voters elects a leader and decides its entries.",
    DETECTING_CHECKS,
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
)
def a_minority_decides(patches: Patches) -> None:
    def begin_term(self: Any, *arguments: Any) -> None:
        genuine(self, *arguments)
        self.majority = max(1, self.majority - 1)

    genuine = patches.replace(Leader, "__init__", begin_term)


@mutant(
    "A term goes on, and its votes count, after the ring has changed.",
    DETECTING_CHECKS,
    WITH_MEMBERSHIP_CHANGES,
    WHY_THESE_OPTIONS,
    WHY_ONLY_A_SCENARIO_FINDS_IT,
)
def rounds_outlive_their_ring(patches: Patches) -> None:
    def on_ring(self: Any) -> None:
        groups, self.groups = self.groups, {}
        genuine_on_ring(self)
        self.groups = groups

    def receive(self: Any, handle: Any, member: int, message: Any, age_ms: float) -> None:
        if message.ring_version < self._view.version and message.voters in self.groups:
            handle(member, message, self.groups[message.voters], age_ms)
        else:
            genuine_receive(self, handle, member, message, age_ms)

    genuine_on_ring = patches.replace(Groups, "on_ring", on_ring)
    genuine_receive = patches.replace(Groups, "_receive", receive)


@mutant(
    "A new leader keeps its own tail, although a voter has a later one.",
    DETECTING_CHECKS,
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
)
def a_takeover_ignores_other_tails(patches: Patches) -> None:
    def on_promise(self: Any, member: int, promise: Any) -> None:
        genuine(self, member, replace(promise, last=min(promise.last, self.tail.last), entries=[]))

    genuine = patches.replace(Leader, "on_promise", on_promise)


@mutant(
    "A voter that has lost its disk counts in a takeover like any other.",
    DETECTING_CHECKS,
    WITH_WIPED_DISKS,
    WHY_THESE_OPTIONS,
    "a voter must lose its disk and recover while an entry stays unapplied; a scenario covers it",
)
def a_forgetful_voter_counts_in_a_takeover(patches: Patches) -> None:
    patches.replace(TailStore, "remembers", lambda self, tail: True)


@mutant("A leader replies without hearing from a majority.", DETECTING_CHECKS, WITH_FAILOVERS, WHY_THESE_OPTIONS)
def a_leader_replies_alone(patches: Patches) -> None:
    patches.replace(Leader, "_reached", lambda self, own, numbers: own)


@mutant(
    "A transaction is acknowledged before a majority has synced it.",
    DETECTING_CHECKS,
    WITH_BLACKOUTS,
    "with `durability=os`, only transactions across groups are synced",
)
def a_commit_is_not_synced(patches: Patches) -> None:
    def hold(self: Any, reply: Any, synced: bool, origin: int) -> None:
        genuine(self, reply, False, origin)

    genuine = patches.replace(Leader, "hold", hold)


@mutant(
    "A leader stores the records of an entry that is not decided.",
    (*DETECTING_CHECKS, "dot"),
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
)
def undecided_entries_are_applied(patches: Patches) -> None:
    def checkpoint(self: Any) -> None:
        self._store.apply(self.tail, self.tail.last.step)
        genuine(self)

    genuine = patches.replace(Leader, "checkpoint", checkpoint)


@mutant(
    "Entries are dropped although only the leader has applied them.",
    DETECTING_CHECKS,
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
    "the followers still have the entries, unless a second fault takes them; a scenario covers it",
)
def the_floor_rises_too_early(patches: Patches) -> None:
    def raise_floor(self: Any, limit: int) -> None:
        self._store.raise_floor(self.tail, self.tail.ballot_at(self.tail.stable))

    patches.replace(Leader, "raise_floor", raise_floor)


@mutant(
    "A leader relies on its own storage, although it has missed writes.",
    DETECTING_CHECKS,
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
)
def an_incomplete_leader_trusts_its_storage(patches: Patches) -> None:
    patches.replace(Loads, "is_complete", lambda self, key, scheme: True)


@mutant(
    "A plan's new replicas do not get what the former group writes meanwhile.",
    DETECTING_CHECKS,
    WITH_MEMBERSHIP_CHANGES,
    WHY_THESE_OPTIONS,
    WHY_ONLY_A_SCENARIO_FINDS_IT,
)
def a_group_copies_nothing_to_its_successors(patches: Patches) -> None:
    async def copy(self: Any, key: bytes, body: bytes) -> bool:
        return True

    patches.replace(EntryCopier, "_copy", copy)


@mutant(
    "A group serves the keys that a plan gives it before their former group has drained.",
    DETECTING_CHECKS,
    WITH_MEMBERSHIP_CHANGES,
    WHY_THESE_OPTIONS,
    WHY_ONLY_A_SCENARIO_FINDS_IT,
)
def a_group_does_not_wait_for_its_predecessor(patches: Patches) -> None:
    patches.replace(Groups, "_has_former_group_drained", lambda self, placement: True)


@mutant(
    "A write whose term has ended runs again, although its entry was decided.",
    DETECTING_CHECKS,
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
)
def an_orphan_always_runs_again(patches: Patches) -> None:
    patches.replace(Tail, "fate_of", lambda self, ballot: EntryFate.LOST)


@mutant(
    "A repeated commit does not find the reply to its first attempt.",
    DETECTING_CHECKS,
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
)
def a_repeated_commit_runs_again(patches: Patches) -> None:
    def earlier(self: Any, delivery: Any) -> None:
        genuine(self, delivery)

    genuine = patches.replace(ConsensusValue, "earlier", earlier)


@mutant(
    "A record from before the group is shown without being decided again.",
    DETECTING_CHECKS,
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
    "simulated clusters have no records of 0.10; a scenario covers it",
)
def old_proposals_are_taken_as_decided(patches: Patches) -> None:
    for module in (executor, key_writes):
        patches.replace(module, "is_group_ballot", lambda ballot: True)


@mutant(
    "Listings and backups read storage without waiting for the tails.", ("backup",), WITH_BACKUPS, WHY_THESE_OPTIONS
)
def readers_ignore_the_tails(patches: Patches) -> None:
    patches.replace(TailStore, "_wait", lambda self, tails, then: then(True))


@mutant(
    "A follower passes on an early reply although it has refused its entry.",
    DETECTING_CHECKS,
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
    WHY_ONLY_A_SCENARIO_FINDS_IT,
)
def a_refused_early_reply_is_passed_on(patches: Patches) -> None:
    def pass_on(self: Any, member: int, message: Any, is_stored: bool) -> None:
        genuine(self, member, message, True)

    genuine = patches.replace(Follower, "pass_on", pass_on)


@mutant(
    "A follower passes on an early reply when only the leader has synced its entry.",
    DETECTING_CHECKS,
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
    "the power must fail during the follower's sync, and the leader must not return; a scenario covers it",
)
def an_early_reply_skips_the_followers_sync(patches: Patches) -> None:
    patches.replace(Follower, "on_leader_synced", lambda self, member, message, _: self.pass_on(member, message, True))


@mutant(
    "A program that the leader declines keeps the writes that it has made.",
    DETECTING_CHECKS,
    ONE_GROUP,
    WHY_THESE_OPTIONS,
)
def a_declined_program_keeps_its_writes(patches: Patches) -> None:
    patches.replace(GroupKeys, "roll_back", lambda self, savepoint: None)


@mutant(
    "A leader runs a repeated batch again.", ("pipeline",), PIPELINED, WHY_THESE_OPTIONS, WHY_ONLY_A_SCENARIO_FINDS_IT
)
def a_repeated_batch_runs_again(patches: Patches) -> None:
    def complete(self: Any, delivery: Any, request: Any, result: Any) -> None:
        if type(request) is not RunPrograms:
            genuine(self, delivery, request, result)

    genuine = patches.replace(ConsensusValue, "complete", complete)


@mutant(
    "A connection's commands are sent while an earlier one still runs on its node.",
    ("pipeline",),
    PIPELINED,
    WHY_THESE_OPTIONS,
)
def a_sequence_passes_a_declined_command(patches: Patches) -> None:
    def resume(self: Any, taken: list[Any], results: list[Any]) -> None:
        self.unanswered -= len(results)
        genuine(self, taken, results)
        self.unanswered += len(results)

    genuine = patches.replace(Sequence, "resume", resume)


@mutant(
    "A commit in one round does not check the keys that it has only read.",
    DETECTING_CHECKS,
    WITH_STALE_COPIES,
    WHY_THESE_OPTIONS,
)
def one_round_commits_ignore_their_reads(patches: Patches) -> None:
    patches.replace(commits.GroupCommit, "_refusal", lambda self: None)
