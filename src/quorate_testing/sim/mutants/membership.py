"""Planted bugs in moving data during a plan: bootstrap, stages, ring versions, and the removal of old copies."""

from typing import Any, Final

from msgspec.structs import replace

from quorate.base.ports import Space
from quorate.dynamo.quorum.forward import ForwardTarget
from quorate.dynamo.quorum.replica import Replica
from quorate.dynamo.repair.exchange_responder import ExchangeResponder
from quorate.dynamo.ring.transition import Stage
from quorate.metadata.current_ring import CurrentRing
from quorate.metadata.plans import advance
from quorate.node.admin.plans import driver
from quorate.node.queries.listing.scanner import Scanner
from quorate.node.upkeep.repair.bootstrap import PlanBootstrap
from quorate.node.upkeep.tombstones.collector import TombstoneCollector
from quorate.node.upkeep.tombstones.strays import Strays
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import MEMBERSHIP
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

ONLY_MEMBERSHIP_CHANGES: Final = SimOptions(seconds=20, faults=(MEMBERSHIP,))
MANY_FAULTS: Final = SimOptions(
    seconds=20, faults=(MEMBERSHIP, "kill", "power", "wipe", "partition", "isolate", "pause", "restart", "slow disk")
)
WITH_LAGGING_NODES: Final = SimOptions(
    seconds=30, faults=(MEMBERSHIP, "isolate", "partition", "one way", "slow link", "slow node", "flap", "pause")
)
_WHY_UNDETECTED: Final = "nodes learn of a new ring within milliseconds; scenarios delay that, and find it"
_WHY_THESE_OPTIONS: Final = "members must change, which few seeds do by default"


@mutant(
    "Reads move to new members before these are filled.",
    (Check.HANDOVER, Check.STALE_READ, Check.LOST_WRITE),
    ONLY_MEMBERSHIP_CHANGES,
    _WHY_THESE_OPTIONS,
)
def stages_do_not_wait_for_newcomers(patches: Patches) -> None:
    def may_advance(placements: Any, confirmed: Any, filled: Any, *others: Any) -> Any:
        began = placements.transition.began
        every = {member.number: began for member in placements.ring.members}
        return genuine(placements, confirmed, every, *others)

    genuine = patches.replace(driver, "may_advance", may_advance)


@mutant(
    "A change of members continues before the old replicas have confirmed the previous stage.",
    (Check.HANDOVER, Check.STALE_READ, Check.LOST_WRITE, Check.WRITE_QUORUM),
    WITH_LAGGING_NODES,
    "a replica must miss the new ring while others continue",
    _WHY_UNDETECTED,
)
def stages_do_not_wait_for_confirmations(patches: Patches) -> None:
    patches.replace(advance, "_unconfirmed_replicas", lambda placements, confirmed, quorums: None)


@mutant(
    "A new member serves reads before it is filled.",
    (Check.HANDOVER, Check.STALE_READ, Check.LOST_WRITE),
    ONLY_MEMBERSHIP_CHANGES,
    _WHY_THESE_OPTIONS,
)
def newcomers_serve_before_they_are_filled(patches: Patches) -> None:
    def on_ring(self: Any) -> None:
        genuine(self)
        self.waiting = {}

    genuine = patches.replace(PlanBootstrap, "on_ring", on_ring)


@mutant(
    "Replicas execute requests of an older ring.",
    (Check.HANDOVER, Check.STALE_READ, Check.WRITE_QUORUM, Check.LOST_WRITE, "stray"),
    WITH_LAGGING_NODES,
    "a coordinator must miss a new ring while its requests arrive",
    _WHY_UNDETECTED,
)
def the_ring_version_is_ignored(patches: Patches) -> None:
    ignore_ring_versions(patches)


