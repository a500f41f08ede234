"""The names of all kinds of faults. Options and commands import these without loading the code that injects them.

`MEMBERSHIP` and `PROPERTIES` are not failures: an operator changes the membership or bucket settings while other faults
occur.
"""

from collections.abc import Sequence
from typing import Final

from quorate_testing.sim.base.random_streams import Streams

ONE_DOWN: Final = "one down"
DAYS: Final = "days"
"""All wall clocks skip ahead by hours or days."""
BIT_FLIP: Final = "bit flip"
BAD_BLOCK: Final = "bad block"
BLACKOUT: Final = "blackout"
FAILOVER: Final = "failover"
REBOOT_TWO: Final = "reboot two"
SLOW_HOST: Final = "slow host"
LOST_HOST: Final = "lost host"
LARGE_HOST: Final = "large host"
"""One host has far more workers than the others, and loses its disks. The operator also removes whole hosts."""
DEAD_HOST: Final = "dead host"
"""A host dies while `auto-replace` is on. Only the storage workload has it."""
SLOW_DISK: Final = "slow disk"
HUNG_DISK: Final = "hung disk"
"""The syncs of one machine do not end until the fault does."""
DISK_FULL: Final = "disk full"
DISK_ERROR: Final = "disk error"
READ_ONLY: Final = "read only"
MEMBERSHIP: Final = "membership"
SET_BACK: Final = "set back"
"""A node's disk is rolled back to a snapshot."""
ALL_SET_BACK: Final = "all set back"
DETACHED: Final = "detached volume"
PROPERTIES: Final = "properties"
REGION_CUT: Final = "region cut"
REGION_DOWN: Final = "region down"
REGION_KINDS: Final = (REGION_CUT, REGION_DOWN)
"""These faults need a cluster with several regions."""

KINDS: Final = (
    "kill",
    "power",
    "crash loop",
    "restart",
    "wipe",
    "homes",
    "partition",
    "one way",
    "isolate",
    "reset",
    "slow link",
    "slow node",
    "loss",
    "duplication",
    "reordering",
    "pause",
    "clock jump",
    SLOW_DISK,
    HUNG_DISK,
    "ring",
    "bridge",
    "flap",
    ONE_DOWN,
    DAYS,
    BIT_FLIP,
    DISK_FULL,
    DISK_ERROR,
    READ_ONLY,
    MEMBERSHIP,
    SET_BACK,
    ALL_SET_BACK,
    DETACHED,
    PROPERTIES,
    *REGION_KINDS,
)
"""The kinds that a run chooses from by default."""
HOST_KINDS: Final = (BLACKOUT, REBOOT_TWO, SLOW_HOST, LOST_HOST)
ALL_KINDS: Final = (*KINDS, BAD_BLOCK, FAILOVER, *HOST_KINDS, LARGE_HOST, DEAD_HOST)
KIND_GROUPS: Final = {"none": (), "default": KINDS, "hosts": HOST_KINDS}
"""Names that `--faults` accepts for several kinds at once."""


def enabled(kinds: Sequence[str], streams: Streams) -> list[str]:
    """Return the fault kinds that this seed enables: a random half of `kinds`, or the only one given.

    `FAILOVER` is always enabled if it is among `kinds`. So is `LARGE_HOST`, and beside it `MEMBERSHIP`.
    So is `DEAD_HOST`, which implies `MEMBERSHIP`.
    """
    if DEAD_HOST in kinds:
        others = [kind for kind in kinds if kind not in (DEAD_HOST, MEMBERSHIP)]
        return [*enabled(others, streams), MEMBERSHIP, DEAD_HOST]
    always = (FAILOVER, LARGE_HOST, MEMBERSHIP) if LARGE_HOST in kinds else (FAILOVER,)
    is_single = len([kind for kind in kinds if kind != FAILOVER]) == 1
    return [
        kind
        for kind in ALL_KINDS
        if kind in kinds and (is_single or kind in always or streams.stream("faults", "enabled", kind).chance(0.5))
    ]
