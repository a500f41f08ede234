"""Planted bugs in the reads, conditions and retries of single `conflicts=none` keys."""

from functools import partial
from typing import Any, Final

from quorate.dynamo.quorum.get_operation import GetOperation
from quorate.dynamo.requests import GetRequest, PutResult
from quorate.node.consistent.groups import executor
from quorate.node.consistent.groups.key_writes import KeyWrite
from quorate.node.consistent.groups.loads import Loads
from quorate.replica.consensus.abstention import Abstention
from quorate.replica.consensus.tail import ballot_for_entry
from quorate.replica.consensus.tail_store import TailStore
from quorate.values.consensus import next_values
from quorate.values.consensus.record_types import Ballot
from quorate_testing.sim.base.fault_kinds import FAILOVER
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

register_options: Final = partial(SimOptions, nodes=3, clients=1, keys=1, cold_keys=2, register_clients=6)
WITHOUT_FAULTS: Final = register_options(seconds=2, faults=())
WITH_FAILOVERS: Final = register_options(seconds=6, faults=(FAILOVER,))
WITH_WIPED_DISKS: Final = register_options(seconds=8, faults=(FAILOVER, "wipe"))
WHY_THESE_OPTIONS: Final = "by default, no client uses a `conflicts=none` bucket"
DETECTING_CHECKS: Final = ("register",)


@mutant("One replica answers a read of a consensus key.", DETECTING_CHECKS, WITH_FAILOVERS, WHY_THESE_OPTIONS)
def one_replica_answers_a_read(patches: Patches) -> None:
    def made(self: Any, parts: Any, restart: Any, bucket: Any, placement: Any, key: bytes, r: int, *rest: Any) -> None:
        genuine(self, parts, restart, bucket, placement, key, 1 if bucket.uses_consensus else r, *rest)

    genuine = patches.replace(GetOperation, "__init__", made)


@mutant(
    "A get returns what a majority stores, although a tail has a later record.",
    DETECTING_CHECKS,
    WITHOUT_FAULTS,
    WHY_THESE_OPTIONS,
)
def a_get_ignores_the_tails(patches: Patches) -> None:
    patches.replace(TailStore, "has_key", lambda self, key: False)


@mutant(
    "A leader answers a read with a value that no majority has accepted.",
    DETECTING_CHECKS,
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
)
def a_read_shows_what_is_not_decided(patches: Patches) -> None:
    def is_speculative(request: Any) -> bool:
        return isinstance(request, GetRequest) or bool(genuine(request))

    genuine = patches.replace(executor, "is_speculative", is_speculative)


@mutant(
    "A leader refuses a conditional write without hearing from a majority.",
    DETECTING_CHECKS,
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
)
def one_replica_judges_a_condition(patches: Patches) -> None:
    def hold(self: Any, leader: Any, key: bytes, waiting: Any, result: Any, *rest: Any) -> None:
        if isinstance(result, PutResult) and not result.done:
            self._node.ports.scheduler.call_soon(partial(waiting.answer, result))
        else:
            genuine(self, leader, key, waiting, result, *rest)

    genuine = patches.replace(executor.Executor, "_hold", hold)


@mutant("All records of one term have the same ballot.", DETECTING_CHECKS, WITHOUT_FAULTS, WHY_THESE_OPTIONS)
def writes_of_a_round_share_a_ballot(patches: Patches) -> None:
    def encode(self: Any, node: Any, ballot: Ballot) -> bool:
        return bool(genuine(self, node, ballot_for_entry(ballot, 1)))

    genuine = patches.replace(KeyWrite, "encode", encode)


@mutant(
    "A leader that loads a key keeps its own copy, although a voter has a later one.",
    DETECTING_CHECKS,
    WITH_FAILOVERS,
    WHY_THESE_OPTIONS,
)
def a_proposer_overlooks_what_others_hold(patches: Patches) -> None:
    async def store(self: Any, member: int, key: bytes, body: bytes, epoch: int) -> bool:
        return True

    patches.replace(Loads, "_store", store)


@mutant("A consensus key forgets whose writes it has applied.", DETECTING_CHECKS, WITH_FAILOVERS, WHY_THESE_OPTIONS)
def a_retry_is_a_write_of_its_own(patches: Patches) -> None:
    patches.replace(next_values, "operations_of", lambda record: ())


@mutant(
    "A replica that has lost its disk immediately counts in reads and loads.",
    DETECTING_CHECKS,
    WITH_WIPED_DISKS,
    WHY_THESE_OPTIONS,
)
def a_replica_without_memory_votes(patches: Patches) -> None:
    patches.replace(Abstention, "covers", lambda self, key: False)
