"""The stores that `throughput.py` and `latency.py` compare: how to install them, and start them on loopback.

Every store syncs a write before its reply, unless it is started without `is_synced`. Other settings follow the makers'
advice for new clusters, and differ only where one machine demands it:

- Cassandra: what its `cassandra_latest.yaml` and `jvm17-server.options` set. The heap is 2 GiB per node. Tokens are
  assigned, which balances the nodes exactly and lets them start at the same time.
- Redis: a master and a replica for each node of the other stores.
- etcd: its defaults, with the largest quota that its makers advise.
- Quorate: its defaults, with the buckets in `BUCKETS`. Or a cluster with `--conflicts none`, in which cluster clients
  reach each key's leader, as etcd's clients do.
"""

import hashlib
import json
import os
import re
import shutil
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from benchmarks.shared.local_nodes import QUORATE_COMMAND, free_base_port, running_cluster
from quorate import __version__
from quorate.dynamo.ring.buckets import Conflicts

GENERATOR_SOURCES = Path(__file__).parent / "generator"
INSTALL_FOLDER = Path.home() / ".cache" / "quorate-peers"
ETCD_PROGRAM = INSTALL_FOLDER / "etcd"
REDIS_PROGRAM = INSTALL_FOLDER / "redis" / "bin" / "redis-server"
START_TIMEOUT_S = 300
Command = list[str | Path]
REDIS_PACKAGE = "redis-server=8.8.0=h9a70dda_0"
REDIS_SHA256 = "5b3e688329464e616cb933e24486ddb267390a742d37a4a72be98ddf586f51a7"
CASSANDRA_JAVA = "openjdk=17"
"""The latest Java that Cassandra 5.0 supports."""
CASSANDRA_SHA256 = "468f1f52b1fd9d223b1dd529b835ea84bd6d829058fdca673365f144021cc69f"
"""The checksum of all of Cassandra's files together."""
BUCKETS = {"consistent": "conflicts=none", "unsynced": "durability=os"}
JAVA_PACKAGES = {
    "exports": """
        java.base/java.lang.ref java.base/jdk.internal.misc java.base/jdk.internal.ref java.base/jdk.internal.util
        java.base/sun.nio.ch java.management.rmi/com.sun.jmx.remote.internal.rmi java.rmi/sun.rmi.registry
        java.rmi/sun.rmi.server java.sql/java.sql jdk.compiler/com.sun.tools.javac.file jdk.unsupported/sun.misc""",
    "opens": """
        java.base/java.io java.base/java.lang java.base/java.lang.module java.base/java.lang.reflect
        java.base/java.math java.base/java.nio java.base/java.util java.base/java.util.concurrent
        java.base/java.util.concurrent.atomic java.base/jdk.internal.loader java.base/jdk.internal.math
        java.base/jdk.internal.module java.base/jdk.internal.ref java.base/jdk.internal.reflect
        java.base/jdk.internal.util.jar java.base/sun.nio.ch jdk.management/com.sun.management.internal""",
}
"""Internal packages of Java that Cassandra uses."""
JAVA_OPTIONS = """
    -ea -da:net.openhft... -Xms2G -Xmx2G -Xss256k -XX:+UseG1GC -XX:+ParallelRefProcEnabled -XX:MaxTenuringThreshold=1
    -XX:G1HeapRegionSize=16m -XX:G1RSetUpdatingPauseTimePercent=5 -XX:MaxGCPauseMillis=300
    -XX:InitiatingHeapOccupancyPercent=70 -XX:+ExitOnOutOfMemoryError -XX:+PerfDisableSharedMem
    -Djava.net.preferIPv4Stack=true -Djdk.attach.allowAttachSelf=true -Dio.netty.tryReflectionSetAccessible=true"""
CASSANDRA_COMPACTION = {"scaling_parameters": "T4", "target_sstable_size": "1GiB", "min_sstable_size": "100MiB"}
CASSANDRA_SYNCED = {"commitlog_sync": "batch"}
CASSANDRA_UNSYNCED = {"commitlog_sync": "periodic", "commitlog_sync_period": "10000ms"}
LOGBACK_XML = """<configuration><appender name="out" class="ch.qos.logback.core.ConsoleAppender"><encoder>
<pattern>%d %-5level %msg%n</pattern></encoder></appender><root level="INFO"><appender-ref ref="out"/></root>
</configuration>"""


class Cluster(NamedTuple):
    """The running nodes of one store."""

    addresses: list[str]
    pids: list[int]


