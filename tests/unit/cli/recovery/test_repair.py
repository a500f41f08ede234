"""`quorate repair` runs on every node in turn, and reports the result in its output and exit code."""

import json
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from quorate.cli.main import run
from quorate.cli.recovery.maintenance import repair_progress
from quorate.interface.calls.maintenance import RepairDocument
from tests.support.clusters.small_cluster import member
from tests.support.protocols.partial_replies import typed
from tests.unit.cli.scripted_cluster import encode_json_reply
from tests.unit.cli.scripted_node import ScriptedNode


def repair_document(state: str, complete: bool = True, **more: Any) -> dict[str, Any]:
    peers = {"n2": {"state": "done", "shared": 8, "compared": 8, "differed": 1, "received": 3, "sent": 2}}
    found = {"state": state, "reason": "", "partitions": 8, "verified": 8, "damaged": 1, "peers": peers}
    return {**found, "received": 3, "sent": 2, "complete": complete, **more}


@pytest.fixture
def node() -> Iterator[Callable[..., ScriptedNode]]:
    """Returns a function that creates a scripted node. Its passes end with the given document at the second poll. Its
    ring lists the node itself, and any other given members."""
    made: list[ScriptedNode] = []

    def make(end: dict[str, Any], *others: str) -> ScriptedNode:
        asked = 0

        def script(command: list[bytes]) -> bytes:
            nonlocal asked
            if command == [b"KV.RING"]:
                addresses = [made[0].address, *others]
                members = [
                    {"name": f"n{place}", "client_address": address} for place, address in enumerate(addresses, 1)
                ]
                return encode_json_reply({"members": members, "owners": [1]})
            if command[0] == b"KV.RELAY":
                return b"-UNKNOWN n2 did not answer\r\n"
            if command[1] == b"START":
                asked = 0
            asked += 1
            return encode_json_reply(end if asked > 2 else repair_document("verifying", complete=False))

        made.append(ScriptedNode(script))
        return made[0]

    yield make
    for each in made:
        each.close()


def test_the_repair_command_polls_each_node_until_its_pass_ends(
    node: Callable[..., ScriptedNode], capfd: pytest.CaptureFixture[str]
) -> None:
    scripted = node(repair_document("done"))
    assert run(["repair", "carts", "--json", "--node", scripted.address]) == 0
    status = [b"KV.REPAIR", b"STATUS"]
    assert scripted.commands == [[b"KV.RING"], [b"KV.REPAIR", b"START", b"carts"], status, status]
    found = json.loads(capfd.readouterr().out)
    assert (found["complete"], found["repaired"], found["damaged"]) == (True, 5, 1)
    assert found["nodes"]["n1"]["peers"]["n2"]["compared"] == 8


def test_the_repair_result_is_shown_as_a_table(
    node: Callable[..., ScriptedNode], capfd: pytest.CaptureFixture[str]
) -> None:
    scripted = node(repair_document("done"))
    assert run(["repair", "--node", scripted.address]) == 0
    assert scripted.commands[1] == [b"KV.REPAIR", b"START"]
    out = capfd.readouterr().out
    rows = [line.split() for line in out.splitlines()]
    assert ["n1", "done", "all", "8", "1", "n2", "all", "8", "1", "3", "2"] in rows
    assert "5 records repaired, 1 found damaged" in out
    assert "not everything" not in out


def test_an_unreachable_node_is_named_and_the_others_are_still_repaired(
    node: Callable[..., ScriptedNode], capfd: pytest.CaptureFixture[str]
) -> None:
    scripted = node(repair_document("done"), "127.0.0.1:1")
    assert run(["repair", "--json", "--node", scripted.address]) == 5
    found = json.loads(capfd.readouterr().out)
    assert not found["complete"]
    assert found["nodes"]["n1"]["state"] == "done"
    assert found["nodes"]["n2"]["state"] == "unreachable"
    assert "127.0.0.1:1" in found["nodes"]["n2"]["reason"]


@pytest.mark.parametrize(
    ("end", "code", "said"),
    [
        (
            repair_document("failed", complete=False, reason="this node's disk failed", peers={}),
            1,
            "this node's disk failed",
        ),
        (
            repair_document("done", complete=False, peers={"n9": {"state": "unreachable", "reason": "not connected"}}),
            5,
            "n1 with n9: unreachable: not connected",
        ),
    ],
)
def test_an_incomplete_repair_pass_reports_the_reason(
    node: Callable[..., ScriptedNode], capfd: pytest.CaptureFixture[str], end: dict[str, Any], code: int, said: str
) -> None:
    assert run(["repair", "--node", node(end).address]) == code
    out = capfd.readouterr().out
    assert said in out
    assert "not everything was compared" in out


def test_repair_progress_includes_both_the_scan_and_the_comparisons() -> None:
    waiting = {"n2": {"state": "waiting"}, "n3": {"state": "waiting"}}
    half = {"n2": {"state": "done"}, "n3": {"state": "comparing", "shared": 8, "compared": 4}}
    assert repair_progress(typed(RepairDocument, repair_document("verifying", verified=0, peers=waiting))) == 0.0
    assert repair_progress(typed(RepairDocument, repair_document("verifying", verified=4, peers=waiting))) == 0.25
    assert repair_progress(typed(RepairDocument, repair_document("comparing", peers=half))) == 0.875
    assert repair_progress(typed(RepairDocument, repair_document("done"))) == 1.0
    assert repair_progress(typed(RepairDocument, repair_document("done", peers={}))) == 1.0


def test_compact_with_a_host_name_compacts_all_workers_of_that_host(capfd: pytest.CaptureFixture[str]) -> None:
    def script(command: list[bytes]) -> bytes:
        if command != [b"KV.RING"]:
            return encode_json_reply({"state": "done"})
        members = [
            replace(member(number), name=name, host=name[:2], client_address=scripted.address)
            for number, name in enumerate(["h1.1", "h1.2", "h2.1"], 1)
        ]
        return encode_json_reply({"members": msgspec.to_builtins(members), "owners": [1]})

    with closing(ScriptedNode(script)) as scripted:
        assert run(["compact", "h1", "h1.2", "--json", "--node", scripted.address]) == 0
        assert list(json.loads(capfd.readouterr().out)["nodes"]) == ["h1.1", "h1.2"]
        assert run(["compact", "h3", "--node", scripted.address]) == 1


@pytest.mark.parametrize(
    ("is_repaired", "state", "code"),
    [(True, "done", 0), (False, "done", 9), (True, "incomplete", 9), (True, "failed", 1)],
)
def test_compact_exits_with_0_only_if_no_deleted_value_can_be_left(
    capfd: pytest.CaptureFixture[str], is_repaired: bool, state: str, code: int
) -> None:
    def script(command: list[bytes]) -> bytes:
        if command == [b"KV.RING"]:
            members = [{"name": name, "client_address": scripted.address} for name in ("n1", "n2")]
            return encode_json_reply({"members": members, "owners": [1]})
        return encode_json_reply(
            repair_document("done", is_repaired) if command[0] == b"KV.REPAIR" else {"state": state}
        )

    with closing(ScriptedNode(script)) as scripted:
        assert run(["compact", "--json", "--node", scripted.address]) == code
    assert json.loads(capfd.readouterr().out)["complete"] == (code == 0)
