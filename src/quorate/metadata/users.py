"""Users: their rights to buckets, and how their passwords are stored.

Users are cluster metadata, so a change applies on all nodes. The user `default` is not stored there: it has every
right, and its password is in the configuration.

A right names a bucket, or a prefix followed by `*`. The right to write includes the right to read, because most writes
build on a read. An *admin* has every right.

A user without a password can log in only with a client certificate.

A user can have two valid passwords, so that one can be replaced while clients still use it. Chosen passwords are stored
as scrypt hashes. The scrypt parameters are constants, so a stored hash cannot make a login arbitrarily expensive.
Generated passwords have 256 random bits, so one round of SHA-256 suffices, and logins with them are fast.
"""

import hashlib
import hmac
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Final, Literal

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.keyspace import check_bucket_name, is_bucket_name
from quorate.base.ranges import Text

DEFAULT_USER: Final = "default"
WILDCARD: Final = "*"
USERS_MAX: Final = 1_000
PATTERNS_MAX: Final = 32
"""The most bucket names or prefixes in a user's `read` list, and likewise in the `write` list."""
PASSWORDS_MAX: Final = 2
NAME_LENGTH_MAX: Final = 64
SALT_BYTES: Final = 16
DIGEST_BYTES: Final = 32
PASSWORD_LENGTH_MIN: Final = 12
PASSWORD_BYTES_MAX: Final = 512
RIGHTS_CACHE_BUCKETS_MAX: Final = 1_024
"""An account caches its rights for up to this many buckets, and then clears the cache."""

_N, _R, _P = 1 << 14, 8, 1
"""The parameters that scrypt's author recommends for logins. One hash takes 16 MiB, and about 60 ms of processor
time."""


class PasswordHash(msgspec.Struct, frozen=True):
    """The salted hash of one password. The salt also serves to tell a user's two passwords apart."""

    kind: Literal["scrypt", "sha256"]
    salt: Annotated[bytes, msgspec.Meta(min_length=SALT_BYTES, max_length=SALT_BYTES)]
    digest: Annotated[bytes, msgspec.Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]


Patterns = Annotated[list[Text], msgspec.Meta(max_length=PATTERNS_MAX)]


class User(msgspec.Struct, frozen=True):
    """A user's rights and passwords, as stored in the cluster metadata."""

    read: Patterns = []
    write: Patterns = []
    admin: bool = False
    passwords: Annotated[list[PasswordHash], msgspec.Meta(max_length=PASSWORDS_MAX)] = []
    """The valid passwords, oldest first."""
    flush: bool | UnsetType = UNSET
    """False if the user may neither flush databases, scripts or functions, nor delete tables."""
    monitor: bool | UnsetType = UNSET
    """Whether the user gets the metrics of all buckets and users. If unset, a user without other rights does."""

    @property
    def has_rights(self) -> bool:
        return bool(self.admin or self.read or self.write)

    @property
    def may_flush(self) -> bool:
        return self.admin or self.flush is not False

    @property
    def may_monitor(self) -> bool:
        return self.admin or (not self.has_rights if self.monitor is UNSET else self.monitor)


class UserChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """An operator's change to a user. Fields that are None stay as they are."""

    read: list[str] | None = None
    write: list[str] | None = None
    admin: bool | None = None
    drop_old: bool = False
    """True to invalidate all passwords but the newest."""
    flush: bool | None = None
    monitor: bool | None = None
    force: bool = False
    """True to drop the old password even if clients may still use it. Quorate 0.17 refuses this field."""
    no_password: bool = False
    """True to add the user although no password is given. Quorate 0.17 refuses this field too."""


Users = Mapping[str, User]


def hash_with_scrypt(password: bytes, salt: bytes) -> PasswordHash:
    """Hash a chosen password with scrypt. This is slow and releases the GIL, so call it in a thread."""
    return PasswordHash("scrypt", salt, hashlib.scrypt(password, salt=salt, n=_N, r=_R, p=_P, dklen=DIGEST_BYTES))


def hash_generated_password(password: bytes, salt: bytes) -> PasswordHash:
    """Hash a generated password of 256 random bits with SHA-256."""
    return PasswordHash("sha256", salt, hashlib.sha256(salt + password).digest())


def find_generated_password_match(password: bytes, hashes: Sequence[PasswordHash]) -> PasswordHash | None:
    return _matching_hash(password, [known for known in hashes if known.kind == "sha256"], hash_generated_password)


def find_scrypt_match(password: bytes, hashes: Sequence[PasswordHash]) -> PasswordHash | None:
    """Return the scrypt hash in `hashes` that matches `password`, or None.

    If there is no scrypt hash, a dummy is checked, so that the response time does not reveal that there is none.
    """
    nothing = PasswordHash("scrypt", bytes(SALT_BYTES), b"")
    return _matching_hash(
        password, [known for known in hashes if known.kind == "scrypt"] or [nothing], hash_with_scrypt
    )


def _matching_hash(
    password: bytes, hashes: Sequence[PasswordHash], make: Callable[[bytes, bytes], PasswordHash]
) -> PasswordHash | None:
    found = None
    for known in hashes:
        if hmac.compare_digest(make(password, known.salt).digest, known.digest):
            found = known
    return found


