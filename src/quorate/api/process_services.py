"""What the process around a node lends to operators' commands. A node in a test or simulation has none of it."""

from collections.abc import Callable, Mapping

import msgspec

from quorate.base.measures import RequestStatistics
from quorate.interface.relay import Relay


class ProcessServices(msgspec.Struct):
    """`server.process` sets each field once that service has started."""

    settings: Callable[[], Mapping[str, str]] = dict
    """Returns the settings that CONFIG SET can change."""
    change_settings: Callable[[Mapping[str, str]], None] = lambda changes: None

    measures: RequestStatistics | None = None
    """The source of INFO's counts of requests."""
    relay: Relay | None = None
