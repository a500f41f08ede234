"""Formats the lines of the audit log. Their logger, `quorate.audit`, ignores `log_level`."""

import logging
from typing import Final

from quorate.interface.audit_fields import format_field
from quorate.net.address import without_passwords

VALUE_LENGTH_MAX: Final = 256

log = logging.getLogger("quorate.audit")
log.setLevel(logging.INFO)


def host_of(address: str) -> str:
    """Strip the port from a client's address."""
    return address.rpartition(":")[0] or address


def write_log_line(level: int, event: str, **fields: str) -> None:
    """Write one line to the log. `fields` may contain untrusted text. A `key` stays whole, for searches."""
    shown = {name: text if name == "key" else _shorten(text) for name, text in fields.items()}
    text = " ".join([format_field(name, value) for name, value in shown.items()])
    log.log(level, "%s %s", event, text, extra={"fields": {"event": event, **shown}, "is_frequent": event == "write"})


def _shorten(text: str) -> str:
    return without_passwords(text[: 4 * VALUE_LENGTH_MAX])[:VALUE_LENGTH_MAX]
