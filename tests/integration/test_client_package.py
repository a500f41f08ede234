"""The wheel of quorate-client works with only its own dependencies, and without the calls that Windows lacks."""

import os
import re
import subprocess
import sys
import tomllib
import zipfile
from importlib.metadata import distributions
from importlib.util import find_spec

import pytest

from tests.support.project.documents import ROOT

pytestmark = pytest.mark.integration

FOLDER = ROOT / "packages" / "client"
PROGRAM = """
import asyncio, importlib, importlib.util, os, pkgutil, random, select, sys
import concurrent.futures.thread
del os.register_at_fork, os.fork, os.pread, select.poll, select.POLLIN
sys.modules.update(dict.fromkeys(["fcntl", "resource", "pwd", "grp", "termios"]))
sys.path.append(sys.argv[2])
import quorate
for module in pkgutil.walk_packages(quorate.__path__, "quorate."):
    importlib.import_module(module.name)
del quorate.client.connections.sockets._select.poll
assert all(getattr(quorate, name) for name in quorate.__all__)

with quorate.connect(sys.argv[1], timeout_ms=30_000) as db:
    bucket = db.bucket("light", type=list[int])
    bucket.configure(conflicts="none")
    with bucket.lock("lock", ttl=60) as lock:
        bucket.put("k", [1])
    for one in (db, bucket, bucket.lock("l"), bucket.index("i"), bucket.map("m"), bucket.changes()):
        assert isinstance(one, getattr(quorate, type(one).__name__)) and " at 0x" not in repr(one)

async def read():
    async with quorate.aio.connect(sys.argv[1], timeout_ms=30_000) as db:
        return (await db.bucket("light").get("k")).value

assert asyncio.run(read()) == [1]
"""
LOCAL_PROGRAM = """
import quorate
try:
    with quorate.local() as cluster:
        cluster.client.bucket("b").put("k", "stored")
        cluster.restart()
        print(cluster.client.bucket("b").get("k").value)
except quorate.StartupError as error:
    print(error)
"""


def dependencies_of(folder):
    return set(tomllib.loads((folder / "pyproject.toml").read_text())["project"]["dependencies"])


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    """The wheel, built from the sdist. Its folder also has the client's dependencies."""
    tmp_path = tmp_path_factory.mktemp("client")
    assert dependencies_of(FOLDER) <= dependencies_of(ROOT)
    build = "import sys, setuptools.build_meta as backend; backend.build_%s(sys.argv[1])"
    subprocess.run([sys.executable, "-c", build % "sdist", tmp_path], cwd=FOLDER, check=True)
    [sdist] = tmp_path.glob("*.tar.gz")
    subprocess.run(["tar", "xf", sdist], cwd=tmp_path, check=True)
    subprocess.run(
        [sys.executable, "-c", build % "wheel", tmp_path], cwd=str(sdist).removesuffix(".tar.gz"), check=True
    )
    [wheel] = tmp_path.glob("quorate_client-*-py3-none-any.whl")
    with zipfile.ZipFile(wheel) as archive:
        [licence] = [name for name in archive.namelist() if name.endswith("/LICENSE")]
        assert archive.read(licence) == (ROOT / "LICENSE").read_bytes()
    for dependency in dependencies_of(FOLDER):
        name = re.match(r"\w+", dependency)[0]
        (tmp_path / name).symlink_to(find_spec(name).submodule_search_locations[0])
    return wheel


def test_the_client_package_runs_from_a_zip_file(wheel, shared_node):
    command = [sys.executable, "-S", "-E", "-c", PROGRAM, shared_node.address(1), wheel]
    subprocess.run(command, cwd=wheel.parent, check=True)


def test_the_client_package_has_the_pytest_plugin(wheel):
    [distribution] = distributions(path=[str(wheel)])
    [plugin] = distribution.entry_points.select(group="pytest11")
    assert distribution.locate_file(f"{plugin.module}/__init__.py").exists()


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        (f'"{sys.executable}" -P -m quorate.cli.main "$@"; exit $?', "stored"),  # A wrapper that stays the parent.
        (None, "on the PATH"),
        ("echo 'quorate 0.17.0 (compiled)'", "is 0.17.0"),
        ("echo 'No module named rocksdict' >&2; exit 1", "No module named rocksdict"),
    ],
    ids=["same version", "missing", "other version", "broken"],
)
def test_a_local_cluster_uses_the_command_on_the_path(wheel, tmp_path, script, expected):
    if script is not None:
        (tmp_path / "quorate").write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / "quorate").chmod(0o700)
    variables = {"PATH": str(tmp_path), "PYTHONPATH": str(wheel), "TMPDIR": str(tmp_path)}
    command = [sys.executable, "-S", "-c", LOCAL_PROGRAM]
    done = subprocess.run(
        command, cwd=wheel.parent, env=os.environ | variables, capture_output=True, text=True, check=True
    )
    assert expected in done.stdout
    assert not list(tmp_path.glob("quorate-local-*"))
