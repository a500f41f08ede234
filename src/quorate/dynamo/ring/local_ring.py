"""The ring that this node uses, and what the node does when a peer uses another version of it."""

from collections.abc import Callable
from typing import Protocol

from quorate.dynamo.ring.view import ClusterView


class VersionedRequest(Protocol):
    """A request that carries its sender's ring version."""

    @property
    def ring_version(self) -> int: ...


class LocalRing:
    """A ring that never changes. `metadata.current_ring.CurrentRing` extends it with membership changes."""

    def __init__(self, view: ClusterView) -> None:
        self.view = view

    @property
    def position(self) -> tuple[int, int]:
        """The key by which rings are ordered: (how many rings `quorate force` has imposed, this ring's version)."""
        return 0, self.view.version

    @property
    def why_not_serving(self) -> str:
        """The error for clients while `view.serves` is false."""
        return "this node is not serving requests yet; try again, or use another node"

    def admits(self, member: int, message: VersionedRequest, age_ms: float) -> bool | None:
        """Decide what to do with a request whose ring version differs from this node's.

        False means: reject it as stale. None means: do not answer, because a subclass will deliver the request again
        once this node has the sender's newer ring.
        """
        return False

    def when_newer(self, version: int, go_on: Callable[[], None]) -> None:
        """Call `go_on` once this node uses a ring newer than `version`. For a fixed ring, that may be never."""
        if self.view.version > version:
            go_on()

    def ask(self, member: int, wanted: int = 0) -> None:
        """Request the newer ring that `member` has. It does nothing here, because this ring never changes."""
