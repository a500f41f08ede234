"""What the parts of `Contents` have in common."""

from __future__ import annotations

from pathlib import Path

from tests.releases.deployment import Deployment
from tests.releases.installed import Release

BUCKET_OF_EACH_KIND = ("types", "locks")
"""An always-writable bucket and a `conflicts=none` bucket."""


class StoredFeature:
    """The stored forms of one feature."""

    level: int
    """The lowest feature level at which a release stores them."""

    def store(self, nodes: Deployment, release: Release) -> None:
        raise NotImplementedError

    def check(self, nodes: Deployment, node: int) -> None:
        raise NotImplementedError

    def renew(self, nodes: Deployment) -> None:
        """Rewrite the data that is kept for only a few seconds."""

    def check_backup(self, nodes: Deployment, folder: Path) -> None:
        """Check the backup in `folder`. `nodes` are a new cluster, which must stay empty."""

    def check_changes(self, nodes: Deployment) -> None:
        """Check that the release's data can be changed."""
