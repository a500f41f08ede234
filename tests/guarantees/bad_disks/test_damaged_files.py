"""A node with a damaged file starts with correct values and reports what is missing, or refuses to start."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from rocksdict import WriteBatch

import quorate
from quorate._platform import read_memory_file
from quorate.adapters.storage.high_water_mark import high_water_mark_file, read_high_water_mark
from quorate.adapters.storage.rocksdb import RocksDbEngine
from quorate.adapters.storage.rocksdb_logs import complete_records_bytes, fix_blocking_records
from quorate.adapters.storage.rocksdb_open import manifest_of
from quorate.base.errors import StartupError
from quorate.base.ports import OpenReport, Space
from quorate.dynamo.versions.record import decode_record
from quorate.server.cluster.identity import StartupIdentity, determine_identity, write_identity
from quorate.server.cluster.joining import prepare_application
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import Candidate, DataDirectory, Retirement
from quorate.storage.documents import strip_checksum
from quorate.storage.envelope import unpack
from tests.support.disks.damage import (
    HIGH_WATER_MARK_BYTES,
    SCAN_END_KEY,
    WRITE_STORE_SCRIPT,
    check,
    damaged_variants,
    files_of,
    open_and_read,
    ram_folder,
    run_and_be_killed,
    spread_offsets,
    write_store_files,
)
from tests.support.processes.cluster import QUORATE, NodeProcess, clusters, free_base_port, run_cli

pytestmark = pytest.mark.cheap_cases

# --- The files that identify a node, and its log. Compare riak_core#190, riak_kv#1120.


KEYS = 4
WRITES_PER_KEY = 2
"""Each key is written, and then overwritten once."""
VALUES_BY_KEY = {f"{durability}-{key}": [f"value {key}.{turn}".encode() for turn in range(WRITES_PER_KEY)]
           for durability in ("os", "fsync") for key in range(KEYS)}  # fmt: skip
DAMAGED_OFFSETS_MAX = 100
"""The number of offsets to damage in each file, in a normal run."""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, bytes]]:
    """The files of a node that was killed. Its ports stay reserved for the nodes that tests start from these files."""
    for make in clusters(tmp_path_factory.mktemp("node")):
        cluster = make(nodes=1)
        with quorate.connect(cluster.address()) as client:
            for durability in ("os", "fsync"):
                client.bucket(durability).configure(durability=durability)
            for turn in range(WRITES_PER_KEY):
                for name, values in VALUES_BY_KEY.items():
                    client.bucket(name.partition("-")[0]).put(name, values[turn], context=_read_context(client, name))
        cluster.node(1).kill()
        yield files_of(cluster.plan.data_path(cluster.members[0]))


def _read_context(client: quorate.Client, name: str) -> str | None:
    return client.bucket(name.partition("-")[0]).get(name).context


@pytest.fixture
def folder() -> Iterator[Path]:
    yield from ram_folder()


def load_identity(path: Path) -> StartupIdentity:
    """Do what a starting node does before it opens the store."""
    directory = DataDirectory.open(path)
    try:
        standing = determine_identity(NodeConfiguration(), directory)
        write_identity(standing, directory)
        return standing
    finally:
        directory.close()


def names_the_next_step(error: StartupError) -> bool:
    return any(words in str(error) for words in ("restore ", "give an", "give another", "move the directory away"))


@pytest.mark.extended
@pytest.mark.integration
@pytest.mark.parametrize("name", ["identity.json", "cluster.json", "lock"])
def test_a_node_with_a_damaged_identity_file_keeps_its_identity_or_reports_the_damage(
    node: dict[str, bytes], folder: Path, name: str
) -> None:
    whole = load_identity(write_store_files(folder / "n1", node))
    started = refused = 0
    for what, content in damaged_variants(node[name], DAMAGED_OFFSETS_MAX):
        path = write_store_files(folder / "n1", {**node, name: content})
        try:
            standing = load_identity(path)
        except StartupError as error:
            assert str(path / name) in str(error) and "damaged" in str(error), what
            assert names_the_next_step(error), what
            refused += 1
            continue
        assert (standing.identity, standing.cluster) == (whole.identity, whole.cluster), what
        assert not standing.is_new and not standing.newborn, what
        started += 1
    print(name, len(node[name]), {"started": started, "refused": refused})  # To see this, run pytest -s.
    assert (refused == 0) if name == "lock" else (refused > 0 and started <= 1), "only a last line end may be missing"


@pytest.mark.extended
@pytest.mark.integration
@pytest.mark.parametrize("name", ["identity.json", "cluster.json"])
def test_a_data_directory_with_a_missing_file_is_not_mistaken_for_a_new_node(
    node: dict[str, bytes], folder: Path, name: str
) -> None:
    path = write_store_files(folder / "n1", {key: content for key, content in node.items() if key != name})
    with pytest.raises(StartupError, match=name) as caught:
        load_identity(path)
    assert "restore" in str(caught.value) or "copy it from another node" in str(caught.value)


@pytest.mark.extended
@pytest.mark.integration
def test_a_joining_node_with_a_damaged_file_keeps_its_identity_or_reports_the_damage(folder: Path) -> None:
    port = free_base_port()
    configuration = NodeConfiguration(
        name="n4",
        join="127.0.0.1:1",
        secret="a long and random secret",
        client_listen=f"127.0.0.1:{port}",
        http_listen=f"127.0.0.1:{port + 1}",
        peer_listen=f"127.0.0.1:{port + 2}",
    )
    directory = DataDirectory.open(folder / "n4")
    directory.save_candidate(Candidate("ca" * 16, "n4"))
    whole = directory.candidate_path.read_bytes()
    started = []
    for what, content in damaged_variants(whole, DAMAGED_OFFSETS_MAX):
        directory.candidate_path.write_bytes(content)
        try:
            assert prepare_application(configuration, directory).candidacy.id == "ca" * 16, what
            started.append(what)
        except StartupError as error:
            assert str(directory.candidate_path) in str(error) and names_the_next_step(error), what
        with pytest.raises(StartupError):
            determine_identity(NodeConfiguration(), directory)
    assert len(started) <= 1, "only a last line end may be missing"
    directory.close()


@pytest.mark.extended
@pytest.mark.integration
def test_a_node_that_has_left_cannot_rejoin_even_if_its_retirement_file_is_damaged(
    node: dict[str, bytes], folder: Path
) -> None:
    path = write_store_files(folder / "n1", node)
    directory = DataDirectory.open(path)
    directory.retire(Retirement("n1", "has left cluster x", "2025-01-01T00:00:00Z"))
    directory.close()
    note = path / "retired.json"
    for what, content in damaged_variants(note.read_bytes(), DAMAGED_OFFSETS_MAX):
        note.write_bytes(content)
        with pytest.raises(StartupError) as caught:
            load_identity(path)
        assert "has left" in str(caught.value), what


def read_store(store: Path) -> tuple[dict[bytes, bytes], bool]:
    """Return the store's contents, and whether writes may be missing. Every record found must have been written."""
    engine = RocksDbEngine(store, lambda callback: None)
    try:
        for key, stored in engine.scan(Space.DATA, b"", SCAN_END_KEY):
            _, _, body = unpack(key, stored)
            for sibling in decode_record(body).siblings:
                assert any(
                    key.endswith(name.encode()) and sibling.value in VALUES_BY_KEY[name] for name in VALUES_BY_KEY
                ), key
        for key, stored in engine.scan(Space.META, b"", SCAN_END_KEY):
            assert strip_checksum(stored) is not None or strip_checksum(stored, key) is not None, key
        found = {
            bytes([space]) + key: stored for space in Space for key, stored in engine.scan(space, b"", SCAN_END_KEY)
        }
        return found, engine.report.may_have_lost_writes
    finally:
        engine.close()


