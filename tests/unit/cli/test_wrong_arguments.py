"""Passing a URL instead of a path, or an argument of the wrong kind, does no damage."""

import os
import socket

import click
import pytest

from quorate.cli.common.options import LocalPath
from quorate.cli.import_export.exporter import open_output
from quorate.cli.import_export.s3 import PathOrS3
from quorate.cli.main import COMMANDS, cli, run


@pytest.fixture(autouse=True)
def in_an_empty_folder_without_a_node(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        monkeypatch.setenv("QUORATE_NODE", f"127.0.0.1:{bound.getsockname()[1]}")
        yield


def test_every_path_argument_of_every_command_refuses_urls():
    def parameters(command):
        below = command.commands.values() if isinstance(command, click.Group) else ()
        return [*command.params, *[one for each in below for one in parameters(each)]]

    own = [cli.get_command(None, name) for name, (module, _) in COMMANDS.items() if module]
    kinds = {type(one.type) for command in own for one in parameters(command) if isinstance(one.type, click.Path)}
    assert kinds and all(issubclass(kind, LocalPath | PathOrS3) for kind in kinds)


@pytest.mark.parametrize(
    "url",
    [
        "ftp://b/x",
        "az://key:secret@b/x",
        "s3://key:secret@b/x",
        "s3://bucket/../x",
        "file:///x",
        "git+ssh://h/x",
        "s3:/b",
        "nas:/b",
        "ann@nas:b",
    ],
)
@pytest.mark.parametrize("command", [("backup",), ("export", "b"), ("restore",)])
def test_a_url_is_not_mistaken_for_a_local_file_name(tmp_path, command, url):
    assert run([*command, url]) == 2
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("name", ["./s3:/b", "12:30.jsonl", "2026-12-29T12:30:00/b", "ann@home/b"])
def test_local_file_names_may_contain_colons(name):
    assert LocalPath().convert(name, None, None).name


def test_a_property_is_not_mistaken_for_the_name_of_a_bucket():
    assert run(["bucket", "set", "n=3", "r=2"]) == 2


def test_listing_backups_in_a_missing_folder_is_an_error():
    assert (run(["backup", "list", "."]), run(["backup", "list", "bakcups"])) == (0, 4)


@pytest.mark.parametrize(
    "options",
    [("--rejects", "rows.csv"), ("--restart", "--journal", "link"), ("--journal", "x", "--rejects", "./x")],
)
def test_an_import_does_not_overwrite_its_source(tmp_path, options):
    (tmp_path / "rows.csv").write_text("id\na\n")
    (tmp_path / "link").symlink_to("rows.csv")
    assert run(["import", "b", "rows.csv", "--key", "id", *options]) == 1
    assert (tmp_path / "rows.csv").read_text() == "id\na\n"


def test_an_export_writes_through_a_symlink_or_a_pipe_without_replacing_it(tmp_path):
    link, pipe = tmp_path / "link", tmp_path / "pipe"
    link.symlink_to("file")
    os.mkfifo(pipe)
    with os.fdopen(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        for path in (link, pipe):
            with open_output(path) as out:
                out.write(b"line")
        assert reader.read() == (tmp_path / "file").read_bytes() == b"line"
    assert link.is_symlink() and pipe.is_fifo()
