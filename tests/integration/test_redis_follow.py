"""`quorate import redis://… --follow`, as a process between real Redis servers and a real cluster."""

import itertools
import json
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from redis import Redis, RedisCluster

from quorate.cli.import_export.redis import copier, follower
from quorate.cli.import_export.redis.source import Source
from quorate.cli.main import run
from tests.integration.redis_servers import store_every_type
from tests.support.processes.certificates import Authority
from tests.support.processes.cluster import EVENT_TIMEOUT_S, clusters
from tests.support.processes.free_ports import free_ports
from tests.support.processes.patience import retry_until_success
from tests.support.processes.settled import eventually

pytestmark = [pytest.mark.integration, pytest.mark.needs("redis-server")]
VERSIONS = [
    pytest.param("redis-server", marks=pytest.mark.slow),
    pytest.param("redis-server-7.4", marks=[pytest.mark.slow, pytest.mark.needs("redis-server-7.4")]),
    pytest.param("redis-server-8", marks=pytest.mark.needs("redis-server-8")),
]
READS = {
    b"string": Redis.get,
    b"hash": Redis.hgetall,
    b"set": Redis.smembers,
    b"zset": lambda db, key: db.zrange(key, 0, -1, withscores=True),
    b"list": lambda db, key: db.lrange(key, 0, -1),
    b"stream": lambda db, key: [db.xrange(key), *[db.xpending(key, one["name"]) for one in db.xinfo_groups(key)]],
}


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory):
    for make in clusters(tmp_path_factory.mktemp("shared")):
        cluster = make(1, patient=True)
        retry_until_success(cluster, "bucket", "set", "--defaults", "conflicts=none", "--yes")
        yield cluster


def connect(port, database=0):
    return Redis("127.0.0.1", port, database, protocol=2, socket_timeout=EVENT_TIMEOUT_S)


def contents(db, skipped=()):
    keys = [key for key in db.scan_iter(count=1_000) if key not in skipped]
    return {key: (READS[db.type(key)](db, key), db.pexpiretime(key)) for key in keys}


class Importer:
    """Runs the command in `folder`."""

    def __init__(self, cluster, folder):
        self._node, self._folder = cluster.address(1), folder
        self.port = int(self._node.rpartition(":")[2])
        self.process = None

    def start(self, url, *options):
        command = [Path(sys.executable).parent / "quorate", "import", url, "--follow", "--json", *options]
        with (self._folder / "log").open("w") as log:
            self.process = subprocess.Popen(
                [*command, "--node", self._node], cwd=self._folder, stdout=subprocess.PIPE, stderr=log
            )
        eventually("the import follows", lambda: "Ctrl-C" in self.log or self.process.poll() is not None)

    @property
    def log(self):
        return (self._folder / "log").read_text()

    def wait(self):
        output = self.process.communicate(timeout=EVENT_TIMEOUT_S)[0]
        return self.process.returncode, json.loads(output) if output else self.log

    def finish(self):
        self.process.send_signal(signal.SIGINT)
        return self.wait()


@pytest.fixture
def importer(shared_cluster, tmp_path):
    importer = Importer(shared_cluster, tmp_path)
    connect(importer.port).flushall()
    yield importer
    if importer.process:
        importer.process.kill()
        importer.process.communicate()


