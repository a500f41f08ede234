"""Checks the `Host` and `Origin` of a request, and parses its credentials for `api.logins`.

A browser sends requests to loopback addresses for any web page. Two checks keep such pages out, even without a
password:

- Host. A page that makes its own name resolve to this node (DNS rebinding) sends that name, and gets a 421. IP
  addresses cannot be rebound, so loopback addresses are always accepted, and any address is accepted if the node
  listens on all interfaces. A request with the right password may use any name. Without the password, an unknown name
  gets a 421 rather than a 401, which would make the browser ask its user for the password.
- Origin. A write request from a page that this node did not serve gets a 403. There is no CORS, so other pages
  cannot read responses either, and GET changes nothing.

A browser also sends a client certificate for any page, and to any name. So a request that a certificate logs in needs a
known host name, and may not come from another site even if it only reads: a page could run a stored value as a script.

Credentials come as `Authorization: Basic`, or as `Bearer` with `USER:PASSWORD` or the password of the user `default`.
"""

import base64
import binascii
import ipaddress
import math
from collections.abc import Callable, Container, Iterable

from multidict import MultiMapping

from quorate.api.http.problems import Problem
from quorate.api.logins import Refusal
from quorate.base.errors import CallerError
from quorate.metadata.users import DEFAULT_USER
from quorate.net.address import split_address

AUTHENTICATE_HEADERS = {"WWW-Authenticate": 'Basic realm="quorate", charset="UTF-8", Bearer realm="quorate"'}
LOGGED_OUT = f"Basic {base64.b64encode(b'~logged-out:none').decode()}"
"""The header that a browser sends after the dashboard's logout. It counts as no credentials, not as wrong ones."""


class HostGuard:
    """Checks the host names and origins of one node's requests.

    `addresses` are those that the node listens on and advertises, as host:port. `names` are its further host names.
    `protected` is True if clients need a password.
    """

    def __init__(self, addresses: Iterable[str], names: Iterable[str], protected: bool) -> None:
        self._has_password = protected
        self._own_hosts = [split_address(address)[0] for address in addresses]
        self._has_wildcard_address = any(_is_wildcard_address(host) for host in self._own_hosts)
        self.set_names(names)

    def set_names(self, names: Iterable[str]) -> None:
        """Accept these host names, in addition to the node's addresses."""
        self._names = frozenset(host.lower().rstrip(".") for host in (*self._own_hosts, *names, "localhost"))
        self._last_accepted = ""
        """The latest Host header that passed the check. Most requests repeat it."""

    def check_host(self, host: str | None) -> None:
        """Raise a `Problem` unless `host`, the Host header, names this node."""
        if not host:
            raise Problem("bad-request", "the Host header is missing, and HTTP/1.1 requires it", close=True)
        if host == self._last_accepted:
            return
        name = _host_name_of(host)
        if not self._is_known_host(name):
            way_out = "use its address, or add the name to http_hosts"
            if self._has_password:
                way_out = f"send the right password, {way_out}"
            raise Problem("misdirected", f"unknown host name '{name[:64]}'; {way_out}", close=True)
        self._last_accepted = host

    def _is_known_host(self, name: str) -> bool:
        if name in self._names:
            return True
        try:
            address = ipaddress.ip_address(name)
        except ValueError:
            return False
        return self._has_wildcard_address or address.is_loopback or str(address) in self._names

    def check_origin(self, origin: str | None, host: str) -> None:
        """Raise `Problem` if the request comes from a web page of another origin. Only browsers send `Origin`."""
        if origin is None:
            return
        scheme, separator, netloc = origin.lower().partition("://")
        if not separator or scheme not in ("http", "https") or netloc != host.lower():
            raise Problem(
                "foreign-origin",
                f"requests from another origin ({origin[:64]}) are not allowed. Open the dashboard on this node",
                close=True,
            )

    def check_certified_request(self, headers: MultiMapping[str], is_own_host: Callable[[str], bool]) -> None:
        """Raise `Problem` if another site may have made a browser send this request with its user's certificate."""
        host = headers.get("Host", "")
        if host != self._last_accepted and not is_own_host(_host_name_of(host)):
            self.check_host(host)
        self.check_origin(headers.get("Origin"), host)
        if headers.get("Sec-Fetch-Site", "none") not in ("same-origin", "none"):
            raise Problem("foreign-origin", "requests from another site are not allowed. Enter the address", close=True)


def _host_name_of(host: str) -> str:
    """The host in a Host header, in lower case and without port and brackets."""
    try:
        name = split_address(host)[0]
    except CallerError:
        name = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    return name.lower().rstrip(".")


def _is_wildcard_address(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


def parse_credentials(authorization: str, users: Container[str]) -> tuple[bytes, bytes] | None:
    """The user and password in an `Authorization` header, or None if it is missing or malformed."""
    if not authorization:
        return None
    scheme, _, credentials = authorization.partition(" ")
    credentials = credentials.strip()
    match scheme.lower():
        case "bearer" if credentials:
            user, _, password = credentials.partition(":")
            if user not in users:
                user, password = DEFAULT_USER, credentials
            return user.encode(), password.encode("utf-8", "surrogateescape")
        case "basic" if authorization != LOGGED_OUT:
            try:
                name, colon, given = base64.b64decode(credentials, validate=True).partition(b":")
            except binascii.Error, ValueError:
                return None
            return (name or DEFAULT_USER.encode(), given) if colon else None
    return None


def login_problem(refusal: Refusal) -> Problem:
    if refusal.retry_after_ms:
        headers = {"Retry-After": str(math.ceil(refusal.retry_after_ms / 1000))}
        return Problem("too-many-logins", f"{refusal.message}; try again later", headers, close=True)
    advice = "send Authorization: Basic, or Bearer PASSWORD for the user default"
    return Problem("authentication-required", f"{refusal.message}; {advice}", AUTHENTICATE_HEADERS, close=True)
