"""Sends a question to several members, and collects their replies until a deadline. Gets and puts do not use this."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from quorate.dynamo.gossip.peers import Peers
from quorate.net.messages import PeerMessage

Answers = dict[int, Any]
"""The reply of each member. Members that did not answer are left out."""


class GatherOperation:
    """One question to several members. Calls `done` once, when all have answered or disconnected, or on timeout."""

    def __init__(self, peers: Peers, timeout_ms: float, done: Callable[[Answers], None]) -> None:
        self._peers = peers
        self.done = done
        self.answers: Answers = {}
        self.awaited: list[int] = []
        self.reply_kinds: tuple[type, ...] = ()
        self.id = peers.requests.open(self, timeout_ms)

    def send(self, questions: Mapping[int, PeerMessage]) -> None:
        """Send each member its message. Every message must carry this operation's `id`.

        A question to this node itself is not sent: the caller passes its answer to `on_reply`.
        """
        self.awaited = list(questions)
        for member, message in questions.items():
            self.reply_kinds = message.replies
            if member != self._peers.own_number and not self._peers.send(member, message):
                self.awaited.remove(member)
        self._check()

    def on_reply(self, member: int, message: Any) -> None:
        if member in self.awaited:
            self.awaited.remove(member)
            self.answers[member] = message
            self._check()

    def on_disconnected(self, member: int) -> None:
        if member in self.awaited:
            self.awaited.remove(member)
            self._check()

    def owed(self) -> Iterable[tuple[int, float]]:
        return ()

    def on_silent(self, member: int) -> None:
        pass

    def on_time(self) -> None:
        self.awaited.clear()
        self._check()

    def _check(self) -> None:
        if not self.awaited and self.id in self._peers.requests.pending:
            self._peers.requests.close(self.id)
            self.done(self.answers)


def ask(
    peers: Peers,
    members: Iterable[int],
    question: Callable[[int], PeerMessage],
    timeout_ms: float,
    done: Callable[[Answers], None],
) -> None:
    """Send `question(id)` to all `members`, and call `done` with the replies that arrive in time.

    The round trip to the farthest member is added to `timeout_ms`.
    """
    asked = list(members)
    gather = GatherOperation(peers, timeout_ms + peers.patience_ms(asked), done)
    gather.send(dict.fromkeys(asked, question(gather.id)))
