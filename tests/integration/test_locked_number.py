"""With locks and their fencing tokens, no increment of a shared file is lost, whichever processes are killed or
suspended."""

from pathlib import Path

import pytest

from tests.integration.locked_number import LockTrial
from tests.support.processes.cluster import Cluster

pytestmark = [pytest.mark.integration, pytest.mark.slow]

CLIENTS = 12


def test_a_counter_protected_by_a_lock_loses_no_increment(cluster: Cluster, tmp_path: Path) -> None:
    story = LockTrial(cluster, tmp_path / "number", CLIENTS)
    story.run(troubles=25)
    assert story.lost == 0
    assert 0 <= story.unreported <= story.happened["clients killed"] + CLIENTS
    assert story.happened["tokens refused"] and story.happened["nodes killed"], story.happened
