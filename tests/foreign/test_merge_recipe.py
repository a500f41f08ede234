"""The loops of the recipe "Merge siblings in any language" run as the manual shows them, through a partition."""

import json
import shutil
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

import quorate
from quorate.local_cluster import LocalCluster
from tests.foreign.installing import java_command, run_checked
from tests.support.processes.local_clusters import three_nodes
from tests.support.processes.settled import eventually
from tests.support.project.documents import DOCS, code_blocks_in

pytestmark = [pytest.mark.integration, pytest.mark.foreign, pytest.mark.needs("node", "go", "java", "mvn")]

PAGE = DOCS / "recipes" / "merge-siblings.md"
WRITERS = Path(__file__).parent / "merging"
DAY_S = 86_400
ARTICLES = 100
NODE_BY_LANGUAGE = {"python": "n1", "go": "n2", "js": "n3", "java": "n3"}
type AddArticle = Callable[[str, str, str], None]
"""Takes a node, a cart and an article."""
type AddAtUrl = Callable[[str, str], None]
"""Takes a cart's URL and an article."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with three_nodes() as nodes:
        nodes.client.bucket("carts").configure(when_alone="accept")
        yield nodes


def build_writers(folder: Path) -> dict[str, list[str]]:
    """Add a main program to each of the page's loops, and return the commands that run them."""
    shutil.copytree(WRITERS, folder, dirs_exist_ok=True)
    (js,), (go,), (java,) = (code_blocks_in(language, PAGE) for language in ("js", "go", "java"))
    (folder / "cart.mjs").write_text(js + (folder / "writer.mjs").read_text())
    (folder / "Cart.java").write_text(java + (folder / "Writer.java").read_text())
    (folder / "cart.go").write_text(go)
    run_checked("gofmt", "-w", "cart.go", folder=folder)
    assert (folder / "cart.go").read_text() == go
    run_checked("go", "build", folder=folder)
    return {"js": ["node", "cart.mjs"], "go": ["./cart"], "java": [*java_command(WRITERS), "Cart.java"]}


