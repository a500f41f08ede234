"""Users of a real cluster: a password that changes under load, rights that change, and HTTP."""

import json
import threading
import time
import urllib.error
import urllib.request
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path

import pytest
from redis.cluster import RedisCluster

import quorate
from quorate.base.errors import CallerError
from tests.support.processes.cluster import EVENT_TIMEOUT_S, PATIENT_TIMEOUT_MS, Cluster, MakeCluster

pytestmark = pytest.mark.integration

OPERATOR_OPTIONS = ("--password", "operators")


@pytest.fixture
def guarded(make_cluster: MakeCluster) -> Cluster:
    """A cluster of three nodes that requires the operators' password."""
    return make_cluster(nodes=3, engine="memory", password="operators", patient=True)


def user_command(cluster: Cluster, *arguments: str) -> str:
    """Run `quorate user` as an operator. Returns the password that it prints, if any."""
    done = cluster.cli("user", *arguments, *OPERATOR_OPTIONS, "--json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)["password"] if b"password" in done.stdout else ""


class BackgroundLoad:
    """A thread that writes and reads until it is stopped, or until its first failure."""

    def __init__(self, name: str, put: Callable[[str, str], object], get: Callable[[str], object]) -> None:
        self.failures: list[Exception] = []
        self.success_count = 0
        self._name, self._put, self._get = name, put, get
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()
        self.wait_for(10)

    def wait_for(self, more: int) -> None:
        """Wait until this many more requests have succeeded."""
        goal, end = self.success_count + more, time.monotonic() + EVENT_TIMEOUT_S
        while self.success_count < goal and not self.failures:
            assert time.monotonic() < end, f"{self._name} does nothing any more"
            self._stopping.wait(0.01)

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._stopping.is_set():
            key = f"{self._name}{self.success_count % 500}"
            try:
                self._put(key, str(self.success_count))
                assert self._get(key) is not None
            except Exception as error:
                self.failures.append(error)
                return
            self.success_count += 1


def start_loads(cluster: Cluster, name: str, password: str) -> list[BackgroundLoad]:
    """Start background requests as the user `shop`, from our client and from redis-py's cluster client."""
    # The timeout is long, so that a slow request on a busy machine does not count as a failure.
    ours = quorate.connect(cluster.addresses, password, timeout_ms=10_000, user="shop").bucket("carts")
    host, port = cluster.address(1).split(":")
    theirs = RedisCluster(host=host, port=int(port), username="shop", password=password)
    return [
        BackgroundLoad(f"quorate-{name}", ours.put, ours.get),
        BackgroundLoad(
            f"redis-{name}",
            lambda key, value: theirs.set(f"carts:{key}", value),
            lambda key: theirs.get(f"carts:{key}"),
        ),
    ]


def test_a_password_changes_without_a_failed_request(guarded: Cluster) -> None:
    """Clients are restarted with the new password one after the other, while the old one is valid."""
    first = user_command(guarded, "set", "shop", "--write", "carts*")
    before = start_loads(guarded, "old", first)
    second = user_command(guarded, "password", "shop")
    assert second != first
    after = start_loads(guarded, "new", second)
    for load in before:
        load.wait_for(50)
        load.stop()
    refused = guarded.cli("user", "password", "shop", "--drop-old", *OPERATOR_OPTIONS)
    assert refused.returncode != 0 and b"127.0.0.1:" in refused.stderr, "the stopped clients are still connected"
    user_command(guarded, "password", "shop", "--drop-old", "--force")
    for load in after:
        load.wait_for(200)
        load.stop()
    assert [error for load in before + after for error in load.failures] == []
    for address in guarded.addresses:
        with pytest.raises(CallerError, match="wrong password"):
            quorate.connect(address, first, timeout_ms=30_000, user="shop")  # A wrong password is hashed slowly.


def test_a_deleted_user_loses_access_on_every_node(guarded: Cluster) -> None:
    password = user_command(guarded, "set", "shop", "--write", "carts*")
    client = quorate.connect(guarded.addresses, password, user="shop", timeout_ms=3_000)
    client.bucket("carts").put("alice", 1)
    with pytest.raises(CallerError, match="may not read bucket 'payroll'"):
        client.bucket("payroll").get("boss")
    user_command(guarded, "delete", "shop")
    with pytest.raises(quorate.QuorateError):
        client.bucket("carts").put("alice", 2)
    with quorate.connect(guarded.addresses, "operators", timeout_ms=PATIENT_TIMEOUT_MS) as operator:
        assert operator.bucket("carts").get("alice").value == 1


def test_passwords_can_be_read_from_files(guarded: Cluster, tmp_path: Path) -> None:
    file = tmp_path / "password"
    file.write_text("too short\n")
    file.chmod(0o644)
    refused = guarded.cli("user", "set", "anna", "--admin", "--password-file", str(file), *OPERATOR_OPTIONS)
    assert refused.returncode == 1 and b"chmod o-r" in refused.stderr
    file.chmod(0o600)
    refused = guarded.cli("user", "set", "anna", "--admin", "--password-file", str(file), *OPERATOR_OPTIONS)
    assert refused.returncode == 1 and b"at least 12 characters" in refused.stderr
    file.write_text("long enough for me\n")
    assert user_command(guarded, "set", "anna", "--admin", "--password-file", str(file)) == ""
    listed = guarded.cli("user", "list", "--user", "anna", "--password", "long enough for me")
    assert listed.stdout == b"anna  admin\n", listed.stderr


def request_status(url: str, authorization: str) -> int:
    request = urllib.request.Request(url, None, {"Authorization": authorization})
    try:
        with urllib.request.urlopen(request, timeout=EVENT_TIMEOUT_S) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        return error.code


def test_the_http_port_accepts_the_same_users_as_the_redis_port(guarded: Cluster) -> None:
    password = user_command(guarded, "set", "prometheus")
    basic = "Basic " + b64encode(f"prometheus:{password}".encode()).decode()
    for member in guarded.members:
        url = f"http://{member.http_address}"
        assert request_status(f"{url}/metrics", basic) == 200
        assert request_status(f"{url}/v1/cluster", basic) == 403
        assert request_status(f"{url}/v1/buckets/carts/keys/alice", basic) == 403
        assert request_status(f"{url}/metrics", "Bearer wrong") == 401
