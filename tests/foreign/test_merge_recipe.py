"""The loops of the recipe "Merge siblings in any language" run as the manual shows them, through a partition."""

import shutil
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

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
    run_checked("go", "build", folder=folder)
    return {"js": ["node", "cart.mjs"], "go": ["./cart"], "java": [*java_command(WRITERS), "Cart.java"]}


@pytest.fixture(scope="module")
def writers(cluster: LocalCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, AddArticle]]:
    clients = {name: cluster.connect(name, timeout_ms=10_000) for name in cluster.nodes}

    def add_in_python(node: str, cart: str, article: str) -> None:
        carts = clients[node].bucket("carts", merge=lambda one, other: sorted({*one, *other}))
        carts.update(cart, lambda old: [*(old or []), article], ttl=DAY_S, keep_ttl=True, may_start_empty=True)

    def add_in(process: subprocess.Popen[str], node: str, cart: str, article: str) -> None:
        assert process.stdin is not None and process.stdout is not None
        url = f"{cluster.nodes[node].http_url}/v1/buckets/carts/keys/{cart}/siblings"
        print(url, article, file=process.stdin, flush=True)
        assert process.stdout.readline() == f"{article}\n"

    folder = tmp_path_factory.mktemp("writers")
    found: dict[str, AddArticle] = {"python": add_in_python}
    with ExitStack() as stack:
        for language, command in build_writers(folder).items():
            process = subprocess.Popen(command, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            found[language] = partial(add_in, stack.enter_context(process))
            stack.callback(process.kill)
        yield found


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
