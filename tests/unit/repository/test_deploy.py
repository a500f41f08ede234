"""Nodes accept the start commands in deploy/, and the tools that read those files accept them."""

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from quorate.cli.recovery.backup import create_command
from quorate.server.addresses import parse_address
from quorate.server.process import OPEN_FILES_WANTED
from tests.support.project.programs import stop_for_missing
from tests.unit.repository.manifests import Manifests, configuration_from_arguments

ROOT: Final = Path(__file__).parents[3]
DEPLOY: Final = ROOT / "deploy"
SYSTEMD_UNIT_FILE: Final = DEPLOY / "quorate.service"
COMPOSE_FILE: Final = DEPLOY / "compose.yaml"
KUBERNETES_FILE: Final = DEPLOY / "kubernetes.yaml"
COMPOSE_COMMANDS: Final = (["docker", "compose"], ["docker-compose"])


def unit_setting(name: str) -> str:
    (value,) = re.findall(rf"^{name}=(.*)$", SYSTEMD_UNIT_FILE.read_text(), re.MULTILINE)
    return str(value)


def systemd_start_arguments() -> list[str]:
    return [argument.replace("/etc/quorate", str(DEPLOY)) for argument in shlex.split(unit_setting("ExecStart"))[1:]]


def compose_start_arguments() -> list[str]:
    services = yaml.safe_load(COMPOSE_FILE.read_text())["services"]
    commands = [service["command"] for name, service in services.items() if name != "backup"]
    assert all(command == commands[0] for command in commands)
    return list(commands[0])


def kubernetes_start_arguments() -> list[str]:
    arguments = Manifests(KUBERNETES_FILE.read_text()).node(0).arguments
    return [argument.replace("/etc/quorate", str(DEPLOY)) for argument in arguments]


def docker_run_start_arguments() -> list[str]:
    page = (ROOT / "docs" / "operate" / "containers.md").read_text().replace("\\\n", " ")
    (line,) = re.findall(r"^docker run .*$", page, re.MULTILINE)
    words = shlex.split(line)
    return words[words.index("start") :]


