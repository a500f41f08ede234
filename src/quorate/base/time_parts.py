"""How a slow command has spent its time. `wait_log` works that out."""

from enum import Enum, auto

import msgspec


class Part(Enum):
    QUEUE = auto()
    DISK = auto()
    HOSTS = auto()
    WORK = auto()


class TimeParts(msgspec.Struct, frozen=True):
    """The four parts of a command's duration, as the node of its client has seen them."""

    queue_ms: float = 0.0
    """The wait for this node while it was busy or paused, for earlier commands on the same keys, or for a retry."""
    disk_ms: float = 0.0
    """The wait for this node's disk."""
    hosts_ms: float = 0.0
    """The wait for other nodes, which includes the network, and their queues, disks and work."""
    work_ms: float = 0.0
    """The command's own computation on this node, such as a script's."""
    waited_for: str | None = None
    """The node that has caused most of `hosts_ms`."""

    def in_microseconds(self) -> dict[str, int]:
        parts = {"queue": self.queue_ms, "disk": self.disk_ms, "hosts": self.hosts_ms, "work": self.work_ms}
        return {name: round(1000 * part_ms) for name, part_ms in parts.items()}
