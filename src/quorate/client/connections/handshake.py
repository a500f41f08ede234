"""The first commands on a new connection, which log in and check the node's cluster.

Another cluster may have taken over a node's address, and would acknowledge the client's writes. So a connection carries
no command until its node has reported the expected cluster id.

The check also sends the client's clock, which the node uses to refuse late writes (`Command.dated`). A node that reads
the check after a delay would misjudge that clock, so the client repeats the check after a slow reply.

Invariants:
- All commands are sent in one write, so the handshake normally costs one round trip.
- If the handshake fails, the caller's command has not been sent, and the failure reports that.
- A node that does not report its cluster id is refused, like a node of another cluster.
- Nodes check passwords slowly, and count wrong ones. So a PING first confirms that the node responds. The first login
  may then take up to `LOGIN_PATIENCE_MS`.
- A refused password becomes a `CallerError` only if all nodes refuse it, since a new password may not have reached
  every node yet.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import hiredis
import msgspec

from quorate.client.connections.dns import not_connected
from quorate.client.wire.commands import cluster_command, ping_command, read_command
from quorate.client.wire.credentials import login_arguments
from quorate.client.wire.protocol import AttemptFailure, Command, FailureKind, Reply, failure_of, failure_of_error

if TYPE_CHECKING:
    from ssl import SSLContext  # `ssl` is slow to import, and few programs need it.

_ID_BYTES_SHOWN: Final = 64
_FAILURES_REPORTED_BEFORE_RING: Final = (FailureKind.REFUSED, FailureKind.MALFORMED, FailureKind.OVERLOADED)


class Handshake(msgspec.Struct, frozen=True):
    """The commands for a new connection, and the check of their replies."""

    password: str | None = None
    """The password to log in with, or None if the cluster has none."""
    cluster_id: str | None = None
    """The expected cluster id, or None before the first ring is known, when any cluster is accepted."""
    tls: SSLContext | None = None
    """The TLS context, or None for an unencrypted connection."""
    client_name: str | None = None

    @property
    def first_login(self) -> bool:
        """True if this is the first login, which must be preceded by `ping_command`, and gets more time."""
        return self.password is not None and self.cluster_id is None

    def check_ping_reply(self, reply: Reply) -> AttemptFailure | None:
        """Return the failure that the reply to PING shows, or None. A request for the password counts as success."""
        command = ping_command()
        if command.accepts(reply) or (failure := failure_of(command, reply)).kind is FailureKind.DENIED:
            return None
        return self._classify_refusal(failure)

    def commands(self) -> list[Command]:
        """The commands to send, in this order and without waiting in between."""
        commands: list[Command] = []
        if self.password is not None:
            commands.append(read_command("AUTH", *map(str.encode, login_arguments(self.password))))
        if self.client_name:
            commands.append(read_command("CLIENT", b"SETNAME", self.client_name.encode()))
        return [*commands, cluster_command()]

    def check_replies(self, replies: Sequence[Reply]) -> AttemptFailure | None:
        """Check the `replies` to `commands`. Return None if the connection is usable, or else the failure.

        The replies may end with an `AttemptFailure`. A refused password gives `DENIED`. Before the ring is known,
        `REFUSED` and `MALFORMED` mean that retrying is useless, and `OVERLOADED` says when to retry. Anything else
        gives `NOT_SENT`.
        """
        commands = self.commands()
        if self.cluster_id is not None and len(replies) >= len(commands):
            # Check the id first: a different cluster without a password rejects AUTH, but still reports its id.
            told = replies[len(commands) - 1]
            if isinstance(told, bytes) and told != self.cluster_id.encode():
                shown = told[:_ID_BYTES_SHOWN].decode("ascii", "backslashreplace")
                return _not_sent_failure(f"the node belongs to cluster {shown}, not to {self.cluster_id}")
        for command, reply in zip(commands, replies, strict=False):
            if not command.accepts(reply):
                return self._classify_refusal(failure_of(command, reply))
        if replies and isinstance(replies[-1], AttemptFailure):
            return _not_sent_failure(replies[-1].message)
        return None

    def not_connected(self, error: OSError | UnicodeError) -> AttemptFailure:
        """Return the failure for a connection attempt that has raised `error`, and explain TLS errors."""
        if self.tls is not None:
            from quorate.client.connections.tls import handshake_fault  # noqa: PLC0415 - see above

            if fault := handshake_fault(error):
                return self._tls_failure(fault)
        return not_connected(error)

    def refusal(self, error: Exception | None) -> AttemptFailure | None:
        """Return the failure for the `error` that has ended a connection during these commands, if it is the node's
        refusal: a TLS alert, or an error reply that was sent before any command."""
        if isinstance(error, hiredis.ReplyError):
            return self._classify_refusal(failure_of_error(str(error)))
        if self.tls is None:
            return None
        from quorate.client.connections.tls import alert_fault  # noqa: PLC0415 - see above

        return self._tls_failure(fault) if (fault := alert_fault(error)) else None

    def _tls_failure(self, fault: str) -> AttemptFailure:
        return AttemptFailure(FailureKind.REFUSED, fault) if self.cluster_id is None else _not_sent_failure(fault)

    def _classify_refusal(self, failure: AttemptFailure) -> AttemptFailure:
        if failure.kind is FailureKind.DENIED:
            return failure
        if self.cluster_id is None and failure.kind in _FAILURES_REPORTED_BEFORE_RING:
            return failure
        if failure.kind is FailureKind.OVERLOADED:
            return _not_sent_failure(f"{failure.message}; retry in {failure.retry_after_ms} ms")
        if failure.kind is not FailureKind.REFUSED:
            return AttemptFailure(FailureKind.NOT_SENT, failure.message, cause=failure.cause)
        return _not_sent_failure(
            f"could not confirm that the node belongs to cluster {self.cluster_id}: {failure.message}"
        )


def _not_sent_failure(message: str) -> AttemptFailure:
    return AttemptFailure(FailureKind.NOT_SENT, message)
