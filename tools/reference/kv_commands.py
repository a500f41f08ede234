"""docs/reference/kv-commands.md: the commands that Quorate adds to the Redis protocol."""

from typing import Final

from tools.reference.markdown import code_list, document, table

from quorate.api.resp.commands import ALL_COMMANDS

SYNTAX: Final = {
    "KV.GET": ("key [R n] [TIMEOUT ms] [LIFETIMES] [LOCAL] [STAGED id]",
               "Returns `[context, siblings]`. Each sibling is `[value, content type, written, expires]`, with times "
               "in Unix milliseconds and 0 for no expiry. A missing key has no siblings."),
    "KV.PUT": ("key value [CTX context] [TYPE content-type] [IMPLIED] [TTL seconds] [PXAT unix-ms] [W n] [STRICT] "
               "[OP id] [TIMEOUT ms] [IF condition] [STAGED id] [IMPORT]",
               "Stores a value, and returns the new context. With a context, the key keeps its TTL unless you give "
               "one. A value with a JSON content type must be valid JSON."),
    "KV.DEL": ("key [CTX context] [W n] [STRICT] [OP id] [TIMEOUT ms] [IF condition] [IMPORT]",
               "Deletes a key, and returns the new context."),
    "KV.TRANSACT": ("[IF key context] [PUT|IMPLIED key value content-type ttl|@unix-ms] [DEL key] "
                    "[LPUSH|RPUSH|XADD key count argument …] …",
                    "Runs a transaction, and returns `OK`. If a key has changed, writes nothing, and returns a "
                    "`KV.GET` reply for each `IF`. With a `ttl` of -1, a key with an `IF` keeps its TTL, and any other "
                    "gets the bucket's. A push has `count` further arguments of that command, and follows the other "
                    "writes."),
    "KV.KEYS": ("bucket [PREFIX text] [LIMIT n] [CURSOR cursor] [LOCAL] [TIMEOUT ms]",
                "Returns `[cursor, keys]`. The last page has an empty cursor."),
    "KV.RANGE": ("prefix [FROM text] [TO text] [REV] [VALUES] [LIMIT n] [CURSOR cursor] [LOCAL] [TIMEOUT ms]",
                 "Returns `[cursor, names]` of a [range](../build/queries.md#ranges). `VALUES` pairs each name with "
                 "its `KV.GET` reply."),
    "KV.INDEX": ("CREATE bucket name field [TEXT|NUMBER|TIME]",
                 "Creates an index. Also `DROP bucket name`, `LIST bucket`, and `FIELDS bucket` for only the fields."),
    "KV.QUERY": ("bucket index [EQ value] [FROM value] [TO value] [TEXT|NUMBERS] [REV] [VALUES] [LIMIT n] "
                 "[CURSOR cursor] [PARTIAL] [LOCAL] [TIMEOUT ms]",
                 "Queries an index, and replies like `KV.RANGE`. `PARTIAL` appends 1 or 0: whether it is incomplete."),
    "KV.FEED": ("ON|OFF bucket", "Turns the change feed on or off."),
    "KV.CHANGES": ("bucket [CURSOR cursor] [LIMIT n] [WAIT ms] [PARTIAL] [TIMEOUT ms]",
                   "Returns `[cursor, changes, more]`. Each change is `[key, event, KV.GET reply]`. "
                   "`WAIT`, at most 5000, waits for one."),
    "KV.BUCKET": ("bucket [name=value …]", "Shows or changes a bucket's properties."),
    "KV.SIZES": ("[BUCKET name] [CURSOR cursor] [LIMIT n]", "Returns a page of buckets with their sizes."),
    "KV.DROP": ("bucket [FORCE] [EPOCH epoch]",
                "Deletes all keys of a bucket. With `EPOCH`, only if it still has the `epoch` from "
                "`GET /v1/buckets/BUCKET`."),
    "KV.SWAP": ("STAGE bucket",
                "Begins a [load](../build/buckets.md#load-a-read-only-bucket), and returns the id for `STAGED`. "
                "`COMMIT bucket id` or `CANCEL bucket id` ends it. Also `ROLLBACK bucket [id]` and `PRUNE bucket`."),
    "KV.UNDO": ("[bucket [id]]",
                "Lists the flushes and deletions that can be undone, with their ids. With a bucket, or an empty name "
                "for all, it counts the keys that a rollback would return and hide. The id `LATEST` means the "
                "latest flush or deletion."),
    "KV.GETPART": ("key [cursor [LIFETIMES]]",
                   "Returns `[value, content type, expiry, members, cursor]`: the next part of a large collection. "
                   "`LIFETIMES` adds whether the expiry is the bucket's, and the write time."),
    "KV.PUTPART": ("key earlier-members content-type value [CTX context] [TTL seconds] [PXAT unix-ms] [RETRY]",
                   "Adds such a part. Write the first with `KV.PUT`, and pass its reply as `CTX`. `RETRY` prevents "
                   "adding it twice. Returns `OK`, or `UNCHECKED` if the context could not be checked."),
    "KV.SNAPSHOT": ("bucket OPEN",
                    "Returns the id of a snapshot of a `conflicts=none` bucket. At the same node, use "
                    "`READ id [cursor]`, `PART id key cursor` and `CLOSE id`. `ROWS [cursor]` needs no snapshot, "
                    "and gives admins all buckets if `bucket` is empty."),
}  # fmt: skip
"""The arguments and the effect of each command that applications use."""

