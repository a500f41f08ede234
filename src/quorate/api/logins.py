"""Checks the credentials of Redis and HTTP clients.

A generated password cannot be guessed, so it is compared immediately. A password that a person chose is hashed slowly,
off the event loop, one at a time. Every wrong password is hashed slowly too, and an unknown user takes as long as a
known one. Valid credentials are cached as keyed digests, because HTTP clients send them with every request.

Guessing is rate-limited: an address may fail `FAILURES_WITHOUT_DELAY` times, and then once every `FAILURE_INTERVAL_MS`.
Further logins are delayed *before* they are checked. Delaying only the refusals would not help, since a guesser would
treat a slow reply as a refusal and reconnect. Passwords from the addresses with the fewest failures are hashed first,
so a guesser cannot lock out clients from other addresses. Users are never locked, since anyone could then lock any user
out.

With `tls_auth_clients_user`, a client that sends no password is the user that its certificate names. If there is no
such user, it is an anonymous client. No certificate names the user `default`.
"""

import asyncio
import hashlib
import hmac
import ipaddress
import secrets
from collections.abc import Callable, Mapping
from functools import lru_cache
from operator import attrgetter
from typing import Any, Final

import msgspec

from quorate.api.audit import ACCEPTED, ACCEPTED_CERTIFICATE, ACCEPTED_OLD_PASSWORD, Audit
from quorate.api.audit_lines import host_of
from quorate.api.certificate_users import CertificateUsers, CertifiedName
from quorate.api.password_uses import PasswordUses
from quorate.base.ports import Clock, Scheduler
from quorate.metadata.secrets import ClusterSecret
from quorate.metadata.users import (
    ADMIN_ACCOUNT,
    DEFAULT_USER,
    NOTHING,
    Account,
    PasswordHash,
    User,
    find_generated_password_match,
    find_scrypt_match,
)

FAILURES_WITHOUT_DELAY: Final = 10
FAILURE_INTERVAL_MS: Final = 250.0
LOGIN_DELAY_MAX_MS: Final = 5_000.0
"""A login that would be delayed for longer than this is refused without a check."""
HASHES_WAITING_MAX: Final = 32
"""Maximum length of the queue for hashing. When it is full, the login whose address has failed most often is
refused."""
ADDRESSES_MAX: Final = 4_096
CACHED_LOGINS_MAX: Final = 8_192
"""Size of the caches of valid credentials. The oldest entry is evicted first."""
_IPV6_SITE_BITS: Final = 64
"""One site controls all IPv6 addresses with a prefix of this length, so they count as one address."""

Worker = Callable[[Callable[[], Any], Callable[[Any], None]], None]
"""Runs the first function off the event loop, and then calls the second on the loop with the result."""


class Login(msgspec.Struct, frozen=True):
    """The user that a client has authenticated as, and the password that it used."""

    account: Account
    salt: bytes = b""
    """Identifies the password that the client used. Empty for the configuration's password, or if none is needed."""
    is_by_certificate: bool = False


class Refusal(msgspec.Struct, frozen=True):
    """The reason why a login was refused."""

    message: str
    retry_after_ms: int = 0
    """Zero if the credentials are wrong. Otherwise they were not checked, and the client may retry after this time."""


Outcome = Login | Refusal
DEFAULT_LOGIN: Final = Login(ADMIN_ACCOUNT)
ANONYMOUS: Final = Login(NOTHING)
WRONG_PASSWORD: Final = Refusal("wrong password")


class _QueuedLogin(msgspec.Struct):
    """Credentials in the queue for hashing."""

    digest: bytes
    name: str
    password: bytes
    failures: int
    """The number of recent failed logins from the sender's address. If several addresses have sent these credentials,
    it is the lowest count among them."""
    late_ms: float
    """The time at which the login is refused if hashing has not begun."""
    replies: list[Callable[[Outcome], None]] = []


def _run_inline(work: Callable[[], Any], done: Callable[[Any], None]) -> None:
    done(work())


