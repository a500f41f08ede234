"""The first words on a new connection: the password, and the question whose node this is.

An address outlives the node behind it. A client whose cluster has ended goes on trying the same addresses, and another
cluster may have been started there; it would take the client's writes and acknowledge them. So no
connection carries a command before its node has named the cluster that the client knows. A connection ends with the
process behind it, so once for each connection is enough.

The question also shows the node this client's clock, by which it judges later writes (`Command.dated`). If the answer
took long, the node may have stood still while the question lay in its buffers, and takes the clock to be that much
slower. So the shells then ask a second time.

Invariants:
- both words leave in one write: to a node that answers promptly, connecting takes one round trip more than TCP does;
- whatever is wrong with the answers, the command that was to follow has not been sent, and the failure says so;
- who cannot name the cluster is refused like who names another one;
- nodes judge a password slowly, and count those that are wrong. So the first login is not given up like a question to
  a node that may be dead: a PING before it shows that the node answers, and then it gets `LOGIN_PATIENCE_MS`;
- a refused password speaks against this node only, for it may not know a new one yet. It is the caller's mistake once
  no node accepts it.

Rejected: the cluster's id in every request, which the hot path would pay for; and asking for the ring in place of the
id, which may be a hundred kilobytes where 32 bytes do.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from quorate.client.connections.dns import not_connected
from quorate.client.wire.commands import authentication_command, cluster_command, ping_command
from quorate.client.wire.protocol import AttemptFailure, Command, FailureKind, Reply, failure_of

if TYPE_CHECKING:
    from ssl import SSLContext  # It takes long to load, and few programs need it.

_ID_BYTES_SHOWN: Final = 64
_TOLD_AT_FIRST: Final = (FailureKind.REFUSED, FailureKind.MALFORMED, FailureKind.OVERLOADED)


class Introduction(msgspec.Struct, frozen=True):
    """What to say on a new connection, and whether the answers are good."""

    password: str | None = None
    """None: the cluster is expected to ask for none."""
    cluster_id: str | None = None
    """None: nothing is known yet, and any cluster is good."""
    tls: SSLContext | None = None
    """None: without encryption."""

    @property
    def first_login(self) -> bool:
        """Whether `ping_command` has to be answered before `commands` are sent, which then get more time."""
        return self.password is not None and self.cluster_id is None

    def objection_to_ping(self, reply: Reply) -> AttemptFailure | None:
        """As `objection`. A node that asks for the password is well."""
        command = ping_command()
        if command.accepts(reply) or (failure := failure_of(command, reply)).kind is FailureKind.DENIED:
            return None
        return self._refused(failure)

    def commands(self) -> list[Command]:
        """The commands to send, in this order and without waiting in between."""
        found = [] if self.password is None else [authentication_command(self.password)]
        return [*found, cluster_command()]

    def objection(self, replies: Sequence[Reply]) -> AttemptFailure | None:
        """Why the connection must be closed; None: it may be used.

        `replies` are those to `commands`, in order. They may end early with an `AttemptFailure`, or have one as a
        surplus. `DENIED`: the password is refused. Before anything is known, `REFUSED` and `MALFORMED` say that
        asking again is of no use, and `OVERLOADED` when to do so; else `NOT_SENT` is given.
        """
        commands = self.commands()
        if self.cluster_id is not None and len(replies) >= len(commands):
            # First of all: a cluster without a password refuses ours, and then says its name all the same.
            told = replies[len(commands) - 1]
            if isinstance(told, bytes) and told != self.cluster_id.encode():
                shown = told[:_ID_BYTES_SHOWN].decode("ascii", "backslashreplace")
                return _not_sent(f"the node belongs to cluster {shown}, not to {self.cluster_id}")
        for command, reply in zip(commands, replies, strict=False):
            if not command.accepts(reply):
                return self._refused(failure_of(command, reply))
        if replies and isinstance(replies[-1], AttemptFailure):
            return _not_sent(replies[-1].message)
        return None

    def not_connected(self, error: OSError | UnicodeError) -> AttemptFailure:
        """Why there is no connection on which any of this could be said."""
        if self.tls is not None:
            from quorate.client.connections.tls import handshake_fault  # noqa: PLC0415 - see above

            if fault := handshake_fault(error):
                return AttemptFailure(FailureKind.REFUSED, fault) if self.cluster_id is None else _not_sent(fault)
        return not_connected(error)

    def _refused(self, failure: AttemptFailure) -> AttemptFailure:
        if failure.kind is FailureKind.DENIED:
            return failure
        if self.cluster_id is None and failure.kind in _TOLD_AT_FIRST:
            return failure
        if failure.kind is FailureKind.OVERLOADED:
            return _not_sent(f"{failure.message}; ask again in {failure.retry_after_ms} ms")
        if failure.kind is not FailureKind.REFUSED:
            return _not_sent(failure.message)
        return _not_sent(f"the node does not show that it belongs to cluster {self.cluster_id}: {failure.message}")


def _not_sent(message: str) -> AttemptFailure:
    return AttemptFailure(FailureKind.NOT_SENT, message)
