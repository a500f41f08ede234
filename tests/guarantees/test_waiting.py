"""A busy or stalled node makes Redis clients wait, the heaviest first. No write is applied twice."""

import random

import pytest

from quorate.base.admission.window import WINDOW_INITIAL
from quorate.base.failure import Failure
from quorate.base.limits import COMMAND_WAIT_MS_MAX
from quorate.dynamo.gossip.messages import ProbeReply
from quorate.dynamo.quorum.forward import FORWARDS_SEEN_MAX
from quorate.dynamo.quorum.messages import ForwardReply, WriteReply
from quorate.dynamo.ring.buckets import BucketProperties
from quorate.interface.store import ExpiryRequest
from quorate.node.available.expiry.messages import ForwardExpiry
from quorate.node.available.leases.messages import LeaseReply
from quorate.node.queries.indexes.messages import FeedAsk, IndexAsk
from quorate.node.queries.listing.messages import Scan
from quorate.values.flat_writes import ForwardPut
from quorate.values.requests import PutRequest
from quorate.values.write_encoding import flatten
from tests.support.clusters.small_cluster import SmallCluster, messages_of, no_messages
from tests.support.clusters.stalls import KINDS, freeze, start
from tests.support.protocols.cluster_client import ClusterClient, server_of


def send_work(cluster, servers, conflicts):
    """Send each kind of command through each node, and return the clients."""
    work = [["INCR b:count"], ["SET b:s{} 1"], ["GET b:s0"], ["HINCRBY b:hash f 1"], ["MSET b:x{0} 1 b:y{0} 1"]]
    work += [
        ["MGET b:x0 b:y0"],
        ["DEL b:y{}"],
        ["SADD b:set {}", "SPOP b:set"],
        ["APPEND b:text x"],
        ["EXPIRE b:s{} 1000"],
    ]
    if conflicts == "none":
        work += [["MULTI", "INCR b:left", "INCR b:right", "EXEC"], ["RPUSH b:list x"]]
    clients = []
    for number, server in enumerate(servers):
        for commands in work:
            clients.append(ClusterClient(cluster, server))
            clients[-1].send(*[command.format(number) for command in commands])
    return clients


def assert_served(clients):
    errors = [(one._last_sent, reply) for one in clients if isinstance(reply := one.reply(), Exception)]
    assert not errors, str(errors)


def assert_applied(client, conflicts, times):
    client.cluster.world.run(500)
    counts = ["GET b:count", "HGET b:hash f", "STRLEN b:text"]
    counts += ["GET b:left", "GET b:right", "LLEN b:list"] if conflicts == "none" else []
    assert [int(count) for count in client.pipeline(*counts)] == [times] * len(counts)


@pytest.mark.cheap_cases
@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize("size", [3, pytest.param(5, marks=pytest.mark.extended)])
def test_a_burst_above_the_limit_is_served(conflicts, size):
    cluster, servers = start(conflicts, size, in_flight_requests_max=16)
    clients = send_work(cluster, servers * 4, conflicts)
    assert_served(clients)
    assert cluster.counter("requests_shed")
    assert_applied(clients[0], conflicts, 4 * size)


@pytest.mark.parametrize("busy_ms", [500, 2 * COMMAND_WAIT_MS_MAX])
def test_increments_wait_for_a_busy_first_replica_and_a_refused_one_does_not_count(busy_ms):
    cluster, servers = start("siblings", in_flight_requests_max=16)
    first = cluster.preference_list(b"count")[0][0]
    clients = [ClusterClient(cluster, servers[node - 1]) for node in cluster.nodes if node != first]
    cluster.nodes[first].load.in_flight += 16
    for client in clients:
        client.send("INCR b:count")
    cluster.world.run(busy_ms)
    cluster.nodes[first].load.in_flight -= 16
    replies = [client.reply() for client in clients]
    if busy_ms < COMMAND_WAIT_MS_MAX:
        assert sorted(replies) == [1, 2]
    else:
        assert [str(reply).split()[0] for reply in replies] == ["OVERLOADED"] * 2
    assert clients[0].call("INCR", "b:count") == (3 if busy_ms < COMMAND_WAIT_MS_MAX else 1)