@pytest.mark.parametrize("program", VERSIONS)
def test_every_kind_of_change_is_followed_and_the_end_reads_few_keys(start_redis, importer, program):
    (redis, port), copy = start_redis(program=program), connect(importer.port)
    store_every_type(redis)
    redis.delete("wide:sparse", "all:dense")
    redis.mset({f"page:{number}": number for number in range(1_000)})
    copy.set("own", "stays")
    before = redis.info("persistence")["rdb_changes_since_last_save"]
    importer.start(f"redis://127.0.0.1:{port}")
    assert redis.info("persistence")["rdb_changes_since_last_save"] == before
    connect(port, 5).set("own", "in a new database")
    changes = ["DEL plain", "RENAME all:number renamed", "MOVE page:1 2", "PERSIST wide:hash", "EXPIRE page:2 9000"]
    changes += ["DEL page:3", "SADD page:3 a", "LPOP all:list", "PEXPIRE page:4 1", "XGROUP CREATE new g $ MKSTREAM"]
    changes += [] if program == "redis-server" else ["HSET fields a 1 b 2", "HEXPIRE fields 9000 FIELDS 1 a"]
    for command in [*changes, "SET last 1"]:
        redis.execute_command(*command.split())
    eventually("the changes arrive", lambda: copy.exists("last"))
    redis.xack("all:stream", "workers", "1-1")  # Redis announces neither of these.
    redis.xreadgroup("workers", "bob", {"all:stream": ">"}, count=1)
    redis.function_load("#!lua name=late\nredis.register_function('one', function() return 1 end)")
    redis.pfadd("visitors", "a", "b")
    redis.config_resetstat()
    code, result = importer.finish()
    assert (code, result["libraries"]) == (0, 1)
    assert redis.info("stats")["keyspace_hits"] < 500 and "all keys again" not in importer.log
    assert (copy.getdel("own"), copy.pfcount("visitors")) == (b"stays", 2)
    for database in (0, 2, 5):
        skipped = [b"visitors"]
        assert contents(connect(importer.port, database), skipped) == contents(connect(port, database), skipped)
    if program != "redis-server":
        assert copy.hpexpiretime("fields", "a", "b") == redis.hpexpiretime("fields", "a", "b")


@pytest.mark.slow
def test_changes_are_followed_into_always_writable_buckets(start_redis, make_cluster, tmp_path):
    (redis, port), importer = start_redis(), Importer(make_cluster(3, patient=True), tmp_path)
    copy = connect(importer.port)

    def send(*commands):
        for command in commands:
            redis.execute_command(*command.split())

    send("SET text a", "SET number 1", "HSET hash a 1 b 2", "SADD set a b", "ZADD zset 1 a 2 b", "SET retyped a")
    send("SET gone a", "SET mortal a EX 9000", "HSET session a 1", "EXPIRE session 9000", "SET shared a")
    importer.start(f"redis://127.0.0.1:{port}")
    try:
        for number in range(3):
            send(
                "APPEND text b",
                "INCR number",
                f"HSET hash {number} 1",
                f"ZINCRBY zset {number} a",
                f"SET last {number}",
            )
            eventually("the changes arrive", lambda: copy.get("last") == redis.get("last"))
        send("HDEL hash a", "SREM set a", "DEL gone retyped", "SADD retyped a", "PERSIST mortal", "EXPIRE session 5000")
        copy.set("shared", "of a client")
        send("SET shared b", "RPUSH queue a")
    finally:
        code, result = importer.finish()
    rejects = (tmp_path / result["rejects_file"]).read_text().splitlines()
    assert (code, sorted(json.loads(line)["key"] for line in rejects)) == (1, ["queue", "shared"])
    assert copy.get("shared") == b"of a client" and not copy.exists("queue")
    assert contents(copy, [b"shared"]) == contents(redis, [b"queue", b"shared"])


@pytest.mark.parametrize(
    "gap",
    [
        ["FLUSHDB"],
        pytest.param(["FLUSHALL ASYNC"], marks=pytest.mark.slow),
        pytest.param(["SWAPDB 0 7"], marks=pytest.mark.slow),
        ["CLIENT KILL TYPE normal", "DEL a", "SET b unannounced"],
    ],
    ids=lambda commands: commands[0],
)
def test_changes_without_a_notice_are_found_even_just_before_the_end(start_redis, importer, gap):
    redis, port = start_redis()
    redis.mset({"a": 1, "b": 2})
    connect(port, 1).set("a", "other")
    importer.start(f"redis://127.0.0.1:{port}")
    together = redis.pipeline()
    for command in [*gap, "SET c 3"]:
        together.execute_command(*command.split())
    together.execute()
    assert importer.finish()[0] == 0
    for database in (0, 1, 7):
        assert contents(connect(importer.port, database)) == contents(connect(port, database))


