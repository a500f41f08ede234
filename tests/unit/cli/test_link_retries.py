"""A command with a time limit retries what a node has refused, unless the refusal may last for hours."""

from typing import Any

import pytest

from quorate.base.errors import Unavailable
from quorate.base.reply_codes import ReplyCode
from quorate.cli.connections.link import Link
from tests.support.protocols.client_fakes import FakeCluster, FakeNode


def refuse_once(node: FakeNode, refusal: bytes) -> None:
    replies = iter([refusal, b":1\r\n"])

    def answer(session: Any, arguments: list[bytes]) -> object:
        return next(replies) if arguments[0] == b"EXISTS" else b"+PONG\r\n"

    node.answer = answer  # type: ignore[method-assign]


def test_a_command_retries_while_replicas_are_missing() -> None:
    with FakeCluster(1) as cluster:
        refuse_once(cluster.nodes[0], b"-UNAVAILABLE too few replicas\r\n")
        with Link(cluster.seeds, patience_ms=60_000) as link:
            assert link.command("EXISTS", "a") == 1


def test_a_command_reports_an_unfinished_restore_at_once() -> None:
    with FakeCluster(1) as cluster:
        refuse_once(cluster.nodes[0], b"-LOADING a restore is unfinished; code=restoring\r\n")
        with Link(cluster.seeds, patience_ms=60_000) as link, pytest.raises(Unavailable) as caught:
            link.command("EXISTS", "a")
    assert caught.value.code == ReplyCode.RESTORING
