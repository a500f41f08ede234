"""Example users for tests. Their password hashes are made cheap to compute."""

import base64
from functools import lru_cache

from quorate.metadata import users
from quorate.metadata.users import SALT_BYTES, PasswordHash, User, hash_with_scrypt

users._N = 2

PASSWORD = "correct horse battery"


@lru_cache
def make_password_hash(password: str = PASSWORD, salt: int = 1) -> PasswordHash:
    return hash_with_scrypt(password.encode(), salt.to_bytes(SALT_BYTES, "big"))


def as_argument(found: PasswordHash) -> str:
    """Return the password hash in the form that `quorate user` sends."""
    return f"{found.kind}:{found.salt.hex()}:{found.digest.hex()}"


def user(*, read: tuple[str, ...] = (), write: tuple[str, ...] = (), admin: bool = False) -> User:
    """Return a user with the password `PASSWORD`."""
    return User([*read], [*write], admin, [make_password_hash()])


SHOP_USER = user(read=("catalog",), write=("carts*",))
"""The user of an application."""


def basic_auth_header(name: str, password: str = PASSWORD) -> str:
    return "Basic " + base64.b64encode(f"{name}:{password}".encode()).decode()
