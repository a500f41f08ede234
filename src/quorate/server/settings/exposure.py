"""Refuses a start whose ports other machines could use without a password, or whose clients could be overheard.

    beyond loopback     needs                                           unless
    any port            a password and a cluster secret                 `insecure`
    a port for clients  TLS (`tls_certificate`) or `allow_clear_text`   `insecure`

Peer connections always use TLS. An admin port, and a shared port that is not configured, has its main port's host.

No other address counts as safe. A name or a wildcard can lead to a public interface, and clouds translate public
addresses to private ones.
"""

from collections.abc import Mapping

from quorate.base.errors import StartupError
from quorate.server.addresses import is_loopback, parse_address
from quorate.server.configuration import NodeConfiguration
from quorate.server.settings.shared_addresses import configured_shared_addresses


class ClearTextRefused(StartupError):
    """Clients on other machines would connect without TLS, and the configuration does not allow that."""


def check_exposure(
    configuration: NodeConfiguration, listen: Mapping[str, str], has_password: bool, has_secret: bool
) -> list[str]:
    """Return the warnings for a node that listens on `listen`, by kind of port. Raises `StartupError`."""
    shared = {f"shared {kind}": address for kind, address in configured_shared_addresses(configuration).items()}
    exposed = {kind: address for kind, address in {**listen, **shared}.items() if _is_exposed(address)}
    return [
        *_check_credentials(configuration, exposed, has_password, has_secret),
        *_check_encryption(configuration, exposed),
    ]


def _is_exposed(address: str) -> bool:
    return not is_loopback(parse_address(address)[0])


def _check_credentials(
    configuration: NodeConfiguration, exposed: Mapping[str, str], has_password: bool, has_secret: bool
) -> list[str]:
    credentials = {"a password": has_password, "a cluster secret": has_secret}
    lacking = " and ".join(name for name, is_set in credentials.items() if not is_set)
    if not exposed or not lacking:
        return []
    ports = ", ".join(f"{kind} {address}" for kind, address in exposed.items())
    if configuration.insecure:
        return [f"INSECURE: {ports} can be reached by other machines without {lacking}"]
    raise StartupError(
        f"refusing to listen on {ports} without {lacking}: anyone who reaches it could read and change all data. "
        f"Configure {lacking}, listen on 127.0.0.1, or add --insecure"
    )


def _check_encryption(configuration: NodeConfiguration, exposed: Mapping[str, str]) -> list[str]:
    # A proxy may forward an advertised address to a port on loopback.
    advertised = [one for one in (configuration.client_advertise, configuration.http_advertise) if one]
    for_clients = [address for kind, address in exposed.items() if kind != "peer"]
    addresses = " and ".join(for_clients or filter(_is_exposed, advertised))
    if not addresses or (configuration.tls_certificate and not configuration.tls_optional):
        return []
    if configuration.tls_certificate:
        step = "Remove tls_optional once all clients use TLS"
    elif configuration.allow_clear_text or configuration.insecure:
        step = "Set tls_certificate and tls_key"
    else:
        raise ClearTextRefused(
            f"refusing to serve clients at {addresses} without TLS: their passwords and data could be read on the "
            "network. Set tls_certificate and tls_key. Or, on a network that you trust, set "
            "QUORATE_ALLOW_CLEAR_TEXT=true in the environment, or add --allow-clear-text to `quorate start`"
        )
    return [f"clients of {addresses} may send passwords and data unencrypted. {step}"]
