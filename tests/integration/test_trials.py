"""Short trials of every kind on real processes, and proof that a trial detects planted bugs."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from quorate.base.ports import Space
from quorate_testing.sim.base.check_names import Check
from quorate_testing.trials.__main__ import main, report_as_json
from quorate_testing.trials.cluster import RealCluster
from quorate_testing.trials.nemesis import NEMESES, FaultTarget, pause
from quorate_testing.trials.run import Options, Report, run_trial
from quorate_testing.trials.verdict import open_stores, read_all_stored
from tests.support.processes.cluster import EVENT_TIMEOUT_S
from tests.support.project.programs import require_programs

pytestmark = pytest.mark.integration

CYCLES_BY_TRIAL = {"kill": 2, "disk-full": 2, "network": 3, "clock": 3}
CLIENTS = 8
OPERATIONS_NEEDED = {"put ok": 60, "register written": 150}
"""The number of operations after which a planted fault has certainly had an effect."""


def run_short_trial(trial: str, cycles: int = 1, **options: Any) -> Report:
    return asyncio.run(run_trial(Options(trial, seed=11, cycles=cycles, clients=CLIENTS, **options)))


@pytest.fixture
def scenes(monkeypatch: pytest.MonkeyPatch) -> list[FaultTarget]:
    """Keep the trial "pause" running until its clients have done `OPERATIONS_NEEDED` operations, however slow the
    machine is."""
    played: list[FaultTarget] = []

    async def pause_and_go_on(scene: FaultTarget) -> None:
        played.append(scene)
        await pause(scene)
        async with asyncio.timeout(EVENT_TIMEOUT_S):
            while any(scene.workload.counts.get(what, 0) < least for what, least in OPERATIONS_NEEDED.items()):
                await scene.load(0.1, 0.1)

    monkeypatch.setitem(NEMESES, "pause", pause_and_go_on)
    return played


@pytest.mark.slow
@pytest.mark.parametrize("trial", NEMESES)
def test_a_trial_on_a_correct_store_finds_no_violation(trial: str) -> None:
    if trial in ("network", "lost-host"):
        require_programs("ip", "nft", "tc")
    report = run_short_trial(trial, CYCLES_BY_TRIAL.get(trial, 1))
    if not report.cycles and report.skipped:
        pytest.skip(report.skipped[0])
    assert report.violations == [], report.folder
    assert report.cycles == CYCLES_BY_TRIAL.get(trial, 1)
    assert sum(report.faults.values()) >= report.cycles
    assert report.operations["put ok"] > 0
    assert report.changes > report.operations["put ok"], "the nodes' disks were watched"
    assert report.registers["linearizable"] > 0
    assert report.registers["unknown"] == 0, "histories are short enough to be judged"
    assert report.folder == ""
    json.dumps(report_as_json(report))


@pytest.mark.slow
def test_transactions_stay_whole_under_faults_and_in_backups() -> None:
    require_programs("ip", "nft")
    report = run_short_trial("transactions", 4)
    if report.skipped:
        pytest.skip(report.skipped[0])
    assert report.violations == [], report.folder
    assert report.cycles == 4
    assert [report.faults[kind] for kind in ("wipe", "join", "leave")] == [1, 1, 1]
    assert report.operations["sums checked"] > 0 and report.operations["backups restored"] > 0


@pytest.mark.slow
def test_a_trial_detects_an_acknowledged_record_that_is_missing_from_all_stores(scenes: list[FaultTarget]) -> None:
    taken: list[bytes] = []

    def take_one_away(cluster: RealCluster) -> None:
        with ExitStack() as stack:
            engines = open_stores(cluster, stack)
            acknowledged = {write.storage_key for write in scenes[0].workload.writes if write.acks}
            key = next(key for key in read_all_stored(engines[1], Space.DATA) if b"hot" in key and key in acknowledged)
            taken.append(key)
            for engine in engines.values():
                engine.write([(Space.DATA, key, None)])

    report = run_short_trial("pause", tamper=take_one_away)
    assert {violation.check for violation in report.violations} == {Check.LOST_WRITE, "store"}, report.violations
    assert all(repr(taken[0]) in violation.message for violation in report.violations)
    assert Path(report.folder, "record").is_dir(), "what was found can be looked at"
    shutil.rmtree(report.folder)


@pytest.mark.slow
@pytest.mark.usefixtures("scenes")
def test_a_trial_detects_a_store_that_loses_writes() -> None:
    program = Path(__file__).with_name("forgetful_node.py")
    report = run_short_trial("pause", node_command=(sys.executable, str(program)))
    assert {violation.check for violation in report.violations} >= {"store", Check.CONVERGENCE}, report.violations
    assert all("n2" in found.message for found in report.violations if found.check == "store")
    shutil.rmtree(report.folder)


@pytest.mark.slow
@pytest.mark.usefixtures("scenes")
def test_a_trial_detects_a_conflicts_none_key_that_is_not_linearizable() -> None:
    program = Path(__file__).with_name("unconditional_node.py")
    report = run_short_trial("pause", node_command=(sys.executable, str(program)))
    assert {violation.check for violation in report.violations} == {"register"}, report.violations
    shutil.rmtree(report.folder)


@pytest.mark.slow
def test_an_interrupted_trial_leaves_no_process(tmp_path: Path) -> None:
    command = [sys.executable, "-c", WATCHED_TRIAL]
    trial = subprocess.Popen(command, stdout=subprocess.PIPE, env={**os.environ, "TMPDIR": str(tmp_path)})
    assert trial.stdout is not None
    pids = json.loads(trial.stdout.readline())
    assert len(pids) == 5
    trial.send_signal(signal.SIGINT)
    trial.communicate(timeout=60)
    assert [pid for pid in pids if Path(f"/proc/{pid}").exists()] == []


WATCHED_TRIAL = """
import asyncio, json
from quorate_testing.trials import run
from quorate_testing.trials.nemesis import NEMESES, FaultTarget

async def wait_for_ever(scene: FaultTarget) -> None:
    scene.cluster.nodes[2].pause()
    print(json.dumps([node.process.pid for node in scene.cluster.nodes.values()]), flush=True)
    await asyncio.Event().wait()

NEMESES["pause"] = wait_for_ever
asyncio.run(run.run_trial(run.Options("pause", clients=2)))
"""


def test_the_trials_command_refuses_invalid_arguments(capsys: pytest.CaptureFixture[str]) -> None:
    for arguments in (["nothing"], ["kill", "--cycles", "0"], ["kill", "--clients", "100000"]):
        with pytest.raises(SystemExit) as ended:
            main(arguments)
        assert ended.value.code == 2
    assert "--clients must be from 1 to" in capsys.readouterr().err
