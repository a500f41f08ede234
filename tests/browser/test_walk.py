"""The guided walk in a real browser: every step shows what the nodes themselves hold, whatever else changes them."""

import json
import os
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from selenium.webdriver.support.wait import WebDriverWait

from quorate.cli.connections.link import Link
from tests.browser.browser import DEADLINE_S, Page
from tests.browser.console import BUSY_MACHINE_ERRORS
from tests.browser.guided_walk import has_next_step, shown_copies, take_step, wait_for_detour, wait_for_step
from tests.integration.running_up import UpProcess
from tests.support.processes.cluster import ENVIRONMENT, free_base_port, run_cli
from tests.support.processes.settled import eventually
from tests.support.project.sampling import first_of
from tests.support.protocols.user_examples import basic_auth_header
from tests.support.scenarios.network_reports import status_under

pytestmark = [pytest.mark.integration, pytest.mark.needs("chromium", "chromedriver")]

CART = "guided-walk:cart"
MARKUP = "<img src=x onerror=\"document.title='run'\">"

RECORD_ALARMS = """
const banner = document.getElementById("health");
window.alarms = [];
new MutationObserver(() => ["warning", "error"].includes(banner.dataset.level) && alarms.push(banner.textContent))
  .observe(banner, { subtree: true, childList: true, attributes: true });
"""
FAIL_LIST_OF_MEMBERS = """
const fetched = window.fetch;
window.fetch = (url, options) => url.endsWith("/cluster/members")
  ? Promise.resolve(new Response('{"detail": "the list is unavailable"}', { status: 503 }))
  : fetched(url, options);
window.restoreFetch = () => { window.fetch = fetched; };
"""
WAIT_FOR_POLLS = """
let polls = 0;
new MutationObserver(() => ++polls === 3 && arguments[0]())
  .observe(document.getElementById("cluster-line"), { childList: true });
"""
SKIP_A_MINUTE = "const now = performance.now.bind(performance); performance.now = () => now() + 60000"
EXPLAIN = """
const [cluster, done] = arguments;
Promise.all([import("./experiments.js"), import("./health.js")]).then(([{ explainFaults }, { judge }]) =>
  done(judge(explainFaults(cluster), {}, { defaults: { n: 3, w: 2 } }, true)));
"""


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


@pytest.fixture(scope="module")
def shared_up(driver, tmp_path_factory):
    with dashboard_of_up(driver, tmp_path_factory.mktemp("shared")) as found:
        yield found


@pytest.fixture
def page(shared_up):
    """The page of a cluster of three that several tests share, with a new walk at its first step."""
    found, addresses = shared_up
    found.resize(1_440, 1_000)
    found.open()
    take_step(found)
    yield found
    found.press("walk-leave")
    found.until(lambda: found.attribute("walk", "data-phase") == "idle", "the walk has ended")
    eventually("the walk has left no fault", lambda: states(found) == dict.fromkeys(addresses, "running"))
    found.check_errors_and_requests(BUSY_MACHINE_ERRORS)


@pytest.fixture
def terminal(shared_up):
    """Runs shell commands against the shared cluster."""
    return lambda script: run_in_shell(script, QUORATE_NODE=shared_up[1]["n1"])