@pytest.mark.slow
@pytest.mark.integration
def test_any_damage_to_the_write_ahead_log_is_reported(node: dict[str, bytes], folder: Path) -> None:
    log = next(name for name in node if name.endswith(".log"))
    store = {name.removeprefix("store/"): content for name, content in node.items() if name.startswith("store/")}
    whole, suspected = read_store(write_store_files(folder / "store", store))
    assert not suspected and sum(key[0] == Space.DATA for key in whole) == len(VALUES_BY_KEY)
    missing = tried = 0
    for what, content in damaged_variants(node[log], DAMAGED_OFFSETS_MAX):
        found, suspected = read_store(
            write_store_files(folder / "store", {**store, log.removeprefix("store/"): content})
        )
        assert found == whole or suspected, f"{what}: writes are missing, and nobody is told"
        missing += found != whole
        tried += 1
    print("log", len(node[log]), {"tried": tried, "missing, and said so": missing})  # To see this, run pytest -s.
    assert missing > tried // 2, "it was the log that had the writes"


def start_and_read(path: Path) -> tuple[str, dict[str, bytes]]:
    """Start a node in `path`, read the keys of `VALUES_BY_KEY`, put a key, and stop. Returns its log and the values
    read."""
    path.with_suffix(".log").unlink(missing_ok=True)
    process = NodeProcess([*QUORATE, "start", "--data", str(path)], path.with_suffix(".log"))
    process.start()
    try:
        address = process.wait_for("ready")["client"]
        # A store that may have been restored waits for its peers to connect first.
        with quorate.connect(address, timeout_ms=10_000) as client:
            answers = {name: client.bucket(name.partition("-")[0]).get(name).value for name in VALUES_BY_KEY}
            new = client.bucket("b")
            new.put("k", b"new", context=new.get("k").context)
            assert new.get("k").value == b"new"
        assert process.terminate() == 0
    finally:
        process.close()
    return process.log(), {name: value for name, value in answers.items() if value is not None}


