"""The summary of a batch: its options, the states reached, and the failures with their replay commands.

`quorate sim --report FILE` writes it as JSON. It is updated after every run, so an interrupted batch has one too.

Lists of seeds are bounded, in case every run fails. Counts are always complete.
"""

import platform
from collections.abc import Mapping

import msgspec

from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.runner.batch import Difference
from quorate_testing.sim.runner.coverage import idle_reason, injected_count, states_of, unreached_states
from quorate_testing.sim.runner.replay import replay_command

SEEDS_LISTED_MAX = 1_000
VIOLATIONS_LISTED_MAX = 10
"""Maximum number of violations listed for one seed."""
MS_PER_HOUR = 3_600_000


class Count(msgspec.Struct):
    """The total count of an event, and the number of runs in which it occurred."""

    times: int = 0
    runs: int = 0


class FailedRun(msgspec.Struct, frozen=True):
    """A seed that failed a check, with its first `violations`."""

    seed: int
    violations: list[Violation]
    replay: str


class IdleRun(msgspec.Struct, frozen=True):
    """A seed whose run did too little to prove anything."""

    seed: int
    reason: str


class Versions(msgspec.Struct, frozen=True):
    """The software versions of the batch. Equal seeds give equal traces only with equal code."""

    quorate: str
    python: str
    platform: str


class Summary(msgspec.Struct, kw_only=True):
    """The totals of a batch. `seeds` is the requested number of runs, and `runs` counts those that have finished."""

    first_seed: int
    seeds: int
    options: SimOptions
    versions: Versions
    twice: bool = False
    """True if each seed ran twice, in processes with different string hashes."""
    interrupted: bool = False
    elapsed_s: float = 0.0
    runs: int = 0
    passed: int = 0
    cluster_hours: float = 0.0
    """Total virtual time of all runs."""
    events: int = 0
    faults_injected: int = 0
    operations_total: int = 0
    operations: dict[str, Count] = {}
    faults: dict[str, Count] = {}
    reached: dict[str, Count] = {}
    states: dict[str, Count] = {}
    pairs: dict[str, Count] = {}
    """For each pair of features, the number of keys that used both."""
    unreached: list[str] = []
    """Expected states that no run reached. Empty unless the batch was long and had every kind of fault."""
    nodes: dict[int, int] = {}
    """Number of runs for each number of founding members."""
    durability: dict[str, int] = {}
    violations: dict[str, int] = {}
    """Number of violations of each check."""
    failed_runs: int = 0
    failed: list[FailedRun] = []
    idle_runs: int = 0
    idle: list[IdleRun] = []
    different_runs: int = 0
    different: list[Difference] = []

    def add(self, outcome: Outcome, difference: Difference | None = None) -> None:
        """Add a finished run. `difference` describes how its second run differed, if it did."""
        self.runs += 1
        self.cluster_hours += outcome.virtual_ms / MS_PER_HOUR
        self.events += outcome.events
        self.faults_injected += injected_count(outcome.faults)
        self.operations_total += sum(times for what, times in outcome.operations.items() if what != "put repeated")
        add_counts(self.operations, outcome.operations)
        add_counts(self.faults, outcome.faults)
        add_counts(self.reached, outcome.reached)
        add_counts(self.pairs, outcome.pairs)
        add_counts(self.states, states_of(outcome))
        self.nodes[outcome.nodes] = self.nodes.get(outcome.nodes, 0) + 1
        self.durability[outcome.durability] = self.durability.get(outcome.durability, 0) + 1
        self.unreached = unreached_states(self.states, self.runs, self.options)
        self._classify_run(outcome, difference)

    def _classify_run(self, outcome: Outcome, difference: Difference | None) -> None:
        for violation in outcome.violations:
            self.violations[violation.check] = self.violations.get(violation.check, 0) + 1
        if difference is not None:
            self.different_runs += 1
            if len(self.different) < SEEDS_LISTED_MAX:
                self.different.append(difference)
        if not outcome.ok:
            self.failed_runs += 1
            if len(self.failed) < SEEDS_LISTED_MAX:
                first = outcome.violations[:VIOLATIONS_LISTED_MAX]
                self.failed.append(FailedRun(outcome.seed, first, replay_command(outcome.seed, self.options)))
        self.passed += outcome.ok and difference is None
        reason = idle_reason(outcome, self.options)
        if reason:
            self.idle_runs += 1
            if len(self.idle) < SEEDS_LISTED_MAX:
                self.idle.append(IdleRun(outcome.seed, reason))

    @property
    def ok(self) -> bool:
        """True if every finished run has passed. Unreached states are not failures."""
        return self.passed == self.runs


def add_counts(sums: dict[str, Count], counts: Mapping[str, int]) -> None:
    """Add one run's counts."""
    for name, times in counts.items():
        count = sums.setdefault(name, Count())
        count.times += times
        count.runs += times > 0


def versions(quorate: str) -> Versions:
    """Return the software versions. `quorate` is the version of this package."""
    return Versions(quorate, platform.python_version(), f"{platform.system()} {platform.machine()}")
