"""The calls that manage users, and the cluster's secret.

The command line sends passwords as hashes, so no node sees a password until its user logs in. No reply has a secret of
the cluster.
"""

from typing import Annotated, Final, Literal

import msgspec

from quorate.base.errors import CallerError
from quorate.interface.calls.arguments import Argument, Text, json_of, parse_text, to_word
from quorate.interface.calls.call import AdminCall
from quorate.interface.calls.need import Need
from quorate.interface.reports.reply import Admin
from quorate.metadata.users import PasswordHash, UserChange, Users

CHANGE_BYTES_MAX: Final = 16 * 1024
RECENT_USE_MS: Final = 300_000
"""How long a client without an open connection counts as a user of its password."""
_DESCRIBED_CLIENTS_MAX: Final = 20

ClientProtocol = Literal["redis", "http"]
"""DynamoDB's API counts as HTTP."""


def _parse_password_hash(word: bytes) -> PasswordHash:
    """Parse `kind:salt:digest`, with the last two in hexadecimal."""
    kind, *numbers = parse_text(word).split(":")
    try:
        salt, digest = map(bytes.fromhex, numbers)
        return msgspec.convert({"kind": kind, "salt": salt, "digest": digest}, PasswordHash)
    except ValueError:
        raise CallerError("expected a password hash, not a password. Use `quorate user` to set passwords") from None


_CHANGE = json_of(UserChange, 'the user\'s description, such as {"write": ["carts*"]},', CHANGE_BYTES_MAX)
_PASSWORD = Argument(_parse_password_hash, lambda one: to_word(f"{one.kind}:{one.salt.hex()}:{one.digest.hex()}"))


class PasswordClient(msgspec.Struct, frozen=True, omit_defaults=True):
    """The connections from one host to one node that use a password."""

    host: str
    protocol: ClientProtocol
    node: str = ""
    connections: int = 0
    """The number of open connections."""
    addresses: list[str] = []
    """The addresses of the first few of them."""
    closed_connections: int = 0
    """The number of recent connections, if none is open."""
    idle_s: int = 0
    """The time since the last request on those."""

    def describe(self) -> str:
        protocol = "Redis" if self.protocol == "redis" else "HTTP"
        if not self.connections:
            return f"{self.host} at {self.node}, last {protocol} request {self.idle_s} s ago"
        plural = "s" * (self.connections > 1)
        addresses = ", ".join(self.addresses + ["…"] * (self.connections > len(self.addresses)))
        return f"{self.host} at {self.node}, {self.connections} open {protocol} connection{plural} ({addresses})"


class OldPasswordUse(msgspec.Struct, frozen=True):
    """The clients that still use a user's old password. The connection that asks does not count."""

    connections: int
    """The number of open connections."""
    clients: list[PasswordClient]
    unknown_nodes: list[str]
    """The members that did not report their clients."""

    @property
    def is_possible(self) -> bool:
        """True unless every member has reported that no client uses the password."""
        return bool(self.clients or self.unknown_nodes)

    def describe(self) -> list[str]:
        lines = [client.describe() for client in self.clients[:_DESCRIBED_CLIENTS_MAX]]
        if len(self.clients) > len(lines):
            lines.append(f"{len(self.clients) - len(lines)} more, which `quorate user list --json` shows")
        if self.unknown_nodes:
            lines.append(f"unknown clients at {', '.join(self.unknown_nodes)} (unreachable, or not upgraded yet)")
        return lines


class UserRights(Admin, frozen=True, omit_defaults=True):
    """A user's rights, and the number of valid passwords."""

    admin: bool
    read: list[str]
    write: list[str]
    passwords: int
    flush: bool = True
    monitor: bool = False
    old_password: OldPasswordUse | None = None
    """Set in a list of users, if the user has an old password. Quorate 0.17 never sets it."""


def describe_users(users: Users) -> dict[str, UserRights]:
    return {
        name: UserRights(
            one.admin, one.read, one.write, len(one.passwords), one.may_flush, one.may_monitor and not one.admin
        )
        for name, one in sorted(users.items())
    }


class ListUsers(AdminCall[dict[str, UserRights]]):
    """List the users, their rights, and the clients that use an old password."""

    syntax = "KV.USERS"
    need = Need.ADMIN


class SetUser(AdminCall[dict[str, UserRights]]):
    """Add a user, or change a user's rights. A password becomes valid beside the existing ones.

    `drop_old` is refused while clients may still use the old password, unless the change has `force`.
    """

    syntax = "KV.USER SET name change [password]"
    name: Text
    change: Annotated[UserChange, _CHANGE]
    password: Annotated[PasswordHash | None, _PASSWORD] = None


class DeleteUser(AdminCall[dict[str, UserRights]]):
    """Delete a user."""

    syntax = "KV.USER DELETE name"
    name: Text


class UserKey(Admin, frozen=True):
    user: str
    access_key_id: str
    secret_access_key: str


class ShowAccessKey(AdminCall[UserKey]):
    """Show the DynamoDB access key of a user's newest password."""

    syntax = "KV.USER ACCESSKEY name"
    is_repeatable = True
    name: Text


class Rotation(Admin, frozen=True):
    ring_version: int
    rotating: bool
    missing: list[str] = []
    """The members that lack the new secret."""
    owes: bool = False
    """True if a removed node may still have writes to hand over."""


class ShowRotation(AdminCall[Rotation]):
    """Show the progress of a change of the cluster's secret."""

    syntax = "KV.SECRET STATUS"
    need = Need.ADMIN


class BeginRotation(AdminCall[Rotation]):
    """Accept a new secret beside the old one."""

    syntax = "KV.SECRET BEGIN"


class FinishRotation(AdminCall[Rotation]):
    """Drop the old secret. NOW does so even if nodes still need it, and locks them out."""

    syntax = "KV.SECRET FINISH [NOW]"
    now: bool = False
