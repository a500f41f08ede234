"""Real nodes whose files are damaged heal without an operator, and never answer wrongly."""

from __future__ import annotations

import random
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from quorate.adapters.storage.high_water_mark import high_water_mark_file
from quorate.adapters.storage.salvage import LOST_WRITES_NAME
from quorate.base.errors import QuorateError
from quorate.cli.connections.link import Link
from tests.conftest import EVENT_TIMEOUT_S, Cluster, MakeCluster, run_cli
from tests.patience import retry_until_success
from tests.unit.adapters.damaged_files import damage_file

pytestmark = pytest.mark.integration

NOISE = random.Random(1)
VALUES = {f"{bucket}:{number}": NOISE.randbytes(1_000) for bucket in ("b", "decided") for number in range(100)}


def until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 2 * EVENT_TIMEOUT_S
    while True:
        with suppress(QuorateError):
            if holds():
                return
        assert time.monotonic() < deadline
        time.sleep(0.1)


def filled(cluster: Cluster) -> Path:
    """Write `VALUES`, and stop n1. Returns its store."""
    retry_until_success(cluster, "bucket", "set", "decided", "conflicts=none")
    with Link(cluster.address()) as link:
        for name, value in VALUES.items():
            until(lambda: link.command("SET", name, value))  # noqa: B023 - it is called at once
    assert cluster.node(1).terminate() == 0
    return cluster.plan.data_path(cluster.members[0]) / "store"


def table_files(store: Path) -> list[Path]:
    """Return the store's table files, smallest first. The largest one holds the records."""
    return sorted(store.glob("rocksdb/*.sst"), key=lambda table: table.stat().st_size)


def answers(cluster: Cluster) -> dict[str, Any]:
    """What n1 answers, without the keys for which it reports an error."""
    found = {}
    with Link(cluster.address()) as link:
        for name in VALUES:
            with suppress(QuorateError):
                found[name] = link.command("GET", name)
    assert found.items() <= VALUES.items()
    return found


def notice(cluster: Cluster) -> str:
    with Link(cluster.address()) as link:
        return str(link.document("KV.STATUS")["members"][0]["report"]["store_damage"])


def test_a_node_with_damaged_records_and_lost_metadata_is_repaired_from_its_peers(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    store = filled(cluster)
    *others, records = table_files(store)
    damage_file(records, "flip")
    for table in others:
        table.unlink()
    cluster.node(1).start()
    cluster.node(1).wait_for("ready")
    until(lambda: answers(cluster) == VALUES and not (store / "damaged").exists() and not notice(cluster))
    cluster.node(2).kill()
    until(lambda: answers(cluster) == VALUES)
    with Link(cluster.address()) as link:
        until(lambda: link.command("SET", "decided:0", "n1 votes again"))


def test_a_damaged_single_node_serves_intact_keys_and_does_not_report_lost_ones_as_absent(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(1)
    store = filled(cluster)
    damage_file(table_files(store)[-1], "flip")
    cluster.node(1).start()
    until(lambda: answers(cluster) and (store / "damaged").exists())
    until(lambda: "may be lost" in notice(cluster))
    until(lambda: len(answers(cluster)) > len(VALUES) - 20)
    lost = VALUES.keys() - answers(cluster).keys()
    assert lost
    shutil.rmtree(store / "damaged")
    until(lambda: not notice(cluster))
    with Link(cluster.address()) as link:
        until(lambda: None in [link.command("GET", name) for name in lost])


@pytest.mark.parametrize("how", ["flip", "cut", "delete"])
def test_a_lone_node_serves_no_stale_value_until_the_operator_accepts_its_lost_writes(
    make_cluster: MakeCluster, how: str
) -> None:
    cluster = make_cluster(1)
    store = filled(cluster)
    cluster.node(1).start()
    cluster.node(1).wait_for("ready")
    with Link(cluster.address()) as link:
        for name, value in VALUES.items():
            until(lambda: link.command("SET", name, value))  # noqa: B023 - it is called at once
    cluster.node(1).kill()
    written_ns = high_water_mark_file(store).stat().st_mtime_ns
    until(lambda: time.time_ns() > written_ns + 20_000_000)  # File timestamps have a coarse resolution.
    damage_file(max(store.glob("rocksdb/*.log")), how)
    for _ in range(2):
        done = run_cli("start", "--data", str(store.parent))
        assert done.returncode == 1 and LOST_WRITES_NAME in done.stderr.decode()
    (store / LOST_WRITES_NAME).unlink()
    cluster.node(1).start()
    until(lambda: answers(cluster) == VALUES)
