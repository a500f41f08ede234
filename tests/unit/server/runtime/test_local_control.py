"""Fault injection: the requests that a node forwards to its supervisor, and the supervisor's actions."""

import asyncio
import signal
from pathlib import Path
from typing import Any

import msgspec
import pytest

from quorate.api.http.problems import TYPE_PREFIX
from quorate.cli.nodes.supervisor import FaultControl, NodeSpec, state_of
from quorate.interface.local_control import ALLOWED_ACTIONS_BY_STATE, LocalNode, LocalNodes, LocalRefusal
from quorate.server.runtime.supervision import PENDING_REQUESTS_MAX, TIMEOUT_MS, Supervision
from tests.support.protocols.http_session import Session, run
from tests.support.protocols.peer_cluster import ManualTime

ALL_NODES = LocalNodes([LocalNode("n1", "running"), LocalNode("n2", "paused")])


class Node:
    """A node's side of the channel, which records everything that it sends and receives."""

    def __init__(self) -> None:
        self.time = ManualTime()
        self.events: list[dict[str, Any]] = []
        self.isolation_changes: list[bool] = []
        self.replies: list[LocalNodes | LocalRefusal] = []
        self.supervision = Supervision(
            "n1",
            lambda event, **fields: self.events.append({"event": event, **fields}),
            self.time,
            self.isolation_changes.append,
        )

    def receive_line(self, document: Any) -> None:
        self.supervision.on_line(msgspec.json.encode(document))


def test_a_control_request_is_forwarded_to_the_supervisor_and_answered() -> None:
    node = Node()
    node.supervision.nodes(node.replies.append)
    node.supervision.act("n2", "kill", node.replies.append)
    assert node.events == [
        {"event": "control", "id": 1},
        {"event": "control", "id": 2, "node": "n2", "action": "kill"},
    ]
    node.receive_line({"id": 2, "refusal": {"kind": "refused", "message": "no"}})
    node.receive_line({"id": 1, "answer": ALL_NODES})
    node.receive_line({"id": 1, "answer": ALL_NODES})
    assert node.replies == [LocalRefusal("refused", "no"), ALL_NODES], "each is answered once"
    node.time.advance(2 * TIMEOUT_MS)
    assert len(node.replies) == 2


def test_requests_to_a_silent_supervisor_time_out_and_are_limited_in_number() -> None:
    node = Node()
    for _ in range(PENDING_REQUESTS_MAX + 1):
        node.supervision.nodes(node.replies.append)
    assert len(node.events) == PENDING_REQUESTS_MAX
    assert [reply.kind for reply in node.replies if isinstance(reply, LocalRefusal)] == ["unavailable"]
    node.time.advance(TIMEOUT_MS)
    assert [reply.kind for reply in node.replies if isinstance(reply, LocalRefusal)] == ["unavailable"] * 17
    node.supervision.nodes(node.replies.append)
    assert len(node.events) == PENDING_REQUESTS_MAX + 1, "there is room again"


@pytest.mark.parametrize("action", ["pause", "kill"])
def test_a_node_refuses_a_supervisor_action_that_would_keep_it_from_replying(action: Any) -> None:
    node = Node()
    node.supervision.act("n1", action, node.replies.append)
    assert isinstance(node.replies[0], LocalRefusal)
    assert node.events == []


@pytest.mark.parametrize("line", [b"", b"no json", b"[1]", b'{"id":"one"}', b"\xff", b'{"do":"explode"}', b'{"id":99}'])
def test_a_node_ignores_malformed_or_unexpected_lines_from_its_supervisor(line: bytes) -> None:
    node = Node()
    node.supervision.on_line(line)
    assert (node.isolation_changes, node.replies) == ([], [])


def test_the_supervisor_can_isolate_a_node_and_reconnect_it() -> None:
    node = Node()
    node.receive_line({"do": "cut"})
    node.receive_line({"do": "heal"})
    assert node.isolation_changes == [True, False]


class FakePipe:
    def __init__(self) -> None:
        self.lines: list[Any] = []

    def is_closing(self) -> bool:
        return False

    def write(self, line: bytes) -> None:
        self.lines.append(msgspec.json.decode(line))


class FakeProcess:
    def __init__(self, child: FakeChild) -> None:
        self.stdin = FakePipe()
        self.signals: list[signal.Signals] = []
        self._child = child

    def send_signal(self, number: signal.Signals) -> None:
        self.signals.append(number)

    def kill(self) -> None:
        self._child.ended.set()


class FakeChild:
    def __init__(self, state: str = "running", name: str = "n2") -> None:
        self.spec = NodeSpec(name, [], Path("/nonexistent") / name)
        self.process: Any = FakeProcess(self)
        self.ready = state != "starting"
        self.ended = asyncio.Event()
        self.paused = state == "paused"
        self.cut = state == "cut"
        self.killed = False
        if state == "ended":
            self.ended.set()


def request_action(state: str, action: str, name: str = "n2") -> tuple[dict[str, FakeChild], Any]:
    """Let n1 request `action` while n2 is in `state`. Returns the supervised processes and the supervisor's reply."""
    children = {"n1": FakeChild(name="n1"), "n2": FakeChild(state)}

    async def start(spec: NodeSpec) -> None:
        children[spec.name] = FakeChild("starting")

    control = FaultControl(children, start, lambda text: None)
    asyncio.run(control.answer(children["n1"], {"id": 7, "node": name, "action": action}))
    (line,) = children["n1"].process.stdin.lines
    assert line["id"] == 7
    return children, line


