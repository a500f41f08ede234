"""Commands with which clients and tools inspect the server, such as COMMAND, CONFIG, SLOWLOG and MEMORY USAGE."""

import logging
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any, Final

from msgspec import UNSET
from msgspec.structs import replace

from quorate.api.arguments import parse_integer
from quorate.api.resp import replies
from quorate.api.resp.call import Call, on_keys
from quorate.api.resp.command import ADMIN, CONNECTION, READ, USUAL_ARGUMENTS_MAX, Command
from quorate.api.resp.commands.connection import REDIS_VERSION
from quorate.api.resp.commands.refused import REASONS_BY_COMMAND
from quorate.api.resp.commands.reports.node_state import (
    apply_request,
    change_own_settings,
    slow_entries,
    slowlog_settings,
)
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.options import INTEGER_MAX
from quorate.api.resp.traits import by_subcommand
from quorate.base.byte_sizes import REDIS_UNITS, parse_size
from quorate.base.databases import DATABASES
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.limits import COMMAND_BYTES_MAX
from quorate.data.glob import compile_glob, matches
from quorate.data.rights import Need
from quorate.interface.reports.bucket_sizes import ClusterSizes
from quorate.interface.reports.command_log import SLOW_LOG_LENGTH_MAX
from quorate.interface.reports.server_figures import HostReport, HostRequest, SlowEntry
from quorate.interface.store import Store
from quorate.metadata.redis_settings import ALL_EVENT_CLASSES, EVICT_NOW, NO_EVICTION, POLICIES, describe_excess
from quorate.metadata.size_limits import is_in_database
from quorate.net.address import split_address
from quorate.values.key_summary import summary_of

_log = logging.getLogger("quorate.resp")

_PATTERN_BYTES_MAX = 256
_PATTERNS_MAX = 64
_CACHED_DESCRIPTIONS_MAX = 4_096
"""Size of the cache of encoded command descriptions. Each cluster client requests all of them when it connects."""


_KEYSPACE_EVENTS: Final = "notify-keyspace-events"
_AS_REDIS: Final = "as_redis"
_MAXMEMORY: Final = "maxmemory"
_POLICY: Final = "maxmemory-policy"
_BOOLEANS_BY_WORD: Final = {"yes": True, "true": True, "no": False, "false": False}
_ALWAYS_LOGGED_ADVICE: Final = "use `quorate backup` for snapshots. Every write already goes to a log on disk"
_DURABILITY_ADVICE: Final = (
    "it follows the buckets' durability. Run `quorate bucket set` with durability=fsync for always, or durability=os "
    "for everysec"
)
_UNSUPPORTED_REASONS = {name.decode().lower(): reason for name, reason in REASONS_BY_COMMAND.items()}


def command(connection: RespConnection, arguments: list[bytes]) -> None:
    """COMMAND [INFO | DOCS [name …] | COUNT | LIST [FILTERBY PATTERN pattern] | GETKEYS command …]

    Unsupported commands are listed too, and DOCS says why they are unsupported.
    """
    table = {entry.name: entry for name, entry in connection.commands.items() if name.lower() == entry.name.encode()}
    known: dict[str, Command | None] = {**table, **dict.fromkeys(_UNSUPPORTED_REASONS)}
    subcommand = arguments[1].upper() if len(arguments) > 1 else b""
    named = [name.decode("latin-1").lower() for name in arguments[2:]]
    answer: Any
    if subcommand in (b"", b"INFO"):
        null = replies.null(connection.state.resp3)
        entries = [_encode_command_info(name, known[name]) if name in known else null for name in named or known]
        connection.reply(replies.array(entries))
        return
    match subcommand:
        case b"DOCS":
            answer = {name: _command_docs(name, known[name]) for name in named or known if name in known}
        case b"COUNT":
            answer = len(known)
        case b"LIST":
            answer = _filter_command_names(list(known), named)
        case b"GETKEYS" | b"GETKEYSANDFLAGS":
            answer = _command_getkeys(table.get(named[0]) if named else None, arguments[2:])
        case _:
            raise CallerError("unknown COMMAND subcommand; use INFO, DOCS, COUNT, LIST or GETKEYS")
    connection.reply(replies.encode(answer, connection.state.resp3))


def _filter_command_names(names: list[str], options: list[str]) -> list[str]:
    match options:
        case []:
            return names
        case ["filterby", "pattern", pattern] if len(pattern) <= _PATTERN_BYTES_MAX:
            glob = compile_glob(pattern.encode("latin-1"))
            return [name for name in names if matches(glob, name.encode())]
        case _:
            raise CallerError("COMMAND LIST takes FILTERBY PATTERN pattern, or nothing")


