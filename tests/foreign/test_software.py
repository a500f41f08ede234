"""Software that expects Redis works with Quorate, unchanged and with its default settings.

Each program in `programs/` does what a user of a library does. It runs in a process of its own, with the library's
packages, against the nodes of a cluster.
"""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.foreign.installing import install_packages
from tests.foreign.software import DJANGO_REDIS, TESTED_SOFTWARE, WITHOUT_CONFLICTS, Software
from tests.support.processes.cluster import MakeCluster, run_cli
from tests.support.processes.local_clusters import ports_of, three_nodes
from tests.support.project.programs import require_programs, stop_for_missing

pytestmark = [pytest.mark.integration, pytest.mark.foreign]

HERE = Path(__file__).parent
TIMEOUT_S = 60
CASES = [
    pytest.param(software, test, id=f"{software.path.stem}-{test}")
    for software in TESTED_SOFTWARE
    for test in software.tests()
]


def run_library_test(software: Software, test: str, ports: list[str]) -> subprocess.CompletedProcess[str]:
    if software.path.suffix == ".py":
        python = install_packages(software.packages, for_node=False) / "bin" / "python"
        command = [python, "-I", HERE / "driver.py", software.path, test, *ports]
    elif software.path.suffix == ".rb":
        require_programs("ruby")
        if subprocess.run(["ruby", "-ractive_support", "-rredis", "-e", ""], check=False).returncode:
            stop_for_missing(f"not installed: {software.packages}")
        command = ["ruby", software.path, test, *ports]
    else:
        # Node.js looks for modules beside the program.
        program = shutil.copy(software.path, install_packages(software.packages, for_node=True))
        command = ["node", HERE / "driver.mjs", program, test, *ports]
    return subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT_S, check=False
    )


@pytest.fixture(scope="module", params=["siblings", "none"])
def conflicts(request: pytest.FixtureRequest) -> str:
    """The `conflicts` property of all buckets in the cluster."""
    found: str = request.param
    return found


@pytest.fixture(scope="module")
def ports(conflicts: str) -> Iterator[list[str]]:
    """Start a cluster, and yield the ports of its nodes."""
    with three_nodes() as cluster:
        done = run_cli("bucket", "set", "--defaults", f"conflicts={conflicts}", "--node", cluster.address)
        assert done.returncode == 0
        yield list(map(str, ports_of(cluster)))


@pytest.mark.parametrize(("software", "test"), CASES)
def test_each_library_passes_its_checks_or_gets_the_documented_error(
    conflicts: str, ports: list[str], software: Software, test: str
) -> None:
    done = run_library_test(software, test, ports)
    refusal = software.refused.get(test)
    if refusal in WITHOUT_CONFLICTS and conflicts == "none":
        refusal = None
    if refusal is None:
        assert done.returncode == 0, done.stdout
    else:
        assert done.returncode, f"{test} works now: remove it from `refused` and docs/reference/tested-software.md"
        assert refusal in done.stdout, done.stdout
        pytest.xfail(refusal)


def test_the_django_settings_from_the_manual_work(make_cluster: MakeCluster) -> None:
    """With the page's buckets and user, the cache and sessions work, and clearing the cache spares the sessions."""
    page = (HERE.parents[1] / "docs" / "recipes" / "sessions-and-cache.md").read_text(encoding="utf-8")
    section = page.partition("\n## Django\n")[2].partition("\n## ")[0]
    cluster = make_cluster()
    for command in re.findall(r"^quorate (bucket .*)$", section, re.MULTILINE):
        assert cluster.cli(*command.split()).returncode == 0
    [command] = re.findall(r"^quorate (user set .*)$", section, re.MULTILINE)
    user = json.loads(cluster.cli(*command.split(), "--json").stdout)
    [settings] = re.findall(r"^```python\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    program = f"""{settings.replace("7401, 7402, 7403", str(cluster.port()) + ",")}
CACHES["default"]["LOCATION"] = "redis://{command.split()[2]}:{user["password"]}@mymaster"
SECRET_KEY = "secret"

import django.conf
django.conf.settings.configure(**{{name: value for name, value in globals().items() if name.isupper()}})
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache

session = SessionStore()
session["user"] = "ann"
session.create()
cache.set("page", "text")
assert cache.get("page") == "text"
cache.clear()
assert cache.get("page") is None
assert SessionStore(session.session_key)["user"] == "ann"
"""
    python = install_packages(DJANGO_REDIS, for_node=False) / "bin" / "python"
    done = subprocess.run([python, "-I", "-c", program], capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    assert done.returncode == 0, done.stderr