@pytest.mark.parametrize(
    ("state", "action", "after"),
    [
        ("running", "pause", "paused"),
        ("paused", "resume", "running"),
        ("running", "kill", "ended"),
        ("paused", "kill", "ended"),
        ("ended", "start", "starting"),
        ("running", "cut", "cut"),
        ("cut", "heal", "running"),
    ],
)
def test_a_valid_control_action_is_performed(state: str, action: str, after: str) -> None:
    children, line = request_action(state, action)
    assert state_of(children["n2"]) == after
    untouched, changed = line["answer"]["nodes"]
    assert untouched == {"name": "n1", "state": "running"}
    assert (changed["name"], changed["state"], changed["request"]["action"]) == ("n2", after, action)


@pytest.mark.parametrize("state", list(ALLOWED_ACTIONS_BY_STATE))
def test_an_invalid_control_action_is_refused(state: str) -> None:
    for action in {"pause", "resume", "kill", "start", "cut", "heal"} - set(ALLOWED_ACTIONS_BY_STATE[state]):
        children, line = request_action(state, action)
        assert line["refusal"]["kind"] == "refused"
        assert state_of(children["n2"]) == state
        assert children["n2"].process.signals == []


@pytest.mark.parametrize(("name", "action"), [("n9", "kill"), ("n2", "explode")])
def test_an_unknown_node_or_action_is_reported(name: str, action: str) -> None:
    assert request_action("running", action, name)[1]["refusal"]["kind"] == "unknown"


@pytest.mark.parametrize(("has_joined", "listed"), [(False, ["n1"]), (True, ["n1", "n2"])])
def test_an_added_node_that_is_killed_stays_listed_only_if_it_has_joined(
    tmp_path: Path, has_joined: bool, listed: list[str]
) -> None:
    children = {"n1": FakeChild(name="n1")}
    if has_joined:
        (tmp_path / "identity.json").touch()

    async def start(spec: NodeSpec) -> None:
        children[spec.name] = FakeChild("starting")
        children[spec.name].spec = spec

    async def add_and_kill() -> None:
        for action in ("add", "kill"):
            await control.answer(children["n1"], {"node": "n2", "action": action})

    control = FaultControl(children, start, lambda text: None, lambda name: NodeSpec(name, [], tmp_path))
    asyncio.run(add_and_kill())
    assert [node.name for node in control.nodes().nodes] == listed


@pytest.mark.parametrize(("state", "action"), [("running", "wipe"), ("ended", "start")])
def test_a_node_that_is_being_restarted_on_request_is_never_listed_as_ended(
    tmp_path: Path, state: str, action: str
) -> None:
    children = {"n1": FakeChild(name="n1"), "n2": FakeChild(state)}
    children["n2"].spec = NodeSpec("n2", [], tmp_path)
    questions = []

    async def start(spec: NodeSpec) -> None:
        questions.append(asyncio.create_task(control.answer(children["n1"], {"id": 2})))
        await asyncio.sleep(0)
        children[spec.name] = FakeChild("starting")

    async def act_and_ask() -> None:
        await control.answer(children["n1"], {"id": 1, "node": "n2", "action": action})
        await asyncio.gather(*questions)

    control = FaultControl(children, start, lambda text: None)
    asyncio.run(act_and_ask())
    assert [line["answer"]["nodes"][1]["state"] for line in children["n1"].process.stdin.lines] == ["starting"] * 2


class FakeControl:
    def nodes(self, reply: Any) -> None:
        reply(ALL_NODES)

    def act(self, node: str, action: str, reply: Any) -> None:
        kinds: dict[str, Any] = {"n9": "unknown", "n1": "refused", "n3": "unavailable"}
        reply(LocalRefusal(kinds[node], "because") if node in kinds else ALL_NODES)


def test_control_actions_work_over_http() -> None:
    async def story(http: Session) -> None:
        assert (await http.get("/v1/local")).json() == msgspec.to_builtins(ALL_NODES)
        assert (await http.post("/v1/local/n2/pause", {})).json() == msgspec.to_builtins(ALL_NODES)
        for path, status, kind in (
            ("n9/pause", 404, "not-found"), ("n1/pause", 409, "refused"), ("n3/pause", 503, "unavailable"),
            ("n2/explode", 400, "bad-request"),
        ):  # fmt: skip
            reply = await http.post(f"/v1/local/{path}", {})
            assert (reply.status, reply.json()["type"]) == (status, TYPE_PREFIX + kind)
        assert (await http.post("/v1/local/n2/pause", {"more": 1})).status == 400
        assert (await http.get("/v1/local/n2/pause")).status == 405
        foreign = {"Origin": "http://elsewhere.example", "Content-Type": "application/json"}
        assert (await http.ask("POST", "/v1/local/n2/pause", b"{}", foreign)).status == 403

    run(story, local=FakeControl())


def test_without_a_supervisor_there_are_no_nodes_to_control() -> None:
    async def story(http: Session) -> None:
        assert (await http.get("/v1/local")).json() == {"nodes": []}
        assert (await http.post("/v1/local/n2/kill", {})).status == 404

    run(story)
