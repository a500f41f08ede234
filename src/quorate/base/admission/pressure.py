"""What a front end needs to know in order to make its clients wait, and to explain their waits."""

from collections.abc import Callable
from typing import Final, Protocol

from quorate.base.failure import Failure
from quorate.base.limits import COMMAND_WAIT_MS_MAX
from quorate.base.time_parts import TimeParts
from quorate.base.wait_log import OwnSpans

_RETRY_DELAY_DEFAULT_MS: Final = 50


class Capacity(Protocol):
    def limit(self) -> int:
        """The most requests that the node holds at a time, from clients and peers together."""

    def network_ms(self) -> float:
        """How long a request may spend travelling to distant nodes."""


class Pressure(Protocol):
    def capacity(self) -> Capacity: ...

    def room(self) -> int:
        """How many further requests the node takes from commands on many keys, beyond their usual window."""

    def idle_request_ms(self) -> float:
        """How long a request would wait for distant nodes and for syncs if the cluster were idle."""

    def may_keep_waiting(self, waited_ms: float) -> bool:
        """True if a request without a deadline should go on, because the cluster is slow but not down."""

    def has_just_stalled(self) -> bool:
        """True while the node may be reading requests that arrived during a stall."""

    def is_rejoining(self) -> bool:
        """True for a few seconds after a long stall, until the node has its peers back."""

    def is_time_in_doubt(self) -> bool:
        """True while no request may start, because the time is in doubt (`base.node_ports.SteadyClock`)."""

    def after_time_doubt(self, resume: Callable[[], None]) -> None:
        """Call `resume` once the current doubt about the time has ended."""

    def is_transient(self, failure: Failure, duration_ms: float) -> bool:
        """True if an attempt that took `duration_ms` has done nothing, and failed only because of load or a stall."""

    def divide_time(self, arrived_ms: float, began_ms: float, ended_ms: float, own: OwnSpans) -> TimeParts:
        """Explain the duration of a command that has just ended, and has waited for its turn until `began_ms`."""


def retry_delay_ms(pressure: Pressure, failure: Failure, waited_ms: float, attempt_ms: float) -> int:
    """Return the delay before a request, command or program batch without a deadline is sent again, or 0 if it must
    fail. All its attempts have taken `waited_ms`, and the last one `attempt_ms`."""
    if waited_ms >= COMMAND_WAIT_MS_MAX or not pressure.is_transient(failure, attempt_ms):
        return 0
    return failure.retry_after_ms or _RETRY_DELAY_DEFAULT_MS