@pytest.fixture(scope="module")
def loops(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, AddAtUrl]]:
    def add_in(process: subprocess.Popen[str], url: str, article: str) -> None:
        assert process.stdin is not None and process.stdout is not None
        print(url, article, file=process.stdin, flush=True)
        assert process.stdout.readline() == f"{article}\n"

    folder = tmp_path_factory.mktemp("writers")
    found: dict[str, AddAtUrl] = {}
    with ExitStack() as stack:
        for language, command in build_writers(folder).items():
            process = subprocess.Popen(command, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            found[language] = partial(add_in, stack.enter_context(process))
            stack.callback(process.kill)
        yield found


@pytest.fixture(scope="module")
def writers(cluster: LocalCluster, loops: dict[str, AddAtUrl]) -> dict[str, AddArticle]:
    clients = {name: cluster.connect(name, timeout_ms=10_000) for name in cluster.nodes}

    def add_in_python(node: str, cart: str, article: str) -> None:
        carts = clients[node].bucket("carts", merge=lambda one, other: sorted({*one, *other}))
        carts.update(cart, lambda old: [*(old or []), article], ttl=DAY_S, keep_ttl=True, may_start_empty=True)

    def add_over_http(add: AddAtUrl, node: str, cart: str, article: str) -> None:
        add(f"{cluster.nodes[node].http_url}/v1/buckets/carts/keys/{cart}/siblings", article)

    return {"python": add_in_python, **{language: partial(add_over_http, add) for language, add in loops.items()}}


def articles_in(cluster: LocalCluster, cart: str) -> set[str]:
    try:
        return {article for one in cluster.client.bucket("carts").get(cart, r=3).siblings for article in one.value}
    except quorate.Unavailable:
        return set()


def test_four_languages_fill_one_cart_through_a_partition(
    cluster: LocalCluster, writers: dict[str, AddArticle]
) -> None:
    carts = cluster.client.bucket("carts")
    carts.put("shared", [], ttl=3_600)
    added = dict.fromkeys(writers, 0)

    def add_quarter(language: str) -> None:
        for _ in range(ARTICLES // 4):
            writers[language](NODE_BY_LANGUAGE[language], "shared", f"{language}-{added[language]}")
            added[language] += 1

    def add_during(fault: Callable[[], None]) -> None:
        with ThreadPoolExecutor() as pool:
            running = pool.map(add_quarter, writers)
            fault()
            list(running)

    add_during(lambda: None)
    add_during(partial(cluster.partition, "n3"))
    add_during(lambda: None)
    majority = cluster.connect("n1").bucket("carts").get("shared").siblings
    assert {"go-74", "java-74"} & {article for one in majority for article in one.value} == {"go-74"}
    add_during(cluster.heal)
    expected = {f"{language}-{number}" for language in writers for number in range(ARTICLES)}
    eventually("the cart has all articles", lambda: articles_in(cluster, "shared") == expected)
    writers["js"]("n1", "shared", "js-0")
    merged = carts.get("shared", r=3)
    assert sorted(merged.value) == sorted(expected)
    assert 0 < (carts.ttl("shared") or 0) <= DAY_S


def test_a_failed_read_loses_no_article_and_no_ttl(cluster: LocalCluster, writers: dict[str, AddArticle]) -> None:
    cluster.partition("n3")
    for language, add in writers.items():
        add("n1", language, "unseen")
        with pytest.raises(quorate.Unavailable):
            cluster.connect("n3", timeout_ms=200).bucket("carts").get(language)
        add("n3", language, "alone")
    cluster.heal()
    for language, add in writers.items():
        eventually("both sides meet", lambda: articles_in(cluster, language) == {"unseen", "alone"})  # noqa: B023
        add("n2", language, "merged")
        carts = cluster.client.bucket("carts")
        assert sorted(carts.get(language).value) == ["alone", "merged", "unseen"]
        assert 0 < (carts.ttl(language) or 0) <= DAY_S


def test_a_merge_keeps_the_latest_expiry(cluster: LocalCluster, writers: dict[str, AddArticle]) -> None:
    carts = cluster.client.bucket("carts")
    for language, add in writers.items():
        cart = f"kept-{language}"
        absent = carts.get(cart).context
        carts.put(cart, ["long"], context=absent, ttl=3_600)
        carts.put(cart, ["short"], context=absent, ttl=600)
        add("n1", cart, "merged")
        add("n2", cart, "added")
        assert sorted(carts.get(cart).value) == ["added", "long", "merged", "short"]
        assert 600 < (carts.ttl(cart) or 0) <= 3_600


def test_the_loops_outlast_a_node_that_stalls_and_drops_connections(loops: dict[str, AddAtUrl]) -> None:
    stalled: set[str] = set()
    puts: dict[str, list[tuple[str, dict[str, object]]]] = {f"/{language}": [] for language in loops}

    class FailingNode(BaseHTTPRequestHandler):
        """Stalls within the body of a cart's first read, and answers nothing else but its third put."""

        def do_GET(self) -> None:
            if self.path not in stalled:
                stalled.add(self.path)
                self.wfile.write(b'HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{"context":')
                self.rfile.read()

        def do_PUT(self) -> None:
            path, _, query = self.path.partition("?")
            puts[path].append((query, json.loads(self.rfile.read(int(self.headers["Content-Length"])))))
            if len(puts[path]) == 3:
                self.wfile.write(b"HTTP/1.1 204 No Content\r\n\r\n")

    with ThreadingHTTPServer(("127.0.0.1", 0), FailingNode) as node, ThreadPoolExecutor() as pool:
        Thread(target=node.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{node.server_port}"
        list(pool.map(lambda language: loops[language](f"{url}/{language}", "milk"), loops))
        node.shutdown()
    for *_, (query, document) in puts.values():
        assert (query, document["siblings"]) == (f"ttl={DAY_S}", [{"json": ["milk"]}])
        assert not document.get("context")
