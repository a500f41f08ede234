"""The commands that read and write values, on a real cluster, as a shell sees them: stdout, stderr, exit code."""

import json
from pathlib import Path

import pytest

from quorate.cli.connections.link import Link
from tests.support.processes.cluster import Cluster
from tests.support.processes.settled import eventually

pytestmark = pytest.mark.integration


def test_a_value_written_at_one_node_is_read_at_another(shared_cluster: Cluster) -> None:
    context = shared_cluster.output("put", "tour", "alice", '{"milk": 1}', node=1).decode().strip()
    assert shared_cluster.output("get", "tour", "alice", node=2) == b'{"milk": 1}'
    read = shared_cluster.document("get", "tour", "alice", node=3)
    assert (read["value"], read["context"]) == ('{"milk": 1}', context)


def test_two_writers_with_one_context_leave_siblings_and_the_returned_context_resolves_them(
    shared_cluster: Cluster,
) -> None:
    """The paper's §4.4: divergent versions are handed to the client, and its next write reconciles them."""
    context = shared_cluster.output("put", "carts", "bob", "first").decode().strip()
    shared_cluster.output("put", "carts", "bob", "one", "--context", context, node=1)
    shared_cluster.output("put", "carts", "bob", "two", "--context", context, node=2)
    found = json.loads(shared_cluster.output("get", "carts", "bob", node=3, code=3))
    assert sorted(sibling["value"] for sibling in found["siblings"]) == ["one", "two"]
    shared_cluster.output("put", "carts", "bob", "merged", "--context", found["context"])
    assert shared_cluster.output("get", "carts", "bob", node=2) == b"merged"


def test_reading_an_absent_key_exits_with_code_4(shared_cluster: Cluster) -> None:
    done = shared_cluster.cli("get", "tour", "nobody")
    assert (done.returncode, done.stdout) == (4, b"")
    assert b"tour/nobody holds no value" in done.stderr
    assert shared_cluster.document("get", "tour", "nobody", code=4)["siblings"] == []
    shared_cluster.output("delete", "tour", "nobody", code=4)


def test_delete_removes_the_current_value(shared_cluster: Cluster) -> None:
    shared_cluster.output("put", "tour", "carol", "here")
    shared_cluster.output("delete", "tour", "carol", node=2)
    shared_cluster.output("get", "tour", "carol", node=3, code=4)
    # A delete with an older context keeps the values that it has not seen.
    old = shared_cluster.output("put", "tour", "carol", "again").decode().strip()
    shared_cluster.output("put", "tour", "carol", "newer", "--context", old)
    shared_cluster.output("delete", "tour", "carol", "--context", old)
    assert shared_cluster.output("get", "tour", "carol") == b"newer"


def test_arbitrary_bytes_round_trip_through_files_and_pipes(shared_cluster: Cluster, tmp_path: Path) -> None:
    body = bytes(range(256)) * 40
    (tmp_path / "picture.png").write_bytes(body)
    shared_cluster.output("put", "files", "a", "--file", str(tmp_path / "picture.png"))
    assert shared_cluster.output("get", "files", "a", node=2) == body
    assert shared_cluster.document("get", "files", "a")["content_type"] == "image/png"
    done = shared_cluster.cli("put", "files", "b", "--file", "-", stdin=body)
    assert done.returncode == 0, done.stderr
    assert shared_cluster.output("get", "files", "b") == body
    assert "value_base64" in shared_cluster.document("get", "files", "b")


def test_the_keys_command_lists_all_partitions_and_all_pages(shared_cluster: Cluster) -> None:
    names = {f"key{number:02}" for number in range(40)}
    with Link(shared_cluster.address(2)) as link:
        for name in sorted(names):
            link.command("KV.PUT", f"many:{name}", "x", write=True)
    assert set(shared_cluster.output("keys", "many").decode().split()) == names
    assert len(shared_cluster.output("keys", "many", "--limit", "7").split()) == 7
    assert set(shared_cluster.output("keys", "many", "--prefix", "key1").decode().split()) == {
        name for name in names if name.startswith("key1")
    }
    assert json.loads(shared_cluster.output("keys", "many", "--limit", "1", "--json"))["key"] in names


def test_the_where_command_shows_the_replicas_and_their_values(shared_cluster: Cluster) -> None:
    shared_cluster.output("put", "tour", "where", "x")

    def states() -> list[str]:
        return [replica["state"] for replica in shared_cluster.document("where", "tour", "where")["replicas"]]

    eventually("all replicas hold the key", lambda: states() == ["holds"] * 3)
    found = shared_cluster.document("where", "tour", "where")
    assert sorted(found["preference_list"]) == ["n1", "n2", "n3"]
    text = shared_cluster.output("where", "tour", "where").decode()
    assert f"slot {found['slot']}, partition {found['partition']}" in text