@lru_cache(maxsize=_CACHED_DESCRIPTIONS_MAX)
def _encode_command_info(name: str, entry: Command | None) -> bytes:
    """Encode a command's description. An unsupported command (`entry` is None) is described as having a key. Otherwise
    cluster clients would not send it, and their users would never see the error that explains why it is unsupported."""
    about: list[Any] = [name, -1, [], 1, 1, 1]
    if entry is not None:
        about = [name, entry.arity, entry.flags, entry.first_key, entry.last_key, entry.key_step]
    return replies.encode([*about, [], [], [], []], resp3=False)  # This encoding is valid in both protocols.


def _command_docs(name: str, entry: Command | None) -> dict[str, Any]:
    summary, group = (
        (f"Not supported: {_UNSUPPORTED_REASONS[name]}", "unsupported")
        if entry is None
        else (entry.summary, entry.group)
    )
    return {"summary": summary, "since": REDIS_VERSION, "group": group}


def _command_getkeys(entry: Command | None, arguments: list[bytes]) -> list[bytes]:
    if entry is None or not entry.arguments_min <= len(arguments) <= entry.arguments_max:
        raise CallerError("invalid command or number of arguments")
    if not entry.first_key:
        raise CallerError("the command has no key arguments")
    return entry.keys(arguments)


