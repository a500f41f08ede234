"""`quorate up` starts a cluster with one command, reports its events, and stops cleanly."""

import json
import os
import re
import signal
import socket
import subprocess
from collections.abc import Callable
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from quorate.cli.exit_codes import UNAVAILABLE
from quorate_testing.processes import wait_until_gone
from tests.integration.running_up import UpProcess
from tests.support.processes.cluster import ENVIRONMENT, EVENT_TIMEOUT_S, QUORATE, free_base_port, run_cli
from tests.support.processes.patience import run_patiently
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


def test_quorate_up_refuses_options_that_differ_from_those_of_the_existing_cluster(
    up: Callable[..., UpProcess], tmp_path: Path
) -> None:
    running = up(free_base_port(), "--nodes", "1", "--engine", "memory")
    running.wait_for("ready")
    for options, words in (
        (("--nodes", "3"), "was created with --nodes 1"),
        (("--port", "7000"), "was created with --port"),
        (("--engine", "rocksdb"), "was created with --engine memory"),
        (("--partitions", "32"), "was created with --partitions 16"),
    ):
        done = run_cli("up", "--data", str(tmp_path / "data"), *options)
        assert (done.returncode, done.stdout) == (1, b"")
        assert words in done.stderr.decode()
        assert b"leave " + options[0].encode() + b" out to resume it" in done.stderr


def test_quorate_up_reports_a_dead_node_and_does_not_restart_it(up: Callable[..., UpProcess]) -> None:
    running = up(free_base_port())
    nodes = running.wait_for("ready")["nodes"]
    os.kill(running.pids["n2"], signal.SIGKILL)
    assert running.wait_for("exited") == {"event": "exited", "name": "n2", "exit_code": -signal.SIGKILL}
    assert run_patiently("put", "b", "k", "v", "--node", nodes["n1"]).returncode == 0
    revive = re.search(r"Bring it back with: quorate (.*)", running.log())
    assert "n2 ended (killed by SIGKILL) and is not restarted; n1, n3 still running." in running.log()
    assert revive is not None
    node = subprocess.Popen([*QUORATE, *revive[1].split()], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    try:
        assert node.stdout is not None
        assert json.loads(node.stdout.readline())["event"] == "ready"
        # The node serves immediately, but reads need a second node. Its peers connect at their next attempt.
        get = partial(run_patiently, "get", "b", "k", "--node", nodes["n2"])
        eventually("its peers have connected", lambda: get().returncode != UNAVAILABLE)
        done = get()
        assert done.stdout == b"v", done.stderr
    finally:
        node.terminate()
        assert node.wait(timeout=EVENT_TIMEOUT_S) == 0
        assert node.stdout is not None
        node.stdout.close()


def test_quorate_up_exits_with_code_1_when_every_node_is_dead(up: Callable[..., UpProcess]) -> None:
    running = up(free_base_port(), "--nodes", "2")
    running.wait_for("ready")
    for pid in running.pids.values():
        os.kill(pid, signal.SIGKILL)
    assert running.wait_until_gone() == 1
    assert "No node is left." in running.log()


def test_nodes_do_not_outlive_the_process_that_started_them(up: Callable[..., UpProcess]) -> None:
    running = up(free_base_port(), "--nodes", "2")
    running.wait_for("ready")
    pids = list(running.pids.values())
    running.end(signal.SIGKILL)
    for pid in pids:
        wait_until_gone(pid)


def test_a_second_ctrl_c_kills_the_nodes(up: Callable[..., UpProcess]) -> None:
    running = up(free_base_port(), "--nodes", "2")
    running.wait_for("ready")
    os.kill(running.pids["n1"], signal.SIGSTOP)  # The paused node will never exit on its own.
    running.send_signal(signal.SIGINT)
    assert running.wait_for("exited")["exit_code"] == 0
    running.send_signal(signal.SIGINT)
    assert running.wait_until_gone() == 0
    assert "n1: killed by SIGKILL" in running.log()


def test_quorate_up_reports_a_port_in_use_before_it_creates_any_file(tmp_path: Path) -> None:
    port = free_base_port()
    with socket.create_server(("127.0.0.1", port + 2)):
        done = run_cli("up", "--data", str(tmp_path / "data"), "--port", str(port))
    assert done.returncode == 1
    assert f"cannot listen for clients on 127.0.0.1:{port + 2}: port {port + 2} is in use" in done.stderr.decode()
    assert not (tmp_path / "data").exists()


def test_quorate_up_suggests_commands_to_try(tmp_path: Path) -> None:
    """Without --json, the output lists all addresses and commands to copy."""
    port = free_base_port()
    command = [*QUORATE, "up", "--data", str(tmp_path / "data"), "--port", str(port), "--nodes", "1"]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=ENVIRONMENT)
    assert process.stdout is not None
    told = ""
    while "Ctrl-C stops" not in told:
        line = process.stdout.readline()
        assert line, told
        told += line
    process.send_signal(signal.SIGINT)
    _, log = process.communicate(timeout=EVENT_TIMEOUT_S)
    assert process.returncode == 0
    assert f"n1  clients 127.0.0.1:{port + 1}  HTTP 127.0.0.1:{port + 101}  peers 127.0.0.1:{port + 201}" in told
    assert f"quorate get carts alice --node 127.0.0.1:{port + 1}" in told
    assert f"http://127.0.0.1:{port + 101}/ui/" in told
    assert all(line.startswith("n1 │ ") for line in log.splitlines() if line[:1] == "n")


