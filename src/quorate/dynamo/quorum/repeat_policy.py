"""Decides whether a forwarded request (`forward`) may be sent again. The risk is that the *target*, the replica that
received it, has already served it."""

from __future__ import annotations

from typing import Any, Final

from msgspec.structs import replace

from quorate.base.failure import Failure
from quorate.dynamo.load import Load
from quorate.dynamo.parts import Parts
from quorate.dynamo.quorum.messages import ForwardGet, ForwardPlainPut
from quorate.dynamo.requests import GetResult, PutResult
from quorate.net.messages import PeerMessage

HANDLE_AS_USUAL: Final = 0
"""The next step after a forwarded request has failed: apply the usual rules for that kind of failure."""
REPEAT: Final = 1
"""Forward the failed request to the next replica, although the previous one may have served it."""
RESTART: Final = 2
"""Route the failed request again from the beginning, although a replica may already have served it."""
GIVE_UP: Final = 3
"""Forward the failed request to no other replica. Serve it on this node if that is safe."""


class RepeatPolicy:
    """Decides whether a forwarded request may be sent again. As in the Dynamo paper, a get may, and a put may not."""

    def __init__(self, is_put: bool) -> None:
        self._is_put: Final = is_put
        self.result_kind: object = PutResult if is_put else GetResult
        """The type that a successful result must have."""
        self.is_repeatable = not is_put
        self.measures_load = False
        """True if slow replies lower this node's concurrency limit. That applies if only the target can serve the
        request."""
        self.may_take_over = False
        """True if this node may coordinate the request itself, even though a target may already be coordinating it."""
        self.target_may_wait = False
        """True if the target may delay its answer on purpose, so that a late answer is no sign of a failure."""

    def message(self, number: int, remaining_ms: int, ring_version: int, request: Any) -> PeerMessage:
        """Build the message that forwards `request`. `number` is its request id."""
        if self._is_put:
            return ForwardPlainPut(number, remaining_ms, ring_version, request)
        return ForwardGet(number, remaining_ms, ring_version, request)

    def is_patient(self) -> bool:
        """True for a put that cannot be repeated and has no deadline. Only its target can report its outcome."""
        return False

    def keeps_waiting(self, parts: Parts, target: int, waited_ms: float) -> bool:
        """True if the target's answer is still awaited although the time limit has passed."""
        return False

    def awaits_return(self, parts: Parts, target: int, number: int, sent_ms: float) -> bool:
        """True if the answer to the request `number` is still awaited although `target` has disconnected."""
        return False

    def as_repeat(self, request: Any) -> Any:
        """Return the form of `request` to resend if an earlier attempt may already have been served."""
        return request

    def to_restart(self, request: Any, left_ms: int, waited_ms: int) -> Any:
        """Return the request for a restart from the beginning, with `left_ms` as its time limit."""
        return replace(request, timeout_ms=left_ms)

    def step_after(self, failure: Failure) -> int:
        """The next step after a target has reported `failure`: HANDLE_AS_USUAL, REPEAT, RESTART or GIVE_UP."""
        return HANDLE_AS_USUAL

    def may_retry(self, load: Load, has_target_stopped: bool) -> bool:
        """True if the request may move on from a slow target to the next. This takes a token from the retry budget."""
        return load.retries.take()

    def stops_waiting(self, is_last_third: bool, has_target_stopped: bool) -> bool:
        """True if this node should stop waiting for a slow target and serve the request itself.

        The last third of the time limit is reserved for that.
        """
        return is_last_third and self.may_take_over

    def abandon(self, target: int, request: Any) -> bool:
        """Stop waiting for the unresponsive replica `target`, if other nodes can report what became of the request.
        Returns False if they cannot."""
        return False

    def on_unanswered(self) -> None:
        """Called when forwarding ends without a result, although a target may have served the request."""
