"""The kinds of cluster that users of the releases can have."""

from __future__ import annotations

from typing import NamedTuple

from quorate.base.feature_level import FEATURE_LEVEL_MIN
from tests.releases.installed import FIRST, PREVIOUS, SECOND, Release


class Origin(NamedTuple):
    """A cluster that `release` runs at `level`, after `founder` has created it."""

    release: Release
    level: int
    founder: Release

    @property
    def needs_full_stop(self) -> bool:
        return self.level < FEATURE_LEVEL_MIN

    def __str__(self) -> str:
        return f"{self.release} at level {self.level}"


ORIGINS = [
    Origin(FIRST, 1, FIRST),
    Origin(SECOND, 1, SECOND),
    Origin(PREVIOUS, 1, SECOND),
    Origin(PREVIOUS, 2, FIRST),
    Origin(PREVIOUS, 9, PREVIOUS),
]
