"""`diff`, and the selection that it shares with `restore`, `export` and `delete`."""

import json
import shutil
from pathlib import Path

import pytest

from quorate.cli.connections.link import Link
from quorate.cli.recovery.keys import bulk_delete
from tests.integration.restoring import KINDS, LARGE, Operator, moment, next_second
from tests.support.processes.boto_clients import BOTO_SESSION, STREAM_OPTIONS, connection_options, read_stream_records
from tests.support.processes.cluster import run_cli
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


@pytest.fixture
def operator(make_cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cluster = make_cluster(1, patient=True)
    with Link(cluster.address()) as link:
        yield Operator(cluster, tmp_path / "backups", link)


def lines_of(operator, *command):
    return [json.loads(line) for line in operator.cluster.output(*command).splitlines()]


def diff(operator, *options):
    return {line["key"]: line for line in lines_of(operator, "diff", operator.folder, *options, "--json")}


def restore(operator, *options, code=0):
    return operator.cluster.document("restore", operator.folder, *options, code=code)


def create_orders(operator, name="orders", kind="S", **options):
    table = BOTO_SESSION.resource("dynamodb", **connection_options(operator.cluster)).create_table(
        TableName=name,
        KeySchema=[{"AttributeName": "customer", "KeyType": "HASH"}, {"AttributeName": "n", "KeyType": "RANGE"}],
        AttributeDefinitions=[
            {"AttributeName": "customer", "AttributeType": kind},
            {"AttributeName": "n", "AttributeType": "N"},
        ],
        BillingMode="PAY_PER_REQUEST",
        **options,
    )
    for customer in ("c7", "c70", "d1") if kind == "S" else (7, 70):
        for number in (1, 2):
            table.put_item(Item={"customer": customer, "n": number, "total": 5})
    return table


def customers_in(table):
    return sorted(item["customer"] for item in table.scan()["Items"])


@pytest.mark.extended
@pytest.mark.parametrize("kind", KINDS)
def test_a_window_of_the_history_undoes_its_changes_and_keeps_later_ones(operator, kind):
    operator.cluster.output("bucket", "set", "b", f"conflicts={kind}")
    operator.cluster.output("backup", operator.folder, "--history")
    operator.send("b", "SET same v", "SET again good", "SET deleted good", "SET ttl v", "INCRBY count 5")
    operator.send("b", "HSET renewed role user", "SET text good EX 500", f"ZADD large {LARGE}", "SET outside old")
    start = next_second()
    operator.send("b", "SET same v", "SET again bad", "DEL deleted", "EXPIRE ttl 900", "INCR count", "SET new bad")
    operator.cluster.output("backup", operator.folder)  # The two ends then start from different backups.
    operator.send("b", "HSET renewed role admin", "SET text bad EX 500", "ZREM large m7")
    window = "--bucket", "b", "--written-between", str(start), str(next_second())
    operator.send(
        "b", "SET again later", "SET outside new", *[f"EXPIRE {key} 9000" for key in ("renewed", "text", "large")]
    )

    found = diff(operator, *window)
    assert list(found) == ["again", "count", "deleted", "large", "new", "renewed", "text", "ttl"]
    assert [key for key, line in found.items() if line["changed_again"]] == ["again"]
    assert (found["renewed"]["before"], found["renewed"]["after"]) == ({"role": "user"}, {"role": "admin"})
    assert (found["deleted"]["after"], found["new"]["change"]) == (None, "created")
    assert b"m7: 7.0 -> (none)" in operator.cluster.output("diff", operator.folder, *window, "--prefix", "la")

    result = restore(operator, *window, code=9)
    assert [result[name] for name in ("selected", "keys", "deleted", "left")] == [8, 6, 1, 1]
    values = operator.send("b", *[f"GET {key}" for key in ("again", "count", "deleted", "new", "text", "outside")])
    assert values == [b"later", b"5", b"good", None, b"good", b"new"]
    assert operator.send("b", "HGET renewed role", "ZCARD large", "TTL ttl") == [b"user", 5_000, -1]
    assert min(operator.send("b", "TTL renewed", "TTL text", "TTL large")) > 8_000
    assert restore(operator, *window, code=9)["equal"] == 7

    operator.restore("--keys-from", result["left_file"], code=2)
    restore(operator, "--keys-from", result["left_file"], "--to", str(start))
    assert operator.send("b", "GET again") == [b"good"]


@pytest.mark.slow
def test_a_window_finds_the_keys_of_a_flush(operator):
    operator.cluster.output("backup", operator.folder, "--history")
    operator.send("b", "SET a good", "SET c good")
    start = next_second()
    operator.link.command("KV.DROP", "b")
    window = "--bucket", "b", "--written-between", str(start), "now"
    assert restore(operator, *window, "--key", "a", "--as", "copy")["keys"] == 1
    assert restore(operator, *window)["keys"] == 2
    assert operator.link.command("MGET", "b:a", "b:c", "copy:a", "copy:c") == [b"good"] * 3 + [None]


@pytest.mark.extended
def test_the_default_is_the_newest_state_and_never_the_own_damage(operator, make_cluster):
    operator.send("b", "SET k night")
    operator.cluster.output("backup", operator.folder, "--history")
    operator.send("b", "SET k day")
    next_second()
    refusal = operator.restore("--key", "b:k", code=2)
    assert "--to" in refusal and "--id latest" in refusal
    assert diff(operator, "--id", "latest")["k"]["after"] == "day"
    operator.cluster.output("backup", "stop-history")
    other = make_cluster(1, patient=True)
    other.output("restore", operator.folder)
    assert other.output("get", "b", "k") == b"day"


@pytest.mark.extended
def test_expired_keys_are_counted_and_can_get_a_new_ttl(operator):
    operator.send("b", "SET lasting v", "SET text v", "HSET hash a 1", "INCR count", f"ZADD large {LARGE}")
    keys = "text", "hash", "count", "large"
    operator.send("mortal", "SET old v EX 4")
    operator.send("b", *[f"EXPIRE {key} 4" for key in keys])
    operator.back_up()
    eventually("the keys have expired", lambda: operator.send("b", "EXISTS large") == [0])
    changes = {key: line["change"] for key, line in diff(operator, "--bucket", "b").items()}
    assert changes == dict.fromkeys(keys, "expired")
    assert restore(operator, "--bucket", "b", "--as", "c", "--dry-run")["buckets"][0]["expired"] == 4
    assert restore(operator, "--bucket", "b", "--as", "c")["expired"] == 4
    operator.send("b", "SET text other")
    result = restore(operator, "--key", "b:text", "--key", "b:hash", code=9)
    assert (result["expired"], result["left"]) == (1, 1)
    for bucket, options in (("d", ("--as", "d")), ("b", [f"--key={key}" for key in keys])):
        restore(operator, "--bucket", "b", *options, "--expired-ttl", "1h")
        assert operator.send(bucket, "GET text", "HGET hash a", "INCR count", "ZCARD large") == [b"v", b"1", 2, 5_000]
        assert all(3_500 < ttl <= 3_600 for ttl in operator.send(bucket, *[f"TTL {key}" for key in keys]))
        assert operator.send(bucket, "TTL lasting") == [-1]
    operator.send("mortal", "SET new v")
    assert "EMPTY" not in operator.restore("--bucket", "mortal", "--replace", "--expired-ttl", "1h")
    assert operator.send("mortal", "GET old", "GET new") == [b"v", None]


@pytest.mark.extended
def test_a_selection_finds_items_by_partition_key_and_no_listing_has_their_stored_replies(operator):
    table = create_orders(operator)
    for customer in ("c7", "d1"):
        table.update_item(
            Key={"customer": customer, "n": 1}, UpdateExpression="ADD sales :n SET address = :a",
            ExpressionAttributeValues={":n": 1, ":a": f"home of {customer}"}, ReturnValues="ALL_NEW",
        )  # fmt: skip
    listing = "keys", "dynamodb.orders", "--json"
    assert len(lines_of(operator, *listing, "--prefix", "c7")) == 4
    assert len(lines_of(operator, *listing, "--prefix", "c7", "--limit", "3")) == 3
    operator.cluster.output("delete", "dynamodb.orders", "--key", "c7", "--yes")
    assert len(lines_of(operator, *listing, "--prefix", "c7")) == 2
    keys = [key for page, _ in operator.link.pages(["KV.KEYS", b"dynamodb.orders"], None) for key in page]
    stored = repr([operator.link.command("KV.GET", b"dynamodb.orders:" + key) for key in keys])
    assert (stored.count("home of c7"), stored.count("home of d1")) == (0, 1)


@pytest.mark.extended
def test_a_key_loads_no_unencrypted_backup_or_history(operator):
    operator.send("b", "SET k v")
    operator.cluster.output("backup", operator.folder, "--history")
    assert run_cli("backup", "new-key", "key").returncode == 0
    for option in ("--id", "--to"):
        assert "not encrypted" in operator.restore(option, "latest", "--replace", "--key-file", "key", code=1)


@pytest.mark.slow
def test_previews_need_only_a_quorum_and_an_incomplete_backup_deletes_nothing(make_cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cluster = make_cluster(3, patient=True)
    with Link(cluster.address()) as link:
        operator = Operator(cluster, tmp_path / "backups", link)
        link.command("KV.PUT", "b:k", "good", "W", 3)
        operator.back_up()
        operator.send("b", "SET k bad", "SET new v")
        cluster.kill(3)
        operator.restore("--bucket", "b", "--as", "copy", "--dry-run")
        assert list(diff(operator)) == ["k", "new"]
        for node in ("n1", "n2"):
            shutil.rmtree(next(Path(operator.folder).glob(f"*/{node}")))
        named = "--key", "b:k", "--key", "b:new"
        assert "--incomplete" in operator.restore(*named, code=1)
        assert restore(operator, *named, "--incomplete", code=9)["left"] == 1
        assert operator.send("b", "GET k", "GET new") == [b"good", b"v"]


@pytest.mark.parametrize("kind", KINDS)
def test_export_and_delete_select_the_same_keys(operator, kind, monkeypatch):
    operator.cluster.output("bucket", "set", "b", f"conflicts={kind}")
    operator.send("b", "SET a1 v", "SET a2 v", "SET b1 v")
    start = moment()
    operator.send("b", "HSET a3 f v", "SET a4 v", "SET b2 v")
    Path("keys").write_bytes(b'a1\r\n\n{"key": "a3"}\n{"bucket": "other", "key": "a2"}\nb1\nabsent\n')
    for options, expected in (
        (("--prefix", "a"), ["a1", "a2", "a3", "a4"]),
        (("--keys-from", "keys"), ["a1", "a3", "b1"]),
        (("--keys-from", "keys", "--prefix", "a", "--key", "a1", "--key", "a2"), ["a1"]),
        (("--written-between", start, "now", "--prefix", "a"), ["a3", "a4"]),
    ):
        assert sorted(line["key"] for line in lines_of(operator, "export", "b", *options)) == expected
        assert operator.cluster.document("delete", "b", *options, "--dry-run")["selected"] == len(expected)

    Path("empty").touch()
    assert operator.cluster.document("delete", "b", "--keys-from", "empty", "--yes")["deleted"] == 0
    for refused in (
        ["--prefix", "a"],
        ["--prefix", "", "--yes"],
        ["a1", "--prefix", "a", "--yes"],
        ["a1", "--dry-run"],
    ):
        assert operator.run_here("delete", "b", *refused, "--json") == 2
    monkeypatch.setattr(bulk_delete, "warn_and_confirm", lambda *_: operator.send("b", "SET a4 new"))
    assert operator.run_here("delete", "b", *options) == 9
    assert operator.cluster.document("delete", "b", "--keys-from", "keys", "--yes")["deleted"] == 2
    assert sorted(operator.cluster.output("keys", "b").split()) == [b"a2", b"a4", b"b2"]


@pytest.mark.extended
def test_a_delete_in_a_table_matches_partition_keys_and_reaches_the_stream(operator, monkeypatch):
    table, numbered = create_orders(operator, **STREAM_OPTIONS), create_orders(operator, "numbered", "N")
    assert len(lines_of(operator, "export", "dynamodb.orders", "--prefix", "c7")) == 4
    assert operator.cluster.document("delete", "dynamodb.orders", "--key", "c7", "--yes")["deleted"] == 2
    assert customers_in(table) == ["c70", "c70", "d1", "d1"]
    records = read_stream_records(operator.cluster, table.latest_stream_arn, node=1)
    assert sum(record["eventName"] == "REMOVE" for record in records) == 2

    operator.cluster.output("delete", "dynamodb.numbered", "--prefix", "7", "--yes", code=1)
    operator.cluster.output("delete", "dynamodb.numbered", "--key", "7.0", "--yes")
    assert customers_in(numbered) == [70, 70]

    monkeypatch.setattr(bulk_delete, "warn_and_confirm", lambda *_: table.put_item(Item={"customer": "d1", "n": 1}))
    assert operator.run_here("delete", "dynamodb.orders", "--written-between", "1h", "now") == 9
    assert customers_in(table) == ["d1"]


@pytest.mark.extended
def test_items_are_compared_restored_and_copied_without_the_ttl(operator):
    name = "orders-" + "x" * 60
    table, bucket = create_orders(operator, name), ("--bucket", f"dynamodb.{name}")
    client = table.meta.client
    client.update_time_to_live(TableName=name, TimeToLiveSpecification={"Enabled": True, "AttributeName": "ends"})
    operator.back_up()
    table.put_item(Item={"customer": "c7", "n": 1, "total": 0})
    table.put_item(Item={"customer": "c7", "n": 3})
    table.delete_item(Key={"customer": "d1", "n": 1})
    assert b"c7 1  total: 5 -> 0" in operator.cluster.output("diff", operator.folder, *bucket)
    Path("changed").write_bytes(operator.cluster.output("diff", operator.folder, *bucket, "--prefix", "d", "--json"))
    assert restore(operator, "--keys-from", "changed")["keys"] == 1
    result = restore(operator, *bucket, "--key", "c7")
    assert [result[count] for count in ("keys", "deleted", "equal")] == [1, 1, 1]
    assert not diff(operator, *bucket)
    for copy, options, count in ((f"{name}-all", (), 6), ("some", ("--key", "c70"), 2)):
        restore(operator, *bucket, "--as", f"dynamodb.{copy}", *options)
        assert client.scan(TableName=copy)["Count"] == count
        assert client.describe_time_to_live(TableName=copy)["TimeToLiveDescription"]["TimeToLiveStatus"] == "DISABLED"
