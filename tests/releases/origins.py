"""The kinds of cluster that users of the releases can have."""

from typing import NamedTuple

from quorate.base.feature_level import FEATURE_LEVEL_MIN
from tests.releases.installed import (
    CURRENT,
    EIGHTH,
    FIFTH,
    FIRST,
    FOURTH,
    NINTH,
    PREVIOUS,
    SECOND,
    SEVENTH,
    SIXTH,
    THIRD,
    Release,
)


class Origin(NamedTuple):
    """A cluster that the release `founder` created, and that now runs `release` at the feature level `level`."""

    release: Release
    level: int
    founder: Release

    @property
    def needs_full_stop(self) -> bool:
        return self.level < FEATURE_LEVEL_MIN

    @property
    def level_after_restart(self) -> int:
        """The feature level once this version runs the cluster, and before an operator raises it."""
        return max(self.level, FEATURE_LEVEL_MIN)

    @property
    def client(self) -> Release:
        """The oldest client that this version must serve: only the previous release's programs are supported."""
        return PREVIOUS if self.release == PREVIOUS else CURRENT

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
    Origin(EIGHTH, 13, SEVENTH),
    Origin(EIGHTH, 14, EIGHTH),
    Origin(NINTH, 14, EIGHTH),
    Origin(NINTH, 15, NINTH),
    Origin(PREVIOUS, 15, NINTH),
    Origin(PREVIOUS, 16, PREVIOUS),
]
PREVIOUS_LEVEL = CLUSTER_ORIGINS[-1].level
"""The feature level of a cluster that the previous release has created."""