def install(stores: list[str]) -> None:
    """Build or download the load generator and the `stores`, unless they are in `INSTALL_FOLDER`."""
    for tool in ("go", "micromamba", *(("mvn",) if "cassandra" in stores else ())):
        if shutil.which(tool) is None:
            raise SystemExit(f"Install '{tool}'. You need Go 1.27 and micromamba, and for Cassandra Maven.")
    INSTALL_FOLDER.mkdir(parents=True, exist_ok=True)
    for program, package in (("load", "."), ("etcd", "go.etcd.io/etcd/server/v3")):
        subprocess.run(
            ["go", "build", "-buildvcs=false", "-o", INSTALL_FOLDER / program, package],
            cwd=GENERATOR_SOURCES,
            check=True,
        )
    redis = INSTALL_FOLDER / "redis"  # Cassandra uses this package's memory allocator too.
    install_from_conda(redis, REDIS_PACKAGE)
    (package_file,) = (redis / "conda-meta").glob("redis-server-*.json")
    check_checksum(redis, json.loads(package_file.read_text())["sha256"], REDIS_SHA256)
    if "cassandra" in stores:
        install_from_conda(INSTALL_FOLDER / "java", CASSANDRA_JAVA)
        install_cassandra(INSTALL_FOLDER / "cassandra")


def installed_version(store: str) -> str:
    """Return the version of a store that `install` has installed."""
    if store.startswith("quorate"):
        return __version__
    if store == "cassandra":
        (library,) = (INSTALL_FOLDER / "cassandra").glob("cassandra-all-*.jar")
        text = library.name
    else:
        text = subprocess.check_output([REDIS_PROGRAM if store == "redis" else ETCD_PROGRAM, "--version"], text=True)
    return str(re.findall(r"\d+\.\d+\.\d+", text)[0])


def install_from_conda(folder: Path, package: str) -> None:
    if not folder.exists():
        subprocess.run(["micromamba", "create", "-q", "-y", "-p", folder, "-c", "conda-forge", package], check=True)


def install_cassandra(libraries: Path) -> None:
    if not libraries.exists():
        copy = ["mvn", "-q", "-B", "--strict-checksums", "dependency:copy-dependencies", "-DincludeScope=runtime"]
        subprocess.run([*copy, f"-DoutputDirectory={libraries}"], cwd=GENERATOR_SOURCES, check=True)
    digest = hashlib.sha256()
    for file in sorted(libraries.iterdir()):
        digest.update(file.read_bytes())
    check_checksum(libraries, digest.hexdigest(), CASSANDRA_SHA256)


def check_checksum(folder: Path, found: str, expected: str) -> None:
    if found != expected:
        raise SystemExit(f"{folder} has the checksum {found}, not {expected}. Delete the folder, and try again.")


def start_quorate(
    folder: Path, stack: ExitStack, count: int, conflicts: Conflicts | None = None, *, is_synced: bool = True
) -> Cluster:
    nodes = stack.enter_context(running_cluster(folder, count, conflicts=conflicts))
    for bucket, setting in {"--defaults": "durability=fsync" if is_synced else "durability=os", **BUCKETS}.items():
        command = [*QUORATE_COMMAND, "bucket", "set", bucket, setting, "--node", nodes.address()]
        subprocess.run(command, capture_output=True, check=True)
    numbers = [member.number for member in nodes.members]
    return Cluster([nodes.address(number) for number in numbers], [nodes.pid(number) for number in numbers])


def start_redis(folder: Path, stack: ExitStack, count: int, *, is_synced: bool = True) -> Cluster:
    base = free_base_port(2 * count)
    ports = range(base + 1, base + 1 + 2 * count)
    processes = []
    for port in ports:
        data = folder / str(port)
        data.mkdir(parents=True)
        options = f"--port {port} --cluster-port {port + 100} --bind 127.0.0.1 --cluster-enabled yes"
        options += f" --appendonly yes --appendfsync {'always' if is_synced else 'everysec'}"
        options += " --repl-diskless-sync-delay 0"
        command: Command = [REDIS_PROGRAM, *options.split(), "--save", "", "--dir", data]
        processes.append(start_process(command, data, stack))
    addresses = [f"127.0.0.1:{port}" for port in ports]
    wait_until(lambda: all(map(accepts_connections, addresses)), processes, folder)
    client = str(REDIS_PROGRAM.with_name("redis-cli"))
    subprocess.run(
        [client, "--cluster", "create", *addresses, "--cluster-replicas", "1", "--cluster-yes"],
        stdout=subprocess.DEVNULL,
        check=True,
    )

    def ready(port: int) -> bool:
        command = [client, "-p", str(port)]
        info = subprocess.check_output([*command, "cluster", "info"]) + subprocess.check_output([*command, "info"])
        return b"cluster_state:ok" in info and (b"master_link_status:up" in info or b"connected_slaves:1" in info)

    wait_until(lambda: all(map(ready, ports)), processes, folder)
    return Cluster(addresses, [process.pid for process in processes])


