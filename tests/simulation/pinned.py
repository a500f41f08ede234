"""Seeds that once failed, each with the bug that it exposed. `make test-slow` runs them.

Any change to the code gives a seed another schedule, so a pinned seed does not prove that its bug stays fixed. That
takes a scenario in `test_scenarios.py` or `tests/guarantees/`. To pin a seed, copy it and its options from the replay
command.
"""

from typing import NamedTuple

from quorate_testing.sim.base.fault_kinds import HOST_KINDS
from quorate_testing.sim.base.options import SimOptions


class Pinned(NamedTuple):
    """A seed, the options that it failed with, and the bug that it exposed."""

    seed: int
    options: SimOptions
    showed: str


MIXED = SimOptions(workload="mixed")
WITH_HOSTS = SimOptions(faults=(*SimOptions().faults, *HOST_KINDS))
PINNED = (
    Pinned(227, SimOptions(seconds=60), "a forward that arrived twice made a refusal untrue"),
    Pinned(
        101232,
        SimOptions(seconds=25),
        "a coordinator that is a fallback, and the home that its own copy is for, were counted as two",
    ),
    Pinned(
        200332,
        SimOptions(seconds=20),
        "a replica acknowledged once more what it had, while its disk had damaged it unnoticed: the judge's mistake",
    ),
    Pinned(
        400047,
        SimOptions(seconds=20),
        "two values of a last-write-wins bucket, which a fallback had merged, must not both stay for ever: the judge's",
    ),
    Pinned(15043, SimOptions(seconds=60), "a write with less than the bucket's w may be on nobody who is read"),
    Pinned(
        1000819,
        SimOptions(seconds=120),
        "a commit was called refused that another proposer had decided, while a slow disk did not hold the ring yet",
    ),
    Pinned(1_933_006_185, SimOptions(seconds=12), "an unfinished conversion may drop a tombstone beside a live value"),
    Pinned(36_701_188, MIXED, "the search revisits a guess that is read many rounds later"),
    Pinned(80_000_574, MIXED, "the second step of a getdel may restart the ttl"),
    Pinned(81_003_807, MIXED, "getset may spare expired increments that another region has prolonged"),
    Pinned(81_003_792, MIXED, "an increment may see a delete with a context and miss the put before it"),
    Pinned(82_000_080, MIXED, "an element that expire has not seen may stay in a sketch that grows"),
    Pinned(38_002_833, MIXED, "the search revisits a choice within a command"),
    Pinned(38_000_301, MIXED, "a rebuilt region is lost only after the others have dropped its keys"),
    Pinned(40_000_468, MIXED, "a round without faults begins only when all nodes use each other"),
    Pinned(56_001_170, MIXED, "the first round of a delete can see one of two concurrent increments"),
    Pinned(56_001_228, MIXED, "a source that expires during its move shows at a node with a slower clock"),
    Pinned(71_001_919, MIXED, "the first round of an increment can show the lifetime of a deleted key"),
    Pinned(74_100_085, MIXED, "a context can spare a value that had expired at its read"),
    Pinned(76_000_501, MIXED, "a conversion does not revive increments that expired with a concurrent string"),
    Pinned(77_001_099, MIXED, "a drain can leave the lifetime that an unseen value has got"),
    Pinned(
        4_000_229,
        SimOptions(
            workload="transactions",
            seconds=24,
            slow_reads=True,
            faults=(*HOST_KINDS, "kill", "membership", "failover", "partition"),
        ),
        "the operator converts a bucket back only after all attempts at the first conversion have ended",
    ),
    Pinned(1_000_008, SimOptions(seconds=12), "a conversion that never finishes may drop a tombstone beside a value"),
    Pinned(912_002, SimOptions(), "a redirected hint need not reach a region that is starting to store its bucket"),
    Pinned(920_013, WITH_HOSTS, "a value that a put replaces while a clock runs ahead is not a collected tombstone"),
    Pinned(920_026, WITH_HOSTS, "the operator can replace a lost member of a region that has joined later"),
    Pinned(1_230_129, SimOptions(workload="transactions", seconds=10), "a read under way survives a lower n"),
    Pinned(1_231_054, SimOptions(workload="one-fault", seconds=6), "a second round ignores all its first one wrote"),
    Pinned(1_242_005, SimOptions(workload="mixed", seconds=20), "two fallbacks suffice if one shares a replica's host"),
    Pinned(980_013, SimOptions(workload="claims", seconds=10), "a fallback with a bad link is not in a partition"),
    Pinned(920_151, WITH_HOSTS, "a forced ring begins a plan that nobody has committed"),
    *(
        Pinned(
            seed,
            SimOptions(workload="transactions", seconds=8),
            "lowering n while a lost disk is filled needs no operator",
        )
        for seed in (37500655, 37500842, 37501459)
    ),
)
