"""Logins: whose credentials a client has, for the Redis protocol and HTTP alike.

A random password is compared at once: nobody can guess it. One that a person has chosen is hashed slowly, beside the
event loop, one at a time, and so is every wrong one. Credentials that were right are remembered (as keyed digests, for
this process), so they cost microseconds the next time: HTTP clients send theirs with each request. If many clients come
with the same ones at once, they are hashed once.

Whoever guesses is slowed down: each address may fail `FREE_FAILURES` times, and then once every `FAILURE_MS`. Above
that, its logins wait for their turn *before* they are judged, or the time taken would tell a guesser what is right. So
an attacker also delays people, and clients with the password of the configuration, who come from the same address for
the first time. All others are not affected.

Addresses take turns at the hashing, and those with the fewest wrong passwords go first. So guessing from some addresses
keeps nobody out who comes from another one.

An unknown name takes as long as a known one.

Rejected: delaying only the refusal (a guesser reconnects as soon as a reply is late); locking a user after some
failures (anyone could lock any user out); scrypt for random passwords too (after a restart, logins on a busy machine
would take longer than clients wait).
"""

from __future__ import annotations

import hashlib
import hmac
import ipaddress
import secrets
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any, Final

import msgspec

from quorate.api.audit import ACCEPTED, OLD_PASSWORD, Audit, host_of
from quorate.base.ports import Clock, Scheduler
from quorate.node.membership.secrets import ClusterSecret
from quorate.node.users.users import (
    DEFAULT_USER,
    EVERYTHING,
    NOTHING,
    Account,
    PasswordHash,
    User,
    matching_random,
    matching_slowly,
)

FREE_FAILURES: Final = 10
FAILURE_MS: Final = 250.0
WAIT_MAX_MS: Final = 5_000.0
"""A login that would have to wait for longer is refused unjudged."""
HASHES_WAITING_MAX: Final = 32
"""Different credentials that are hashed or wait for it; of more, those are refused unjudged whose addresses
have failed most often."""
ADDRESSES_MAX: Final = 4_096
REMEMBERED_MAX: Final = 8_192
"""Right credentials, and as many addresses that they were right at; the oldest are forgotten."""
_IPV6_SITE_BITS: Final = 64
"""A site has as many addresses below this prefix as it likes."""

Worker = Callable[[Callable[[], Any], Callable[[Any], None]], None]
"""Runs a function beside the event loop, and calls the second one on the loop with what it returned."""


class Login(msgspec.Struct, frozen=True):
    """Who a client has shown to be."""

    account: Account
    salt: bytes = b""
    """Of the password that it had; empty: that of the configuration, or none."""


class Refusal(msgspec.Struct, frozen=True):
    """Why a client is not let in."""

    message: str
    retry_after_ms: int = 0
    """0: the credentials are wrong. Else they were not judged."""


Outcome = Login | Refusal
DEFAULT: Final = Login(EVERYTHING)
NOBODY: Final = Login(NOTHING)
WRONG: Final = Refusal("wrong password")


class _Entry(msgspec.Struct):
    """Credentials that are hashed, or wait for it."""

    digest: bytes
    name: str
    password: bytes
    failures: int
    """Of the address that they came from; if there are several, of the one that has failed least often."""
    late_ms: float
    """When they are refused unjudged."""
    replies: list[Callable[[Outcome], None]] = []


def _failures_of(entry: _Entry) -> int:
    return entry.failures


def _at_once(work: Callable[[], Any], done: Callable[[Any], None]) -> None:
    done(work())