def start_etcd(
    folder: Path, stack: ExitStack, count: int, program: Path = ETCD_PROGRAM, *, is_synced: bool = True
) -> Cluster:
    base = free_base_port(count)
    peers = {f"n{number}": f"http://127.0.0.1:{base + 100 + number}" for number in range(1, count + 1)}
    members = ",".join(f"{name}={url}" for name, url in peers.items())
    processes = []
    for number, (name, peer) in enumerate(peers.items(), 1):
        client, data = f"http://127.0.0.1:{base + number}", folder / name
        data.mkdir(parents=True)
        options = f"--name {name} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
        options += f" --listen-client-urls {client} --advertise-client-urls {client} --initial-cluster {members}"
        command: Command = [
            program,
            *options.split(),
            "--quota-backend-bytes",
            str(8 * 2**30),
            f"--unsafe-no-fsync={not is_synced}",
            "--data-dir",
            data,
        ]
        processes.append(start_process(command, data, stack))
    addresses = [f"127.0.0.1:{base + number}" for number in range(1, count + 1)]
    wait_until(lambda: all(map(accepts_connections, addresses)), processes, folder)
    return Cluster(addresses, [process.pid for process in processes])


def start_cassandra(folder: Path, stack: ExitStack, count: int, *, is_synced: bool = True) -> Cluster:
    base = free_base_port(count)
    hosts = [f"127.0.0.{number}" for number in range(1, count + 1)]
    libraries = INSTALL_FOLDER / "cassandra"
    (agent,) = libraries.glob("jamm-*.jar")
    options = [f"-javaagent:{agent}", *JAVA_OPTIONS.split()]
    for kind, packages in JAVA_PACKAGES.items():
        options += [f"--add-{kind}={package}=ALL-UNNAMED" for package in packages.split()]
    processes = []
    for number, host in enumerate(hosts):
        data = folder / host
        data.mkdir(parents=True)
        (data / "logback.xml").write_text(LOGBACK_XML)
        settings = cassandra_settings(data, host, base, number * (2**64 // count) - 2**63 + 1)
        settings |= CASSANDRA_SYNCED if is_synced else CASSANDRA_UNSYNCED
        (data / "cassandra.yaml").write_text(json.dumps(settings))  # Any JSON document is valid YAML.
        properties = {
            "cassandra.config": f"file://{data}/cassandra.yaml",
            "cassandra.storagedir": data,
            "logback.configurationFile": data / "logback.xml",
            "cassandra-foreground": "yes",
        }
        command: Command = [INSTALL_FOLDER / "java" / "bin" / "java", *options]
        command += [f"-D{name}={value}" for name, value in properties.items()]
        command += ["-cp", f"{libraries}/*", "org.apache.cassandra.service.CassandraDaemon"]
        processes.append(
            start_process(command, data, stack, preload=str(INSTALL_FOLDER / "redis" / "lib" / "libjemalloc.so.2"))
        )
    addresses = [f"{host}:{base + 1}" for host in hosts]
    wait_until(lambda: all(map(accepts_connections, addresses)), processes, folder)
    return Cluster(addresses, [process.pid for process in processes])


def cassandra_settings(data: Path, host: str, base: int, token: int) -> dict[str, object]:
    seeds = {
        "class_name": "org.apache.cassandra.locator.SimpleSeedProvider",
        "parameters": [{"seeds": "127.0.0.1,127.0.0.2,127.0.0.3"}],
    }
    return {
        "cluster_name": "peers",
        "num_tokens": 1,
        "initial_token": str(token),
        "auto_bootstrap": False,
        "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
        "endpoint_snitch": "SimpleSnitch",
        "seed_provider": [seeds],
        "listen_address": host,
        "rpc_address": host,
        "storage_port": base + 101,
        "native_transport_port": base + 1,
        "data_file_directories": [str(data / "data")],
        "commitlog_directory": str(data / "commitlog"),
        "commitlog_disk_access_mode": "auto",
        "storage_compatibility_mode": "NONE",
        "memtable": {
            "configurations": {"trie": {"class_name": "TrieMemtable"}, "default": {"inherits": "trie"}},
        },
        "memtable_allocation_type": "offheap_objects",
        "sstable": {"selected_format": "bti"},
        "default_compaction": {"class_name": "UnifiedCompactionStrategy", "parameters": CASSANDRA_COMPACTION},
        "disk_access_mode": "mmap_index_only",
        "key_cache_size": "0MiB",
        "trickle_fsync": True,
    }


def start_process(command: Command, folder: Path, stack: ExitStack, preload: str = "") -> subprocess.Popen[bytes]:
    """Start a node's process, which is stopped when `stack` closes."""
    with (folder / "log").open("wb") as log:
        environment = {**os.environ, "LD_PRELOAD": preload}
        process = subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log)
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process


def accepts_connections(address: str) -> bool:
    host, _, port = address.partition(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


def wait_until(ready: Callable[[], bool], processes: list[subprocess.Popen[bytes]], folder: Path) -> None:
    until = time.monotonic() + START_TIMEOUT_S
    while not ready():
        ended = any(process.poll() is not None for process in processes)
        if ended or time.monotonic() > until:
            logs = "\n".join(f"{log}:\n{log.read_text()[-2_000:]}" for log in sorted(folder.glob("*/log")))
            raise SystemExit(f"A node did not start. The ends of the logs:\n{logs}")
        time.sleep(0.1)
