"""Both packages install and run outside the checkout, in the ways in which applications are shipped.

The tests build the last commit, not the working tree.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import quorate
from tests.integration.running_up import UpProcess
from tests.support.processes.cluster import free_base_port
from tests.support.project.documents import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

UV = Path(sys.executable).with_name("uv")
FOLDERS = {"quorate": "", "quorate-client": "packages/client"}
CLIENT_PROGRAM = """
import asyncio, sys
import quorate

async def read():
    async with quorate.aio.connect(sys.argv[1], timeout_ms=30_000) as db:
        return (await db.bucket("b").get("k")).value

with quorate.connect(sys.argv[1], timeout_ms=30_000) as db:
    bucket = db.bucket("b", type=dict[str, int])
    bucket.index("n").create()
    bucket.put("k", {"n": 1})
assert asyncio.run(read()) == {"n": 1}
"""
SERVER_PROGRAM = """
import quorate
with quorate.local(nodes=1) as cluster:
    cluster.client.bucket("b").put("k", 1, timeout_ms=30_000)
"""


def run(*words, **variables):
    environment = os.environ | {"QUORATE_COMPILE": "0", "UV_PYTHON_DOWNLOADS": "never", "VIRTUAL_ENV": ".venv"}
    subprocess.run(words, check=True, env=environment | variables)


@pytest.fixture(scope="module")
def repository(tmp_path_factory):
    folder = tmp_path_factory.mktemp("repository")
    run("git", "clone", "--quiet", ROOT, folder)
    return folder


@pytest.fixture(scope="module")
def address():
    with quorate.local(nodes=1) as cluster:
        yield cluster.nodes["n1"].address


@pytest.fixture(autouse=True)
def _application(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("app.py").write_text(CLIENT_PROGRAM)
    run(UV, "venv", "--python", sys.executable)


def git_requirement(repository, package):
    fragment = FOLDERS[package] and f"#subdirectory={FOLDERS[package]}"
    return f"{package} @ git+{repository.as_uri()}{fragment}"


@pytest.mark.parametrize("form", ["wheel", "sdist", "git"])
@pytest.mark.parametrize("package", FOLDERS)
def test_a_package_installs_and_runs(repository, address, package, form):
    source = git_requirement(repository, package)
    if form != "git":
        run(UV, "build", "--quiet", f"--{form}", "--out-dir", "dist", repository / FOLDERS[package])
        [source] = Path("dist").glob("quorate*")
    run(UV, "pip", "install", source)
    run(".venv/bin/python", "app.py", address)
    if package == "quorate":
        run(".venv/bin/python", "-c", SERVER_PROGRAM)


def test_the_readmes_uvx_command_starts_a_cluster(repository, tmp_path):
    [documented] = re.findall(r"`([^`]*\buvx [^`]*) up`", (ROOT / "README.md").read_text())
    words = documented.replace("URL", repository.as_uri()).replace("uvx", str(UV.with_name("uvx"))).split()
    with UpProcess(tmp_path / "data", free_base_port(), program=["env", "UV_PYTHON_DOWNLOADS=never", *words]) as up:
        run(sys.executable, "app.py", up.wait_for("ready")["nodes"]["n1"])


@pytest.mark.needs("python3.15")
def test_the_client_runs_on_a_python_that_is_too_new_for_the_server(repository, address):
    run(UV, "venv", "--clear", "--python", "python3.15")
    run(UV, "pip", "install", git_requirement(repository, "quorate-client"))
    run(".venv/bin/python", "-W", "error", "app.py", address)


@pytest.mark.needs("python3.15")
def test_the_pytest_plugin_on_such_a_python_starts_the_command_on_the_path(repository, tmp_path):
    tools = {"UV_TOOL_DIR": str(tmp_path / "tools"), "UV_TOOL_BIN_DIR": str(tmp_path / "bin")}
    run(UV, "tool", "install", "--python", sys.executable, git_requirement(repository, "quorate"), **tools)
    run(UV, "venv", "--clear", "--python", "python3.15")
    run(UV, "pip", "install", git_requirement(repository, "quorate-client"), "fastapi", "httpx2", "pytest")
    shutil.copytree(repository / "examples" / "shop", "shop")
    run(".venv/bin/pytest", "shop", PATH=tools["UV_TOOL_BIN_DIR"])


def test_pyinstaller_bundles_the_client_without_options(repository, address):
    run(UV, "pip", "install", "pyinstaller==6.22.3", git_requirement(repository, "quorate-client"))
    run(".venv/bin/pyinstaller", "app.py")
    run("dist/app/app", address)


def test_the_client_outlasts_the_removal_of_the_server_as_a_development_dependency(repository, address):
    [documented] = re.findall(r"```toml\n(.*?)```", (ROOT / "docs/build/python.md").read_text(), re.DOTALL)
    project = '[project]\nname = "shop"\nversion = "1"\nrequires-python = ">=3.14"\n'
    Path("pyproject.toml").write_text(project + documented)
    run(UV, "add", git_requirement(repository, "quorate-client"))
    run(UV, "add", "--dev", git_requirement(repository, "quorate"))
    run(UV, "run", "python", "-c", SERVER_PROGRAM)
    run(UV, "sync", "--no-dev")
    assert not Path(".venv/bin/quorate").exists()
    run(".venv/bin/python", "app.py", address)
