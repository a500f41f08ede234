"""Users: who may read and write which buckets, and how their passwords are stored.

Users are cluster metadata, decided together with the ring (`node.membership.metadata`), so a change holds on all nodes.
The user `default` is not among them: it has every right, and its password is in the configuration.

A right names a bucket, or with a final `*` all buckets whose names begin so. Who may write a bucket may also read it:
most writes build on a read. An *admin* has every right.

Up to two passwords of a user are valid, so that a password can be replaced while clients still use the old one.

Passwords that people choose are stored as scrypt hashes, which take long to guess. Its parameters are constants, not
part of the hash: whoever could choose them could make a login take any time and memory. Passwords of 256 random bits
cannot be guessed, so one round of SHA-256 is enough, and logins with them are fast.

Rejected: groups of rights (roles). A user is as quickly made as a role is granted.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.keyspace import check_bucket_name, is_bucket_name
from quorate.base.ranges import Text

DEFAULT_USER: Final = "default"
ANY: Final = "*"
NO_ADMIN: Final = " is no admin"
"""Follows the user in each refusal of what only admins may do."""
USERS_MAX: Final = 1_000
PATTERNS_MAX: Final = 32
"""Buckets or prefixes that a user may read, and as many to write."""
PASSWORDS_MAX: Final = 2
NAME_LENGTH_MAX: Final = 64
SALT_BYTES: Final = 16
DIGEST_BYTES: Final = 32
PASSWORD_LENGTH_MIN: Final = 12
PASSWORD_BYTES_MAX: Final = 512
BUCKETS_REMEMBERED_MAX: Final = 1_024
"""Buckets that an account has been judged for; at this, it forgets them all."""

_N, _R, _P = 1 << 14, 8, 1
"""What scrypt's author recommends for logins: 16 MiB, and about 60 ms of a processor."""


class PasswordHash(msgspec.Struct, frozen=True):
    """A password as it is stored. The salt also tells the two passwords of a user apart."""

    kind: Literal["scrypt", "sha256"]
    salt: Annotated[bytes, msgspec.Meta(min_length=SALT_BYTES, max_length=SALT_BYTES)]
    digest: Annotated[bytes, msgspec.Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]


Patterns = Annotated[list[Text], msgspec.Meta(max_length=PATTERNS_MAX)]


class User(msgspec.Struct, frozen=True):
    """What was decided about one user."""

    read: Patterns = []
    write: Patterns = []
    admin: bool = False
    passwords: Annotated[list[PasswordHash], msgspec.Meta(max_length=PASSWORDS_MAX)] = []
    """The newest last."""


class UserChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """What an operator wants of a user. What is None stays as it is."""

    read: list[str] | None = None
    write: list[str] | None = None
    admin: bool | None = None
    drop_old: bool = False
    """Only the newest password stays valid."""


Users = Mapping[str, User]


def hash_slowly(password: bytes, salt: bytes) -> PasswordHash:
    """Takes long, though not the interpreter's lock: never call it on the event loop."""
    return PasswordHash("scrypt", salt, hashlib.scrypt(password, salt=salt, n=_N, r=_R, p=_P, dklen=DIGEST_BYTES))


def hash_random(password: bytes, salt: bytes) -> PasswordHash:
    """For a password of 256 random bits."""
    return PasswordHash("sha256", salt, hashlib.sha256(salt + password).digest())


def matching_random(password: bytes, hashes: Sequence[PasswordHash]) -> PasswordHash | None:
    """The hash that is of `password`, if that is a random one."""
    return _matching(password, [known for known in hashes if known.kind == "sha256"], hash_random)


def matching_slowly(password: bytes, hashes: Sequence[PasswordHash]) -> PasswordHash | None:
    """The hash that is of `password`, if a person has chosen it. Takes as long if there is no such hash."""
    nothing = PasswordHash("scrypt", bytes(SALT_BYTES), b"")
    return _matching(password, [known for known in hashes if known.kind == "scrypt"] or [nothing], hash_slowly)


def _matching(
    password: bytes, hashes: Sequence[PasswordHash], make: Callable[[bytes, bytes], PasswordHash]
) -> PasswordHash | None:
    found = None
    for known in hashes:
        if hmac.compare_digest(make(password, known.salt).digest, known.digest):
            found = known
    return found


def check_password(password: str) -> None:
    """Raise `CallerError` unless a person may choose this password."""
    if len(password) < PASSWORD_LENGTH_MIN or len(password.encode()) > PASSWORD_BYTES_MAX:
        raise CallerError(f"a password has at least {PASSWORD_LENGTH_MIN} characters; this one has {len(password)}")


