"""`backup` explains the usual mistakes with a key file."""

import pytest

pytestmark = pytest.mark.integration


def test_backup_reports_a_misplaced_key_and_a_forgotten_one(make_cluster, tmp_path):
    cluster = make_cluster(1, patient=True)
    folder = tmp_path / "backups"
    folder.mkdir()
    for key_file, is_refused in ((tmp_path / "backups.key", False), (folder / "key", True)):
        key_file.touch(0o600)
        key_file.write_text("ab" * 32)
        done = cluster.cli("backup", str(folder), "--key-file", str(key_file))
        assert (done.returncode != 0, b"the key file is in" in done.stderr) == (is_refused, is_refused)

    refused = cluster.cli("backup", str(folder))
    assert refused.returncode == 1
    assert b"has encrypted backups on" in refused.stdout, "the node must report that before any node starts"
    assert b"Add --key-file" in refused.stdout and b"failed on every node" in refused.stdout
    assert b"quorate status" not in refused.stdout and b"partitions" not in refused.stdout
