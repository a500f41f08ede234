"""Decides what a restore does with one key. This module does no IO.

With a history, a window selects the keys that differ between its ends. Without one, only the time of each key's last
write is known, and a string's TTL in an always-writable bucket changes without a write, and so without a time.
"""

from enum import Enum
from typing import Literal, NamedTuple

from quorate.cli.recovery.saved_keys import SavedKey
from quorate.cli.selection.time_window import TimeWindow
from quorate.data.typed.key_states import KeyState

Action = Literal["overwrite", "recreate", "delete", "equal", "expired", "left"]


class Reason(Enum):
    """Why a selected key is left."""

    CHANGED_AGAIN = "changed again after the window"
    OLD_VALUE_EXPIRED = "whose old value has expired (--expired-ttl restores it)"
    UNDATED_DELETE = "deleted at an unknown time, as by a flush or before `grace`"
    UNDATED_TTL = "with another TTL, or expired early, at an unknown time"
    IN_BACKUP = "whose write is in the backup too"
    MAY_BE_MISSING = "absent from an incomplete backup"
    NOT_LOADED = "whose old value has just expired, or could not be loaded"


class Step(NamedTuple):
    action: Action
    reason: Reason | None = None
    kept_expiry_ms: int | None = None
    """If the key keeps its present TTL, its `own_expiry_ms`."""


def return_to(old: SavedKey, present: KeyState, revives: bool) -> Step:
    """Return the key to `old`, whatever has happened since. `revives` is true with --expired-ttl."""
    if not old.state.exists:
        return Step("delete" if present.exists else "equal")
    if old.has_expired and present.digest == old.state.digest:
        return Step("equal" if revives else "expired")
    if old.has_expired and not revives:
        return Step("left", Reason.OLD_VALUE_EXPIRED) if present.exists else Step("expired")
    if present.holds_same(old.state):
        return Step("equal")
    return Step("overwrite" if present.exists else "recreate")


def undo_window(old: SavedKey, end: SavedKey, present: KeyState, revives: bool) -> Step:
    """Return the key to `old`, unless its value has changed since the window's `end`. A later TTL stays."""
    if present.digest == end.state.digest and present.own_expiry_ms != end.state.own_expiry_ms and old.state.exists:
        is_equal = present.digest == old.state.digest
        return Step("equal") if is_equal else Step("overwrite", kept_expiry_ms=present.own_expiry_ms)
    if present.digest == end.state.digest or (end.has_expired and not present.exists):
        return return_to(old, present, revives)
    if present.digest == old.state.digest:
        return Step("equal")
    return Step("expired") if old.has_expired and not present.exists else Step("left", Reason.CHANGED_AGAIN)


def undo_last_write(old: SavedKey, present: KeyState, window: TimeWindow, revives: bool) -> Step | None:
    """Return the key to `old` if it was last written in `window`. None if the window does not select it.

    The reasons `UNDATED_DELETE` and `CHANGED_AGAIN` mean only that the key may have been written in the window.
    """
    step, is_missed = return_to(old, present, revives), old.state.exists and not old.has_expired
    if present.exists and present.time == old.state.time:
        if not present.holds_same(old.state):
            return Step("left", Reason.UNDATED_TTL)
        return Step("left", Reason.IN_BACKUP) if window.includes(present.time) else None
    if window.includes(present.time):
        return step
    if is_missed and not present.time:
        return Step("left", Reason.UNDATED_DELETE)
    # The tombstone of a key that has expired early, or was evicted, is dated one tick after its value.
    if is_missed and not present.exists and present.time <= old.state.time + 1:
        return Step("left", Reason.UNDATED_TTL)
    if window.ends_before(present.time):
        return step if step.action in ("equal", "expired") else Step("left", Reason.CHANGED_AGAIN)
    return None