@pytest.mark.sample(4)
@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("after_ms", [0, 1.5, 3])
@pytest.mark.parametrize("stalled", ["all", 1, 2])
def test_commands_in_flight_outlast_a_stall(conflicts, size, after_ms, stalled):
    cluster, servers = start(conflicts, size)
    assert_served(send_work(cluster, servers, conflicts))
    clients = send_work(cluster, servers, conflicts)
    cluster.world.run(after_ms)
    for node in cluster.nodes if stalled == "all" else [stalled]:
        cluster.ports[node].pause(cluster.world.loop.now_us + 3_000_000)
    # A coordinator that returns can race with its substitute. A reply may then be unknown, but the write counts once.
    may_race = stalled != "all" and conflicts != "none"
    assert_served([one for one in clients if not (may_race and "done, but raced" in str(one.reply()))])
    assert_applied(clients[0], conflicts, 2 * size)


@pytest.mark.parametrize("conflicts", ["siblings", "none"])
def test_listings_wait_for_slow_replicas_unless_they_have_a_deadline(conflicts):
    cluster, servers = start(conflicts)
    client = ClusterClient(cluster, servers[0])
    for command in ("KV.INDEX CREATE b n n", "KV.FEED ON b", "HSET b:{t}k n 1"):
        client.pipeline(command)
    cluster.world.run(3_000)
    for command in ("KV.KEYS b", "KV.RANGE b:{t}", "KV.QUERY b n", "KV.CHANGES b"):
        cluster.drops = messages_of((Scan, IndexAsk, FeedAsk))
        assert str(client.pipeline(f"{command} TIMEOUT 500")[0]).startswith("UNAVAILABLE")
        client.send(command)
        cluster.world.run(2_000)
        cluster.drops = no_messages
        assert "{t}k" in str(client.reply()), command


def test_a_page_of_a_query_ends_early_if_a_later_listing_is_not_answered():
    cluster, servers = start("siblings")
    client = ClusterClient(cluster, servers[0])
    client.pipeline("KV.INDEX CREATE b n n")
    cluster.world.run(3_000)
    for number in range(12):  # The entries of expired keys stay for a while, so one listing does not fill the page.
        client.call("SET", f"b:k{number}", f'{{"n":"{number:02}"}}', "PX", "100" if number % 2 else "100000")
    cluster.world.run(200)
    cluster.drops = lambda sender, target, message: isinstance(message, IndexAsk) and message.removed_ms > 0
    began_us = cluster.world.loop.now_us
    cursor, keys = client.pipeline("KV.QUERY b n LIMIT 5")[0]
    assert cursor and 0 < len(keys) < 5
    assert cluster.world.loop.now_us - began_us < 1_000_000


def test_a_forwarded_change_of_a_ttl_that_has_expired_is_dropped():
    cluster, _ = start("siblings")
    message = ForwardExpiry(1, 0, cluster.nodes[1].view.version, ExpiryRequest(b"b", b"k"))
    cluster.nodes[2].ports.transport.send(1, message)
    cluster.run_until(lambda: cluster.counter("expired_requests_dropped") == 1)


@pytest.mark.sample(4)
@pytest.mark.parametrize("conflicts", KINDS)
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("after_ms", [0, 1.5, 3])
@pytest.mark.parametrize("frozen", [1, 2, 3])
def test_a_nodes_own_commands_outlast_a_stall_that_ends_its_connections(conflicts, size, after_ms, frozen):
    cluster, servers = start(conflicts, size)
    assert_served(send_work(cluster, servers, conflicts))
    senders = servers if conflicts == "none" else [servers[frozen - 1]]
    clients = send_work(cluster, senders, conflicts)
    cluster.world.run(after_ms)
    freeze(cluster, frozen)
    cluster.heal()
    assert_served(clients)
    assert_applied(clients[0], conflicts, size + len(senders))


