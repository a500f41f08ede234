"""DynamoDB tables on real nodes, with the operator's commands: imports, users, backups."""

import gzip
import json
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.support.clusters.table_cluster import definition, index, item
from tests.support.processes.boto_clients import BOTO_SESSION, STREAM_OPTIONS, connection_options, read_stream_records
from tests.support.processes.cluster import Cluster, MakeCluster
from tests.support.processes.patience import retry_until_success

pytestmark = pytest.mark.integration


def compress_request(params: dict[str, Any], **_: Any) -> None:
    params["body"] = gzip.compress(params["body"])
    params["headers"]["Content-Encoding"] = "gzip"


def test_the_import_command_loads_tables_exported_from_dynamodb_and_from_quorate(
    shared_cluster: Cluster, tmp_path: Path
) -> None:
    client = BOTO_SESSION.client("dynamodb", **connection_options(shared_cluster))
    client.create_table(**definition(TableName="loaded"))
    items, file = [item(pk="Zoë", n=1.5, l=[None, {1, 2}]), item(pk=1)], tmp_path / "items.json"
    file.write_text("".join(json.dumps({"Item": one}) + "\n" for one in items))
    assert json.loads(shared_cluster.cli("import", "dynamodb.loaded", str(file), "--json").stdout)["rejected"] == 1
    assert client.scan(TableName="loaded")["Items"] == items[:1]
    assert shared_cluster.cli("import", "plain", str(file), "--key", "pk").returncode == 0
    assert json.loads(shared_cluster.cli("get", "plain", "Zoë").stdout) == {"pk": "Zoë", "n": 1.5, "l": [None, [1, 2]]}
    assert shared_cluster.cli("export", "dynamodb.loaded", str(tmp_path / "export")).returncode == 0
    retry_until_success(shared_cluster, "bucket", "set", "dynamodb.copy", "conflicts=none")
    assert shared_cluster.cli("import", "dynamodb.copy", str(tmp_path / "export")).returncode == 0
    assert client.get_item(TableName="copy", Key=item(pk="Zoë"))["Item"] == items[0]

    indexed = definition({"pk": "S", "n": "N"}, TableName="live", GlobalSecondaryIndexes=[index("by-n", "n")])
    client.create_table(**indexed, DeletionProtectionEnabled=True)
    assert shared_cluster.cli("import", "dynamodb.live", str(tmp_path / "export")).returncode == 0
    assert client.describe_table(TableName="live")["Table"]["DeletionProtectionEnabled"]
    assert client.scan(TableName="live", IndexName="by-n")["Items"] == items[:1]
    client.update_table(TableName="live", DeletionProtectionEnabled=False)


def test_a_cluster_with_a_password_answers_only_correctly_signed_dynamodb_requests(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(nodes=1, engine="memory", password="the cluster's password")

    def user(*arguments: str) -> bytes:
        done = cluster.cli("user", *arguments, "--password", "the cluster's password", "--json")
        assert done.returncode == 0, done.stderr
        return done.stdout

    def refusal(key_id: str, secret: str, name: str = "things") -> str:
        with pytest.raises(ClientError) as refused:
            BOTO_SESSION.client("dynamodb", **connection_options(cluster, 1, key_id, secret)).scan(TableName=name)
        return refused.value.response["Error"]["Code"]

    user("set", "shop", "--write", "dynamodb.things")
    key = json.loads(user("access-key", "shop"))
    key_id, secret = key["access_key_id"], key["secret_access_key"]
    client = BOTO_SESSION.client("dynamodb", **connection_options(cluster, 1, key_id, secret))
    client.create_table(**definition())
    client.put_item(TableName="things", Item=item(pk="é"))
    client.meta.events.register("before-call.dynamodb.GetItem", compress_request)
    assert client.get_item(TableName="things", Key=item(pk="é"))["Item"] == item(pk="é")
    assert refusal("any", "any") == "UnrecognizedClientException"
    assert refusal(key_id, "wrong") == "InvalidSignatureException"
    assert refusal(key_id, secret, "other") == "AccessDeniedException"
    rotated = cluster.cli("secret", "rotate", "--password", "the cluster's password")
    assert rotated.returncode == 0, rotated.stderr
    assert refusal(key_id, secret) == "UnrecognizedClientException"
    key = json.loads(user("access-key", "shop"))
    key_id, secret = key["access_key_id"], key["secret_access_key"]
    assert refusal(key_id, secret, "other") == "AccessDeniedException"
    user("delete", "shop")
    assert refusal(key_id, secret) == "UnrecognizedClientException"


def test_a_restored_or_imported_table_starts_a_new_stream(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(2, patient=True)
    client = BOTO_SESSION.client("dynamodb", **connection_options(cluster))
    old = client.create_table(**definition(**STREAM_OPTIONS))["TableDescription"]["LatestStreamArn"]
    bucket, backups, export = "dynamodb.things", str(tmp_path / "backups"), str(tmp_path / "things.jsonl")
    client.put_item(TableName="things", Item=item(pk="saved"))
    retry_until_success(cluster, "backup", backups)
    retry_until_success(cluster, "export", bucket, export)
    client.put_item(TableName="things", Item=item(pk="undone"))

    def keys(arn: str) -> list[str]:
        return [record["dynamodb"]["Keys"]["pk"]["S"] for record in read_stream_records(cluster, arn)]

    def check_new_stream() -> None:
        new = client.describe_table(TableName="things")["Table"]["LatestStreamArn"]
        client.put_item(TableName="things", Item=item(pk="later"))
        assert (keys(old), keys(new)) == (["saved"], ["later"])

    retry_until_success(cluster, "restore", backups, "--replace")
    check_new_stream()
    retry_until_success(cluster, "bucket", "rollback", bucket)
    assert keys(old) == ["saved", "undone"]
    for command in (("restore", backups, "--replace", "--bucket", bucket), ("bucket", "load", bucket, export)):
        retry_until_success(cluster, *command)
        check_new_stream()
    for command in (("restore", backups, "--bucket", bucket), ("import", bucket, export)):
        client.delete_table(TableName="things")
        retry_until_success(cluster, *command)
        check_new_stream()
