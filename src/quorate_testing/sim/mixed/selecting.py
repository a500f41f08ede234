"""Reaches the keys of a numbered database as Redis clients do, with SELECT.

Workloads name every key `bucket:key`, as in database 0. A pipeline that spans databases is sent in that form.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any, Final

from quorate.base.databases import NUMBER_BY_BUCKET, PREFIXES
from quorate_testing.sim.mixed.redis_port import Connection, Words

_KEY: Final = re.compile(r"([a-z][a-z0-9-]*):")


class SelectingClient:
    """Selects the database of each pipeline's keys on one connection."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._database = 0

    def send(self, pipeline: Sequence[Words], answer: Callable[[list[Any]], None], timeout_ms: float = 0) -> None:
        """Like `Connection.send`. `answer` does not get the reply to SELECT."""
        database = _database_of(pipeline)
        prefix = PREFIXES[database].decode()
        commands = [[word.removeprefix(prefix) for word in words] for words in pipeline]
        select = [] if database == self._database else [["SELECT", str(database)]]
        self._database = database
        self._connection.send([*select, *commands], lambda replies: answer(replies[len(select) :]), timeout_ms)


def _database_of(pipeline: Sequence[Words]) -> int:
    buckets = {key[1] for words in pipeline for word in words if (key := _KEY.match(word))}
    return NUMBER_BY_BUCKET.get(buckets.pop().encode(), 0) if len(buckets) == 1 else 0
