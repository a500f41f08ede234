"""An error's code reaches the client whatever its wording, also from another node and at feature level 15."""

import json

import pytest

from quorate.api.http.problems import problem_of_failure
from quorate.api.resp import replies
from quorate.base.errors import CallerError
from quorate.base.failure import Code, Failure
from quorate.base.feature_level import LEVEL_0_16, LEVEL_0_17
from quorate.base.limits import ERROR_REPLY_BYTES_MAX, SIBLINGS_MAX
from quorate.base.reply_codes import ReplyCode, code_of, split_code, word_of
from quorate.client.wire.protocol import failure_of_error
from quorate.metadata.plans.removal_advice import MAY_BE_CUT_OFF
from quorate.metadata.plans.succession import PLAN_RUNNING_TEXT
from quorate.metadata.users import NOT_ADMIN_SUFFIX
from quorate.values.collections.members import READ_TOO_LARGE_ERROR, TOO_LARGE_FOR_ONE_VALUE
from quorate.values.elements.changes import NOT_CONTINUED_ERROR
from quorate.values.plain.operations import OUTCOME_FORGOTTEN_ERROR
from tests.support.clusters.small_cluster import SmallCluster
from tests.support.protocols.cluster_client import session_of
from tests.support.protocols.resp_session import Session


@pytest.mark.parametrize("code", [code for code in Code if code >= Code.SIBLING_LIMIT])
def test_a_code_reaches_redis_and_http_clients_with_any_message(code):
    for kind in ("caller", "unavailable", "unknown"):
        failure = Failure(kind, "reworded", code=code)
        told = failure_of_error(replies.failure(failure)[1:-2].decode())
        assert (told.message, told.code) == ("reworded", ReplyCode[code.name])
        assert json.loads(problem_of_failure(failure).body("id"))["code"] == told.code


def test_a_code_survives_a_long_message_and_leaves_the_taken_elements_last():
    failure = Failure("unknown", "x" * ERROR_REPLY_BYTES_MAX, taken=(b"job",), code=Code.UNTRACEABLE)
    message, word = split_code(replies.failure(failure)[1:-2].decode())
    assert word == ReplyCode.UNTRACEABLE and message.endswith("x; taken=job")


def test_an_internal_code_and_an_error_of_redis_get_no_ending():
    session = Session()
    session.call("SET", "k", "text")
    reply = session.error("INCR", "k")
    assert reply == "ERR value is not an integer or out of range"
    assert failure_of_error(reply).code == ReplyCode.NOT_AN_INTEGER and not word_of(Code.KEY_HELD)


@pytest.mark.extended
@pytest.mark.parametrize("level", [LEVEL_0_16, LEVEL_0_17])
def test_a_code_passes_between_nodes_only_at_the_level_that_has_it(level):
    cluster = SmallCluster(size=4, level=level)
    client = session_of(cluster, 1)
    sent = set()
    for key in range(12):  # Node 1 forwards some of these.
        for _ in range(SIBLINGS_MAX + 1):
            reply = client.call("KV.PUT", f"b:{key}", "v", "CTX", "")
        assert failure_of_error(str(reply)).code == ReplyCode.SIBLING_LIMIT
        sent.add("; code=" in str(reply))
    assert sent == ({True} if level == LEVEL_0_17 else {True, False})


@pytest.mark.parametrize(
    ("message", "code"),
    [
        (NOT_CONTINUED_ERROR, ReplyCode.COLLECTION_REPLACED),
        (OUTCOME_FORGOTTEN_ERROR, ReplyCode.UNTRACEABLE),
        (TOO_LARGE_FOR_ONE_VALUE, ReplyCode.COLLECTION_TOO_LARGE),
        (READ_TOO_LARGE_ERROR, ReplyCode.READ_TOO_LARGE),
        (f"{PLAN_RUNNING_TEXT} p1", ReplyCode.PLAN_IN_PROGRESS),
        (f"the nodes in eu {MAY_BE_CUT_OFF}", ReplyCode.MAY_BE_CUT_OFF),
        (f"user 'ann'{NOT_ADMIN_SUFFIX}", ReplyCode.NOT_ADMIN),
        ("no such key", None),
    ],
)
def test_messages_keep_the_phrases_that_level_15_needs(message, code):
    assert code_of(CallerError(f"KV.PUT failed. n1: {message} (no answer from n3)")) is code
