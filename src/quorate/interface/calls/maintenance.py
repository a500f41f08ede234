"""The calls that repair and compact one node. While they run, a status is delayed briefly, so a client can poll."""

from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from quorate.interface.calls.arguments import BucketName
from quorate.interface.calls.call import AdminCall, HttpRoute
from quorate.interface.calls.need import Need
from quorate.interface.reports.reply import Admin


class RepairedPeer(msgspec.Struct):
    """The comparison with one other member."""

    state: str = "waiting"
    reason: str = ""
    shared: int | UnsetType = UNSET
    """The number of partitions to compare, once the comparison has begun."""
    compared: int = 0
    differed: int = 0
    unhashed: int = 0
    failed: int = 0
    received: int = 0
    sent: int = 0
    exchanges: int = 0


class RepairDocument(Admin, frozen=True):
    """The progress of the last repair that was started on this node."""

    state: str
    bucket: str | None = None
    reason: str = ""
    partitions: int = 0
    verified: int = 0
    """The number of partitions whose checksums were verified."""
    damaged: int = 0
    peers: dict[str, RepairedPeer] = {}
    received: int = 0
    sent: int = 0
    complete: bool = False
    """True if it has ended, and has compared everything."""
    seconds: float = 0.0

    @property
    def is_running(self) -> bool:
        return self.state in REPAIRING_STATES


REPAIRING_STATES: Final = ("verifying", "comparing")


class StartRepair(AdminCall[RepairDocument]):
    """Begin a pass of anti-entropy between this node and all others, unless one is running."""

    syntax = "KV.REPAIR START [bucket]"
    is_repeatable = may_be_relayed = True
    bucket: BucketName = b""


class ShowRepair(AdminCall[RepairDocument]):
    """Show the progress of this node's repair."""

    syntax = "KV.REPAIR STATUS"
    route = HttpRoute("GET", "/v1/cluster/repair", "getRepair")
    need = Need.ADMIN
    may_be_relayed = True


class Compaction(Admin, frozen=True, omit_defaults=True):
    """The progress of the last compaction that was requested. A figure is left out until it is known."""

    state: str
    """idle, compacting, done, failed, or incomplete if deleted values may be left."""
    reason: str = ""
    done: int | None = None
    total: int | None = None
    bytes_before: int | None = None
    bytes: int | None = None
    seconds: float | None = None

    @property
    def is_running(self) -> bool:
        return self.state == "compacting"


class StartCompaction(AdminCall[Compaction]):
    """Begin to free this node's unused disk space."""

    syntax = "KV.COMPACT START"
    is_repeatable = may_be_relayed = True


class ShowCompaction(AdminCall[Compaction]):
    """Show the progress."""

    syntax = "KV.COMPACT STATUS"
    need = Need.ADMIN
    may_be_relayed = True