def check_password(password: str) -> None:
    if (size_bytes := len(password.encode())) > PASSWORD_BYTES_MAX:
        raise CallerError(f"a password may have at most {PASSWORD_BYTES_MAX} bytes; this one has {size_bytes}")
    if len(password) < PASSWORD_LENGTH_MIN:
        raise CallerError(
            f"a password must have at least {PASSWORD_LENGTH_MIN} characters; this one has {len(password)}"
        )


def changed_users(users: Users, name: str, change: UserChange, password: PasswordHash | None) -> dict[str, User]:
    """Return `users` after applying `change` to the user `name`, who is added if new. Raises `CallerError`."""
    _check_user_name(name)
    known = users.get(name)
    if known is None and password is None and not change.no_password:
        raise CallerError(f"there is no user '{name}'. `quorate user set {name}` adds one")
    if known is None and len(users) >= USERS_MAX:
        raise CallerError(f"the cluster already has {USERS_MAX} users, which is the limit. Delete one first")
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
        user.read if change.read is None else _normalise_patterns(change.read),
        user.write if change.write is None else _normalise_patterns(change.write),
        user.admin if change.admin is None else change.admin,
        passwords,
        user.flush if change.flush is None else change.flush,
        user.monitor if change.monitor is None else change.monitor,
    )
    if user.admin and False in (change.flush, change.monitor):
        raise CallerError(f"user '{name}' would be an admin, and admins have every right. Add --no-admin")
    if known is not None and known.has_rights and not user.has_rights and user.monitor is UNSET:
        user = replace(user, monitor=False)  # Losing the last right must not grant another.
    return {**users, name: user}


def without_user(users: Users, name: str) -> dict[str, User]:
    """Return `users` without the user `name`. Raises `CallerError` if there is no such user."""
    if name not in users:
        raise CallerError(f"there is no user '{name}'. `quorate user list` lists the users")
    return {other: user for other, user in users.items() if other != name}


def without_passwords(users: Users) -> dict[str, User]:
    """Return `users` without password hashes, for copies of the metadata that leave the cluster."""
    return {name: replace(user, passwords=[]) for name, user in users.items()}


def _check_user_name(name: str) -> None:
    if name == DEFAULT_USER:
        raise CallerError("the user 'default' always has every right; its password is in the nodes' configuration")
    if not 1 <= len(name) <= NAME_LENGTH_MAX or not all(one.isalnum() or one in "._-@" for one in name):
        raise CallerError(f"a user name must have 1 to {NAME_LENGTH_MAX} letters, digits or any of . _ - @")


def _normalise_patterns(patterns: Sequence[str]) -> list[str]:
    found = sorted(set(patterns))
    if len(found) > PATTERNS_MAX:
        raise CallerError(
            f"a user can have rights to at most {PATTERNS_MAX} buckets or prefixes; use a prefix such as 'app*'"
        )
    for pattern in found:
        if pattern != WILDCARD:
            check_bucket_name(pattern.removesuffix(WILDCARD).encode())
        if WILDCARD in pattern[:-1]:
            raise CallerError(f"invalid bucket pattern '{pattern}': * is allowed only at the end")
    return found


class Account:
    """The rights of a logged-in user, with a cache of the answers for each bucket."""

    def __init__(self, name: str, user: User) -> None:
        self.name = name
        self.user = replace(user, passwords=[])
        """The user's rights, without the passwords."""
        self.everything = user.admin
        """True if the user has every right."""
        self._write_patterns = [pattern.encode() for pattern in user.write]
        self._read_patterns = [*self._write_patterns, *(pattern.encode() for pattern in user.read)]
        self.readable: dict[bytes, bool] = {}
        """The cached results of `reads`, by bucket."""
        self.writable: dict[bytes, bool] = {}
        """The cached results of `writes`, by bucket."""

    def reads(self, bucket: bytes) -> bool:
        """True if this user may read `bucket`."""
        found = self.readable.get(bucket)
        return self._check_and_cache(bucket, self.readable, self._read_patterns) if found is None else found

    def writes(self, bucket: bytes) -> bool:
        """True if this user may write to `bucket`."""
        found = self.writable.get(bucket)
        return self._check_and_cache(bucket, self.writable, self._write_patterns) if found is None else found

    def rights(self, to_write: bool) -> list[bytes]:
        """Return the bucket names and prefixes that this user may write (if `to_write`) or read."""
        return [WILDCARD.encode()] if self.everything else self._write_patterns if to_write else self._read_patterns

    def _check_and_cache(self, bucket: bytes, cache: dict[bytes, bool], patterns: list[bytes]) -> bool:
        may = self.everything or any(covers(pattern, bucket) for pattern in patterns)
        if len(cache) >= RIGHTS_CACHE_BUCKETS_MAX:
            cache.clear()
        # Cache only valid bucket names. Callers look up a key's unchecked `bucket:` prefix here, and a key with an
        # invalid one belongs to the default bucket, whose rights may differ.
        if is_bucket_name(bucket):
            cache[bucket] = may
        return may


def covers(pattern: bytes, bucket: bytes) -> bool:
    """True if `pattern`, which is a bucket name or a prefix followed by `*`, matches `bucket`."""
    return bucket.startswith(pattern[:-1]) if pattern.endswith(b"*") else bucket == pattern


ADMIN_ACCOUNT: Final = Account(DEFAULT_USER, User(admin=True))
"""The account of the user `default`."""
NOTHING: Final = Account("", User(monitor=False))
"""The account of a client that has not logged in."""