def run_in_shell(script, **variables):
    environment = {**ENVIRONMENT, **variables, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    subprocess.run(["bash", "-ec", script], env=environment, timeout=DEADLINE_S, check=True)


def take_steps(page, count):
    for _ in range(count):
        take_step(page)


def cart_key(page):
    return page.attribute("walk-key", "href").rpartition("/")[2]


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
    first_of(["--nodes 3", "--nodes 5", "--nodes 3 --as-redis", "--nodes 2", "--nodes 3 --workers 2 --conflicts lww"]),
)
def test_every_step_of_the_walk_shows_what_the_nodes_hold(driver, tmp_path, options):
    with dashboard_of_up(driver, tmp_path, *options.split()) as (page, addresses):
        first = next(iter(addresses.values()))
        page.open()
        page.until(lambda: page.attribute("health", "data-level") == "good", "the cluster is healthy")
        assert "one machine" in page.text("health-findings")
        driver.execute_script(RECORD_ALARMS)
        check_step(page, addresses, ["milk"])
        _, (far,) = check_step(page, addresses, ["milk"], ["milk"])
        assert states(page)[far] == "cut"
        page.until(lambda: "network is split" in page.text("health-title"), "the banner names the partition")
        page.until(lambda: "guided walk" in page.text("health-findings"), "the banner names its cause")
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
        assert driver.switch_to.active_element == page["walk-finish"]
        if "--nodes 2" not in options:
            (marker := tmp_path / "data" / far / "marker").touch()
            (cards,) = check_step(page, addresses, merged)
            assert cards[far]["values"] and not marker.exists()
            check_step(page, addresses, merged)
            check_step(page, addresses, merged)
            assert len(ask(first, "KV.RING")["members"]) == len(addresses) + 1
            check_step(page, addresses, merged)
            assert states(page) == dict.fromkeys(addresses, "running"), "the walk says that the node has stopped"
            assert driver.execute_script("return alarms") == []
        assert not has_next_step(page)
        page.press("walk-finish")
        page.until(lambda: page.attribute("health", "data-level") == "good", "the cluster is healthy")
        page.until(page["walk-start"].is_displayed, "the walk has ended")
        assert run_cli("status", "--node", first).returncode == 0
        page.check_errors_and_requests(BUSY_MACHINE_ERRORS)


@pytest.mark.slow
@pytest.mark.needs("jq")
@pytest.mark.parametrize("options", ["--nodes 3", "--nodes 2 --as-redis"])
def test_each_shown_command_runs_in_a_new_shell_and_advances_the_walk(driver, tmp_path, options):
    with dashboard_of_up(driver, tmp_path, *options.split()) as (page, addresses):
        page.open()
        take_step(page)
        run_in_shell("quorate bucket delete guided-walk --yes", QUORATE_NODE=addresses["n1"])
        page.until(lambda: page.attribute("walk", "data-step") == "0", "the walk is back at its beginning")
        for name in page.texts("#walk-progress li"):
            page.until(lambda: page.text("walk-command"), "a command is shown")
            run_in_shell(page.text("walk-command"))
            wait_for_step(page, name)
        assert not has_next_step(page)


@pytest.mark.slow
def test_the_walk_follows_steps_that_are_repeated_undone_or_reordered_in_a_terminal(page, terminal, shared_up):
    key, addresses = cart_key(page), shared_up[1]
    terminal(f"quorate put guided-walk {key} milk")
    take_step(page)
    (far,) = shown_copies(page)[1]
    terminal(f"quorate local heal {far}")
    wait_for_step(page, "Store")
    terminal("quorate local cut n1")  # The page's own node, which the walk would not choose.
    wait_for_step(page, "Cut")
    terminal(f"quorate put guided-walk {key} 'milk, tea' --node {addresses['n1']}")
    page.until(lambda: "milk, tea" in page.text("walk-copies"), "the tea is shown")
    wait_for_step(page, "Cut")
    page.press("walk-next")
    wait_for_step(page, "Add tea")
    terminal("quorate local heal n1")
    wait_for_step(page, "Heal")
    take_step(page)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("steps", "command", "named"),
    [
        (0, "put guided-walk KEY '<b>beer'", "<b>beer"),
        (2, "delete guided-walk KEY", "deleted"),
        (2, "local heal FAR", "milk, eggs"),
        (0, "bucket set guided-walk read_only=true", "read_only=true"),
    ],
)
def test_the_walk_names_a_change_that_ends_its_story_and_restarts(page, terminal, steps, command, named):
    take_steps(page, steps)
    key, far = cart_key(page), list(shown_copies(page)[-1])[-1]
    terminal("quorate " + command.replace("KEY", key).replace("FAR", far))
    wait_for_detour(page, "lost", named)
    page.press("walk-next")
    page.until(lambda: cart_key(page) != key and page.attribute("walk", "data-phase") == "ready", "it has a new cart")
    wait_for_step(page, "Store")


