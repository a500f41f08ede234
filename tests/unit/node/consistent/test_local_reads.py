"""Local reads use the copies in their own region, also during a cut. They may be old, but were committed."""

from functools import partial

import pytest

from quorate.base.failure import Failure
from quorate.dynamo.requests import GetRequest
from quorate.dynamo.ring.buckets import DEFAULTS
from quorate.metadata.users import NOTHING
from quorate.values.consensus.records import is_being_written
from quorate.values.intent_types import Intent
from quorate.values.request_parts import with_step
from quorate.values.requests import PutRequest
from quorate.values.step_types import Prepare
from tests.support.clusters.table_cluster import TABLE, Refused, index, item, values
from tests.support.clusters.two_regions import ROUND_TRIP_MS, US, TwoRegions
from tests.support.protocols.cluster_client import session_of
from tests.support.protocols.command_examples import SET_UP, lines_of

pytestmark = pytest.mark.extended

ITEMS = [item(pk="a", sk=number, city="rome") for number in range(12)]
KEY = item(pk="a", sk=0)
SELECT = f"SELECT * FROM {TABLE} WHERE pk = 'a' AND sk = 0"
READS = lines_of(
    "GET s; GET absent; MGET s a b c d e f g h i; EXISTS s h; TYPE l; TTL s; STRLEN s; LCS s s; BITCOUNT s; HGETALL h; "
    "HTTL h FIELDS 1 f; HSCAN h 0; LRANGE l 0 -1; SMEMBERS set; SUNION set to; SINTERCARD 2 set set; ZRANGE z 0 -1; "
    "ZUNION 2 z to; GEOPOS geo m; PFCOUNT hll to; XRANGE x - +; XREAD STREAMS x 0; XINFO GROUPS x; XPENDING x g; "
    "SORT_RO l; SORT_RO l GET s*; BITFIELD_RO s GET u8 0; DUMP s; KEYS *; SCAN 0 COUNT 100; LRANGE long 700 702"
)


def with_table(size=6, **more):
    cluster = TwoRegions(size, **more)
    cluster.create(
        {"pk": "S", "sk": "N", "city": "S"},
        GlobalSecondaryIndexes=[index("global", "city")],
        LocalSecondaryIndexes=[index("local", "pk", "city")],
    )
    for one in ITEMS:
        cluster.ask("PutItem", Item=one)
    cluster.replicate()
    return cluster


def with_value(size=6, **properties):
    cluster = TwoRegions(size, anti_entropy=True)
    cluster.configure(b"b", conflicts="none", **properties)
    cluster.put(1, b"k", b"old")
    cluster.replicate()
    return cluster


def run(client, line):
    return client.pipeline(line)[0]


def read_locally(cluster, node, key=b"k"):
    result = cluster.call(lambda reply: cluster.nodes[node].local_reader.get(GetRequest(b"b", key), reply))
    return None if isinstance(result, Failure) else [sibling.value for sibling in result.siblings]


def check_table_reads(cluster, node):
    def ask(operation, **request):
        began_ms = cluster.now_ms()
        reply = cluster.ask(operation, node, **request)
        assert cluster.now_ms() - began_ms < ROUND_TRIP_MS, operation
        return reply

    assert ask("GetItem", Key=KEY) == {"Item": ITEMS[0]}
    assert ask("GetItem", Key=item(pk="absent", sk=0)) == {}
    assert ask("BatchGetItem", RequestItems={TABLE: {"Keys": [KEY]}})["Responses"] == {TABLE: ITEMS[:1]}
    assert ask("Scan")["Items"] == ITEMS
    for named in {}, {"IndexName": "local"}:
        assert ask("Query", KeyConditionExpression="pk = :v", **values(v="a"), **named)["Items"] == ITEMS
    assert ask("Query", IndexName="global", KeyConditionExpression="city = :v", **values(v="rome"))["Items"] == ITEMS
    assert ask("ExecuteStatement", Statement=SELECT)["Items"] == ITEMS[:1]
    assert ask("BatchExecuteStatement", Statements=[{"Statement": SELECT}])["Responses"][0]["Item"] == ITEMS[0]


def test_every_node_reads_tables_within_its_region():
    cluster = with_table(8)
    check_table_reads(cluster, 2)
    cluster.cut_link()
    for node in 2, 4, 6, 8:
        check_table_reads(cluster, node)
    with pytest.raises(Refused, match="AccessDenied"):
        cluster.ask("GetItem", 2, NOTHING, Key=KEY)
    with pytest.raises(Refused, match="majority"):
        cluster.ask("GetItem", 2, Key=KEY, ConsistentRead=True)


