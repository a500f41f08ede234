"""The table of all routes. `tests/unit/repository/test_route_table.py` runs each row's example on simulated nodes, and
`make docs` copies the table into ARCHITECTURE.md.

A row names functions as `file:function`, and the page shows the files. In an example, `;` separates pipelined commands,
of which the last takes the route. The bucket `c` has `conflicts=none`, and all others are always writable.
"""

import re
from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

from quorate.api.resp.routes.choice import Route

PAGE = Path(__file__).parents[2] / "ARCHITECTURE.md"


class Setting(Enum):
    """Who sends an example."""

    REDIS = auto()
    AS_REDIS = auto()
    """A Redis client of a cluster with `--as-redis`."""
    REDIS_CROWD = auto()
    """Many Redis clients at once, at every node."""
    AS_REDIS_CROWD = auto()
    OTHER_REGION = auto()
    """A Redis client in a region that does not vote."""
    HTTP = auto()
    DYNAMODB = auto()
    """The example is the name of one of the test's requests."""


class RedisRow(NamedTuple):
    route: Route
    when: str
    example: str
    runs_in: str
    setting: Setting = Setting.REDIS


class Row(NamedTuple):
    name: str
    when: str
    decided_in: str
    runs_in: str
    example: str
    setting: Setting = Setting.REDIS


_PLAIN = "api/resp/commands/plain.py"
_PROGRAMS = "api/resp/leader/command_programs.py"
_JOINED = "api/resp/ordering/joined_commands.py"
_SEVERAL_KEYS = "api/resp/shapes/several_keys.py"
_MULTI = "api/resp/leader/programs.py:set_commands"

# fmt: off
COMMANDS = [
    RedisRow(Route.LOCAL_READ, "it may read `conflicts=none` keys in its own region", "READONLY LOCAL; GET c:k",
             "api/resp/local_reads.py:start_local_read", Setting.OTHER_REGION),
    RedisRow(Route.HANDLER, "it names no key, blocks, or cannot join a transaction: its own handler runs",
             "BLPOP c:l 0.01", "api/resp/blocked.py:handler"),
    RedisRow(Route.SINGLE_REQUEST, "a plain `GET` or `SET` that would take `SEQUENCE`", "INCR c:n; GET c:n",
             "api/resp/leader/single_requests.py:run_request"),
    RedisRow(Route.SEQUENCE, "it would wait for a `conflicts=none` key or tag, even to change another field",
             "HSET c:h f 1; HSET c:h g 1", f"{_PROGRAMS}:send_in_sequence"),
    RedisRow(Route.SEQUENCE, "with `--as-redis`, it is pipelined, and its keys have `conflicts=none`",
             "HSET c:a f 1; HSET c:b f 1", f"{_PROGRAMS}:send_in_sequence", Setting.AS_REDIS),
    RedisRow(Route.SET_RUN, "it overwrites a further always-writable key of one tag", "SET {t}a 1; SET {t}b 1",
             "api/resp/ordering/set_runs.py:add_set"),
    RedisRow(Route.READ_RUN, "it reads such a key", "GET {t}a; GET {t}b", "api/resp/ordering/read_runs.py:add_read"),
    RedisRow(Route.JOINED,
             "it would wait for its one always-writable key, unless it changes fields or members that no waiting "
             "command changes; or it is an increment before its `EXPIRE`",
             "HSET h f 1; HSET h f 2; HSET h f 3", f"{_JOINED}:join_command"),
    RedisRow(Route.MERGED, "an `MSET` would wait for always-writable keys", "MSET a 1 b 1; MSET a 2 b 2",
             f"{_JOINED}:merge_command"),
    RedisRow(Route.PROGRAM, "on `conflicts=none` keys, it is more than one get or put (`HSET` is one put)",
             "LPUSH c:l a", f"{_PROGRAMS}:send_alone"),
    RedisRow(Route.PROGRAM, "with `--as-redis`, it changes members, a counter or a TTL on a busy node", "INCR c:n",
             f"{_PROGRAMS}:send_alone", Setting.AS_REDIS_CROWD),
    RedisRow(Route.FAST_PATH, "a plain `GET`, `SET`, increment, or `HSET` of one field", "HSET h f 1; HSET h g 1",
             f"{_PLAIN}:_hset"),
    RedisRow(Route.SESSION, "otherwise its function runs on this node", "SADD s m", "api/resp/call.py:until_served"),
]
MULTIS = [
    RedisRow(Route.REPLAY, "it needs no transaction, as with a single command, so each takes its own route",
             "MULTI; INCR n; EXEC", "api/resp/parser.py:replay"),
    RedisRow(Route.PROGRAM, "its keys have `conflicts=none`", "MULTI; INCR c:a; INCR c:b; EXEC", _MULTI),
    RedisRow(Route.SEQUENCE, "the same, but small and pipelined", "INCR c:a; MULTI; INCR c:a; GET c:a; EXEC", _MULTI),
    RedisRow(Route.ON_KEY, "it uses one always-writable key", "MULTI; INCR n; GET n; EXEC",
             "api/resp/one_key.py:run_on_one_key"),
    RedisRow(Route.JOINED, "the same, but small and pipelined", "INCR n; MULTI; INCR n; GET n; EXEC",
             f"{_JOINED}:join"),
    RedisRow(Route.MULTI_PUT, "it only overwrites several such keys", "MULTI; SET a 1; DEL b; EXEC",
             f"{_SEVERAL_KEYS}:run_overwrites"),
    RedisRow(Route.SNAPSHOT, "it only reads them", "MULTI; GET a; GET b; EXEC", f"{_SEVERAL_KEYS}:run_reads"),
    RedisRow(Route.REFUSED, "it would need a transaction on them", "MULTI; INCR a; INCR b; EXEC",
             f"{_SEVERAL_KEYS}:refusal_for"),
]