@pytest.mark.slow
def test_the_walk_names_what_the_replicas_hold_at_a_cut_that_does_not_fit(page, terminal):
    take_steps(page, 4)
    terminal("quorate local cut n2")
    wait_for_detour(page, "blocked", "milk, tea")
    page.press("walk-next")
    wait_for_step(page, "Heal")


@pytest.mark.slow
@pytest.mark.parametrize("steps", [1, 2])
def test_leaving_the_walk_heals_only_its_own_cut(page, terminal, steps):
    take_steps(page, steps)
    (far,) = shown_copies(page)[1]
    (other,) = {"n2", "n3"} - {far}
    terminal(f"quorate local cut {other}")
    wait_for_detour(page, "blocked", other)
    page.open()
    wait_for_detour(page, "blocked", other)
    page.press("walk-leave")
    page.until(lambda: page.attribute("walk", "data-phase") == "idle", "the walk has ended")
    assert states(page) == {"n1": "running", far: "running", other: "cut"}
    terminal(f"quorate local heal {other}")
    take_step(page)


@pytest.mark.slow
@pytest.mark.parametrize("action", ["kill", "pause"])
def test_the_walk_offers_to_end_a_fault_that_is_not_its_own(page, terminal, action):
    page.driver.execute_script(RECORD_ALARMS)
    terminal(f"quorate local {action} n2")
    wait_for_detour(page, "blocked", "n2")
    page.until(lambda: "on purpose" in page.text("health-title"), "the banner shows the fault")
    page.press("walk-next")
    wait_for_step(page, "Store")
    assert page.driver.execute_script("return alarms") == []


@pytest.mark.slow
def test_a_long_wait_ends_with_its_cause_and_the_walk_continues_when_that_is_gone(page):
    page.driver.execute_script(FAIL_LIST_OF_MEMBERS)
    page.until(lambda: "unavailable" in page.text("walk-status"), "the walk waits")
    assert not page["walk-next"].is_enabled()
    page.driver.execute_script(SKIP_A_MINUTE)
    wait_for_detour(page, "stalled", "unavailable")
    assert page["walk-next"].is_enabled()
    page.driver.execute_script("restoreFetch()")
    wait_for_step(page, "Store")


@pytest.mark.slow
def test_two_tabs_and_a_reload_continue_one_walk(page):
    driver, first_tab = page.driver, page.driver.current_window_handle
    page.resize(360, 800, "dark")
    take_steps(page, 2)
    page.open()
    wait_for_step(page, "Add eggs")
    driver.switch_to.new_window("tab")
    page.open()
    take_step(page)
    driver.close()
    driver.switch_to.window(first_tab)
    wait_for_step(page, "Add tea")
    for _ in ("heal", "merge"):
        take_step(page)
        assert driver.execute_script("return document.documentElement.scrollWidth") <= 360


@pytest.mark.slow
def test_a_reload_while_a_node_is_added_resumes_and_leaving_cleans_up(page, shared_up):
    def reload_during_step(has_begun):
        page.press("walk-next")
        page.until(has_begun, "the step has begun")
        page.open()

    def add_node():
        take_steps(page, 5)
        page.press("walk-skip")
        page.until(lambda: "local add" in page.text("walk-command"), "the wipe is skipped")
        reload_during_step(lambda: "n4" in states(page))
        wait_for_step(page, "Add a node")

    add_node()
    page.press("walk-restart")
    wait_for_step(page, "Store")
    assert "n4" not in states(page)
    add_node()
    reload_during_step(lambda: len(ask(shared_up[1]["n1"], "KV.STATUS")["members"]) == 4)
    wait_for_step(page, "Join")
    page.press("walk-leave")
    page.until(lambda: page.texts("#walk-left code"), "the walk has ended")
    page.open()
    page.until(lambda: page.texts("#walk-left code"), "the page still names n4")
    run_in_shell(page.texts("#walk-left code")[0])
    page.until(lambda: not page.text("walk-left"), "n4 has left")
    page.until(lambda: page.attribute("health", "data-level") == "good", "the change has ended")
    take_step(page)


