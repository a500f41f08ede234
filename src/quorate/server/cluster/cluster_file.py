"""The cluster file: a cluster's id, its secret, and the ring that a node starts with.

`quorate up` writes one when it creates a cluster. Each node keeps its own copy with its current ring, so a directory
can be restarted alone, and any member can be rebuilt from a copy. If the store also has a ring, the newer one applies.
The file holds secrets, and only its owner can read it.

A file is `new` until a node has served with it. An empty node with a file that is not new has lost its data, and must
not assume that the file lists all members.

A ring that consensus has decided is stored byte for byte (`decided`), because rings are identified by their digests and
encoding one again could change its digest (`metadata.paxos.protocol`). All nodes encode a new cluster's first ring
identically.
"""

import contextlib
import os
import secrets
from collections.abc import Sequence
from pathlib import Path

import msgspec

from quorate.base.errors import CallerError, PeerError, StartupError
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FIRST_LEVEL, LEVEL_0_13, MIGRATING_LEVEL
from quorate.base.limits import GRACE_AS_REDIS_MS, GRACE_DEFAULT_MS, PARTITIONS_DEFAULT
from quorate.base.members import Member
from quorate.compat.format_1.ring import converted_ring, founding_ring
from quorate.compat.rings import first_ring, migrated_ring
from quorate.dynamo.ring.buckets import (
    BucketTable,
    Conflicts,
    Durability,
    PlacementMode,
    copies_for,
)
from quorate.dynamo.ring.pins import Pins
from quorate.dynamo.ring.ring import Ring
from quorate.dynamo.ring.transition import side_of, staged
from quorate.metadata.contents import ClusterMetadata, decode_ring_value, encode_metadata
from quorate.metadata.default_settings import founding_presets
from quorate.metadata.paxos.protocol import RingValue
from quorate.metadata.placement.create import create_ring
from quorate.metadata.placement.pinning import with_first_pins
from quorate.metadata.plans.succession import count_hosts
from quorate.metadata.redis_settings import RedisSettings
from quorate.metadata.secrets import ClusterSecret, newest_secret
from quorate.server.configuration import EngineName, NodeConfiguration, check_as_redis, decode_secret
from quorate.server.directory.json_files import raise_os_errors_as, read_as, write_document

SECRET_BYTES = 32
_OWNER_ONLY_MODE = 0o600
_decode_ring_value = msgspec.msgpack.Decoder(RingValue).decode


class OwnAddresses(msgspec.Struct, frozen=True):
    """The addresses (host:port) at which clients and other nodes reach a node."""

    client: str
    http: str
    peer: str