def test_status_and_ring_show_every_node(shared_cluster: Cluster) -> None:
    def all_are_up() -> bool:
        """A node that a busy machine has stalled is reported as unreachable."""
        done = shared_cluster.cli("status", "--json")
        states = [member["report"]["state"] for member in json.loads(done.stdout)["members"]]
        return (done.returncode, states) == (0, ["up"] * 3)

    eventually("all nodes are up", all_are_up)
    ring = shared_cluster.document("ring")
    assert len(ring["owners"]) == 64
    for text in (shared_cluster.cli("status").stdout, shared_cluster.output("ring")):
        assert all(node in text for node in (b"n1", b"n2", b"n3"))


def test_bucket_properties_are_the_same_everywhere(shared_cluster: Cluster) -> None:
    shared_cluster.output("bucket", "set", "props", "conflicts=lww", "ttl=3600", node=1)

    def conflicts() -> list[str]:
        return [shared_cluster.document("bucket", "show", "props", node=node)["conflicts"] for node in (1, 2, 3)]

    eventually("all nodes have the change", lambda: conflicts() == ["lww"] * 3)
    assert "props" in shared_cluster.document("bucket", "list", node=2)
    shared_cluster.output("put", "props", "k", "one")
    shared_cluster.output("put", "props", "k", "two")
    assert shared_cluster.output("get", "props", "k", node=3) == b"two"


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (["bucket", "set", "b", "replicas=3"], 1, "unknown bucket property 'replicas'. Supported properties: n, r, w"),
        (["bucket", "set", "b", "r=4"], 1, "r=4 is above n=3"),
        (["bucket", "set", "b", "w=4"], 1, "w=4 is above n=3"),
        (["bucket", "set", "b", "n=4"], 1, "n=4 needs 4 nodes, and the cluster has 3"),
        (["bucket", "set", "b", "nonsense"], 2, "expected NAME=VALUE"),
        (["get", "b", "k", "--r", "4"], 1, "4"),
        (["put", "b", "k", "v", "--w", "4"], 1, "4"),
        (["put", "b", "k" * 4097, "v"], 1, "a key has at most 4096 bytes; this one has 4097"),
        (["put", "b:c", "k", "v"], 1, "must not contain colons or control characters"),
        (["put", "b", "k", "v", "--context", "no-such-context"], 1, "context"),
        (["put", "b", "k"], 2, "give either a VALUE or --file"),
        (["put", "b", "k", "v", "--ttl", "-1"], 2, "ttl"),
        (["frobnicate"], 2, "No such command 'frobnicate'."),
        (["gte", "b", "k"], 2, "No such command 'gte'. Did you mean 'get'?"),
    ],
)
def test_invalid_input_is_named_in_the_error_and_changes_nothing(
    shared_cluster: Cluster, arguments: list[str], code: int, message: str
) -> None:
    done = shared_cluster.cli(*arguments)
    assert (done.returncode, done.stdout) == (code, b"")
    assert message in done.stderr.decode()
    assert b"Traceback" not in done.stderr
    assert shared_cluster.cli("get", "b", "k").returncode == 4


def test_put_takes_json_as_a_type_and_refuses_it_if_it_is_invalid(shared_cluster: Cluster) -> None:
    shared_cluster.output("put", "b", "half", '{"a": 1}', "--type", "json")
    done = shared_cluster.cli("put", "b", "half", '{"a":', "--type", "json")
    assert done.returncode == 1 and b"not valid JSON" in done.stderr
    assert b"application/json" in shared_cluster.output("get", "b", "half", "--json")


def test_a_value_that_is_too_large_is_refused(shared_cluster: Cluster) -> None:
    done = shared_cluster.cli("put", "b", "large", "--file", "-", stdin=b"x" * (8 * 1024 * 1024 + 1))
    assert done.returncode == 1
    assert b"a value has at most 8388608 bytes; this one has 8388609" in done.stderr
    assert shared_cluster.cli("get", "b", "large").returncode == 4


def test_the_cli_accepts_redis_style_key_names_and_ttls_with_units(shared_cluster: Cluster) -> None:
    shared_cluster.output("put", "named:a:b", "milk", "--ttl", "1h30m")
    assert shared_cluster.output("get", "named", "a:b") == shared_cluster.output("get", "named:a:b") == b"milk"
    with Link(shared_cluster.address(), None) as link:
        assert 5300 < link.command("TTL", "named:a:b") <= 5400
    shared_cluster.output("delete", "named:a:b")
    shared_cluster.output("get", "named", "a:b", code=4)
    assert shared_cluster.document("bucket", "set", "named", "ttl=2d")["ttl"] == 172_800


def test_the_index_list_command_shows_the_number_of_entries_of_each_index(shared_cluster: Cluster) -> None:
    with Link(shared_cluster.address(), None) as link:
        for key, value in {"a": '{"age": 1}', "b": '{"age": 1}', "c": "{}"}.items():
            link.command("KV.PUT", f"counted:{key}", value, "TYPE", "application/json")
    shared_cluster.output("index", "create", "counted", "age", "--type", "number")
    (index,) = shared_cluster.document("index", "list", "counted")["indexes"]
    assert (index["entries"], index["more_entries"]) == (2, False)
    assert shared_cluster.output("index", "list", "counted").split()[-2:] == [b"ready", b"2"]
