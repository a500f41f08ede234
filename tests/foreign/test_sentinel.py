"""Clients that have the nodes as their Sentinels survive any node's crash and a rolling restart, without a proxy.

The programs are those of `queues/`, and those of `sentinel/`, which have no workers. For each number on its input, a
program in `sentinel/` stores the number, reads it back, and prints "accepted", "wrong" or why it failed.

The programs named `pipelines` send INCR, RPUSH and LPOP together until their input ends. For each pipeline, they print
the pushed and the popped number, or why it failed.
"""

import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

import pytest
import redis

from tests.foreign.installing import install_packages, java_command
from tests.foreign.job_queues import PROGRAMS as QUEUES
from tests.foreign.job_queues import JobQueue, bullmq_command
from tests.foreign.software import CELERY_PACKAGES, DJANGO_REDIS
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, plan_on_free_ports
from tests.support.processes.http_requests import send_http_request
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.integration, pytest.mark.foreign]

CLIENTS = Path(__file__).parent / "sentinel"
NODES = (1, 2, 3)
PASSWORD = "also-for-sentinels"
RECOVERY_S = 3
ROLLING_RESTARTS = 20
REDIS_PY = "redis==8.2.1"

Command = list[str | Path]


def python_command(packages: str, program: Path) -> Command:
    return [install_packages(packages, for_node=False) / "bin" / "python", "-I", program]


def node_redis_command() -> Command:
    return ["node", shutil.copy(CLIENTS / "node_redis.mjs", install_packages("redis@6.4.0", for_node=True))]


def ioredis_command(program: str) -> Command:
    return ["node", shutil.copy(CLIENTS / program, install_packages("ioredis@6.2.0", for_node=True))]


def make_test_case(name: str, command: Callable[[], Command], workers: int, *programs: str) -> object:
    return pytest.param(command, workers, id=name, marks=pytest.mark.needs(*programs))


CASES = [
    make_test_case("celery", lambda: python_command(CELERY_PACKAGES, QUEUES / "celery_jobs.py"), 1),
    make_test_case("bullmq", bullmq_command, 1, "npm"),
    make_test_case("sidekiq", lambda: ["ruby", QUEUES / "sidekiq_jobs.rb"], 1, "sidekiq"),
    make_test_case("django", lambda: python_command(DJANGO_REDIS, CLIENTS / "django_session.py"), 0),
    make_test_case("spring", lambda: [*java_command(CLIENTS), CLIENTS / "SpringSession.java"], 0, "mvn", "java"),
    make_test_case("jedis", lambda: [*java_command(CLIENTS), CLIENTS / "JedisPool.java"], 0, "mvn", "java"),
    make_test_case("node-redis", node_redis_command, 0, "npm"),
    make_test_case("go-redis", lambda: ["go", "run", "-C", CLIENTS / "go_redis", "."], 0, "go"),
]


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    plan = plan_on_free_ports(tmp_path / "data", partitions=64, as_redis=True, password=PASSWORD)
    with closing(Cluster(plan, patient=True, adapt_command=lambda _, words: [*words, "--supervised"])) as cluster:
        monkeypatch.setenv("JOBS_SENTINELS", ",".join(cluster.addresses))
        monkeypatch.setenv("JOBS_PASSWORD", PASSWORD)
        cluster.start()
        wait_until_ready(cluster)
        yield cluster
        sys.stderr.write(cluster.logs())


def wait_until_ready(cluster: Cluster) -> None:
    """Wait until all nodes are ready, as an operator would before the next restart."""
    eventually(
        "all nodes are ready",
        lambda: all(send_http_request(cluster, node, "GET", "/readyz").status == 200 for node in NODES),
    )


def run_one_job(application: JobQueue) -> None:
    """Repeat a request until it succeeds, and wait for its job."""
    ends_s, accepted = time.monotonic() + EVENT_TIMEOUT_S, len(application.accepted)
    while len(application.accepted) == accepted:
        assert time.monotonic() < ends_s, (application.failures[-1], application.logs())
        time.sleep(0.05)
        application.add(1)
    application.wait_for_jobs()


def restart_node(cluster: Cluster, node: int) -> None:
    assert cluster.node(node).terminate() == 0
    cluster.restart(node)
    wait_until_ready(cluster)


@pytest.mark.parametrize(("command", "workers"), CASES)
def test_a_sentinel_client_continues_after_its_node_is_killed(
    cluster: Cluster, tmp_path: Path, command: Callable[[], Command], workers: int
) -> None:
    with closing(JobQueue(command(), [0] * workers, tmp_path)) as application, ThreadPoolExecutor() as pool:
        recoveries_s = []
        for node in NODES:  # Kill every node in turn, so that a client also loses the node that it moved to.
            run_one_job(application)
            killed_s = time.monotonic()
            cluster.node(node).kill()
            run_one_job(application)
            recoveries_s.append(round(time.monotonic() - killed_s, 1))
            cluster.restart(node)
            wait_until_ready(cluster)

        for node in NODES:
            restarting = pool.submit(restart_node, cluster, node)
            while not restarting.done():
                application.add(1)
                time.sleep(0.02)
            restarting.result()
            run_one_job(application)
        print(f"recovered after {recoveries_s} s; failed requests: {application.failures}")
        assert "wrong\n" not in application.failures
        assert max(recoveries_s) <= RECOVERY_S, application.logs()


