"""The Redis commands that Quorate does not support, each with a reason or an alternative.

The manual's table of missing commands is generated from these texts.
"""

from quorate.api.resp import replies

_COMMANDS_BY_REASON: dict[str, str] = {
    "use SET for each key, inside MULTI if they must change together": "MSETEX",
    "use COPY with DB, and then DEL": "SWAPDB MOVE",
    "use the quorate command to manage nodes": (
        "SHUTDOWN REPLICAOF SLAVEOF SYNC PSYNC REPLCONF FAILOVER MODULE DEBUG PFDEBUG PFSELFTEST LOLWUT"
    ),
    "nodes compact their logs automatically. To free disk space now, run `quorate compact`": "BGREWRITEAOF",
    "SLOWLOG and `quorate top` show slow commands and hot keys": "LATENCY MONITOR",
    "use DUMP and RESTORE for a key, or `quorate export` and `quorate import` for a bucket": "MIGRATE RESTORE-ASKING",
}
REASONS_BY_COMMAND = {name.encode(): reason for reason, names in _COMMANDS_BY_REASON.items() for name in names.split()}
REASONS_BY_SUBCOMMAND = dict.fromkeys(
    (b"CLIENT PAUSE", b"CLIENT UNPAUSE"),
    "failovers need no pause. To stop writes, set the bucket property `read_only`",
)


def unsupported_command_error(name: bytes) -> bytes:
    reason = REASONS_BY_COMMAND.get(name.upper())
    if reason is None:
        return replies.error(
            "ERR", f"unknown command '{replies.quotable_text(name)}'; see COMMAND LIST for the supported commands"
        )
    return replies.error("ERR", f"'{replies.quotable_text(name)}' is not supported: {reason}")
