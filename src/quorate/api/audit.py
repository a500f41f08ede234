"""The audit log, which records logins, denied requests and operators' actions. `write_log` adds writes of keys.

Each line has the event, the user, the address and the result (`audit_lines`).

Every action of an operator is logged. Logins and denials can come in floods, so only the first of several identical
events gets a line, and the number of repeats is logged every `REPEAT_LOG_INTERVAL_MS`.

A login with a password shows the user's name only if that user exists, because any other name may be a password in the
wrong field.
"""

import logging
from collections.abc import Callable, Container
from typing import Final

from quorate.api.audit_lines import host_of, write_log_line
from quorate.api.write_log import WriteLog
from quorate.base.ports import Scheduler
from quorate.metadata.users import DEFAULT_USER

REPEAT_LOG_INTERVAL_MS: Final = 60_000.0
EVENT_KINDS_MAX: Final = 256
"""How many distinct events can have their own repeat counter. Beyond that, events share one counter, except that denied
requests get up to this many extra counters, one for each user and address."""
OVERFLOW_PLACEHOLDER: Final = "(others)"
UNKNOWN_USER: Final = "(unknown)"
ACCEPTED: Final = "ok"
ACCEPTED_OLD_PASSWORD: Final = "ok, with the old password"
ACCEPTED_CERTIFICATE: Final = "ok, with a certificate"
_SUCCESSFUL_RESULTS: Final = (ACCEPTED, ACCEPTED_OLD_PASSWORD, ACCEPTED_CERTIFICATE)

_EventKind = tuple[str, str, str, str]
"""The fields that two events must share to count as identical: the event's name, the user, the host, and the action or
result."""


class Audit:
    """The audit log of one node. `count` increments the metric of an event."""

    def __init__(self, scheduler: Scheduler, count: Callable[[str], None]) -> None:
        self.users: Container[str] = ()
        """The names of the cluster's users. `Logins` keeps them current."""
        self.writes = WriteLog(scheduler)
        self._scheduler = scheduler
        self._increment_metric = count
        self._repeat_counts: dict[_EventKind, int] = {}
        """For each kind of event that was logged recently, the number of repeats since its last log line."""

    def action(self, user: str, address: str, action: str, result: str) -> None:
        """Log an operator's action with its result."""
        self._increment_metric("operator_actions")
        write_log_line(logging.INFO, "action", user=user, address=address, action=action, result=result)

    def login(self, user: str, address: str, result: str) -> None:
        """Log a login. `result` is "ok", or the reason for the refusal."""
        self._increment_metric("logins_accepted" if result in _SUCCESSFUL_RESULTS else "logins_refused")
        is_known = user in ("", DEFAULT_USER) or user in self.users
        self._log_or_count(("login", user if is_known else UNKNOWN_USER, host_of(address), result))

    def unused_certificate(self, name: str, address: str, reason: str) -> None:
        """Log a certificate that names no user. It is no refused login, because the client may send a password."""
        self._log_or_count(("login", name, host_of(address), reason))

    def denied(self, user: str, address: str, action: str) -> None:
        """Log a request that the user has no right to make."""
        self._increment_metric("requests_denied")
        self._log_or_count(("denied", user, host_of(address), action))

    def _log_or_count(self, kind: _EventKind) -> None:
        if kind not in self._repeat_counts and len(self._repeat_counts) >= EVENT_KINDS_MAX:
            event, user, host, _ = kind
            kind = (event, user, host, OVERFLOW_PLACEHOLDER)
            # Denied requests still get a counter for each user and address. Otherwise a user could hide its name and
            # address by making many different requests.
            if event != "denied" or (
                kind not in self._repeat_counts and len(self._repeat_counts) >= 2 * EVENT_KINDS_MAX
            ):
                kind = (event, OVERFLOW_PLACEHOLDER, OVERFLOW_PLACEHOLDER, OVERFLOW_PLACEHOLDER)
        if kind in self._repeat_counts:
            self._repeat_counts[kind] += 1
        else:
            self._write_event(kind)

    def _write_event(self, kind: _EventKind, **more: str) -> None:
        event, user, address, what = kind
        self._repeat_counts[kind] = 0
        fields = {"user": user, "address": address, "action" if event == "denied" else "result": what, **more}
        write_log_line(logging.INFO if what in _SUCCESSFUL_RESULTS else logging.WARNING, event, **fields)
        self._scheduler.call_later(REPEAT_LOG_INTERVAL_MS, lambda: self._log_repeat_counts(kind))

    def _log_repeat_counts(self, kind: _EventKind) -> None:
        if more := self._repeat_counts.pop(kind):
            self._write_event(kind, more=str(more))
