"""Convert a data directory of format 1, as a step of its migration (`upgrading`). `compat.format_1` has the readers.

The store is converted in place, and the files that identify the old format are replaced last. If the process is killed
in between, the next start continues.

The upgrade derives the membership key from the cluster secret, and a node cannot tell by itself whether it was given
the right secret. So until the secret is first rotated, a node that starts with another secret adopts that one, as it
did in format 1.
"""

import contextlib
import logging
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from quorate.adapters.storage.atomic_files import sync_directory
from quorate.adapters.storage.shutdown_marker import Marker, read_marker, read_marker_fields, write_marker
from quorate.base.errors import PeerError, StartupError, StorageError
from quorate.base.ports import Engine, Space, Witness
from quorate.compat.format_1.ring import has_derived_key, with_secret
from quorate.compat.format_1.store import END, LEDGER_KEY, change_stored_rings, convert_store, ledger_of
from quorate.metadata.contents import decode_ring_value
from quorate.metadata.paxos.protocol import RingValue
from quorate.server.cluster.cluster_file import (
    ClusterFile,
    OwnAddresses,
    read_cluster_file,
    stored_cluster_file,
    write_cluster_file,
)
from quorate.server.cluster.identity import StartupIdentity, determine_identity, given_cluster
from quorate.server.configuration import NodeConfiguration, decode_secret
from quorate.server.directory.data_directory import DataDirectory, Identity
from quorate.server.directory.json_files import reason

PROGRESS_INTERVAL_S: Final = 10.0
_FORMAT_1_FILE_NAME: Final = "engine.reach"
"""A file that only stores of format 1 have."""

log = logging.getLogger("quorate.server")


class Conversion(NamedTuple):
    """The node's identity, new cluster file and secret, which `convert` needs."""

    identity: Identity
    cluster: ClusterFile
    """The node's cluster file after the upgrade."""
    secret: bytes


def holds_format_1(directory: DataDirectory) -> bool:
    """True if `directory` has data format 1, or its conversion was interrupted."""
    return _is_format_1_cluster_file(directory.cluster_path) or _has_old_store(directory)


def convert(directory: DataDirectory, upgrade: Conversion) -> None:
    """Convert the store and the cluster file in `directory` from data format 1. `upgrade` is the result of the function
    `plan`. Raises `StartupError`."""
    try:
        if _has_old_store(directory):
            _convert_store(directory.store_path, upgrade)
        write_cluster_file(directory.cluster_path, upgrade.cluster)
        if (directory.store_path / _FORMAT_1_FILE_NAME).exists():
            (directory.store_path / _FORMAT_1_FILE_NAME).unlink()
            sync_directory(directory.store_path)
    except (OSError, StorageError) as error:
        cause = reason(error) if isinstance(error, OSError) else error
        raise StartupError(f"the upgrade of {directory.path} stopped: {cause}. The next start continues it") from None
    log.info(
        "%s is upgraded. When all nodes run, use `quorate secret rotate`: until then the cluster secret is enough to "
        "act as a member",
        directory.path,
    )


def plan(configuration: NodeConfiguration, directory: DataDirectory, standing: StartupIdentity) -> Conversion:
    """Plan the conversion without writing anything. Raises `StartupError` if it is not possible."""
    identity, cluster = standing.identity, standing.cluster
    # Prefer the configured secret to the stored one, as the first release did. That release never stored a configured
    # secret.
    named = given_cluster(configuration) or read_cluster_file(directory.cluster_path) or cluster
    secret = configuration.secret or named.secret
    own = read_cluster_file(directory.cluster_path, secret)
    if own is not None and own.founding().position >= cluster.founding().position:
        cluster = replace(own, password=cluster.password, addresses=cluster.addresses)
    try:
        if _has_old_store(directory) and (ring := _stored_ring(directory, decode_secret(secret))) is not None:
            cluster = _with_ring(cluster, identity, ring)
    except (PeerError, StorageError, OSError) as error:
        raise StartupError(
            f"cannot upgrade {directory.path} from data format 1: {error}. It is unchanged. Start and stop the node "
            "with the release that wrote it, and try again. If that fails too, start this node with an empty "
            "directory and --cluster FILE: the other replicas fill it"
        ) from None
    return Conversion(identity, cluster, decode_secret(secret))


def correct_secret(configuration: NodeConfiguration, directory: DataDirectory) -> None:
    """Derive the membership key again if the upgrade derived it from a different secret than the node has now."""
    kept = read_cluster_file(directory.cluster_path)
    if kept is None or not _has_upgrade_key(kept):
        return
    before, secret = decode_secret(kept.secret), decode_secret(_intended_secret(configuration) or kept.secret)
    if secret == before:
        return
    determine_identity(
        configuration, directory
    )  # Run the start's checks now, because a refused start must change nothing.

    def corrected(value: RingValue) -> RingValue:
        return with_secret(value, secret) if has_derived_key(value, before) else value

    try:
        if kept.engine == "rocksdb" and _has_database(directory):
            with contextlib.closing(_open_engine(directory.store_path)) as engine:
                change_stored_rings(engine, corrected)
    except (OSError, StorageError, PeerError) as error:
        raise StartupError(f"cannot change the secret in {directory.path}: {error}") from None
    write_cluster_file(directory.cluster_path, kept.with_ring(corrected(kept.founding())))
    log.warning(
        "this node was last started with another secret, and uses the new one. All nodes need the same secret until "
        "you run `quorate secret rotate`"
    )


