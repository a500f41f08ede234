"""The simulator must find each planted bug within a few seeds (`quorate_testing.sim.mutants`).

Each mutant is searched for once, from a fixed seed. The bound leaves room for bad luck, because every code change gives
each seed a different schedule. A bug that is too rare for this is planted in a scenario instead, with
`tests.support.scenarios.planted_bugs.caught`.
"""

import re
from pathlib import Path

import pytest

from quorate.base.errors import CallerError
from quorate.dynamo.quorum.put_operation import PutOperation
from quorate.dynamo.store.records import RecordStore
from quorate.node.available.plain.put import ExtendedPut
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import ALL_KINDS
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.options import Outcome, SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import ALIASES, Mutant, find_mutant, mutants, planted, searchable_mutants
from quorate_testing.sim.run import quiet_logs, run, simulation_of
from quorate_testing.sim.runner.mutant_search import (
    SEEDS_MAX,
    SearchResult,
    first_expected_violation,
    median_seeds,
    search_ranges,
    search_seeds,
)

pytestmark = pytest.mark.sources

FIRST_SEED = 120_000
"""The first seed of each search. Measurements showed that even rare bugs are found soon after it."""
SEEDS_BY_MUTANT = {
    "a-backup-does-not-pause-transactions": 120_011,
    "a-batch-of-reads-is-confirmed-unseen": 120_006,
    "a-batch-of-writes-is-confirmed-unstored": 120_002,
    "a-batch-trusts-its-hold": 120_009,
    "a-closed-bucket-takes-writes": 120_007,
    "a-commit-is-not-synced": 120_002,
    "a-commit-replaces-earlier-marks": 120_014,
    "a-condition-fails-on-a-local-copy": 120_002,
    "a-cut-off-quorum-is-ignored": 120_001,
    "a-declined-program-keeps-its-writes": 120_002,
    "a-del-of-several-keys-hides-no-mset": 120_002,
    "a-deleted-range-stays-in-its-tree": 120_001,
    "a-deleted-range-stays-in-the-counters": 120_001,
    "a-failed-delivery-counts-as-success": 120_002,
    "a-far-host-keeps-its-roles": 120_001,
    "a-flapping-host-takes-its-leads-back": 120_003,
    "a-hint-is-dropped-as-soon-as-it-is-sent": 120_002,
    "a-host-is-replaced-early": 120_003,
    "a-lossy-host-counts-fallbacks": 120_003,
    "a-merge-brings-removed-members-back": 120_003,
    "a-merge-drops-what-others-have-added": 120_006,
    "a-put-keeps-no-hint-for-whom-it-misses": 120_002,
    "a-reachable-host-is-replaced": 120_008,
    "a-read-shows-what-is-not-decided": 120_002,
    "a-record-written-since-the-proof-is-removed-too": 120_004,
    "a-repeat-relies-on-an-unsynced-attempt": 120_030,
    "a-repeated-commit-runs-again": 120_003,
    "a-replaced-put-of-a-run-has-a-second-round": 120_062,
    "a-replacement-gives-up-a-zone": 120_036,
    "a-replacement-ignores-w": 120_136,
    "a-replica-without-memory-votes": 120_046,
    "a-resolution-takes-any-intent": 120_005,
    "a-restore-discards-all-intents": 120_003,
    "a-retry-is-a-write-of-its-own": 120_005,
    "a-returning-host-counts-fallbacks": 120_001,
    "a-round-counts-an-old-reply": 120_004,
    "a-round-waits-for-one-range": 120_002,
    "a-second-lacks-its-tails": 120_003,
    "a-second-write-for-a-home-is-not-merged-into-its-hint": 120_002,
    "a-sequence-passes-a-declined-command": 120_004,
    "a-store-that-was-set-back-trusts-its-markers": 120_003,
    "a-takeover-ignores-other-tails": 120_001,
    "a-trace-is-not-inherited": 120_003,
    "a-voter-breaks-its-promise": 120_139,
    "a-voter-follows-a-deposed-leader": 120_024,
    "a-whole-batch-is-confirmed-unread": 120_005,
    "a-write-names-no-operation": 120_032,
    "acknowledge-one-replica-early": 120_002,
    "an-abort-does-not-write-the-primary": 120_041,
    "an-empty-disk-answers-an-index-query": 1,
    "an-increment-is-handed-to-two-nodes": 120_008,
    "an-increment-replaces-the-sum-of-another-node": 120_006,
    "an-intent-ignores-the-version": 120_001,
    "an-intent-replaces-another": 120_003,
    "an-mget-of-one-tag-is-never-repeated": 120_007,
    "an-orphan-always-runs-again": 120_024,
    "collection-without-proof": 120_005,
    "damaged-records-are-returned": 120_001,
    "digests-that-differ-are-not-looked-into": 120_013,
    "dots-are-reused-after-data-loss": 120_002,
    "each-node-evicts-its-share": 120_004,
    "each-worker-votes-on-the-time": 120_005,
    "early-writes-count-as-late": 120_001,
    "every-batch-counts-as-dead-as-a-whole": 120_008,
    "fallbacks-count-although-the-bucket-is-strict": 120_002,
    "fallbacks-say-not-found": 120_005,
    "fsync-is-skipped": 120_001,
    "hints-are-forgotten-at-a-restart": 120_002,
    "hints-wait-for-a-connection": 120_002,
    "hints-wait-for-homes-that-are-gone": 120_001,
    "intents-are-not-synced": 120_008,
    "keys-that-were-only-read-get-no-intent": 120_001,
    "late-writes-are-discarded": 120_001,
    "lone-additions-continue-old-sums": 120_001,
    "lone-spans-are-not-stored": 120_034,
    "marks-are-not-sent": 120_001,
    "members-out-of-reach-are-not-asked": 120_005,
    "no-floor-after-a-lost-machine": 120_008,
    "nobody-looks-at-the-clock": 120_002,
    "nobody-stands-in": 120_001,
    "nodes-never-keep-siblings-again": 120_004,
    "nothing-is-recovered-in-the-background": 120_001,
    "one-region-confirms-a-collection": 120_005,
    "one-replica-judges-a-condition": 120_002,
    "one-round-commits-ignore-their-reads": 120_001,
    "one-side-is-enough": 120_004,
    "other-regions-are-not-awaited": 120_001,
    "pipelined-msets-rely-on-their-timestamps": 120_016,
    "quorums-change-without-stages": 120_001,
    "read-stops-one-replica-early": 120_013,
    "reads-ignore-intents": 120_005,
    "reads-of-one-tag-are-never-repeated": 120_005,
    "reads-of-several-keys-are-not-validated": 120_001,
    "regions-are-not-compared": 120_014,
    "replicas-acknowledge-before-their-sync": 120_002,
    "reply-before-the-commit": 120_003,
    "stores-that-were-all-set-back-trust-their-markers": 120_001,
    "sync-drops-a-sibling": 120_002,
    "sync-forgets-tombstones": 120_001,
    "the-commit-ignores-the-version": 120_001,
    "the-context-of-a-put-covers-everything": 120_001,
    "the-earliest-write-wins": 120_005,
    "the-items-of-a-transaction-commit-apart": 120_005,
    "the-previous-bucket-generation-is-removed": 120_006,
    "the-source-deletes-without-handing-over": 120_010,
    "unknown-is-called-not-done": 120_002,
    "what-is-dead-is-listed": 120_001,
    "writes-ignore-intents": 120_003,
    "writes-of-other-regions-are-not-passed-on": 120_001,
}
"""Seeds that shorten the longest searches. If a code change shifts the schedule, the search continues from there."""
SEARCHED_MUTANTS = sorted(name for name, one in searchable_mutants().items() if one.options.workload != "mixed")
"""The bugs that this module searches for. `test_mixed` covers those of the mixed workload."""


