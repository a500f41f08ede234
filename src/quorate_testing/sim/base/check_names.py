"""The names of the checks. `docs/internals/simulator.md` explains each one.

Released JSON reports identify some checks by a short code, so `Violation.check` keeps these codes. Source code and
printed messages use the names.
"""

from typing import Final


class Check:
    """The short code that reports use for each check. A check that is not listed here uses its name as its code."""

    LOST_WRITE: Final = "D"
    RESURRECTION: Final = "Z"
    WRITE_ORDER: Final = "O"
    NOT_FOUND: Final = "N"
    STALE_READ: Final = "R"
    FAILED_WRITE: Final = "F"
    WRITE_QUORUM: Final = "W"
    UNSYNCED_REPLY: Final = "unsynced-reply"
    AVAILABILITY: Final = "A"
    CONVERGENCE: Final = "C"
    TOMBSTONES: Final = "G"
    LISTING: Final = "L"
    METADATA: Final = "M"
    PLACEMENT: Final = "P"
    HANDOVER: Final = "Q"
    HASH_TREES: Final = "T"
    READ_YOUR_WRITES: Final = "S-RYW"
    MONOTONIC_READS: Final = "S-MR"
    MONOTONIC_WRITES: Final = "S-MW"
    WRITES_FOLLOW_READS: Final = "S-WFR"


_NAMES_BY_CODE: Final = {code: name.lower().replace("_", "-") for name, code in vars(Check).items() if name.isupper()}


def check_name(code: str) -> str:
    """Return the name to print for `Violation.check`, such as "lost-write" for "D"."""
    return _NAMES_BY_CODE.get(code, code)