def test_rebooted_copies_answer_during_a_cut():
    cluster = with_table(anti_entropy=True)
    cluster.world.run(3_000)
    cluster.cut_link()
    for node in US:
        cluster.reboot(node)
        cluster.world.run(8_000)
    check_table_reads(cluster, 2)


def test_a_new_table_is_found_before_its_copy_arrives():
    cluster = TwoRegions()
    cluster.create()
    assert cluster.ask("GetItem", 2, Key=item(pk="a")) == {}


def test_an_upgraded_cluster_reads_tables_locally_like_a_new_one():
    cluster = with_table(is_upgraded=True)
    cluster.replicate()
    check_table_reads(cluster, 2)


def test_redis_reads_give_the_same_replies_after_readonly_local_during_a_cut():
    cluster = TwoRegions(8)
    cluster.configure(DEFAULTS, conflicts="none")
    writer = session_of(cluster, 1)
    for line in [*SET_UP, "RPUSH long " + " ".join(map(str, range(1_500)))]:
        run(writer, line)
    expected = {line: run(writer, line) for line in READS}
    cluster.replicate()
    cluster.cut_link(is_noticed=False)
    for node in 2, 4, 6, 8:
        reader = session_of(cluster, node)
        run(reader, "READONLY LOCAL")
        for line in READS:
            began_ms = cluster.now_ms()
            assert run(reader, line) == expected[line], line
            assert cluster.now_ms() - began_ms < ROUND_TRIP_MS, line


def test_only_plain_reads_after_readonly_local_may_be_old():
    cluster = with_value(durability="os")  # With fsync, the put's invalidation arrives together with the last reply.

    def last_reply(*lines):
        cluster.put(1, b"k", b"old")
        cluster.replicate()
        cluster.put(1, b"k", b"new")
        replies = session_of(cluster, 2).pipeline("READONLY LOCAL", *lines)
        return replies[-1]

    assert last_reply("GET b:k") == b"old"
    for line in "READWRITE", "RESET", "WATCH b:k":
        assert last_reply(line, "GET b:k") == b"new", line
    assert last_reply("HELLO 3", "CLIENT TRACKING ON", "GET b:k") == b"new"
    assert last_reply("MULTI", "GET b:k", "EXEC") == [b"new"]
    assert last_reply("GETDEL b:k") == b"new"
    cluster.configure(b"b", local_reads="false")
    assert last_reply("GET b:k") == b"old"


@pytest.mark.parametrize("as_redis", [False, True])
@pytest.mark.parametrize("dead", [None, 1, 3])
def test_readonly_at_a_master_reads_the_latest_value(as_redis, dead):
    cluster = with_value()
    cluster.talking = set(cluster.nodes)
    if dead:
        cluster.kill(dead)
        cluster.world.run(5_000)
    reader = session_of(cluster, 2)
    reader.server.configured_as_redis = as_redis
    durations_ms = []
    for mode in "READWRITE", "READONLY":
        run(reader, mode)
        cluster.put(5, b"k", mode.encode())
        began_ms = cluster.now_ms()
        assert reader.pipeline(*["GET b:k"] * 10) == [mode.encode()] * 10
        durations_ms.append(cluster.now_ms() - began_ms)
    assert durations_ms[1] < durations_ms[0] + ROUND_TRIP_MS
    cluster.put(5, b"k", b"newer")
    assert run(reader, "MGET b:k b:j") == [b"newer", None]


def test_readonly_at_a_replica_reads_locally():
    cluster = with_value()
    cluster.talking = set(cluster.nodes)
    readers = [session_of(cluster, node) for node in (2, 4, 6)]
    cluster.world.run(3_000)
    for reader in readers:
        run(reader, "SENTINEL get-master-addr-by-name mymaster")
        reader.connection.state.expects_replica = True
    replica = next(reader for reader in readers if run(reader, "ROLE")[0] == b"slave")
    cluster.put(1, b"k", b"new")
    assert replica.pipeline("READONLY", "GET b:k")[1] == b"old"


