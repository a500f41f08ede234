"""This version reads the data directories, exports and backups of every release without loss."""

import json
import shutil
import signal
import subprocess

import pytest
import redis

from quorate.base.feature_level import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN, MIGRATING_LEVEL, UPGRADE_ADVICE
from tests.releases.application import BUCKETS
from tests.releases.contents import Contents
from tests.releases.contents.level_15 import History
from tests.releases.deployment import COMMAND_TIMEOUT_S
from tests.releases.installed import CURRENT, FIRST, NINTH, PREVIOUS
from tests.releases.origins import CLUSTER_ORIGINS, Origin
from tests.support.processes.settled import eventually

KILL_AT_RENAME_SCRIPT = """
import itertools, os, signal, sys
from quorate.cli.main import main

last, renames = int(sys.argv.pop(1)), itertools.count(1)

def kill(event, arguments):
    if event == "os.rename" and "__pycache__" not in str(arguments[0]) and next(renames) == last:
        os.kill(os.getpid(), signal.SIGKILL)

sys.addaudithook(kill)
main()
"""


CLUSTER_IN_CI = Origin(PREVIOUS, 15, NINTH)
"""The case that CI runs. Its old nodes are the hardest to keep out of the migrated cluster, because they support the
migrated nodes' level."""


@pytest.mark.parametrize(
    "origin",
    [pytest.param(one, marks=() if one == CLUSTER_IN_CI else pytest.mark.slow) for one in CLUSTER_ORIGINS],
    ids=str,
)
def test_a_cluster_of_each_release_keeps_its_data_when_it_is_stopped_and_upgraded(nodes, origin):
    """n4 is stopped first and misses writes, and n3 is killed."""
    release = origin.release
    nodes.found(release, 3, origin.founder)
    if release == FIRST:  # Its /readyz passes while a new node still waits for its peers.
        eventually("all nodes serve", lambda: all(serves(nodes, node) for node in nodes.running))
    assert nodes.level() == origin.level
    contents = Contents(nodes, release)
    nodes.join(release, 4)
    ring = nodes.ask("KV.RING")
    nodes.stop(4)
    hinted = [f"hinted:{number}" for number in range(20)]
    with nodes.redis(1) as db:
        for key in hinted:
            db.set(key, "v")
    eventually("hints are stored for n4", nodes.hints)
    hints = nodes.hints()
    if origin.needs_full_stop:
        check_start_is_refused(nodes, 4)
    contents.renew(nodes)
    nodes.stop(3, kill=True)
    nodes.stop()

    nodes.launch(CURRENT, 1)
    if origin.needs_full_stop:
        check_old_node_is_kept_out(nodes, 4, release)
    nodes.start(CURRENT, 2, 3)
    nodes.wait_ready(1)
    assert nodes.level() == origin.level_after_restart and nodes.hints() >= hints
    nodes.start(CURRENT, 4)
    eventually("the hints are delivered", lambda: not nodes.hints())
    found = nodes.ask("KV.RING")
    assert found["owners"] == ring["owners"]
    assert all(old.items() <= new.items() for old, new in zip(ring["members"], found["members"], strict=True))
    contents.check(nodes, node=4)
    with nodes.redis(4) as db:
        assert db.mget(hinted) == [b"v"] * len(hinted)

    check_safe_defaults(nodes)
    assert nodes.ask("KV.LEVEL", "RAISE")["feature_level"] == FEATURE_LEVEL_MAX
    nodes.stop(2, kill=True)
    contents.check(nodes, client=origin.client, node=3)
    contents.check_changes(nodes)
    assert not any("rings were decided" in nodes.log(node) for node in (1, 2, 3, 4))


def check_safe_defaults(nodes):
    """Check two buckets whose `durability` and `undo` no operator has chosen."""
    for bucket in ("carts", "locks"):
        properties = nodes.ask("KV.BUCKET", bucket)
        assert (properties["durability"], properties["undo"]) == ("fsync", 3_600)


def serves(nodes, node):
    with nodes.redis(node) as db:
        try:
            db.get("absent")
        except redis.ResponseError:
            return False
    return True


def check_start_is_refused(nodes, node):
    """Check that this version refuses to start, and changes no file, while the other members run the old release."""
    before = nodes.files(node)
    assert nodes.end_of(CURRENT, node) == 1
    assert UPGRADE_ADVICE in nodes.log(node) and nodes.files(node) == before


