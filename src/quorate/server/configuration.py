"""A node's configuration: a TOML file, overridden by command-line flags, and checked before anything starts.

Every field has the same name in the file and, with dashes, on the command line. An unknown key is an error, because a
misspelled one would silently mean the default. The node's identity is in its data directory instead.
`settings/exposure.py` has the rules for ports that other machines can reach.
"""

import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

import msgspec

from quorate.base.errors import CallerError, StartupError
from quorate.base.limits import (
    ATOMIC_COMMAND_KEYS_MAX,
    CLOCK_SKEW_MAX_MS,
    GRACE_MAX_S,
    GRACE_MIN_S,
    KIB,
    MEMBER_WEIGHT_MAX,
    MEMBERS_MAX,
    MIB,
    REQUEST_TIMEOUT_DEFAULT_MS,
    REQUEST_TIMEOUT_MAX_MS,
    SLOTS,
    TRANSACTION_BYTES_CEILING,
    TRANSACTION_BYTES_MAX,
    TRANSACTION_KEYS_CEILING,
    TRANSACTION_KEYS_MAX_DEFAULT,
    TRANSFER_PERCENT_DEFAULT,
    TRANSFER_PERCENT_MIN,
    VALUE_BYTES_CEILING,
    VALUE_BYTES_MAX_DEFAULT,
    WORKERS_MAX,
)
from quorate.base.plain_text import quote_shell_word
from quorate.base.saved_text import decode_saved_text
from quorate.client.private_files import is_readable_by_all
from quorate.dynamo.ring.buckets import Conflicts
from quorate.metadata.redis_settings import SENTINEL_NAME
from quorate.server.addresses import is_wildcard, parse_address
from quorate.server.directory.json_files import reason

EngineName = Literal["rocksdb", "memory"]

SECRET_BYTES_MIN = 16
NAME_LENGTH_MAX = 64
LABEL_LENGTH_MAX = 255
REQUEST_TIMEOUT_SETTING_MAX_MS = REQUEST_TIMEOUT_MAX_MS // 2
"""The highest allowed `request_timeout_ms`. It is half of the absolute limit, because large writes get extra time."""
CACHE_BYTES_MIN: Final = 24 * MIB
CACHE_BYTES_DEFAULT_MIN: Final = 96 * MIB
CACHE_BYTES_DEFAULT_MAX: Final = 768 * MIB
CACHE_MEMORY_SHARE: Final = 24
"""By default, the caches get the machine's memory divided by this number, so three nodes together use an eighth."""


