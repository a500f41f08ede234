"""A node validates its certificate for clients before use, and keeps the old one if a new one is invalid."""

import asyncio
import logging
import re
import time
from pathlib import Path
from unittest.mock import MagicMock

import pytest
from msgspec.structs import replace

from quorate.adapters.runtime.system import LoopScheduler, SystemClock
from quorate.adapters.transport.tls import PeerTls
from quorate.base.errors import CallerError, StartupError
from quorate.base.tasks import Tasks
from quorate.client.connections.tls import client_context
from quorate.client.options import connection_options
from quorate.server.configuration import (
    NodeConfiguration,
    check_configuration,
)
from quorate.server.network import certificates
from quorate.server.network.certificates import ClientTls, PeerCertificate, read_certificate
from quorate.server.settings.reloading import ConfigurationReloader
from tests.support.processes.certificates import DAY_S, Authority

LOOPBACK_ADDRESS = "127.0.0.1:7501"


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "ca.pem")


@pytest.fixture
def configuration(authority: Authority, tmp_path: Path) -> NodeConfiguration:
    """Return the configuration of a node whose certificate is for 10.0.0.1 and n1.example.org."""
    path = tmp_path / "n1.pem"
    authority.issue(path, "10.0.0.1", "n1.example.org")
    return NodeConfiguration(tls_certificate=str(path))


def test_a_certificate_is_valid_only_for_the_names_in_it(authority: Authority, tmp_path: Path) -> None:
    path = tmp_path / "n.pem"
    authority.issue(path, "10.0.0.1", "::1", "N1.example.org", "*.quorate.svc")
    found = read_certificate(NodeConfiguration(tls_certificate=str(path)))
    for host in ("10.0.0.1", "0:0::1", "n1.example.org.", "N1.EXAMPLE.ORG", "n2.quorate.svc"):
        assert found.is_valid_for(host), host
    for host in ("10.0.0.2", "example.org", "n1.example.com", "a.n2.quorate.svc", "quorate.svc", ""):
        assert not found.is_valid_for(host), host


def test_unusable_certificate_and_key_files_are_refused_with_the_reason(
    configuration: NodeConfiguration, authority: Authority, tmp_path: Path
) -> None:
    empty = tmp_path / "empty.pem"
    empty.write_text("")
    other = tmp_path / "other.pem"
    authority.issue(other, "10.0.0.1")
    authority.path.chmod(0o640)
    public = tmp_path / "public.pem"
    authority.issue(public, "10.0.0.1")
    public.chmod(0o644)
    for changes, reason in (
        ({"tls_certificate": "/nowhere"}, "cannot read tls_certificate /nowhere: no such file"),
        ({"tls_certificate": str(empty)}, "is not a certificate in PEM format"),
        ({"tls_key": "/nowhere"}, "cannot read tls_key /nowhere"),
        ({"tls_key": str(authority.path)}, "the key must not be encrypted"),
        ({"tls_certificate": str(public)}, "chmod o-r"),
        ({"tls_key": str(public)}, "chmod o-r"),
        ({"tls_key": str(other)}, "does not match the certificate"),
        ({"tls_client_ca": str(empty)}, "holds no CA certificate"),
    ):
        with pytest.raises(StartupError, match=re.escape(reason)):
            read_certificate(replace(configuration, **changes))


def test_a_certificate_that_clients_would_reject_is_reported_at_startup(
    configuration: NodeConfiguration, authority: Authority
) -> None:
    tls = ClientTls(configuration)
    assert tls.fault("10.0.0.1:7401", LOOPBACK_ADDRESS) == ""
    assert tls.fault("n1.example.org:7401", "10.0.0.1:7501") == ""
    assert "clients connect to 10.0.0.2." in tls.fault("10.0.0.2:7401", LOOPBACK_ADDRESS)
    assert "clients connect to 10.0.0.3." in tls.fault("10.0.0.1:7401", "10.0.0.3:7501")
    authority.issue(Path(configuration.tls_certificate), "10.0.0.1", expires_in_s=-DAY_S)
    assert "expired on" in ClientTls(configuration).fault("10.0.0.1:7401", LOOPBACK_ADDRESS)