_WRITES = "data/tables/writes.py"
_RUNNER = "data/transactions/runner.py:atomically"
OTHER_REQUESTS = [
    Row("transaction", "a program's keys are in several groups, or its leader declines it",
        "api/resp/leader/programs.py:send", _RUNNER, "MULTI; INCR c:a; INCR c:b; INCR c:d; INCR c:e; EXEC"),
    Row("summed increments", "joined commands add to one counter, and may then set its TTL",
        f"{_JOINED}:_may_add_together", f"{_JOINED}:_add_together", "INCR n; EXPIRE n 9"),
    Row("direct HTTP", "a small request for one key, or to DynamoDB's API", "api/http/direct.py:parse_head",
        "api/http/direct_run.py:start", "GET /v1/buckets/b/keys/k", Setting.HTTP),
    Row("aiohttp", "any other HTTP request. Both kinds run the same handlers, in a session",
        "api/http/direct.py:parse_head", "api/http/dispatch.py:_run_any_request", "GET /v1/buckets", Setting.HTTP),
    Row("item get", "`GetItem`", "api/dynamodb/service.py:_find_operation", "api/dynamodb/items.py:get_item",
        "GetItem", Setting.DYNAMODB),
    Row("item put", "`PutItem` without a condition, old values or a stream", f"{_WRITES}:write_one",
        f"{_WRITES}:_put_directly", "PutItem", Setting.DYNAMODB),
    Row("uncontended attempt",
        "`UpdateItem`, `DeleteItem` and any other `PutItem`: a get and a conditional put, or a commit if it uses "
        "further keys, such as a stream's",
        f"{_WRITES}:write_guarded", "data/transactions/uncontended.py:commit_if_uncontended", "UpdateItem",
        Setting.DYNAMODB),
    Row("item transaction", "`TransactWriteItems`, or a write that is retried or meets another writer",
        f"{_WRITES}:write_all", _RUNNER, "TransactWriteItems", Setting.DYNAMODB),
]