@pytest.mark.parametrize("command", ["INCR b:count", "SET b:count 1", "HINCRBY b:count f 1"])
@pytest.mark.parametrize("notices_after_ms", [None, 1])
def test_a_write_that_begins_before_a_stalled_node_notices_its_lost_connections_is_served(command, notices_after_ms):
    cluster, servers = start("siblings")
    node = cluster.preference_list(b"count")[0][0]
    client = ClusterClient(cluster, servers[node - 1])
    client.call(*command.split())

    def write():
        client.send(command)
        if notices_after_ms:
            cluster.world.run(notices_after_ms)

    freeze(cluster, node, write)
    cluster.heal()
    assert client.reply() in (2, b"OK")


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize(
    ("command", "reply", "value"),
    [("APPEND b:k y", 2, b"xy"), ("GETSET b:k y", b"x", b"y"), ("EXPIRE b:k 99", 1, b"x")],
)
def test_a_stalled_node_confirms_its_lease_once_it_has_reconnected(conflicts, command, reply, value):
    cluster, servers = start(conflicts)
    node = cluster.preference_list(b"k")[0][0]
    client = ClusterClient(cluster, servers[node - 1])
    client.call("SET", "b:k", "x")
    cluster.holds = messages_of(WriteReply)
    client.send(command)
    cluster.run_until(lambda: len(cluster.held_back) == 2)
    cluster.holds = no_messages

    def read_buffered_replies():
        for sender, _, message in cluster.held_back:
            cluster.nodes[node].on_message(sender, message, 3_000.0)

    cluster.world.at(2_999.9, read_buffered_replies)  # A node reads its sockets before its timers fire.
    freeze(cluster, node)
    cluster.heal()
    assert (client.reply(), client.call("GET", "b:k")) == (reply, value)


@pytest.mark.parametrize(("command", "reply"), [("APPEND b:k y", 2), ("GETSET b:k y", b"x"), ("EXPIRE b:k 99", 1)])
def test_a_slow_write_waits_for_slow_replicas_to_confirm_its_lease(command, reply):
    cluster, servers = start("lww")
    node = cluster.preference_list(b"k")[0][0]
    client = ClusterClient(cluster, servers[node - 1])
    client.call("SET", "b:k", "x")
    cluster.holds = messages_of(WriteReply)
    client.send(command)
    for delay_ms in (700, 1_200):
        cluster.world.run(delay_ms)
        cluster.holds = messages_of(LeaseReply)
        assert cluster.held_back
        while cluster.held_back:
            sender, _, message = cluster.held_back.pop()
            cluster.nodes[node].on_message(sender, message, delay_ms)
    assert client.reply() == reply


@pytest.mark.parametrize("conflicts", ["siblings", "lww"])
@pytest.mark.parametrize(("command", "reply", "value"), [("APPEND b:k y", 2, b"xy"), ("DEL b:k", 1, None)])
def test_a_write_for_which_fallbacks_are_not_enough_waits_for_a_slow_replica(conflicts, command, reply, value):
    cluster, servers = start(conflicts, 5)
    node, slow, down = cluster.preference_list(b"k")[0]
    client = ClusterClient(cluster, servers[node - 1])
    client.call("SET", "b:k", "x")
    cluster.kill(down)
    cluster.world.run(500)
    cluster.drops = lambda sender, target, message: sender == slow and isinstance(message, WriteReply)
    client.send(command)
    cluster.world.run(1_050)
    cluster.drops = no_messages
    assert (client.reply(), client.call("GET", "b:k")) == (reply, value)


