"""The part of `status` that lists the DynamoDB tables whose encryption or recovery is only echoed."""

from quorate.base.errors import OutcomeUnknown, Unavailable
from quorate.cli.connections.link import Link
from quorate.cli.output.tables import names_text, show_line
from quorate.interface.calls.reports import ListEchoedOptions, TablesByOption


def fetch_echoed_options(link: Link) -> TablesByOption | None:
    """Return None if the tables cannot be read."""
    try:
        return link.call(ListEchoedOptions()).tables
    except Unavailable, OutcomeUnknown:  # The rest of `status` shows the outage.
        return None


def print_echoed_options(tables: TablesByOption) -> None:
    for option, names in (("encryption", tables.encryption), ("point-in-time recovery", tables.point_in_time_recovery)):
        if names:
            show_line(f"tables that report {option}, but do not have it (echo_aws): {names_text(names)}")
