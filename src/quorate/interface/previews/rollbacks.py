"""Describes what a rollback would hide, and what it cannot bring back."""

from collections.abc import Iterator
from typing import Final

from quorate.base.plain_text import duration_text, keys_text, names_text
from quorate.interface.previews.stakes import Stake
from quorate.interface.undo import RollbackPreview, undo_text

_LOSSES_SHOWN_MAX: Final = 5


def undone_text(preview: RollbackPreview) -> str:
    return f"the {undo_text(preview.undoes)}" if preview.undoes else "the last load or restore"


def missing_keys(preview: RollbackPreview, is_latest: bool = False) -> Iterator[Stake]:
    """Describe the deleted keys that would not return."""
    if preview.flushed_again and not is_latest:  # --latest is refused if a later flush has removed keys.
        yield Stake(f"the latest flush or deletion cannot be undone. The keys are from before {undone_text(preview)}")
    yield from map(Stake, preview.lost[:_LOSSES_SHOWN_MAX])
    if preview.left_out:
        yield Stake(f"these buckets keep no keys from that flush, and stay as they are: {names_text(preview.left_out)}")


def exchanged_keys(preview: RollbackPreview) -> Stake:
    """Describe the keys that would return, and those that they would hide."""
    undo = preview.undoes
    hides_keys = bool(preview.hidden_keys) or not preview.complete
    text = f"undoing {undone_text(preview)} returns {keys_text(preview.returned_keys, preview.complete)}"
    if hides_keys:
        kept = f"For {duration_text((undo.until_ms - undo.at_ms) / 1000)}, a" if undo else "A"
        hidden = keys_text(preview.hidden_keys, preview.complete)
        text += f", and hides all that are live now: {hidden}. {kept} second rollback brings those back"
    return Stake(text, (undone_text(preview), preview.complete), preview.hidden_keys, hides_keys)