def test_a_write_ends_if_the_suspected_replica_that_it_needs_never_answers():
    cluster, servers = start("lww", 5)
    (_, slow, down), (entry, _) = cluster.preference_list(b"k")
    client = ClusterClient(cluster, servers[entry - 1])
    client.call("SET", "b:k", "x")
    cluster.kill(down)
    cluster.talking.discard(down)
    cluster.world.run(500)
    cluster.drops = lambda sender, target, message: sender == slow and isinstance(message, (WriteReply, ProbeReply))
    client.send("APPEND b:k y")
    cluster.world.run(COMMAND_WAIT_MS_MAX)
    assert str(client.reply()).startswith("UNKNOWN")
    cluster.drops = no_messages
    cluster.world.run(3_000)
    assert client.call("APPEND", "b:k", "z") == len("xyz")


@pytest.mark.parametrize("seed", [62, 77, 87])
def test_appends_are_served_while_one_replica_is_down_and_the_others_keep_stalling(seed):
    """In seed 77 the take records are slow. In the others, the only other live replica becomes a suspect."""
    rng = random.Random(seed)
    cluster, servers = start("lww", 5)
    replicas = cluster.preference_list(b"k")[0]
    down = rng.choice(replicas)
    cluster.kill(down)
    cluster.talking.discard(down)
    cluster.world.run(500)
    live = sorted(cluster.talking)
    for length in range(1, 13):
        client = ClusterClient(cluster, servers[rng.choice(live) - 1])
        client.send("APPEND b:k v")
        for _ in range(6):
            cluster.world.run(rng.uniform(0, 2))
            stall_ms = rng.uniform(50, 450)
            stalled = rng.choice([one for one in replicas if one != down])
            cluster.ports[stalled].pause(cluster.world.loop.now_us + int(stall_ms * 1000))
            cluster.world.run(stall_ms)
        assert client.reply() == length
        cluster.world.run(300)
        assert client.call("GET", "b:k") == b"v" * length


@pytest.mark.extended
@pytest.mark.parametrize("lost", [ForwardExpiry, ForwardReply, None])
def test_a_change_of_a_ttl_from_another_region_outlasts_a_stall(lost):
    cluster = SmallCluster(6, defaults=BucketProperties(regions="eu"), regions=("eu", "us"))
    cluster.talking = set(cluster.nodes)
    client = ClusterClient(cluster, server_of(cluster, 2))
    cluster.world.run(1_000)
    client.call("SET", "b:k", "x", "EX", 100)
    cluster.holds = messages_of(lost or ForwardExpiry)
    client.send("PERSIST b:k")
    cluster.run_until(lambda: bool(cluster.held_back))
    cluster.holds = no_messages
    (target,) = set(cluster.held_back[0][:2]) - {2}
    if lost:
        freeze(cluster, 2)
        cluster.heal(introduced=True)
    else:
        cluster.ports[target].pause(cluster.world.loop.now_us + 3_000_000)
        cluster.release_held()
    assert (client.reply(), client.call("TTL", "b:k")) == (1, -1)  # A second PERSIST would return 0.


@pytest.mark.parametrize(
    "fate", ["returns", "restarts", pytest.param("forgets", marks=pytest.mark.extended), "stays away", "is killed"]
)
def test_a_write_whose_reply_is_lost_counts_once(fate):
    cluster, servers = start("siblings", 4)
    (target, *_), (origin,) = cluster.preference_list(b"count")
    client = ClusterClient(cluster, servers[origin - 1])
    cluster.drops = messages_of(ForwardReply)
    client.send("INCR b:count")
    cluster.world.run(20)
    cluster.drops = no_messages
    if fate == "forgets":
        expired = PutRequest(b"b", b"other")
        [refuse] = cluster.nodes[target].router.cold_requests.on_forward_refused
        cluster.drops = messages_of(ForwardReply)
        for number in range(2 * FORWARDS_SEEN_MAX):
            refuse(origin, ForwardPut(number, 0, 1, flatten(expired)), None)
        cluster.drops = no_messages
    if fate != "is killed":
        freeze(cluster, origin)
    if fate in ("restarts", "is killed"):
        cluster.kill(target)
    if fate == "restarts":
        cluster.boot(target)
    if fate != "stays away":
        cluster.heal()
        cluster.run_until(client.has_reply, limit_ms=1_000)
    assert str(client.reply()).split()[0] == ("1" if fate in ("returns", "forgets") else "UNKNOWN")
    cluster.heal(introduced=True)
    assert client.call("GET", "b:count") == b"1"


