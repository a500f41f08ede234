"""The benchmarks can start. No other test runs them, so a renamed module would otherwise break them unnoticed."""

import importlib
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
PROGRAMS = [
    ".".join(path.relative_to(ROOT).with_suffix("").parts)
    for path in sorted(ROOT.glob("benchmarks/*/*.py"))
    if "def main(" in path.read_text(encoding="utf-8")
]


@pytest.mark.extended
@pytest.mark.parametrize("program", PROGRAMS)
def test_each_benchmark_program_starts_and_prints_its_help(program, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", [program, "--help"])
    with pytest.raises(SystemExit) as stopped:
        importlib.import_module(program).main()
    assert stopped.value.code == 0
    assert f"python -m {program}" in capsys.readouterr().out
