"""Changes of users, and the buckets that a right covers."""

import pytest

from quorate.base.errors import CallerError
from quorate.interface.calls.access import describe_users
from quorate.metadata.users import (
    PATTERNS_MAX,
    RIGHTS_CACHE_BUCKETS_MAX,
    SALT_BYTES,
    Account,
    User,
    UserChange,
    changed_users,
    check_password,
    find_generated_password_match,
    find_scrypt_match,
    hash_generated_password,
    without_passwords,
    without_user,
)
from tests.support.protocols.user_examples import PASSWORD, SHOP_USER, make_password_hash

OLD, NEW, NEWER = (
    make_password_hash(),
    make_password_hash("another password", 2),
    make_password_hash("a third password", 3),
)


@pytest.mark.parametrize(
    ("bucket", "reads", "writes"),
    [
        (b"catalog", True, False),
        (b"catalog2", False, False),
        (b"carts", True, True),
        (b"carts-eu", True, True),
        (b"cart", False, False),
        (b"payroll", False, False),
        (b"default", False, False),
    ],
)
def test_a_right_can_cover_one_bucket_or_a_name_prefix(bucket: bytes, reads: bool, writes: bool) -> None:
    account = Account("shop", SHOP_USER)
    for _ in range(2):  # The first answer is cached.
        assert (account.reads(bucket), account.writes(bucket)) == (reads, writes)


def test_an_admin_has_every_right() -> None:
    account = Account("anna", User(admin=True))
    assert account.everything and account.reads(b"payroll") and account.writes(b"payroll")


def test_the_cache_of_checked_buckets_is_bounded() -> None:
    account = Account("shop", SHOP_USER)
    for number in range(3 * RIGHTS_CACHE_BUCKETS_MAX):
        assert not account.reads(b"b%d" % number)
    assert not account.reads(b"x" * 1_000_000)
    assert not account.reads(b"payroll")
    assert len(account.readable) <= RIGHTS_CACHE_BUCKETS_MAX
    assert max(map(len, account.readable)) < 100


def test_a_password_can_be_changed_in_two_steps_without_downtime() -> None:
    users = changed_users({}, "shop", UserChange(write=["carts*"]), OLD)
    users = changed_users(users, "shop", UserChange(), NEW)
    assert users["shop"].passwords == [OLD, NEW]
    with pytest.raises(CallerError, match="--drop-old"):
        changed_users(users, "shop", UserChange(), NEWER)
    users = changed_users(users, "shop", UserChange(drop_old=True), None)
    assert users["shop"].passwords == [NEW]
    assert users["shop"].write == ["carts*"], "the rights stay"


def test_changing_a_user_keeps_the_fields_that_the_change_does_not_name() -> None:
    users = changed_users({"shop": SHOP_USER}, "shop", UserChange(read=[]), None)
    assert users["shop"] == User([], SHOP_USER.write, False, SHOP_USER.passwords)
    assert changed_users(users, "shop", UserChange(admin=True), None)["shop"].admin


@pytest.mark.parametrize(
    ("name", "change", "words"),
    [
        ("default", UserChange(), "always has every right"),
        ("two words", UserChange(), "letters, digits"),
        ("", UserChange(), "1 to 64"),
        ("x" * 65, UserChange(), "1 to 64"),
        ("shop", UserChange(read=["a*b"]), "allowed only at the end"),
        ("shop", UserChange(read=["**"]), "allowed only at the end"),
        ("shop", UserChange(read=["a:b"]), "colons"),
        ("shop", UserChange(write=["x" * 65]), "1 to 64 bytes"),
        ("shop", UserChange(write=[f"b{number}" for number in range(PATTERNS_MAX + 1)]), "use a prefix"),
    ],
)
def test_invalid_changes_are_refused(name: str, change: UserChange, words: str) -> None:
    with pytest.raises(CallerError, match=words):
        changed_users({}, name, change, OLD)


def test_an_unknown_user_cannot_be_changed_or_deleted() -> None:
    with pytest.raises(CallerError, match="there is no user 'shop'"):
        changed_users({}, "shop", UserChange(), None)
    with pytest.raises(CallerError, match="there is no user 'shop'"):
        without_user({}, "shop")
    assert without_user({"shop": SHOP_USER}, "shop") == {}


def test_a_password_is_matched_only_against_hashes_of_its_own_kind() -> None:
    random = hash_generated_password(b"random", bytes(SALT_BYTES))
    hashes = [OLD, random, NEW]
    assert find_scrypt_match(PASSWORD.encode(), hashes) == OLD
    assert find_scrypt_match(b"random", hashes) is None
    assert find_generated_password_match(b"random", hashes) == random
    assert find_generated_password_match(PASSWORD.encode(), hashes) is None


def test_user_listings_contain_no_password_hash() -> None:
    assert describe_users({"shop": SHOP_USER})["shop"].document == {
        "admin": False, "read": ["catalog"], "write": ["carts*"], "passwords": 1,
    }  # fmt: skip
    assert without_passwords({"shop": SHOP_USER})["shop"].passwords == []


def test_a_password_that_is_too_short_or_too_long_is_refused() -> None:
    check_password("x" * 12)
    with pytest.raises(CallerError, match="at most 512"):
        check_password("x" * 513)
    with pytest.raises(CallerError, match="at least 12"):
        check_password("x" * 11)