@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize("node", [1, 2, 3])
def test_a_node_without_a_majority_says_so_promptly(node, is_silent):
    cluster, servers = start("none")
    client = ClusterClient(cluster, servers[node - 1])
    assert client.call("INCR", "b:count") == 1
    if is_silent:
        cluster.talking = set()
        cluster.drops = lambda *envelope: True
    else:
        cluster.isolate(node)
    for name in "INCR", "GET":
        began_ms = cluster.world.now_ms
        assert str(client.call(name, "b:count")).startswith(("UNAVAILABLE", "UNKNOWN"))
        assert cluster.world.now_ms - began_ms < 1_500


def test_a_transaction_waits_for_the_pause_of_a_backup():
    cluster, servers = start("none")
    for node in cluster.nodes.values():
        node.storage.consensus_records.frozen = True
    clients = send_work(cluster, servers, "none")
    cluster.world.run(6_000)
    assert not all(client.has_reply() for client in clients)
    for node in cluster.nodes.values():
        node.storage.consensus_records.frozen = False
    assert_served(clients)
    assert_applied(clients[0], "none", 3)


def test_writes_of_several_keys_run_at_their_leader_after_the_pause_of_a_backup():
    cluster, servers = start("none")
    script = ["EVAL", "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])", 2, "b:left", "b:right"]
    commands = ["MSET b:x 1 b:y 1"], [script], ["MULTI", "INCR b:left", "INCR b:right", "EXEC"]
    clients = [ClusterClient(cluster, server) for server in servers for _ in commands]
    other = ClusterClient(cluster, servers[1])
    other.call("SCRIPT", "LOAD", script[1])
    for node in cluster.nodes.values():
        node.consensus.backup_pause.freeze()
    for client, command in zip(clients, commands * 3, strict=True):
        client.send(*command)
    assert other.pipeline("INCR b:count", "MGET b:x b:y", "BLPOP b:p b:q 0.1") == [1, [None, None], None]
    assert not any(client.has_reply() for client in clients)
    for node in cluster.nodes.values():
        node.consensus.backup_pause.end()
    assert_served(clients)
    assert not cluster.counter("transaction_retries")
    assert other.call("MGET", "b:left", "b:right") == [b"6", b"6"]


@pytest.mark.parametrize("busy", [1, 2, 3])
def test_commands_that_a_busy_node_refuses_still_run_at_their_leader(busy):
    cluster, servers = start("none")
    commands = ["MSET b:x 1 b:y 1"], ["MGET b:x b:y"], ["MULTI", "INCR b:left", "INCR b:right", "EXEC"]
    clients = [ClusterClient(cluster, server) for server in servers for _ in commands]
    for load in 0, 1_000_000:
        declined = cluster.counter("transactions_declined")
        cluster.nodes[busy].load.in_flight += load
        for client, command in zip(clients, commands * 3, strict=True):
            client.send(*command)
        cluster.world.run(500)
        cluster.nodes[busy].load.in_flight -= load
        assert_served(clients)
    assert cluster.counter("requests_shed") and cluster.counter("transactions_declined") == declined
    assert clients[0].call("MGET", "b:left", "b:right") == [b"6", b"6"]