@mutant(
    "Replicas ignore the ring version of requests, and stages do not wait for confirmations.",
    (Check.HANDOVER, Check.STALE_READ, Check.WRITE_QUORUM, Check.LOST_WRITE, "stray"),
    WITH_LAGGING_NODES,
    "a coordinator must miss two new rings while its requests arrive",
    _WHY_UNDETECTED,
)
def neither_ring_versions_nor_confirmations(patches: Patches) -> None:
    ignore_ring_versions(patches)
    stages_do_not_wait_for_confirmations(patches)


def ignore_ring_versions(patches: Patches) -> None:
    """Make every handler treat a request of an older ring as one of the current ring."""

    def as_of_now(target: Any, name: str, view_of: Any) -> None:
        def handle(self: Any, member: int, message: Any, age_ms: float, *rest: Any) -> Any:
            view = view_of(self)
            if message.ring_version < view.version:
                message = replace(message, ring_version=view.version)
            return genuine(self, member, message, age_ms, *rest)

        genuine = patches.replace(target, name, handle)

    for name in ("on_write", "on_hinted_write", "on_hinted_read", "on_read"):
        as_of_now(Replica, name, lambda self: self._view)
    as_of_now(Scanner, "on_scan", lambda self: self._view)
    as_of_now(ForwardTarget, "on_forward", lambda self: self._parts.view)
    as_of_now(TombstoneCollector, "_answer", lambda self: self._view)
    for name in ("on_tree_roots", "on_tree_sums", "on_leaf_keys"):
        as_of_now(ExchangeResponder, name, lambda self: self._view)


@mutant(
    "A node uses a new ring before it has stored it.",
    ("ring",),
    SimOptions(seconds=20, faults=(MEMBERSHIP, "power")),
    "the power must fail while a ring is written",
)
def a_ring_is_gone_by_before_it_is_durable(patches: Patches) -> None:
    def make_durable(self: Any, held: Any, then: Any, failed: Any = None) -> None:
        state = held.state_to_sync()
        if state is not None:
            self._write(state)
        reply = held.saved()
        self._adopt_newest()
        then(reply)

    patches.replace(CurrentRing, "make_durable", make_durable)


@mutant(
    "A member deletes its records too early when it stops being a replica.",
    ("stray", Check.WRITE_QUORUM, Check.LOST_WRITE, Check.STALE_READ, Check.TOMBSTONES),
    ONLY_MEMBERSHIP_CHANGES,
    _WHY_THESE_OPTIONS,
)
def what_goes_is_dropped_as_soon_as_it_is_not_read(patches: Patches) -> None:
    def on_ring(self: Any) -> None:
        genuine(self)
        transition = self._view.ring.transition
        if transition is None or transition.stage != Stage.READ_NEW:
            return
        for key, _ in list(self._ports.engine.scan(Space.DATA, b"", b"\xff\xff\xff")):
            sides = self._view.placement_of(key).sides
            stored = self._storage.records.read(key)
            if sides and self._ports.number not in sides[1] and stored is not None:
                self._storage.records.remove(key, stored[0], _ignore_commit, None)

    genuine = patches.replace(Strays, "wake", on_ring)


@mutant(
    "A member that is no longer a replica deletes its records without handing them over.",
    ("stray", Check.LOST_WRITE, Check.WRITE_QUORUM),
    MANY_FAULTS,
    _WHY_THESE_OPTIONS,
)
def the_source_deletes_without_handing_over(patches: Patches) -> None:
    async def ask_holders(self: Any, write_replicas: Any, batch: Any, version: int) -> None:
        for key, digest in batch:
            self._storage.records.remove(key, digest, _ignore_commit, None)

    patches.replace(Strays, "_ask_holders", ask_holders)


@mutant(
    "A member that is no longer a replica keeps its records forever.",
    (Check.CONVERGENCE,),
    ONLY_MEMBERSHIP_CHANGES,
    _WHY_THESE_OPTIONS,
)
def what_is_kept_no_more_stays(patches: Patches) -> None:
    patches.replace(Strays, "_may_drop_record", lambda self, key: False)


def _ignore_commit(argument: object, durable: bool) -> None:
    pass
