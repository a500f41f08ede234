"""Loads and reloads the certificates that a node shows to clients and to other nodes, and the CAs that it trusts.

Files are checked before they are used. If new files are unusable, the node logs that and keeps the previous
certificate. Open connections always keep theirs.
"""

import logging
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from quorate.adapters.runtime.threads import in_thread
from quorate.adapters.transport.tls import CertificateFiles, PeerTls, make_tls
from quorate.api.certificate_users import CertifiedName
from quorate.api.http_server import HttpServer
from quorate.api.resp.server import RespServer
from quorate.base.errors import StartupError
from quorate.base.tasks import Tasks
from quorate.net.address import split_address
from quorate.server.addresses import is_loopback
from quorate.server.certificate_files import check_private_key, read_certificate
from quorate.server.configuration import NodeConfiguration
from quorate.server.network.certificate_users import check_separate_authorities, name_in
from quorate.server.settings.reloading import ConfigurationReloader

_WARNING_INTERVAL_S: Final = 86_400
CHECK_INTERVAL_MS: Final = 5_000

log = logging.getLogger("quorate.server")


class ClientTls:
    """TLS on the ports for clients, as configured. Raises `StartupError` if its files cannot be used."""

    def __init__(self, configuration: NodeConfiguration) -> None:
        self._configuration = configuration
        self.optional = configuration.tls_optional
        """True if clients may also connect without TLS."""
        self._files = WatchedFiles(configuration.tls_certificate, configuration.tls_key, configuration.tls_client_ca)
        self.certificate = read_certificate(configuration)
        """The most recent certificate that was usable."""
        check_separate_authorities(configuration)
        self.names_users = configuration.tls_auth_clients_user != "off"
        """True if clients log in with their certificates. This object is then the node's `CertificateUsers`."""
        self._last_warning_s = 0.0

    @classmethod
    def from_configuration(cls, configuration: NodeConfiguration) -> ClientTls | None:
        """Return the TLS settings for clients, or None if no certificate is configured. Raises `StartupError`."""
        return cls(configuration) if configuration.tls_certificate else None

    def name_in(self, certificate: bytes) -> CertifiedName:
        return name_in(certificate, self.certificate.subject)

    def is_own_host(self, host: str) -> bool:
        return self.certificate.is_valid_for(host)

    def fault(self, client_address: str, http_address: str) -> str:
        """Return why clients that connect to these addresses would refuse the certificate, or "" if they accept it."""
        certificate = self.certificate
        told = [split_address(address)[0] for address in (client_address, http_address)]
        hosts = [told[0]] if is_loopback(told[1]) else list(dict.fromkeys(told))
        others = [host for host in hosts if not certificate.is_valid_for(host)]
        fault = certificate.fault(time.time())
        if others and not fault:
            names = ", ".join(certificate.names) or "no host"
            return (
                f"{certificate.path} was issued for {names}, and clients connect to {' and '.join(others)}. Issue a "
                "certificate that names it as well (subjectAltName), or set client_advertise and http_advertise"
            )
        return fault

    def follow_settings(self, reloading: ConfigurationReloader, resp: RespServer, http: HttpServer) -> None:
        """Register with `reloading`, so that changes of the TLS settings reach both servers."""

        def apply(configuration: NodeConfiguration) -> None:
            before, self.optional = self.optional, configuration.tls_optional
            if self.optional:
                if not before:
                    self._warn_of_optional()
                return
            for client in [client for client in resp.connections.values() if not client.flow.encrypted]:
                client.flow.close_after_replies()
            for browser in [browser for browser in http.clients if not browser.encrypted]:
                browser.force_close() if browser.between_requests() else browser.close()

        self._warn_of_optional()
        reloading.apply.append(apply)
        reloading.reread_callbacks.append(self.reload)

    def _warn_of_optional(self) -> None:
        """Log a warning if `tls_optional` lets clients bypass the check of client certificates."""
        if self.optional and self._configuration.tls_client_ca:
            log.warning(
                "tls_optional lets clients connect without TLS, and so bypass tls_client_ca. Remove tls_optional when "
                "all clients use TLS"
            )

    def reload(self) -> None:
        """Read the certificate files again, and use them for new connections if they are valid."""
        self._files.mark_read()
        try:
            found = read_certificate(self._configuration)
            check_separate_authorities(self._configuration)
            if fault := found.fault(time.time()):
                raise StartupError(fault)
        except StartupError as error:
            log.error("the certificate for clients was not changed: %s", error)
            return
        self.certificate = found
        self._last_warning_s = 0.0
        log.info("new connections use the new certificate: %s", found.validity())

    def follow_files(self, tasks: Tasks) -> None:
        """Start a task that reloads changed certificate files, and warns before the certificate expires."""
        tasks.add("client-certificate", self._reload_if_changed, 0)

    async def _reload_if_changed(self) -> float:
        self._warn_if_expiring()
        if await self._files.changed():
            self.reload()
        return CHECK_INTERVAL_MS

    def _warn_if_expiring(self) -> None:
        now_s, certificate = time.time(), self.certificate
        if certificate.expires_soon() and now_s - self._last_warning_s >= _WARNING_INTERVAL_S:
            self._last_warning_s = now_s
            text = certificate.fault(now_s) or certificate.validity()
            log.warning("%s: the node loads a renewed file without a restart", text)


