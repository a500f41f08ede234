"""Logins: which clients are admitted, how guessing is slowed down, and what the audit log records."""

import logging
from collections.abc import Callable
from typing import Any

import pytest

from quorate.api.audit import EVENT_KINDS_MAX, OVERFLOW_PLACEHOLDER, REPEAT_LOG_INTERVAL_MS, Audit
from quorate.api.logins import (
    ADDRESSES_MAX,
    DEFAULT_LOGIN,
    FAILURE_INTERVAL_MS,
    FAILURES_WITHOUT_DELAY,
    HASHES_WAITING_MAX,
    LOGIN_DELAY_MAX_MS,
    WRONG_PASSWORD,
    Login,
    Logins,
    Outcome,
    Refusal,
)
from quorate.metadata.users import SALT_BYTES, User, hash_generated_password
from tests.support.clusters.small_machine import Ports, World
from tests.support.protocols.user_examples import PASSWORD, SHOP_USER, make_password_hash, user

HERE, ELSEWHERE = "10.0.0.1:5000", "10.0.0.2:5000"


class LoginsFixture:
    """A `Logins` on a simulated clock. With `held`, it computes a password hash only when the test calls `release`."""

    def __init__(self, password: str | None = "sesame", held: bool = False) -> None:
        self.world = World()
        ports = Ports(self.world)
        self.counted_events: list[str] = []
        self.held_hash_jobs: list[tuple[Callable[[], Any], Callable[[Any], None]]] = []
        self.hash_count = 0
        self._holds_hashing = held
        self.logins = Logins(ports, ports, password, Audit(ports, self.counted_events.append), self._run)
        self.logins.renew({"shop": SHOP_USER})

    def _run(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        self.hash_count += 1
        if self._holds_hashing:
            self.held_hash_jobs.append((work, done))
        else:
            done(work())

    def release(self) -> None:
        work, done = self.held_hash_jobs.pop(0)
        done(work())

    def check(self, name: str, password: str, address: str = HERE) -> list[Outcome]:
        """Return the list of answers, which grows as delayed ones arrive."""
        found: list[Outcome] = []
        self.logins.check(name.encode(), password.encode(), address, found.append)
        return found


def admitted_user(outcomes: list[Outcome]) -> str:
    """Check that there is exactly one outcome, a successful login, and return its user's name."""
    [outcome] = outcomes
    assert isinstance(outcome, Login), outcome
    return outcome.account.name


def test_each_user_logs_in_with_its_own_password() -> None:
    lock_table = LoginsFixture()
    assert admitted_user(lock_table.check("default", "sesame")) == "default"
    assert admitted_user(lock_table.check("shop", PASSWORD)) == "shop"
    for name, password in (("shop", "sesame"), ("default", PASSWORD), ("nobody", PASSWORD), ("shop", "")):
        assert lock_table.check(name, password) == [WRONG_PASSWORD]


def test_without_a_password_the_default_user_needs_none() -> None:
    lock_table = LoginsFixture(password=None)
    assert lock_table.logins.initial == DEFAULT_LOGIN
    assert lock_table.check("default", "anything") == [DEFAULT_LOGIN]
    assert lock_table.check("shop", "anything") == [WRONG_PASSWORD]


def test_correct_credentials_are_hashed_only_once() -> None:
    lock_table = LoginsFixture(held=True)
    waiting = [lock_table.check("shop", PASSWORD, f"10.0.0.{number}:1") for number in range(20)]
    assert waiting == [[]] * 20 and lock_table.hash_count == 1
    lock_table.release()
    assert {admitted_user(found) for found in waiting} == {"shop"}
    assert admitted_user(lock_table.check("shop", PASSWORD, "10.0.1.1:1")) == "shop"
    assert lock_table.hash_count == 1


def test_all_clients_of_a_host_can_log_in_at_once() -> None:
    """The node has just restarted, and has not seen any of these clients yet."""
    lock_table = LoginsFixture(held=True)
    waiting = [lock_table.check("shop", PASSWORD, f"10.0.0.1:{port}") for port in range(1_000)]
    lock_table.release()
    assert {admitted_user(found) for found in waiting} == {"shop"}


def test_a_generated_password_needs_no_slow_hash() -> None:
    """So hundreds of applications can log in after a restart, even while attackers keep the hashing thread busy."""
    lock_table = LoginsFixture(held=True)
    lock_table.logins.renew(
        {"shop": User(passwords=[make_password_hash(), hash_generated_password(b"random", bytes(SALT_BYTES))])}
    )
    assert admitted_user(lock_table.check("shop", "random")) == "shop"
    assert lock_table.check("shop", "guess", ELSEWHERE) == [] and lock_table.hash_count == 1


def test_a_client_that_guesses_passwords_cannot_lock_out_applications() -> None:
    lock_table = LoginsFixture()
    lock_table.logins.renew({"shop": User(passwords=[hash_generated_password(b"random", bytes(SALT_BYTES))])})
    for number in range(1_000):
        lock_table.check("shop", f"guess {number}")
    assert admitted_user(lock_table.check("shop", "random")) == "shop", (
        "also for the first time, and at the same address"
    )


def test_a_login_computes_a_password_hash_even_for_an_unknown_user() -> None:
    lock_table = LoginsFixture()
    lock_table.check("nobody", PASSWORD)
    assert lock_table.hash_count == 1


def test_the_queue_of_passwords_to_hash_is_bounded() -> None:
    lock_table = LoginsFixture(held=True)
    for number in range(HASHES_WAITING_MAX):
        assert lock_table.check("shop", f"guess {number}", f"10.0.{number}.1:1") == []
    [refused] = lock_table.check("shop", "one more", "10.1.0.1:1")
    assert isinstance(refused, Refusal) and refused.retry_after_ms > 0
    assert lock_table.check("default", "sesame") == [DEFAULT_LOGIN], "this takes no hash"


def test_guessing_from_many_addresses_locks_no_client_out() -> None:
    """Attackers at ten addresses request more hashes than the node can compute. Clients at other addresses still log
    in."""
    lock_table = LoginsFixture(held=True)
    mistyped = [lock_table.check("shop", f"typo {number}", ELSEWHERE) for number in range(2)]
    lock_table.release()
    lock_table.release()
    assert mistyped == [[WRONG_PASSWORD], [WRONG_PASSWORD]]
    for second in range(20):
        for number in range(80):
            lock_table.check("shop", f"guess {second} {number}", f"10.1.{number % 10}.1:1")
        for _ in range(8):
            lock_table.release()
        lock_table.world.run(1_000)
    clean = lock_table.check("shop", PASSWORD, "10.2.0.1:1")
    lock_table.release()
    assert clean == [], "one was being hashed already"
    lock_table.release()
    assert admitted_user(clean) == "shop"
    assert HASHES_WAITING_MAX // 2 < len(lock_table.logins._queue) < HASHES_WAITING_MAX, "the guesses still wait"
    lock_table.logins.renew({"shop": SHOP_USER, "anna": user()})
    again = lock_table.check("anna", PASSWORD, ELSEWHERE)
    lock_table.release()
    lock_table.release()
    assert admitted_user(again) == "anna", "who mistyped a password is not taken for a guesser"


def test_a_login_that_waits_too_long_for_hashing_is_refused() -> None:
    lock_table = LoginsFixture(held=True)
    lock_table.check("shop", "guess", HERE)
    late = lock_table.check("shop", "another guess", HERE)
    lock_table.world.run(LOGIN_DELAY_MAX_MS + 1)
    lock_table.release()
    [refused] = late
    assert isinstance(refused, Refusal) and refused.retry_after_ms > 0
    assert lock_table.held_hash_jobs == []
    lock_table.check("shop", PASSWORD)
    assert len(lock_table.held_hash_jobs) == 1, "the next one has its turn"


def count_guesses_in(lock_table: LoginsFixture, seconds: int, address: str = HERE) -> int:
    """Return how many wrong passwords one connection can try in `seconds`, if it waits for each answer."""
    tries, end = 0, lock_table.world.now_ms + seconds * 1000
    while lock_table.world.now_ms < end:
        found = lock_table.check("default", f"guess {tries}", address)
        while not found:
            lock_table.world.step()
        assert found == [WRONG_PASSWORD]
        tries += 1
    return tries


def test_guessing_is_slowed_down_without_affecting_other_clients() -> None:
    lock_table = LoginsFixture()
    assert lock_table.check("default", "sesame") == [DEFAULT_LOGIN]
    assert count_guesses_in(lock_table, 60) <= FAILURES_WITHOUT_DELAY + 60_000 / FAILURE_INTERVAL_MS + 2
    assert lock_table.check("default", "sesame") == [DEFAULT_LOGIN], "this was right at this address before"
    assert admitted_user(lock_table.check("shop", PASSWORD, ELSEWHERE)) == "shop"
    new = lock_table.check("shop", PASSWORD)
    assert new == [], "a new client at the address of the guesser waits for its turn"
    lock_table.world.run(LOGIN_DELAY_MAX_MS)
    assert admitted_user(new) == "shop"


def test_guessing_passwords_concurrently_is_no_faster_than_guessing_one_at_a_time() -> None:
    lock_table = LoginsFixture()
    found: list[list[Outcome]] = []
    for second in range(60):
        found += [lock_table.check("default", f"guess {second} {number}") for number in range(100)]
        lock_table.world.run(1_000)
    assert (
        FAILURES_WITHOUT_DELAY
        < found.count([WRONG_PASSWORD])
        <= FAILURES_WITHOUT_DELAY + 60_000 / FAILURE_INTERVAL_MS + 1
    )


def test_the_login_delay_after_wrong_passwords_ends_after_a_while() -> None:
    lock_table = LoginsFixture()
    for number in range(FAILURES_WITHOUT_DELAY):
        assert lock_table.check("default", f"guess {number}") == [WRONG_PASSWORD]
    assert lock_table.check("default", "guess") == []
    lock_table.world.run((FAILURES_WITHOUT_DELAY + 2) * FAILURE_INTERVAL_MS)
    assert lock_table.check("default", "guess") == [WRONG_PASSWORD]


def test_correct_passwords_never_slow_down_an_address() -> None:
    lock_table = LoginsFixture()
    lock_table.logins.renew({f"user{number}": user() for number in range(5 * FAILURES_WITHOUT_DELAY)})
    for number in range(5 * FAILURES_WITHOUT_DELAY):
        assert admitted_user(lock_table.check(f"user{number}", PASSWORD)) == f"user{number}"


def test_login_failures_are_counted_per_network_prefix_in_bounded_memory() -> None:
    lock_table = LoginsFixture()
    for number in range(FAILURES_WITHOUT_DELAY):
        assert lock_table.check("default", "guess", f"2001:db8::{number}:5000") == [WRONG_PASSWORD]
    assert lock_table.check("default", "guess", "2001:db8::ffff:5000") == []
    assert lock_table.check("default", "guess", "2001:db8:0:1::1:5000") == [WRONG_PASSWORD]
    for number in range(ADDRESSES_MAX + 10):
        lock_table.check("default", "guess", f"10.{number >> 8}.{number & 255}.1:5000")
    assert len(lock_table.logins._failures_expire_ms) <= ADDRESSES_MAX


def test_user_changes_apply_to_clients_that_are_already_logged_in() -> None:
    lock_table = LoginsFixture()
    [old] = lock_table.check("shop", PASSWORD)
    assert isinstance(old, Login) and lock_table.logins.renewed(old) is not None
    second = make_password_hash("another password", 2)
    lock_table.logins.renew({"shop": User(SHOP_USER.read, ["orders"], False, [make_password_hash(), second])})
    renewed = lock_table.logins.renewed(old)
    assert renewed is not None and renewed.account.writes(b"orders") and not renewed.account.writes(b"carts")
    assert admitted_user(lock_table.check("shop", "another password")) == "shop"
    lock_table.logins.renew({"shop": User(passwords=[second])})
    assert lock_table.logins.renewed(old) is None, "its password was dropped"
    assert lock_table.check("shop", PASSWORD) == [WRONG_PASSWORD]
    lock_table.logins.renew({})
    assert lock_table.check("shop", "another password") == [WRONG_PASSWORD]
    assert lock_table.logins.renewed(DEFAULT_LOGIN) == DEFAULT_LOGIN


def test_a_login_fails_if_its_user_is_deleted_while_the_password_is_being_hashed() -> None:
    lock_table = LoginsFixture(held=True)
    found = lock_table.check("shop", PASSWORD)
    lock_table.logins.renew({})
    lock_table.release()
    assert found == [WRONG_PASSWORD]


def audit_log_lines(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if record.name == "quorate.audit"]


def test_a_flood_of_wrong_passwords_logs_only_a_few_lines(caplog: pytest.LogCaptureFixture) -> None:
    lock_table = LoginsFixture()
    for number in range(1_000):
        lock_table.check("default", f"guess {number}", f"10.0.0.1:{number}")
    lock_table.world.run(10 * REPEAT_LOG_INTERVAL_MS)
    found = audit_log_lines(caplog)
    assert found[0] == 'login user=default address=10.0.0.1 result="wrong password"'
    assert 'login user=default address=10.0.0.1 result="too many wrong passwords from this address"' in found
    assert any(" more=" in line for line in found)
    assert len(found) <= 6
    assert lock_table.counted_events.count("logins_refused") == 1_000


@pytest.mark.extended
def test_a_flood_of_wrong_passwords_from_many_addresses_logs_a_bounded_number_of_lines(
    caplog: pytest.LogCaptureFixture,
) -> None:
    lock_table = LoginsFixture()
    for number in range(3 * EVENT_KINDS_MAX):
        lock_table.check(f"user{number}\n", "guess", f"10.0.{number >> 8}.{number & 255}:1")
    found = audit_log_lines(caplog)
    assert len(found) == EVENT_KINDS_MAX + 1
    assert OVERFLOW_PLACEHOLDER in found[-1]
    assert not any("\n" in line for line in found)


def test_logins_with_the_old_password_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    lock_table = LoginsFixture()
    lock_table.logins.renew({"shop": User(passwords=[make_password_hash(), make_password_hash("another password", 2)])})
    for password in (PASSWORD, "another password"):
        [login] = lock_table.check("shop", password)
        assert isinstance(login, Login)
        lock_table.logins.log_login(login, HERE)
    assert audit_log_lines(caplog) == [
        'login user=shop address=10.0.0.1 result="ok, with the old password"',
        "login user=shop address=10.0.0.1 result=ok",
    ]
