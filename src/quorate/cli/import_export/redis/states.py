"""Summarises what a server holds under a key, to compare it with the other server or with an earlier copy."""

from collections import Counter
from collections.abc import Callable, Iterator

from quorate.cli.import_export.copies import NO_VALUE, State
from quorate.cli.import_export.redis import contents
from quorate.cli.import_export.redis.contents import KeyContent
from quorate.cli.import_export.redis.servers import Command, KeyRefused


def read_states(
    read: Callable[[list[bytes]], Iterator[KeyContent]], keys: list[bytes], states: dict[bytes, State]
) -> None:
    for content in read(keys):
        states[content.key] = state_of(content)


def state_of(content: KeyContent) -> State:
    expiring: Counter[int] = Counter()
    try:
        digest = contents.digest(content._replace(commands=_tally_expiring(content, expiring)))
    except KeyRefused as error:
        return State(refusal=str(error))
    digest -= expiring.pop(0, 0)  # These fields have expired during the read.
    return State(digest, content.expires_ms, tuple(sorted(expiring.items()))) if digest else NO_VALUE


def _tally_expiring(content: KeyContent, expiring: Counter[int]) -> Iterator[Command]:
    """Yield the commands of `content`, and add each hash field's share of the digest to `expiring`, by its expiry."""
    values: dict[bytes, bytes] = {}
    for command in content.commands:
        if command[0] == b"HSET":
            values = dict(zip(command[2::2], command[3::2], strict=True))
        elif command[0] == b"HPEXPIREAT":
            field = command[-1]
            own = [(b"HSET", content.key, field, values[field]), command]
            expiring[int(command[2])] += contents.digest(content._replace(commands=iter(own)))
        yield command