_ROUTER = "node/router.py"
_QUORUM_PUT = "dynamo/quorum/quorum_put.py:replicate"
_GET_BATCHES = "dynamo/quorum/get_batches.py"
_PLAIN_PATH = "node/available/plain/path.py"
_MERGING = "node/available/merging"
_EXECUTOR = "node/consistent/groups/executor.py"
_COMMITTER = "node/consistent/transactions/committer.py"
ALWAYS_WRITABLE = [
    Row("batched get", "several gets arrive together", f"{_GET_BATCHES}:take",
        f"{_GET_BATCHES}:_batch_for", "; ".join(f"GET k{at}" for at in range(16))),
    Row("lone get", "any other get", f"{_GET_BATCHES}:take", "dynamo/quorum/get_operation.py:start", "GET k"),
    Row("batched put", "several puts of whole values arrive together", _QUORUM_PUT, "dynamo/quorum/put_batches.py:add",
        "; ".join(f"SET k{at} v" for at in range(16))),
    Row("lone put", "any other put of a whole value", _QUORUM_PUT, "dynamo/quorum/put_operation.py:start", "SET k v"),
    Row("combined put", "a node forwards many `SET`s or `DEL`s of one key", f"{_PLAIN_PATH}:_forward_put",
        "node/available/combined_writes.py:_send_waiting", "SET hot v", Setting.REDIS_CROWD),
    Row("merging write", "it changes a counter or a collection", f"{_ROUTER}:_choose_path",
        f"{_MERGING}/operation.py:advance", "HSET h f 1"),
    Row("incremental write", "it changes hundreds of elements", f"{_MERGING}/operation.py:_compute_and_send",
        "node/common/pages/incremental_writes.py:precompute_write", "SADD large " + " ".join(map(str, range(600)))),
    Row("key transaction", "`ON_KEY`, a script, or two or more `JOINED` commands read a key, hold it, and commit",
        f"{_MERGING}/path.py:coordinate_put", f"{_MERGING}/key_transactions.py:submit", "MULTI; INCR n; GET n; EXEC"),
    Row("TTL change", "it changes only a TTL", f"{_ROUTER}:route_expiry", "node/available/expiry/operation.py:start",
        "EXPIRE k 100"),
]
CONSENSUS = [
    Row("group get", "a get", f"{_ROUTER}:get", "node/consistent/groups/path.py:get", "GET c:k"),
    Row("group put", "a put, or a change of a TTL", f"{_ROUTER}:_choose_path", f"{_EXECUTOR}:_run_requests",
        "SET c:k v"),
    Row("program batch", "`PROGRAM`, `SEQUENCE` or `SINGLE_REQUEST`: a node's programs of one iteration",
        f"{_EXECUTOR}:step", "node/consistent/groups/batches.py:run", "LPUSH c:l a"),
    Row("one-round commit", "a transaction's keys are in one group", f"{_COMMITTER}:_commit_transaction",
        "node/consistent/transactions/one_round.py:try_commit", "TransactWriteItems", Setting.DYNAMODB),
    Row("intents", "they are in several groups", f"{_COMMITTER}:_commit_transaction", f"{_COMMITTER}:prepare",
        "MULTI; INCR c:a; INCR c:b; INCR c:d; INCR c:e; EXEC"),
]
# fmt: on

_TABLE = re.compile(r"^<!-- make docs: (\w+) -->\n(?:\|.*\n)*", re.MULTILINE)


def _file_of(function: str) -> str:
    return f"`{function.partition(':')[0]}`"


def _table(header: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |\n" for cells in [header, *rows]]
    return "".join([lines[0], "|---" * len(header) + "|\n", *lines[1:]])


def _redis_table(rows: list[RedisRow]) -> str:
    cells = [[f"`{row.route.name}`", row.when, f"`{row.example}`", _file_of(row.runs_in)] for row in rows]
    return _table(["route", "when", "example", "runs in"], cells)


def _other_table(rows: list[Row]) -> str:
    cells = [[row.name, row.when, _file_of(row.decided_in), _file_of(row.runs_in)] for row in rows]
    return _table(["route", "when", "decided in", "runs in"], cells)


def tables() -> dict[str, str]:
    return {
        "commands": _redis_table(COMMANDS),
        "multis": _redis_table(MULTIS),
        "other_requests": _other_table(OTHER_REQUESTS),
        "always_writable": _other_table(ALWAYS_WRITABLE),
        "consensus": _other_table(CONSENSUS),
    }


def tables_in_page() -> dict[str, str]:
    return {found[1]: found[0].partition("\n")[2] for found in _TABLE.finditer(PAGE.read_text(encoding="utf-8"))}


def rewritten_page() -> str:
    text = PAGE.read_text(encoding="utf-8")
    return _TABLE.sub(lambda found: f"<!-- make docs: {found[1]} -->\n{tables()[found[1]]}", text)