class NodeConfiguration(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings of one node. An empty string means the value in the cluster file, or the default.

    `make docs` generates docs/reference/configuration.md from these fields and their docstrings. "Default: …" at the
    end of a docstring explains what an empty value means.
    """

    name: str = ""
    """Name of the node, unique in the cluster. Default: with `join` or `peers` the host's name, otherwise `n1`."""
    data: str = ""
    """Data directory. Required. Only the user that the node runs as can read it."""
    cluster: str = ""
    """Path of the `cluster.json` of a member. It gives a new node the cluster's secret and password, and lets a member
    that has lost its disk return under its old name."""
    join: list[str] = []
    """Peer addresses of members, separated by commas. A new node waits there until `quorate join` accepts it; a member
    looks there for the others."""
    spare: bool = False
    """With `join`: wait as a spare, which `quorate auto-replace` puts in the place of a dead host. A member ignores
    it."""
    peers: list[str] = []
    """Peer addresses of all nodes that start a cluster together, this one's included, separated by commas: the same
    list on every host. Nodes also use it to find each other when their addresses have changed."""
    new_cluster: bool = False
    """A fresh data directory becomes a new cluster. On the command line only, as a file is read at every start."""
    accept_partial_transactions: bool = False
    """A node that was given up hands over all its keys. On the command line only: it is a decision for one start."""
    restored: bool = False
    """The data directory was restored from a snapshot. On the command line only, for one start."""
    client_listen: str = ""
    """Address and port for Redis clients. Default: port 7401 of this node's entry in `peers`, or of the address from
    which it reaches the members of `join`, or of 127.0.0.1. Without `peers`, a member keeps its last address."""
    http_listen: str = ""
    """Address and port for HTTP: metrics, health checks and the dashboard. `[::]:7501` opens it to other machines
    over IPv4 and IPv6, and `0.0.0.0:7501` over IPv4 only. Default: 127.0.0.1 and the client port plus 100."""
    peer_listen: str = ""
    """Address and port for other nodes. Default: this node's entry in `peers`, or as for `client_listen`, with port
    7601."""
    client_advertise: str = ""
    """Address that clients connect to. Required without `peers` and `join` if `client_listen` is a wildcard such as
    0.0.0.0. A node that joins uses its host name if its certificate needs that, or if `join` lists names and its own
    resolves to its address. Default: `client_listen`."""
    http_advertise: str = ""
    """Address that HTTP clients connect to. Default: `http_listen`."""
    peer_advertise: str = ""
    """Address that other nodes connect to. Default: `peer_listen`."""
    shared_client_listen: str = ""
    """Address and port that spreads Redis clients over the host's ready workers. Default: `client_listen` with port
    7400 if its port is 7401, otherwise none."""
    shared_http_listen: str = ""
    """The same for HTTP. There, `/readyz` and `/metrics` cover all workers. Default: `http_listen` with port 7500 if
    its port is 7501, otherwise none."""
    http_hosts: list[str] = []
    """Other host names that HTTP requests without the password may use, such as that of a proxy."""
    host: str = ""
    """Name of the machine. Replicas of a key are placed on different hosts. Default: the machine's host name."""
    zone: str = ""
    """Name of the zone or rack."""
    region: str = ""
    """Name of the region, for clusters in several data centres that are far apart. A region stores every bucket
    whose `regions` property includes it or is not set."""
    weight: int | None = None
    """Share of the data, relative to other nodes. With several workers, the weight of each. Default: unchanged,
    or 1 for a new node."""
    workers: int | Literal["auto"] = 0
    """Number of worker processes on this host, one for each core to use. `"auto"` gives a new host as many as its cores
    and memory allow, up to 16, and leaves an existing one unchanged. Default: unchanged, or 1 on a new host."""
    secret: str = ""
    """Secret of the cluster, at least 16 bytes: make one with `openssl rand -hex 32`. It lets a new node ask to join. A
    member does not need it. Default: as in the cluster file; a new cluster generates one."""
    peer_certificate: str = ""
    """PEM file with this node's certificate for connections with other nodes, from your own PKI, valid for servers and
    clients. Default: self-signed."""
    peer_key: str = ""
    """PEM file with the private key of `peer_certificate`, without a password."""
    peer_authority: str = ""
    """PEM file with the certificates of the authorities that sign those of the other nodes."""
    password: str = ""
    """Password for clients. Default: as in the cluster file, or none."""
    tls_certificate: str = ""
    """Certificate for clients, with its chain, in PEM format. With it, the ports for Redis and HTTP clients accept TLS
    only. The node reloads the file when it changes."""
    tls_key: str = ""
    """Private key of the certificate. Default: the certificate's file."""
    tls_client_ca: str = ""
    """CA certificates, in PEM format: clients then need a certificate that one of these CAs has issued. Health checks
    over HTTP do not."""
    tls_auth_clients_user: Literal["off", "CN"] = "off"
    """With `CN`, a client that sends no password logs in as the user whose name is the Common Name of its certificate.
    It needs `tls_client_ca`."""
    tls_optional: bool = False
    """Accept clients without TLS as well, while you switch them over."""
    allow_clear_text: bool = False
    """Without `tls_certificate`, serve clients on other machines anyway, on a network that you trust. They still need
    the password. `QUORATE_ALLOW_CLEAR_TEXT=true` in the environment does the same."""
    engine: EngineName | Literal[""] = ""
    """`rocksdb` or `memory`, the same on all nodes. `memory` keeps nothing over a restart. Default: `rocksdb`."""
    partitions: int = 0
    """For a new cluster only: number of partitions, a power of two. Default: 1024."""
    grace_s: int = 0
    """For a new cluster only: seconds for which tombstones are kept, until you set the bucket property `grace`.
    Default: 86400 (a day), or 1200 with `as_redis`."""
    conflicts: Conflicts | Literal[""] = ""
    """For a new cluster only: the default kind of bucket, `siblings`, `lww` or `none`. With `none`, lists and
    transactions work in every bucket, and every request needs a majority of its replicas. Default: `siblings`."""
    as_redis: bool = False
    """Look like one Redis server instead of a Redis Cluster. A new cluster keeps this for all its nodes, and its
    buckets default to `conflicts=none` and `placement=together`."""
    sentinel_name: str = SENTINEL_NAME
    """The master's name for Redis Sentinel clients, the same on all nodes."""
    value_bytes_max: int = VALUE_BYTES_MAX_DEFAULT
    """Largest value that the node accepts, in bytes."""
    transaction_keys_max: int = TRANSACTION_KEYS_MAX_DEFAULT
    """Most keys of `conflicts=none` buckets that one `MULTI`, script or `MSET` may use, from 1000 to 250000."""
    transaction_bytes_max: int = TRANSACTION_BYTES_MAX
    """Most bytes that one `MULTI` or script may find in those keys, or write as strings, from 1 to 128 MiB."""
    clock_skew_max_ms: int = CLOCK_SKEW_MAX_MS
    """Most milliseconds by which a write from another node may move this node's timestamps ahead of the cluster's
    time."""
    request_timeout_ms: int = REQUEST_TIMEOUT_DEFAULT_MS
    """Time limit of a request that sets none, in a fast cluster, from 1000 to 30000 milliseconds. With a higher
    limit, requests outlast a stall, but wait longer for a replica that hangs."""
    transfer_percent: int = TRANSFER_PERCENT_DEFAULT
    """Share of its time that a node with clients gives to joins, refills, restores and sending hints, from 5 to 100. A
    node without clients gives all of it."""
    cache_bytes_max: int = 0
    """Limit of the caches, in bytes. If set, each worker has this much. Default: 1/24 of the memory, from 96 to 768
    MiB, divided among the workers (at least 24 MiB each)."""
    log_format: Literal["text", "json"] = "text"
    """`text` or `json`."""
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    """Least severe log lines to write: `debug`, `info`, `warning` or `error`."""
    insecure: bool = False
    """Allow other machines to connect although there is no password, no secret or no TLS."""


def load_configuration(path: Path | None, flags: Mapping[str, Any]) -> NodeConfiguration:
    """Read the configuration file, and override it with the `flags` that are not None. Raises `StartupError`."""
    settings = _read_toml(path) if path is not None else {}
    if "new_cluster" in settings:
        raise StartupError(
            f"{path} must not set new_cluster: remove it, and use --new-cluster for the first start only"
        )
    for name in ("accept_partial_transactions", "restored"):
        if name in settings:
            raise StartupError(f"{name} cannot be set in {path}: remove it, and give it on the command line")
    if removed := [name for name in ("sync_commits", "sync_transactions") if name in settings]:
        raise StartupError(
            f"remove {' and '.join(removed)} from {path}: since Quorate 0.17, the bucket property `durability` decides "
            "which writes are synced. To sync all, run `quorate bucket set --defaults durability=fsync`"
        )
    settings.update({name: value for name, value in flags.items() if value is not None})
    for name in ("join", "peers"):
        if isinstance(text := settings.get(name), str):
            settings[name] = [address.strip() for address in text.split(",") if address.strip()]
    for name in ("engine", "conflicts", "log_format", "log_level", "workers"):
        if isinstance(choice := settings.get(name), str):
            settings[name] = choice.lower()
    unknown = [name for name in settings if name not in NodeConfiguration.__struct_fields__]
    if unknown:
        raise StartupError(f"unknown configuration {_describe_unknown_keys(unknown)}{f' in {path}' if path else ''}")
    try:
        configuration = msgspec.convert(settings, NodeConfiguration)
    except msgspec.ValidationError as error:
        raise StartupError(f"invalid configuration{(f' in {path}' if path else '')}: {error}") from None
    check_configuration(configuration)
    return configuration


def check_advertised(listen: str, advertise: str, what: str) -> str:
    """Return the address to advertise: `advertise`, or else `listen`. Raises `StartupError` if that is a wildcard."""
    if advertise:
        parse_address(advertise, f"{what}_advertise")
        return advertise
    if is_wildcard(parse_address(listen, f"{what}_listen")[0]):
        raise StartupError(
            f"{what}_listen is {listen}, which other machines cannot connect to; set {what}_advertise to this node's "
            "reachable address"
        )
    return listen


def decode_secret(text: str) -> bytes:
    """Decode a secret from hexadecimal digits, or else use the text itself. Raises `StartupError` if it is
    unsuitable."""
    try:
        secret = bytes.fromhex(text)
    except ValueError:
        secret = text.encode()
    if len(secret) < SECRET_BYTES_MIN and text:
        raise StartupError(
            f"the cluster secret has {len(secret)} bytes and needs at least {SECRET_BYTES_MIN}; "
            "make one with: openssl rand -hex 32"
        )
    return secret


def check_partitions(partitions: int) -> None:
    if not 1 <= partitions <= SLOTS or partitions & (partitions - 1):
        raise StartupError(f"partitions must be a power of two from 1 to {SLOTS}; got {partitions}")


def _check_sentinel_name(name: str) -> None:
    if name.split() != [name]:
        raise StartupError(f"sentinel_name must be one word, such as {SENTINEL_NAME}")


def check_as_redis(as_redis: bool, conflicts: str) -> None:
    if as_redis and conflicts not in ("", "none"):
        raise StartupError(f"--as-redis sets conflicts=none; remove --conflicts {conflicts}")


def check_grace(grace_s: int) -> None:
    if not GRACE_MIN_S <= grace_s <= GRACE_MAX_S:
        raise StartupError(f"grace must be from {GRACE_MIN_S} s to {GRACE_MAX_S} s; got {grace_s}")


def _read_toml(path: Path) -> dict[str, Any]:
    try:
        with path.open("rb") as file:
            text, is_exposed = decode_saved_text(file.read()), is_readable_by_all(file.fileno())
        settings = tomllib.loads(text)
    except OSError as error:
        raise StartupError(f"cannot read configuration {path}: {reason(error)}") from None
    except CallerError as error:
        raise StartupError(f"cannot read configuration {path}: {error}") from None
    except tomllib.TOMLDecodeError as error:
        raise StartupError(
            f"configuration {path} is not valid TOML: {error}. Look there for text without straight quotes, True or "
            "False with a capital, or a no-break space"
        ) from None
    if is_exposed and (secrets := [name for name in ("secret", "password") if settings.get(name)]):
        raise StartupError(
            f"all users of this machine can read the {' and the '.join(secrets)} in {path}. Let only the node's user "
            f"or group read the file, and run `chmod o-r {quote_shell_word(str(path))}`. Or use QUORATE_SECRET and "
            "QUORATE_PASSWORD instead"
        )
    return settings


def _describe_unknown_keys(unknown: list[str]) -> str:
    import difflib  # noqa: PLC0415 - a running node does not need it

    described = []
    for name in unknown:
        near = difflib.get_close_matches(name, NodeConfiguration.__struct_fields__, 1)
        described.append(f"'{name}'" + (f" (did you mean '{near[0]}'?)" if near else ""))
    return ("key " if len(unknown) == 1 else "keys ") + ", ".join(described)


def check_configuration(configuration: NodeConfiguration) -> None:
    """Raise `StartupError` if a setting has an invalid value."""
    names = [f"{what}_{kind}" for what in ("client", "http", "peer") for kind in ("listen", "advertise")]
    for name in (*names, "shared_client_listen", "shared_http_listen"):
        if text := getattr(configuration, name):
            parse_address(text, name)
    _check_join_and_peers(configuration)
    for name in configuration.http_hosts:
        if not name or len(name) > LABEL_LENGTH_MAX or not name.isprintable() or any(mark in name for mark in "/: "):
            raise StartupError(f"http_hosts must be host names without a port; got '{name[:64]}'")
    _check_labels(configuration)
    for name, least, most in (
        ("value_bytes_max", KIB, VALUE_BYTES_CEILING),
        ("transaction_keys_max", ATOMIC_COMMAND_KEYS_MAX, TRANSACTION_KEYS_CEILING),
        ("transaction_bytes_max", MIB, TRANSACTION_BYTES_CEILING),
        ("request_timeout_ms", REQUEST_TIMEOUT_DEFAULT_MS, REQUEST_TIMEOUT_SETTING_MAX_MS),
        ("transfer_percent", TRANSFER_PERCENT_MIN, 100),
    ):
        if not least <= getattr(configuration, name) <= most:
            raise StartupError(f"{name} must be from {least} to {most}; got {getattr(configuration, name)}")
    if configuration.clock_skew_max_ms < 1:
        raise StartupError(f"clock_skew_max_ms must be at least 1; got {configuration.clock_skew_max_ms}")
    if configuration.cache_bytes_max and configuration.cache_bytes_max < CACHE_BYTES_MIN:
        raise StartupError(
            f"cache_bytes_max must be at least {CACHE_BYTES_MIN}, or 0 for a share of the machine's memory; "
            f"got {configuration.cache_bytes_max}"
        )
    _check_client_tls(configuration)
    if configuration.partitions:
        check_partitions(configuration.partitions)
    if configuration.grace_s:
        check_grace(configuration.grace_s)
    decode_secret(configuration.secret)
    check_as_redis(configuration.as_redis, configuration.conflicts)
    _check_sentinel_name(configuration.sentinel_name)
    files = (configuration.peer_certificate, configuration.peer_key, configuration.peer_authority)
    if any(files) and not all(files):
        raise StartupError(
            "peer_certificate, peer_key and peer_authority must be set together: set all of them, or none"
        )


def _check_client_tls(configuration: NodeConfiguration) -> None:
    if configuration.tls_auth_clients_user != "off" and not configuration.tls_client_ca:
        raise StartupError("tls_auth_clients_user needs client certificates. Set tls_certificate and tls_client_ca")
    if not configuration.tls_certificate and (
        configuration.tls_key or configuration.tls_client_ca or configuration.tls_optional
    ):
        raise StartupError("tls_key, tls_client_ca and tls_optional need a certificate. Set tls_certificate")


def _check_join_and_peers(configuration: NodeConfiguration) -> None:
    """Check the settings that name other nodes: `join` and `peers`."""
    for name in ("join", "peers"):
        addresses = getattr(configuration, name)
        for text in addresses:
            parse_address(text, name)
        if len(set(addresses)) < len(addresses):
            raise StartupError(f"{name}: name each node once; an address is listed twice")
        if len(addresses) > MEMBERS_MAX:
            raise StartupError(f"{name} lists {len(addresses)} nodes, but a cluster has at most {MEMBERS_MAX}")
    if configuration.spare and not (configuration.join or configuration.cluster):
        raise StartupError("--spare needs --join with the peer addresses of members, in place of --peers")
    if configuration.new_cluster and (configuration.join or configuration.cluster):
        raise StartupError(
            "--new-cluster creates a cluster, but --join and --cluster refer to an existing one. Use only one of them"
        )
    if configuration.peers and (configuration.join or configuration.new_cluster):
        raise StartupError(
            "--peers already creates or joins the cluster, so remove "
            + ("--join" if configuration.join else "--new-cluster")
        )
    if configuration.join and (configuration.partitions or configuration.grace_s):
        raise StartupError("partitions and grace_s apply only to a new cluster. Remove them from a node that joins")
    if configuration.join and configuration.conflicts:
        raise StartupError(
            "--conflicts applies to a new cluster, not to a node that joins. To change a running cluster: "
            f"quorate bucket set --defaults conflicts={configuration.conflicts}"
        )


def _check_labels(configuration: NodeConfiguration) -> None:
    labels = ("host", "zone", "region")
    for what, length_max in (("name", NAME_LENGTH_MAX), *((label, LABEL_LENGTH_MAX) for label in labels)):
        text = getattr(configuration, what)
        if len(text) > length_max or not text.isprintable():
            raise StartupError(
                f"a node's {what} must have at most {length_max} printable characters; got {text[:64]!r}"
            )
    # A region's name cannot have a comma, because buckets list their regions as "eu,us".
    if "," in configuration.region:
        raise StartupError(f"a region name must not contain a comma; got '{configuration.region}'")
    if configuration.weight is not None and not 1 <= configuration.weight <= MEMBER_WEIGHT_MAX:
        raise StartupError(f"weight must be from 1 to {MEMBER_WEIGHT_MAX}; got {configuration.weight}")
    if configuration.workers != "auto" and not 0 <= configuration.workers <= WORKERS_MAX:
        raise StartupError(f"workers must be from 1 to {WORKERS_MAX}; got {configuration.workers}")


class CacheBytes(NamedTuple):
    """The size limit of each cache, in bytes. Both grow only as needed.

    The record cache holds decoded records, which is fastest but takes the most memory. RocksDB's block cache holds many
    more small records. Anything else is read from the operating system's page cache.
    """

    records: int
    blocks: int


def cache_bytes(wanted: int, memory: int, workers: int = 1) -> CacheBytes:
    """Divide `wanted` bytes among a node's caches. If `wanted` is 0, the total is a fraction of `memory`, divided among
    the host's `workers`."""
    host_total = min(CACHE_BYTES_DEFAULT_MAX, max(CACHE_BYTES_DEFAULT_MIN, memory // CACHE_MEMORY_SHARE))
    total = wanted or max(CACHE_BYTES_MIN, host_total // workers)
    return CacheBytes(records=total // 3, blocks=total - total // 3)