@pytest.mark.extended
@pytest.mark.integration
def test_a_real_node_with_a_damaged_marker_file_starts_and_logs_the_damage(
    node: dict[str, bytes], tmp_path: Path
) -> None:
    path = write_store_files(tmp_path / "n1", node)
    (file,) = path.rglob("engine.state")
    content = file.read_bytes()
    middle = len(content) // 2
    file.write_bytes(content[:middle] + b"\xff" + content[middle + 1 :])
    log, answers = start_and_read(path)
    assert "may have lost unsynced writes" in log
    assert all(value in VALUES_BY_KEY[name] for name, value in answers.items())
    log, again = start_and_read(path)
    assert again == answers and "warning" not in log, "and once only"


@pytest.mark.extended
@pytest.mark.integration
def test_a_real_node_with_a_damaged_file_refuses_to_start_with_a_one_line_error(
    node: dict[str, bytes], tmp_path: Path
) -> None:
    flipped = bytes([node["identity.json"][0] ^ 1]) + node["identity.json"][1:]
    done = run_cli("start", "--data", str(write_store_files(tmp_path / "n1", {**node, "identity.json": flipped})))
    message = done.stderr.decode()
    assert done.returncode == 1 and str(tmp_path / "n1") in message and "damaged" in message
    assert len(message.splitlines()) == 1 and "restore" in message


@pytest.mark.extended
@pytest.mark.integration
def test_a_real_node_with_a_damaged_manifest_rebuilds_it_and_loses_no_key(
    node: dict[str, bytes], tmp_path: Path
) -> None:
    manifest = next(name for name in node if "MANIFEST" in name)
    flipped = bytes([node[manifest][0] ^ 1]) + node[manifest][1:]
    log, answers = start_and_read(write_store_files(tmp_path / "n1", {**node, manifest: flipped}))
    assert "rebuilt" in log and answers.keys() == VALUES_BY_KEY.keys()


@pytest.mark.extended
@pytest.mark.integration
def test_a_node_with_damaged_metadata_in_a_table_file_refuses_to_start_and_names_the_next_step(
    node: dict[str, bytes], tmp_path: Path
) -> None:
    """After a clean stop, all data is in table files, whose blocks are read on demand."""
    path = write_store_files(tmp_path / "n1", node)
    start_and_read(path)
    for table in _tables_of_documents(path / "store"):
        content = bytearray(table.read_bytes())
        content[10] ^= 1
        table.write_bytes(content)
    done = run_cli("start", "--data", str(path))
    message = done.stderr.decode()
    assert done.returncode == 1 and "Traceback" not in message
    assert f"the store in {path / 'store'} is damaged" in message and "start the node with an empty" in message


def _tables_of_documents(store: Path) -> list[Path]:
    engine = RocksDbEngine(store, lambda callback: None)
    keys = {key for key, _ in engine.scan(Space.META, b"", SCAN_END_KEY)}
    files = [each for each in engine._database.live_files() if each["start_key"] in keys]
    engine.close()
    assert files
    return [store / "rocksdb" / str(each["name"]).lstrip("/") for each in files]


# --- The files of RocksDB. Compare bitcask#212, riak_kv#1120.

BLOCK_BYTES = 32 * 1024
RECYCLED_LOG_RECORD_TYPES = (5, 6, 7, 8, 11)
CHECK_STORES_SCRIPT = """
import sys
from pathlib import Path
from tests.support.disks.damage import check
for path in sys.argv[1:]:
    check(Path(path), path)
"""
STORE_DAMAGED_OFFSETS_MAX = 40
"""The number of offsets to damage in each file, in a normal run."""


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> dict[str, bytes]:
    """The files of a store whose process was killed."""
    path = tmp_path_factory.mktemp("store")
    run_and_be_killed(WRITE_STORE_SCRIPT, path)
    return files_of(path)


