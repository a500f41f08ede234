"""The same backups, histories, exports and imports through s3://, gs:// and az://, with servers on loopback."""

import gzip
import json
import random
import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from quorate.base.limits import MIB
from quorate.cli.connections.link import Link
from quorate.server.backups.object_store import ObjectStore
from tests.integration.cloud_servers import AzureServer, CloudServer, GoogleServer, only_server
from tests.integration.s3_server import BUCKET, KEY_ID, SECRET_KEY, S3Server
from tests.support.processes.boto_clients import BOTO_SESSION, connection_options
from tests.support.processes.cluster import ENVIRONMENT, Cluster, MakeCluster, plan_on_free_ports, run_cli
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


class Cloud(NamedTuple):
    url: str
    """The URL of the server's bucket."""
    server: CloudServer

    def put(self, name: str, body: bytes) -> None:
        ObjectStore(self.url).upload(name, [body], len(body))

    def objects(self, folder: str) -> dict[str, bytes]:
        store = ObjectStore(self.url)
        names = [f"{folder}/{name}" for name, _ in store.sizes(folder)]
        return {name: b"".join(store.pieces(name)) for name in names}


@pytest.fixture(
    scope="module",
    params=[
        pytest.param("s3", marks=pytest.mark.needs("weed")),
        pytest.param("gs", marks=[pytest.mark.slow, pytest.mark.needs("weed")]),
        pytest.param("az", marks=pytest.mark.slow),
    ],
)
def cloud(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cloud]:
    scheme = request.param
    server = {"s3": S3Server, "gs": GoogleServer, "az": AzureServer}[scheme](tmp_path_factory.mktemp(scheme))
    with only_server(server):
        yield Cloud(f"{scheme}://{BUCKET}", server)


only_s3 = pytest.mark.parametrize("cloud", [pytest.param("s3", marks=pytest.mark.needs("weed"))], indirect=True)


def store_large_values(cluster: Cluster, seed: int, count: int) -> dict[str, bytes]:
    """Store `count` incompressible values of 1 MiB."""
    values = {f"big:{seed}-{number}": random.Random(f"{seed}-{number}").randbytes(MIB) for number in range(count)}
    with Link(cluster.address()) as link:
        for name, value in values.items():
            link.command("SET", name, value)
    return values


def has_all_values(cluster: Cluster, values: dict[str, bytes]) -> bool:
    with Link(cluster.address()) as link:
        return all(link.command("GET", name) == value for name, value in values.items())


def dynamodb_client(cluster: Cluster) -> Any:
    return BOTO_SESSION.client("dynamodb", **connection_options(cluster))


def completeness_by_backup(url: str) -> dict[str, bool]:
    """Map the id of each backup to whether that backup is complete."""
    return {one["id"]: one["complete"] for one in json.loads(run_cli("backup", "list", url, "--json").stdout)}


def add_user_index_and_table(cluster: Cluster) -> Callable[[Cluster], None]:
    """Write the data. Returns a function that asserts that a restored cluster has it."""
    password = cluster.document("user", "set", "shop", "--write", "people")["password"]
    cluster.output("put", "people", "ann", '{"city": "Rome"}', "--type", "application/json")
    cluster.output("index", "create", "people", "city")
    item = {"id": {"S": "a"}, "total": {"N": "3"}}
    tables = dynamodb_client(cluster)
    tables.create_table(
        TableName="orders", KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}], BillingMode="PAY_PER_REQUEST",
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
    )  # fmt: skip
    tables.put_item(TableName="orders", Item=item)

    def check(fresh: Cluster) -> None:
        assert json.loads(fresh.output("get", "people", "ann", "--user", "shop", "--password", password)) == {
            "city": "Rome"
        }
        eventually(
            "the index is built", lambda: fresh.cli("index", "query", "people", "city", "Rome").stdout == b"ann\n"
        )
        found = dynamodb_client(fresh).get_item(TableName="orders", Key={"id": item["id"]})
        assert found["Item"] == item

    return check


def test_a_cluster_that_has_lost_every_disk_can_be_restored_from_its_backup(
    cloud: Cloud, make_cluster: MakeCluster
) -> None:
    url, cluster = f"{cloud.url}/whole cluster", make_cluster(patient=True)
    values = store_large_values(cluster, 1, 20)
    check = add_user_index_and_table(cluster)
    first = cluster.document("backup", url)
    values |= store_large_values(cluster, 2, 1)
    second = cluster.document("backup", url, "--keep", "1")
    assert second["removed"] == [first["id"]] and second["copied_bytes"] < second["size_bytes"] / 10
    assert completeness_by_backup(url) == {second["id"]: True}
    cluster.kill_all()
    assert KEY_ID not in cluster.logs() and SECRET_KEY not in cluster.logs()

    assert run_cli("backup", "verify", url).returncode == 0
    fresh = make_cluster(1, patient=True)
    fresh.output("restore", url)
    assert has_all_values(fresh, values)
    check(fresh)
    fresh.output("bucket", "delete", "big", "--yes")
    fresh.output("restore", url, "--key", "big:1-7")
    assert has_all_values(fresh, {"big:1-7": values["big:1-7"]})
    fresh.output("restore", url, "--bucket", "b*", "--replace")
    assert has_all_values(fresh, values)
    assert b"another cluster" in fresh.output("backup", url, code=1)


