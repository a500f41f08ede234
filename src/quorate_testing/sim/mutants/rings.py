"""Planted bugs in the ring's Paxos: promises, votes, and their durability."""

from collections.abc import Iterable
from typing import Any, Final

from msgspec.structs import replace

from quorate.base.members import Votes
from quorate.metadata.current_ring import CurrentRing
from quorate.metadata.paxos import proposer
from quorate.metadata.paxos.acceptor import Acceptor
from quorate.metadata.paxos.protocol import NO_BALLOT
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import MEMBERSHIP
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

RIVAL_PROPOSERS: Final = SimOptions(
    nodes=3,
    seconds=60,
    clients=1,
    faults=(MEMBERSHIP, "partition", "slow link", "pause", "isolate"),
)
"""Options with only three voters, so that a single vote can be decisive. Proposers compete often, and there is little
other load.
"""
_WHY_UNDETECTED: Final = (
    "a member would have to restart within the milliseconds of a decision; a model in tests/property covers it"
)
_WHY_ONLY_A_MODEL_FINDS_IT: Final = (
    "two proposals must overlap, which takes hundreds of seeds; a model in tests/property tries every order"
)
_WHY_THESE_OPTIONS: Final = "two proposals must run at the same time, and one must be interrupted"


@mutant(
    "A restarted member forgets its votes.",
    ("ring", "plan"),
    RIVAL_PROPOSERS,
    _WHY_THESE_OPTIONS,
    _WHY_UNDETECTED,
)
def a_voter_forgets_at_a_restart(patches: Patches) -> None:
    def load(self: Any) -> Any:
        state = genuine(self)
        return None if state is None else replace(state, promised=NO_BALLOT, accepted=None)

    genuine = patches.replace(CurrentRing, "_load", load)


@mutant(
    "A proposer ignores earlier votes.",
    ("ring", "plan"),
    RIVAL_PROPOSERS,
    _WHY_THESE_OPTIONS,
    _WHY_ONLY_A_MODEL_FINDS_IT,
)
def a_proposer_ignores_earlier_votes(patches: Patches) -> None:
    patches.replace(proposer, "chosen", lambda promises, own: own)


@mutant(
    "A member does not store its votes.",
    ("ring", "plan"),
    RIVAL_PROPOSERS,
    _WHY_THESE_OPTIONS,
    _WHY_ONLY_A_MODEL_FINDS_IT,
)
def a_voter_does_not_note_its_vote(patches: Patches) -> None:
    def on_accept(self: Any, sender: int, message: Any) -> Any:
        reply = genuine(self, sender, message)
        self._ledger.now = replace(self._ledger.now, accepted=None)
        return reply

    genuine = patches.replace(Acceptor, "on_accept", on_accept)


@mutant(
    "A member votes for an older proposal than it has promised.", ("ring", "plan"), RIVAL_PROPOSERS, _WHY_THESE_OPTIONS
)
def a_voter_breaks_its_promise(patches: Patches) -> None:
    def on_accept(self: Any, sender: int, message: Any) -> Any:
        state = self._ledger.now
        if message.base == state.ring.id and message.ballot < state.promised:
            self._ledger.now = replace(state, promised=message.ballot)
        return genuine(self, sender, message)

    genuine = patches.replace(Acceptor, "on_accept", on_accept)


@mutant(
    "Half of the members are enough for a decision, so two halves may decide differently.",
    ("ring", "plan"),
    RIVAL_PROPOSERS,
    _WHY_THESE_OPTIONS,
)
def half_of_the_voters_decide(patches: Patches) -> None:
    class LaxVotes(Votes):
        def is_majority(self, members: Iterable[int]) -> bool:
            return 2 * (self.weight_of(members) + 1) > self._total

    def init(self: Any, base: Any, votes: Votes, *rest: Any) -> None:
        genuine(self, base, LaxVotes(dict.fromkeys(base.voters, 1)), *rest)

    genuine = patches.replace(proposer.Proposer, "__init__", init)


@mutant(
    "A member with a lost disk votes as if it remembered its earlier votes.",
    ("ring", "plan", Check.HANDOVER, Check.STALE_READ, Check.LOST_WRITE),
    SimOptions(seconds=40, clients=1, faults=(MEMBERSHIP, "wipe", "kill", "isolate", "partition", "pause")),
    "a disk must be lost during a decision",
    _WHY_UNDETECTED,
)
def a_voter_without_memory_votes(patches: Patches) -> None:
    def init(self: Any, ports: Any, founding: Any, newborn: bool, *rest: Any) -> None:
        genuine(self, ports, founding, True, *rest)

    genuine = patches.replace(CurrentRing, "__init__", init)
