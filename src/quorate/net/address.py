"""Parses and formats network addresses: `host:port` and `[IPv6]:port`. Host names are not resolved here."""

import re

from quorate.base.errors import CallerError

PORT_MAX = 65_535
_PORT_DIGITS_MAX = 5
_MAY_HOLD_PASSWORD = re.compile(r"[@/?=]")
_PASSWORD_IN_URL = re.compile(r"(?<=://)\S*(?=@)|(?<=[?&]password=)[^\s&]+", re.IGNORECASE)


def split_address(address: str) -> tuple[str, int]:
    """Split `host:port` into host and port. An IPv6 address must be in brackets.

    Raises `CallerError` for any other form. The error omits text that could be a password.
    """
    if _MAY_HOLD_PASSWORD.search(address):
        raise CallerError(
            "this is not an address: write host:port, without a scheme, user, password or path. Give the user and the "
            "password separately"
        )
    host, colon, port = address.rpartition(":")
    bracketed = host.startswith("[") and host.endswith("]")
    if bracketed:
        host = host[1:-1]
    if not colon or not host or (":" in host and not bracketed):
        shown = "this" if colon else repr(address)  # The text after a colon could be a password.
        raise CallerError(f"{shown} is not an address: write host:port, with an IPv6 host in brackets")
    if not (port.isascii() and port.isdigit() and len(port) <= _PORT_DIGITS_MAX and 0 < int(port) <= PORT_MAX):
        raise CallerError(f"the address of {host!r} needs a port from 1 to {PORT_MAX}, as in host:port")
    return host, int(port)


def join_address(host: str, port: int) -> str:
    """Format a host and a port as `host:port`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def unmapped(host: str) -> str:
    """Return 10.0.0.1 for ::ffff:10.0.0.1, which is how a socket on `[::]` reports an IPv4 address."""
    return host.removeprefix("::ffff:") if "." in host else host


def without_passwords(message: str) -> str:
    """Remove the credentials from the URLs in `message`, so that errors and logs can repeat a user's input."""
    return _PASSWORD_IN_URL.sub("***", message)
