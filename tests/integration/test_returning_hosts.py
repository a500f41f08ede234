"""A host returns with all its members after losing its disk, and its copy can become part of another cluster."""

import json
import shutil
from contextlib import ExitStack, closing

import pytest

from tests.support.processes.cluster import free_base_port, run_cli
from tests.support.processes.hosts import ServiceHost, running_hosts
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.integration]


def rebuild(host, /, **settings):
    host.process.terminate()
    shutil.rmtree(host.data)
    host.configure(**settings)
    host.process.start()
    host.wait_ready()


@pytest.mark.parametrize("way", ["peers", pytest.param("cluster", marks=pytest.mark.slow)])
def test_hosts_return_as_themselves_with_other_numbers_of_workers(tmp_path, way):
    keys = [f"k{number}" for number in range(30)]
    with running_hosts(tmp_path, (1, 1, 3), conflicts="none") as (h1, h2, h3):
        settings = {} if way == "peers" else {"peers": [], "cluster": str(h1.data / "cluster.json")}
        with h1.redis() as client:
            client.mset(dict.fromkeys(keys, 1))

        rebuild(h3, workers=1, **settings)
        assert [h3.get("/readyz", worker)[0] for worker in (1, 2, 3)] == [200] * 3

        rebuild(h2, workers=2, host="another-machine", **settings)
        eventually("h2 is renamed", lambda: h1.names("members") == ["h1", "h2.1", "h3.1", "h3.2", "h3.3"])

        def waiting():
            return [(one["name"], one["host"]) for one in json.loads(h1.cli("members", "--json"))["candidates"]]

        eventually("its other worker waits", lambda: waiting() == [("h2.2", "h2")])
        assert "restarting it" not in h2.process.log()
        h1.process.terminate()
        with h3.redis() as client:
            assert client.mget(keys) == [b"1"] * len(keys)


@pytest.mark.parametrize("first_workers", [2, pytest.param(1, marks=pytest.mark.slow)])
def test_the_detached_copy_of_a_host_runs_beside_its_original(tmp_path, first_workers):
    (tmp_path / "copy").mkdir()
    with ExitStack() as stack:
        host = stack.enter_context(closing(ServiceHost(tmp_path, "h1", free_base_port(), partitions=16)))
        copy = stack.enter_context(closing(ServiceHost(tmp_path / "copy", "h1", free_base_port(), secret="")))
        detach = ("detach", "--as", "staging", "--yes", "--peer", f"h1=127.0.0.1:{copy.port + 201}", "--data")
        for workers in range(first_workers, 3):
            host.configure(workers=workers)
            host.process.start()
            host.wait_ready()
            if workers > first_workers:
                eventually("the new worker waits", lambda: host.names("candidates"))
                host.cli("join", "h1", "--yes")
            host.cli("put", "carts", "alice", "milk")
            assert b"in use" in run_cli(*detach, str(host.data)).stderr
            host.process.terminate()
        shutil.copytree(host.data, copy.data)
        for _ in range(2):
            assert run_cli(*detach, str(copy.data)).stdout.startswith(b"h1 in ")
        assert not any("ab" * 16 in file.read_text() for file in copy.data.rglob("*.json")), "the original's secret"
        for one in (host, copy):
            one.process.start()
            one.wait_ready(workers=2)
        host.cli("delete", "carts", "alice")
        assert copy.cli("get", "carts", "alice") == "milk"