def newest_file_with(store: dict[str, bytes], part: str) -> str:
    """The newest file with `part` in its name."""
    return max(name for name in store if part in name)


@pytest.mark.extended
def test_an_undamaged_store_is_complete_and_reports_no_damage(store: dict[str, bytes], folder: Path) -> None:
    outcome, report, _ = open_and_read(write_store_files(folder / "n1", store))
    assert (outcome, report) == ("whole", OpenReport(fresh=False, clean=False, may_have_lost_writes=False))
    assert len([name for name in store if name.endswith(".sst")]) == 6


@pytest.mark.slow
@pytest.mark.parametrize(
    "part",
    [
        ".log",
        "MANIFEST",
        "CURRENT",
        ".sst",
        "engine.state",
        "engine.high-water-mark",
        "OPTIONS",
        "IDENTITY",
        "rocksdict",
    ],
)
def test_damage_to_a_rocksdb_file_is_either_harmless_or_reported(
    store: dict[str, bytes], folder: Path, part: str
) -> None:
    names = [name for name in store if part in name]
    assert names
    outcomes: dict[str, int] = {}
    for name in names:
        for what, content in damaged_variants(store[name], STORE_DAMAGED_OFFSETS_MAX):
            outcome = check(write_store_files(folder / "n1", {**store, name: content}), f"{name}, {what}")
            outcomes[outcome] = outcomes.get(outcome, 0) + 1
    print(part, {name: len(store[name]) for name in names}, outcomes)  # To see this, run pytest -s.
    harmless = part in {"engine.state", "engine.high-water-mark", "OPTIONS", "IDENTITY", "rocksdict"}
    assert (set(outcomes) == {"whole"}) == harmless


@pytest.mark.extended
@pytest.mark.parametrize("part", [".log", "MANIFEST", "CURRENT", ".sst", "engine.state", "engine.high-water-mark"])
def test_a_missing_rocksdb_file_is_either_harmless_or_reported(
    store: dict[str, bytes], folder: Path, part: str
) -> None:
    name = newest_file_with(store, part)
    outcome = check(write_store_files(folder / "n1", {key: value for key, value in store.items() if key != name}), name)
    assert outcome == {".log": "missing", "engine.state": "whole", "engine.high-water-mark": "whole"}.get(
        part, "refused"
    )


@pytest.mark.slow
@pytest.mark.parametrize("part", ["engine.state", "engine.high-water-mark"])
def test_a_store_with_a_damaged_marker_file_reports_possibly_lost_writes(
    store: dict[str, bytes], folder: Path, part: str
) -> None:
    name = newest_file_with(store, part)
    for what, content in damaged_variants(store[name], STORE_DAMAGED_OFFSETS_MAX):
        if (content + bytes(folder)).startswith(store[name]):
            continue  # The store's path follows a mark, so it mends a cut checksum that ended in a slash.
        _, report, _ = open_and_read(write_store_files(folder / "n1", {**store, name: content}))
        assert report is not None and report.may_have_lost_writes, what


@pytest.mark.extended
def test_a_log_without_a_manifest_is_not_mistaken_for_a_new_store(store: dict[str, bytes], folder: Path) -> None:
    """Until the first table file is written, all of a store's data is in its log."""
    log, current = newest_file_with(store, ".log"), newest_file_with(store, "CURRENT")
    bare = {name: content for name, content in store.items() if ".sst" not in name and name != current}
    outcome, _, message = open_and_read(write_store_files(folder / "n1", bare))
    assert outcome == "refused" and "CURRENT" in message
    assert (folder / "n1" / log).read_bytes() == store[log], "nothing was erased"


def log_record_offsets(content: bytes) -> list[int]:
    """Offsets of the records of one of RocksDB's logs: checksum (4 bytes), length (2), type (1), body."""
    found, at = [], 0
    while at + 7 <= len(content):
        found.append(at)
        at += 7 + int.from_bytes(content[at + 4 : at + 6], "little")
    assert at == len(content) < BLOCK_BYTES
    return found


