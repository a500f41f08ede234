"""docs/reference/redis-commands.md: the Redis commands that a node serves, by the kind of bucket that they need."""

from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from tools.reference.markdown import code_list, document, table

from quorate.api.resp.bucket_refusals import consensus_of
from quorate.api.resp.command import Command
from quorate.api.resp.commands import ALL_COMMANDS
from quorate.api.resp.commands.refused import REASONS_BY_COMMAND, REASONS_BY_SUBCOMMAND

_GROUPS: Final = {
    "string": "Strings and counters",
    "generic": "Keys and TTLs",
    "hash": "Hashes",
    "set": "Sets",
    "sorted-set": "Sorted sets",
    "list": "Lists",
    "stream": "Streams",
    "geo": "Geospatial indexes",
    "bitmap": "Bitmaps",
    "hyperloglog": "HyperLogLogs",
    "transactions": "Transactions",
    "scripting": "Scripts",
    "pubsub": "Publish and subscribe",
    "connection": "Connection",
    "server": "Server",
    "cluster": "Cluster",
}
_NOTES: Final = (
    ("Conditions, such as `NX`, `XX`, `GT` and `IFEQ`; `SETNX`, `HSETNX`, `HSETEX`, `HGETDEL`, `SETBIT`, `BITFIELD`",
     "They need a majority of the key's replicas."),
    ("`MSETNX` of several keys, `BITOP` into one of its sources, `HSETEX` with a TTL", "They are refused."),
    ("`GET`", "It fails with `SIBLINGS` if [siblings](../build/keys.md#siblings) need a merge."),
    ("`INCR` and its variants",
     "Every increment counts. Without a majority, [replies can repeat](../build/types.md#replies)."),
    ("`GETSET`, `SET … GET`",
     "Sets the value and returns the old one. In a network partition, both sides can get the same old value, unless "
     "it was incremented: then the command needs a majority of the key's replicas."),
    ("Pops, `GETDEL`, `APPEND`",
     "They [may need a majority](../build/types.md#commands-that-read-and-then-write) of the key's replicas."),
    ("`MULTI`, `EVAL`, `FCALL` and their variants",
     "They are [atomic on one key](../build/types.md#batches-on-one-key). Scripts on several keys are refused."),
    ("Commands on several keys", "They have [limits](../build/types.md#commands-on-several-keys)."),
)  # fmt: skip


def needs_consensus(command: Command) -> bool:
    """True if every use of the command on a key needs a `conflicts=none` bucket."""
    consensus = consensus_of(command) if command.first_key else None
    if not callable(consensus):
        return consensus is not None
    shortest = [b"%d" % place for place in range(command.arguments_min)]
    keys, _ = consensus(shortest, [(b"", name) for name in command.keys(shortest)])
    return bool(keys)


def page() -> str:
    """The text of docs/reference/redis-commands.md."""
    return document(
        "Redis commands",
        "These commands work as in Redis 7, with [a few differences](../build/redis.md#differences-from-redis). A\n"
        "`conflicts=none` bucket supports all of them. Quorate also has [commands of its own](kv-commands.md).",
        table(("group", "every kind of bucket", "only `conflicts=none`"), _supported()),
        "`ACL` has only `WHOAMI`: manage users with [`quorate user`](../operate/security.md#users).",
        "## In always-writable buckets",
        table(("command", "difference"), _NOTES),
        "## Missing commands",
        table(("command", "reason, or what to use"), _missing()),
    )


def _supported() -> list[tuple[str, str, str]]:
    groups: dict[str, list[Command]] = {group: [] for group in _GROUPS}
    for command in ALL_COMMANDS.values():
        # "http" only answers HTTP requests that were sent to the wrong port.
        if command.group != "kv" and command.name != "http":
            groups[command.group].append(command)
    return [
        (
            _GROUPS[group],
            _names(command for command in commands if not needs_consensus(command)),
            _names(filter(needs_consensus, commands)),
        )
        for group, commands in groups.items()
    ]


def _names(commands: Iterable[Command]) -> str:
    return code_list(sorted(command.name.upper() for command in commands))


def _missing() -> list[tuple[str, str]]:
    by_reason = defaultdict(list)
    for name, reason in (REASONS_BY_COMMAND | REASONS_BY_SUBCOMMAND).items():
        by_reason[reason].append(name.decode())
    return [(code_list(names), f"{reason[0].upper()}{reason[1:]}.") for reason, names in by_reason.items()]
