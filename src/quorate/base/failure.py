"""Describes a failed request. Nodes send this result to each other, and pass it to the RESP and HTTP servers."""

from __future__ import annotations

from enum import Enum
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from quorate.base.limits import CATCH_UP_PAUSE_MS, CHANGES_MAX, MEMBERS_MAX
from quorate.base.ranges import Body, Count, Reason, Text

FailureKind = Literal["caller", "wrong type", "unavailable", "overloaded", "unknown", "stale"]
INTERNAL_ERROR: Final = "internal error; see the node's log for details"
NOW_ALWAYS_WRITABLE_ERROR: Final = "the bucket has just become always writable"
NOW_CONFLICTS_NONE_ERROR: Final = "the bucket has just changed to conflicts=none"


class Code(Enum):
    """The failures that callers branch on. Nodes send only the message text, so these values must never change."""

    BUCKET_REPLACED = "the bucket has just been deleted or replaced"
    KEY_CHANGED = "the key has changed while the command ran; repeat the command"
    KEY_HELD = "not done: a long script or transaction holds the key; repeat the command"
    KEEPS_CHANGING = "other clients keep changing the data; nothing was taken"
    LOCK_EXPIRED = "another command has taken the key's turn, and nothing was written; repeat the command"
    NO_OBSERVED_RESETS = "the bucket or the feature level has changed since the key was read"
    """A write removes only the increments that were read, but the bucket cannot reset part of a counter."""
    OTHER_SEGMENT = "the key to begin after is in another segment"
    PREPARING = "nothing was done yet: this write needs a pass over the whole collection; repeat it"
    TAKEN_BY_ANOTHER = "another client has taken the data first; nothing was taken"


_CODE_BY_MESSAGE: Final = {code.value: code for code in Code}


class Failure(msgspec.Struct, array_like=True, frozen=True, tag=3, gc=False):
    """Why a request failed. If `kind` is `unknown`, the request may have been done; otherwise it was not.

    The kind `stale` means that the sender used an outdated ring. It never reaches clients.
    """

    kind: FailureKind
    message: Reason
    missing: Annotated[list[Text], Meta(max_length=MEMBERS_MAX)] = []
    """Names of the replicas that did not answer."""
    retry_after_ms: Count = 0
    taken: Annotated[tuple[Body, ...], Meta(max_length=2 * CHANGES_MAX)] = ()
    """The data that a pop or GETDEL with an unknown outcome may have removed
    (`node.available.leases.pending_takes`)."""

    @property
    def code(self) -> Code | None:
        """The `Code` that matches `message`, or None. Callers must branch on this, never on the text."""
        return _CODE_BY_MESSAGE.get(self.message)

    def is_worth_retrying_within(self, left_ms: float) -> bool:
        """True if this failure was caused by replicas that are catching up, and `left_ms` is enough to try again."""
        return self.kind == "unavailable" and self.retry_after_ms == CATCH_UP_PAUSE_MS < left_ms / 3