@pytest.mark.slow
def test_a_flush_of_quorate_is_noticed_at_the_end(start_redis, importer):
    redis, port = start_redis()
    redis.mset({"a": 1, "b": 2})
    importer.start(f"redis://127.0.0.1:{port}")
    connect(importer.port).flushall()
    assert importer.finish()[0] == 0
    assert contents(connect(importer.port)) == contents(redis)


@pytest.mark.slow
def test_the_move_fails_while_a_writer_runs_and_a_second_run_completes_it(start_redis, importer):
    def write():
        for number in itertools.takewhile(lambda _: not stopping.wait(0.05), itertools.count()):
            redis.pipeline().set(f"job:{number}", number).delete(f"job:{number - 3}").execute()

    (redis, port), stopping = start_redis(), threading.Event()
    redis.set("early", 1)
    writer = threading.Thread(target=write)
    writer.start()
    try:
        importer.start(f"redis://127.0.0.1:{port}")
        code, log = importer.finish()
    finally:
        stopping.set()
        writer.join()
    assert code == 1 and "job:" in log
    redis.delete("early")
    importer.start(f"redis://127.0.0.1:{port}")
    assert importer.finish()[0] == 0
    assert contents(connect(importer.port)) == contents(redis)


@pytest.mark.slow
def test_keys_that_keep_expiring_do_not_delay_the_end(start_redis, importer):
    redis, port = start_redis()
    with redis.pipeline() as batch:
        for number in range(600):
            batch.set(f"session:{number}", 1, px=1 + 50 * number)
        batch.execute()
    importer.start(f"redis://127.0.0.1:{port}")
    assert importer.finish()[0] == 0 and redis.dbsize() and "all keys again" not in importer.log


@pytest.mark.slow
def test_a_rejected_key_fails_the_move_unless_redis_has_deleted_it(start_redis, importer, tmp_path):
    redis, port = start_redis()
    redis.mset({"redis-db-1:gone": 1, "x" * 100_000: 1})
    importer.start(f"redis://127.0.0.1:{port}")
    assert "warning" in importer.log
    redis.pipeline().set("redis-db-1:stays", 1).delete("redis-db-1:gone", "x" * 100_000).execute()
    code, result = importer.finish()
    rejects = (tmp_path / result["rejects_file"]).read_text().splitlines()
    assert (code, [json.loads(line)["key"] for line in rejects]) == (1, ["redis-db-1:stays"])


@pytest.mark.slow
def test_a_restarted_redis_stops_the_import_and_deletes_nothing(start_redis, importer):
    redis, port = start_redis()
    redis.set("a", 1)
    importer.start(f"redis://127.0.0.1:{port}")
    redis.shutdown(nosave=True)
    start_redis("--port", str(port))
    code, log = importer.wait()
    assert code == 1 and "--restart" in log and connect(importer.port).get("a") == b"1"


@pytest.mark.slow
def test_a_user_who_may_not_track_keys_is_refused_before_the_copy(start_redis, importer):
    redis, port = start_redis()
    redis.set("a", 1)
    redis.execute_command("ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@all", "-client")
    importer.start(f"redis://reader:secret@127.0.0.1:{port}")
    code, log = importer.wait()
    assert code == 1 and "CLIENT TRACKING" in log and not connect(importer.port).exists("a")


@pytest.mark.slow
@pytest.mark.parametrize("program", VERSIONS)
@pytest.mark.parametrize("moves_a_slot", [False, True])
def test_a_redis_cluster_is_followed_unless_it_moves_slots(start_redis, importer, program, moves_a_slot):
    (first, port), (second, other) = [start_redis("--cluster-enabled", "yes", program=program) for _ in range(2)]
    first.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 8191)
    second.execute_command("CLUSTER", "ADDSLOTSRANGE", 8192, 16383)
    first.execute_command("CLUSTER", "MEET", "127.0.0.1", other, second.config_get("cluster-port")["cluster-port"])
    eventually(
        "it serves", lambda: all(b"state:ok" in one.execute_command("CLUSTER", "INFO") for one in (first, second))
    )
    redis = RedisCluster("127.0.0.1", port, protocol=2)
    for number in range(50):
        redis.set(f"page:{number}", "old")
    importer.start(f"redis://127.0.0.1:{port}")
    for number in range(10):
        redis.rpush(f"list:{number}", number)
        redis.delete(f"page:{number}")
    eventually("the changes arrive", lambda: not connect(importer.port).exists("page:9"))
    second.flushall()
    redis.set("last", 1)
    if moves_a_slot:
        for node in (second, first):
            node.execute_command("CLUSTER", "SETSLOT", 0, "NODE", second.execute_command("CLUSTER", "MYID"))
    code, result = importer.finish()
    if moves_a_slot:
        assert code != 0 and "resharding" in result
    else:
        assert code == 0 and contents(connect(importer.port)) == contents(first) | contents(second)


