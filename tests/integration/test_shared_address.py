"""A real host's shared address acts as one server, also for redis_exporter, and across the crash of a worker."""

import signal
import subprocess
from contextlib import ExitStack, closing, suppress
from urllib.request import urlopen

import pytest
from prometheus_client.parser import text_string_to_metric_families
from redis.exceptions import ResponseError

from quorate.api.resp.tracking import member_of_client
from tests.support.processes.cluster import free_base_port
from tests.support.processes.hosts import PASSWORD, ServiceHost
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration

EXPORTER = "prometheus-redis-exporter"


@pytest.fixture(scope="module", params=[False, True], ids=["default", "as-redis"])
def host(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("host")
    with closing(ServiceHost(folder, "h1", free_base_port(), workers=2, as_redis=request.param, partitions=16)) as host:
        host.process.start()
        host.wait_ready(workers=2)
        yield host


def client_of(host, worker: int, **options):
    """Connect to the shared port until `worker` gets the connection."""
    client = host.redis(single_connection_client=True, **options)

    def reconnects_to_worker() -> bool:
        client.connection.disconnect()
        return member_of_client(client.client_id()) == worker

    eventually("the worker takes a client", reconnects_to_worker)
    return client


def crash_second_worker(host) -> None:
    pid = host.process.pids["h1.2"]
    host.signal_worker(2, signal.SIGKILL)
    eventually("the worker is back", lambda: host.process.pids.get("h1.2", pid) != pid)
    host.wait_ready(workers=2)


@pytest.mark.needs(EXPORTER)
def test_redis_exporter_sees_one_server_whose_counters_never_drop(host):
    address = f"127.0.0.1:{host.port + 103}"
    command = [EXPORTER, f"-redis.addr=127.0.0.1:{host.port}", f"-web.listen-address={address}"]
    counters = {}

    def scrape() -> dict:
        with suppress(OSError), urlopen(f"http://{address}/metrics", timeout=30) as response:
            samples = [one for kind in text_string_to_metric_families(response.read().decode()) for one in kind.samples]
            return {" ".join([one.name, *one.labels.values()]).strip(): one.value for one in samples}
        return {}

    with ExitStack() as stack:
        exporter = stack.enter_context(subprocess.Popen([*command, f"-redis.password={PASSWORD}"]))
        stack.callback(exporter.terminate)
        eventually("the exporter listens", scrape)
        (instance,) = [name for name in scrape() if "instance_info" in name]
        for count in range(1, 7):
            client_of(host, 1 + count % 2).echo("x")
            found = scrape()
            assert (found["redis_up"], found[instance], found["redis_commands_total echo"]) == (1, 1, count)
            assert not [name for name in counters if found[name] < counters[name]]
            counters = {name: found[name] for name in found if name.startswith("redis_") and "_total" in name}
            if count == 3:
                crash_second_worker(host)


def test_a_setting_outlives_a_worker_but_not_a_reload(host):
    def names() -> set[str]:
        return {client_of(host, worker).config_get("sentinel_name")["sentinel_name"] for worker in (1, 2)}

    client_of(host, 2).config_set("sentinel_name", "shop")
    crash_second_worker(host)
    assert names() == {"shop"}
    host.process.send_signal(signal.SIGHUP)
    eventually("the workers have read the file", lambda: names() == {"mymaster"})
    crash_second_worker(host)
    assert names() == {"mymaster"}


def test_only_its_user_or_an_admin_kills_a_script_of_another_worker(host, tmp_path):
    (tmp_path / "password").touch(0o600)
    (tmp_path / "password").write_text("a-password-for-both")
    for user in ("ann", "bob"):
        host.cli("user", "set", user, "--write", "carts", "--password-file", str(tmp_path / "password"))
    runner, ann, bob = [
        client_of(host, worker, username=user, password="a-password-for-both")
        for worker, user in ((2, "ann"), (1, "ann"), (1, "bob"))
    ]

    def kills(client, family: str = "SCRIPT") -> bool:
        try:
            return bool(client.execute_command(family, "KILL"))
        except ResponseError as error:
            assert "No scripts in execution" in str(error)
            return False

    for killer, family in ((ann, "SCRIPT"), (client_of(host, 1), "FUNCTION")):
        runner.connection.send_command("EVAL", "while true do end", 0)
        while not runner.connection.can_read():
            assert not kills(bob) and not kills(host.redis(1))
            kills(killer, family)
        with pytest.raises(ResponseError, match="SCRIPT KILL"):
            runner.connection.read_response()
