"""Scripted nodes that report the progress of a change of members."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from quorate.cli.connections import cluster_link
from quorate.cli.main import run
from tests.unit.cli.scripted_node import ScriptedNode

CLUSTER_ID = "abcdef0123456789abcdef0123456789"
JOIN_CHANGE = {"kind": "join", "node": "n4"}


def encode_json_reply(document: Any) -> bytes:
    body = json.dumps(document).encode()
    return b"$%d\r\n%b\r\n" % (len(body), body)


def report_without_plan(version: int) -> dict[str, Any]:
    return {"ring_version": version, "forced": 0, "plan": None}


def report_with_plan(version: int, plan: str, stage: str = "read old", left: int = 100, **more: Any) -> dict[str, Any]:
    filled = left == 0
    figures = {"filled": filled, "partitions": 200, "partitions_left": left, "received_records": 12}
    figures |= {
        "received_bytes": 3 << 20,
        "bytes_per_s": 0 if filled else 1 << 20,
        "seconds_left": None if filled else 90,
    }
    waits = [] if filled else [{"partitions": "0-3 7", "members": ["n1"], "reason": "it is overloaded"}]
    nobody = {"partitions": 0, "partitions_left": 0, "received_records": 0, "received_bytes": 0, "bytes_per_s": 0}
    members = [
        {"name": "n1", "confirmed": version, "filled": None, **nobody, "seconds_left": None, "waits_for": []},
        {"name": "n4", "confirmed": version - 1, **figures, "waits_for": waits},
    ]
    fields = {"plan": plan, "stage": stage, "began_version": 2, "joining": ["n4"], "leaving": [], "stopped": []}
    return {**report_without_plan(version), **fields, "waiting": ["n4 to be filled"], "members": members, **more}


class ScriptedCluster:
    """Nodes that all send the replies in `transfers` in order, and repeat the last."""

    def __init__(self, nodes: int = 1) -> None:
        self.version = 1
        """The ring version that the nodes report."""
        self.transfers: list[dict[str, Any]] = [report_without_plan(1)]
        self.after_commit: list[dict[str, Any]] = []
        """The reports that replace `transfers` once a plan is committed."""
        self.names = ["n1", "n2", "n3"]
        """The names of the members before the plan."""
        self.names_after = ["n1", "n2", "n3", "n4"]
        """The names of the members after the plan."""
        self.commits: list[bytes] = []
        """The ids of the plans that were committed."""
        self.blocked: list[str] = []
        self.options: dict[str, list[str]] = {}
        """The reasons why the plan cannot finish, as its preview lists them."""
        self.consequences: list[str] = []
        self.dies_at: tuple[int, bytes] | None = None
        """(node, command): the node stops responding from that command on."""
        self.dead: set[int] = set()
        """The indexes of the nodes that have stopped responding."""
        self.nodes = [ScriptedNode(lambda command, n=n: self.answer(n, command)) for n in range(nodes)]

    def answer(self, index: int, command: list[bytes]) -> bytes:
        if (index, command[0]) == self.dies_at:
            self.dead.add(index)
        if index in self.dead:
            return b""
        replies = {b"KV.PLAN": self.plan, b"KV.COMMIT": self.commit, b"KV.TRANSFERS": self.tell, b"KV.ABORT": self.tell}
        replies |= {b"KV.MEMBERS": self.members, b"KV.FORCE": self.force, b"KV.RING": self.ring}
        replies[b"KV.STATUS"] = lambda _: encode_json_reply({"members": []})
        return replies[command[0]](command)

    def plan(self, command: list[bytes]) -> bytes:
        owns = {"weight": 1, "owns_before": 64, "owns_after": 48, "copies_before": 192, "copies_after": 144}
        newcomer = {"weight": 2, "owns_before": 0, "owns_after": 64, "copies_before": 0, "copies_after": 192}
        members = [{"name": "n1", **owns}, {"name": "n4", **newcomer}]
        counts = {"partitions_moved": 16, "fewest_moves": 15, "copies": 48, "bytes": 5 << 20}
        lists = {"flows": [{"from": "n1", "to": "n4", "partitions": 16}], "members": members, "warnings": ["mind this"]}
        lists |= {"joining": [{"name": "n4", "id": f"{3:032x}"}], "leaving": [], "blocked": self.blocked}
        lists |= {"consequences": self.consequences} if self.consequences else {}
        return encode_json_reply(
            {"id": f"p{self.version}", "kind": "join", "ring_version": self.version, **counts, **lists}
        )

    def commit(self, command: list[bytes]) -> bytes:
        self.commits.append(command[1])
        if command[1] != f"p{self.version}".encode():
            return b"-ERR that plan was made for another ring version: plan again\r\n"
        self.transfers = list(self.after_commit)
        self.names = self.names_after
        return encode_json_reply(self.transfers[0])

    def force(self, command: list[bytes]) -> bytes:
        preview = {"warnings": ["bucket 'b' is lost"], "blocked": self.blocked, **self.options}
        return encode_json_reply(preview) if b"PREVIEW" in command else self.tell(command)

    def tell(self, command: list[bytes]) -> bytes:
        """Answer KV.TRANSFERS or KV.ABORT with the next report in `transfers`."""
        return encode_json_reply(self.transfers.pop(0) if len(self.transfers) > 1 else self.transfers[0])

    def members(self, command: list[bytes]) -> bytes:
        fields = {"host": "h", "zone": "", "peer_address": "h:1", "http_address": "h:2", "owns": 5, "reason": ""}
        fields |= {"state": "up", "side": "stays", "confirmed": 3, "software": "1.0", "wire_version": 1}
        members = [
            {
                **fields,
                "name": name,
                "number": number,
                "id": f"{number - 1:032x}",
                "weight": number,
                "client_address": self.nodes[(number - 1) % len(self.nodes)].address,
            }
            for number, name in enumerate(self.names, 1)
        ]
        candidate = {"name": "n9", "id": "9" * 32, "host": "h9", "zone": "z9", "weight": 2, "heard_s_ago": 0.5}
        candidate |= {"peer_address": "h9:1", "client_address": "h9:2"}
        departed = [{"number": 7, "id": "7" * 32}]
        version = self.transfers[0]["ring_version"]
        return encode_json_reply(
            {"ring_version": version, "members": members, "candidates": [candidate], "departed": departed}
        )

    def ring(self, command: list[bytes]) -> bytes:
        return encode_json_reply({"cluster_id": CLUSTER_ID, "version": 1, "members": [{}], "owners": [1]})

    def sent(self, verb: bytes) -> list[list[bytes]]:
        return [command for node in self.nodes for command in node.commands if command[0] == verb]


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[ScriptedCluster]:
    """Three scripted nodes. Commands poll them without pauses."""
    monkeypatch.setattr(cluster_link, "POLL_INTERVAL_S", 0.0)
    made = ScriptedCluster(3)
    yield made
    for node in made.nodes:
        node.close()


def run_command(cluster: ScriptedCluster, *arguments: str) -> int:
    return run([*arguments, "--node", cluster.nodes[0].address])
