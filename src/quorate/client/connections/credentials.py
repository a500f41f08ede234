"""A password, with its user's name if that is not `default`.

It is passed on like a plain password, because only the first command of a connection needs the name.
"""

from __future__ import annotations

from quorate.base.errors import CallerError


class UserPassword(str):
    """The password of `user`."""

    user: str


def credentials(user: str | None, password: str | None) -> str | None:
    """The password to connect with; raises `CallerError` if there is a user without one."""
    if not user:
        return password
    if password is None:
        # The name is not shown: it may be the password, given in the wrong place.
        raise CallerError("a user needs a password")
    found = UserPassword(password)
    found.user = user
    return found


def login_arguments(password: str) -> list[str]:
    """Those of the command AUTH."""
    return [password.user, password] if isinstance(password, UserPassword) else [password]