def peer_tls(configuration: NodeConfiguration) -> PeerTls:
    """Return the TLS settings for peers, from the configured files or else self-signed. Raises `StartupError`."""
    if not configuration.peer_certificate:
        return make_tls()
    check_private_key(Path(configuration.peer_key), "peer_key")
    check_separate_authorities(configuration)
    names = (configuration.peer_certificate, configuration.peer_key, configuration.peer_authority)
    return make_tls(CertificateFiles(*map(Path, names)))


class PeerCertificate:
    """Reloads the certificate for peers when its files change. Raises `StartupError` if they are unusable at first."""

    def __init__(self, configuration: NodeConfiguration) -> None:
        self._configuration = configuration
        self._files = WatchedFiles(configuration.peer_certificate, configuration.peer_key, configuration.peer_authority)
        self.tls = peer_tls(configuration)
        self.on_reloaded: list[Callable[[PeerTls], None]] = []
        """Called with the new TLS settings after a reload."""

    def reload(self) -> None:
        """Read the certificate files again, and use them for new connections if they are valid."""
        if not self._configuration.peer_certificate:
            return
        self._files.mark_read()
        try:
            found = peer_tls(self._configuration)
            if found.valid_s is not None and not found.valid_s[0] <= time.time() < found.valid_s[1]:
                raise StartupError(f"{self._configuration.peer_certificate} has expired, or is not valid yet")
        except StartupError as error:
            log.error("new connections with other nodes use the old certificate: %s", error)
            return
        self.tls = found
        for listener in self.on_reloaded:
            listener(found)
        log.info("new connections with other nodes use the new certificate")

    def follow_files(self, tasks: Tasks) -> None:
        if self._configuration.peer_certificate:
            tasks.add("peer-certificate", self._reload_if_changed, CHECK_INTERVAL_MS)

    async def _reload_if_changed(self) -> float:
        if await self._files.changed():
            self.reload()
        return CHECK_INTERVAL_MS


class WatchedFiles:
    """Polls certificate files for changes. Create it just before the files are first read. Empty names are ignored.

    A change is reported only once the files have been stable for an interval, because a certificate and its key are
    replaced separately. inotify would miss changes on network file systems, and of Kubernetes secrets.
    """

    def __init__(self, *names: str) -> None:
        self._paths = [Path(name) for name in names if name]
        self._versions_when_read = self._versions_at_last_poll = self._stat_file_versions()

    def mark_read(self) -> None:
        self._versions_when_read = self._stat_file_versions()

    async def changed(self) -> bool:
        """Return True if the files have changed since they were read, and have been stable since the previous call."""
        # Use a thread, because a network file system may hang.
        before, self._versions_at_last_poll = self._versions_at_last_poll, await in_thread(self._stat_file_versions)
        return self._versions_at_last_poll == before != self._versions_when_read

    def _stat_file_versions(self) -> list[tuple[int, int, int] | None]:
        found: list[tuple[int, int, int] | None] = []
        for path in self._paths:
            try:
                status = path.stat()
                found.append((status.st_ino, status.st_size, status.st_mtime_ns))
            except OSError:
                found.append(None)
        return found
