"""Planted bugs in how a store finds out that it is an older copy of itself.

Refusing a copy that runs beside its original is the transport's job, which is not simulated.
`tests/integration/test_peer_clones.py` and `tests/guarantees/identity/test_clusters_and_copies.py` test it on real
processes.
"""

from typing import Any, Final

from quorate.dynamo.versions.epochs import Epochs
from quorate.metadata import current_ring
from quorate.metadata.paxos.chain import RingChain
from quorate.node.admin.peers import known_incarnations
from quorate.node.admin.peers.incarnations import Verdict
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import ALL_SET_BACK, DETACHED, SET_BACK
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.machine.disk import SimEngine
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

_WHY_THESE_OPTIONS: Final = "few faults restore a disk"


def always_trust_epoch_markers(patches: Patches) -> None:
    patches.replace(Epochs, "_raise_floor_if_suspect", lambda self, report, ceiling: None)


@mutant(
    "A store that was restored from a snapshot reuses version numbers.",
    ("dot", Check.LOST_WRITE),
    SimOptions(seconds=20, faults=(SET_BACK,)),
    _WHY_THESE_OPTIONS,
)
def a_store_that_was_set_back_trusts_its_markers(patches: Patches) -> None:
    always_trust_epoch_markers(patches)


@mutant(
    "If all stores are restored from snapshots, they reuse version numbers.",
    ("dot", Check.LOST_WRITE),
    SimOptions(seconds=20, faults=(ALL_SET_BACK,)),
    _WHY_THESE_OPTIONS,
)
def stores_that_were_all_set_back_trust_their_markers(patches: Patches) -> None:
    always_trust_epoch_markers(patches)


@mutant(
    "A store ignores what other members remember of it.",
    ("dot", Check.LOST_WRITE),
    SimOptions(seconds=20, faults=(SET_BACK,)),
    _WHY_THESE_OPTIONS,
    unseen_because="a store notices most restores by itself; a scenario covers it",
)
def the_members_memory_counts_for_nothing(patches: Patches) -> None:
    patches.replace(
        known_incarnations, "check_greeting", lambda own, peer, incarnation, greeting, sent: Verdict.CONSISTENT
    )


@mutant(
    "A member that was restored from a snapshot votes as if it remembered its earlier votes.",
    ("ring", "plan", Check.METADATA),
    unseen_because="a disk must be restored between two decisions, while the other voter is away",
)
def a_voter_that_was_set_back_votes(patches: Patches) -> None:
    patches.replace(current_ring, "_with_suspect_votes", lambda saved, witness: saved)


@mutant(
    "Founding members that lost their disks start a new cluster.",
    (Check.LOST_WRITE, Check.STALE_READ),
    unseen_because="no fault wipes all founding members; a scenario covers it",
)
def refilled_founders_begin_anew(patches: Patches) -> None:
    patches.replace(RingChain, "wiped", False)


@mutant(
    "A node does not notice that its data directory has disappeared.",
    ("fence",),
    SimOptions(seconds=20, faults=(DETACHED,)),
    "few faults detach a volume",
)
def a_missing_directory_goes_unnoticed(patches: Patches) -> None:
    def free_fraction(self: Any) -> float:
        return float(self._disk.free)

    patches.replace(SimEngine, "free_fraction", free_fraction)
