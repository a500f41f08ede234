"""Parses the arguments of `connect`: addresses or a URL, or else the environment variables that `quorate` also reads.

The variables are used only if no address is given. Otherwise one cluster's password could be sent to another.
No error repeats a part of a URL that could be a password.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, cast
from urllib.parse import unquote

from quorate.base.errors import CallerError
from quorate.base.limits import REQUEST_TIMEOUT_DEFAULT_MS
from quorate.client.wire.commands import check_timeout, seed_addresses
from quorate.client.wire.credentials import credentials

if TYPE_CHECKING:
    from ssl import SSLContext

_PORT_DEFAULT: Final = 7401
_USES_TLS_BY_SCHEME: Final = {"quorate": False, "quorates": True}
_URL_FORM_HINT: Final = "write quorate://user:password@host:port,host:port, or quorates:// for TLS"


class NotGiven(str):
    """Marks a default value, to distinguish it from the same text passed as an argument."""


class _NumberNotGiven(int):
    """The same for a number."""


SEEDS_DEFAULT: Final = NotGiven(f"127.0.0.1:{_PORT_DEFAULT}")
TIMEOUT_DEFAULT_MS: Final = _NumberNotGiven(REQUEST_TIMEOUT_DEFAULT_MS)


def given_timeout(timeout_ms: float) -> float | None:
    """Return the time limit that the caller has set, if any. Raises `CallerError` if it is invalid."""
    return None if timeout_ms is TIMEOUT_DEFAULT_MS else check_timeout(timeout_ms)


def connection_options(
    seeds: str | Sequence[str] | None,
    user: str | None,
    password: str | None,
    ssl: SSLContext | str | os.PathLike[str] | bool | None,
) -> tuple[list[str], str | None, SSLContext | None]:
    """Return the seeds as host:port, the credentials, and the TLS context. Raises `CallerError`.

    An argument takes precedence over the URL, and the URL over the variables.
    """
    variables = {}
    if seeds is None or seeds is SEEDS_DEFAULT:
        variables = {name: value for name, value in os.environ.items() if value}
        seeds = variables.get("QUORATE_NODE", SEEDS_DEFAULT)
    addresses: list[str] = []
    secure = None if ssl is None else ssl is not False
    for text in re.split(r",\s*(?=\w+://)", seeds) if isinstance(seeds, str) else seeds:
        scheme, login, hosts = _split_url(text)
        if scheme:
            if secure is not None and secure is not _USES_TLS_BY_SCHEME[scheme]:
                raise CallerError(
                    f"{scheme}:// conflicts with ssl={ssl!r} or with the other addresses. Use TLS for all of them, or "
                    "for none"
                )
            secure = _USES_TLS_BY_SCHEME[scheme]
        name, _, secret = login.partition(":")
        user = user or unquote(name)
        password = (unquote(secret) or None) if password is None else password
        addresses += hosts
    if password is None:
        password = variables.get("QUORATE_PASSWORD")
    found = seed_addresses(addresses), credentials(user or variables.get("QUORATE_USER"), password)
    if ssl is None or ssl is True:
        return *found, _tls_context(bool(secure), variables)
    if isinstance(ssl, str | os.PathLike):
        return *found, _tls_context(True, variables, ssl)
    return *found, ssl or None


def traced[T](calls: T, tracing: Any, with_keys: bool) -> T:
    """Return `calls` with OpenTelemetry spans, if `tracing` asks for them."""
    if not tracing:
        return calls
    from quorate.client.calls.traced import TracedCalls  # noqa: PLC0415 - OpenTelemetry is optional

    return cast(T, TracedCalls(calls, tracing, with_keys))


def _split_url(text: object) -> tuple[str, str, list[str]]:
    """Return the scheme, "user:password" and the addresses. Only the hosts of a URL may omit their ports."""
    if not isinstance(text, str):
        raise CallerError(f'an address must be text, such as "127.0.0.1:7401"; got a {type(text).__name__}')
    scheme, separator, rest = text.strip().partition("://")
    if not separator and "@" not in text:
        return "", "", text.split(",")
    if scheme not in _USES_TLS_BY_SCHEME:
        fault = f"unknown scheme {scheme[:64]}://" if scheme.isalnum() else "the URL has no scheme"
        raise CallerError(f"{fault}: {_URL_FORM_HINT}")
    login, _, hosts = rest.removesuffix("/").rpartition("@")
    if re.search("[/?#]", hosts):
        raise CallerError(f"the URL cannot have a path or a query: {_URL_FORM_HINT}")
    named = [host.strip() for host in hosts.split(",") if host.strip()]
    return scheme, login, [host if ":" in host.rpartition("]")[2] else f"{host}:{_PORT_DEFAULT}" for host in named]


def _tls_context(
    secure: bool, variables: dict[str, str], named_authority: str | os.PathLike[str] | None = None
) -> SSLContext | None:
    authority, certificate = named_authority or variables.get("QUORATE_CA"), variables.get("QUORATE_CERTIFICATE")
    flag = variables.get("QUORATE_TLS", "0").strip().lower() not in ("0", "false", "f", "no", "n", "off")
    if not (secure or flag or authority or certificate):
        return None
    from quorate.client.connections.tls import client_context  # noqa: PLC0415 - `ssl` is slow to import

    label = "ssl" if named_authority else "QUORATE_CA"
    return client_context(authority, certificate, labels=(label, "QUORATE_CERTIFICATE"))