@pytest.mark.slow
def test_a_lost_cluster_is_restored_from_encrypted_backups_and_their_history(
    cloud: Cloud, make_cluster: MakeCluster, tmp_path: Path
) -> None:
    url, cluster, key = f"{cloud.url}/a cluster", make_cluster(1, patient=True), ("--key-file", str(tmp_path / "key"))
    assert run_cli("backup", "new-key", key[1]).returncode == 0
    values = store_large_values(cluster, 1, 10)
    first = cluster.document("backup", url, "--history", *key)
    second = cluster.document("backup", url, "--keep", "1", *key)
    assert second["removed"] == [first["id"]] and second["copied_bytes"] < second["size_bytes"] / 10
    assert second["history"]["works"] and "versions_retained" not in second
    cluster.output("put", "big", "1-0", "after the backup")
    assert cluster.node(1).terminate() == 0
    assert run_cli("backup", "verify", url, *key).returncode == 0

    fresh = make_cluster(1, patient=True)
    fresh.output("restore", url, *key)
    assert has_all_values(fresh, values | {"big:1-0": b"after the backup"})
    fresh.output("restore", url, "--id", second["id"], "--key", "big:1-0", "--yes", *key)
    assert has_all_values(fresh, values)
    assert b"another cluster" in fresh.output("backup", url, *key, code=1)


def test_an_encrypted_backup_of_hosts_with_workers_shows_nothing_and_restores_with_only_its_key(
    cloud: Cloud, make_cluster: MakeCluster, tmp_path: Path
) -> None:
    pytest.importorskip("cryptography.cobblestone")
    url = f"{cloud.url}/encrypted"
    key_file = tmp_path / "backup.key"
    with_key = ("--key-file", str(key_file))
    for path in (key_file, tmp_path / "wrong.key"):
        assert run_cli("backup", "new-key", str(path)).returncode == 0
    with closing(Cluster(plan_on_free_ports(tmp_path / "hosts", nodes=3, workers=2), patient=True)) as cluster:
        cluster.start()
        values = store_large_values(cluster, 1, 20)
        check = add_user_index_and_table(cluster)
        first = cluster.document("backup", url, *with_key)
        second = cluster.document("backup", url, "--keep", "1", *with_key)
        assert second["removed"] == [first["id"]] and second["copied_bytes"] < second["size_bytes"] / 10
        assert b"--key-file" in cluster.output("backup", url, code=1)
        cluster.output("backup", f"{cloud.url}/unencrypted")
        assert key_file.read_text()[:64] not in cluster.logs()

    objects = cloud.objects("encrypted")
    control = cloud.objects("unencrypted")
    for secret in (b"people", b"people".hex().encode(), b'"Rome"', b'"shop"', values["big:1-7"][100:116]):
        assert any(secret in content for content in control.values()), secret
        assert not any(secret in content for content in objects.values()), secret
    assert completeness_by_backup(url) == {second["id"]: True}
    assert run_cli("backup", "verify", url, *with_key).returncode == 0

    fresh = make_cluster(1, patient=True)
    fresh.output("restore", url, *with_key)
    assert has_all_values(fresh, values)
    check(fresh)
    for selection in (("--key", "big:1-7"), ("--bucket", "big", "--replace")):
        fresh.output("put", "big", "1-7", "wrong")
        fresh.output("restore", url, *selection, *with_key)
        assert has_all_values(fresh, values)

    fresh.output("put", "big", "1-7", "live")
    refused = fresh.cli("restore", url, "--replace", "--key-file", str(tmp_path / "wrong.key"))
    assert refused.returncode == 1 and second["key_id"].encode() in refused.stderr
    for name, content in objects.items():
        if len(content) > MIB:
            cloud.put(name, content[:MIB])
    for selection in (("--replace",), ("--key", "big:1-7")):
        refused = fresh.cli("restore", url, *selection, *with_key)
        assert refused.returncode == 1 and b"changed or truncated" in refused.stderr
    assert has_all_values(fresh, values | {"big:1-7": b"live"})


def interrupted_backup(cluster: Cluster, url: str, fault: Callable[[], None]) -> tuple[int, dict[str, Any]]:
    """Run a backup, and cause `fault` once node 3 has begun to upload."""
    with ThreadPoolExecutor(1) as pool, Link(cluster.address(3)) as link:
        running = pool.submit(cluster.cli, "backup", url, "--json")
        while not ((part := link.document("KV.BACKUP", "STATUS"))["state"] == "writing" and part["copied_bytes"]):
            assert not running.done(), running.result().stdout
            time.sleep(0.01)
        fault()
        return running.result().returncode, json.loads(running.result().stdout)


