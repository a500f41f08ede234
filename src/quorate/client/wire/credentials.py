"""A password that carries its user's name, so that it can be passed on like a plain password until the login."""

from __future__ import annotations

from quorate.base.errors import CallerError


class Password(str):
    """A password that no `repr` shows."""

    def __repr__(self) -> str:
        return "'***'"


class UserPassword(Password):
    """A password that also carries the name of its `user`."""

    user: str


def credentials(user: str | None, password: str | None) -> str | None:
    """Combine `user` and `password` into one value. Raises `CallerError` if a user has no password."""
    if not user:
        return None if password is None else Password(password)
    if password is None:
        # The name is not shown: it may be the password, given in the wrong place.
        raise CallerError("a user name was given without a password. Pass password=… too")
    found = UserPassword(password)
    found.user = user
    return found


def login_arguments(password: str) -> list[str]:
    """Return the arguments of the AUTH command: the password, after the user's name if it has one."""
    return [password.user, password] if isinstance(password, UserPassword) else [password]
