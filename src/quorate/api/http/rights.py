"""Which right each call needs. A call that is missing here needs an admin, and fails a test.

A call is refused before its handler runs, so the answer does not depend on what a bucket holds.
"""

from __future__ import annotations

from typing import Any, Final

from quorate.api.http.problems import Problem
from quorate.api.http.routing import Route
from quorate.base.errors import Forbidden
from quorate.data.rights import Need, require
from quorate.node.users.users import Account

NEEDS: Final[dict[str, Need]] = {
    **dict.fromkeys(("getValue", "getCell", "listKeys", "getRange", "getBucket", "getWhere"), Need.READ),
    **dict.fromkeys(("putValue", "deleteValue", "putCell", "deleteCell", "addToCell", "addToValue"), Need.WRITE),
    **dict.fromkeys(("listEntries", "getEntry"), Need.READ),
    "editEntry": Need.WRITE,
    **dict.fromkeys(("listIndexes", "queryIndex", "getChanges"), Need.READ),
    **dict.fromkeys(("putIndex", "deleteIndex", "putFeed", "deleteFeed"), Need.ACTION),
    "transact": Need.WRITE,  # Its handler also checks the buckets that the body names.
    "listBuckets": Need.NOTHING,  # It lists those that the user may read.
    **dict.fromkeys(("getDefaults", "getRing", "metrics", "openapi"), Need.NOTHING),
    **dict.fromkeys(("root", "ui", "dashboard", "dashboardFile"), Need.NOTHING),  # What it shows are calls again.
    **dict.fromkeys(("getCluster", "getStaleness", "getMembers", "getTransfers", "getHints"), Need.ADMIN),
    **dict.fromkeys(("getRepair", "getLocal", "getTop", "getHistory"), Need.ADMIN),
    **dict.fromkeys(("putBucket", "deleteBucket", "putDefaults", "actLocally"), Need.ACTION),
    **dict.fromkeys(("join", "leave", "replace", "weight", "relocate", "repair", "abort", "force"), Need.ACTION),
}
"""By the route's name. `READ` and `WRITE` are of the bucket in its path."""


def need_of(route: Route) -> Need:
    return NEEDS.get(route.name, Need.ADMIN)


def check_right(need: Need, account: Account, path: dict[str, Any]) -> None:
    """Raise a `Problem` if the user lacks the right to a call with these parameters in its path."""
    try:
        require(account, need, path.get("bucket", b""))
    except Forbidden as error:
        raise Problem("forbidden", str(error)) from None
