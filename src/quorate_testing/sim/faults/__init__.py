"""The faults of a run, by subject: `processes`, `hosts`, `links`, `hardware`, and the `schedule` that draws them.

Only the names of the kinds are to be had from here, so that whoever needs no more loads no cluster.
"""

from quorate_testing.sim.faults.kinds import (
    ALL_SET_BACK,
    BIT_FLIP,
    DAYS,
    DETACHED,
    DISK_ERROR,
    DISK_FULL,
    KINDS,
    MEMBERSHIP,
    ONE_DOWN,
    PROPERTIES,
    READ_ONLY,
    REGION_CUT,
    REGION_DOWN,
    SET_BACK,
)

__all__ = [
    "ALL_SET_BACK",
    "BIT_FLIP",
    "DAYS",
    "DETACHED",
    "DISK_ERROR",
    "DISK_FULL",
    "KINDS",
    "MEMBERSHIP",
    "ONE_DOWN",
    "PROPERTIES",
    "READ_ONLY",
    "REGION_CUT",
    "REGION_DOWN",
    "SET_BACK",
]
