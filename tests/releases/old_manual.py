"""Runs the tutorial and the recipes of the previous release's manual, as its readers have copied them."""

import subprocess
import threading
from pathlib import Path

import quorate
from tests.releases.deployment import COMMAND_TIMEOUT_S, ENVIRONMENT, Deployment
from tests.releases.installed import CURRENT, PREVIOUS, Release
from tests.support.processes.settled import eventually
from tests.support.project.documents import code_blocks_in
from tests.support.project.examples import Terminal, check_page

DOCS = PREVIOUS.source / "docs"
TUTORIAL = DOCS / "start" / "tutorial.md"
RECIPE_BUCKETS = ("cache", "jobs", "limits", "sales", "trolleys")
"""The buckets that must be empty for the recipes to print what they show."""
COPIES = 1_000_000
CUSTOMER_PROGRAM = """
import itertools, time
from fastapi.testclient import TestClient

shop = TestClient(create_app(), raise_server_exceptions=False)
for book in itertools.count():
    print(book, shop.put(f"/carts/ann/{book}").status_code, shop.post("/buy/emma").status_code, flush=True)
    time.sleep(0.1)
"""


def check_recipes(nodes: Deployment, client: Release) -> None:
    """Run every example of the recipes with the Python package and the command line of `client`."""
    with nodes.redis(1) as db:
        for key in [key for bucket in RECIPE_BUCKETS for key in db.keys(f"{bucket}:*")]:
            db.delete(key)
    for page in [TUTORIAL, *sorted((DOCS / "recipes").iterdir())]:
        check_page(Terminal(nodes.port, PREVIOUS.source, client.bin), page)


def check_tutorials_test(folder: Path) -> None:
    """Run the tutorial's test of a partition on this version."""
    _, service, test = code_blocks_in("python", TUTORIAL)
    (folder / "bookshop.py").write_text(service)
    (folder / "test_bookshop.py").write_text(test)
    done = subprocess.run(
        [CURRENT.bin / "python", "-m", "pytest", "-p", "pytest_quorate", "test_bookshop.py"],
        cwd=folder, env=ENVIRONMENT | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False,
    )  # fmt: skip
    assert done.returncode == 0, done.stdout


class TutorialCustomer:
    """Keeps filling a cart and buying books in the tutorial's shop, which uses the previous release's client."""

    def __init__(self, nodes: Deployment) -> None:
        self._addresses = ",".join(map(nodes.address, nodes.running))
        self._books: set[str] = set()
        self._purchase_statuses: list[str] = []
        self._reader = threading.Thread(target=self._read_results)
        _, service, _ = code_blocks_in("python", TUTORIAL)
        with quorate.connect(self._addresses) as db:
            db.bucket("stock").put("emma", COPIES)
        self._process = subprocess.Popen(
            [PREVIOUS.bin / "python", "-c", service + CUSTOMER_PROGRAM],
            env=ENVIRONMENT | {"QUORATE_NODE": self._addresses}, stdout=subprocess.PIPE, text=True,
        )  # fmt: skip

    def __enter__(self) -> TutorialCustomer:
        self._reader.start()
        return self

    def __exit__(self, *_: object) -> None:
        with self._process:
            self._process.kill()
            self._reader.join()

    def wait_for_purchases(self) -> None:
        wanted = self._purchase_statuses.count("200") + 5
        eventually("the shop sells books", lambda: self._purchase_statuses.count("200") >= wanted)

    def check(self) -> None:
        """Check that the cart has every acknowledged book, and that the stock matches the purchases."""
        with quorate.connect(self._addresses) as db:
            siblings = db.bucket("baskets").get("ann", r=3).siblings
            sold = COPIES - db.bucket("stock").get("emma").value
        assert self._books and self._books <= {book for sibling in siblings for book in sibling.value["books"]}
        unknown = self._purchase_statuses.count("500") + 1  # The kill may have interrupted a purchase.
        assert 0 <= sold - self._purchase_statuses.count("200") <= unknown

    def _read_results(self) -> None:
        assert self._process.stdout is not None
        for book, added, bought in map(str.split, self._process.stdout):
            if added == "200":
                self._books.add(book)
            self._purchase_statuses.append(bought)
