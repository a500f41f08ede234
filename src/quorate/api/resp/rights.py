"""The rights that each command needs, and `check_rights`, which enforces them.

`RespConnection.start` checks the rights before it calls any handler. They are also checked wherever a command has an
effect earlier (when it is queued, or a script reads its keys) or much later (when a blocked pop resumes).

A command on keys needs the right to read or write the bucket of each key, according to its flags.
`SOURCE_KEYS_BY_COMMAND` lists the keys that a write command only reads. All other commands are listed in
`NEEDS_BY_COMMAND`. A command that is missing there is for admins only, and a test reports it.

A command is denied before it does anything, so the reply reveals nothing about the data.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from quorate.api.resp.command import USUAL_ARGUMENTS_MAX, Command
from quorate.api.resp.options import SCAN_OPTIONS, parse_options, transact_clauses
from quorate.api.resp.pipeline import READS
from quorate.api.resp.subscriptions import CHANNEL, PATTERN, SENTINEL_CHANNELS, SHARDED, bucket_of
from quorate.base import databases
from quorate.base.errors import CallerError, Forbidden
from quorate.base.keyspace import split_name
from quorate.data.key_patterns import KeyPattern
from quorate.data.rights import Need, require
from quorate.metadata.users import NOT_ADMIN_SUFFIX, Account

ARGUMENT_BYTES_SHOWN: Final = 128
MANY_KEYS: Final = 1_024
"""If a command has more keys than this, its rights are checked for only one key per bucket (`one_per_bucket`)."""


Buckets = tuple[Need, list[bytes]]
"""A right, READ or WRITE, and the buckets for which it is needed."""
NeedOf = Callable[[list[bytes]], Need | bytes | Buckets | list[Buckets]]
"""Computes the rights that a command needs from its arguments. A result of type bytes is a bucket to be read."""


def _need_by_subcommand(actions: dict[bytes, Need], otherwise: Need) -> NeedOf:
    """Choose the required right by the subcommand."""
    return lambda arguments: actions.get(arguments[1].upper(), otherwise)


def _need_to_subscribe(kind: int) -> NeedOf:
    """Require the right to read the bucket of each channel. Channels belong to buckets as keys do."""
    return lambda arguments: (
        Need.READ,
        [bucket_of(kind, name) for name in arguments[1:] if name not in SENTINEL_CHANNELS],
    )


def _need_to_publish(arguments: list[bytes]) -> Need | Buckets:
    return Need.ADMIN if arguments[1] in SENTINEL_CHANNELS else (Need.WRITE, [bucket_of(CHANNEL, arguments[1])])


def _need_to_transact(arguments: list[bytes]) -> Need | list[Buckets]:
    try:
        clauses = transact_clauses(arguments)
    except CallerError:
        return Need.NOTHING  # The handler refuses a malformed command before it does anything.
    return [(Need.READ if verb == b"IF" else Need.WRITE, [split_name(name)[0]]) for verb, name, _ in clauses]


def _need_for_function(arguments: list[bytes]) -> Need | Buckets:
    action = arguments[1].upper()
    if action in (b"STATS", b"KILL"):
        return Need.NOTHING
    return Need.READ if action in (b"LIST", b"DUMP") else Need.WRITE, [databases.FUNCTIONS_BUCKET]


def _need_to_scan(arguments: list[bytes]) -> Need | bytes:
    return KeyPattern(parse_options(arguments, 2, SCAN_OPTIONS).get(b"MATCH", b"*")).bucket or Need.NOTHING


NEEDS_BY_COMMAND: Final[dict[str, Need | NeedOf]] = {
    # Commands on the connection, and those that cluster clients need for routing.
    **dict.fromkeys(("hello", "auth", "quit", "reset", "ping", "echo", "select", "acl", "http"), Need.NOTHING),
    # Each queued command is checked separately.
    **dict.fromkeys(("multi", "exec", "discard", "unwatch"), Need.NOTHING),
    "script": Need.NOTHING,  # Each command of a script is checked separately.
    "function": _need_for_function,
    **dict.fromkeys(("readonly", "readwrite", "asking", "command", "info", "time", "role", "lastsave"), Need.NOTHING),
    **dict.fromkeys(("cluster", "sentinel", "kv.cluster", "kv.ring", "wait", "waitaof"), Need.NOTHING),
    "client": _need_by_subcommand({b"LIST": Need.ADMIN, b"KILL": Need.ACTION}, Need.NOTHING),
    # Channels.
    **dict.fromkeys(("unsubscribe", "punsubscribe", "sunsubscribe"), Need.NOTHING),
    "pubsub": Need.NOTHING,  # It shows only the channels that the user may read.
    "subscribe": _need_to_subscribe(CHANNEL),
    "ssubscribe": _need_to_subscribe(SHARDED),
    "psubscribe": _need_to_subscribe(PATTERN),
    "publish": _need_to_publish,
    "spublish": _need_to_publish,
    # Buckets.
    **dict.fromkeys(("kv.buckets", "kv.sizes"), Need.NOTHING),  # They list only the buckets that the user may read.
    "kv.bucket": lambda arguments: arguments[1] if len(arguments) == 2 else Need.ACTION,
    "kv.defaults": lambda arguments: Need.NOTHING if len(arguments) == 1 else Need.ACTION,
    **dict.fromkeys(("kv.drop", "kv.swap", "kv.feed"), Need.ACTION),
    "kv.index": lambda arguments: arguments[2] if arguments[1].upper() == b"LIST" else Need.ACTION,
    **dict.fromkeys(("kv.keys", "kv.snapshot", "kv.query", "kv.changes"), lambda arguments: arguments[1]),
    "kv.transact": _need_to_transact,
    # Commands on all keys skip the buckets that the user has no right to.
    "scan": _need_to_scan,
    "keys": lambda arguments: KeyPattern(arguments[1]).bucket or Need.NOTHING,
    **dict.fromkeys(("dbsize", "randomkey", "flushdb", "flushall"), Need.NOTHING),
    # Reports for operators.
    **dict.fromkeys(("kv.status", "kv.staleness", "kv.transfers", "kv.members", "kv.users"), Need.ADMIN),
    # SLOWLOG and KV.TOP show the keys and values of all users, so they need an admin.
    **dict.fromkeys(("slowlog", "kv.top"), Need.ADMIN),
    # Operators' actions.
    **dict.fromkeys(("kv.plan", "kv.commit", "kv.abort", "kv.force", "kv.user"), Need.ACTION),
    "config": _need_by_subcommand({b"SET": Need.ACTION, b"RESETSTAT": Need.ACTION}, Need.ADMIN),
    "kv.secret": _need_by_subcommand({b"STATUS": Need.ADMIN}, Need.ACTION),
    "kv.level": _need_by_subcommand({b"SHOW": Need.ADMIN}, Need.ACTION),
    "kv.repair": _need_by_subcommand({b"STATUS": Need.ADMIN}, Need.ACTION),
    "kv.compact": _need_by_subcommand({b"STATUS": Need.ADMIN}, Need.ACTION),
    "kv.backup": _need_by_subcommand({b"STATUS": Need.ADMIN}, Need.ACTION),
    "kv.relay": lambda arguments: Need.ADMIN if arguments[3].upper() == b"STATUS" else Need.ACTION,
    "kv.restore": _need_by_subcommand(
        dict.fromkeys((b"STAGED", b"RECORDS", b"ROWS", b"CHECK"), Need.ADMIN), Need.ACTION
    ),
}
"""The rights that each command without key arguments needs."""
SOURCE_KEYS_BY_COMMAND: Final[dict[str, slice]] = {
    **dict.fromkeys(("copy", "sort", "georadius", "georadiusbymember"), slice(0, 1)),
    **dict.fromkeys(("sinterstore", "sunionstore", "sdiffstore", "pfmerge", "bitop"), slice(1, None)),
    **dict.fromkeys(("zinterstore", "zunionstore", "zdiffstore", "zrangestore", "geosearchstore"), slice(1, None)),
}
"""The keys that a write command only reads. RENAME, SMOVE and LMOVE change their source, so they are not listed."""
_DATABASE_NEEDS_BY_COMMAND: Final = {
    **dict.fromkeys(("scan", "keys", "dbsize", "randomkey", "kv.transact"), Need.READ),
    "flushdb": Need.WRITE,
}
"""In databases 1 to 15, these commands need this right to the database's bucket."""


