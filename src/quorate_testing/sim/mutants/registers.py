"""Planted bugs in the consensus for each key, which serves `conflicts=none` buckets at feature level 9."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, Final

from quorate.compat.per_key import acceptor, proposer
from quorate.compat.per_key.promises import Promises
from quorate.compat.per_key.proposer import RegisterOperation
from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.node.consensus import register_values, registers
from quorate.node.consensus.register_store import RegisterStore
from quorate.node.consensus.register_types import NO_BALLOT, Ballot
from quorate.node.consensus.votes import RegisterVotes
from quorate_testing.sim.faults import MEMBERSHIP, SET_BACK
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.options import SimOptions

LINKS: Final = ("partition", "one way", "isolate", "slow link", "loss", "pause", "reset")


def _options(*faults: str) -> SimOptions:
    return SimOptions(seconds=10, clients=1, keys=1, cold_keys=2, register_clients=6, faults=faults, level=9)


CUT: Final = _options(*LINKS)
KILLED: Final = _options("kill", "crash loop", *LINKS)
WIPED: Final = _options("wipe", SET_BACK, "isolate", "partition")
CHANGING: Final = _options(MEMBERSHIP, "isolate", "one way")
WHY: Final = "only some seeds have clients of a bucket without conflicts"
CHECKS: Final = ("register",)
RARE: Final = "a replica must miss one write, and then another within milliseconds of this bug; a unit test covers it"


@mutant("A replica accepts a register below the ballot that it has promised.", CHECKS, CUT, WHY)
def a_replica_accepts_below_its_promise(patches: Patches) -> None:
    patches.replace(RegisterStore, "promised", lambda self, key, held: held.ballot)


@mutant("A restarted replica forgets its promises on registers.", CHECKS, KILLED, WHY, RARE)
def promises_on_registers_are_forgotten_at_a_restart(patches: Patches) -> None:
    def load(self: Any, *arguments: Any) -> None:
        genuine(self, *arguments)
        self.given.clear()

    genuine = patches.replace(Promises, "__init__", load)


@mutant("A copy that came by repair counts as a vote.", CHECKS, CUT, WHY, RARE)
def a_repaired_copy_counts_as_a_vote(patches: Patches) -> None:
    patches.replace(RegisterStore, "votes", lambda self, key, held: not self.abstains(key))


@mutant("One replica answers a read of a register.", CHECKS, CUT, WHY)
def one_replica_answers_a_read(patches: Patches) -> None:
    def made(self: Any, parts: Any, restart: Any, bucket: Any, placement: Any, key: bytes, r: int, *rest: Any) -> None:
        genuine(self, parts, restart, bucket, placement, key, 1 if bucket.serialised else r, *rest)

    genuine = patches.replace(GetOperation, "__init__", made)


@mutant("A minority of the replicas decides.", CHECKS, CUT, WHY)
def a_minority_decides(patches: Patches) -> None:
    def is_majority(sides: Sequence[Sequence[int]], members: Collection[int]) -> bool:
        return all(2 * sum(number in members for number in side) >= len(side) - 1 for side in sides)

    patches.replace(registers, "is_majority", is_majority)
    patches.replace(proposer, "is_majority", is_majority)


@mutant("Of two copies of a register, the later one counts, and not the one with the greater ballot.", CHECKS, CUT, WHY)
def registers_are_merged_by_time(patches: Patches) -> None:
    def latest(found: Sequence[Any], merge: Any = None) -> Any:
        return min(found, key=lambda one: max(version.time for version in (*one.siblings, *one.elements)))

    patches.replace(proposer, "latest", latest)


@mutant("A proposer that was outbid makes its change again, although the first was stored.", CHECKS, CUT, WHY)
def an_outbid_change_is_made_twice(patches: Patches) -> None:
    patches.replace(proposer, "covers", lambda clock, actor, counter: False)


@mutant("A read answers with a value that no majority has accepted.", CHECKS, CUT, WHY)
def a_read_shows_what_is_not_decided(patches: Patches) -> None:
    def propose(self: Any, base: Any, decided: bool) -> None:
        genuine(self, base, True)

    genuine = patches.replace(RegisterOperation, "_propose", propose)


@mutant("A register does not remember whose writes it has taken.", CHECKS, CUT, WHY)
def a_retry_is_a_write_of_its_own(patches: Patches) -> None:
    patches.replace(register_values, "operations_of", lambda record: ())


@mutant("A replica that has lost its disk votes on registers at once.", CHECKS, WIPED, WHY)
def a_replica_without_memory_votes(patches: Patches) -> None:
    patches.replace(RegisterVotes, "abstains", lambda self, key: False)


@mutant("While members change, a majority of the replicas before is enough.", CHECKS, CHANGING, WHY, RARE)
def only_one_side_decides(patches: Patches) -> None:
    def is_majority(sides: Sequence[Sequence[int]], members: Collection[int]) -> bool:
        return bool(genuine(sides[:1], members))

    genuine = patches.replace(registers, "is_majority", is_majority)
    patches.replace(proposer, "is_majority", is_majority)


@mutant("A round goes on, and its votes count, after the ring has changed.", CHECKS, CHANGING, WHY, RARE)
def rounds_outlive_their_ring(patches: Patches) -> None:
    def continues_round(self: Any) -> bool:
        ballot = self._held.ballot
        return bool(ballot.proposer == self._proposer() and ballot >= self._outbid)

    def held_for(self: Any, member: int, message: Any, age_ms: float) -> Any:
        return self._registers.held(message.key)

    patches.replace(RegisterOperation, "_continues_round", continues_round)
    patches.replace(acceptor.Acceptor, "_held_for", held_for)
    patches.replace(acceptor, "_check_ballot", lambda member, ballot, ring_version: None)


@mutant("One replica refuses a write for a condition that only it holds for unmet.", CHECKS, CUT, WHY)
def one_replica_judges_a_condition(patches: Patches) -> None:
    def ask(self: Any, ballot: Any) -> None:
        if ballot == NO_BALLOT:
            self._propose(self._held.register, True)
        else:
            genuine(self, ballot)

    genuine = patches.replace(RegisterOperation, "_ask", ask)


@mutant("A proposer builds on what it holds, whatever the others have accepted.", CHECKS, CUT, WHY)
def a_proposer_overlooks_what_others_hold(patches: Patches) -> None:
    patches.replace(RegisterOperation, "_register_in", lambda self, message: self._held.register)


@mutant("All writes of one round have the same ballot.", CHECKS, CUT, WHY)
def writes_of_a_round_share_a_ballot(patches: Patches) -> None:
    def ballot(ring_version: int, round_: int, proposer: int, step: int = 0) -> Ballot:
        return Ballot(ring_version, round_, proposer, min(step, 1))

    patches.replace(proposer, "Ballot", ballot)