class Logins:
    """Judges the credentials of one node's clients. `password` is that of the user `default`; None: it needs none."""

    def __init__(
        self, clock: Clock, scheduler: Scheduler, password: str | None, audit: Audit, worker: Worker = _at_once
    ) -> None:
        self.audit = audit
        self.users: Mapping[str, User] = {}
        self.cluster_secrets: list[ClusterSecret] = []
        """Access keys depend on them (`node.users.access_keys`). The newest is last."""
        self.on_change: list[Callable[[], None]] = []
        """Called when users have changed: each open connection has to be `renewed`."""
        self.initial = DEFAULT if password is None else None
        """What a client is without logging in."""
        self._password = None if password is None else password.encode()
        self._clock = clock
        self._scheduler = scheduler
        self._worker = worker
        self._accounts: dict[str, Account] = {}
        self._key = secrets.token_bytes(32)
        self._right: dict[bytes, tuple[str, bytes]] = {}
        """Digest of right credentials → (user, salt)."""
        self._seen: dict[tuple[str, bytes], bool] = {}
        """(address, digest) of credentials that were right there."""
        self._forgiven_ms: dict[str, float] = {}
        """Address → when all its failures will be forgiven."""
        self._waiting: dict[tuple[str, bytes], list[Callable[[Outcome], None]]] = {}
        """(address, digest) of credentials that are being judged → who has sent them. They count as one attempt."""
        self._queue: dict[bytes, _Entry] = {}
        """By digest: credentials that wait to be hashed, in the order of their arrival."""
        self._hashing: _Entry | None = None
        self._failures: dict[str, int] = {}
        """Address → its wrong passwords since the last right one, and those that are being judged."""

    def renew(self, users: Mapping[str, User]) -> None:
        """Go by these users from now on."""
        if users == self.users:
            return
        before, self.users = self.users, users
        self.audit.users = users
        accounts = {name: Account(name, user) for name, user in users.items() if user != before.get(name)}
        self._accounts = {name: accounts.get(name) or self._accounts[name] for name in users}
        for changed in self.on_change:
            changed()

    def renewed(self, login: Login) -> Login | None:
        """`login` by the present users; None if its user was deleted, or its password dropped."""
        name = login.account.name
        return login if login.account is EVERYTHING else self.login_with(name, login.salt)

    def rights_of(self, login: Login | None) -> Account:
        """The current rights of an earlier login: none if it is no longer valid."""
        if login is None:
            return NOTHING
        renewed = self.renewed(login)
        return Account(login.account.name, User()) if renewed is None else renewed.account

    def welcome(self, login: Login, address: str) -> None:
        """Log that a connection from `address` has logged in."""
        user = self.users.get(login.account.name)
        old = user is not None and user.passwords[-1].salt != login.salt
        self.audit.login(login.account.name, address, OLD_PASSWORD if old else ACCEPTED)

    def check(self, user: bytes, password: bytes, address: str, reply: Callable[[Outcome], None]) -> None:
        """Judge credentials that came from `address` (host:port). `reply` is called once, maybe at once."""
        digest = hashlib.blake2b(b"%d %b%b" % (len(user), user, password), key=self._key, digest_size=16).digest()
        host = _site(host_of(address))
        name = user.decode(errors="backslashreplace")
        login = self._random(name, password)
        if login is None and (host, digest) in self._seen:
            login = self._remembered(digest)
        if login is not None:
            reply(login)
            return
        if (host, digest) in self._waiting:
            self._waiting[host, digest].append(reply)
            return
        self._waiting[host, digest] = [reply]

        def judged(outcome: Outcome) -> None:
            if outcome is not WRONG:
                self._forgive(host)
            if isinstance(outcome, Login):
                _remember(self._seen, (host, digest), True)
                self._failures.pop(host, None)
            for tell in self._waiting.pop((host, digest)):
                if isinstance(outcome, Refusal):
                    self.audit.login(name, address, outcome.message)
                tell(outcome)

        delay_ms = self._delay_ms(host)
        if delay_ms > WAIT_MAX_MS:
            judged(Refusal("too many wrong passwords from this address", int(WAIT_MAX_MS)))
        elif delay_ms > 0:
            self._scheduler.call_later(delay_ms, lambda: self._judge(name, password, digest, host, judged))
        else:
            self._judge(name, password, digest, host, judged)

    def _judge(self, name: str, password: bytes, digest: bytes, host: str, reply: Callable[[Outcome], None]) -> None:
        login = self._remembered(digest)
        if login is not None:
            reply(login)
        elif name == DEFAULT_USER:
            right = self._password is None or hmac.compare_digest(password, self._password)
            if right:
                _remember(self._right, digest, (name, b""))
            reply(DEFAULT if right else WRONG)
        else:
            self._hash(name, password, digest, host, reply)

    def _random(self, name: str, password: bytes) -> Login | None:
        """The login with a random password. Nobody can guess one, so this needs no care."""
        user = self.users.get(name)
        match = None if user is None else matching_random(password, user.passwords)
        return None if match is None else Login(self._accounts[name], match.salt)

    def _hash(self, name: str, password: bytes, digest: bytes, host: str, reply: Callable[[Outcome], None]) -> None:
        """Compare with the hashes of passwords that people have chosen, when it is their turn."""
        failures, running = self._failures.get(host, 0), self._hashing
        entry = running if running is not None and running.digest == digest else self._queue.get(digest)
        if entry is None:
            late_ms = self._clock.monotonic_ms() + WAIT_MAX_MS
            entry = self._queue[digest] = _Entry(digest, name, password, failures, late_ms)
        entry.failures = min(entry.failures, failures)
        entry.replies.append(reply)
        if len(self._queue) >= HASHES_WAITING_MAX:
            self._turn_away(max(reversed(self._queue.values()), key=_failures_of))
        self._hash_next()

    def _hash_next(self) -> None:
        """Hash the password whose address has failed least often; of equals, the one that has waited longest."""
        if self._hashing is not None:
            return
        now_ms = self._clock.monotonic_ms()
        for late in [entry for entry in self._queue.values() if entry.late_ms < now_ms]:
            self._turn_away(late)
        if not self._queue or self._hashing is not None:
            return
        entry = self._hashing = min(self._queue.values(), key=_failures_of)
        del self._queue[entry.digest]
        user = self.users.get(entry.name)
        hashes = [] if user is None else user.passwords

        def done(match: PasswordHash | None) -> None:
            if match is not None:
                _remember(self._right, entry.digest, (entry.name, match.salt))
            outcome = self._remembered(entry.digest) or WRONG
            self._hashing = None
            self._hash_next()
            for tell in entry.replies:
                tell(outcome)

        self._worker(lambda: matching_slowly(entry.password, hashes), done)

    def _turn_away(self, entry: _Entry) -> None:
        """Refuse a login that waits to be hashed."""
        if self._queue.pop(entry.digest, None) is not None:
            for tell in entry.replies:
                tell(Refusal("too many clients log in at the same time", 1_000))

    def _remembered(self, digest: bytes) -> Login | None:
        found = self._right.get(digest)
        if found is None:
            return None
        return DEFAULT if found[0] == DEFAULT_USER else self.login_with(*found)

    def login_with(self, name: str, salt: bytes) -> Login | None:
        """The login of this user with the password of this salt, if both are still valid."""
        user = self.users.get(name)
        if user is None or all(known.salt != salt for known in user.passwords):
            return None
        return Login(self._accounts[name], salt)

    # How often an address may fail.

    def _delay_ms(self, host: str) -> float:
        """How long a login has to wait. It counts as a failure until `_forgive`."""
        now_ms = self._clock.monotonic_ms()
        forgiven_ms = max(now_ms, self._forgiven_ms.pop(host, 0.0)) + FAILURE_MS
        _remember(self._forgiven_ms, host, forgiven_ms, ADDRESSES_MAX)
        _remember(self._failures, host, self._failures.pop(host, 0) + 1, ADDRESSES_MAX)
        return forgiven_ms - now_ms - FREE_FAILURES * FAILURE_MS

    def _forgive(self, host: str) -> None:
        if host in self._failures:
            self._failures[host] -= 1
        if host in self._forgiven_ms:
            self._forgiven_ms[host] -= FAILURE_MS
            if self._forgiven_ms[host] <= self._clock.monotonic_ms():
                del self._forgiven_ms[host]


def _remember(table: dict[Any, Any], key: Any, value: Any, entries_max: int = REMEMBERED_MAX) -> None:
    table[key] = value
    if len(table) > entries_max:
        del table[next(iter(table))]


@lru_cache(maxsize=1_024)
def _site(host: str) -> str:
    """What counts as one address."""
    try:
        address = ipaddress.ip_address(host.strip("[]").partition("%")[0])
    except ValueError:
        return host
    if isinstance(address, ipaddress.IPv6Address):
        if address.ipv4_mapped is not None:
            return str(address.ipv4_mapped)
        return str(ipaddress.ip_network((address, _IPV6_SITE_BITS), strict=False))
    return host
