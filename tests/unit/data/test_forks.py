"""A fork of a session copies its state by name, so this test checks that no new attribute is left out."""

from unittest.mock import MagicMock

import pytest

from quorate.api.dynamodb.session import ClientSession
from quorate.api.resp.call import ClientCall
from quorate.api.resp.leader.runner import _LeaderCall
from quorate.data.session import Session

pytestmark = pytest.mark.sources


@pytest.mark.parametrize(("kind", "arguments"), [(Session, 1), (ClientCall, 1), (_LeaderCall, 2), (ClientSession, 3)])
def test_a_forked_session_shares_all_attributes_except_its_own_outcome(kind, arguments):
    session = kind(*[MagicMock() for _ in range(arguments)])
    names = {*vars(session), *[name for one in kind.__mro__ for name in vars(one) if _is_default(one, name)]}
    for name in names - {"database"}:
        setattr(session, name, MagicMock())
    session.has_written.__bool__.return_value = False
    fork = session.fork()
    assert type(fork) is kind
    differing = {name for name in names if getattr(fork, name) is not getattr(session, name)}
    assert differing - {"database", "server", "state"} == {"has_written", "progress", "was_alone"}


def _is_default(kind, name):
    return not name.startswith("__") and isinstance(vars(kind)[name], int | bytes | None)
