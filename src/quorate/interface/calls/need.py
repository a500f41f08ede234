"""The rights that commands and routes need. `data.rights` checks them."""

from enum import Enum, auto


class Need(Enum):
    """The right that a call needs. `api.resp.rights` and `api.http.routes` assign one to each command and route."""

    NOTHING = auto()
    """Any user may make the call."""
    READ = auto()
    """The user must be allowed to read the bucket."""
    WRITE = auto()
    """The user must be allowed to write the bucket."""
    ADMIN = auto()
    ACTION = auto()
    """The user must be an admin, and the call is written to the audit log."""