def config(connection: RespConnection, arguments: list[bytes]) -> None:
    """CONFIG GET pattern … | SET name value … | RESETSTAT. SET takes the settings that can change at run time."""
    action = arguments[1].upper()
    server = connection.server
    if action == b"SET" and len(arguments) > 3 and len(arguments) % 2 == 0:
        texts = [argument.decode("utf-8", "replace") for argument in arguments[2:]]
        changes = {name.lower(): value for name, value in zip(texts[::2], texts[1::2], strict=True)}
        for name, value in zip(texts[::2], texts[1::2], strict=True):
            if changes[name.lower()] != value:
                raise CallerError(f"CONFIG SET failed: duplicate parameter '{replies.quotable_text(name.encode())}'")
        _change_settings(connection, _drop_fixed_settings(server.store, changes))
        return
    if action == b"RESETSTAT" and len(arguments) == 2:
        _reset(connection, HostRequest(resets_counters=True))
        return
    if action != b"GET" or not 3 <= len(arguments) <= 2 + _PATTERNS_MAX:
        raise CallerError(
            f"use CONFIG GET with at most {_PATTERNS_MAX} patterns, CONFIG SET name value, or CONFIG RESETSTAT"
        )
    connection.state.has_read_config = True
    known = {
        **{name.encode(): value.encode() for name, value in server.process.settings().items()},
        **{name.encode(): b"%d" % value for name, value in slowlog_settings(server.command_log).items()},
        _KEYSPACE_EVENTS.encode(): server.store.notifications.settings.shown_events.encode(),
        _MAXMEMORY.encode(): b"%d" % (server.store.notifications.settings.maxmemory or 0),
        _POLICY.encode(): server.store.notifications.settings.policy.encode(),
        _AS_REDIS.encode(): b"yes" if server.as_redis else b"no",
        **{name.encode(): values[0].encode() for name, (values, _) in _fixed_settings(server.store).items()},
        b"databases": b"%d" % DATABASES,
        b"cluster-enabled": b"no" if server.as_redis else b"yes",
        b"maxclients": b"%d" % connection.state.clients_max(),
        b"timeout": b"%d" % (connection.server.timeouts.idle_ms // 1000),
        b"proto-max-bulk-len": b"%d" % COMMAND_BYTES_MAX,
    }
    found = _matching_setting_names(known, arguments[2:])
    connection.reply(replies.encode({name: known[name] for name in found}, connection.state.resp3))


def _fixed_settings(store: Store) -> dict[str, tuple[tuple[str, ...], str]]:
    """Return the Redis settings that CONFIG SET cannot change, with the values that it accepts and its advice for
    others. CONFIG GET reports the first value."""
    return {
        "save": (("",), _ALWAYS_LOGGED_ADVICE),
        "appendonly": (("yes", "no"), _ALWAYS_LOGGED_ADVICE),  # Test suites send "no" to save time.
        "appendfsync": (("always" if store.durability.syncs_every_write() else "everysec",), _DURABILITY_ADVICE),
    }


def _drop_fixed_settings(store: Store, changes: dict[str, str]) -> dict[str, str]:
    """Remove the `_fixed_settings` from `changes`. Raises `CallerError` if one of them would get another value."""
    for name, (values, advice) in _fixed_settings(store).items():
        if changes.pop(name, values[0]).lower() not in values:
            raise CallerError(f"'{name}' cannot be set: {advice}")
    return changes


def _matching_setting_names(names: Iterable[bytes], patterns: list[bytes]) -> list[bytes]:
    if any(len(pattern) > _PATTERN_BYTES_MAX for pattern in patterns):
        raise CallerError(f"a pattern has at most {_PATTERN_BYTES_MAX} bytes")
    globs = [compile_glob(pattern.lower()) for pattern in patterns]
    return [name for name in names if any(matches(glob, name) for glob in globs)]


def role(connection: RespConnection, arguments: list[bytes]) -> None:
    """Reply to ROLE. Every node is a master, unless it is isolated, or a Sentinel has listed it as a replica."""
    lost = connection.state.lost_master()
    master = lost or connection.state.reported_master()
    found: list[Any] = ["master", 0, []]
    if master is not None:
        found = ["slave", *split_address(master.client_address), "connected" if lost is None else "connect", 0]
    connection.reply(replies.encode(found, connection.state.resp3))


def time(connection: RespConnection, arguments: list[bytes]) -> None:
    connection.reply(replies.time(connection.server.clock.wall_ms()))


def slowlog(connection: RespConnection, arguments: list[bytes]) -> None:
    """SLOWLOG GET [count] [WITHPARTS] | LEN | RESET. It covers this node or, at a shared address, its host.

    The parts of the duration come only on request, because go-redis cannot read an entry with a seventh field.
    """
    log = connection.server.command_log
    action = arguments[1].upper()
    with_parts = action == b"GET" and arguments[-1].upper() == b"WITHPARTS"
    counts = arguments[2 : len(arguments) - with_parts]
    if action not in (b"GET", b"LEN", b"RESET") or len(counts) > (action == b"GET"):
        raise CallerError("use SLOWLOG GET [count] [WITHPARTS], SLOWLOG LEN or SLOWLOG RESET")
    if action == b"RESET":
        _reset(connection, HostRequest(resets_slowlog=True))
        return
    count = parse_integer(counts[0], "the count", -1, INTEGER_MAX) if counts else 10
    entries_max = SLOW_LOG_LENGTH_MAX if count < 0 else count
    pending = connection.pending_reply()

    def reply(length: int, entries: list[SlowEntry]) -> None:
        rows = [_slow_log_row(one, with_parts) for one in entries]
        pending.fill(replies.encode(rows if action == b"GET" else length, pending.resp3))

    def on_report(report: HostReport) -> None:
        reply(report.slow_count, report.slow_entries)

    if connection.state.host is None:
        reply(len(log.entries), slow_entries(log)[:entries_max])
    else:
        connection.state.host.ask(HostRequest(slow_entries_max=entries_max), pending.unless_failed(on_report))


def _slow_log_row(entry: SlowEntry, with_parts: bool) -> list[object]:
    row = [
        entry.number,
        entry.unix_ms // 1000,
        entry.duration_us,
        entry.arguments,
        entry.address.encode(),
        entry.client,
    ]
    if with_parts and entry.parts is not None:
        row.append({**entry.parts.in_microseconds(), "waited-for": entry.parts.waited_for})
    return row


def _change_settings(connection: RespConnection, changes: dict[str, str]) -> None:
    """Apply CONFIG SET, and reply. It changes all the settings, or raises `CallerError` and changes none."""
    server = connection.server
    may_evict = _parse_switch(EVICT_NOW, changes.pop(EVICT_NOW, "no"))
    shared = _extract_cluster_settings(changes)
    change_own_settings(server, changes)
    if shared:
        _change_cluster_settings(connection, shared, may_evict)
    elif connection.state.host is not None:
        connection.state.host.ask(HostRequest(changes), _reply_when_changed(connection))
    else:
        connection.reply(replies.OK)


def _reset(connection: RespConnection, request: HostRequest) -> None:
    if connection.state.host is None:
        apply_request(connection.server, request)
        connection.reply(replies.OK)
    else:
        connection.state.host.ask(request, _reply_when_changed(connection))


def _reply_when_changed(connection: RespConnection) -> Callable[[object], None]:
    """Return the callback that ends a change. The connection's later commands wait for it."""
    pending = connection.pending_reply()
    connection.pipeline.runs_alone = True

    def on_result(result: object) -> None:
        connection.pipeline.runs_alone = False
        pending.fill(replies.failure(result) if isinstance(result, Failure) else replies.OK)

    return on_result


def _change_cluster_settings(connection: RespConnection, changes: dict[str, object], may_evict: bool) -> None:
    """Refuse a limit that would evict stored keys, unless `may_evict`. A limit meant for Redis's RAM could otherwise
    delete most of what the disks hold."""
    store, user, reply = connection.server.store, connection.state.account.name, _reply_when_changed(connection)
    present = store.notifications.settings
    wanted = replace(present, **changes)

    def configure() -> None:
        if wanted.evicts_any_key and store.admin.undo.versions().pruned_by_eviction():
            _log.warning("CONFIG SET by user %s: buckets that evict get undo=0, which prunes their flushed keys", user)
        store.notifications.configure(changes, reply)

    def on_sizes(sizes: ClusterSizes | None) -> None:
        if sizes is None:
            loss = "the size of the data is not known yet, so this limit may evict keys"
        else:
            used = sum([size for name, size in sizes.buckets.items() if is_in_database(name)], sizes.others)
            loss = describe_excess(wanted.maxmemory or 0, wanted.policy, used.keys, used.live_bytes)
        if loss:
            reply(Failure("caller", f"nothing was changed: {loss}. To accept that, add `{EVICT_NOW} yes`"))
        else:
            configure()

    if wanted.may_evict_more_than(present) and not may_evict:
        store.admin.cluster_sizes(on_sizes)
    else:
        configure()


def _parse_switch(name: str, word: str) -> bool:
    if word.lower() not in _BOOLEANS_BY_WORD:
        raise CallerError(f"{name} takes yes or no")
    return _BOOLEANS_BY_WORD[word.lower()]


def _extract_cluster_settings(changes: dict[str, str]) -> dict[str, object]:
    """Remove the cluster-wide settings from `changes`, and return them as fields of `RedisSettings`."""
    letters = changes.pop(_KEYSPACE_EVENTS, None)
    switch = changes.pop(_AS_REDIS, None)
    shared: dict[str, object] = {}
    if letters is not None:
        letters = letters.replace("A", ALL_EVENT_CLASSES)
        if set(letters) - set(ALL_EVENT_CLASSES + "KE"):
            raise CallerError(f"Invalid event class character. Use 'A{ALL_EVENT_CLASSES}KE'; n and m are not supported")
        shared["events"] = "".join([letter for letter in ALL_EVENT_CLASSES + "KE" if letter in letters])
    if switch is not None:
        shared[_AS_REDIS] = _parse_switch(_AS_REDIS, switch)
    if _MAXMEMORY in changes:
        shared["maxmemory"] = parse_size(_MAXMEMORY, changes.pop(_MAXMEMORY), REDIS_UNITS) or UNSET
    if _POLICY in changes:
        policy = changes.pop(_POLICY).lower()
        if policy not in POLICIES:
            raise CallerError(f"{_POLICY} must be one of {', '.join(POLICIES)}")
        shared["maxmemory_policy"] = UNSET if policy == NO_EVICTION else policy
    if shared and changes:
        names = f"{_KEYSPACE_EVENTS}, {_AS_REDIS}, {_MAXMEMORY} and {_POLICY}"
        raise CallerError(f"{names} apply to all nodes; set them in a command of their own")
    return shared


async def memory(call: Call, arguments: list[bytes]) -> bytes:
    """MEMORY USAGE key [SAMPLES count]. SAMPLES is ignored, because the exact size is stored."""
    options = arguments[3:]
    if arguments[1].upper() != b"USAGE" or (options and (len(options) != 2 or options[0].upper() != b"SAMPLES")):
        raise CallerError("syntax error: use MEMORY USAGE key [SAMPLES count]")
    if options:
        parse_integer(options[1], "SAMPLES", 0, INTEGER_MAX)
    key = call.key(arguments[2])
    found = await call.get(key)
    return replies.integer(summary_of(key[1], found).size_bytes) if found.found else replies.null(call.resp3)


def _count_before_unknown_value(connection: RespConnection, arguments: list[bytes]) -> int:
    """The value of an unknown setting in CONFIG SET may be a password."""
    known = connection.server.process.settings()
    for at in range(2, len(arguments), 2):
        if arguments[at].decode(errors="replace").lower() not in known:
            return at + 1
    return len(arguments)


COMMANDS = [
    Command(
        "command",
        command,
        1,
        USUAL_ARGUMENTS_MAX,
        "List the supported commands",
        CONNECTION,
        group="server",
        need=Need.NOTHING,
    ),
    Command(
        "config",
        config,
        2,
        USUAL_ARGUMENTS_MAX,
        "Get or set configuration parameters",
        CONNECTION,
        group="server",
        need=by_subcommand({b"SET": Need.ACTION, b"RESETSTAT": Need.ACTION}, Need.ADMIN),
        audited_count=_count_before_unknown_value,
    ),
    Command("role", role, 1, 1, "The node's role", CONNECTION, group="server", need=Need.NOTHING),
    Command(
        "time",
        time,
        1,
        1,
        "The server's clock",
        CONNECTION,
        group="server",
        in_script=lambda call, _: replies.time(call.database.clock.wall_ms()),
        need=Need.NOTHING,
    ),
    Command("slowlog", slowlog, 2, 4, "This node's slow commands", ADMIN, group="server", need=Need.ADMIN),
    on_keys("memory", memory, 3, 5, "The size of a key", READ, "server", (2, 2, 1), example="USAGE $s"),
]