_INTRODUCTION: Final = """
These commands bring [contexts](../build/keys.md#siblings), queries and bucket operations to Redis clients. Send them
as arbitrary commands: `client.execute_command("KV.GET", "carts:alice")`. Later releases may append
elements to replies, so ignore those that you do not know.
"""
_OPTIONS: Final = """
- `R` and `W` override the bucket's quorums. `STRICT` excludes fallbacks.
- A context ends with `.alone` if [the last host](../operate/quorums.md#serve-from-the-last-host) has replied.
- `IF` takes `ABSENT`, `PRESENT` or a context, and needs a majority. An empty context means `ABSENT`.
  If the condition fails, the reply is that of `KV.GET`.
- `IMPLIED` marks a content type that a library has derived from the value. With such a type, or none, a JSON object or
  array does not replace a collection, and gets `WRONGTYPE`.
- `IMPORT` lets `quorate import` delete an item of a DynamoDB table, without a record in its stream, or
  store an exported value that is not valid JSON.
- `LOCAL` asks for a [local read](../operate/regions.md#local-reads).
- `LIFETIMES` appends 1 to each value that follows the bucket's `ttl`, and 0 to the others.
"""
_RETRIES: Final = """
## Retries

To retry after `UNKNOWN`, give each `KV.PUT` or `KV.DEL` a unique `OP id`, and repeat it with the same id. The attempts
count as one write while the node remembers the id. To be safe for longer, a client library also marks its retries:

1. Start each connection with `HELLO`, and then `KV.CLUSTER TIMEOUT 100@53100`. The number after `@` is your monotonic
   clock in milliseconds. Wait for the reply, which identifies the cluster.
2. Stamp each write in the same way: `TIMEOUT 100@53200`. If it arrives more than 100 ms after that time, the node
   replies `LATE` and does nothing. If that happens before your own time limit, the clocks have drifted: reconnect.
3. Mark each retry: `TIMEOUT 100@53400:1003`. The last number is 1001 plus the tenths of a second since the first
   attempt, and at most 1000000.
"""


def page() -> str:
    """The text of docs/reference/kv-commands.md."""
    rows = [(f"`{name} {arguments}`", effect) for name, (arguments, effect) in SYNTAX.items()]
    others = sorted({command.name.upper() for command in ALL_COMMANDS.values() if command.group == "kv"} - set(SYNTAX))
    return document(
        "`KV.*` commands",
        _INTRODUCTION,
        table(("command", "effect"), rows),
        _OPTIONS,
        f"The command line also uses these, which `COMMAND DOCS` describes:\n{code_list(others)}.",
        _RETRIES,
    )
