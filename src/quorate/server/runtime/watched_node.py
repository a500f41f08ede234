"""A node that also reports to its process."""

from __future__ import annotations

from collections.abc import Callable

from quorate._process import collect_young_objects
from quorate.node.node import Node


class WatchedNode(Node):
    """A node that notifies its process when a peer connects or disconnects, or refuses it permanently."""

    on_peers_changed: Callable[[], None] = staticmethod(lambda: None)
    on_refused: Callable[[str], None] = staticmethod(lambda reason: None)

    def start(self, ready: Callable[[], None]) -> None:
        self.storage.pages.on_rows_cached = collect_young_objects
        super().start(ready)

    def on_introduced(self, member: int) -> None:
        super().on_introduced(member)
        self.on_peers_changed()

    def on_disconnected(self, member: int) -> None:
        super().on_disconnected(member)
        self.on_peers_changed()

    def on_removed(self, reason: str) -> None:
        super().on_removed(reason)
        self.on_refused(reason)

    def on_displaced(self, reason: str) -> None:
        super().on_displaced(reason)
        self.on_refused(reason)