def _has_upgrade_key(cluster: ClusterFile) -> bool:
    """True if the membership key is still the one that the upgrade derived from the cluster secret."""
    return has_derived_key(cluster.founding(), decode_secret(cluster.secret))


def _intended_secret(configuration: NodeConfiguration) -> str:
    """Return the configured secret, or else the one in another upgraded member's cluster file, or else ""."""
    if configuration.secret:
        return configuration.secret
    given = given_cluster(configuration)
    if given is None or _is_format_1_cluster_file(Path(configuration.cluster)) or not _has_upgrade_key(given):
        return ""
    return given.secret


def _has_database(directory: DataDirectory) -> bool:
    database = directory.store_path / "rocksdb"
    return any(database.glob("CURRENT")) or any(database.glob("*.sst"))


def _open_engine(path: Path) -> Engine:
    from quorate.adapters.storage.rocksdb import RocksDbEngine  # noqa: PLC0415 - not needed for the memory engine

    return RocksDbEngine(path, lambda callback: callback())


def _is_format_1_cluster_file(path: Path) -> bool:
    stored = stored_cluster_file(path)
    return stored is not None and stored.has_format_1


def _has_old_store(directory: DataDirectory) -> bool:
    store = directory.store_path
    with contextlib.suppress(OSError):  # Opening the store will report the error.
        return (store / _FORMAT_1_FILE_NAME).exists() or (read_marker_fields(store) or {}).get("format") == 1
    return False


def _stored_ring(directory: DataDirectory, secret: bytes) -> RingValue | None:
    """Return the store's ring, converted to format 2. Also reads the whole store, to find any damage before the
    conversion begins."""
    from quorate.adapters.storage.snapshot import Snapshot  # noqa: PLC0415 - not needed for the memory engine

    database = directory.store_path / "rocksdb"
    if not _has_database(directory):
        return None
    with contextlib.closing(Snapshot(database, of_node=True)) as snapshot:
        stored = dict(snapshot.scan(Space.META, LEDGER_KEY, LEDGER_KEY + b"\0")).get(LEDGER_KEY)
        for space in Space:
            for _ in snapshot.scan(space, b"", END):
                pass
    ledger = ledger_of(stored, secret)
    needed = sum(file.stat().st_size for file in database.glob("*.sst"))
    if shutil.disk_usage(database).free < needed:
        raise StartupError(
            f"upgrading {directory.path} rewrites all records, and needs {needed} bytes of free space. It is "
            "unchanged. Free some space"
        )
    return None if ledger is None else ledger.ring


def _with_ring(cluster: ClusterFile, identity: Identity, ring: RingValue) -> ClusterFile:
    """Return `cluster` with the ring from the store, because format 1 never updated the ring in the cluster file."""
    if ring.cluster_id != identity.cluster_id:
        raise PeerError("its store and its identity.json belong to different clusters")
    members = {member.number: member for member in decode_ring_value(ring).ring.members}
    if identity.number not in members or ring.position < cluster.founding().position:
        return cluster
    before, now = cluster.ring.member(identity.number), members[identity.number]
    addresses = cluster.addresses
    if addresses is None and before != now:
        addresses = OwnAddresses(before.client_address, before.http_address, before.peer_address)
    return replace(cluster.with_ring(ring), addresses=addresses)


def _convert_store(path: Path, upgrade: Conversion) -> None:
    (path / _FORMAT_1_FILE_NAME).touch()  # This file flags the store as old until the upgrade is complete.
    sync_directory(path)
    _convert_marker(path)
    with contextlib.closing(_open_engine(path)) as engine:
        convert_store(
            engine, upgrade.identity.number, upgrade.secret, upgrade.cluster.grace_s * 1000, _make_progress_logger()
        )
    # A store without a high-water mark is normally suspected of being a restored copy, and its node may not vote. But
    # format 1 never wrote that mark, so let the node vote immediately.
    marker = read_marker(path)
    if marker is not None and marker.witness == Witness.SILENT:
        write_marker(path, replace(marker, witness=Witness.AGREES))


class _OldShutdownMarker(msgspec.Struct):
    state: str
    sequence: int
    suspect: bool


def _convert_marker(path: Path) -> None:
    """Convert the store's shutdown marker. After an unclean stop, the store counts as possibly missing writes."""
    fields = read_marker_fields(path)
    if fields is not None and fields.get("format") == 1:
        old = msgspec.convert(fields, _OldShutdownMarker)
        suspect = old.suspect or old.state != "closed"
        write_marker(path, Marker("closed", 0, 0, old.sequence, suspect, Witness.SILENT))


def _make_progress_logger() -> Callable[[int], None]:
    logged_s = time.monotonic()

    def report(count: int) -> None:
        nonlocal logged_s
        if time.monotonic() - logged_s >= PROGRESS_INTERVAL_S:
            logged_s = time.monotonic()
            log.info("%d records and hints are upgraded", count)

    return report