def is_known_allowed(account: Account, command: Command, arguments: list[bytes], database: int) -> bool:
    """The fast path of `check_rights`. True if the command has one key, and its bucket has passed an earlier check."""
    if database or not command.on_one_key:
        return False
    name = arguments[1]
    colon = name.find(b":")
    allowed = account.readable if command.kind == READS else account.writable
    return colon > 0 and allowed.get(name[:colon], False)


def check_rights(
    account: Account, command: Command, arguments: list[bytes], database: int, names: list[bytes]
) -> tuple[str, str] | None:
    """If a user who is not an admin may not run a command, return the error message and the action for the audit log.

    `names` are the command's keys. Raises `CallerError` if the arguments are too malformed to name a bucket.
    """
    # All users share the node's cache of scripts, so a user without any rights may not use it.
    if command.group == "scripting" and not account.rights(False):
        text = f"user '{account.name}' has no right to any bucket, and scripts need one. An admin can grant it with "
        return f"{text}`quorate user set`", command.name
    for need, buckets in _required_rights(command, arguments, database, names):
        if need is Need.ADMIN or need is Need.ACTION:
            text = f"user '{account.name}'{NOT_ADMIN_SUFFIX}, and '{command.name}' with these arguments is for admins"
            return text, command.name
        for bucket in dict.fromkeys(buckets):
            try:
                require(account, need, bucket)
            except Forbidden as error:
                shown = bucket[:ARGUMENT_BYTES_SHOWN].decode(errors="backslashreplace")
                return str(error), f"{command.name} {shown}".rstrip()
    return None