class ClusterFile(msgspec.Struct, frozen=True):
    """Everything that a node must know about its cluster before it contacts other nodes."""

    secret: str
    """The secret that new nodes need to ask to join: hexadecimal digits, or the configured text."""
    password: str
    """The password of the user `default`, or empty if clients need none."""
    engine: EngineName
    ring: Ring
    """The newest ring that the writer of this file knew, or version 1 in a new cluster."""
    grace_s: int = GRACE_DEFAULT_MS // 1000
    """How long tombstones are kept, in seconds. It never changes, and is the same on all nodes."""
    decided: str = ""
    """The exact bytes of `ring` as consensus decided it (a msgpack `RingValue` in hexadecimal). Empty in a new
    cluster."""
    addresses: OwnAddresses | None = None
    """In a node's own copy: its last addresses, if they differ from those in `ring`."""
    copy_of: str = ""
    """The id of the cluster that this one was copied from (see `detaching`)."""
    new: bool = False
    """True until any node has served clients with this file."""
    membership_key: str = ""
    """The key with which members authenticate each other. Unlike `secret`, it is not given to waiting nodes."""
    feature_level: int = FIRST_LEVEL
    """The feature level of `ring`. Programs that do not support it refuse the file."""
    conflicts: Conflicts | msgspec.UnsetType = msgspec.UNSET
    """The default `conflicts` mode in a new cluster's first ring. For later rings, it is stored in `decided`."""
    placement: PlacementMode | msgspec.UnsetType = msgspec.UNSET
    """The default placement in the ring of a new cluster."""
    as_redis: bool | msgspec.UnsetType = msgspec.UNSET
    """True if a new cluster presents itself as one Redis server."""
    pins: Pins | msgspec.UnsetType = msgspec.UNSET
    """Where a new cluster stores its buckets with `placement=together`."""
    durability: Durability | msgspec.UnsetType = msgspec.UNSET
    """The default `durability` in a new cluster's first ring, if it is not the usual one."""

    @property
    def cluster_id(self) -> str:
        return self.ring.cluster_id

    @property
    def has_format_1(self) -> bool:
        """True if the first release wrote this file. `read_cluster_file` migrates such a file in memory."""
        return not self.membership_key

    def founding(self) -> RingValue:
        """Return the ring that a node starts with, in its consensus form. Raises `StartupError` if it is invalid."""
        try:
            if self.decided:
                value = self.decided_ring()
                decode_ring_value(value)
                return value
            return encode_metadata(self.first_metadata().founded_at(self.feature_level), forced=0)
        except (ValueError, RecursionError, PeerError, CallerError) as error:
            raise StartupError(f"the cluster file's ring cannot be used: {error}") from None

    def decided_ring(self) -> RingValue:
        """Decode the field `decided`, without validating the ring in it. Raises `ValueError`."""
        return _decode_ring_value(bytes.fromhex(self.decided))

    def first_metadata(self) -> ClusterMetadata:
        # Make the unusual `grace` a property, so that `bucket show` reports it and backups carry it.
        grace = self.grace_s if self.as_redis and self.feature_level >= LEVEL_0_13 else None
        presets = founding_presets(self.feature_level, self.as_redis is True)
        defaults = msgspec.structs.replace(
            presets,
            conflicts=self.conflicts or None,
            placement=self.placement or None,
            grace=grace,
            durability=self.durability or presets.durability,
        )
        buckets = BucketTable(copies_for(count_hosts(self.ring.members)), defaults, pins=self.pins)
        redis = RedisSettings(as_redis=True) if self.as_redis else msgspec.UNSET
        secret = ClusterSecret(self.secret, self.membership_key)
        return ClusterMetadata(staged(self.ring), buckets, secrets=[secret], used_redis=redis)

    def member_named(self, name: str) -> Member:
        for member in self.ring.members:
            if member.name == name:
                return member
        known = ", ".join(member.name for member in self.ring.members)
        raise StartupError(
            f"the cluster file has no node named '{name}', only {known}. If '{name}' was a member and lost its disk, "
            "name the cluster.json in the data directory of a node that has run since it joined. A new node joins a "
            "running cluster: add --join HOST:PORT, the peer address of a member"
        )

    def with_ring(self, value: RingValue) -> ClusterFile:
        """Return this file updated to the ring `value`. Raises `PeerError` if `value` is not a valid ring."""
        if value == self.founding():
            return msgspec.structs.replace(self, new=False)
        joined = joined_cluster(self.password, self.engine, value, self.grace_s)
        return msgspec.structs.replace(joined, addresses=self.addresses, copy_of=self.copy_of)


def joined_cluster(password: str, engine: EngineName, value: RingValue, grace_s: int) -> ClusterFile:
    """Return the cluster file of a node that has joined with the ring `value`. Raises `PeerError` if that is
    invalid."""
    metadata = decode_ring_value(value)
    ring, secret = metadata.ring, newest_secret(metadata.secrets)
    if secret is None:
        raise PeerError("the ring has no secrets")
    return ClusterFile(
        secret.secret,
        password,
        engine,
        Ring(ring.cluster_id, ring.version, ring.members, ring.owners, ring.further),
        grace_s,
        decided=msgspec.msgpack.encode(value).hex(),
        membership_key=secret.membership_key,
        feature_level=metadata.level,
    )