def _outcome_with_violations(*checks: str) -> Outcome:
    return Outcome(1, "", 0, 0, "os", {}, {}, [Violation(check, "seen") for check in checks])


@pytest.mark.slow
@pytest.mark.timeout(900)  # Finding a rare bug can take nearly all the allowed seeds.
@pytest.mark.parametrize("name", SEARCHED_MUTANTS)
def test_the_simulator_finds_each_planted_bug(name: str) -> None:
    mutant, first = find_mutant(name), SEEDS_BY_MUTANT.get(name, FIRST_SEED)
    found = search_seeds(mutant, range(first, first + SEEDS_MAX))
    assert found.caught_at is not None, f"no check of {mutant.checks} saw it within {SEEDS_MAX} seeds: {mutant.bug}"
    assert found.check in mutant.checks and found.options.mutant == name
    assert found.seed == first + found.caught_at - 1
    # Only `run` plants the bug. The options keep its name, on which the seed's regions and bursts depend.
    with quiet_logs():
        assert simulation_of(found.seed, found.options).run().violations == [], "the same run passes without the bug"


def test_every_bug_without_a_seed_search_is_caught_by_a_scenario() -> None:
    sources = [path.read_text() for path in Path(__file__).parents[1].rglob("test_*.py")]
    in_scenarios = {name for source in sources for name in re.findall(r'with caught\("([a-z-]+)"\)', source)}
    assert mutants().keys() - searchable_mutants().keys() - in_scenarios == set()


def test_old_names_of_planted_bugs_still_work_as_aliases() -> None:
    assert {alias: find_mutant(alias).name for alias in ALIASES} == ALIASES
    assert not ALIASES.keys() & mutants().keys()


