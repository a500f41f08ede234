"""The certificate for connections with other nodes, as the configuration has it."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path

from quorate.adapters.transport.tls import CertificateFiles, PeerTls, make_tls
from quorate.core.errors import StartupError
from quorate.server.configuration import NodeConfiguration

log = logging.getLogger("quorate.server")


def peer_tls(configuration: NodeConfiguration) -> PeerTls:
    """From a company's own PKI if the files are configured, else a fresh one. Raises `StartupError`."""
    if not configuration.peer_certificate:
        return make_tls()
    names = (configuration.peer_certificate, configuration.peer_key, configuration.peer_authority)
    return make_tls(CertificateFiles(*map(Path, names)))


def renewing(configuration: NodeConfiguration, use: Callable[[PeerTls], None]) -> Callable[[], None]:
    """Reads the files again, and has new connections use them."""

    def renew() -> None:
        if not configuration.peer_certificate:
            return
        try:
            use(peer_tls(configuration))
        except StartupError as error:
            log.error("new connections with other nodes use the old certificate: %s", error)

    return renew
