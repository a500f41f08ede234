"""The feature level: the newest formats that the nodes of a cluster may store and send.

The ring carries the level. A node writes nothing that a program of that level cannot read, so old and new programs work
side by side, and a node can go back to its old program. An operator raises the level once all members support the next
one (`node.admin.level_changes`). From then on the handshake refuses older programs, and older programs refuse the
data directories (`server.directory.data_directory`). A level is never lowered, and a new cluster starts at the highest.

    9    Quorate 0.10
    10   Quorate 0.11
    11   Quorate 0.12

No node runs below level 9. `compat` migrates the data directories of lower levels.

To change a stored or sent format: add a level, write the new form only if `ClusterMetadata.level` has reached it, and
keep reading the old form. Programs send the range of levels that they accept as their wire version.
"""

from __future__ import annotations

from typing import Final

FEATURE_LEVEL_MIN: Final = 9
"""The lowest level at which a node runs."""
GROUPS_LEVEL: Final = 10
"""From this level on, replica groups serve `conflicts=none` buckets."""
LEVEL_0_12: Final = 11
"""The level that the messages and formats of Quorate 0.12 need."""
FEATURE_LEVEL_MAX: Final = 11

UPGRADE_ADVICE: Final = (
    "Stop all nodes, then start them with Quorate 0.11 or later. Or upgrade them to 0.10 first, and run `quorate level "
    "raise`"
)
"""The advice in the error for a cluster below `FEATURE_LEVEL_MIN`."""
