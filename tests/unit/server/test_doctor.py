"""How `quorate doctor` judges its findings. tests/integration/test_doctor.py runs it on real nodes."""

import socket
import threading
from pathlib import Path

import pytest

from quorate.base.limits import MIB
from quorate.server import doctor
from quorate.server.configuration import NodeConfiguration
from quorate.server.doctor import (
    Finding,
    PeerProbe,
    check_clock,
    check_disk,
    check_memory,
    check_names,
    check_peers,
    run_checks,
)
from tests.support.processes.certificates import DAY_S, Authority

LISTEN_ADDRESSES = {"client": "n4:7401", "http": "n4:7501", "peer": "n4:7601"}
LOOPBACK_ADDRESSES = {"client": "127.0.0.1:7401", "http": "127.0.0.1:7501", "peer": "127.0.0.1:7601"}
PEER_ADDRESS = "n1:7601"


def resolved_addresses(own: str, other: str = "10.0.0.1") -> dict[str, str]:
    return {
        address: address.replace("n4", own).replace("n1", other)
        for address in (*LISTEN_ADDRESSES.values(), PEER_ADDRESS)
    }


def run_one_check(configuration: NodeConfiguration, check: str) -> Finding:
    (found,) = [one for one in run_checks(configuration) if one.check == check]
    return found


def test_the_doctor_reports_a_disk_that_cannot_be_written(tmp_path: Path) -> None:
    assert check_disk(tmp_path / "not" / "there yet").state != "problem"
    assert list(tmp_path.iterdir()) == []
    (tmp_path / "file").touch()
    found = check_disk(tmp_path / "file" / "quorate")
    assert found.state == "problem" and f"cannot write to {tmp_path}/file" in found.text


def test_the_doctor_reports_a_hung_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    recovered = threading.Event()
    monkeypatch.setattr(doctor, "sync_data", lambda descriptor: recovered.wait(60))
    monkeypatch.setattr(doctor, "DISK_CHECK_S_MAX", 0.05)
    try:
        found = check_disk(tmp_path)
    finally:
        recovered.set()
    assert found.state == "problem" and f"{tmp_path} hangs" in found.text


@pytest.mark.skipif(not Path("/dev/shm").is_dir(), reason="this system has no file system in memory")
def test_the_doctor_warns_about_a_file_system_in_memory() -> None:
    assert "on tmpfs" in check_disk(Path("/dev/shm/quorate-doctor")).text


def test_the_doctor_checks_that_the_caches_fit_in_memory() -> None:
    assert check_memory(24 * MIB, 1).state == "ok"
    assert check_memory(2**40, 1).state == "warning"
    assert check_memory(24 * MIB, 10**6).state == "warning"


def test_the_doctor_reports_a_name_that_resolves_only_to_loopback() -> None:
    assert check_names(LISTEN_ADDRESSES, LISTEN_ADDRESSES, [PEER_ADDRESS], resolved_addresses("10.0.0.4")).state == "ok"
    found = check_names(LISTEN_ADDRESSES, LISTEN_ADDRESSES, [PEER_ADDRESS], resolved_addresses("127.0.1.1"))
    assert found.state == "problem" and "127.0.1.1" in found.text


def test_the_doctor_reports_a_loopback_address_that_other_machines_cannot_reach() -> None:
    found = {address: address for address in LOOPBACK_ADDRESSES.values()}
    assert (
        check_names(
            LOOPBACK_ADDRESSES, LOOPBACK_ADDRESSES, [PEER_ADDRESS], found | {PEER_ADDRESS: "127.0.0.1:7602"}
        ).state
        == "ok"
    )
    assert (
        check_names(
            LOOPBACK_ADDRESSES, LOOPBACK_ADDRESSES, [PEER_ADDRESS], found | {PEER_ADDRESS: "10.0.0.1:7601"}
        ).state
        == "problem"
    )
    everywhere = {"client": "0.0.0.0:7401", "http": "0.0.0.0:7501", "peer": "0.0.0.0:7601"}
    found = {address: address for address in everywhere.values()} | resolved_addresses("127.0.1.1")
    assert check_names(everywhere, LISTEN_ADDRESSES, [PEER_ADDRESS], found).state == "ok", (
        "others resolve n4 to its address"
    )


