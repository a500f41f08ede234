"""At 80 columns, the output for 30 nodes with long host names shows problems first, and one line for each node."""

import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.cli.main import run
from quorate.cli.output.hosts import common_domain, names_by_host, strip_common_domain
from tests.support.project.sampling import examples
from tests.unit.cli.scripted_node import ScriptedNode

NODES = 30
DOMAIN_SUFFIX = ".quorate.production.svc.cluster.local"
NODE_NAMES = [f"quorate-{number}{DOMAIN_SUFFIX}" for number in range(NODES)]
DOWN_NODES = NODE_NAMES[17], NODE_NAMES[23]
WIDE_OPTIONS = {"status": ["--wide"]}
SAMPLE_ID = f"{7:032x}"


def node_report(name: str) -> dict[str, Any]:
    if name in DOWN_NODES:
        return {"name": name, "state": "unreachable", "reason": "no connection"}
    figures = {"p50": 0.25, "p99": 12.5, "p999": 104.0}
    results = {"ok": 123_456_789, "siblings": 0, "not_found": 1_000, "unavailable": 12}
    opinions = {
        other: {
            "state": "down" if other in DOWN_NODES else "up",
            "reason": "connection lost" * (other in DOWN_NODES),
            "latency_ms": 1.2,
        }
        for other in NODE_NAMES
        if other != name
    }
    return {
        "name": name, "state": "up", "reason": "", "version": "0.1.0", "uptime_s": 86_400 * 12.5, "ring_version": 42,
        "in_flight_requests": 117, "requests_in_flight_max": 8_192, "requests": {"get": results, "put": results},
        "latency_ms": {"get": figures, "put": figures}, "disk_free_fraction": 0.31, "peers": opinions,
        "connected_to": [other for other in opinions if other not in DOWN_NODES], "background_rate_per_s": 1_000,
        "hints": {"bytes": 9, "bytes_max": 99, "homes": {DOWN_NODES[0]: {"hints": 12_345, "bytes": 9}}},
        "anti_entropy": {"all_compared_within_s": 75.0, "compared": 100, "partitions": 100},
        "sweep": {"waits_for": list(DOWN_NODES)},
    }  # fmt: skip


MEMBERS = [
    {
        "name": name, "number": number, "id": SAMPLE_ID, "host": name, "zone": f"zone-{number % 3}",
        "weight": 1, "tokens": 34, "http_address": f"{name}:7501",
        "owns": 34, "client_address": f"{name}:7401", "peer_address": f"{name}:7601", "side": "stays", "confirmed": 42,
        "state": "down" if name in DOWN_NODES else "up", "reason": "connection lost" * (name in DOWN_NODES),
        "software": "0.1.0",
        "filled": number != 5, "partitions": 100, "partitions_left": 40, "received_records": 123_456, "waits_for": [],
        "received_bytes": 12_345_678, "bytes_per_s": 1_234_567, "seconds_left": 90,
    }
    for number, name in enumerate(NODE_NAMES, start=1)
]  # fmt: skip
REMEDY_TEXT = f"If it will not come back, run `quorate leave {DOWN_NODES[0]} --stopped --node {NODE_NAMES[0]}:7401`."
DOCUMENT_BY_COMMAND: dict[bytes, dict[str, Any]] = {
    b"KV.STATUS": {
        "cluster_id": SAMPLE_ID, "ring_version": 42, "partitions": 1_024, "seen_by": NODE_NAMES[0], "awaited": None,
        "members": [{**member, "report": node_report(str(member["name"]))} for member in MEMBERS],
        "warnings": [{"bucket": "carts", "text": "two of its hosts are down", "remedy": REMEDY_TEXT, "refused": False}],
    },
    b"KV.TRANSFERS": {
        "ring_version": 42, "forced": 0, "plan": "0123456789abcdef", "stage": "read old", "joining": [NODE_NAMES[4]],
        "leaving": [], "waiting": [f"{NODE_NAMES[4]} to be filled"], "members": MEMBERS,
        "blocked": [f"{DOWN_NODES[0]} has to confirm ring version 42, and cannot be reached"],
    },
    b"KV.STALENESS": {"n": 3, "r": 2, "w": 2, "ready": True},
    b"KV.UNDO": {"undo": []},
    b"KV.ECHOED": {"tables": {}},
    b"KV.MEMBERS": {"ring_version": 42, "members": MEMBERS, "departed": [], "candidates": []},
    b"KV.RING": {"cluster_id": SAMPLE_ID, "version": 42, "members": MEMBERS,
                 "owners": [1 + n % NODES for n in range(1_024)]},
}  # fmt: skip


