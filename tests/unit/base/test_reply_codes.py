"""An error's code reaches the client whatever its wording, also from another node."""

import json

import pytest

from quorate.api.http.problems import problem_of_failure
from quorate.api.resp import replies
from quorate.base.failure import Code, Failure
from quorate.base.limits import ERROR_REPLY_BYTES_MAX, SIBLINGS_MAX
from quorate.base.reply_codes import ReplyCode, split_code, word_of
from quorate.client.wire.protocol import failure_of_error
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
def test_a_code_passes_between_nodes():
    cluster = SmallCluster(size=4)
    client = session_of(cluster, 1)
    for key in range(12):  # Node 1 forwards some of these.
        for _ in range(SIBLINGS_MAX + 1):
            reply = client.call("KV.PUT", f"b:{key}", "v", "CTX", "")
        assert failure_of_error(str(reply)).code == ReplyCode.SIBLING_LIMIT
