"""The pages on the simulator explain each check by the name that a failing simulation prints."""

import re
from pathlib import Path

from quorate_testing.sim.base.check_names import check_name
from quorate_testing.sim.mutants.registry import mutants

SIMULATOR_PAGES = [Path(__file__).parents[3] / "docs" / "internals" / name for name in ("simulator.md", "workloads.md")]


def test_the_testing_page_lists_every_check_that_finds_a_planted_bug() -> None:
    text = "".join(page.read_text(encoding="utf-8") for page in SIMULATOR_PAGES)
    first_cells = re.findall(r"^\| ([\w, -]+) \|", text, re.MULTILINE)
    explained = {name for cell in first_cells for name in cell.split(", ")}
    assert {check_name(check) for mutant in mutants().values() for check in mutant.checks} - explained == set()
