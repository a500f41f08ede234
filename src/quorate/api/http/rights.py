"""The right that each route requires. A route that is missing here requires an admin, and fails a test.

The right is checked before the handler runs, so a refusal reveals nothing about what a bucket holds.
"""

from __future__ import annotations

from typing import Final

from quorate.data.rights import Need

NEEDS: Final[dict[str, Need]] = {
    **dict.fromkeys(("getValue", "getCell", "listKeys", "getRange", "getBucket", "getWhere"), Need.READ),
    **dict.fromkeys(("putValue", "deleteValue", "putCell", "deleteCell", "addToCell", "addToValue"), Need.WRITE),
    **dict.fromkeys(("listEntries", "getEntry"), Need.READ),
    "editEntry": Need.WRITE,
    **dict.fromkeys(("listIndexes", "queryIndex", "getChanges"), Need.READ),
    **dict.fromkeys(("putIndex", "deleteIndex", "putFeed", "deleteFeed"), Need.ACTION),
    "transact": Need.WRITE,  # Its handler also checks the buckets that the body names.
    **dict.fromkeys(("listBuckets", "findEntries"), Need.NOTHING),  # They list only what the user may read.
    "runCommands": Need.NOTHING,  # The Redis server checks each command.
    **dict.fromkeys(("getDefaults", "getRing", "metrics", "openapi"), Need.NOTHING),
    # The page gets its data from other routes.
    **dict.fromkeys(("root", "ui", "dashboard", "dashboardFile"), Need.NOTHING),
    **dict.fromkeys(("getCluster", "getStaleness", "getMembers", "getTransfers", "getHints"), Need.ADMIN),
    **dict.fromkeys(("getRepair", "getLocal", "getTop", "getHistory"), Need.ADMIN),
    **dict.fromkeys(("putBucket", "deleteBucket", "putDefaults", "actLocally"), Need.ACTION),
    **dict.fromkeys(("join", "leave", "replace", "weight", "relocate", "repair", "abort", "force"), Need.ACTION),
}
"""The required right, by the route's name. `READ` and `WRITE` refer to the bucket in the route's path."""
