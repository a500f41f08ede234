"""--tls, --ca and --certificate: how commands connect to a cluster with TLS.

The options apply to every connection of the process, including those to members that a command discovers later and
those on other threads. So they are stored here, and commands do not pass them on.
"""

import socket
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from quorate.base.errors import CallerError, Unavailable
from quorate.cli.common.options import LocalPath, stack_decorators

if TYPE_CHECKING:
    from ssl import SSLContext  # Importing `ssl` would double the time of `quorate get`.

_tls_option_values: dict[str, Any] = {}


def _store_option(_context: click.Context, parameter: click.Parameter, value: Any) -> None:
    _tls_option_values[str(parameter.name)] = value


def _tls_option(name: str, text: str, **kind: Any) -> Any:
    variable = f"QUORATE_{name.upper()}"
    text = f"{text}  [env: {variable}]"
    return click.option(f"--{name}", envvar=variable, expose_value=False, callback=_store_option, help=text, **kind)


_FILE_OPTION_SETTINGS = {"type": LocalPath(exists=True, dir_okay=False), "metavar": "FILE"}
tls_options = stack_decorators(
    _tls_option("tls", "Use TLS, and accept certificates from the CAs of this machine.", is_flag=True),
    _tls_option("ca", "Use TLS, and accept certificates from this CA only.", **_FILE_OPTION_SETTINGS),
    _tls_option(
        "certificate", "Client certificate with its key, if the cluster asks for one.", **_FILE_OPTION_SETTINGS
    ),
)


def tls_arguments() -> list[str]:
    """Return the options that give another command the same TLS settings."""
    given = {name: value for name, value in _tls_option_values.items() if value}
    return [f"--{name}" if value is True else f"--{name}={value}" for name, value in given.items()]


def has_certificate() -> bool:
    return bool(_tls_option_values.get("certificate"))


def tls_context() -> SSLContext | None:
    """Return the TLS context for the options, or None without TLS. Raises `CallerError` if a file cannot be used."""
    authority, certificate = _tls_option_values.get("ca"), _tls_option_values.get("certificate")
    uses_tls = _tls_option_values.get("tls") or authority or certificate
    return _cached_context(authority, certificate) if uses_tls else None


@cache
def _cached_context(authority: Path | None, certificate: Path | None) -> SSLContext:
    from quorate.client.connections.tls import client_context  # noqa: PLC0415 - see above

    return client_context(authority, certificate, labels=("--ca", "--certificate"))


def wrap_in_tls(connected: socket.socket, host: str, address: str) -> socket.socket:
    """Wrap the connection in TLS if the options ask for it. Raises `CallerError` or `Unavailable` on failure."""
    context = tls_context()
    if context is None:
        return connected
    from quorate.client.connections.tls import handshake_fault  # noqa: PLC0415 - see above

    try:
        return context.wrap_socket(connected, server_hostname=host)
    except OSError as error:
        connected.close()
        fault = handshake_fault(error)
        if fault:
            raise CallerError(f"{address}: {fault}") from None
        raise Unavailable(f"{address} did not complete the TLS handshake: {error}") from None


def raise_if_alert(error: Exception | None, address: str) -> None:
    """Raise `CallerError` if `error` is a TLS alert."""
    if tls_context() is None:
        return
    from quorate.client.connections.tls import alert_fault  # noqa: PLC0415 - see above

    if fault := alert_fault(error):
        raise CallerError(f"{address}: {fault}")
