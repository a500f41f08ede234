"""Who may flush, and who sees other teams' names in the metrics."""

import pytest

from quorate.base.errors import CallerError
from quorate.metadata.users import User, UserChange, changed_users

REVOKE = UserChange([], [], False)


def changed(user, *changes):
    for change in changes:
        user = changed_users({"u": user}, "u", change, None)["u"]
    return user


@pytest.mark.parametrize("user", [User(read=["a"]), User(write=["a"]), User(admin=True)])
def test_losing_the_last_right_does_not_make_a_monitoring_user(user):
    assert not changed(user, REVOKE).may_monitor
    assert not changed(user, REVOKE, REVOKE, UserChange(drop_old=True)).may_monitor
    assert changed(user, UserChange(monitor=True), REVOKE).may_monitor


def test_a_user_who_never_had_rights_keeps_monitoring():
    assert changed(User(), REVOKE, UserChange(drop_old=True)).may_monitor
    assert not changed(User(), UserChange(read=["a"])).may_monitor


def test_a_denial_of_flushes_outlasts_other_changes():
    denied = changed(User(), UserChange(flush=False), UserChange(write=["*"]))
    assert not denied.may_flush
    assert changed(denied, UserChange(flush=True)).may_flush
    with pytest.raises(CallerError):
        changed(User(admin=True), UserChange(flush=False))
