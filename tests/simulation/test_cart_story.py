"""Removed articles stay removed while days pass, tombstones are collected, and a disk is restored."""

import subprocess
import sys

import pytest

from tests.support.processes.cluster import EVENT_TIMEOUT_S


def run_story() -> str:
    command = [sys.executable, "-m", "tests.simulation.cart_story"]
    done = subprocess.run(command, capture_output=True, timeout=EVENT_TIMEOUT_S, check=False, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow
def test_a_shopping_cart_keeps_all_changes_through_the_scripted_faults() -> None:
    """An article is removed, and then the whole cart is deleted, each while a replica is away. After the tombstone is
    collected everywhere, that replica is restored from an old copy of its disk. No removed article may reappear."""
    output = run_story()
    told = {line.split("  ")[0]: line for line in output.splitlines()}
    both = told["Her phone adds 2 eggs, and her laptop 4, at the same moment."]
    assert "cart: 12 eggs, 1 milk" in both
    assert not told["She removes the milk. Hints for n3 are stored."].endswith("hints: 0")
    assert told["After 13 hours, the other replicas have taken the hints."].endswith("hints: 0")
    assert "cart: 12 eggs  " in told["n3 returns with milk on its disk. The milk stays removed."]
    waiting = told["After two days, the tombstone stays, because n3 is down."]
    assert "on disk: n1 n2 n3" in waiting, "nothing is collected while one replica is away"
    collected = told["All nodes have confirmed the delete, so the tombstone is gone."]
    assert "on disk: -" in collected
    assert "tombstones were removed while it was offline. 1 of " in output
    restored = told["n3 is restored from the old copy. The cart stays empty."]
    assert "cart: empty" in restored and "on disk: -" in restored
    assert output.splitlines()[-1] == "Nothing was lost, and nothing came back."