@pytest.fixture
def show(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Iterator[Callable[..., str]]:
    """Run a command on a screen of some width (None: into a file), and return its output."""

    def answer(command: list[bytes]) -> bytes:
        body = json.dumps(DOCUMENT_BY_COMMAND[command[0]]).encode()
        return b"$%d\r\n%b\r\n" % (len(body), body)

    node = ScriptedNode(answer)

    def call(command: str, columns: int | None = 80, *options: str) -> str:
        monkeypatch.delenv("COLUMNS", raising=False)
        if columns is not None:
            monkeypatch.setenv("COLUMNS", str(columns))
        run([command, "--node", node.address, *options])
        return capfd.readouterr().out

    yield call
    node.close()


def rows_of(text: str) -> list[list[str]]:
    """Return the table rows in `text`, each as a list of words. A row begins with a node's name."""
    return [line.split() for line in text.splitlines() if line.startswith(" quorate-")]


@pytest.mark.sample(2)
@pytest.mark.parametrize("command", ["status", "members", "ring", "transfers"])
def test_status_shows_each_node_on_one_line_of_80_characters(command: str, show: Callable[..., str]) -> None:
    text = show(command, 80, *WIDE_OPTIONS.get(command, []))
    rows = rows_of(text)
    assert sorted(row[0] for row in rows) == sorted(name.removesuffix(DOMAIN_SUFFIX) for name in NODE_NAMES)
    assert len({len(row) for row in rows}) <= 3, "no cell is folded"
    too_long = [line for line in text.splitlines() if len(line) > 80]
    assert all("`" in line for line in too_long), "only commands to copy may be longer"
    assert f"Names are shown without {DOMAIN_SUFFIX}" in text
    assert "More columns in a wider window, or with --json: " in text


def test_the_workers_of_a_host_share_a_line(show: Callable[..., str], monkeypatch: pytest.MonkeyPatch) -> None:
    names = ["quorate-a.1", "quorate-a.2", "quorate-b.1", "quorate-b.2"]
    members = [{**member, "name": name, "host": name[:-2]} for name, member in zip(names, MEMBERS, strict=False)]
    members[3] |= {"state": "down", "reason": "connection lost"}
    for command in (b"KV.MEMBERS", b"KV.RING"):
        monkeypatch.setitem(DOCUMENT_BY_COMMAND[command], "members", members)
    assert [row[:2] for row in rows_of(show("members"))] == [["quorate-b", "degraded"], ["quorate-a", "up"]]
    assert [row[:2] for row in rows_of(show("ring"))] == [["quorate-a", "70"], ["quorate-b", "70"]]
    assert "quorate-a.2" in show("members", 80, "--workers")
    assert names_by_host(names[:3], names) == ["quorate-a", "quorate-b.1"]


@pytest.mark.slow
def test_status_shows_problems_first(show: Callable[..., str]) -> None:
    status = show("status")
    before, _, table = status.partition("─")
    assert "quorate-17, quorate-23 do not answer any node" in before
    assert "warning: " in before
    assert f"`quorate leave {DOWN_NODES[0]} --stopped --node {NODE_NAMES[0]}:7401`" in before, (
        "a command is whole, with full names"
    )
    assert [row[:2] for row in rows_of(table)][:3] == [
        ["quorate-17", "unreachable"], ["quorate-23", "unreachable"], ["quorate-0", "up"]
    ]  # fmt: skip
    assert [row[0] for row in rows_of(show("members"))][:3] == ["quorate-17", "quorate-23", "quorate-0"]
    assert [row[:3] for row in rows_of(show("transfers"))][:2] == [
        ["quorate-4", "not", "yet"],
        ["quorate-0", "yes", "0"],
    ]


@pytest.mark.slow
def test_wide_terminals_get_more_columns_and_pipes_get_all_of_them(show: Callable[..., str]) -> None:
    for command in ("status", "members", "ring", "transfers"):
        narrow, wide, whole = (show(command, columns, *WIDE_OPTIONS.get(command, [])) for columns in (80, 250, None))
        assert len(rows_of(narrow)[-1]) < len(rows_of(wide)[-1]) == len(rows_of(whole)[-1])
        assert "More columns" not in wide + whole
        assert all(f" {name} " in whole for name in NODE_NAMES), "names are not shortened there"
        assert (
            json.loads(show(command, 80, "--json")).keys()
            >= DOCUMENT_BY_COMMAND[f"KV.{command.upper()}".encode()].keys()
        )


@pytest.mark.parametrize(
    ("names", "end"),
    [
        (["a.x.org", "b.x.org"], ".x.org"),
        (["a.x.org", "x.org"], ".org"),
        (["a.x.org", "b.x.com"], ""),
        (["a.x.org"], ""),
        (["n1", "n2"], ""),
        (["n1.1", "n1.2", "n2.1"], ""),
        (["n1.1", "n2.1"], ""),
        (["10.0.0.1", "10.1.0.1"], ""),
        ([], ""),
    ],
)
def test_the_common_suffix_of_node_names_is_detected(names: list[str], end: str) -> None:
    assert common_domain(names) == end


@pytest.mark.extended
@examples(30)
@given(
    st.lists(st.from_regex(r"[a-z0-9]{1,3}(\.[a-z]{1,2}){0,3}", fullmatch=True), min_size=1, max_size=6, unique=True)
)
def test_shortened_names_can_still_be_told_apart(names: list[str]) -> None:
    short, ends = strip_common_domain([{"name": name} for name in names])
    assert len({each["name"] for each in short}) == len(names)
    assert all(each["name"] for each in short)
    assert bool(ends) == (short != [{"name": name} for name in names])
