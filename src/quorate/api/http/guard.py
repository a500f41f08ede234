"""Whom to answer: the name that was asked for, the page that asks, and the credentials (`api.logins` judges them).

A browser sends requests to loopback addresses for any page that tells it to. Two checks keep such pages out, also where
no password is set:

- Host: a page that makes its own name resolve to this node (DNS rebinding) sends that name. Only names that this node
  is known by are answered; the rest get 421. An address as such cannot be rebound: loopback ones are always good, and
  all of them if the node listens on all interfaces. A request with the password may use any name, since such a page
  cannot have it. One without it is first refused for its name: a browser would ask its user for the password (401).
- Origin: what changes something is refused (403) if it comes from a page that this node did not serve. There is no
  CORS, so other pages cannot read answers either, and nothing is changed by GET.

With a password every request has to bring one, as `Authorization: Basic`, or as `Bearer`: the password of the user
`default`, or `USER:PASSWORD`.
"""

from __future__ import annotations

import base64
import binascii
import ipaddress
from collections.abc import Container, Iterable

from quorate.api.http.problems import Problem
from quorate.base.errors import CallerError
from quorate.net.address import split_address
from quorate.node.users.users import DEFAULT_USER

CHALLENGE = {"WWW-Authenticate": 'Basic realm="quorate", charset="UTF-8", Bearer realm="quorate"'}
_HOSTS_REMEMBERED_MAX = 64


class Guard:
    """Decides for one node.

    `addresses`: where it listens, and what others are told (host:port); `names`: other names that it is asked by;
    `protected`: a password is needed.
    """

    def __init__(self, addresses: Iterable[str], names: Iterable[str], protected: bool) -> None:
        self._protected = protected
        self._hosts = [split_address(address)[0] for address in addresses]
        self._any_address = any(_is_unspecified(host) for host in self._hosts)
        self.set_names(names)

    def set_names(self, names: Iterable[str]) -> None:
        """Be known by these names, besides the addresses."""
        self._names = frozenset(host.lower().rstrip(".") for host in (*self._hosts, *names, "localhost"))
        self._remembered: set[str] = set()
        """Host headers that were found good. Clients send few different ones."""

    def check_host(self, host: str | None) -> None:
        """Raise a `Problem` unless `host`, the Host header, names this node."""
        if host in self._remembered:
            return
        if not host:
            raise Problem("bad-request", "the header Host is missing; HTTP/1.1 needs it", close=True)
        name = _name_of(host)
        if not self._is_known(name):
            way_out = "use its address, or add the name to http_hosts"
            if self._protected:
                way_out = f"send the right password, {way_out}"
            raise Problem(
                "misdirected",
                f"this node is not known as '{name[:64]}'; {way_out}",
                close=True,
            )
        if len(self._remembered) < _HOSTS_REMEMBERED_MAX:
            self._remembered.add(host)

    def _is_known(self, name: str) -> bool:
        if name in self._names:
            return True
        try:
            address = ipaddress.ip_address(name)
        except ValueError:
            return False
        return self._any_address or address.is_loopback or str(address) in self._names

    def check_origin(self, origin: str | None, host: str) -> None:
        """Raise a `Problem` if a page of another origin asks for a change. Programs send no Origin."""
        if origin is None:
            return
        scheme, separator, netloc = origin.lower().partition("://")
        if not separator or scheme not in ("http", "https") or netloc != host.lower():
            raise Problem("foreign-origin", f"the page {origin[:64]} was not served by this node", close=True)


def _name_of(host: str) -> str:
    """The host in a Host header, without port and brackets, in small letters."""
    try:
        name = split_address(host)[0]
    except CallerError:
        name = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    return name.lower().rstrip(".")


def _is_unspecified(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False


def credentials_in(authorization: str, users: Container[str]) -> tuple[bytes, bytes] | None:
    """(user, password) in the header Authorization; None if it has none that could be right."""
    scheme, _, credentials = authorization.partition(" ")
    credentials = credentials.strip()
    match scheme.lower():
        case "bearer" if credentials:
            user, _, password = credentials.partition(":")
            if user not in users:
                user, password = DEFAULT_USER, credentials
            return user.encode(), password.encode("utf-8", "surrogateescape")
        case "basic":
            try:
                name, colon, given = base64.b64decode(credentials, validate=True).partition(b":")
            except (binascii.Error, ValueError):
                return None
            return (name or DEFAULT_USER.encode(), given) if colon else None
    return None
