"""The calls that manage users, and the cluster's secret.

The command line sends passwords as hashes, so no node sees a password until its user logs in. No reply has a secret of
the cluster.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from quorate.base.errors import CallerError
from quorate.interface.calls.arguments import Argument, Text, json_of, parse_text, to_word
from quorate.interface.calls.call import AdminCall
from quorate.interface.calls.need import Need
from quorate.interface.reports.reply import Admin
from quorate.metadata.users import PasswordHash, UserChange, Users

CHANGE_BYTES_MAX: Final = 16 * 1024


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


class UserRights(Admin, frozen=True, omit_defaults=True):
    """A user's rights, and the number of valid passwords."""

    admin: bool
    read: list[str]
    write: list[str]
    passwords: int
    flush: bool = True
    monitor: bool = False


def describe_users(users: Users) -> dict[str, UserRights]:
    return {
        name: UserRights(
            one.admin, one.read, one.write, len(one.passwords), one.may_flush, one.may_monitor and not one.admin
        )
        for name, one in sorted(users.items())
    }


class ListUsers(AdminCall[dict[str, UserRights]]):
    """List the users and their rights."""

    syntax = "KV.USERS"
    need = Need.ADMIN


class SetUser(AdminCall[dict[str, UserRights]]):
    """Add a user, or change a user's rights. A password becomes valid beside the existing ones."""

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
