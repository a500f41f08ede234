"""The examples of the previous release run unchanged with this version, and print what they printed."""

import json
import subprocess

import pytest

from tests.releases.deployment import COMMAND_TIMEOUT_S, ENVIRONMENT
from tests.releases.installed import CURRENT, PREVIOUS
from tests.support.processes.patience import make_patient

EXAMPLES_FOLDER = PREVIOUS.source / "examples"


def run_example(name, *arguments, given="", **variables):
    command = [CURRENT.bin / "python", EXAMPLES_FOLDER / f"{name}.py", *map(str, arguments)]
    environment = ENVIRONMENT | variables
    done = subprocess.run(
        command, input=given, env=environment, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_this_file_covers_every_example_of_the_previous_release():
    assert {path.stem for path in EXAMPLES_FOLDER.glob("*.py")} == {
        "cart_partition",
        "cart_story",
        "leaderboard",
        "packages_to_jsonl",
        "rate_limiter",
    }


@pytest.mark.slow
def test_the_released_simulator_example_runs_unchanged_on_this_version():
    story = run_example("cart_story")
    assert story.endswith("Nothing was lost, and nothing came back.\n")


def test_the_released_cluster_examples_run_unchanged_on_this_version(nodes):
    del nodes.environment["QUORATE_PASSWORD"]
    nodes.up(CURRENT, 3, "--nodes", 3)
    make_patient(nodes.port + node for node in (1, 2, 3))
    assert run_example("leaderboard", *(nodes.port + node for node in (1, 2, 3))).splitlines() == [
        "1. Grace    330",
        "2. Ada      300",
        "3. Barbara  100",
        "Edsger is number 4",
        "Players with 100 points or more: 3",
    ]
    answers = [line.partition(": ")[2] for line in run_example("rate_limiter", nodes.address(1)).splitlines()]
    assert answers == ["allowed"] * 5 + ["refused, 5 per minute"] * 2 + ["allowed"]
    rows = run_example("packages_to_jsonl", given="Package: bash\nVersion: 5\nArchitecture: amd64\n")
    (nodes.path / "packages.jsonl").write_text(rows)
    nodes.run(CURRENT, "import", "packages", "packages.jsonl", "--key", "id")
    assert json.loads(nodes.run(CURRENT, "get", "packages", "bash=5:amd64")) == json.loads(rows)
    assert run_example("cart_partition", QUORATE_NODE=nodes.address(1)).endswith(
        "n1 has 12 eggs, 1 tea, and n3 has 12 eggs, 1 tea\n"
    )