@pytest.mark.slow
def test_the_ring_follows_the_replicas_of_a_key_while_members_change(page, terminal, shared_up):
    def replicas_of(key):
        return ask(shared_up[1]["n1"], "KV.WHERE", f"carts:{key}")["preference_list"]

    def wait_for_ring(key):
        script = """return [...document.querySelectorAll('#ring g[data-rank]:not([data-rank="0"])')]
            .sort((one, other) => one.dataset.rank - other.dataset.rank).map((one) => one.dataset.node)"""
        page.until(lambda: page.driver.execute_script(script) == replicas_of(key), "the ring shows the replicas")
        assert ", ".join(replicas_of(key)) in page.text("ring-note")

    terminal("quorate local add n4; quorate join n4 --yes")
    key = next(f"k{number}" for number in range(100) if "n4" in replicas_of(f"k{number}"))
    page.fill("locate-bucket", "carts")
    page.fill("locate-key", key)
    page.press("locate-go")
    wait_for_ring(key)
    terminal("quorate leave n4 --yes")
    wait_for_ring(key)


@pytest.mark.slow
def test_the_summary_raises_no_alarm_during_or_after_a_cut_so_long_that_the_nodes_advise_a_replacement(page, shared_up):
    page.until(lambda: page.attribute("health", "data-level") == "good", "the cluster is healthy")
    page.driver.execute_script(RECORD_ALARMS)
    take_steps(page, 3)
    WebDriverWait(shared_up[1]["n1"], DEADLINE_S).until(lambda address: ask(address, "KV.STATUS").get("awaited"))
    page.driver.execute_async_script(WAIT_FOR_POLLS)
    assert "guided walk" in page.text("health-findings")
    take_steps(page, 2)
    page.until(lambda: page.attribute("health", "data-level") == "good", "the cluster is healthy again")
    assert page.driver.execute_script("return alarms") == []


@pytest.mark.slow
def test_the_banner_gives_the_nodes_advice_only_for_faults_that_were_not_requested(page):
    names = ["n1", "n2", "n3"]
    status = status_under(names, lambda one, other: one == "n3", {("n1", "n3"): {"sign": "refused"}})
    status |= {"warnings": [], "awaited": {"members": ["n3"], "remedy": "replace it"}}

    def summary(state, action):
        processes = [{"name": "n3", "state": state, "request": {"action": action, "unix_ms": 0}}]
        found = page.driver.execute_async_script(EXPLAIN, status | {"processes": processes})
        return found["level"], "replace it" in str(found["findings"])

    for requested in (("cut", "cut"), ("paused", "pause"), ("ended", "kill")):
        assert summary(*requested) == ("info", False)
    for real in (("ended", "start"), ("running", "heal")):
        assert summary(*real) == ("warning", True)


@pytest.mark.slow
@pytest.mark.parametrize(("tokens", "level"), [(0, "info"), (4, "warning")])
def test_the_banner_raises_no_alarm_while_a_node_joins_that_was_added_long_ago(page, tokens, level):
    status = status_under(["n1", "n2", "n3"], lambda one, other: one == "n3", {("n1", "n3"): {"sign": "refused"}})
    status["members"][2]["tokens"] = tokens
    processes = [{"name": "n3", "state": "starting", "request": {"action": "add", "unix_ms": 0}}]
    found = page.driver.execute_async_script(EXPLAIN, status | {"warnings": [], "processes": processes})
    assert found["level"] == level


@pytest.mark.slow
@pytest.mark.parametrize(("senders", "level"), [(["n3"], "info"), (["n2"], "warning"), (["n2", "n3"], "warning")])
def test_the_banner_raises_no_alarm_while_a_healed_node_delivers_its_hints(page, senders, level):
    status = status_under(["n1", "n2", "n3"], lambda one, other: False)
    reason = f"{', '.join(senders)} is still delivering writes that this node has missed"
    status["members"][0]["report"] |= {"not_ready_because": reason, "awaits_hints_from": senders}
    processes = [{"name": "n3", "state": "running", "request": {"action": "heal", "unix_ms": time.time() * 1000}}]
    found = page.driver.execute_async_script(EXPLAIN, status | {"warnings": [], "processes": processes})
    assert found["level"] == level


@pytest.mark.slow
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
