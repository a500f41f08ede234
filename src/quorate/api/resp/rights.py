"""The rights that each command needs, and `check_rights`, which enforces them.

`command_order.start` checks the rights before it calls any handler. They are also checked wherever a command has an
effect earlier (when it is queued, or a script reads its keys) or much later (when a blocked pop resumes).

A command on keys needs the right to read or write the bucket of each key, according to its flags and `sources`.
Any other command declares its `need` (`traits`). `Need.NOTHING` also suits a command that shows only what its user may
read, or whose inner commands are checked one by one.

A command is denied before it does anything, so the reply reveals nothing about the data.
"""

from typing import Final, NamedTuple

from quorate.api.resp.command import USUAL_ARGUMENTS_MAX, Command
from quorate.api.resp.traffic.pipeline import READS
from quorate.api.resp.traits import Buckets
from quorate.base import databases
from quorate.base.errors import CallerError, Forbidden
from quorate.base.keyspace import split_name
from quorate.base.reply_codes import ReplyCode
from quorate.data.rights import Need, require, require_flush
from quorate.metadata.users import Account

ARGUMENT_BYTES_SHOWN: Final = 128
MANY_KEYS: Final = 1_024
"""If a command has more keys than this, its rights are checked for only one key per bucket (`one_per_bucket`)."""


def is_known_allowed(account: Account, command: Command, arguments: list[bytes], database: int) -> bool:
    """The fast path of `check_rights`. True if the command has one key, and its bucket has passed an earlier check."""
    if database or not command.on_one_key:
        return False
    name = arguments[1]
    colon = name.find(b":")
    allowed = account.readable if command.kind == READS else account.writable
    return colon > 0 and allowed.get(name[:colon], False)


class Denial(NamedTuple):
    message: str
    action: str
    """What the audit log records."""
    code: str = ""


def check_rights(
    account: Account, command: Command, arguments: list[bytes], database: int, names: list[bytes]
) -> Denial | None:
    """If a user who is not an admin may not run a command, return why.

    `names` are the command's keys. Raises `CallerError` if the arguments are too malformed to name a bucket.
    """
    # All users share the node's cache of scripts, so a user without any rights may not use it.
    if command.group == "scripting" and not account.rights(False):
        text = f"user '{account.name}' has no right to any bucket, and scripts need one. An admin can grant it with "
        return Denial(f"{text}`quorate user set`", command.name)
    if is_flush(command, arguments):
        try:
            require_flush(account)
        except Forbidden as error:
            return Denial(str(error), command.name)
    for need, buckets in _required_rights(command, arguments, database, names):
        if need is Need.ADMIN or need is Need.ACTION:
            text = f"user '{account.name}' is no admin, and '{command.name}' with these arguments is for admins"
            return Denial(text, command.name, ReplyCode.NOT_ADMIN)
        for bucket in dict.fromkeys(buckets):
            try:
                require(account, need, bucket)
            except Forbidden as error:
                shown = bucket[:ARGUMENT_BYTES_SHOWN].decode(errors="backslashreplace")
                return Denial(str(error), f"{command.name} {shown}".rstrip())
    return None


def is_flush(command: Command, arguments: list[bytes]) -> bool:
    if command.name not in ("script", "function"):
        return command.name in ("flushall", "flushdb")
    action = arguments[1].upper()
    return action == b"FLUSH" or (action == b"RESTORE" and len(arguments) > 3 and arguments[3].upper() == b"FLUSH")


def used_bucket(
    account: Account, command: Command, arguments: list[bytes], database: int, names: list[bytes]
) -> tuple[bytes, bool]:
    """Return a permitted bucket that a command uses (or b""), and True if it writes to it. Raises `CallerError`."""
    for need, buckets in reversed(_required_rights(command, arguments, database, names)):
        is_write = need is Need.WRITE
        if buckets and (account.writes(buckets[0]) if is_write else account.reads(buckets[0])):
            return buckets[0], is_write
    return b"", False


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
    if database and "need_in_database" in command.traits:
        return [(command.traits["need_in_database"], [databases.BUCKETS[database]])]
    if command.first_key:
        if len(names) > MANY_KEYS:
            names = one_per_bucket(command, names)
        buckets = [split_name(name)[0] for name in names]
        if command.kind == READS:
            return [(Need.READ, buckets)]
        read = buckets[command.sources]
        del buckets[command.sources]
        return [(Need.READ, read), (Need.WRITE, buckets)]
    need = command.traits.get("need", Need.ADMIN)
    found = need if isinstance(need, Need) else need(arguments)
    if isinstance(found, bytes):
        return [(Need.READ, [found])]
    if isinstance(found, list):
        return found
    return [(found, [])] if isinstance(found, Need) else [found]
