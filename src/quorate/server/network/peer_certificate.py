"""Loads the configured certificate for connections with other nodes."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from pathlib import Path

from quorate.adapters.transport.tls import CertificateFiles, PeerTls, make_tls
from quorate.base.errors import StartupError
from quorate.server.configuration import NodeConfiguration
from quorate.server.network.watched_files import WatchedFiles

log = logging.getLogger("quorate.server")


def peer_tls(configuration: NodeConfiguration) -> PeerTls:
    """Return the TLS settings for peers, from the configured files or else self-signed. Raises `StartupError`."""
    if not configuration.peer_certificate:
        return make_tls()
    names = (configuration.peer_certificate, configuration.peer_key, configuration.peer_authority)
    return make_tls(CertificateFiles(*map(Path, names)))


class PeerCertificate:
    """Reloads the certificate for peers when its files change. Raises `StartupError` if they are unusable at first."""

    def __init__(self, configuration: NodeConfiguration) -> None:
        self._configuration = configuration
        self._files = WatchedFiles(configuration.peer_certificate, configuration.peer_key, configuration.peer_authority)
        self.tls = peer_tls(configuration)
        self.use: Callable[[PeerTls], None] = lambda tls: None
        """The callback that receives each renewed certificate."""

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
        self.use(found)
        log.info("new connections with other nodes use the new certificate")

    async def follow_files(self) -> None:
        while self._configuration.peer_certificate:
            if await self._files.changed():
                self.reload()