def test_any_node_of_quorate_up_can_pause_kill_start_and_cut_off_nodes_over_http(up: Callable[..., UpProcess]) -> None:
    running = up(free_base_port(), "--nodes", "3")
    addresses = running.wait_for("ready")["nodes"]

    def http(node: str, method: str, path: str) -> tuple[int, Any]:
        host, port = addresses[node].split(":")
        connection = HTTPConnection(host, int(port) + 100, timeout=EVENT_TIMEOUT_S)
        connection.request(method, path, b"{}" if method == "POST" else None, {"Content-Type": "application/json"})
        response = connection.getresponse()
        found = response.status, json.loads(response.read() or b"null")
        connection.close()
        return found

    def states(node: str = "n1") -> dict[str, str]:
        status, document = http(node, "GET", "/v1/local")
        assert status == 200
        return {each["name"]: each["state"] for each in document["nodes"]}

    def act(by: str, node: str, action: str) -> int:
        return http(by, "POST", f"/v1/local/{node}/{action}")[0]

    def put(node: str, *options: str) -> int:
        return run_patiently("put", "carts", "alice", "milk", "--node", addresses[node], *options).returncode

    def report(seen_by: str, node: str) -> str:
        status, document = http(seen_by, "GET", "/v1/cluster")
        assert status == 200
        return next(str(member["report"]["state"]) for member in document["members"] if member["name"] == node)

    assert states() == dict.fromkeys(["n1", "n2", "n3"], "running")
    assert act("n1", "n2", "pause") == 200
    assert states("n3") == {"n1": "running", "n2": "paused", "n3": "running"}
    assert put("n1") == 0
    assert (act("n1", "n2", "pause"), act("n1", "n1", "kill"), act("n1", "n9", "kill")) == (409, 409, 404)
    assert act("n1", "n2", "resume") == 200
    eventually("the nodes see it", lambda: report("n1", "n2") == "up")
    assert act("n1", "n3", "kill") == 200
    assert (running.wait_for("exited")["name"], states()["n3"]) == ("n3", "ended")
    assert put("n2") == 0
    assert act("n2", "n3", "start") == 200
    eventually("the nodes see it", lambda: report("n1", "n3") == "up")
    assert act("n3", "n3", "cut") == 200
    eventually("the nodes see it", lambda: report("n1", "n3") == "unreachable" and report("n3", "n1") == "unreachable")
    assert put("n3", "--w", "1") == 0, "always writable"
    assert states()["n3"] == "cut"
    assert act("n1", "n3", "heal") == 200
    eventually("the nodes see it", lambda: report("n1", "n3") == "up" and report("n3", "n1") == "up")
    assert act("n1", "n2", "pause") == 200
    assert running.end() == 0, "a paused node is woken so that it can stop"