class Logins:
    """Checks the credentials of one node's clients. `password` is the password of the user `default`. If it is None,
    clients need not log in."""

    def __init__(
        self,
        clock: Clock,
        scheduler: Scheduler,
        password: str | None,
        audit: Audit,
        worker: Worker = _run_inline,
        certificates: CertificateUsers | None = None,
    ) -> None:
        self.audit = audit
        self.certificates = certificates
        """None unless certificates name users."""
        self.users: Mapping[str, User] = {}
        self.cluster_secrets: list[ClusterSecret] = []
        """The secrets from which DynamoDB access keys are derived, the newest last."""
        self.on_change: list[Callable[[], None]] = []
        """Called when the users change, so that servers can recheck the rights of their open connections."""
        self.uses = PasswordUses(clock)
        self.initial = DEFAULT_LOGIN if password is None else None
        """The login of a client that has not authenticated. None if a password is required."""
        self._password = None if password is None else password.encode()
        self._clock = clock
        self._scheduler = scheduler
        self._worker = worker
        self._accounts: dict[str, Account] = {}
        self._digest_key = secrets.token_bytes(32)
        self._verified_passwords: dict[bytes, tuple[str, bytes]] = {}
        """Maps the digest of valid credentials to their user and salt."""
        self._known_logins: dict[tuple[str, bytes], bool] = {}
        """The pairs of address and digest that have logged in before. They bypass the rate limit."""
        self._failures_expire_ms: dict[str, float] = {}
        """For each address, the time at which all its failures will have expired."""
        self._pending_logins: dict[tuple[str, bytes], list[Callable[[Outcome], None]]] = {}
        """The callbacks of logins in progress, by address and digest. Identical logins count as one attempt."""
        self._queue: dict[bytes, _QueuedLogin] = {}
        """The credentials that wait to be hashed, by digest, oldest first."""
        self._entry_being_hashed: _QueuedLogin | None = None
        self._failures_by_address: dict[str, int] = {}
        """For each address, the number of its failed logins since its last success, plus its logins in progress."""

    def renew(self, users: Mapping[str, User]) -> None:
        """Replace the set of users, and notify `on_change`."""
        if users == self.users:
            return
        before, self.users = self.users, users
        self.audit.users = users
        self.uses.set_valid_salts(password.salt for user in users.values() for password in user.passwords)
        accounts = {name: Account(name, user) for name, user in users.items() if user != before.get(name)}
        self._accounts = {name: accounts.get(name) or self._accounts[name] for name in users}
        for changed in self.on_change:
            changed()

    def renewed(self, login: Login) -> Login | None:
        """Return `login` with its user's current rights, or None if the user or the password was removed."""
        if login.account is ADMIN_ACCOUNT:
            return login
        name = login.account.name
        return self._certified_login(name) if login.is_by_certificate else self.login_with(name, login.salt)

    def certified_name(self, transport: asyncio.BaseTransport) -> CertifiedName | None:
        """Read the certificate of a new connection. None if it has none, or if certificates name no users."""
        session = None if self.certificates is None else transport.get_extra_info("ssl_object")
        certificate = None if session is None else session.getpeercert(binary_form=True)
        return self.certificates.name_in(certificate) if self.certificates and certificate else None

    def without_password(self, certified: CertifiedName | None, address: str) -> Login | None:
        """Return the login of a client that has sent no password, or None if it needs one."""
        if certified is None:
            return self.initial
        login = None if certified.fault else self._certified_login(certified.name)
        if login is None:
            self.audit.unused_certificate(certified.name, address, certified.fault or "the certificate names no user")
        return login or self.initial

    def _certified_login(self, name: str) -> Login | None:
        account = self._accounts.get(name)
        return None if account is None else Login(account, is_by_certificate=True)

    def rights_of(self, login: Login | None) -> Account:
        """Return the current rights of an earlier login, or an account without rights if the login is no longer
        valid."""
        if login is None:
            return NOTHING
        renewed = self.renewed(login)
        return Account(login.account.name, User(monitor=False)) if renewed is None else renewed.account

    def log_login(self, login: Login, address: str) -> None:
        """Write a successful login to the audit log."""
        by_password = ACCEPTED_OLD_PASSWORD if self.is_old(login) else ACCEPTED
        self.audit.login(login.account.name, address, ACCEPTED_CERTIFICATE if login.is_by_certificate else by_password)

    def is_old(self, login: Login) -> bool:
        """True if the user has got a newer password than that of `login`."""
        user = self.users.get(login.account.name)
        if user is None or login.is_by_certificate:
            return False
        return not user.passwords or user.passwords[-1].salt != login.salt

    def check(self, user: bytes, password: bytes, address: str, reply: Callable[[Outcome], None]) -> None:
        """Check credentials from `address` (host:port). `reply` is called once, possibly before this returns."""
        digest = hashlib.blake2b(
            b"%d %b%b" % (len(user), user, password), key=self._digest_key, digest_size=16
        ).digest()
        host = _address_group(host_of(address))
        name = user.decode(errors="backslashreplace")
        login = self._generated_password_login(name, password)
        if login is None and (host, digest) in self._known_logins:
            login = self._cached_login(digest)
        if login is not None:
            reply(login)
            return
        if (host, digest) in self._pending_logins:
            self._pending_logins[host, digest].append(reply)
            return
        self._pending_logins[host, digest] = [reply]

        def judged(outcome: Outcome) -> None:
            if outcome is not WRONG_PASSWORD:
                self._refund_failure(host)
            if isinstance(outcome, Login):
                _add_to_bounded_cache(self._known_logins, (host, digest), True)
                self._failures_by_address.pop(host, None)
            for tell in self._pending_logins.pop((host, digest)):
                if isinstance(outcome, Refusal):
                    self.audit.login(name, address, outcome.message)
                tell(outcome)

        delay_ms = self._rate_limit_delay_ms(host)
        if delay_ms > LOGIN_DELAY_MAX_MS:
            judged(Refusal("too many wrong passwords from this address", int(LOGIN_DELAY_MAX_MS)))
        elif delay_ms > 0:
            self._scheduler.call_later(delay_ms, lambda: self._check_credentials(name, password, digest, host, judged))
        else:
            self._check_credentials(name, password, digest, host, judged)

    def _check_credentials(
        self, name: str, password: bytes, digest: bytes, host: str, reply: Callable[[Outcome], None]
    ) -> None:
        login = self._cached_login(digest)
        if login is not None:
            reply(login)
        elif name == DEFAULT_USER:
            right = self._password is None or hmac.compare_digest(password, self._password)
            if right:
                _add_to_bounded_cache(self._verified_passwords, digest, (name, b""))
            reply(DEFAULT_LOGIN if right else WRONG_PASSWORD)
        else:
            self._queue_for_hashing(name, password, digest, host, reply)

    def _generated_password_login(self, name: str, password: bytes) -> Login | None:
        """Return the login if `password` is one of the user's generated passwords, which need no rate limit."""
        user = self.users.get(name)
        match = None if user is None else find_generated_password_match(password, user.passwords)
        return None if match is None else Login(self._accounts[name], match.salt)

    def _queue_for_hashing(
        self, name: str, password: bytes, digest: bytes, host: str, reply: Callable[[Outcome], None]
    ) -> None:
        """Queue the credentials for a slow comparison with the passwords that people have chosen."""
        failures, running = self._failures_by_address.get(host, 0), self._entry_being_hashed
        entry = running if running is not None and running.digest == digest else self._queue.get(digest)
        if entry is None:
            late_ms = self._clock.monotonic_ms() + LOGIN_DELAY_MAX_MS
            entry = self._queue[digest] = _QueuedLogin(digest, name, password, failures, late_ms)
        entry.failures = min(entry.failures, failures)
        entry.replies.append(reply)
        if len(self._queue) >= HASHES_WAITING_MAX:
            self._refuse_queued_login(max(reversed(self._queue.values()), key=attrgetter("failures")))
        self._hash_next()

    def _hash_next(self) -> None:
        """Hash the queued password whose address has failed least often, the oldest first."""
        if self._entry_being_hashed is not None:
            return
        now_ms = self._clock.monotonic_ms()
        for late in [entry for entry in self._queue.values() if entry.late_ms < now_ms]:
            self._refuse_queued_login(late)
        if not self._queue or self._entry_being_hashed is not None:
            return
        entry = self._entry_being_hashed = min(self._queue.values(), key=attrgetter("failures"))
        del self._queue[entry.digest]
        user = self.users.get(entry.name)
        hashes = [] if user is None else user.passwords

        def done(match: PasswordHash | None) -> None:
            if match is not None:
                _add_to_bounded_cache(self._verified_passwords, entry.digest, (entry.name, match.salt))
            outcome = self._cached_login(entry.digest) or WRONG_PASSWORD
            self._entry_being_hashed = None
            self._hash_next()
            for tell in entry.replies:
                tell(outcome)

        self._worker(lambda: find_scrypt_match(entry.password, hashes), done)

    def _refuse_queued_login(self, entry: _QueuedLogin) -> None:
        """Refuse a login that waits to be hashed."""
        if self._queue.pop(entry.digest, None) is not None:
            for tell in entry.replies:
                tell(Refusal("too many clients are logging in at the same time", 1_000))

    def _cached_login(self, digest: bytes) -> Login | None:
        found = self._verified_passwords.get(digest)
        if found is None:
            return None
        return DEFAULT_LOGIN if found[0] == DEFAULT_USER else self.login_with(*found)

    def login_with(self, name: str, salt: bytes) -> Login | None:
        """Return the login of a user with the password that `salt` identifies, or None if either was removed."""
        user = self.users.get(name)
        if user is None or all(known.salt != salt for known in user.passwords):
            return None
        return Login(self._accounts[name], salt)

    # The rate limit.

    def _rate_limit_delay_ms(self, host: str) -> float:
        """Return how long a login from `host` must wait. This also counts the login as a failure, until
        `_refund_failure` is called."""
        now_ms = self._clock.monotonic_ms()
        forgiven_ms = max(now_ms, self._failures_expire_ms.pop(host, 0.0)) + FAILURE_INTERVAL_MS
        _add_to_bounded_cache(self._failures_expire_ms, host, forgiven_ms, ADDRESSES_MAX)
        _add_to_bounded_cache(
            self._failures_by_address, host, self._failures_by_address.pop(host, 0) + 1, ADDRESSES_MAX
        )
        return forgiven_ms - now_ms - FAILURES_WITHOUT_DELAY * FAILURE_INTERVAL_MS

    def _refund_failure(self, host: str) -> None:
        """Take back the one failure that `_rate_limit_delay_ms` counted in advance for a login."""
        if host in self._failures_by_address:
            self._failures_by_address[host] -= 1
        if host in self._failures_expire_ms:
            self._failures_expire_ms[host] -= FAILURE_INTERVAL_MS
            if self._failures_expire_ms[host] <= self._clock.monotonic_ms():
                del self._failures_expire_ms[host]


def _add_to_bounded_cache(table: dict[Any, Any], key: Any, value: Any, entries_max: int = CACHED_LOGINS_MAX) -> None:
    table[key] = value
    if len(table) > entries_max:
        del table[next(iter(table))]


@lru_cache(maxsize=1_024)
def _address_group(host: str) -> str:
    """Return the address that the rate limit applies to: an IPv4 address, or an IPv6 prefix."""
    try:
        address = ipaddress.ip_address(host.strip("[]").partition("%")[0])
    except ValueError:
        return host
    if isinstance(address, ipaddress.IPv6Address):
        if address.ipv4_mapped is not None:
            return str(address.ipv4_mapped)
        return str(ipaddress.ip_network((address, _IPV6_SITE_BITS), strict=False))
    return host


def logins_for_password(
    clock: Clock, scheduler: Scheduler, password: str | None, count: Callable[[str], None]
) -> Logins:
    """Create the logins of a listener that shares them, and their audit log, with no other."""
    return Logins(clock, scheduler, password, Audit(scheduler, count))
