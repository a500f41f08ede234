"""`quorate sim`: its output, its exit code, and the replay of a failing seed."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner, Result

from quorate.base.errors import CallerError
from quorate.cli.exit_codes import INTERRUPTED
from quorate_testing.cli import sim_batch
from quorate_testing.cli import sim_command as module
from quorate_testing.sim.base.check_names import Check
from quorate_testing.sim.base.fault_kinds import KINDS
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.run import Outcome, SimOptions, run
from quorate_testing.sim.runner.batch import Difference, replay_command
from quorate_testing.sim.runner.summary import Summary
from quorate_testing.sim.runner.transcript import LEGEND, VIOLATION_MARK
from tests.support.processes.cluster import EVENT_TIMEOUT_S

QUICK_RUN_ARGUMENTS = ["--seconds", "2", "--nodes", "3", "--clients", "2"]
OPTIONS = SimOptions(seconds=2, nodes=3, clients=2)
BUSY_RUN_ARGUMENTS = ["--seconds", "10", "--nodes", "3", "--clients", "5", "--cold-keys", "0", "--faults", "none"]


def invoke(*arguments: str) -> Result:
    return CliRunner().invoke(module.sim_command, arguments, standalone_mode=False)


@pytest.mark.extended
def test_one_run_prints_its_verdict_and_its_hash() -> None:
    result = invoke("--seed", "3", *QUICK_RUN_ARGUMENTS)
    assert result.return_value == 0
    assert f"seed 3: ok  trace {run(3, OPTIONS).trace_hash}" in result.output
    assert "all 1 runs passed" in result.output


@pytest.mark.extended
def test_json_output_has_a_line_for_each_run_and_one_for_the_totals() -> None:
    result = invoke("--seed", "5", "--runs", "3", "--jobs", "1", "--json", *QUICK_RUN_ARGUMENTS)
    lines = [json.loads(line) for line in result.stdout.splitlines()]
    assert [line["seed"] for line in lines[:3]] == [5, 6, 7]
    assert all(line["ok"] and len(line["trace_hash"]) == 32 for line in lines[:3])
    assert (lines[3]["first_seed"], lines[3]["runs"], lines[3]["failed"]) == (5, 3, [])
    assert lines[3]["operations"]["put ok"] == sum(line["operations"]["put ok"] for line in lines[:3])


def test_a_failing_seed_is_shown_with_the_command_that_replays_it(monkeypatch: pytest.MonkeyPatch) -> None:
    failed = Outcome(
        9, "0" * 32, 1, 1, "os", {}, {}, [Violation(Check.LOST_WRITE, f"write {n} is lost") for n in range(7)]
    )

    def batch(seeds: range, options: SimOptions, jobs: int) -> Iterator[Outcome]:
        yield failed

    monkeypatch.setattr(sim_batch, "run_batch", batch)
    result = invoke("--seed", "9", "--seconds", "5", "--faults", "kill,slow disk")
    assert result.return_value == 1
    assert "seed 9: FAILED" in result.output
    assert "lost-write: write 0 is lost" in result.output and "… and 2 more" in result.output
    assert "replay: quorate sim --seed 9 --trace --seconds 5 --faults 'kill,slow disk'" in result.output
    assert "1 of 1 runs failed" in result.output


@pytest.mark.sources
def test_a_replay_command_reproduces_the_options(monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[tuple[int, SimOptions]] = []

    def fake_tell(seed: int, options: SimOptions, about: str, only: tuple[str, ...]) -> int:
        seen.append((seed, options))
        return 0

    monkeypatch.setattr(module, "print_transcript", fake_tell)
    skipped = ("f1", "f2", "f3", "m2")
    for options in (
        SimOptions(),
        SimOptions(4, 7.125, 3, 2, "fsync", ("kill",), 0),
        SimOptions(faults=(), skipped=skipped, mutant="acknowledge-one-replica-early"),
    ):
        words = replay_command(31, options).replace("'", "").split(" --")[1:]
        arguments = [part for word in words for part in f"--{word}".split(" ", 1)]
        assert invoke(*arguments).return_value == 0
        assert seen[-1] == (31, options)


@pytest.mark.extended
def test_a_transcript_lists_the_events_after_a_legend() -> None:
    result = invoke("--seed", "3", "--trace", *QUICK_RUN_ARGUMENTS)
    assert result.output.startswith(LEGEND)
    assert "n1  connected to n2" in result.output and "FAULT  heal" in result.output
    assert "PUT carts:key" in result.output and "WriteReply #" in result.output and "DONE {n" in result.output


@pytest.mark.slow
def test_a_transcript_about_a_key_shows_only_that_key() -> None:
    result = invoke("--seed", "4", "--trace", "--about", "carts:key1", "--keys", "12", *BUSY_RUN_ARGUMENTS)
    lines = [line for line in result.output.removeprefix(LEGEND).splitlines() if "FAULT" not in line]
    assert any("PUT carts:key1 " in line for line in lines) and any("Write #" in line for line in lines)
    assert any(" disk  record carts:key1," in line for line in lines) and any("DONE" in line for line in lines)
    for other in ("carts:key11", "carts:key2", "sessions:", "Gossip", "connected"):
        assert not any(other in line for line in lines), other


@pytest.mark.extended
def test_a_transcript_can_be_limited_to_some_subjects() -> None:
    faults = invoke("--seed", "3", "--trace", "--only", "faults", *QUICK_RUN_ARGUMENTS).output.removeprefix(LEGEND)
    assert "FAULT  heal" in faults and "→" not in faults
    disk = invoke("--seed", "3", "--trace", "--only", "disk", *QUICK_RUN_ARGUMENTS).output.removeprefix(LEGEND)
    assert "n1 disk  metadata" in disk and "→" not in disk
    unknown = invoke("--seed", "3", "--trace", "--about", "carts:nokey", *QUICK_RUN_ARGUMENTS)
    assert isinstance(unknown.exception, CallerError) and "carts:key0" in str(unknown.exception)
    without_keys = invoke("--workload", "one-fault", "--trace", "--about", "lww:k1")
    assert isinstance(without_keys.exception, CallerError)


@pytest.mark.sources
@pytest.mark.extended
def test_a_transcript_does_not_change_the_run_and_marks_where_a_check_failed() -> None:
    planted = ("--mutant", "acknowledge-one-replica-early")
    result = invoke("--seed", "3", "--trace", *planted, *QUICK_RUN_ARGUMENTS)
    assert result.return_value == 1
    outcome = run(3, msgspec.structs.replace(OPTIONS, mutant=planted[1]))
    assert f"trace {outcome.trace_hash}" in result.output
    lines = result.output.splitlines()
    marks = [index for index, line in enumerate(lines) if f"  {VIOLATION_MARK} write-quorum: write #" in line]
    assert marks and "DONE" in lines[marks[0] - 1], "right after the answer that should not have been"
    assert "violation found by" in result.output


@pytest.mark.sources
@pytest.mark.slow
def test_the_smallest_failing_run_is_shown_with_its_command() -> None:
    result = invoke(
        "--seed", "3", "--shrink", "--jobs", "1", "--mutant", "acknowledge-one-replica-early", *QUICK_RUN_ARGUMENTS
    )
    assert result.return_value == 1
    assert (
        "1 clients, 1 + 0 keys" in result.output
        and LEGEND in result.output
        and f"{VIOLATION_MARK} write-quorum: " in result.output
    )
    assert "--mutant acknowledge-one-replica-early --faults 'none'" in result.output.splitlines()[-1]
    passing = invoke("--seed", "3", "--shrink", "--jobs", "1", *QUICK_RUN_ARGUMENTS)
    assert passing.return_value == 0 and "nothing to shrink" in passing.output


@pytest.mark.extended
def test_the_report_option_writes_the_summary_as_one_json_document(tmp_path: Path) -> None:
    report = tmp_path / "build" / "sim.json"
    result = invoke("--seed", "5", "--runs", "3", "--jobs", "1", "--report", str(report), *QUICK_RUN_ARGUMENTS)
    assert result.return_value == 0 and "cluster-hours" in result.output
    summary = msgspec.json.decode(report.read_bytes(), type=Summary)
    assert (summary.first_seed, summary.seeds, summary.runs, summary.passed) == (5, 3, 3, 3)
    assert summary.options == OPTIONS and summary.nodes == {3: 3} and not summary.interrupted
    assert summary.operations["put ok"].runs == 3 and summary.operations["put ok"].times > 20


def test_runs_with_too_little_activity_are_flagged(monkeypatch: pytest.MonkeyPatch) -> None:
    def batch(seeds: range, options: SimOptions, jobs: int) -> Iterator[Outcome]:
        for seed in seeds:
            yield Outcome(seed, "0" * 32, 1, 1, "os", {"put ok": 60 if seed else 1}, {"kill": 1}, [], {"hints_kept": 1})

    monkeypatch.setattr(sim_batch, "run_batch", batch)
    result = invoke("--seed", "0", "--runs", "100")
    assert result.return_value == 0
    assert "seed 0 proves nothing: only 1 operations were acknowledged" in result.output
    assert "not reached in 100 runs" in result.output and "a hint goes home" in result.output


@pytest.mark.extended
def test_sim_twice_fails_if_the_two_runs_of_a_seed_differ(monkeypatch: pytest.MonkeyPatch) -> None:
    def twice(seeds: range, options: SimOptions, jobs: int) -> Iterator[tuple[Outcome, Difference | None]]:
        for seed in seeds:
            yield run(seed, OPTIONS), Difference(seed, "1" * 32, "2" * 32, "event 7 is …") if seed == 5 else None

    monkeypatch.setattr(sim_batch, "run_twice", twice)
    result = invoke("--seed", "4", "--runs", "2", "--twice", *QUICK_RUN_ARGUMENTS)
    assert result.return_value == 1
    assert f"seed 5: DIFFERENT  traces {'1' * 32} and {'2' * 32}" in result.output
    assert "event 7 is" in result.output and "1 of 2 runs failed" in result.output


@pytest.mark.slow
def test_an_interrupt_ends_a_batch_with_a_summary_of_the_finished_runs(tmp_path: Path) -> None:
    report = tmp_path / "sim.json"
    command = [
        sys.executable,
        "-m",
        "quorate.cli.main",
        "sim",
        "--seed",
        "1",
        "--runs",
        "100000",
        "--jobs",
        "2",
        "--json",
    ]
    process = subprocess.Popen(
        [*command, "--report", str(report), *QUICK_RUN_ARGUMENTS], stdout=subprocess.PIPE, text=True
    )
    assert process.stdout is not None
    first = json.loads(process.stdout.readline())
    assert first["seed"] == 1
    os.kill(process.pid, signal.SIGINT)
    rest, _ = process.communicate(timeout=EVENT_TIMEOUT_S)
    assert process.returncode == INTERRUPTED
    summary = msgspec.json.decode(report.read_bytes(), type=Summary)
    assert summary.interrupted and 1 <= summary.runs < summary.seeds
    assert json.loads(rest.splitlines()[-1])["runs"] == summary.runs


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--faults", "kill,quake"], "unknown fault 'quake'"),
        (["--runs", "2", "--trace"], "--trace prints the transcript of one run"),
        (["--shrink"], "name it with --seed"),
        (["--about", "carts:key1"], "add --trace"),
        (["--trace", "--twice"], "print text"),
        (["--trace", "--only", "faults,noise"], "unknown subject 'noise'"),
        (["--skip", "f9-f1"], "empty range"),
        (["--mutant", "no-such"], "unknown mutant 'no-such'"),
        (["--seconds", "0"], "is not in the range"),
        (["--nodes", "none"], "is not a valid integer"),
    ],
)
def test_bad_input_is_a_usage_error_that_says_why(arguments: list[str], message: str) -> None:
    result = CliRunner().invoke(module.sim_command, arguments)
    assert result.exit_code == 2
    assert message in result.output


@pytest.mark.extended
def test_an_empty_list_of_fault_kinds_injects_no_faults() -> None:
    assert run(1, SimOptions(seconds=2, faults=())).faults == {"heal": 1}
    assert len(KINDS) == len(set(KINDS))