def test_the_doctor_waits_only_a_limited_time_for_a_name_server(monkeypatch: pytest.MonkeyPatch) -> None:
    answer = threading.Event()

    def look_up(*_: object, **__: object) -> None:
        answer.wait(60)
        raise OSError("no answer")

    monkeypatch.setattr(doctor, "RESOLVE_S_MAX", 0.05)
    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    assert doctor.resolve(["n1:7601", "n2:7601"]) == {}
    assert not answer.is_set()
    answer.set()


def test_the_doctor_lists_names_that_cannot_be_resolved() -> None:
    found = check_names(LISTEN_ADDRESSES, LISTEN_ADDRESSES, [PEER_ADDRESS, "n2:7601", "n3:7601", "n5:7601"], {})
    assert found.state == "problem"
    assert found.text.startswith("cannot resolve n1, n2, n3 and 2 more.")


def test_the_doctor_names_silent_peers() -> None:
    up, down = PeerProbe("n1:7601", "", "c"), PeerProbe("n2:7601", "connection refused")
    assert check_peers([up], "c").state == "ok"
    assert check_peers([up, down], "c").state == "warning"
    assert check_peers([down], "").state == "problem"
    assert check_peers([down], "", may_be_new=True).state == "warning"
    assert "n2:7601 (connection refused)" in check_peers([up, down], "c").text


def test_the_doctor_reports_a_peer_of_another_cluster() -> None:
    assert check_peers([PeerProbe("n1:7601", "", "other")], "").state == "ok"
    assert check_peers([PeerProbe("n1:7601", "", "other")], "ours").state == "problem"
    assert check_peers([PeerProbe("n1:7601", ""), PeerProbe("n2:7601", "", "other")], "").state == "ok", (
        "n1 is no member yet"
    )
    assert check_peers([PeerProbe("n1:7601", "", "one"), PeerProbe("n2:7601", "", "other")], "").state == "problem"


@pytest.mark.parametrize(
    ("offset_ms", "state", "text"),
    [(70_000, "problem", "70.0 s behind n2:7601"), (-2_000, "warning", "2.0 s ahead of n2:7601")],
)
def test_the_doctor_compares_the_clock_with_those_of_the_peers(offset_ms: float, state: str, text: str) -> None:
    found = check_clock([PeerProbe("n1:7601", "", "c", 3), PeerProbe("n2:7601", "", "c", offset_ms)], 60_000)
    assert found.state == state and text in found.text


def test_the_doctor_names_a_port_in_use(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        configuration = NodeConfiguration(data=str(tmp_path / "n1"), client_listen=address)
        found = run_one_check(configuration, "ports")
    assert found.state == "problem" and address in found.text


def test_the_doctor_checks_the_certificates(tmp_path: Path) -> None:
    authority, path = Authority(tmp_path / "ca.pem"), tmp_path / "n1.pem"
    configuration = NodeConfiguration(data=str(tmp_path / "n1"), tls_certificate=str(path))
    assert run_one_check(configuration, "certificate").state == "problem"
    for hosts, expires_in_s, state, text in (
        (["127.0.0.1"], 30 * DAY_S, "ok", "expires on"),
        (["127.0.0.1"], 3 * DAY_S, "warning", "Renew it"),
        (["127.0.0.1"], -1, "problem", "expired on"),
        (["n1"], 30 * DAY_S, "problem", "clients connect to 127.0.0.1"),
    ):
        authority.issue(path, *hosts, expires_in_s=expires_in_s)
        found = run_one_check(configuration, "certificate")
        assert (found.state, text in found.text) == (state, True), found


def test_the_doctor_reports_settings_that_a_start_would_refuse(tmp_path: Path) -> None:
    found = run_one_check(NodeConfiguration(data=str(tmp_path)), "node")
    assert found.state == "problem" and "check that its volume is mounted" in found.text
    assert run_one_check(NodeConfiguration(data=str(tmp_path), new_cluster=True), "node").state == "ok"
    assert run_one_check(NodeConfiguration(data=str(tmp_path / "n1")), "node").state == "ok"
    assert list(tmp_path.iterdir()) == []