def one_per_bucket(command: Command, names: list[bytes]) -> list[bytes]:
    """Keep one name for each prefix up to a colon, if the command treats all its keys alike, as DEL and MGET do.

    The prefix decides the bucket, and parsing every name would stall the event loop. Raises `CallerError`.
    """
    if command.arguments_max <= USUAL_ARGUMENTS_MAX:
        return names
    by_prefix = {name[: name.find(b":") + 1]: name for name in names}
    if len(by_prefix) > USUAL_ARGUMENTS_MAX:
        raise CallerError(
            f"one command cannot use keys from more than {USUAL_ARGUMENTS_MAX} buckets; split the command"
        )
    return list(by_prefix.values())


def _required_rights(command: Command, arguments: list[bytes], database: int, names: list[bytes]) -> list[Buckets]:
    if database and command.name in _DATABASE_NEEDS_BY_COMMAND:
        return [(_DATABASE_NEEDS_BY_COMMAND[command.name], [databases.BUCKETS[database]])]
    if command.first_key:
        if len(names) > MANY_KEYS:
            names = one_per_bucket(command, names)
        buckets = [split_name(name)[0] for name in names]
        if command.kind == READS:
            return [(Need.READ, buckets)]
        sources = SOURCE_KEYS_BY_COMMAND.get(command.name, slice(0))
        read = buckets[sources]
        del buckets[sources]
        return [(Need.READ, read), (Need.WRITE, buckets)]
    need = NEEDS_BY_COMMAND.get(command.name, Need.ADMIN)
    found = need if isinstance(need, Need) else need(arguments)
    if isinstance(found, bytes):
        return [(Need.READ, [found])]
    if isinstance(found, list):
        return found
    return [(found, [])] if isinstance(found, Need) else [found]
