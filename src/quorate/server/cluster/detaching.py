"""Turns copies of all nodes into a separate cluster, for staging or a rehearsal.

A copy has the identity and secret of its original, so the original cluster refuses it. Detaching gives its directory a
new cluster id and secret, and its store a ring of that cluster. The id and secret are derived from the original's, so
each copy can be converted in place, and copies that are given the same name form one cluster.

An interrupted run can be repeated, because the identity is written last. The engine is closed without a sync, so a
store that may have lost writes stays marked as such (`adapters.storage.shutdown_marker`).
"""

import hashlib
from collections.abc import Mapping
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError, PeerError, StartupError
from quorate.base.feature_level import MIGRATING_LEVEL
from quorate.base.ports import Space
from quorate.compat.rings import migrated_ring
from quorate.metadata.contents import as_detached_cluster
from quorate.metadata.current_ring import LEDGER_KEY
from quorate.metadata.paxos.ledger import LedgerState, Memory
from quorate.node.admin.peers.known_incarnations import INCARNATIONS_KEY
from quorate.server.cluster.cluster_file import read_cluster_file, write_cluster_file
from quorate.server.cluster.upgrading import upgrade_directory
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import (
    DataDirectory,
    Identity,
    read_host_file,
    read_retirement,
    refuse_newer,
)
from quorate.storage.documents import add_checksum, load

_ID_DIGITS = 32


def detach_host(path: Path, name: str, peers: Mapping[str, str]) -> list[Identity]:
    """Like `detach`, for a directory that holds either one node or a host's workers."""
    folders = [one.parent for one in (*path.glob("identity.json"), *sorted(path.glob("*/identity.json")))]
    members = [folder for folder in folders if read_retirement(folder) is None]
    if read_host_file(path) is None or not members:
        return [detach(path, name, peers)]
    refuse_newer(path)
    with ExitStack() as stack:
        for folder in members:  # Change nothing if any worker is running.
            DataDirectory.open(folder).close()
        if path not in members:
            stack.enter_context(closing(DataDirectory.open(path)))
        identities = [detach(folder, name, peers) for folder in members]
        if path not in members:
            # A host that has founded its cluster also keeps the first ring, with the original's id and secret.
            (path / "cluster.json").unlink(missing_ok=True)
        for retired in set(folders) - set(members):
            (retired / "cluster.json").unlink(missing_ok=True)
        return identities


def detach(path: Path, name: str, peers: Mapping[str, str]) -> Identity:
    """Make the copied node in `path` a member of the cluster `name`; returns its new identity.

    `peers` maps hosts or members to their new peer addresses, where those change. Raises `StartupError` if the
    directory holds no node or is in use, and `CallerError` if `peers` names an unknown member.
    """
    if not (path / "identity.json").exists():
        raise StartupError(f"{path} holds no node: name the data directory of a copied host or node")
    refuse_newer(path)
    # Migrate the copy if it has an old format, because its original may still run an earlier release.
    upgrade = partial(upgrade_directory, NodeConfiguration(data=str(path)), ask_peers=False)
    with closing(DataDirectory.open(path, prepare=upgrade)) as directory:
        identity, cluster = directory.identity(), read_cluster_file(directory.cluster_path)
        assert identity is not None
        if cluster is None:
            raise StartupError(f"{directory.cluster_path} is missing; copy it from another node's data directory")
        origin = cluster.copy_of or identity.cluster_id
        parts = ["quorate detach", origin, name, *(f"{member}={peers[member]}" for member in sorted(peers))]
        cluster_id = hashlib.sha256("\n".join(parts).encode()).hexdigest()[:_ID_DIGITS]
        if identity.cluster_id not in (origin, cluster_id):
            raise StartupError(
                f"the node in {path} has already been detached with another name or other addresses. Use the same "
                "options again, or start from a new copy"
            )
        if identity.engine != "memory":
            _convert_store(directory.store_path, cluster_id, peers)
        if cluster.cluster_id != cluster_id:
            converted = cluster.with_ring(as_detached_cluster(cluster.founding(), cluster_id, peers))
            write_cluster_file(directory.cluster_path, replace(converted, addresses=None, copy_of=origin))
        level = max(identity.feature_level, MIGRATING_LEVEL)
        identity = replace(identity, cluster_id=cluster_id, feature_level=level)
        directory.reassign(identity)
        return identity


def _convert_store(path: Path, cluster_id: str, peers: Mapping[str, str]) -> None:
    from quorate.adapters.storage.rocksdb import RocksDbEngine  # noqa: PLC0415 - slow, and needed only here

    engine = RocksDbEngine(path, lambda callback: callback())
    try:
        raw = load(engine, LEDGER_KEY)
        if raw is None:
            return
        ring = migrated_ring(msgspec.msgpack.decode(raw, type=LedgerState).ring)
        if ring.cluster_id != cluster_id:
            # Mark the Paxos votes as lost, so that each copy asks all others before it votes. The copies may be from
            # different moments, and have different rings.
            state = LedgerState(as_detached_cluster(ring, cluster_id, peers), Memory.LOST)
            document = add_checksum(msgspec.msgpack.encode(state))
            engine.write([(Space.META, LEDGER_KEY, document), (Space.META, INCARNATIONS_KEY, None)])
        engine.purge(Space.META)  # The copy must not contain the original's secrets.
    except PeerError as error:
        raise CallerError(f"the ring in {path} cannot be used: {error}") from error
    finally:
        engine.close()
