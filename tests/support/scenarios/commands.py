"""Redis commands as text, for tables of cases.

Commands are separated by "; ", `wait N` lets N milliseconds pass, and `@` stands for the key.
"""

import json
from typing import Any

import pytest

from tests.support.clusters.redis_cluster import RedisCluster, on_numbered_key

each_always_writable_kind = pytest.mark.parametrize("conflicts", ["siblings", "lww"])
each_single_value_kind = pytest.mark.parametrize("conflicts", ["lww", "none"])
each_bucket_kind = pytest.mark.parametrize("conflicts", ["siblings", "lww", "none"])


def code_or_value(reply: Any) -> Any:
    """Return the first word of an error, or any other reply unchanged."""
    return str(reply).split()[0] if isinstance(reply, Exception) else reply


MEMBERS = " ".join(map(str, range(2_000)))

PUT_COMMANDS = ["SET b:{k} v", "KV.PUT b:{k} v OP 7"]


def convert_bucket_and_wait(cluster: RedisCluster, conflicts: str) -> None:
    reply = cluster.call(cluster.first, f"KV.BUCKET b conflicts={conflicts} drop_siblings=true")
    assert not isinstance(reply, Exception), reply
    cluster.world.run(5_000)
    assert cluster.nodes[cluster.first].view.bucket(b"b").properties.conflicts == conflicts


def agreed_reply(cluster: RedisCluster, read: str, key: int = 0) -> Any:
    """The reply to `read`, which must be the same through every node."""
    first, *others = [cluster.call(node, on_numbered_key(key, read)) for node in cluster.nodes]
    assert others == [first] * len(others)
    return first


def add_members_command(command: str, prefix: str, count: int) -> str:
    """A command that adds `count` members."""
    member = {"SADD": "{}{}", "HSET": "{}{} v", "ZADD": "{1} {0}{1}"}[command]
    return f"{command} @ " + " ".join([member.format(prefix, number) for number in range(count)])


def call_with_contexts(cluster: Any, node: int, number: int, lines: str) -> Any:
    """Run commands, with `?` replaced by the context of a new read, and `!` by the previous command's reply."""
    reply = b""
    for line in on_numbered_key(number, lines).split("; "):
        if "?" in line:
            reply = cluster.call(node, on_numbered_key(number, "KV.GET @"))[0]
        reply = cluster.call(node, line[:-1] + reply.decode() if line[-1] in "?!" else line)
    return reply


def values_after_healing(cluster: RedisCluster) -> set[tuple[bytes, ...]]:
    """Heal the cluster. Returns the different values of `b:{k}` that its nodes then read."""
    cluster.heal()
    cluster.world.run(5_000)
    return {tuple(cluster.values(node, b"{k}", r=3)) for node in cluster.nodes}


def read_token(cluster: RedisCluster) -> str:
    """The context of `b:{k}`."""
    return cluster.call(cluster.second, "KV.GET b:{k}")[0].decode()


def collection_json(kind: str, begin: int, end: int) -> str:
    """The JSON of a collection with the members from `begin` to `end`."""
    names = [f"{at + 1}-0" for at in range(begin, end)]
    document = {"entries": [[name, ["f", "v"]] for name in names]} if kind == "stream" else dict.fromkeys(names, 1)
    return json.dumps(names if kind in ("set", "list") else document, separators=(",", ":"))


EVERY_TYPE = [
    ("siblings", "set"),
    ("lww", "hash"),
    *[("none", kind) for kind in ("hash", "set", "sorted-set", "list", "stream")],
]
