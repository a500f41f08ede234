"""A reader who learns Dynamo from `dynamo/` learns code that the server runs.

The server's nodes must reach each function there, in the simulator or in one of the `rare_events`, unless its body is
empty or a constant, or this file lists it.
"""

import ast
import cProfile
from fnmatch import fnmatchcase
from itertools import cycle
from pathlib import Path

import pytest

from quorate import dynamo
from quorate_testing.sim.run import SimOptions, run
from tests.simulation.rare_events import EVENTS

FOLDER = Path(dynamo.__file__).parent

NOT_IN_THE_SERVER = {
    "they assemble the smallest node": "node.py:* coordinator.py:* Storage._open_* ForwardPlainPut.*",
    "the server's ring changes": """fixed_view ClusterView._build_placements ClusterView._on_read_side
        ClusterView.*_as_in ClusterView.is_unchanged_since LocalRing.position LocalRing.when_newer""",
    "the server's admission knows retries and types": "Routing._admit Routing._count_write Routing._repeat_policy",
    "the server's puts may need a second round": """Operations.new_put PutOperation._new_attempt
        PutOperation._gather_facts facts_of_quorum Replica._merge""",
    "the server's reads and merges hide retries, and know collections": """Values.* Operations.new_get
        Operations.batched_result GetOperation._conclude live_result live_siblings context_of resolve_last_write_wins
        _greater_sibling""",
    "the server's links have flow control": "BulkSender.ask BulkSender.reply BulkSender.block_bytes",
    "only clients call it": "default_properties",
}

STRINGS_AND_HASHES = ("string", "hash", "siblings", "none", "expire", "range", "context", "race", "conversion")
SCENARIOS = (
    SimOptions(seconds=15),
    SimOptions(seconds=30, workload="mixed", features=STRINGS_AND_HASHES, small_pages=True),
    SimOptions(seconds=8, workload="buckets"),
    SimOptions(seconds=4, workload="workers"),
    SimOptions(seconds=15, nodes=5, faults=("membership", "properties", "kill", "partition", "pause", "days")),
    *[SimOptions(seconds=12, clients=3, faults=(one,)) for one in ("bit flip", "set back", "pause")],
)
RUNS_MAX = 48
"""Each change of the code gives the seeds new schedules. So the test runs more seeds until it has seen enough."""


def has_logic(function):
    return not all(
        isinstance(one, ast.Raise) or (isinstance(one, ast.Expr | ast.Return) and isinstance(one.value, ast.Constant))
        for one in function.body
    )


def names_in(scope, prefix):
    for one in scope.body:
        if isinstance(one, ast.ClassDef):
            yield from names_in(one, f"{prefix}{one.name}.")
        elif isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef) and has_logic(one):
            yield prefix + one.name


def all_functions():
    """Return names such as `store/new_versions.py:NewVersions.put`."""
    trees = {path.relative_to(FOLDER): ast.parse(path.read_bytes()) for path in FOLDER.rglob("*.py")}
    return {name for path, tree in trees.items() for name in names_in(tree, f"{path}:")}


def listed_in(table, functions):
    listed = set()
    for pattern in " ".join(table.values()).split():
        found = {name for name in functions if fnmatchcase(name, pattern if ":" in pattern else f"*:{pattern}")}
        assert found, f"{pattern} no longer exists"
        listed |= found
    return listed


def reached_by(function, *arguments):
    profile = cProfile.Profile(subcalls=False, builtins=False)
    profile.runcall(function, *arguments)
    functions = [one.code for one in profile.getstats() if not isinstance(one.code, str)]  # 3.14 lists built-ins.
    calls = [(Path(code.co_filename), code.co_qualname) for code in functions]
    return {f"{path.relative_to(FOLDER)}:{name}" for path, name in calls if path.is_relative_to(FOLDER)}


@pytest.mark.sources
@pytest.mark.extended
def test_the_server_takes_the_steps_of_the_papers_put():
    steps = {"Routing.put", "QuorumPut.plan", "QuorumPut.local_record", "NewVersions.put", "QuorumPut.replicate"}
    reached = reached_by(run, 1, SimOptions(nodes=3, seconds=1, faults=()))
    assert steps <= {name.partition(":")[2] for name in reached}
    assert not reached & listed_in(NOT_IN_THE_SERVER, all_functions())


@pytest.mark.extended
@pytest.mark.parametrize("script", EVENTS)
def test_the_server_copes_with_each_rare_event(script):
    script()


@pytest.mark.sources
@pytest.mark.slow
@pytest.mark.timeout(1_200)
def test_the_server_runs_every_function_that_is_not_listed():
    functions = all_functions()
    missing = functions - listed_in(NOT_IN_THE_SERVER, functions)
    missing = missing.difference(*map(reached_by, EVENTS))
    for seed, options in zip(range(1, RUNS_MAX + 1), cycle(SCENARIOS)):
        missing -= reached_by(run, seed, options)
        if not missing:
            break
    assert not missing, f"delete these, reach them in rare_events.py, or list them: {sorted(missing)}"
