"""On SIGHUP, a running node applies its changed configuration file, or reports why it cannot."""

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from tests.integration.configured_node import ConfiguredNode
from tests.support.processes.cluster import ENVIRONMENT, EVENT_TIMEOUT_S, QUORATE, NodeProcess, free_base_port, run_cli
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


@pytest.fixture
def node(tmp_path: Path) -> Iterator[ConfiguredNode]:
    made = ConfiguredNode(tmp_path)
    made.process.start()
    made.process.wait_for("ready")
    yield made
    made.process.close()


def test_a_reload_applies_limits_host_names_and_log_settings_immediately(node: ConfiguredNode) -> None:
    assert node.put(2_000) == 204
    assert node.put(1, "kv.example.org") == 421
    node.reload(
        'value_bytes_max = 1024\nhttp_hosts = ["kv.example.org"]\n',
        "read the configuration again: changed http_hosts to ['kv.example.org'], value_bytes_max to 1024",
    )
    assert node.put(2_000) == 413
    assert node.put(1, "kv.example.org") == 204
    node.reload('log_format = "json"\n', '"message": "read the configuration again: changed')
    assert node.put(2_000) == 204
    node.reload('log_level = "error"\nvalue_bytes_max = 1\n', '"level": "error"')
    assert "value_bytes_max must be from" in node.process.log().splitlines()[-1]


def test_a_reload_with_a_new_zone_or_weight_logs_the_command_that_applies_the_change(node: ConfiguredNode) -> None:
    node.reload('zone = "b"\nweight = 2\n', "To apply this, run `quorate weight n1 2`")
    text = "has zone b, and the cluster has ''. To apply this, run `quorate relocate n1 --zone=b`"
    assert text in node.process.log()
    assert node.process.terminate() == 0
    node.process.start()
    node.process.wait_for("ready")
    eventually("a start says it too", lambda: node.process.log().count(text) == 2)
    for command in (["relocate", "n1", "--zone=b"], ["weight", "n1", "2"]):
        done = run_cli(*command, "--yes", "--node", node.client_address)
        assert done.returncode == 0, done.stderr
    before = len(node.process.log())
    os.kill(node.process.pid, signal.SIGHUP)
    eventually("nothing is left to do", lambda: "nothing has changed\n" in node.process.log()[before:])
    assert node.put(1) == 204  # The node has finished reloading.
    assert "To apply this" not in node.process.log()[before:]


def test_settings_that_need_a_restart_are_reported_at_each_reload(node: ConfiguredNode) -> None:
    wanted = "cache_bytes_max = 200000000\n"
    node.reload(wanted, "restart the node to change cache_bytes_max")
    node.reload(wanted + "clock_skew_max_ms = 5000\n", "changed clock_skew_max_ms to 5000; restart the node to change")
    node.reload("clock_skew_max_ms = 5000\n", "read the configuration again: nothing has changed")


def test_config_set_changes_the_same_settings_as_a_reload(node: ConfiguredNode) -> None:
    assert node.put(2_000) == 204
    with redis.Redis(port=int(node.client_address.rpartition(":")[2]), decode_responses=True) as client:
        client.config_set("value_bytes_max", 1024, "http_hosts", "kv.example.org,b")
        assert client.config_get("value_*") == {"value_bytes_max": "1024"}
        assert client.config_get("http_hosts") == {"http_hosts": "kv.example.org,b"}
        assert node.put(2_000) == 413
        assert node.put(1, "kv.example.org") == 204
        for name, value, reason in (
            ("value_bytes_max", "1", "must be from 1024"),
            ("value_bytes_max", "much", "Expected `int`"),
            ("request_timeout_ms", "999", "must be from 1000 to 30000"),
            ("transfer_percent", "0", "must be from 5 to 100"),
            ("cache_bytes_max", "0", "cannot be changed while the node runs"),
            ("http_hosts", "a/b", "host names"),
        ):
            with pytest.raises(redis.ResponseError, match=reason):
                client.config_set(name, value)
        node.reload("", "changed http_hosts to [], value_bytes_max to")
        assert node.put(2_000) == 204


@pytest.mark.parametrize("bad", ["value_bytes_max = 2\n", "valu_bytes_max = 2048\n", "value_bytes_max = \n"])
def test_reloading_an_invalid_config_file_changes_no_setting(node: ConfiguredNode, bad: str) -> None:
    node.reload('log_format = "json"\n' + bad, "the configuration was not changed: ")
    assert node.put(2_000) == 204
    assert not node.process.log().splitlines()[-1].startswith("{")


def test_a_reload_signal_without_a_config_file_is_harmless(tmp_path: Path) -> None:
    base = free_base_port()
    command = [*QUORATE, "start", "--data", str(tmp_path / "n1"), "--client-listen", f"127.0.0.1:{base + 1}"]
    process = NodeProcess([*command, "--peer-listen", f"127.0.0.1:{base + 201}"], tmp_path / "n1.log")
    try:
        process.start()
        process.wait_for("ready")
        os.kill(process.pid, signal.SIGHUP)
        eventually("the node says so", lambda: "started without --config" in process.log())
        assert process.terminate() == 0
    finally:
        process.close()


def test_all_workers_reload_the_config_file(tmp_path: Path) -> None:
    host = ConfiguredNode(tmp_path, "--workers", "2")
    host.process.command.remove("--attached")
    try:
        host.process.start()
        host.process.wait_for("ready")
        host.reload("value_bytes_max = 1024\n", "changed value_bytes_max to 1024")
        eventually("both have", lambda: host.process.log().count("changed value_bytes_max to 1024") == 2)
        assert host.process.terminate() == 0
    finally:
        host.process.close()


def test_a_node_stops_cleanly_when_its_terminal_is_closed(tmp_path: Path) -> None:
    """Closing a terminal sends SIGHUP, which otherwise means "reload"."""
    node = ConfiguredNode(tmp_path)
    terminal, end = pty.openpty()
    takes_it = (
        "import fcntl, os, sys, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0); os.execv(sys.argv[1], sys.argv[1:])"
    )
    command = [argument for argument in node.process.command if argument != "--attached"]
    with (tmp_path / "log").open("wb") as log:
        process = subprocess.Popen(
            [sys.executable, "-c", takes_it, *command],
            stdin=end,
            stdout=subprocess.PIPE,
            stderr=log,
            env=ENVIRONMENT,
            start_new_session=True,
        )
    os.close(end)
    try:
        assert process.stdout is not None
        assert b'"ready"' in process.stdout.readline()
        os.close(terminal)
        assert process.wait(EVENT_TIMEOUT_S) == 0
        assert "stopping: the terminal was closed" in (tmp_path / "log").read_text()
    finally:
        process.kill()
        process.communicate()