def found_cluster(cluster_id: str, members: Sequence[Member], settings: NodeConfiguration) -> ClusterFile:
    """Return the file of a new cluster of `members`. Settings that are 0 or empty get defaults, or a random secret.

    Raises `StartupError` if these members cannot form a cluster.
    """
    partitions, conflicts, as_redis = settings.partitions, settings.conflicts, settings.as_redis
    check_as_redis(as_redis, conflicts)
    try:
        n = copies_for(count_hosts(members))
        ring = create_ring(cluster_id, members, partitions or PARTITIONS_DEFAULT, n)
    except CallerError as error:
        raise StartupError(f"cannot create a cluster: {error}") from None
    return ClusterFile(
        settings.secret or secrets.token_hex(SECRET_BYTES),
        settings.password,
        settings.engine or "rocksdb",
        ring,
        settings.grace_s or (GRACE_AS_REDIS_MS if as_redis else GRACE_DEFAULT_MS) // 1000,
        new=True,
        membership_key=secrets.token_hex(SECRET_BYTES),
        feature_level=FEATURE_LEVEL_MAX,
        conflicts="none" if as_redis else conflicts or msgspec.UNSET,
        placement="together" if as_redis else msgspec.UNSET,
        as_redis=as_redis or msgspec.UNSET,
        pins=with_first_pins(BucketTable(n), side_of(ring), as_redis).pins,
    )


def write_cluster_file(path: Path, cluster: ClusterFile) -> None:
    """Replace the cluster file at `path` atomically. Raises `StartupError`, and then leaves the old file intact."""
    with raise_os_errors_as(StartupError, f"cannot write the cluster file {path}"):
        path.parent.mkdir(parents=True, exist_ok=True)
        write_document(path, cluster, cluster.feature_level)


def mark_served(path: Path) -> None:
    """Clear the `new` flag of the cluster file at `path`. If the write fails, the next start tries again."""
    with contextlib.suppress(StartupError):
        cluster = read_cluster_file(path)
        if cluster is not None and cluster.new:
            write_cluster_file(path, msgspec.structs.replace(cluster, new=False))


def copy_secrets_into(path: Path, newer: ClusterFile) -> None:
    """Copy the secrets of the `newer` file into the cluster file at `path`. Raises `StartupError`."""
    cluster = read_cluster_file(path)
    if cluster is not None and cluster.membership_key != newer.membership_key:
        changes = {"secret": newer.secret, "membership_key": newer.membership_key}
        if cluster.decided:
            value, pair = cluster.founding(), ClusterSecret(newer.secret, newer.membership_key)
            value = encode_metadata(msgspec.structs.replace(decode_ring_value(value), secrets=[pair]), value.forced)
            changes["decided"] = msgspec.msgpack.encode(value).hex()
        write_cluster_file(path, msgspec.structs.replace(cluster, **changes))


def read_cluster_file(path: Path, secret: str = "") -> ClusterFile | None:
    """The cluster file at `path`, None if there is none; raises `StartupError` if it is damaged.

    A file of a lower feature level is migrated in memory. That needs the configured `secret`, because in data format 1
    it took precedence over the secret in the file.
    """
    cluster = stored_cluster_file(path)
    if cluster is None:
        return None
    # A file that was copied by hand may be readable by others, so make it private again.
    if path.stat().st_mode & 0o077 and os.access(path, os.W_OK):
        path.chmod(_OWNER_ONLY_MODE)
    return cluster if cluster.feature_level >= MIGRATING_LEVEL else _migrate_file(path, cluster, secret)


def stored_cluster_file(path: Path) -> ClusterFile | None:
    """The cluster file at `path` as it was written, at any feature level. Raises `StartupError` if it is damaged."""
    remedy = "restore it from a copy: every node keeps one in its data directory"
    return read_as(path, ClusterFile, "the cluster file", remedy)


def _migrate_file(path: Path, old: ClusterFile, secret: str) -> ClusterFile:
    try:
        if old.has_format_1:
            key = decode_secret(secret or old.secret)
            value = converted_ring(old.decided_ring(), key) if old.decided else founding_ring(old.ring, key)
        else:
            stored = old.decided_ring() if old.decided else first_ring(old.first_metadata(), old.feature_level)
            value = migrated_ring(stored)
        cluster = joined_cluster(old.password, old.engine, value, old.grace_s)
    except (ValueError, RecursionError, PeerError, CallerError) as error:
        raise StartupError(f"the ring in the cluster file {path} cannot be used: {error}") from None
    kept = {name: getattr(old, name) for name in ("addresses", "copy_of", "new", "conflicts", "placement")}
    return msgspec.structs.replace(cluster, **kept)