def test_every_planted_bug_has_a_description() -> None:
    found = mutants()
    assert len(found) >= 30
    for mutant in found.values():
        assert mutant.bug.endswith(".") and mutant.checks and set(mutant.options.faults) <= set(ALL_KINDS), mutant.name
        assert not mutant.options.mutant, "which mutant it is says its name"
    assert len(searchable_mutants()) >= 45 and searchable_mutants().keys() == {
        name for name, one in found.items() if not one.unseen_because
    }


@pytest.mark.parametrize("name", sorted(mutants()))
def test_patched_code_is_restored_after_a_mutant(name: str) -> None:
    recorded: list[tuple[object, str, object]] = []

    class Recording(Patches):
        def replace(self, target: object, name: str, value: object) -> object:
            recorded.append((target, name, vars(target).get(name)))
            return super().replace(target, name, value)

    patches = Recording()
    try:
        find_mutant(name).plant(patches)
        assert recorded, "it plants something"
        assert any(vars(target).get(part) is not before for target, part, before in recorded)
    finally:
        patches.undo()
    assert all(vars(target).get(part) is before for target, part, before in recorded)


def test_patched_code_is_restored_after_an_exception() -> None:
    genuine = RecordStore.merge
    with pytest.raises(ZeroDivisionError), planted("replicas-acknowledge-and-store-nothing"):
        assert RecordStore.merge is not genuine
        raise ZeroDivisionError
    assert RecordStore.merge is genuine
    with planted("replicas-acknowledge-and-store-nothing"):
        assert RecordStore.merge is not genuine


def test_a_mutant_that_fails_halfway_leaves_no_patch_behind() -> None:
    """The second target is missing, so the patch of the first must be undone."""
    genuine = RecordStore.merge

    def plant(patches: Patches) -> None:
        patches.replace(RecordStore, "merge", None)
        patches.replace(RecordStore, "merge_that_was_renamed", None)

    patches = Patches()
    with pytest.raises(AttributeError):
        plant(patches)
    assert RecordStore.merge is not genuine
    patches.undo()
    assert RecordStore.merge is genuine


def test_undoing_the_patch_of_an_inherited_method_leaves_no_override() -> None:
    assert "owed" not in vars(ExtendedPut)
    patches = Patches()
    assert patches.replace(ExtendedPut, "owed", None) is PutOperation.owed
    patches.undo()
    assert "owed" not in vars(ExtendedPut)


def test_planting_a_second_bug_while_one_is_planted_is_refused() -> None:
    refused = pytest.raises(AssertionError, match="fsync-is-skipped is planted already")
    with planted("fsync-is-skipped"), refused, planted("read-stops-one-replica-early"):
        pass
    with planted("read-stops-one-replica-early"), planted(""):
        pass


def test_an_unknown_mutant_is_refused_with_a_list_of_the_valid_names() -> None:
    with pytest.raises(CallerError, match=r"no mutant 'fsync'.*fsync-is-skipped"), planted("fsync"):
        pass


@pytest.mark.slow
def test_a_run_applies_its_mutant_and_restores_the_code() -> None:
    options = SimOptions(seconds=3, faults=(), mutant="replicas-acknowledge-and-store-nothing")
    genuine = RecordStore.merge
    assert not run(1, options).ok
    assert RecordStore.merge is genuine
    assert run(1, SimOptions(seconds=3, faults=())).ok


def test_a_planted_bug_counts_as_found_only_by_the_checks_that_it_names() -> None:
    mutant = find_mutant("fsync-is-skipped")
    assert first_expected_violation(mutant, _outcome_with_violations("heal", Check.HASH_TREES)) is None
    found = first_expected_violation(mutant, _outcome_with_violations("heal", Check.LOST_WRITE, Check.WRITE_QUORUM))
    assert found is not None and found.check == Check.LOST_WRITE


@pytest.mark.extended
def test_a_bug_search_stops_after_its_seeds_and_reports_its_progress() -> None:
    told: list[int] = []
    harmless = Mutant("fsync-is-skipped", "None.", ("no such check",), SimOptions(seconds=1, faults=()), "", "", print)
    found = search_seeds(harmless, range(5, 8), on_progress=told.append)
    assert (found.caught_at, found.check, found.seed, told) == (None, "", 7, [1, 2, 3])


@pytest.mark.slow
def test_repeated_bug_searches_use_separate_seeds() -> None:
    mutant = find_mutant("replicas-acknowledge-and-store-nothing")
    found = search_ranges(mutant, 2, seeds_max=5)
    assert [one.seed - (one.caught_at or 0) + 1 for one in found] == [1, 100_001]

    def after(caught_at: int | None) -> SearchResult:
        return SearchResult("x", caught_at, "", "", 1, SimOptions())

    assert median_seeds([after(3), after(None), after(5)]) == 5
    assert median_seeds([after(3), after(None), after(None)]) is None
    assert median_seeds([after(None), after(2), after(4), after(6)]) == 5
