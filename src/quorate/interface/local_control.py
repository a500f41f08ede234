"""The interface for injecting faults into a cluster that runs on one machine.

The supervisor process, `quorate up`, can pause, kill, cut off, wipe and add nodes. A client sends such a request to any
of these nodes, which forwards it to the supervisor. Nodes that were started in any other way do not support this.
"""

from collections.abc import Callable
from typing import Literal, Protocol, get_args

import msgspec

LocalAction = Literal["pause", "resume", "kill", "start", "cut", "heal", "wipe", "add"]
LocalState = Literal["starting", "running", "paused", "cut", "ended"]
ACTIONS: tuple[str, ...] = get_args(LocalAction)
ORDER_TIMEOUT_S = 60
"""How long the nodes of `quorate.local()` may take to carry out an `Order`."""

ALLOWED_ACTIONS_BY_STATE: dict[str, tuple[str, ...]] = {
    "starting": ("kill",),
    "running": ("pause", "kill", "cut", "wipe"),
    "paused": ("resume", "kill"),
    "cut": ("heal", "kill"),
    "ended": ("start",),
}
"""The actions that are allowed in each state of a node. `wipe` restarts it with an empty disk. `add` takes a new
name, and starts a node that waits to join."""


class LocalRequest(msgspec.Struct, frozen=True):
    """An action that a client has requested, and when."""

    action: LocalAction
    unix_ms: int


class LocalNode(msgspec.Struct, frozen=True, omit_defaults=True):
    """The name and state of a node that runs on this machine."""

    name: str
    state: LocalState
    request: LocalRequest | None = None
    """The last action on this node, if any. It distinguishes a deliberate fault from a real one."""


class LocalNodes(msgspec.Struct, frozen=True):
    """All nodes that `quorate up` has started together. Empty if this node was started in another way."""

    nodes: list[LocalNode]


class LocalRefusal(msgspec.Struct, frozen=True):
    """The reason why an action was not carried out."""

    kind: Literal["unknown", "refused", "unavailable"]
    """`unknown`: no such node. `refused`: not allowed now or from here. `unavailable`: the supervisor does not
    answer."""
    message: str


class LocalControl(Protocol):
    """A node's connection to the `quorate up` process that started it."""

    def nodes(self, reply: Callable[[LocalNodes | LocalRefusal], None]) -> None: ...

    def act(self, node: str, action: LocalAction, reply: Callable[[LocalNodes | LocalRefusal], None]) -> None:
        """Apply `action` to a node, and reply with the new states of all nodes."""


class Order(msgspec.Struct, frozen=True):
    """A request from `quorate.local()` to its supervisor. The first request is always `start`. Only that action uses
    the fields `parent`, `nodes`, `as_redis` and `data`.
    """

    id: int
    do: Literal["start", "kill", "restart", "partition", "heal", "reset"]
    """The action to carry out."""
    names: tuple[str, ...] = ()
    """The nodes that the action applies to."""
    parent: int = 0
    """The id of the process that the cluster must not outlive."""
    nodes: int | None = None
    as_redis: bool = False
    data: str = ""


class LocalAddresses(msgspec.Struct, frozen=True):
    """The addresses of a local node's Redis and HTTP ports."""

    client: str
    http: str


class Reply(msgspec.Struct, frozen=True):
    """The supervisor's reply to the order `id`: the cluster's nodes, or an error."""

    id: int
    nodes: dict[str, LocalAddresses] = {}
    password: str = ""
    error: str = ""
    error_type: str = ""
    supervisor: int = 0
    """The id of the supervisor's process."""
