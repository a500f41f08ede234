"""Restores of some buckets, of single keys, and of the keys that were written in a window of time."""

import io
from operator import itemgetter

import pytest

from quorate.cli.connections.link import Link
from quorate.cli.recovery.keys import key_restore
from tests.integration.restoring import KINDS, LARGE, Operator, moment
from tests.support.processes.boto_clients import BOTO_SESSION, STREAM_OPTIONS, connection_options, read_stream_records

pytestmark = pytest.mark.integration


@pytest.fixture
def operator(shared_cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # The keys that a restore leaves are listed here.
    with Link(shared_cluster.address()) as link:
        yield Operator(shared_cluster, tmp_path / "backups", link)


@pytest.mark.parametrize("kind", KINDS)
def test_a_window_undoes_every_kind_of_write_and_no_other(operator, kind):
    bucket = f"window-{kind}"
    operator.cluster.output("bucket", "set", bucket, f"conflicts={kind}")
    good_and_bad = [
        ("SET text good EX 9000", "SET text bad"),
        ("SET permanent good", "SET permanent bad EX 9000"),
        ("KV.PUT typed {} TYPE application/json", "KV.DEL typed"),
        ("SET deleted good", "DEL deleted"),
        ("SET appended good", "APPEND appended bad"),
        ("INCRBY counter 5", "INCRBY counter 100"),
        ("HSET hash a 1 b 2", "HDEL hash a"),
        ("EXPIRE hash 9000", "HINCRBY hash b 7"),
        ("HSET fewer a 1 b 2", "HDEL fewer a"),
        ("SADD emptied a", "SREM emptied a"),
        ("SADD gone a", "DEL gone"),
        ("SADD retyped a", "SET retyped bad"),
        ("SADD timed a", "EXPIRE timed 9000"),
        ("PFADD visitors a", "PFADD visitors b"),
        (f"ZADD large {LARGE}", "ZREM large m7"),
        ("GET new", "SET new bad"),
        ("GET new-hash", "HSET new-hash a 1"),
        ("GET new-counter", "INCR new-counter"),
    ]
    if kind == "none":
        good_and_bad += [
            ("RPUSH list a b c", "LPOP list"),
            ("XADD stream 1-1 a 1", "XADD stream 2-1 a 2"),
            ("HEXPIRE fewer 9000 FIELDS 1 b", "HPERSIST fewer FIELDS 1 b"),
            ("SET timed-text good", "EXPIRE timed-text 9000"),
        ]
    for value in ("one", "two", "three"):
        operator.link.command("KV.PUT", f"{bucket}:siblings", value, "CTX", "")
    operator.send(bucket, *dict(good_and_bad), "SET earlier old", "SET later old", "SET dropped old")
    operator.back_up()
    operator.send(bucket, "SET earlier new", "SET later new", "DEL dropped")
    expected = operator.contents(bucket)
    start = moment()
    operator.send(bucket, *dict(good_and_bad).values(), "SET siblings bad", "SET later bad")
    options = "--bucket", bucket, "--written-between", start, moment()
    operator.send(bucket, "SET later new")
    damaged = operator.contents(bucket)
    assert bucket in operator.restore(*options, "--dry-run")
    assert operator.contents(bucket) == damaged
    operator.restore(*options)
    assert operator.contents(bucket) == expected
    assert operator.cluster.document("restore", operator.folder, *options)["keys"] == 0


@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", KINDS)
def test_a_write_between_the_plan_and_the_restore_stays(operator, kind, monkeypatch):
    bucket = f"race-{kind}"
    operator.cluster.output("bucket", "set", bucket, f"conflicts={kind}")
    operator.send(bucket, "SET a good", "SET b good", "SET d good")
    operator.back_up()
    start = moment()
    operator.send(bucket, "SET a bad", "DEL b", "SET c bad", "SET d bad")
    monkeypatch.setattr(
        key_restore, "warn_and_confirm", lambda *_: operator.send(bucket, "DEL a", "SET b 1", "SET c 2")
    )
    assert operator.run_here("restore", operator.folder, "--bucket", bucket, "--written-between", start, moment()) == 9
    assert operator.send(bucket, "GET a", "GET b", "GET c", "GET d") == [None, b"1", b"2", b"good"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_a_key_that_got_a_short_ttl_is_restored_or_reported(operator, kind):
    bucket = f"short-{kind}"
    operator.cluster.output("bucket", "set", bucket, f"conflicts={kind}")
    operator.send(bucket, "SET k good")
    operator.back_up()
    options = "--bucket", bucket, "--written-between", moment()
    operator.send(bucket, "SET k bad PX 1")
    if "found expired after TO" in operator.restore(*options, moment()):
        operator.restore(*options, "now")
    assert operator.send(bucket, "GET k") == [b"good"]


def test_a_change_of_only_a_ttl_is_reported_and_can_be_undone(operator):
    operator.send("ttls", "SET a v", "SET b v EX 9000", "SET c v", "SET d v EX 9000", "INCR e", "SET f v")
    operator.back_up()
    operator.send("ttls", "DEL f")
    expected = operator.contents("ttls")
    options = "--bucket", "ttls", "--written-between", moment()
    operator.send("ttls", "EXPIRE a 9000", "PERSIST b", "PEXPIRE c 1")
    result = operator.cluster.document("restore", operator.folder, *options, "now", code=9)
    assert (result["keys"], result["left"]) == (0, 3)
    assert operator.cluster.document("restore", operator.folder, "--keys-from", result["left_file"])["keys"] == 3
    assert operator.contents("ttls") == expected


def test_a_window_that_begins_before_grace_is_reported(operator):
    operator.send("brief", "SET a good")
    backup_id = operator.cluster.document("backup", operator.folder)["id"]
    options = "--id", backup_id, "--bucket", "brief", "--dry-run", "--written-between"
    assert ["`grace`" in operator.restore(*options, age, "now") for age in ("1s", "400d")] == [False, True]


def test_single_keys_return_and_the_others_stay(operator):
    operator.send("single", "SET a good", "SET b good", "SET c good")
    operator.back_up()
    start = moment()
    operator.send("single", "SET a bad", "DEL b", "SET c new", "SET d new")
    operator.restore("--key", "single:a", "--key", "single:typo", code=4)
    operator.restore("--key", "single:a", "--as", "single-before")
    assert operator.link.command("MGET", "single:a", "single-before:a") == [b"bad", b"good"]
    operator.restore("--bucket", "single", "--key", "a", "--key", "b", "--key", "d", "--replace")
    assert operator.send("single", "GET a", "GET b", "GET c", "GET d") == [b"good", b"good", b"new", None]

    operator.link.command("KV.DROP", "single")
    assert "flush" in operator.restore("--bucket", "single", "--written-between", start, "now", code=9)
    operator.restore("--key", "single:c")
    assert operator.send("single", "GET a", "GET c") == [None, b"good"]


def test_buckets_that_share_transactions_are_restored_together(operator):
    for bucket in ("shop-a", "shop-bb"):
        operator.cluster.output("bucket", "set", bucket, "conflicts=none")
    operator.link.command("MSET", "shop-a:k", "good", "shop-bb:k", "good")
    names = ["shop-a:k", "shop-bb:k", "stock:k", "other:k", "shop-new:k"]
    operator.link.command("MSET", "stock:k", "good", "other:k", "good")
    operator.send("shop-a", "SET alone good")
    operator.back_up()
    start = moment()
    for name in names:
        operator.link.command("SET", name, "new")
    assert "shop-bb" in operator.restore("--bucket", "shop-a", "--replace", code=1)
    operator.restore("--key", "shop-a:k", code=1)
    operator.send("shop-a", "SET alone bad")
    operator.restore("--key", "shop-a:alone")
    assert operator.send("shop-a", "GET alone") == [b"good"]
    operator.restore("--bucket", "shop-a", "--written-between", start, "now", code=1)
    operator.restore("--bucket", "stock", "--bucket", "typo*", "--replace", code=4)
    assert "shop-new" in operator.restore("--replace", "--dry-run")
    assert operator.link.command("MGET", *names) == [b"new"] * 5
    assert "shop-new" in operator.restore("--bucket", "shop-*", "--bucket", "stock", "--replace")
    assert operator.link.command("MGET", *names) == [b"good"] * 3 + [b"new"] * 2


def test_nothing_is_lost_if_a_person_answers_no_or_cannot_be_asked(operator, monkeypatch, tmp_path):
    operator.send("asked", "SET k old")
    operator.cluster.output("export", "asked", str(tmp_path / "rows"))
    operator.back_up()
    operator.send("asked", "SET k " + "x" * 50_000)
    before = operator.contents("asked")
    for command in (
        ["restore", operator.folder, "--replace"],
        ["restore", operator.folder, "--replace", "--bucket", "asked"],
        ["restore", operator.folder, "--key", "asked:k"],
        ["bucket", "load", "asked", str(tmp_path / "rows")],
        ["bucket", "set", "asked", "ttl=1"],
        ["maxmemory", "20kb", "--policy", "allkeys-lru"],
    ):
        terminal = io.StringIO("n\n")
        terminal.isatty = lambda: True
        monkeypatch.setattr("sys.stdin", terminal)
        assert operator.run_here(*command) == 1
        assert not terminal.read()
        assert operator.run_here(*command, "--json") == 2
        monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
        assert operator.run_here(*command) == 2
    assert operator.contents("asked") == before
    assert operator.cluster.document("maxmemory")["maxmemory"] == 0


@pytest.mark.slow
def test_a_window_restores_items_and_their_stream_records_that(operator, monkeypatch):
    dynamodb = BOTO_SESSION.resource("dynamodb", **connection_options(operator.cluster))
    table = dynamodb.create_table(
        TableName="orders",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    for name in "ab":
        table.put_item(Item={"id": name, "state": "good"})
    expected = table.scan()["Items"]
    operator.back_up()
    options = "--bucket", "dynamodb*", "--written-between", moment(), "now"
    table.delete_item(Key={"id": "a"})
    for name in "bc":
        table.put_item(Item={"id": name, "state": "bad"})
    operator.restore(*options)
    assert table.scan()["Items"] == expected
    table.update(**STREAM_OPTIONS)
    table.put_item(Item={"id": "raced", "state": "good"})
    operator.back_up()
    start = moment()
    table.delete_item(Key={"id": "a"})
    for name in ("b", "c", "raced"):
        table.put_item(Item={"id": name, "state": "bad"})
    options = "--bucket", "dynamodb.orders", "--written-between", start, moment()
    assert "--accept-partial-transactions" in operator.restore(*options, code=1)
    later = {"id": "raced", "state": "later"}
    monkeypatch.setattr(key_restore, "warn_and_confirm", lambda *_: table.put_item(Item=later))
    assert operator.run_here("restore", operator.folder, *options, "--accept-partial-transactions") == 9
    assert sorted(table.scan()["Items"], key=itemgetter("id")) == [*sorted(expected, key=itemgetter("id")), later]
    states: dict[str, list[str | None]] = {}
    for record in read_stream_records(operator.cluster, table.latest_stream_arn):
        state = record["dynamodb"].get("NewImage", {}).get("state", {}).get("S")
        states.setdefault(record["dynamodb"]["Keys"]["id"]["S"], []).append(state)
    assert states == {"a": [None, "good"], "b": ["bad", "good"], "c": ["bad", None], "raced": ["good", "bad", "later"]}
