"""Counts the subscribers on other nodes for a script's PUBLISH, which cannot wait for a channel's directory.

If this node has not cached a channel, the run goes on with 0, and is then discarded. The next run gets the counts of
all such channels. There is no third run, because a script may make up new channel names each time. A leader keeps
nothing between two runs, so its next run finds the counts in the node's cache (`leader.runner`).
"""

from functools import partial
from typing import NamedTuple

from quorate.base.steps import Wait
from quorate.data.workspaces.workspace import Workspace
from quorate.interface.notifications.channels import Channels, Counts, Subject, add_up


class CountsName(NamedTuple):
    """Names a script's counts among the listings of its transaction."""

    earlier_effects: int
    """Tells the scripts of one transaction apart."""


class ScriptCounts:
    """The counts on `members` for one run of a script."""

    def __init__(self, channels: Channels, workspace: Workspace, name: CountsName, members: list[int] | None) -> None:
        self._members = members
        self._channels = channels
        self._workspace = workspace
        self._name = name
        self._missing: dict[Subject, None] = {}
        self._fetched: dict[bytes, bytes] = {}

    def of(self, subject: Subject) -> int:
        known: list[Counts] = []
        self._channels.count(subject, known.append)
        if known:
            return add_up(known[0], self._members)
        if not self._missing:
            words = self._workspace.listing(self._name, self._fetch) or []
            self._fetched = dict(zip(words[::2], words[1::2], strict=True))
        self._missing[subject] = None
        return int(self._fetched.get(b"%d%b" % subject, 0))

    async def _fetch(self) -> list[bytes]:
        for subject in self._missing:  # Start all lookups, so that they share messages.
            self._channels.count(subject, lambda count: None)
        words: list[bytes] = []
        for subject in self._missing:
            counts = await Wait[Counts](partial(self._channels.count, subject))
            words += [b"%d%b" % subject, b"%d" % add_up(counts, self._members)]
        return words