def test_an_invalid_new_certificate_leaves_the_old_one_in_use(
    configuration: NodeConfiguration, authority: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    path = Path(configuration.tls_certificate)
    tls = ClientTls(configuration)
    first = tls.certificate
    authority.issue(path, "10.0.0.1", expires_in_s=-1)
    tls.reload()
    assert "the certificate for clients was not changed" in caplog.text
    path.write_text("nonsense")
    tls.reload()
    path.unlink()
    tls.reload()
    assert tls.certificate is first
    assert len(caplog.records) == 3
    authority.issue(path, "10.0.0.2")
    tls.reload()
    assert tls.certificate.names == ("10.0.0.2",)


def test_a_certificate_that_is_about_to_expire_is_reported_each_day(
    configuration: NodeConfiguration,
    authority: Authority,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = time.time()
    monkeypatch.setattr(certificates.time, "time", lambda: now)
    authority.issue(Path(configuration.tls_certificate), "10.0.0.1", expires_in_s=8 * DAY_S)
    tls = ClientTls(configuration)
    with caplog.at_level(logging.WARNING):
        for day, lines in ((0.0, 0), (0.9, 0), (1.1, 1), (1.2, 1), (2.2, 2), (9.0, 3)):
            now_then = now + day * DAY_S
            monkeypatch.setattr(certificates.time, "time", lambda now_then=now_then: now_then)
            tls._warn_if_expiring()
            assert len(caplog.records) == lines, day
    assert "expires on" in caplog.records[0].message
    assert "expired on" in caplog.records[2].message


def test_tls_settings_without_a_certificate_are_an_error() -> None:
    for settings in ({"tls_key": "k"}, {"tls_client_ca": "c"}, {"tls_optional": True}):
        with pytest.raises(StartupError, match="Set tls_certificate"):
            check_configuration(NodeConfiguration(**settings))


def test_a_peer_key_that_all_users_can_read_is_refused(configuration: NodeConfiguration, tmp_path: Path) -> None:
    path = configuration.tls_certificate
    Path(path).chmod(0o644)
    with pytest.raises(StartupError, match="chmod o-r"):
        PeerCertificate(
            NodeConfiguration(peer_certificate=path, peer_key=path, peer_authority=str(tmp_path / "ca.pem"))
        )


def test_a_replaced_peer_certificate_is_picked_up_without_a_reload_signal(
    authority: Authority, configuration: NodeConfiguration, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(certificates, "CHECK_INTERVAL_MS", 1)
    path = configuration.tls_certificate
    peer = PeerCertificate(
        NodeConfiguration(peer_certificate=path, peer_key=path, peer_authority=str(tmp_path / "ca.pem"))
    )
    first = peer.tls
    authority.issue(Path(path), "n1", expires_in_s=-10)
    peer.reload()
    assert peer.tls is first, "an expired one is refused"

    async def renewed() -> PeerTls:
        used: asyncio.Queue[PeerTls] = asyncio.Queue()
        peer.on_reloaded.append(used.put_nowait)
        tasks = Tasks(SystemClock(), LoopScheduler(asyncio.get_running_loop()))
        peer.follow_files(tasks)
        tasks.start()
        authority.issue(Path(path), "n1", expires_in_s=90 * DAY_S)
        found = await asyncio.wait_for(used.get(), 60)
        tasks.stop()
        return found

    valid_s = asyncio.run(renewed()).valid_s
    assert valid_s is not None and valid_s[1] > time.time() + 89 * DAY_S


@pytest.mark.parametrize("from_the_start", [True, False])
def test_optional_tls_together_with_a_client_ca_gives_a_warning(
    configuration: NodeConfiguration, tmp_path: Path, caplog: pytest.LogCaptureFixture, from_the_start: bool
) -> None:
    optional = replace(configuration, tls_client_ca=str(tmp_path / "ca.pem"), tls_optional=True)
    first = replace(optional, tls_optional=from_the_start)
    reloading = ConfigurationReloader(first, lambda: optional)
    ClientTls(first).follow_settings(reloading, MagicMock(), MagicMock())
    reloading.reload()
    assert sum(one.levelno == logging.WARNING and "tls_client_ca" in one.message for one in caplog.records) == 1


def test_a_clients_key_that_all_users_can_read_is_refused(
    configuration: NodeConfiguration, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = Path(configuration.tls_certificate)
    monkeypatch.setenv("QUORATE_CERTIFICATE", str(path))
    for load in (lambda: client_context(None, path), lambda: connection_options(None, None, None, None)[2]):
        path.chmod(0o644)
        with pytest.raises(CallerError, match="chmod o-r"):
            load()
        path.chmod(0o640)
        assert load() is not None