@pytest.mark.parametrize(
    "started",
    [systemd_start_arguments, compose_start_arguments, kubernetes_start_arguments, docker_run_start_arguments],
)
def test_a_node_accepts_the_start_command_of_each_deployment_file(
    started: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    configuration = configuration_from_arguments(started(), monkeypatch)
    assert configuration.data == "/var/lib/quorate"
    assert configuration.secret and configuration.password
    if started is kubernetes_start_arguments:
        assert configuration.peers == [f"quorate-{pod}.quorate:7601" for pod in range(3)]
        assert configuration.client_advertise == "quorate-0.quorate.shop.svc:7401"
    elif started is not systemd_start_arguments:
        assert len(configuration.peers) == 3


def test_the_unit_and_its_sample_configuration_allow_no_clear_text(monkeypatch: pytest.MonkeyPatch) -> None:
    assert not re.search("^Environment=", SYSTEMD_UNIT_FILE.read_text(), re.MULTILINE)
    assert not configuration_from_arguments(systemd_start_arguments(), monkeypatch).allow_clear_text


def test_service_files_allow_as_many_open_files_as_a_node_needs() -> None:
    limits = [service["ulimits"]["nofile"] for service in yaml.safe_load(COMPOSE_FILE.read_text())["services"].values()]
    assert min(*limits, int(unit_setting("LimitNOFILE"))) >= OPEN_FILES_WANTED


def test_a_worker_that_runs_out_of_memory_does_not_stop_the_unit() -> None:
    assert unit_setting("OOMPolicy") == "continue"


@pytest.mark.needs("systemd-analyze")
def test_systemd_accepts_the_units(tmp_path: Path) -> None:
    for unit in (*DEPLOY.glob("*.service"), *DEPLOY.glob("*.timer")):
        (tmp_path / unit.name).write_text(unit.read_text().replace("/opt/quorate/bin/quorate", sys.executable))
    verified = run_command("systemd-analyze", "verify", *map(str, tmp_path.iterdir()))
    assert (verified.returncode, verified.stderr) == (0, "")


@pytest.mark.parametrize(
    ("node", "hosts"), [("", ["h1", "127.0.0.1", "192.0.2.1", "2001:db8::1"]), ("h2:7400", ["h2"])]
)
def test_the_backup_timer_works_through_any_address_of_its_host(node: str, hosts: list[str], tmp_path: Path) -> None:
    name, *arguments = run_backup_unit("echo", tmp_path, QUORATE_NODE=node)
    options = create_command.make_context(name, arguments).params
    assert (name, options["folder"], options["keep"].backups) == ("backup", Path(unit_setting("ReadWritePaths")[1:]), 7)
    assert list(map(parse_address, options["node"].split(","))) == [(host, 7400) for host in hosts]


@pytest.mark.parametrize(
    ("settings", "has_ca_file", "given", "expected"),
    [
        ("", True, {}, {}),
        ('tls_certificate = ""', True, {}, {}),
        ('tls_certificate = "/node.pem"\ntls_optional = true', False, {}, {}),
        ('tls_certificate = "/node.pem"', True, {}, {"QUORATE_TLS": "1", "QUORATE_CA": "ca.pem"}),
        (" tls_certificate='/node.pem'", False, {}, {"QUORATE_TLS": "1"}),
        ('tls_certificate = "/node.pem"', True, {"QUORATE_CA": "own.pem"}, {"QUORATE_TLS": "1"}),
        ('tls_certificate = "/node.pem"', True, {"QUORATE_TLS": "true"}, {}),
    ],
)
def test_the_backup_timer_uses_tls_if_its_node_requires_it(settings, has_ca_file, given, expected, tmp_path) -> None:
    (tmp_path / "quorate.toml").write_text((DEPLOY / "quorate.toml").read_text() + settings)
    if has_ca_file:
        (tmp_path / "ca.pem").touch()
    found = [one.split("=") for one in run_backup_unit("sh -c env", tmp_path, **given) if one.startswith("QUORATE_")]
    assert {name: Path(value).name for name, value in found} == given | expected


def run_backup_unit(program: str, etc: Path, **secrets: str) -> list[str]:
    """Run the unit's command with `program` in place of `quorate`, and return the words of its output."""
    unit = (DEPLOY / "quorate-backup.service").read_text().replace("\\\n", " ")
    settings = dict(re.findall(r"^(\w+)=(.*)$", unit, re.MULTILINE))
    variables = dict(one.split("=") for one in settings["Environment"].split())
    script = shlex.split(settings["ExecStart"])[2].replace("$$", "$").replace("%H", "h1").replace("%%", "%")
    script = "hostname() { echo 192.0.2.1 2001:db8::1; }; " + script.replace("/opt/quorate/bin/quorate", program)
    return run_command("sh", "-c", script.replace("/etc/quorate", str(etc)), **variables | secrets).stdout.split()


@pytest.mark.parametrize(("code", "pause_s"), [(0, 86_400), (5, 86_400), (8, 86_400), (1, 600)])
def test_the_compose_file_retries_a_failed_backup_sooner(code: int, pause_s: int) -> None:
    (script,) = yaml.safe_load(COMPOSE_FILE.read_text())["services"]["backup"]["command"]
    stand_ins = f'quorate() {{ echo "$@"; return {code}; }}; sleep() {{ echo "$@"; exit; }}\n'
    done = run_command("sh", "-c", stand_ins + script.replace("$$", "$"), BACKUP_TO="s3://bucket/x", BACKUP_KEEP="7")
    assert done.stdout.splitlines() == ["backup s3://bucket/x --keep 7", str(pause_s)]


def test_the_compose_file_passes_the_backup_key_outside_the_command_line() -> None:
    (script,) = yaml.safe_load(COMPOSE_FILE.read_text())["services"]["backup"]["command"]
    stand_ins = 'quorate() { echo "$@"; cat; }; sleep() { exit; }\n'
    done = run_command(
        "sh", "-c", stand_ins + script.replace("$$", "$"), BACKUP_TO="/b", BACKUP_KEEP="7", BACKUP_KEY="ab"
    )
    assert done.stdout.splitlines() == ["backup /b --keep 7 --key-file=/dev/stdin", "ab"]


@pytest.mark.parametrize("value", ["true", "false"])
def test_the_timer_and_the_compose_file_keep_a_history_only_if_asked(value: str, tmp_path: Path) -> None:
    (script,) = yaml.safe_load(COMPOSE_FILE.read_text())["services"]["backup"]["command"]
    script = 'quorate() { echo "$@"; }; sleep() { exit; }\n' + script.replace("$$", "$")
    composed = run_command("sh", "-c", script, BACKUP_TO="/b", BACKUP_KEEP="7", BACKUP_HISTORY=value).stdout.split()
    for name, *arguments in (composed, run_backup_unit("echo", tmp_path, BACKUP_HISTORY=value)):
        assert create_command.make_context(name, arguments).params["begins_history"] == (value == "true")


def run_command(*command: str, **environment: str) -> subprocess.CompletedProcess[str]:
    environment["PATH"] = os.environ["PATH"]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_docker_compose_accepts_the_compose_file() -> None:
    engines = [
        engine
        for engine in COMPOSE_COMMANDS
        if shutil.which(engine[0]) and not run_command(*engine, "version").returncode
    ]
    if not engines:
        stop_for_missing("docker compose is not installed")
    command = [*engines[0], "-f", str(COMPOSE_FILE), "config", "--quiet"]
    assert run_command(*command, QUORATE_SECRET="s", QUORATE_PASSWORD="p").returncode == 0
    assert "set it in deploy/.env" in run_command(*command).stderr, "without a password, nothing may start"
