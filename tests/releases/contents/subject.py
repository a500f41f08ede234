"""The base class of the features whose sample data `Contents` stores and checks."""

from pathlib import Path

from tests.releases.deployment import Deployment
from tests.releases.installed import Release

BUCKET_OF_EACH_KIND = ("types", "locks")
"""An always-writable bucket and a `conflicts=none` bucket."""


class StoredFeature:
    """Stores sample data for one feature, and checks it later."""

    level: int
    """The lowest feature level at which a release can store this feature's data."""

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