def test_django_serves_every_request_while_each_node_is_killed(cluster: Cluster, tmp_path: Path) -> None:
    """Django treats a session that it fails to read as missing, so one error could log a user out."""
    with closing(JobQueue(python_command(DJANGO_REDIS, CLIENTS / "django_session.py"), [], tmp_path)) as application:
        for node in NODES * 2:
            application.add(50, meanwhile=cluster.node(node).kill)
            cluster.restart(node)
            wait_until_ready(cluster)
        assert not application.failures


def current_master(cluster: Cluster) -> int:
    with redis.Redis("127.0.0.1", cluster.port(), password=PASSWORD) as client:
        port = client.sentinel_masters()["mymaster"]["port"]
    return next(node for node in NODES if cluster.port(node) == port)


@contextmanager
def failed_node(cluster: Cluster, node: int, fault: str) -> Iterator[None]:
    process = cluster.node(node)
    begin, end = {
        "cut off": (partial(process.set_cut_off, True), partial(process.set_cut_off, False)),
        "killed": (process.kill, partial(cluster.restart, node)),
        "restarted": (process.terminate, partial(cluster.restart, node)),
        "frozen": (process.stop, process.cont),
    }[fault]
    begin()
    try:
        yield
    finally:
        end()
    wait_until_ready(cluster)


@pytest.mark.needs("go", "npm", "mvn", "java", "php")
def test_every_client_follows_each_kind_of_fault_with_rights_to_only_its_bucket(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This is the table in `docs/build/redis-libraries.md`. The first master is also the first Sentinel."""
    java = java_command(CLIENTS)
    commands = {
        "go-redis": ["go", "run", "-C", CLIENTS / "go_redis", "."],
        "ioredis": ioredis_command("ioredis.mjs"),
        "jedis": [*java, CLIENTS / "JedisPool.java"],
        "lettuce": [*java, CLIENTS / "SpringSession.java", "upstream"],
        "lettuce-defaults": [*java, CLIENTS / "SpringSession.java"],
        "node-redis": node_redis_command(),
        "predis": ["php", CLIENTS / "predis.php"],
        "redis-py": python_command(REDIS_PY, CLIENTS / "redis_py.py"),
    }
    (tmp_path / "password").touch(0o600)
    (tmp_path / "password").write_text(PASSWORD)
    rights = ["--write", "app", "--write", "spring", "--password-file", str(tmp_path / "password")]
    cluster.output("user", "set", "app", *rights, "--password", PASSWORD)
    monkeypatch.setenv("JOBS_USER", "app")
    with ThreadPoolExecutor(len(commands)) as pool, ExitStack() as stack:
        applications = {}
        for name, command in commands.items():
            (tmp_path / name).mkdir()
            applications[name] = stack.enter_context(closing(JobQueue(command, [], tmp_path / name)))
        stuck = []
        for fault in "cut off", "killed", "restarted", "frozen":
            list(pool.map(run_one_job, applications.values()))
            if fault == "frozen":
                del applications["lettuce-defaults"]  # It never leaves an open connection.
            with failed_node(cluster, current_master(cluster), fault):
                runs = {name: pool.submit(run_one_job, one) for name, one in applications.items()}
                wait(runs.values(), EVENT_TIMEOUT_S)
                stuck += [(name, fault) for name, run in runs.items() if not run.done() or run.exception()]
            wait(runs.values(), EVENT_TIMEOUT_S)
        failures = {name: set(one.failures) for name, one in applications.items()}
        assert not stuck and not any("wrong\n" in lines for lines in failures.values()), f"{stuck}: {failures}"


@pytest.mark.needs("go", "npm")
@pytest.mark.timeout(1_200)
def test_rolling_restarts_neither_lose_nor_repeat_a_pipeline(cluster: Cluster, tmp_path: Path) -> None:
    commands = {
        "go-redis": [tmp_path / "pipelines"],
        "ioredis": ioredis_command("ioredis_pipelines.mjs"),
        "redis-py": python_command(REDIS_PY, CLIENTS / "redis_py_pipelines.py"),
    }

    def wait_for_progress() -> None:
        sizes = {tmp_path / name: (tmp_path / name).stat().st_size for name in commands}
        eventually("all clients continue", lambda: all(path.stat().st_size > size for path, size in sizes.items()))

    subprocess.run(["go", "build", "-C", CLIENTS / "go_redis", "-o", tmp_path, "./pipelines"], check=True)
    with ExitStack() as stack:
        for name, command in commands.items():
            output = stack.enter_context((tmp_path / name).open("ab"))
            stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output))
        wait_for_progress()
        for node in NODES * ROLLING_RESTARTS:
            restart_node(cluster, node)
            wait_for_progress()
    with redis.Redis("127.0.0.1", cluster.port(), password=PASSWORD) as client:
        for name in commands:
            lines = (tmp_path / name).read_text().splitlines()
            pushed, popped = zip(*[line.split() for line in lines if line[0].isdigit()], strict=True)
            print(f"{name}: {len(pushed)} of {len(lines)} pipelines were acknowledged")
            assert int(client.get(f"{name}:count")) == len(pushed), name
            assert sorted(pushed) == sorted(popped) and not client.exists(f"{name}:jobs"), name
            assert not [line for line in lines if line.startswith("failed")], name
