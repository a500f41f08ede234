"""The recipe for Node.js runs as the manual shows it, on a default cluster, also while a node is dead."""

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from http import HTTPStatus
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import HTTPCookieProcessor, OpenerDirector, ProxyHandler, build_opener

import pytest

from tests.foreign.installing import install_packages
from tests.support.processes.cluster import EVENT_TIMEOUT_S, Cluster, MakeCluster, free_base_port
from tests.support.processes.settled import eventually
from tests.support.project.documents import DOCS, code_blocks_in

pytestmark = [pytest.mark.integration, pytest.mark.foreign]

PAGE = DOCS / "recipes" / "node.md"
NODES = (1, 2, 3)
LOGINS_MAX = 10


@contextmanager
def running_server(cluster: Cluster, folder: Path) -> Iterator[str]:
    """Run the page's server with the page's packages, and yield its URL."""
    (commands,), (program,) = code_blocks_in("shell", PAGE), code_blocks_in("js", PAGE)
    packages = install_packages(commands.splitlines()[0].removeprefix("npm install "), for_node=True)
    port = free_base_port() + 1
    program = program.replace("listen(3000", f"listen({port}")
    folder.mkdir()
    (folder / "node_modules").symlink_to(packages / "node_modules")
    (folder / "server.mjs").write_text(program.replace("[7401, 7402, 7403]", str([*map(cluster.port, NODES)])))
    environment = os.environ | {"SESSION_SECRET": "secret"}
    with subprocess.Popen(["node", "server.mjs"], cwd=folder, env=environment, stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout is not None and server.stdout.readline() == b"listening\n"
            yield f"http://127.0.0.1:{port}"
        finally:
            server.kill()


def count_views(browser: OpenerDirector, url: str) -> int:
    """Return the views of the browser's session, or 0 if the request fails."""
    try:
        with browser.open(url, timeout=EVENT_TIMEOUT_S) as response:
            return int(json.load(response)["views"])
    except HTTPError as error:
        error.close()
        return 0


def log_in(url: str) -> int:
    try:
        with build_opener(ProxyHandler({})).open(f"{url}/login", b"", EVENT_TIMEOUT_S) as response:
            return int(response.status)
    except HTTPError as error:
        error.close()
        return error.code


def first_success(request: Callable[[], int], failure: int) -> int:
    """Repeat the request until the server's client has left the dead node."""
    results = []

    def succeeds() -> bool:
        results.append(request())
        return results[-1] != failure

    eventually("the server answers", succeeds)
    return results[-1]


def test_two_servers_share_sessions_and_a_limit_whichever_node_dies(make_cluster: MakeCluster, tmp_path: Path) -> None:
    cluster = make_cluster(patient=True)
    browser = build_opener(ProxyHandler({}), HTTPCookieProcessor())
    with ExitStack() as stack:
        urls = [stack.enter_context(running_server(cluster, tmp_path / name)) for name in ("first", "second")]
        assert [count_views(browser, url) for url in urls * 2] == [1, 2, 3, 4]
        statuses = [log_in(urls[turn % 2]) for turn in range(LOGINS_MAX + 1)]
        assert statuses == [HTTPStatus.NO_CONTENT] * LOGINS_MAX + [HTTPStatus.TOO_MANY_REQUESTS]
        views = 4
        for node in NODES:
            cluster.kill(node)
            for url in urls:
                views += 1
                assert first_success(partial(count_views, browser, url), failure=0) == views
                assert (
                    first_success(partial(log_in, url), HTTPStatus.SERVICE_UNAVAILABLE) == HTTPStatus.TOO_MANY_REQUESTS
                )
            cluster.restart(node)
