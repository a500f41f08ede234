"""Decides whether a forwarded request (`forward`) may be sent again. The risk is that the *target*, the replica that
received it, has already served it."""

from typing import Any, Final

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
REPORT: Final = 4
"""End the request with its failure."""


class RepeatPolicy:
    """Decides whether a forwarded request may be sent again. As in the Dynamo paper, a get may, and a put may not."""

    def __init__(self, is_put: bool) -> None:
        self._is_put: Final = is_put
        self.result_kind: object = PutResult if is_put else GetResult
        """The type that a successful result must have."""
        self.is_repeatable = not is_put
        self.has_sole_target = False
        """True if only the target can serve the request, and it does not delay its answer on purpose."""
        self.leaves_busy_target = True
        """True if a request that an overloaded target refuses may go on to the next one."""
        self.may_take_over = False
        """True if this node may coordinate the request itself, even though a target may already be coordinating it."""
        self.target_may_wait = False
        """True if the target may delay its answer on purpose, so that a late answer is no sign of a failure."""

    def message(self, number: int, remaining_ms: int, ring_version: int, request: Any) -> PeerMessage:
        """Build the message that forwards `request`. `number` is its request id."""
        if self._is_put:
            return ForwardPlainPut(number, remaining_ms, ring_version, request)
        return ForwardGet(number, remaining_ms, ring_version, request)

    def extend_limit(self, parts: Parts, target: int, number: int, sent_ms: float) -> bool:
        """Extend the limit of the request `number`, which `target` has not answered. Returns False if it must end."""
        return False

    def awaits_return(self, parts: Parts) -> bool:
        """True if the answer is still awaited although the target has disconnected."""
        return False

    def on_quiet(self, target: int) -> None:
        """Called when `target` has stopped responding, is late, or has disconnected."""

    def is_superseded(self) -> bool:
        """True if another attempt is running or has answered the client, so that the target must create no version."""
        return False

    def as_repeat(self, request: Any) -> Any:
        """Return the form of `request` to resend if an earlier attempt may already have been served."""
        return request

    def to_restart(self, request: Any) -> Any:
        """Return the form of `request` to route again from the beginning."""
        return request

    def is_final(self, result: object) -> bool:
        """True if an earlier target's late `result` counts, because no later attempt can have another outcome."""
        return False

    def step_after(self, failure: Failure) -> int:
        """The step after a target's `failure`: HANDLE_AS_USUAL, REPEAT, RESTART, GIVE_UP or REPORT."""
        return HANDLE_AS_USUAL

    def may_retry(self, load: Load, has_target_stopped: bool) -> bool:
        """True if the request may move on to the next target. Leaving a merely slow one takes from the retry budget."""
        return load.retries.take() or has_target_stopped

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
