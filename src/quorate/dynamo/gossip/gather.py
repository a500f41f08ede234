"""Ask several members something and collect what they answer by a deadline: for everything off the hot path."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from quorate.dynamo.gossip.peers import Peers
from quorate.net.messages import PeerMessage

Answers = dict[int, Any]
"""Member → its reply message; members that did not answer are left out."""


class GatherOperation:
    """One question to several members. `done` is called once, when all have answered or the time is up."""

    __slots__ = ("_peers", "answers", "awaited", "done", "id", "reply_kinds")

    def __init__(self, peers: Peers, timeout_ms: float, done: Callable[[Answers], None]) -> None:
        self._peers = peers
        self.done = done
        self.answers: Answers = {}
        self.awaited: list[int] = []
        self.reply_kinds: tuple[type, ...] = ()
        self.id = peers.requests.open(self, timeout_ms)

    def send(self, questions: Mapping[int, PeerMessage]) -> None:
        """Send each member its message; all of them carry this operation's `id`."""
        self.awaited = list(questions)
        for member, message in questions.items():
            self.reply_kinds = message.replies
            if not self._peers.send(member, message):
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
    """Ask all `members` the message that `question(id)` makes; `done` is called as by `GatherOperation`.

    `timeout_ms` is for the work: the way to the farthest of them comes on top."""
    asked = list(members)
    gather = GatherOperation(peers, timeout_ms + peers.patience_ms(asked), done)
    gather.send(dict.fromkeys(asked, question(gather.id)))
