"""The guided walk in a real browser: every step shows what the nodes themselves hold, and no fault stays behind."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from quorate.cli.connections.link import Link
from tests.browser.browser import DEADLINE_S, Page, open_browser
from tests.browser.guided_walk import shown_copies, take_step
from tests.integration.running_up import UpProcess
from tests.support.processes.cluster import ENVIRONMENT, free_base_port, run_cli
from tests.support.processes.settled import eventually
from tests.support.protocols.user_examples import basic_auth_header

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.needs("chromium", "chromedriver")]

CART = "guided-walk:cart"
MARKUP = "<img src=x onerror=\"document.title='run'\">"


@pytest.fixture(scope="module")
def driver(tmp_path_factory):
    with open_browser(tmp_path_factory.mktemp("chromium")) as found:
        yield found


@contextmanager
def dashboard_of_up(driver, tmp_path, *options):
    """Yield the page of the first node, and the client address of each node."""
    port = free_base_port()
    with UpProcess(tmp_path / "data", port, *options) as up:
        addresses = up.wait_for("ready")["nodes"]
        page = Page(driver, f"http://127.0.0.1:{port + 101}")
        page.resize(1_440, 1_000)
        try:
            yield page, addresses
        finally:
            page.set_headers({})


def ask(address, *command):
    with Link(address) as link:
        return link.document(*command)


def own_copy(name, address):
    """What the node says about its own record and hints, in the form of `shown_copies`."""
    document = ask(address, "KV.WHERE", CART)
    record = next((one for one in document["replicas"] if one["node"] == name), {})

    def values(copy):
        return [f"{one['preview']}@{one['short_dot']}" for one in copy.get("siblings", [])]

    hints = sorted([one["for"], values(one)] for one in document["hints"] if one["node"] == name)
    return {"values": values(record), "clock": record.get("short_clock", ""), "hints": hints}


def check_step(page, addresses, *values_by_side):
    """Take a step. Each card must equal its node's own state, and a read on each side must return these values."""
    take_step(page)

    def agrees():
        cards = {name: card for side in shown_copies(page) for name, card in side.items()}
        return all(card == own_copy(name, addresses[name]) for name, card in cards.items() if name in addresses)

    page.until(agrees, "the cards show the nodes' own state")
    sides = shown_copies(page)
    for side, expected in zip(sides, values_by_side, strict=True):
        replica = next(name for name, card in side.items() if card["values"] and name in addresses)
        with Link(addresses[replica]) as link:
            assert sorted(row[0].decode() for row in link.command("KV.GET", CART, "R", 1)[1]) == expected
    return sides


def states(page):
    with urlopen(f"{page.origin}/v1/local", timeout=DEADLINE_S) as response:
        return {node["name"]: node["state"] for node in json.load(response)["nodes"]}


@pytest.mark.parametrize(
    "options",
    ["--nodes 3", "--nodes 5", "--nodes 3 --as-redis", "--nodes 2", "--nodes 3 --workers 2 --conflicts lww"],
)
def test_every_step_of_the_walk_shows_what_the_nodes_hold(driver, tmp_path, options):
    with dashboard_of_up(driver, tmp_path, *options.split()) as (page, addresses):
        first = next(iter(addresses.values()))
        page.open()
        check_step(page, addresses, ["milk"])
        _, (far,) = check_step(page, addresses, ["milk"], ["milk"])
        assert states(page)[far] == "cut"
        page.until(lambda: "network is split" in page.text("health-title"), "the banner names the partition")
        near, _ = check_step(page, addresses, ["milk, eggs"], ["milk"])
        holders = [card for card in near.values() if card["hints"]]
        assert [replica for card in holders for replica, _ in card["hints"]] == [far]
        if "--nodes 5" in options:
            assert holders[0]["values"] == [], "a fallback holds the hint"
        _, cut_off = check_step(page, addresses, ["milk, eggs"], ["milk, tea"])
        assert cut_off[far]["hints"]
        (cards,) = check_step(page, addresses, ["milk, eggs", "milk, tea"])
        assert len(cards[far]["values"]) == 2 and not any(card["hints"] for card in cards.values())
        merged = ["milk, eggs, tea"]
        check_step(page, addresses, merged)
        if "--nodes 2" not in options:
            (marker := tmp_path / "data" / far / "marker").touch()
            (cards,) = check_step(page, addresses, merged)
            assert cards[far]["values"] and not marker.exists()
            check_step(page, addresses, merged)
            assert len(ask(first, "KV.RING")["members"]) == len(addresses) + 1
            check_step(page, addresses, merged)
        page.click("walk-next")
        page.until(lambda: page.attribute("health", "data-level") == "good", "the cluster is healthy")
        eventually("the added node has stopped", lambda: states(page) == dict.fromkeys(addresses, "running"))
        assert page["walk-start"].is_displayed() and run_cli("status", "--node", first).returncode == 0
        page.check_errors_and_requests(("status of 503", "status of 504"))