def changed_users(users: Users, name: str, change: UserChange, password: PasswordHash | None) -> dict[str, User]:
    """`users` after `change` to one of them, who is added if there is none by that `name`. Raises `CallerError`."""
    _check_name(name)
    known = users.get(name)
    if known is None and password is None:
        raise CallerError(f"there is no user '{name}'. `quorate user set {name}` adds one")
    if known is None and len(users) >= USERS_MAX:
        raise CallerError(f"there are {USERS_MAX} users already. Delete one first")
    user = known or User()
    passwords = user.passwords[-1:] if change.drop_old else user.passwords
    if password is not None:
        if len(passwords) >= PASSWORDS_MAX:
            raise CallerError(
                f"user '{name}' has {PASSWORDS_MAX} valid passwords. Drop the old one first: "
                f"`quorate user password {name} --drop-old`"
            )
        passwords = [*passwords, password]
    user = User(
        user.read if change.read is None else _patterns(change.read),
        user.write if change.write is None else _patterns(change.write),
        user.admin if change.admin is None else change.admin,
        passwords,
    )
    return {**users, name: user}


def without_user(users: Users, name: str) -> dict[str, User]:
    """`users` without this one. Raises `CallerError` if there is none."""
    if name not in users:
        raise CallerError(f"there is no user '{name}'. `quorate user list` shows all")
    return {other: user for other, user in users.items() if other != name}


def without_passwords(users: Users) -> dict[str, User]:
    """For copies of the metadata that leave the cluster."""
    return {name: replace(user, passwords=[]) for name, user in users.items()}


def users_document(users: Users) -> dict[str, Any]:
    """What people may see of users: of passwords, only how many are valid."""
    return {
        name: {"admin": user.admin, "read": user.read, "write": user.write, "passwords": len(user.passwords)}
        for name, user in sorted(users.items())
    }


def _check_name(name: str) -> None:
    if name == DEFAULT_USER:
        raise CallerError("the user 'default' always has every right; its password is in the nodes' configuration")
    if not 1 <= len(name) <= NAME_LENGTH_MAX or not all(mark.isalnum() or mark in "._-@" for mark in name):
        raise CallerError(f"a user's name has 1 to {NAME_LENGTH_MAX} letters, digits, and any of . _ - @")


def _patterns(patterns: Sequence[str]) -> list[str]:
    found = sorted(set(patterns))
    if len(found) > PATTERNS_MAX:
        raise CallerError(
            f"a user has rights to at most {PATTERNS_MAX} buckets or prefixes; use a prefix such as 'app*'"
        )
    for pattern in found:
        if pattern != ANY:
            check_bucket_name(pattern.removesuffix(ANY).encode())
        if ANY in pattern[:-1]:
            raise CallerError(f"'{pattern}': only the last character may be a *, which stands for any ending")
    return found


class Account:
    """A user as connections go by it: it remembers which buckets it was judged for."""

    __slots__ = ("_read", "_write", "everything", "name", "readable", "writable")

    def __init__(self, name: str, user: User) -> None:
        self.name = name
        self.everything = user.admin
        """Every right."""
        self._write = [pattern.encode() for pattern in user.write]
        self._read = [*self._write, *(pattern.encode() for pattern in user.read)]
        self.readable: dict[bytes, bool] = {}
        """Bucket → the answer of `reads`, if it was asked."""
        self.writable: dict[bytes, bool] = {}

    def reads(self, bucket: bytes) -> bool:
        """May this user read `bucket`?"""
        found = self.readable.get(bucket)
        return self._judge(bucket, self.readable, self._read) if found is None else found

    def writes(self, bucket: bytes) -> bool:
        """May this user write `bucket`?"""
        found = self.writable.get(bucket)
        return self._judge(bucket, self.writable, self._write) if found is None else found

    def rights(self, to_write: bool) -> list[bytes]:
        """The names, and prefixes with a `*`, of the buckets that this user may read, or write."""
        return [ANY.encode()] if self.everything else self._write if to_write else self._read

    def _judge(self, bucket: bytes, judged: dict[bytes, bool], patterns: list[bytes]) -> bool:
        may = self.everything or any(covers(pattern, bucket) for pattern in patterns)
        if len(judged) >= BUCKETS_REMEMBERED_MAX:
            judged.clear()
        # The part of a key's name before the colon is looked up here. If it is no bucket's name, the key is in the
        # default bucket, whatever the patterns cover.
        if is_bucket_name(bucket):
            judged[bucket] = may
        return may


def covers(pattern: bytes, bucket: bytes) -> bool:
    """True if a right, which is a name or a prefix with a `*`, includes this bucket."""
    return bucket.startswith(pattern[:-1]) if pattern.endswith(b"*") else bucket == pattern


EVERYTHING: Final = Account(DEFAULT_USER, User(admin=True))
"""The user `default`."""
NOTHING: Final = Account("", User())
"""Who has not logged in."""