@pytest.mark.slow
@pytest.mark.parametrize("program", VERSIONS)
def test_a_redis_that_requires_tls_is_followed_across_a_lost_connection(start_redis, importer, tmp_path, program):
    authority = Authority(tmp_path / "ca.pem", has_key_usage=False)
    certificate, (tls_port,) = tmp_path / "redis.pem", free_ports(1)
    authority.issue(certificate, "127.0.0.1")
    files = ["--tls-cert-file", certificate, "--tls-key-file", certificate, "--tls-ca-cert-file", authority.path]
    redis, port = start_redis("--tls-port", str(tls_port), *map(str, files), program=program)
    redis.mset({"a": 1, "b": 2})
    importer.start(f"rediss://127.0.0.1:{tls_port}", "--redis-ca", authority.path, "--redis-certificate", certificate)
    redis.mset({f"{'long' * 50}{number}": number for number in range(2_000)} | {"last": 1})  # Many TLS records.
    eventually("the changes arrive", lambda: connect(importer.port).dbsize() == redis.dbsize())
    redis.pipeline().client_kill_filter(_type="normal").delete("a").execute()
    assert importer.finish()[0] == 0, importer.log
    assert contents(connect(importer.port)) == contents(connect(port))


@pytest.mark.slow
@pytest.mark.parametrize("program", VERSIONS)
@pytest.mark.parametrize("event", ["nothing", "a full resync", "a lost primary", "a promotion"])
def test_a_replica_is_followed_only_while_it_has_its_primary(start_redis, importer, program, event):
    options = ("--repl-ping-replica-period", "1", "--repl-diskless-sync-delay", "0")
    primary, port = start_redis(*options, program=program)
    replica, replica_port = start_redis("--replicaof", "127.0.0.1", str(port), program=program)
    primary.mset({"a": 1, "b": 2})
    eventually("the replica has the keys", lambda: replica.info()["master_link_status"] == "up" and replica.dbsize())
    importer.start(f"redis://127.0.0.1:{replica_port}")
    primary.pipeline().delete("a").rpush("list", 1).set("brief", 1, px=50).execute()
    eventually("the changes arrive", lambda: connect(importer.port).exists("list"))
    if event == "a full resync":
        primary, port = start_redis(*options, program=program)
        primary.mset({"b": "other", "c": 3})
        replica.replicaof("127.0.0.1", port)
        eventually("the replica has the new keys", lambda: primary.execute_command("WAIT", 1, 100))
    if event == "a promotion":
        replica.replicaof("NO", "ONE")
    primary.set("last", 1)
    if event == "a lost primary":
        primary.shutdown(nosave=True)
    code, result = importer.finish()
    if event == "nothing":
        assert code == 0
        assert contents(connect(importer.port), [b"brief"]) == contents(primary, [b"brief"])
    else:
        assert code != 0 and "replica" in result and connect(importer.port).exists("list")


@pytest.mark.slow
@pytest.mark.parametrize("program", VERSIONS)
def test_an_eviction_fails_the_move(start_redis, importer, program):
    redis, port = start_redis("--maxmemory", "20mb", "--maxmemory-policy", "allkeys-lru", program=program)
    redis.mset({"a": 1, "b": 2})
    importer.start(f"redis://127.0.0.1:{port}")
    for number in range(60):
        redis.set(f"large:{number}", bytes(500_000))
    assert redis.info("stats")["evicted_keys"]
    code, log = importer.wait()
    assert code == 1 and "evict" in log


