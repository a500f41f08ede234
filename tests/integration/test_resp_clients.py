"""Unmodified Redis clients work with a real cluster.

Those that are not installed are skipped, with the reason. tests/smoke has redis-py on a healthy cluster.
"""

from pathlib import Path
from typing import Any

import pytest
from redis.cluster import RedisCluster

from tests.integration.other_clients import output_of, provide_ioredis
from tests.support.processes.cluster import Cluster

pytestmark = [pytest.mark.integration, pytest.mark.foreign]

NODES = 3
PROTOCOLS = [2, 3]


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_redis_py_continues_when_a_node_dies(cluster: Cluster, protocol: int) -> None:
    with RedisCluster(host="127.0.0.1", port=cluster.port(1), protocol=protocol, socket_timeout=5) as client:
        for i in range(100):
            client.set(f"carts:{i}", i)
        cluster.node(2).kill()
        for i in range(100):
            assert client.get(f"carts:{i}") == str(i).encode()
            assert client.set(f"carts:{i}", -i)
        slots: Any = client.execute_command("CLUSTER SLOTS", target_nodes=client.get_node_from_key("carts:1"))
        ports = {int(primary[1]) for primary in (entry["primary"] for entry in slots.values())}
        assert ports == {cluster.port(1), cluster.port(3)}


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_redis_cli_works_unchanged(shared_cluster: Cluster, protocol: int) -> None:
    cli: tuple[str | int, ...] = ("redis-cli", f"-{protocol}", "-c", "-p", shared_cluster.port(1))
    key = f"cli{protocol}:k"
    assert output_of(*cli, "SET", key, "value") == "OK\n"
    assert output_of(*cli, "GET", key) == "value\n"
    assert output_of(*cli, "EXPIRE", key, 100) == "1\n"
    assert output_of(*cli, "KV.GET", key).splitlines()[1] == "value"
    assert output_of(*cli, "DEL", key) == "1\n"
    assert output_of(*cli, "GET", key) == "\n"
    assert "'SWAPDB' is not supported" in output_of(*cli, "SWAPDB", key)


def test_redis_cli_cluster_check_reports_that_all_slots_are_covered(shared_cluster: Cluster) -> None:
    report = output_of("redis-cli", "--cluster", "check", f"127.0.0.1:{shared_cluster.port(2)}")
    assert "All nodes agree about slots configuration" in report
    assert "All 16384 slots covered" in report


def test_redis_benchmark_works_unchanged(shared_cluster: Cluster) -> None:
    report = output_of(
        *("redis-benchmark", "--cluster", "-p", shared_cluster.port(1), "-t", "set,get"),
        *("-n", 2000, "-c", 10, "-P", 4, "-d", 500, "-r", 1000, "--csv"),
    )
    assert '"SET"' in report
    assert '"GET"' in report
    assert "rror" not in report


NODE_SCRIPT = """
const Redis = require('ioredis');
const assert = require('assert');
(async () => {
  const client = new Redis.Cluster([{host: '127.0.0.1', port: Number(process.argv[2])}]);
  assert.equal(await client.set('node:k', 'value'), 'OK');
  assert.equal(await client.get('node:k'), 'value');
  assert.equal(await client.expire('node:k', 100), 1);
  assert.equal(await client.del('node:k'), 1);
  assert.equal(await client.get('node:k'), null);
  const context = await client.call('KV.PUT', 'node:s', 'one');
  await client.call('KV.PUT', 'node:s', 'two', 'CTX', context);
  const [, siblings] = await client.call('KV.GET', 'node:s');
  assert.deepEqual(siblings.map(sibling => sibling[0]), ['two']);
  for (let i = 0; i < 100; i++) await client.set('node:' + i, i);
  client.disconnect();
  console.log('done');
})().catch(error => { console.error(error); process.exit(1); });
"""


def test_ioredis_works_unchanged(shared_cluster: Cluster, tmp_path: Path) -> None:
    provide_ioredis(tmp_path)
    script = tmp_path / "client.js"
    script.write_text(NODE_SCRIPT)
    assert output_of("node", str(script), shared_cluster.port(1)) == "done\n"
