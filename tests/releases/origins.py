"""The kinds of cluster that users of the releases can have."""

from __future__ import annotations

from typing import NamedTuple

from quorate.base.feature_level import FEATURE_LEVEL_MIN
from tests.releases.installed import FIFTH, FIRST, FOURTH, PREVIOUS, SECOND, SEVENTH, SIXTH, THIRD, Release


class Origin(NamedTuple):
    """A cluster that the release `founder` created, and that now runs `release` at the feature level `level`."""

    release: Release
    level: int
    founder: Release

    @property
    def needs_full_stop(self) -> bool:
        return self.level < FEATURE_LEVEL_MIN

    def __str__(self) -> str:
        return f"{self.release} at level {self.level}"


CLUSTER_ORIGINS = [
    Origin(FIRST, 1, FIRST),
    Origin(SECOND, 1, SECOND),
    Origin(THIRD, 1, SECOND),
    Origin(THIRD, 2, FIRST),
    Origin(THIRD, 9, THIRD),
    Origin(FOURTH, 9, THIRD),
    Origin(FOURTH, 10, FOURTH),
    Origin(FIFTH, 10, FOURTH),
    Origin(FIFTH, 11, FIFTH),
    Origin(SIXTH, 11, FIFTH),
    Origin(SIXTH, 12, SIXTH),
    Origin(SEVENTH, 12, SIXTH),
    Origin(SEVENTH, 13, SEVENTH),
    Origin(PREVIOUS, 13, SEVENTH),
    Origin(PREVIOUS, 14, PREVIOUS),
]
