"""Real nodes whose files are damaged heal without an operator, and never answer wrongly."""

import random
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from quorate.adapters.storage.high_water_mark import high_water_mark_file
from quorate.adapters.storage.salvage import LOST_WRITES_FILE_NAME
from quorate.base.errors import QuorateError
from quorate.cli.connections.link import Link
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, MakeCluster, run_cli
from tests.support.processes.patience import retry_until_success
from tests.unit.adapters.damaged_files import damage_file

pytestmark = pytest.mark.integration

SEEDED_RANDOM = random.Random(1)
VALUES = {f"{bucket}:{number}": SEEDED_RANDOM.randbytes(1_000) for bucket in ("b", "decided") for number in range(100)}


def wait_until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 2 * EVENT_TIMEOUT_S
    while True:
        with suppress(QuorateError):
            if holds():
                return
        assert time.monotonic() < deadline
        time.sleep(0.1)


def fill_and_stop_n1(cluster: Cluster) -> Path:
    """Write `VALUES`, and stop n1. Returns its store."""
    retry_until_success(cluster, "bucket", "set", "decided", "conflicts=none")
    with Link(cluster.address()) as link:
        for name, value in VALUES.items():
            wait_until(lambda: link.command("SET", name, value))  # noqa: B023 - it is called at once
    assert cluster.node(1).terminate() == 0
    return cluster.plan.data_path(cluster.members[0]) / "store"


def table_files(store: Path) -> list[Path]:
    """Return the store's table files, smallest first. The largest one holds the records."""
    return sorted(store.glob("rocksdb/*.sst"), key=lambda table: table.stat().st_size)


def read_values_at_n1(cluster: Cluster) -> dict[str, Any]:
    """What n1 answers, without the keys for which it reports an error."""
    found = {}
    with Link(cluster.address()) as link:
        for name in VALUES:
            with suppress(QuorateError):
                found[name] = link.command("GET", name)
    assert found.items() <= VALUES.items()
    return found


def reported_store_damage(cluster: Cluster) -> str:
    with Link(cluster.address()) as link:
        return str(link.document("KV.STATUS")["members"][0]["report"]["store_damage"])


def test_a_node_with_damaged_records_and_lost_metadata_is_repaired_from_its_peers(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    store = fill_and_stop_n1(cluster)
    *others, records = table_files(store)
    damage_file(records, "flip")
    for table in others:
        table.unlink()
    cluster.node(1).start()
    cluster.node(1).wait_for("ready")
    wait_until(
        lambda: (
            read_values_at_n1(cluster) == VALUES
            and not (store / "damaged").exists()
            and not reported_store_damage(cluster)
        )
    )
    cluster.node(2).kill()
    wait_until(lambda: read_values_at_n1(cluster) == VALUES)
    with Link(cluster.address()) as link:
        wait_until(lambda: link.command("SET", "decided:0", "n1 votes again"))


def test_a_damaged_single_node_serves_intact_keys_and_does_not_report_lost_ones_as_absent(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(1)
    store = fill_and_stop_n1(cluster)
    damage_file(table_files(store)[-1], "flip")
    cluster.node(1).start()
    wait_until(lambda: read_values_at_n1(cluster) and (store / "damaged").exists())
    wait_until(lambda: "may be lost" in reported_store_damage(cluster))
    wait_until(lambda: len(read_values_at_n1(cluster)) > len(VALUES) - 20)
    lost = VALUES.keys() - read_values_at_n1(cluster).keys()
    assert lost
    shutil.rmtree(store / "damaged")
    wait_until(lambda: not reported_store_damage(cluster))
    with Link(cluster.address()) as link:
        wait_until(lambda: None in [link.command("GET", name) for name in lost])


@pytest.mark.parametrize("how", ["flip", "cut", "delete"])
def test_a_lone_node_serves_no_stale_value_until_the_operator_accepts_its_lost_writes(
    make_cluster: MakeCluster, how: str
) -> None:
    cluster = make_cluster(1)
    store = fill_and_stop_n1(cluster)
    cluster.node(1).start()
    cluster.node(1).wait_for("ready")
    with Link(cluster.address()) as link:
        for name, value in VALUES.items():
            wait_until(lambda: link.command("SET", name, value))  # noqa: B023 - it is called at once
    cluster.node(1).kill()
    written_ns = high_water_mark_file(store).stat().st_mtime_ns
    wait_until(lambda: time.time_ns() > written_ns + 20_000_000)  # File timestamps have a coarse resolution.
    damage_file(max(store.glob("rocksdb/*.log")), how)
    for _ in range(2):
        done = run_cli("start", "--data", str(store.parent))
        assert done.returncode == 1 and LOST_WRITES_FILE_NAME in done.stderr.decode()
    (store / LOST_WRITES_FILE_NAME).unlink()
    cluster.node(1).start()
    wait_until(lambda: read_values_at_n1(cluster) == VALUES)
