"""The examples of the README and of docs/start, docs/build and docs/recipes print what the pages show.

They all run on one cluster, page by page.
"""

import json
import re
import runpy
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple
from urllib.request import Request, urlopen

import pytest
from redis.cluster import RedisCluster

from tests.support.processes.cluster import ENVIRONMENT, EVENT_TIMEOUT_S, free_base_port
from tests.support.processes.patience import make_patient
from tests.support.processes.settled import eventually
from tests.support.project.documents import DOCS, ROOT, code_blocks, code_blocks_in
from tests.support.project.examples import Terminal, check_page, check_transcript, mask_variable_parts, shell

pytestmark = [pytest.mark.integration, pytest.mark.foreign]

HOW_IT_WORKS = DOCS / "start" / "how-it-works.md"
FOR_USERS = [
    page for part in ("start", "build", "recipes") for page in sorted((DOCS / part).iterdir()) if page != HOW_IT_WORKS
]
PAGES = [
    page for page in [ROOT / "README.md", *FOR_USERS] if {"console", "python", "sh"} & dict(code_blocks(page)).keys()
]
FULL_MINUTE_S = 60 * 30_000_000


class QuorateUp(NamedTuple):
    """Where `quorate up` runs, and what it has printed."""

    base_port: int
    folder: Path
    announcement: str

    @property
    def terminal(self) -> Terminal:
        return Terminal(self.base_port, self.folder, Path(sys.executable).parent)


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[QuorateUp]:
    with quorate_up(tmp_path_factory.mktemp("readme"), "--partitions", "16") as found:
        yield found


@contextmanager
def quorate_up(folder: Path, *options: str) -> Iterator[QuorateUp]:
    """A cluster started as `make run` does: by a program in .venv that is not on the PATH."""
    base_port = free_base_port()
    program = folder / ".venv" / "bin" / "quorate"
    program.parent.mkdir(parents=True)
    program.symlink_to(Path(sys.executable).with_name("quorate"))
    (folder / "examples").symlink_to(ROOT / "examples")
    with (folder / "up.log").open("wb") as log:
        process = subprocess.Popen(
            [".venv/bin/quorate", "up", "--port", str(base_port), *options],
            stdout=subprocess.PIPE, stderr=log, text=True, cwd=folder, env={**ENVIRONMENT, "PATH": "/usr/bin:/bin"},
        )  # fmt: skip
    assert process.stdout is not None
    announcement = ""
    try:
        while "Ctrl-C stops" not in announcement:
            line = process.stdout.readline()
            assert line, (folder / "up.log").read_text()
            announcement += line
        make_patient(base_port + number for number in (1, 2, 3))
        yield QuorateUp(base_port, folder, announcement)
    finally:
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=EVENT_TIMEOUT_S)


@contextmanager
def third_node_down(running: QuorateUp) -> Iterator[None]:
    local = f"http://127.0.0.1:{running.base_port + 101}/v1/local"

    def state() -> str:
        with urlopen(local, timeout=EVENT_TIMEOUT_S) as response:
            return str(json.load(response)["nodes"][2]["state"])

    def act(action: str, done: Callable[[], bool]) -> None:
        request = Request(f"{local}/n3/{action}", b"{}", {"Content-Type": "application/json"})
        urlopen(request, timeout=EVENT_TIMEOUT_S).close()
        eventually(f"{action} has taken effect", done)

    act("kill", lambda: state() != "running")
    try:
        yield
    finally:
        act("start", lambda: state() == "running")
        make_patient([running.base_port + 3])


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_the_examples_print_what_the_pages_show(running: QuorateUp, page: Path) -> None:
    check_page(running.terminal, page)


@pytest.mark.slow
@pytest.mark.needs("jq")
def test_the_story_of_how_it_works_runs_as_it_is_told(tmp_path: Path) -> None:
    """It has a cluster of its own, and one shell for all transcripts."""
    (start,) = code_blocks_in("shell", HOW_IT_WORKS)
    with quorate_up(tmp_path, *start.split()[2:]) as running:
        check_transcript(running.terminal, "".join(code_blocks_in("console", HOW_IT_WORKS)))
        shell(running.terminal, "\n".join(["set -e", *code_blocks_in("sh", HOW_IT_WORKS)]))


def test_the_commands_that_a_new_cluster_suggests_work(running: QuorateUp) -> None:
    suggested = re.findall(r"^  (\S+ (?:put|get|-p) .*)$", running.announcement, re.MULTILINE)
    output = shell(running.terminal, "\n".join(["set -e", *suggested]))
    assert mask_variable_parts(output) == [
        "CONTEXT",
        '{"milk": 1}OK',
    ]


def test_the_rate_limiter_recipe_enforces_its_limit_across_minutes_and_while_a_node_is_down(running: QuorateUp) -> None:
    now_s = [FULL_MINUTE_S + 59.0]
    with RedisCluster(host="127.0.0.1", port=running.base_port + 1) as client:
        limiter = runpy.run_path(str(ROOT / "examples" / "rate_limiter.py"))["RateLimiter"](
            client, limit=10, clock=lambda: now_s[0]
        )
        assert [limiter.allow("dora") for _ in range(5)] == [True] * 5
        with third_node_down(running):
            assert [limiter.allow("dora") for _ in range(6)] == [True] * 5 + [False]
            now_s[0] += 2
            assert not limiter.allow("dora"), "the minute is new, and the calls are two seconds old"
            now_s[0] += 30
            assert [limiter.allow("dora") for _ in range(4)] == [True] * 3 + [False], "half of the calls still count"
            assert 0 < client.ttl(f"limits:{{dora}}:{FULL_MINUTE_S // 60}") <= 120