@pytest.mark.parametrize("as_redis", [False, True])
@pytest.mark.parametrize("is_noticed", [False, True])
@pytest.mark.parametrize(("line", "reply"), [("GET b:k", b"old"), ("EXISTS b:k b:j", 1), ("KEYS b:*", [b"b:k"])])
def test_no_read_after_readonly_fails_when_a_cut_begins(as_redis, is_noticed, line, reply):
    cluster = with_value()
    cluster.world.run(2_000)
    reader = session_of(cluster, 2)
    reader.server.configured_as_redis = as_redis
    run(reader, "READONLY")
    cluster.talking = {2, 4, 6}
    cluster.heard_ms.update({(2, voter): cluster.world.now_ms for voter in (1, 3, 5)})
    cluster.cut_link(is_noticed)
    for limit_ms in 3_000, ROUND_TRIP_MS:
        began_ms = cluster.now_ms()
        assert reader.pipeline(line, line, line) == [reply] * 3
        assert cluster.now_ms() - began_ms < limit_ms


def test_readonly_needs_local_reads_to_outlast_a_cut():
    cluster = with_value(local_reads="false")
    cluster.cut_link()
    cluster.world.run(2_000)
    assert str(session_of(cluster, 2).pipeline("READONLY", "GET b:k")[1]).startswith("UNAVAILABLE")


def test_native_commands_read_locally_on_request():
    cluster = with_value(local_reads="false")
    client = session_of(cluster, 2)
    run(client, "KV.INDEX CREATE b by_city city")
    run(client, "HSET b:{t}1 city rome")
    cluster.replicate()
    lines = ["KV.GET b:k", "KV.KEYS b", "KV.RANGE b:{t} VALUES", "KV.QUERY b by_city EQ rome VALUES"]
    expected = [run(client, line) for line in lines]
    cluster.cut_link()
    assert [run(client, f"{line} LOCAL") for line in lines] == expected


def test_voters_in_several_regions_hide_a_write_that_has_no_majority():
    cluster = with_value(regions="eu,us")
    cluster.cut_link(is_noticed=False)
    for node in 1, 2:
        assert isinstance(cluster.put(node, b"k", b"undecided"), Failure)
    assert any(node.storage.tails.busy for node in cluster.nodes.values())
    for node in cluster.nodes:
        assert read_locally(cluster, node) == [b"old"]
        assert run(session_of(cluster, node), "KV.KEYS b LOCAL") == [b"", [b"k"]]


def test_a_copy_hides_the_write_of_an_open_transaction():
    cluster = with_value()
    keys = [b"k%d" % number for number in range(8)]
    for key in keys:
        intent = Intent(7, 1, (b"b", b"primary"), {}, patience_ms=5_000)
        request = with_step(PutRequest(b"b", key, b"uncommitted"), Prepare(intent))
        assert cluster.call(partial(cluster.nodes[1].put, request)).done
    records = cluster.nodes[2].storage.records
    cluster.until(lambda: any(is_being_written(records.read(key)[2]) for key in cluster.held(2)))
    cluster.cut_link()
    assert [read_locally(cluster, 2, key) for key in keys] == [[]] * len(keys)
    assert run(session_of(cluster, 2), "KV.KEYS b LOCAL") == [b"", [b"k"]]


def test_a_copy_that_lost_its_disk_reports_no_key_as_absent():
    cluster = with_value()
    cluster.kill(4)
    cluster.kill(6)
    cluster.wipe(2)
    cluster.come_back(2)
    for _ in range(30):
        assert read_locally(cluster, 2) in (None, [b"old"])
        cluster.world.run(300)
    assert read_locally(cluster, 2) == [b"old"]


def test_a_bucket_without_copies_here_is_read_from_its_region():
    assert read_locally(with_value(regions="eu"), 2) == [b"old"]


def test_copies_hide_expired_and_flushed_values():
    cluster = with_value()
    client = session_of(cluster, 1)
    run(client, "FLUSHALL")
    run(client, "SET b:brief v PX 3000")
    cluster.replicate()
    cluster.cut_link()
    assert (read_locally(cluster, 2), read_locally(cluster, 2, b"brief")) == ([], [b"v"])
    cluster.world.run(2_000)
    assert read_locally(cluster, 2, b"brief") == []


def test_a_region_that_is_cut_off_during_its_bootstrap_serves_the_values_that_it_has():
    cluster = with_value()
    cluster.cut_link()
    for node in US:
        cluster.nodes[node].bootstrap.begin()
    assert read_locally(cluster, 2) == [b"old"]
    assert read_locally(cluster, 2, b"unknown") is None


def test_a_table_that_is_written_before_its_plan_ends_reaches_the_other_region():
    cluster = TwoRegions()
    cluster.reports_plan_progress = False
    cluster.create()
    cluster.ask("PutItem", Item=item(pk="a"))
    assert not cluster.steady()
    cluster.until_steady()
    cluster.replicate()
    cluster.cut_link()
    assert cluster.ask("GetItem", 2, Key=item(pk="a")) == {"Item": item(pk="a")}