def interrupt_migration(nodes, node, release):
    """Kill the migration repeatedly, one file rename later each time. Then check that the old release refuses to
    start."""
    identity = nodes.data(node) / "identity.json"
    for renames in range(2, 20):
        arguments = [str(renames), "start", "--config", nodes.path / f"n{node}.toml"]
        command = [CURRENT.bin / "python", "-c", KILL_AT_RENAME_SCRIPT, *arguments]
        done = subprocess.run(command, env=nodes.environment, timeout=COMMAND_TIMEOUT_S, check=False)
        assert done.returncode == -signal.SIGKILL
        assert json.loads(identity.read_text()).get("feature_level", 1) < FEATURE_LEVEL_MIN
        if json.loads((nodes.data(node) / "cluster.json").read_text())["format"] >= MIGRATING_LEVEL:
            break
    before = nodes.files(node)
    assert nodes.end_of(release, node) == 1 and nodes.files(node) == before


def check_old_node_is_kept_out(nodes, node, release):
    """Check that n1 refuses a node of the old release, while n1 waits for a majority to complete its migration."""
    eventually("n1 answers", lambda: nodes.answers(1, "/healthz"))
    nodes.launch(release, node)
    refusal = "no TLS handshake" if release == FIRST else UPGRADE_ADVICE
    eventually("the old node is refused", lambda: refusal in nodes.log(1))
    assert f"n{node}" not in nodes.ask("KV.STATUS")["members"][0]["report"]["connected_to"]
    nodes.stop(node)


@pytest.mark.parametrize(
    "origin",
    [
        *(pytest.param(one, marks=() if one.release == one.founder else pytest.mark.slow) for one in CLUSTER_ORIGINS),
        pytest.param(Origin(CURRENT, FEATURE_LEVEL_MAX, CURRENT), marks=pytest.mark.slow),  # For the newest samples.
    ],
    ids=str,
)
def test_this_version_reads_the_data_directories_exports_and_backups_of_each_release(nodes, origin):
    """The old node is killed, and so are the first attempts to migrate its directory."""
    release = origin.release

    def begin_again():
        nodes.stop(kill=True)
        shutil.rmtree(nodes.path / "data")
        nodes.found(CURRENT, 1)

    nodes.found(release, 1, origin.founder)
    contents = Contents(nodes, release)
    for bucket in BUCKETS:
        nodes.run(release, "export", bucket, f"{bucket}.jsonl")
    if contents.has_types:
        contents.renew(nodes)
        nodes.run(release, "backup", nodes.path / "backups")
    nodes.stop(kill=True)

    if origin.needs_full_stop:
        interrupt_migration(nodes, 1, release)
    nodes.start(CURRENT, 1)
    assert nodes.level() == origin.level_after_restart
    check_safe_defaults(nodes)
    contents.check(nodes, client=origin.client)
    for version in {origin.client, CURRENT}:
        assert len(nodes.document(version, "get", "carts", "siblings")["siblings"]) == 2
    contents.check_changes(nodes)

    begin_again()
    contents.configure(nodes, CURRENT)
    for bucket in BUCKETS:
        nodes.run(CURRENT, "import", bucket, f"{bucket}.jsonl")
    contents.check_plain_values(nodes, own_lifetimes=contents.has_types)

    if contents.has_types:
        begin_again()
        contents.check_backup(nodes, nodes.path / "backups")
        nodes.run(CURRENT, "restore", nodes.path / "backups")
        check_safe_defaults(nodes)
        contents.check_data(nodes)
        contents.check_changes(nodes)


@pytest.mark.slow
@pytest.mark.parametrize("key", [(), ("--key-file", "history.key")], ids=["plain", "encrypted"])
def test_a_lost_cluster_of_the_previous_release_is_restored_whole_from_its_history(nodes, key):
    """The backup is empty, so all data comes from the old release's segments."""
    folder = nodes.path / "backups"
    nodes.found(PREVIOUS, 3)
    nodes.run(PREVIOUS, "backup", "new-key", "history.key")
    nodes.run(PREVIOUS, "backup", folder, "--history", *key)
    contents = Contents(nodes, PREVIOUS, without=History)
    contents.renew(nodes)
    nodes.run(PREVIOUS, "backup", "stop-history")
    nodes.stop(kill=True)
    shutil.rmtree(nodes.path / "data")

    nodes.found(CURRENT, 1)
    if key:
        nodes.environment["QUORATE_BACKUP_KEY_FILE"] = key[1]
    contents.check_backup(nodes, folder)
    nodes.run(CURRENT, "restore", folder)
    contents.check(nodes)
    contents.check_changes(nodes)


@pytest.mark.slow
def test_export_and_import_keep_a_literal_default_prefix_in_a_key(nodes):
    nodes.found(CURRENT, 1, founder=FIRST)
    values = {"x": "plain", "default:x": "prefixed"}
    for key, value in values.items():
        nodes.run(CURRENT, "put", "default", key, value)
    nodes.run(CURRENT, "export", "default", "default.jsonl")
    for key in values:
        nodes.run(CURRENT, "delete", "default", key)
    nodes.run(CURRENT, "import", "default", "default.jsonl")
    assert {key: nodes.run(CURRENT, "get", "default", key).strip() for key in values} == values
