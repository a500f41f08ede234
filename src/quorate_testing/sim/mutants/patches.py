"""Replaces parts of the production code temporarily.

`undo` restores everything, even if planting failed half-way. Replacing a missing attribute is an error, so a mutant
whose target was renamed cannot silently do nothing.
"""

from typing import Any

_INHERITED_SENTINEL = object()


class Patches:
    """The replacements that one mutant has made so far."""

    def __init__(self) -> None:
        self._originals: list[tuple[Any, str, Any]] = []

    def replace(self, target: Any, name: str, value: Any) -> Any:
        """Set an attribute of a module or class, and return its old value. Raises `AttributeError` if it does not
        exist."""
        before = getattr(target, name)
        own = vars(target).get(name, _INHERITED_SENTINEL)
        setattr(target, name, value)
        self._originals.append((target, name, own))
        return before

    def undo(self) -> None:
        """Restore all replaced attributes, in reverse order."""
        while self._originals:
            target, name, own = self._originals.pop()
            if own is _INHERITED_SENTINEL:
                delattr(target, name)
            else:
                setattr(target, name, own)