LIBRARY = "#!lua name=%s\nredis.register_function('%s', function(keys) return redis.call('INCR', keys[1]) end)"
OTHER_COMMANDS = [
    *["BRPOP b:jobs 5", "BRPOP b:empty b:jobs 5", "BLMOVE b:jobs b:taken LEFT LEFT 0", "LPOP b:jobs", "GETDEL b:once"],
    *[f"XREADGROUP GROUP g c COUNT 1 {block}STREAMS b:stream >" for block in ("", "BLOCK 0 ")],
    *["WATCH b:jobs", "RENAME b:old b:new", "COPY b:jobs b:copy", "SCAN 0", "KEYS *", "DBSIZE", "RANDOMKEY"],
    *["FCALL one 1 b:count", "FUNCTION LIST", ["FUNCTION", "LOAD", LIBRARY % ("two", "two")]],
    *["KV.GET b:plain", "KV.PUT b:plain 1", "XREAD STREAMS b:stream 0", "SORT b:jobs", "GETEX b:plain EX 100"],
]


@pytest.mark.extended
@pytest.mark.parametrize("busy", [1, 2])
def test_every_kind_of_command_waits_for_a_busy_node(busy):
    cluster, servers = start("none")
    ClusterClient(cluster, servers[0]).pipeline(
        *["RPUSH b:jobs 1 2 3 4 5", "MSET b:once 1 b:old 1", *["XADD b:stream * f v"] * 2],
        *["XGROUP CREATE b:stream g 0", ["FUNCTION", "LOAD", LIBRARY % ("one", "one")]],
    )
    cluster.world.run(2_000)  # The cache of functions expires.
    clients = [ClusterClient(cluster, servers[1]) for _ in OTHER_COMMANDS]
    cluster.nodes[busy].load.in_flight += 1_000_000
    for client, command in zip(clients, OTHER_COMMANDS, strict=True):
        client.send(command)
    cluster.world.run(6_000)
    cluster.nodes[busy].load.in_flight -= 1_000_000
    assert_served(clients)
    assert clients[0].pipeline("LLEN b:jobs", "GET b:count") == [1, b"1"]


def test_a_transaction_does_not_skip_a_function_whose_code_a_busy_node_cannot_read_yet(monkeypatch):
    cluster, servers = start("none")
    client = ClusterClient(cluster, servers[1])
    client.call("FUNCTION", "LOAD", LIBRARY % ("one", "one"))
    cluster.world.run(200)
    get = cluster.nodes[2].get
    busy_until_ms = cluster.world.now_ms + 300

    def shed_libraries(request, reply):
        if request.bucket != b"b" and cluster.world.now_ms < busy_until_ms:
            reply(Failure("overloaded", "shed"))
        else:
            get(request, reply)

    monkeypatch.setattr(cluster.nodes[2], "get", shed_libraries)
    assert client.multi(["INCR b:left", "FCALL one 1 b:right"]) == [1, 1]


def test_commands_on_many_keys_share_the_window_if_they_run_at_their_leader():
    cluster, servers = start("none")
    clients = [ClusterClient(cluster, servers[1]) for _ in range(10)]
    for client in clients:
        client.send(["MGET", *[f"b:{number}" for number in range(64)]])
    assert all(client.connection.flow.waiting_command is None for client in clients)
    assert_served(clients)
    assert servers[1].queue.in_flight == 0


def test_the_window_recovers_without_traffic():
    cluster, servers = start("none")
    queue = servers[0].queue
    queue.window = 8
    queue.note_busy()
    cluster.world.run(300)
    assert queue.window == WINDOW_INITIAL


@pytest.mark.sample(2)
@pytest.mark.parametrize(("write", "read"), [("SET b:k v", "GET b:k"), ("HSET b:k f v", "HGET b:k f")])
def test_a_returning_node_gets_no_write_to_coordinate_before_it_can_reach_the_other_replicas(write, read):
    cluster, servers = start("siblings", 5)
    (returning, second, _), (outsider, _) = cluster.preference_list(b"k")
    cluster.isolate(returning)
    cluster.world.run(4_000)
    cluster.cut_links -= {(returning, outsider), (outsider, returning)}
    cluster.connect(returning, outsider)
    cluster.world.run(500)
    assert ClusterClient(cluster, servers[outsider - 1]).pipeline(write)[0] in (b"OK", 1)
    assert ClusterClient(cluster, servers[second - 1]).pipeline(read) == [b"v"]
