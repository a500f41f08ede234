"""Quorate's own programs, whose writes are always in the audit log (`api.write_log`)."""

from enum import Enum


class Tool(Enum):
    """Each value is the name that the program gives with `CLIENT SETNAME`."""

    OPERATOR = b"quorate-cli"
    """A command that writes single keys. The dashboard counts as one."""
    BULK = b"quorate-bulk"
    """An import, a load, or the restore or deletion of a selection of keys."""
