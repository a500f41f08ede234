"""docs/reference/limits.md: the limits that users and operators meet, with their values from the code."""

from typing import Final

from tools.reference.markdown import document, table

from quorate.adapters.storage.rocksdb_options import PINNED_BUFFERS_MAX, WRITE_BUFFER_BYTES_DEFAULT
from quorate.api import logins
from quorate.base import limits
from quorate.cli.nodes import local_cluster
from quorate.client.policy.window import WINDOW_BYTES
from quorate.client.wire.protocol import LARGE_BYTES
from quorate.dynamo.ring import buckets
from quorate.interface import snapshots
from quorate.metadata import bucket_epochs, users
from quorate.metadata import contents as metadata
from quorate.server import configuration
from quorate.values.expiry.fields import EXPIRY_MS_MAX

_DAY_MS: Final = 86_400_000


def _in_units(value: float, units: dict[str, int]) -> str:
    """Format `value` in the first of `units` that divides it evenly."""
    unit = next(unit for unit, size in units.items() if value % size == 0)
    count = int(value // units[unit])
    return f"{count:,} {unit.removesuffix('s') if count == 1 and len(unit) > 3 else unit}"


def _size(size_bytes: int) -> str:
    return _in_units(size_bytes, {"GiB": 1 << 30, "MiB": limits.MIB, "KiB": limits.KIB, "bytes": 1})


def _time(time_ms: float) -> str:
    units = {"years": 365 * _DAY_MS, "days": _DAY_MS, "hours": 3_600_000, "min": 60_000, "s": 1_000, "ms": 1}
    return _in_units(time_ms, units)


_DATA: Final = (
    ("Key", _size(limits.KEY_BYTES_MAX), ""),
    ("Bucket name", _size(limits.BUCKET_NAME_BYTES_MAX), "No colons or control characters."),
    ("Value", _size(limits.VALUE_BYTES_MAX_DEFAULT),
     f"`value_bytes_max` raises it, up to {_size(limits.VALUE_BYTES_CEILING)}."),
    ("Content type", _size(limits.CONTENT_TYPE_BYTES_MAX), ""),
    ("Context", _size(limits.CONTEXT_TOKEN_BYTES_MAX), ""),
    ("Siblings of a key", f"{limits.SIBLINGS_MAX}, and {_size(limits.RECORD_BYTES_MAX)} together",
     "Limits clients' writes only. Replicas always merge."),
    ("Expired values that a key keeps",
     f"{limits.EXPIRED_STRINGS_MAX} for a string, {limits.EXPIRED_SUMS_MAX:,} for a counter, "
     f"{limits.EXPIRED_SKETCHES_MAX} for a HyperLogLog",
     "A write that needs more is [refused](../start/known-limits.md#speed-and-availability)."),
    ("Hash, list, set or sorted set", f"{limits.MEMBERS_PAGED_MAX:,} elements and {_size(limits.BYTES_PAGED_MAX)}",
     "Limits clients' writes only."),
    ("One write of a collection", f"{limits.ELEMENTS_MAX:,} elements and {_size(limits.ELEMENTS_BYTES_MAX)}",
     f"Also limits reading a collection as one value. Commands such as `SADD` can pass with up to "
     f"{limits.CHANGES_MAX:,} elements, because a write has room for two more changes. `LPUSH` and "
     f"`RPUSH` can write up to {_size(limits.COMMAND_BYTES_MAX)}, the size of a command."),
    ("One read of a collection", _size(limits.COLLECTION_READ_BYTES_MAX), "Scan it, or read a range."),
    ("Field name or member", _size(limits.ELEMENT_NAME_BYTES_MAX), "For hashes, sets and sorted sets."),
    ("TTL of a key", _time(buckets.TTL_S_MAX * 1000),
     "Redis commands accept a longer TTL, and shorten it to this. `KV.*` commands, HTTP and the Python client refuse "
     "it."),
    ("Expiry of a hash field", f"{EXPIRY_MS_MAX:,} in Unix milliseconds", "A later time is refused."),
)  # fmt: skip
_REQUESTS: Final = (
    ("Time limit", _time(limits.REQUEST_TIMEOUT_DEFAULT_MS),
     "`request_timeout_ms` sets it, and it [grows](../build/retries.md#time-limits). "
     f"A request can ask for up to {_time(limits.REQUEST_TIMEOUT_MAX_MS)}."),
    ("Page of a listing", f"{limits.LIST_PAGE_KEYS_MAX:,} keys",
     f"A page with values ends at {_size(limits.RANGE_BYTES_MAX)}."),
    ("Writes waiting for one key", f"{limits.CHANGES_WAITING_MAX:,}", "Further writes are refused."),
    ("Redis command", f"{_size(limits.COMMAND_BYTES_MAX)} and {limits.COMMAND_ARGUMENTS_MAX:,} arguments",
     f"[Most commands](../build/redis.md#differences-from-redis) take fewer. "
     f"{_size(limits.UNAUTHENTICATED_BYTES_MAX)} before authentication."),
    ("Pipeline", f"{limits.PIPELINE_REQUESTS_MAX} requests in flight",
     f"Further commands wait in the socket. Each {limits.PIPELINE_REQUEST_ARGUMENTS} arguments count as a request."),
    ("Commands behind a blocked pop", _size(limits.BLOCKED_INPUT_BYTES_MAX), "The node disconnects the client."),
    ("Transaction", f"{limits.TRANSACTION_COMMANDS_MAX:,} commands and {_size(limits.TRANSACTION_BYTES_MAX)}", ""),
    ("Keys of a `conflicts=none` transaction or script", f"{limits.TRANSACTION_KEYS_MAX_DEFAULT:,}",
     f"Set by `transaction_keys_max`; {limits.ISOLATED_KEYS_MAX:,} in Python and over HTTP. Their values have at most "
     f"{_size(limits.TRANSACTION_BYTES_MAX)} (`transaction_bytes_max`), the names of those that it writes "
     f"{_size(limits.COMMIT_NAMES_BYTES_MAX)}. "
     "Also limits one command, such as `MGET`, `MSET` or `DEL`."),
    ("Replies of such a transaction", _size(limits.TRANSACTION_REPLIES_BYTES_MAX), ""),
    ("Attempts of a contended transaction or script",
     f"{limits.ISOLATED_ATTEMPTS_MAX}, within {_time(limits.ISOLATED_MS_MAX)}",
     "Per round. A Redis command gets further rounds for as long as it may wait at a busy node."),
    ("Watched keys", f"{limits.WATCHED_KEYS_MAX:,} per client", ""),
    ("Script in one go", f"{_time(limits.SCRIPT_TIME_MS_MAX)} and {limits.SCRIPT_INSTRUCTIONS_MAX:,} instructions",
     f"Processor time. Its commands get another {_time(limits.SCRIPT_COMMANDS_MS_MAX)}."),
    ("Long script", f"{_time(limits.LONG_SCRIPT_MS_MAX)} and {limits.SCRIPT_COMMANDS_MAX:,} commands",
     f"Each key, argument, and element of its longest reply adds {_time(limits.LONG_SCRIPT_MS_PER_ITEM)}, up to "
     f"{_time(limits.LONG_SCRIPT_MS_CEILING)}. At most {limits.LONG_SCRIPTS_MAX} run on a node."),
    ("Script memory", _size(limits.SCRIPT_MEMORY_BYTES_MAX),
     "It grows with the arguments or the longest reply, which `transaction_bytes_max` limits."),
    ("Script loading", _time(limits.SCRIPT_LOAD_MS_MAX), "Processor time to compile it, and again for its arguments."),
    ("Cached scripts", f"{limits.SCRIPTS_MAX:,}, and {_size(limits.SCRIPTS_BYTES_MAX)} together",
     "The least recently used is dropped."),
    ("HTTP request head", _size(limits.HTTP_HEAD_BYTES_MAX),
     f"Request line {_size(limits.HTTP_LINE_BYTES_MAX)}; {limits.HTTP_FIELDS_MAX} fields of "
     f"{_size(limits.HTTP_FIELD_BYTES_MAX)}. Status 414 or 431."),
    ("HTTP JSON document", _size(limits.HTTP_DOCUMENT_BYTES_MAX), "Status 413."),
)  # fmt: skip
_CONNECTIONS: Final = (
    ("Connections per node", f"{limits.CLIENT_CONNECTIONS_MAX:,} Redis, {limits.HTTP_CONNECTIONS_MAX:,} HTTP",
     "Fewer with a low limit on open files. A new one displaces the oldest that has not authenticated."),
    ("Connections to admin ports", f"{limits.ADMIN_CONNECTIONS_MAX} Redis, {limits.ADMIN_CONNECTIONS_MAX} HTTP",
     "In addition, and by the same rules."),
    ("Idle connection", _time(limits.CLIENT_IDLE_TIMEOUT_MS),
     f"{_time(limits.AUTHENTICATION_TIMEOUT_MS)} before authentication."),
    ("Slowest transfer", f"{_size(limits.COMMAND_PROGRESS_BYTES_MIN)} in {_time(limits.COMMAND_TIMEOUT_MS)}",
     "The node closes slower connections."),
    ("Requests and replies of one connection", _size(limits.CLIENT_HELD_BYTES_MAX),
     "The node stops reading until the client has read some replies. Split larger pipelines."),
    ("Requests and replies of all clients", _size(limits.CLIENTS_HELD_BYTES_MAX),
     f"Connections with up to {_size(limits.CLIENT_UNCOUNTED_BYTES)} are always served. A larger request displaces one "
     f"that has stalled for {_time(limits.CLIENT_STALLED_MS)}, or fails with `OVERLOADED` (HTTP: 503)."),
    ("Synchronous Python client", f"{limits.SOCKETS_PER_NODE_MAX} connections per node", "One call on each."),
    ("Asynchronous Python client", f"{limits.CALLS_IN_FLIGHT_MAX} calls in flight",
     f"{limits.CALLS_WAITING_MAX:,} more can wait. Further calls are refused."),
    ("Its pops and stream reads that wait", f"{limits.BLOCKED_CALLS_MAX} at nodes",
     "Each has a connection. Further ones poll every second."),
    ("Large calls of a Python client", f"{_size(WINDOW_BYTES)} in flight",
     f"Further requests and replies over {_size(LARGE_BYTES)} wait."),
    ("Subscriptions", f"{limits.SUBSCRIPTIONS_MAX:,} per client", ""),
    ("Unread messages of a subscriber", _size(limits.SUBSCRIBER_BYTES_MAX), "The node disconnects it."),
    ("Wrong passwords from one address",
     f"{logins.FAILURES_WITHOUT_DELAY}, then {1_000 / logins.FAILURE_INTERVAL_MS:g} per second",
     f"Further logins wait for up to {_time(logins.LOGIN_DELAY_MAX_MS)}, and are then refused."),
)  # fmt: skip
_CLUSTER: Final = (
    ("Members", f"{limits.MEMBERS_MAX:,}", "Each worker is a member."),
    ("Workers per host", f"{limits.WORKERS_MAX}", ""),
    ("Nodes of `quorate up`", f"{local_cluster.NODES_MAX}", f"{local_cluster.PROCESSES_MAX} processes in all."),
    ("Regions", f"{limits.REGIONS_MAX}", ""),
    ("Replicas (n)", f"{limits.REPLICAS_MAX}", ""),
    ("Partitions", f"{limits.SLOTS:,}",
     f"{limits.PARTITIONS_DEFAULT:,} by default. Fixed when the cluster is created."),
    ("`grace`", f"{_time(limits.GRACE_MIN_S * 1000)} to {_time(limits.GRACE_MAX_S * 1000)}",
     f"{_time(limits.GRACE_DEFAULT_MS)} by default, or {_time(limits.GRACE_AS_REDIS_MS)} with `--as-redis`."),
    ("Node name", f"{configuration.NAME_LENGTH_MAX} characters", ""),
    ("Weight", f"{limits.MEMBER_WEIGHT_MAX:,}", ""),
    ("Buckets with their own properties", f"{metadata.BUCKETS_MAX:,}", "Other buckets are unlimited."),
    ("Buckets that were deleted or loaded", f"{bucket_epochs.ENTRIES_MAX:,}",
     "The cluster forgets old ones that are still empty, while all members are up."),
    ("Users", f"{users.USERS_MAX:,}", f"Each can read {users.PATTERNS_MAX} buckets or prefixes, and write as many."),
    ("A user's password", f"{users.PASSWORD_LENGTH_MIN} characters to {_size(users.PASSWORD_BYTES_MAX)}", ""),
)  # fmt: skip
_STORAGE: Final = (
    ("Hints per node", _size(limits.HINTS_BYTES_MAX),
     "Other regions may use half. Anti-entropy repairs what does not fit."),
    ("Snapshots for exports", f"{snapshots.SNAPSHOTS_MAX}, and {snapshots.SNAPSHOTS_PER_BUCKET_MAX} of one bucket",
     f"None begins while a node's snapshots and write buffers take about "
     f"{_size(PINNED_BUFFERS_MAX * WRITE_BUFFER_BYTES_DEFAULT)} of memory."),
    ("Pause of transactions for a snapshot", _time(snapshots.SNAPSHOT_PAUSE_MS_MAX),
     f"The next one waits {snapshots.SNAPSHOT_REST_FACTOR} times as long as this one took."),
    ("Backup speed", f"{_size(limits.BACKUP_BYTES_PER_S_MAX)}/s per node", ""),
    ("Free space on the backup disk", f"{limits.BACKUP_FREE_FRACTION_MIN:.0%}", "The backup stops at this point."),
    ("Spool of the history", f"{limits.HISTORY_SPOOL_FRACTION_MAX:.0%} of the disk", "Further changes leave a gap."),
)  # fmt: skip
_SECTIONS: Final = {
    "Data": _DATA,
    "Requests": _REQUESTS,
    "Connections": _CONNECTIONS,
    "Cluster": _CLUSTER,
    "Storage and repair": _STORAGE,
}


def page() -> str:
    """The text of docs/reference/limits.md."""
    sections = [f"## {title}\n\n{table(('what', 'limit', 'notes'), rows)}" for title, rows in _SECTIONS.items()]
    introduction = "Limits are fixed unless a [setting](configuration.md) is named. `base/limits.py` has internal ones."
    return document("Limits", introduction, *sections)