@pytest.mark.slow
@pytest.mark.parametrize("part", [".log", "MANIFEST"])
def test_no_damaged_record_header_hangs_the_start_or_hides_later_records(
    store: dict[str, bytes], folder: Path, part: str
) -> None:
    """RocksDB's reader loops forever on some record types, so it runs in a separate process with a time limit. A length
    field that has grown makes all later records look like one unfinished write."""
    name = newest_file_with(store, part)
    others = {key: content for key, content in store.items() if "OPTIONS" not in key}
    paths = []
    for offset in log_record_offsets(store[name]):
        kind, length = offset + 6, offset + 4
        spoiled = [(kind, value) for value in RECYCLED_LOG_RECORD_TYPES]
        spoiled += [(at, store[name][at] ^ 1 << bit) for at in (length, length + 1, kind) for bit in range(8)]
        for at, value in spoiled:
            content = store[name][:at] + bytes([value]) + store[name][at + 1 :]
            paths.append(str(write_store_files(folder / f"{at}-{value}", {**others, name: content})))
    ended = subprocess.run(
        [sys.executable, "-c", CHECK_STORES_SCRIPT, *paths], capture_output=True, text=True, timeout=120, check=False
    )
    assert ended.returncode == 0, ended.stderr


@pytest.mark.slow
def test_an_unfinished_last_write_is_not_reported_as_damage(store: dict[str, bytes], folder: Path) -> None:
    """A process that dies during a write has not acknowledged it, so the high-water mark is that of the previous
    write."""
    log = newest_file_with(store, ".log")
    *_, last = log_record_offsets(store[log])
    for end in spread_offsets(len(store[log]) - last, STORE_DAMAGED_OFFSETS_MAX):
        cut = {**store, log: store[log][: last + end], "engine.high-water-mark": b""}
        engine = RocksDbEngine(write_store_files(folder / "n1", cut), lambda callback: None)
        engine._flush_log()  # The sync clears the suspicion of lost writes.
        reach = read_memory_file(high_water_mark_file(folder / "n1"))[:HIGH_WATER_MARK_BYTES]
        marker = (folder / "n1" / "engine.state").read_bytes()
        engine._syncer.stop()
        engine._release()
        outcome, report, _ = open_and_read(
            write_store_files(folder / "n1", {**cut, "engine.high-water-mark": reach, "engine.state": marker})
        )
        assert outcome == "missing"
        assert report == OpenReport(fresh=False, clean=False, may_have_lost_writes=False), end


@pytest.mark.extended
def test_the_stores_high_water_mark_advances_only_after_the_data_is_written(folder: Path) -> None:
    """In the other order, a process killed between the two steps would have claimed a write that is missing."""
    engine = RocksDbEngine(folder / "n1", lambda callback: None)
    commit = engine._commit
    seen: list[int] = []

    def reached() -> int:
        found = read_high_water_mark(folder / "n1")
        assert found is not None
        return found.sequence

    def watched(batch: WriteBatch) -> None:
        seen.append(reached())
        commit(batch)
        seen.append(reached())

    engine._commit = watched
    engine.write([(Space.DATA, b"k", b"1"), (Space.META, b"k", b"2")])
    engine.write([(Space.DATA, b"k", None)])
    assert seen == [0, 0, 2, 2]
    found = read_high_water_mark(folder / "n1")
    assert found is not None and found.sequence == 3
    manifest = manifest_of(folder / "n1" / "rocksdb")
    assert (f"MANIFEST-{found.manifest:06}", found.manifest_bytes) == (manifest.name, manifest.stat().st_size)
    engine.close()


@pytest.mark.extended
def test_unlisted_table_files_are_not_reported_as_damage(store: dict[str, bytes], folder: Path) -> None:
    """A process that dies while it writes or merges tables leaves some that its manifest does not mention."""
    finished = {**store, "rocksdb/000099.sst": store[newest_file_with(store, ".sst")]}
    outcome, report, _ = open_and_read(write_store_files(folder / "n1", finished))
    assert outcome == "whole" and report is not None and not report.may_have_lost_writes


@pytest.mark.slow
@settings(max_examples=25, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(sizes=st.lists(st.integers(0, 3 * BLOCK_BYTES) | st.integers(BLOCK_BYTES - 120, BLOCK_BYTES), max_size=12))
def test_the_log_repair_leaves_an_intact_log_of_many_blocks_unchanged(folder: Path, sizes: list[int]) -> None:
    path = write_store_files(folder / "n1", {})
    engine = RocksDbEngine(path, lambda callback: None)
    for size in sizes:
        engine.write([(Space.DATA, b"k", b"\x05" * size)])
    # Only the current manifest: RocksDB deletes its first one in the background.
    for log in (*(path / "rocksdb").glob("*.log"), manifest_of(path / "rocksdb")):
        content = log.read_bytes()
        assert fix_blocking_records(log) == [] and log.read_bytes() == content
        assert complete_records_bytes(log) == len(content)
    engine.close()