@pytest.mark.slow
def test_a_new_backup_succeeds_after_earlier_ones_were_interrupted_by_killing_the_server_and_a_node(
    cloud: Cloud, make_cluster: MakeCluster
) -> None:
    url, cluster = f"{cloud.url}/killed", make_cluster(patient=True)
    values, check = store_large_values(cluster, 1, 1), add_user_index_and_table(cluster)
    first = cluster.document("backup", url)["id"]
    values |= store_large_values(cluster, 2, 40)
    code, lost = interrupted_backup(cluster, url, cloud.server.kill)
    cloud.server.start()
    assert code != 0 and not completeness_by_backup(url).get(lost["id"])
    assert run_cli("backup", "verify", url, first).returncode == 0

    values |= store_large_values(cluster, 3, 40)
    code, partial = interrupted_backup(cluster, url, cluster.node(3).kill)
    assert (code, completeness_by_backup(url)[partial["id"]]) == (5, False)
    cluster.restart(3)
    last = cluster.document("backup", url, "--keep", "1")["id"]
    assert completeness_by_backup(url) == {last: True}
    cluster.kill_all()
    fresh = make_cluster(1, patient=True)
    fresh.output("restore", url)
    assert has_all_values(fresh, values)
    check(fresh)


def test_exports_and_imports_work_through_a_bucket(
    cloud: Cloud, make_cluster: MakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    url, cluster = f"{cloud.url}/exports/big.jsonl", make_cluster(1, patient=True)
    values = store_large_values(cluster, 1, 10)
    cluster.output("export", "big", url)
    cluster.output("export", "misspelled", url, code=4)
    cluster.output("import", "copy", url)
    assert has_all_values(cluster, {name.replace("big:", "copy:"): value for name, value in values.items()})

    for name, body in {
        "manifest-summary.json": b'{"itemCount": 1}',
        "manifest-files.json": b'{"dataFileS3Key": "elsewhere/data/a.json.gz"}',
        "data/a.json.gz": gzip.compress(b'{"Item": {"id": {"S": "ann"}}}\n'),
    }.items():
        cloud.put(f"AWSDynamoDB/01/{name}", body)
    cluster.output("import", "items", f"{cloud.url}/AWSDynamoDB/01", "--key", "id")
    assert json.loads(cluster.output("get", "items", "ann")) == {"id": "ann"}

    for name, body in {
        "02/manifest-summary.json": b'{"itemCount": 1, "exportType": "INCREMENTAL_EXPORT"}',
        "02/manifest-files.json": b'{"dataFileS3Key": "AWSDynamoDB/data/b.json.gz"}',
        "data/b.json.gz": gzip.compress(b'{"Metadata": {}, "Keys": {"id": {"S": "ann"}}}\n'),
    }.items():
        cloud.put(f"AWSDynamoDB/{name}", body)
    cluster.output("import", "items", f"{cloud.url}/AWSDynamoDB/02", "--key", "id")
    cluster.output("get", "items", "ann", code=4)

    for folder in "xy":
        cloud.put(f"{folder}/data.jsonl", b'{"id": "a"}\n{"no": "key"}\n')
        cluster.cli("import", folder, f"{cloud.url}/{folder}/data.jsonl", "--key", "id")
    assert len(list(tmp_path.glob("data.jsonl.*.rejects.jsonl"))) == 2

    cluster.output("import", "copy", f"{url}.missing", code=4)
    assert b"Create the" in cluster.cli("export", "big", f"{cloud.url}-missing/x").stderr


@only_s3
def test_a_wrong_key_is_named_but_not_shown(cloud: Cloud, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(ENVIRONMENT, "AWS_SECRET_ACCESS_KEY", "wrong-secret-key")
    refused = run_cli("backup", "list", cloud.url)
    assert refused.returncode == 1 and b"AWS_SECRET_ACCESS_KEY" in refused.stderr
    assert not re.search(f"{KEY_ID}|wrong-secret-key", refused.stderr.decode())


def test_a_failure_to_prune_old_backups_has_its_own_exit_code(cloud: Cloud, make_cluster: MakeCluster) -> None:
    url, cluster = f"{cloud.url}/keep", make_cluster(1, patient=True)
    cloud.put("keep/parts/20200101T000000Z/n1.json", b"{")
    document = json.loads(cluster.output("backup", url, "--keep", "2", "--json", code=8))
    assert document["covered"] and "damaged" in document["keep_errors"]["n1"]
    assert len(cluster.document("backup", url, "--keep", "1")["removed"]) == 2


@only_s3
def test_keep_reports_that_a_bucket_with_object_lock_retains_old_backups(
    cloud: Cloud, make_cluster: MakeCluster
) -> None:
    s3 = cloud.server
    assert isinstance(s3, S3Server)
    s3.client.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}}
    s3.client.put_object_lock_configuration(Bucket="locked", ObjectLockConfiguration=lock)
    url = "s3://locked/quorate"
    cluster = make_cluster(1, patient=True)
    store_large_values(cluster, 1, 10)
    first = cluster.document("backup", url)
    second = cluster.document("backup", url, "--keep", "1")
    assert second["removed"] == [first["id"]] and second["versions_retained"]
    assert run_cli("backup", "verify", url).returncode == 0
