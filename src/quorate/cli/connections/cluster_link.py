"""Requests to a cluster whose members change while a command runs.

The node through which a change was started may be the one that leaves. So the link remembers the other members, and
moves to the next one when a node does not respond. Replies carry the ring version, and those of an older ring are
ignored.

A request that changes state is sent to another node only if the first node certainly did not execute it.
"""

import time
from collections.abc import Callable

from quorate.base.errors import QuorateError, Unavailable
from quorate.base.reply_codes import ReplyCode
from quorate.cli.connections.link import Link, PasswordRefused
from quorate.interface.calls.call import AdminCall
from quorate.interface.calls.members import ListMembers
from quorate.interface.reports.documents import ClusterDocument, MembersDocument, TransfersDocument

RECONNECT_TIMEOUT_S = 60.0
"""How long a command keeps polling the progress of a change while no node responds."""
POLL_INTERVAL_S = 0.5
ANSWER_TIMEOUT_S = 20.0


class ClusterLink(Link):
    """A link that starts at `node`. `ask_any_member` and `until` switch to other members if it stops answering."""

    def __init__(self, node: str, password: str | None) -> None:
        super().__init__(node, password, ANSWER_TIMEOUT_S)
        self._addresses_to_try = [node]
        """The addresses in the order in which they are tried, beginning with the current one."""

    def ask_any_member[R](self, call: AdminCall[R]) -> R:
        """Return the reply of the first known member that answers. Raises `Unavailable` if none does.

        A change is sent to the next member only if the previous member certainly did not execute it.
        """
        problem: QuorateError | None = None
        for _ in range(len(self._addresses_to_try)):
            try:
                return self.call(call)
            except Unavailable as error:
                if error.code == ReplyCode.MAY_BE_CUT_OFF:
                    raise  # Near members would say the same, and each far one would take a timeout.
                problem = problem or error
                self._try_next_node()
            except PasswordRefused:
                others = [address for address in self._addresses_to_try if address != self._addresses_to_try[0]]
                if not others:
                    raise
                self._try_next_node(others)
        assert problem is not None, "there is always one address"
        raise problem

    def learn_members(self) -> MembersDocument:
        """Fetch and return the member list, and use these members as alternatives to the current node from now on.

        The current node is tried again after each other member, because behind port forwarding it is the only
        reachable one.
        """
        document = self.ask_any_member(ListMembers())
        here = self._addresses_to_try[0]
        others = dict.fromkeys(one.client_address for one in document.members if one.client_address != here)
        self._addresses_to_try = [address for other in others for address in (here, other)] or [here]
        return document

    def until[Versioned: ClusterDocument | MembersDocument | TransfersDocument](
        self, done: Callable[[Versioned], bool], call: AdminCall[Versioned], version: int
    ) -> Versioned:
        """Repeat `call` until `done` accepts a reply, and return that reply.

        Replies of a ring older than `version`, or than the newest ring seen, are ignored. Raises `Unavailable` if no
        node responds for `RECONNECT_TIMEOUT_S`.
        """
        heard_at = time.monotonic()
        while True:
            try:
                document = self.ask_any_member(call)
            except Unavailable:
                if time.monotonic() - heard_at > RECONNECT_TIMEOUT_S:
                    raise
            else:
                heard_at = time.monotonic()
                if document.ring_version < version:
                    self._try_next_node()
                else:
                    version = document.ring_version
                    if done(document):
                        return document
            sleep_poll_interval()

    def _try_next_node(self, route: list[str] | None = None) -> None:
        """Switch to the next member, or to the first of a new `route`, for the following request."""
        self.close()
        self._addresses_to_try = route or [*self._addresses_to_try[1:], self._addresses_to_try[0]]
        self._set_addresses(self._addresses_to_try[0])


def sleep_poll_interval() -> None:
    """Sleep for one polling interval. The caller must limit how long it polls."""
    time.sleep(POLL_INTERVAL_S)
