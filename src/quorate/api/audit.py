"""The audit log: who logged in or was refused, and what operators did.

Each line has the event, the user, the address and the result, as `name=value` and, with `log_format=json`, as fields.
The logger `quorate.audit` writes them whatever `log_level` says.

Operators' actions are logged one by one. Logins and refusals come from anybody, in any number: of those that are alike,
the first is logged, and every `REPEATED_MS` how many more there were. A flood with ever new names or addresses becomes
one line as well.

A login is logged with its user's name only if that user exists. Any other name may be a password in the wrong field.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Container
from typing import Final

from quorate.base.ports import Scheduler
from quorate.net.address import without_passwords
from quorate.node.users.users import DEFAULT_USER

REPEATED_MS: Final = 60_000.0
KINDS_MAX: Final = 256
"""Kinds of lines that are counted separately at a time. Further ones are counted together, except that as many
refused requests again are counted by user and address."""
VALUE_LENGTH_MAX: Final = 256
OTHERS: Final = "(others)"
UNKNOWN_USER: Final = "(unknown)"
ACCEPTED: Final = "ok"
OLD_PASSWORD: Final = "ok, with the old password"
_GOOD: Final = (ACCEPTED, OLD_PASSWORD)

log = logging.getLogger("quorate.audit")
log.setLevel(logging.INFO)

_Kind = tuple[str, str, str, str]


class Audit:
    """The audit log of one node. `count` counts an event for the metrics."""

    def __init__(self, scheduler: Scheduler, count: Callable[[str], None] = lambda event: None) -> None:
        self.users: Container[str] = ()
        """The names of the cluster's users. `Logins` keeps them current."""
        self._scheduler = scheduler
        self._count = count
        self._repeated: dict[_Kind, int] = {}
        """What was logged lately → how often it has happened since."""

    def action(self, user: str, address: str, action: str, result: str) -> None:
        """An operator's action has been answered."""
        self._count("operator_actions")
        _write(logging.INFO, "action", user=user, address=address, action=action, result=result)

    def login(self, user: str, address: str, result: str) -> None:
        """A client has logged in, or was refused for the reason `result`."""
        self._count("logins_accepted" if result in _GOOD else "logins_refused")
        is_known = user in ("", DEFAULT_USER) or user in self.users
        self._note(("login", user if is_known else UNKNOWN_USER, host_of(address), result))

    def denied(self, user: str, address: str, action: str) -> None:
        """A user has no right to do this."""
        self._count("requests_denied")
        self._note(("denied", user, host_of(address), action))

    def _note(self, kind: _Kind) -> None:
        if kind not in self._repeated and len(self._repeated) >= KINDS_MAX:
            event, user, host, _ = kind
            kind = (event, user, host, OTHERS)
            # A user must not be able to hide its name and address by asking for many different things.
            if event != "denied" or (kind not in self._repeated and len(self._repeated) >= 2 * KINDS_MAX):
                kind = (event, OTHERS, OTHERS, OTHERS)
        if kind in self._repeated:
            self._repeated[kind] += 1
            return
        self._repeated[kind] = 0
        _write_kind(kind)
        self._scheduler.call_later(REPEATED_MS, lambda: self._sum_up(kind))

    def _sum_up(self, kind: _Kind) -> None:
        more = self._repeated.pop(kind)
        if more:
            self._repeated[kind] = 0
            _write_kind(kind, more=str(more))
            self._scheduler.call_later(REPEATED_MS, lambda: self._sum_up(kind))


def host_of(address: str) -> str:
    """The address of a client without its port."""
    return address.rpartition(":")[0] or address


def _write_kind(kind: _Kind, **more: str) -> None:
    event, user, address, what = kind
    fields = {"user": user, "address": address, "action" if event == "denied" else "result": what, **more}
    _write(logging.INFO if what in _GOOD else logging.WARNING, event, **fields)


def _write(level: int, event: str, **fields: str) -> None:
    """One line. `fields` may hold what strangers have sent."""
    shown = {name: without_passwords(text[: 4 * VALUE_LENGTH_MAX])[:VALUE_LENGTH_MAX] for name, text in fields.items()}
    text = " ".join(f"{name}={_quoted(value)}" for name, value in shown.items())
    log.log(level, "%s %s", event, text, extra={"fields": {"event": event, **shown}})


def _quoted(value: str) -> str:
    return (
        value
        if value.isprintable() and value.isascii() and not set(value) & set(' "=\\') and value
        else json.dumps(value)
    )
