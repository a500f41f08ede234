"""Chooses the scenarios of a run. A scenario that is listed several times gets that many more turns."""

from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.transactions.appends import AppendScenario
from quorate_testing.sim.transactions.bank import Bank
from quorate_testing.sim.transactions.dialogue import Scenario, Table
from quorate_testing.sim.transactions.features import APPENDS, BANK, PIPELINES, SESSIONS
from quorate_testing.sim.transactions.invariants import Leases, Tokens, Triplets
from quorate_testing.sim.transactions.jobs import JobQueueScenario
from quorate_testing.sim.transactions.pipelines import PipelineScenario
from quorate_testing.sim.transactions.sessions import Sessions


def all_scenarios(table: Table) -> list[Scenario]:
    return [
        *[AppendScenario(table, keys_at_once=6, turns_per_key=20)] * 4,
        *[Bank(table, accounts=8)] * 6,
        *_invariant_scenarios(table),
        *_ordered_scenarios(table) * 3,
    ]


def _invariant_scenarios(table: Table) -> list[Scenario]:
    return [Tokens(table, in_sets=False), Tokens(table, in_sets=True), Triplets(table), Leases(table)]


def _ordered_scenarios(table: Table) -> list[Scenario]:
    """Return the scenarios that need `as_redis`."""
    return [PipelineScenario(table), JobQueueScenario(table)]


def choose_scenarios(table: Table, rng: SeededRng, features: tuple[str, ...]) -> list[Scenario]:
    named: list[Scenario] = [AppendScenario(table, keys_at_once=4, turns_per_key=30)] if APPENDS in features else []
    if BANK in features:
        named.append(Bank(table, accounts=4))
    if PIPELINES in features:
        named += _ordered_scenarios(table)
    if SESSIONS in features:
        named.append(Sessions(table))
    if named:
        return named
    appends = AppendScenario(table, keys_at_once=2 + rng.below(5), turns_per_key=rng.choice((3, 10, 30)))
    bank = Bank(table, accounts=2 + rng.below(4))
    others = _invariant_scenarios(table)
    scenarios: list[Scenario] = [*[appends] * rng.choice((1, 3, 6)), *[bank] * rng.choice((1, 2))]
    return [*scenarios, *rng.sample(others, rng.below(3)), *_ordered_scenarios(table) * rng.choice((0, 2))]
