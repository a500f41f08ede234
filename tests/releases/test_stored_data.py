"""What users stored with a release opens, whole, in this version: data directories, exports and backups."""

from __future__ import annotations

import shutil

from quorate.core.feature_level import FEATURE_LEVEL_MAX
from tests.releases.application import BUCKETS
from tests.releases.contents import Contents
from tests.releases.installed import CURRENT
from tests.settled import eventually


def test_data_directories_open_after_a_full_stop(nodes, every_release):
    release = every_release
    nodes.found(release, 3)
    contents = Contents(nodes, release)
    nodes.join(release, 4)
    ring = nodes.document(release, "ring")
    nodes.stop(4)
    hinted = [f"hinted:{number}" for number in range(20)]
    with nodes.redis(1) as db:
        for key in hinted:
            db.set(key, "v")
    eventually("hints are stored for n4", lambda: nodes.document(release, "hints")["hints"])
    hints = nodes.document(release, "hints")["hints"]
    contents.renew(nodes)
    nodes.stop(3, kill=True)
    nodes.stop()

    nodes.start(CURRENT, 1, 2, 3)
    assert nodes.document(CURRENT, "hints")["hints"] >= hints
    nodes.start(CURRENT, 4)
    eventually("the hints are delivered", lambda: not nodes.document(CURRENT, "hints")["hints"])
    assert ring.items() <= {**nodes.document(CURRENT, "ring"), "version": ring["version"]}.items()
    contents.check(nodes, node=4)
    with nodes.redis(4) as db:
        assert db.mget(hinted) == [b"v"] * len(hinted)

    assert nodes.document(CURRENT, "level", "raise", "--yes")["feature_level"] == FEATURE_LEVEL_MAX
    nodes.stop(2, kill=True)
    contents.check(nodes, client=release, node=3)
    contents.check_changes(nodes)


def test_exports_and_backups_load_into_a_new_cluster(nodes, every_release):
    release = every_release

    def begin_again():
        nodes.stop()
        shutil.rmtree(nodes.path / "data")
        nodes.found(CURRENT, 1)

    nodes.found(release, 1)
    contents = Contents(nodes, release)
    for bucket in BUCKETS:
        nodes.run(release, "export", bucket, f"{bucket}.jsonl")
    if contents.has_types:
        contents.renew(nodes)
        nodes.run(release, "backup", nodes.path / "backups")

    begin_again()
    contents.configure(nodes, CURRENT)
    for bucket in BUCKETS:
        nodes.run(CURRENT, "import", bucket, f"{bucket}.jsonl")
    contents.check_plain_values(nodes, own_lifetimes=contents.has_types)

    if contents.has_types:
        begin_again()
        contents.check_backup(nodes, nodes.path / "backups")
        nodes.run(CURRENT, "restore", nodes.path / "backups")
        contents.check_data(nodes)
        contents.check_changes(nodes)


def test_todays_export_and_import_work_with_older_nodes(nodes, rolling_release):
    nodes.found(rolling_release, 1)
    for conflicts in ("siblings", "none"):
        with nodes.redis(1) as db:
            for bucket in (conflicts, f"{conflicts}-copy"):
                nodes.run(rolling_release, "bucket", "set", bucket, f"conflicts={conflicts}", "ttl=1000")
            db.hset(f"{conflicts}:hash", "f", 1)
            db.set(f"{conflicts}:own", "v", px=500_500)
            db.set(f"{conflicts}:permanent", "v")
            db.persist(f"{conflicts}:permanent")
            nodes.run(CURRENT, "export", conflicts, "export.jsonl")
            nodes.run(CURRENT, "import", f"{conflicts}-copy", "export.jsonl")
            found = [db.ttl(f"{conflicts}-copy:{key}") for key in ("hash", "own", "permanent")]
            assert 800 < found[0] <= 1_002 and 300 < found[1] <= 502 and found[2] == -1


def test_the_export_of_a_release_works_with_todays_nodes(nodes, rolling_release):
    nodes.found(CURRENT, 1)
    for conflicts in ("siblings", "none"):
        nodes.run(CURRENT, "bucket", "set", conflicts, f"conflicts={conflicts}", "ttl=1000")
        with nodes.redis(1) as db:
            db.hset(f"{conflicts}:hash", "f", 1)
        assert '"expires"' in nodes.run(rolling_release, "export", conflicts)


def test_the_command_line_keeps_keys_apart_that_begin_with_the_default_bucket(nodes, release):
    nodes.found(release, 1)
    nodes.stop()
    nodes.start(CURRENT, 1)
    values = {"x": "plain", "default:x": "prefixed"}
    for key, value in values.items():
        nodes.run(CURRENT, "put", "default", key, value)
    nodes.run(CURRENT, "export", "default", "default.jsonl")
    for key in values:
        nodes.run(CURRENT, "delete", "default", key)
    nodes.run(CURRENT, "import", "default", "default.jsonl")
    assert {key: nodes.run(CURRENT, "get", "default", key).strip() for key in values} == values