@pytest.mark.parametrize("ending", ["SIGTERM", "SIGHUP", "a closed pipe"])
def test_a_termination_or_a_closed_pipe_finishes_the_move(start_redis, importer, tmp_path, ending):
    redis, port = start_redis()
    redis.xadd("jobs", {"id": 1})
    command = [Path(sys.executable).parent / "quorate", "import", f"redis://127.0.0.1:{port}", "--follow"]
    process = importer.process = subprocess.Popen(
        [*command, "--node", f"127.0.0.1:{importer.port}"],
        cwd=tmp_path,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_DFL),  # noqa: PLW1509 - nohup may run the tests
    )
    assert any(b"Ctrl-C" in line for line in process.stdout)
    redis.xgroup_create("jobs", "workers", "0")  # Only the end of the move copies this.
    if ending == "a closed pipe":
        process.stdout.close()
        process.stdout = None
        redis.swapdb(8, 9)  # The import reports this.
    else:
        process.send_signal(signal.Signals[ending])
    assert process.wait(EVENT_TIMEOUT_S) == 0
    assert contents(connect(importer.port)) == contents(redis)


def test_a_selection_is_followed_while_other_keys_change_and_clients_keep_their_writes(start_redis, importer):
    def write():
        while not stopping.wait(0.05):
            redis.incr("other")

    (redis, port), copy, stopping = start_redis(), connect(importer.port), threading.Event()
    redis.mset({"user:1": "old", "user:2": "old", "user:3": "old"})
    writer = threading.Thread(target=write)
    writer.start()
    try:
        importer.start(f"redis://127.0.0.1:{port}", "--prefix", "user:", "--rate", "500")
        copy.set("user:1", "mine")
        redis.pipeline().delete("user:1", "user:2").set("user:4", "new").execute()
        code, result = importer.finish()
    finally:
        stopping.set()
        writer.join()
    assert (code, result["rejected"]) == (1, 1)
    assert copy.mget("user:1", "user:2", "user:3", "user:4", "other") == [b"mine", None, b"old", b"new", None]


def follow_in_process(importer, port, monkeypatch, folder, meanwhile):
    """Run `meanwhile` after the first copy, then finish the move, and return the exit code."""

    def keep_up(self):
        meanwhile()
        self._console.is_finishing = True

    monkeypatch.chdir(folder)
    monkeypatch.setattr(follower.Follower, "_keep_up", keep_up)
    return run(["import", f"redis://127.0.0.1:{port}", "--follow", "--node", f"127.0.0.1:{importer.port}"])


@pytest.mark.parametrize("request_name", ["count_swaps", "survey"])
def test_a_swap_into_an_unused_database_is_copied_between_any_requests(
    start_redis, importer, monkeypatch, tmp_path, request_name
):
    (redis, port), swaps, request = start_redis(), [], getattr(Source, request_name)
    redis.mset({"a": 1, "b": 2})

    def swap_first(self):
        while swaps:
            redis.swapdb(0, swaps.pop())
        return request(self)

    monkeypatch.setattr(Source, request_name, swap_first)
    assert follow_in_process(importer, port, monkeypatch, tmp_path, lambda: swaps.append(5)) == 0
    assert [contents(connect(importer.port, number)) for number in (0, 5)] == [{}, contents(connect(port, 5))]


def test_an_expiry_by_a_clock_that_is_ahead_is_no_write(start_redis, importer, monkeypatch, tmp_path):
    redis, port = start_redis()
    redis.set("session", 1, ex=900)
    redis.set("user", 1)
    monkeypatch.setattr(follower, "WRITERS_WAIT_S", -1)  # Any write after Ctrl-C now fails the move.
    monkeypatch.setattr(follower, "QUIET_S", 0)

    def expire():
        monkeypatch.setattr(copier, "redis_time_ms", lambda server: (redis.time()[0] + 1_000) * 1000)
        redis.delete("session")

    assert follow_in_process(importer, port, monkeypatch, tmp_path, expire) == 0
    assert contents(connect(importer.port)) == contents(redis)