@pytest.mark.needs("jq")
def test_the_commands_that_the_walk_shows_do_the_same(driver, tmp_path):
    with dashboard_of_up(driver, tmp_path, "--as-redis") as (page, addresses):
        page.open()
        script = []
        while page.text("walk-next") != "Finish":
            take_step(page)
            script.append(page.text("walk-command").replace(" cart ", " again "))
        driver.get("about:blank")
        eventually("the added node has stopped", lambda: states(page).keys() == addresses.keys())
        environment = {**ENVIRONMENT, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
        subprocess.run(["bash", "-ec", "\n".join(script)], env=environment, timeout=DEADLINE_S, check=True)
        replicas = ask(addresses["n1"], "KV.WHERE", "guided-walk:again")["replicas"]
        assert [[one["preview"] for one in copy["siblings"]] for copy in replicas] == [["milk, eggs, tea"]] * 3


def test_leaving_the_walk_or_the_page_heals_the_network(driver, tmp_path):
    with dashboard_of_up(driver, tmp_path) as (page, addresses):
        page.resize(360, 800, "dark")
        page.open()
        for leave in (lambda: page.click("walk-leave"), driver.refresh, lambda: driver.get("about:blank")):
            for _ in range(4):
                take_step(page)
            assert "cut" in states(page).values()
            assert driver.execute_script("return document.documentElement.scrollWidth") <= 360
            leave()
            eventually("no node is cut off", lambda: states(page) == dict.fromkeys(addresses, "running"))


def test_leaving_while_a_node_is_added_finishes_its_join_and_shows_how_to_remove_it(driver, tmp_path):
    with dashboard_of_up(driver, tmp_path) as (page, _):
        page.open()
        for _ in range(7):
            take_step(page)
        page.click("walk-next")
        page.until(lambda: "n4" in states(page), "the node is starting")
        page.click("walk-leave")
        page.until(lambda: page.texts("#walk-left code"), "n4 is a member")
        page.until(lambda: page.attribute("health", "data-level") == "good", "its join has ended")
        assert run_cli(*page.texts("#walk-left code")[0].split()[1:]).returncode == 0
        page.until(lambda: not page.text("walk-left"), "n4 has left")


def test_a_keys_view_is_live_shows_text_as_text_and_respects_rights(driver, tmp_path):
    with dashboard_of_up(driver, tmp_path, "--password", "sesame") as (page, addresses):

        def quorate(*arguments):
            done = run_cli(*arguments, "--node", addresses["n1"], "--password", "sesame")
            assert done.returncode == 0, done.stderr
            return done.stdout

        password = json.loads(quorate("user", "set", "ann", "--read", "carts", "--json"))["password"]
        quorate("put", "payroll", "boss", "millions")
        quorate("put", "carts", MARKUP, "old", "--w", "3")
        page.set_headers({"Authorization": basic_auth_header("default", "sesame")})
        page.open_key("carts", MARKUP)
        quorate("local", "cut", "n3")
        quorate("put", "carts", MARKUP, MARKUP + "x" * 500_000)
        page.until(lambda: "hint for n3" in page.text("replicas") and page.all("#replicas .cut"), "the view follows")
        near, far = shown_copies(page, "replicas")
        assert near["n1"]["values"][0].startswith(MARKUP) and len(near["n1"]["values"][0]) < 200
        assert far["n3"]["values"][0].startswith("old@")
        assert (driver.title, page.all("main img")) == ("Quorate", [])

        headers = {"Authorization": basic_auth_header("ann", password), "Content-Type": "application/json"}
        page.set_headers({"Authorization": headers["Authorization"]})
        page.open_key("carts", MARKUP)
        page.until(lambda: "hint for n3" in page.text("replicas"), "a reader sees the copies")
        commands = b'{"commands": [["GET", "payroll:boss"]]}'
        refused = {"where/payroll/boss": None, "local/where/payroll/boss": None, "local/cluster": None}
        for path, body in (refused | {"local/n3/commands": commands, "local/n2/wipe": b"{}"}).items():
            with pytest.raises(HTTPError) as error:
                urlopen(Request(f"{page.origin}/v1/{path}", body, headers), timeout=DEADLINE_S)
            with error.value:
                assert error.value.code == 403
