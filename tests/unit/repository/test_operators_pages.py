"""The operator's pages and the alert rules: generated files are current, and the metrics that they name exist."""

import json
import re
import subprocess
import tomllib
from pathlib import Path
from typing import Final

import pytest
from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from tools.reference import FILES, ROOT, configuration, grafana

from quorate.adapters.host_metrics import WORKER_SERIES
from quorate.adapters.metrics import SERIES
from quorate.base.limits import GRACE_DEFAULT_MS, PARTITIONS_DEFAULT
from quorate.server.configuration import NodeConfiguration, load_configuration

OPERATE_DOCS: Final = ROOT / "docs" / "operate"
ALERTS_FILE: Final = ROOT / "deploy" / "alerts.yaml"
RUNBOOK_FILE: Final = OPERATE_DOCS / "runbook.md"


@pytest.mark.sources
@pytest.mark.parametrize("name", FILES)
def test_generated_documentation_files_are_up_to_date(name: str) -> None:
    assert (ROOT / name).read_text(encoding="utf-8") == FILES[name](), f"{name} is out of date: run `make docs`"


def test_the_sample_configuration_has_every_setting_with_its_default(tmp_path: Path) -> None:
    file = tmp_path / "quorate.toml"
    file.write_text(re.sub(r"^#(?=\w)", "", configuration.sample(), flags=re.MULTILINE))
    assert load_configuration(file, {}) == NodeConfiguration(
        engine="rocksdb", partitions=PARTITIONS_DEFAULT, grace_s=GRACE_DEFAULT_MS // 1000, conflicts="siblings",
        weight=2, workers=4, cache_bytes_max=512 << 20,
    )  # fmt: skip
    only_flags = {"new_cluster", "accept_partial_transactions", "restored"}
    assert tomllib.loads(file.read_text()).keys() == {*NodeConfiguration.__struct_fields__} - only_flags


def test_the_configurations_in_the_manual_are_accepted(tmp_path: Path) -> None:
    pages = "".join(page.read_text(encoding="utf-8") for page in OPERATE_DOCS.glob("*.md")) + configuration.page()
    examples = re.findall(r"^```toml\n(.*?)^```$", pages, re.MULTILINE | re.DOTALL)
    assert examples
    for example in examples:
        (tmp_path / "quorate.toml").touch(0o600)
        (tmp_path / "quorate.toml").write_text(example)
        assert load_configuration(tmp_path / "quorate.toml", {}) != NodeConfiguration()


@pytest.mark.parametrize("path", [ALERTS_FILE, *OPERATE_DOCS.glob("*.md")], ids=lambda path: path.name)
def test_every_metric_that_the_manual_names_exists(path: Path) -> None:
    processes = CollectorRegistry()
    ProcessCollector(registry=processes)
    known = {series.name for series in (*SERIES, *WORKER_SERIES)} | set(
        re.findall(r"^process_\w+", generate_latest(processes).decode(), re.M)
    )
    known |= {f"{series.name}_bucket" for series in SERIES if series.kind == "histogram"}
    named = set(re.findall(r"\b(?:quorate|process)_\w+", path.read_text(encoding="utf-8")))
    assert named - known == set()


def test_the_runbook_explains_every_alert() -> None:
    alerts = re.findall(r"^ +- alert: (\w+)$", ALERTS_FILE.read_text(encoding="utf-8"), re.MULTILINE)
    explained = re.findall(r"^## (Quorate\w+)$", RUNBOOK_FILE.read_text(encoding="utf-8"), re.MULTILINE)
    assert len(alerts) > 10
    assert explained == alerts


@pytest.mark.needs("promtool")
@pytest.mark.parametrize(
    "check", [["check", "rules", str(ALERTS_FILE)], ["test", "rules", "alerts_test.yaml"]], ids=" ".join
)
@pytest.mark.extended
def test_prometheus_accepts_the_alert_rules(check: list[str]) -> None:
    run_promtool(*check)


@pytest.mark.needs("promtool")
def test_prometheus_accepts_the_expressions_of_the_dashboard(tmp_path: Path) -> None:
    expressions = [expression for _, _, panel in grafana.PANELS for expression, _ in panel]
    rules = [
        {"record": f"panel:{number}", "expr": expression.replace("$__rate_interval", "1m")}
        for number, expression in enumerate(expressions)
    ]
    # JSON is valid YAML, so promtool can read this file.
    (tmp_path / "panels.yaml").write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))
    run_promtool("check", "rules", str(tmp_path / "panels.yaml"))


def run_promtool(*arguments: str) -> None:
    """Run promtool, and fail the test with its output if it reports an error."""
    done = subprocess.run(
        ["promtool", *arguments], cwd=Path(__file__).parent, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
