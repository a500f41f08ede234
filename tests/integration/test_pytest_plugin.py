"""The pytest plugin gives each test of an application an empty store, and costs other tests nothing."""

import subprocess
import sys

import pytest

from tests.support.processes.cluster import ENVIRONMENT

pytestmark = pytest.mark.integration

APPLICATION_TESTS = """
import os, pytest

@pytest.mark.parametrize("leaves", ["data", "a killed node", "a closed cluster", "data again"] * 2)
def test_starts_empty(quorate_cluster, quorate_db, leaves):
    assert os.environ["QUORATE_NODE"] == quorate_cluster.address and "QUORATE_PASSWORD" not in os.environ
    assert quorate_db.bucket("visits").counter("all").increment() == 1
    if leaves == "a killed node":
        quorate_cluster.kill()
    if leaves == "a closed cluster":
        quorate_cluster.close()
"""
OPTIONS = """
import pytest, redis

@pytest.fixture
def quorate_options():
    return {"as_redis": True, "nodes": 5}

@pytest.mark.quorate(nodes=2)
def test_a_marker_overrides_the_defaults(quorate_cluster):
    assert list(quorate_cluster.nodes) == ["n1", "n2"]
    assert redis.Redis.from_url(quorate_cluster.redis_url).lpush("jobs", "one") == 1

@pytest.mark.quorate(nodes=2)
def test_fails(quorate_cluster):
    assert False

@pytest.mark.quorate(node=3)
def test_misspelt(quorate_cluster):
    pass
"""


def run_pytest(folder, tests, *options):
    (folder / "test_application.py").write_text(tests)
    (folder / "tmp").mkdir()
    environment = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "QUORATE_PASSWORD": "secret", "TMPDIR": str(folder / "tmp")}
    command = [sys.executable, "-m", "pytest", "-q", "--strict-markers", "-p", "pytest_quorate", *options]
    done = subprocess.run(
        command, cwd=folder, env=ENVIRONMENT | environment, capture_output=True, text=True, check=False
    )
    assert not list((folder / "tmp").glob("quorate-*"))
    return done.stdout + done.stderr


def test_each_test_starts_with_an_empty_store_under_pytest_xdist(tmp_path):
    assert "8 passed in" in run_pytest(tmp_path, APPLICATION_TESTS, "-p", "xdist", "-n", "2")


def test_plugin_options_configure_the_cluster_and_a_failed_test_shows_its_log(tmp_path):
    output = run_pytest(tmp_path, OPTIONS)
    assert "1 failed, 1 passed, 1 error in" in output
    assert "connected with n2" in output and "nodes and as_redis" in output


def test_pytest_runs_that_use_no_cluster_do_not_import_quorate(tmp_path):
    assert "1 passed in" in run_pytest(tmp_path, "import sys\ndef test_it():\n    assert 'quorate' not in sys.modules")


OTHER_CLUSTER = """
import asyncio, pytest, quorate
users = quorate.connect(ADDRESS, timeout_ms=30_000).bucket("isolated")

@pytest.fixture(autouse=True)
def earlier_fixture(request):
    if "quorate_cluster" in request.fixturenames:
        with pytest.raises(quorate.CallerError):
            users.put("ann", 1)

async def write():
    async with quorate.aio.connect(ADDRESS, timeout_ms=30_000) as db:
        await db.bucket("isolated").put("ann", 1)

def test_refused(quorate_db):
    for call in (lambda: users.put_many({"ann": 1}), lambda: asyncio.run(write())):
        with pytest.raises(quorate.CallerError, match="local cluster"):
            call()

def test_without_the_fixture():
    assert not users.get("ann")
"""
SESSION = """
import os, pytest, quorate
assert "QUORATE_NODE" in os.environ
db = quorate.connect(timeout_ms=30_000)

@pytest.mark.parametrize("count", [1, 2])
def test_data_stays(quorate_session_cluster, count):
    db.bucket("visits").counter("all").increment()
    assert quorate_session_cluster.client.bucket("visits").counter("all").get() == count

@pytest.mark.parametrize("step", [
    lambda bucket: bucket.configure(conflicts="none", ttl=60),
    lambda bucket: bucket.index("status").create(),
    lambda bucket: bucket.feed(),
    lambda bucket: bucket.feed(False),
])
def test_a_writer_may_only_repeat_the_setup(quorate_session_cluster, step):
    with quorate.connect(quorate_session_cluster.add_user("shop", write=["orders"]), timeout_ms=30_000) as shop:
        with pytest.raises(quorate.Forbidden):
            step(shop.bucket("orders"))
    shop = quorate_session_cluster.connect(user="shop")
    assert step(db.bucket("orders")) == step(shop.bucket("orders"))
    with pytest.raises(quorate.Forbidden):
        shop.bucket("visits").get("all")
"""


def test_a_test_with_a_local_cluster_cannot_write_to_another_cluster(tmp_path, shared_node):
    output = run_pytest(tmp_path, OTHER_CLUSTER.replace("ADDRESS", repr(shared_node.address(1))))
    assert "\n2 passed in" in output, output


def test_the_sessions_cluster_serves_module_level_clients_and_users_with_limited_rights(tmp_path):
    output = run_pytest(tmp_path, SESSION, "-o", "quorate_session_nodes=1")
    assert "\n6 passed in" in output, output
