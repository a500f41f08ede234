"""Only a spare that never joined empties its directory, and only once a day."""

import os
from contextlib import closing

import pytest

from quorate.server.directory.data_directory import DataDirectory, Identity, Retirement
from quorate.server.directory.given_up_spare import EMPTIED_FILE_NAME, NEVER_JOINED, empty_if_given_up


def make_node(path, reason):
    with closing(DataDirectory.open(path)) as directory:
        directory.claim(Identity("c", "n", path.name, 4, "rocksdb"))
        directory.store_path.mkdir()
        (directory.store_path / "table").touch()
        directory.cluster_path.touch()
        if reason:
            directory.retire(Retirement(path.name, reason, ""))


def node_files(data):
    return [path for pattern in ("*.json", "table") for path in data.rglob(pattern)]


@pytest.mark.parametrize("names", [[""], ["h.1", "h.2"], ["", "h.2"]])
def test_a_given_up_spare_is_emptied(tmp_path, names):
    for name in names:
        make_node(tmp_path / name, NEVER_JOINED)
    empty_if_given_up(tmp_path)
    assert node_files(tmp_path) == []


@pytest.mark.parametrize("reason", ["", "has left cluster c"])
def test_nothing_is_removed_if_a_worker_is_or_was_a_member(tmp_path, reason):
    make_node(tmp_path / "h.1", NEVER_JOINED)
    make_node(tmp_path / "h.2", reason)
    before = node_files(tmp_path)
    empty_if_given_up(tmp_path)
    assert node_files(tmp_path) == before


def test_a_spare_returns_only_once_a_day(tmp_path):
    for _ in range(2):
        make_node(tmp_path, NEVER_JOINED)
        empty_if_given_up(tmp_path)
    assert node_files(tmp_path)
    os.utime(tmp_path / EMPTIED_FILE_NAME, (0, 0))
    empty_if_given_up(tmp_path)
    assert node_files(tmp_path) == []
