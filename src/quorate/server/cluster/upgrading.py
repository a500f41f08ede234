"""Migrate a data directory from below `FEATURE_LEVEL_MIN`, when a node starts on it.

This version cannot run together with nodes of a lower level, so all nodes must be stopped first. A node that still
finds one of them running keeps its directory as it is, and can be started with the old release again.

1. Everything that could prevent the migration is checked, without writing.
2. identity.json gets the newest format, so every earlier release refuses the directory while it is half migrated.
3. A store of data format 1 is converted (`format_1`), and the cluster file is written with its migrated ring.
4. The ring and the vote in the store are migrated to `MIGRATING_LEVEL` (`compat.rings`), and the node starts.
5. A majority decides the next ring at `FEATURE_LEVEL_MIN`. Until then, `conflicts=none` buckets are unavailable.
6. identity.json gets the level of that ring (`server.process`).

Each step can be repeated. Until the last one, every start begins again with the first.
"""

import asyncio
import logging
import secrets
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

import msgspec

from quorate.adapters.transport.candidate import fetch_hello
from quorate.adapters.transport.candidate_proof import public_key
from quorate.adapters.transport.tls import PeerTls
from quorate.base.errors import CallerError, PeerError, StartupError
from quorate.base.feature_level import FEATURE_LEVEL_MIN, FIRST_LEVEL, UPGRADE_ADVICE
from quorate.compat.rings import misread_buckets
from quorate.metadata.plans.losses import format_bucket_names
from quorate.metadata.secrets import KEY_BYTES, node_id_of_key
from quorate.net.address import split_address
from quorate.net.framing import frame_header
from quorate.net.handshake import CANDIDATE, MAGIC, NONCE_BYTES, HandshakeRefused
from quorate.server.cluster import format_1
from quorate.server.cluster.cluster_file import ClusterFile, read_cluster_file, stored_cluster_file, write_cluster_file
from quorate.server.cluster.identity import determine_identity, given_cluster
from quorate.server.configuration import NodeConfiguration
from quorate.server.directory.data_directory import Candidate, DataDirectory
from quorate.server.network.certificates import peer_tls
from quorate.server.settings.own_addresses import with_derived_addresses

log = logging.getLogger("quorate.server")
PEERS_ASKED_MAX: Final = 32
PEER_TIMEOUT_S: Final = 2.0
_ANSWER_BYTES_MAX: Final = 4096
_DUMMY_NODE_ID: Final = "0" * 32


def needs_upgrade(directory: DataDirectory) -> bool:
    """True if `directory` holds a member whose feature level is too low, or whose migration was interrupted."""
    identity = directory.identity()
    return identity is not None and (identity.feature_level < FEATURE_LEVEL_MIN or format_1.holds_format_1(directory))


def upgrade_directory(configuration: NodeConfiguration, directory: DataDirectory, ask_peers: bool = True) -> None:
    """Migrate the locked `directory`, if its feature level is too low. Raises `StartupError`."""
    if directory.identity() is None:
        check_newcomer(configuration)
        _upgrade_candidate(directory)
        return
    if needs_upgrade(directory):
        _upgrade_member(configuration, directory, ask_peers)
    format_1.correct_secret(configuration, directory)


def check_upgrade(
    configuration: NodeConfiguration, directory: DataDirectory, ask_peers: bool = True
) -> format_1.Conversion | None:
    """Raise `StartupError` if the migration is not possible. Writes nothing, and returns the plan for a store of format
    1."""
    standing = determine_identity(with_derived_addresses(configuration, is_new=False), directory)
    conversion = format_1.plan(configuration, directory, standing) if format_1.holds_format_1(directory) else None
    cluster = standing.cluster if conversion is None else conversion.cluster
    peers = _peer_names_by_address(cluster, standing.identity.name) if ask_peers else {}
    # Skip the check for an unfinished plan if another member is already migrated, because the earlier release may then
    # lack the majority to finish the plan.
    if not _check_peer_levels(configuration, peers, cluster.cluster_id):
        _refuse_unsafe_plan(directory.cluster_path)
    return conversion


def check_newcomer(configuration: NodeConfiguration) -> None:
    """Raise `StartupError` if a node with an empty directory would join members that run at too low a feature level."""
    given = given_cluster(configuration)
    peers = {address: address for address in configuration.join}
    if given is not None and _has_lower_level(Path(configuration.cluster)):
        peers |= _peer_names_by_address(given, configuration.name)
    _check_peer_levels(configuration, peers, "" if given is None else given.cluster_id)


def _upgrade_member(configuration: NodeConfiguration, directory: DataDirectory, ask_peers: bool) -> None:
    conversion = check_upgrade(configuration, directory, ask_peers)
    identity = directory.identity()
    assert identity is not None
    log.info("migrating %s to feature level %d; earlier releases cannot open it", directory.path, FEATURE_LEVEL_MIN)
    directory.reassign(identity)
    if conversion is not None:
        format_1.convert(directory, conversion)
    elif (cluster := read_cluster_file(directory.cluster_path)) is not None:
        write_cluster_file(directory.cluster_path, cluster)


def _upgrade_candidate(directory: DataDirectory) -> None:
    """Replace the old-style id of a waiting node with an id that is derived from a key.

    If its old id was already accepted, the members transfer that identity, as they do for a member that has lost its
    disk.
    """
    candidate = directory.candidate()
    if candidate is not None and not candidate.key:
        key = secrets.token_hex(KEY_BYTES)
        directory.save_candidate(Candidate(node_id_of_key(public_key(key)), candidate.name, key))


def _has_lower_level(path: Path) -> bool:
    stored = stored_cluster_file(path)
    return stored is not None and stored.feature_level < FEATURE_LEVEL_MIN


def _peer_names_by_address(cluster: ClusterFile, own_name: str) -> dict[str, str]:
    """The names of the other members, by their peer addresses."""
    return {member.peer_address: member.name for member in cluster.ring.members if member.name != own_name}


def _check_peer_levels(configuration: NodeConfiguration, peers: Mapping[str, str], cluster_id: str) -> bool:
    """Return True if any of `peers` (address → name) is running. Raises `StartupError` if one is too old."""
    levels = levels_at(list(peers), cluster_id, peer_tls(configuration)) if peers else {}
    if lower := [peers[address] for address, level in levels.items() if level < FEATURE_LEVEL_MIN]:
        raise StartupError(
            f"an earlier release still runs on {', '.join(lower)}, at feature level {min(levels.values())}, and this "
            f"version needs level {FEATURE_LEVEL_MIN}. {UPGRADE_ADVICE}. {configuration.data} is unchanged"
        )
    return bool(levels)


def _refuse_unsafe_plan(path: Path) -> None:
    """Raise `StartupError` if the cluster stopped during a change of regions that this version would misread."""
    stored = stored_cluster_file(path)
    if stored is None or stored.has_format_1 or not stored.decided:
        return
    if buckets := misread_buckets(stored.decided_ring()):
        raise StartupError(
            f"the cluster was stopped during a change of its regions, and this version would read "
            f"{format_bucket_names(buckets)} from the wrong regions. Start all nodes with their previous release. When "
            f"`quorate transfers` shows no change, upgrade again. {path.parent} is unchanged"
        )


def levels_at(addresses: Sequence[str], cluster_id: str, tls: PeerTls) -> dict[str, int]:
    """Return the feature level of each member of `cluster_id` (any cluster if empty) at `addresses`. This blocks.

    The answers are not authenticated. That is safe, because they only decide whether to refuse a start with advice. The
    handshake keeps old and new nodes apart in any case.
    """
    asked = addresses[:PEERS_ASKED_MAX]

    async def ask_all() -> list[int | None]:
        return await asyncio.gather(*(_ask_feature_level(address, cluster_id, tls) for address in asked))

    return {address: level for address, level in zip(asked, asyncio.run(ask_all()), strict=True) if level is not None}


async def _ask_feature_level(address: str, cluster_id: str, tls: PeerTls) -> int | None:
    try:
        hello = await fetch_hello(address, _DUMMY_NODE_ID, tls)
    except HandshakeRefused, CallerError, TimeoutError:
        return None
    except OSError, PeerError:
        return FIRST_LEVEL if await _runs_first_release(address, cluster_id) else None
    return hello.level if hello.cluster_id and cluster_id in ("", hello.cluster_id) else None


async def _runs_first_release(address: str, cluster_id: str) -> bool:
    """True if the first release runs at `address`. It used no TLS, and answers a plain-text hello with its own."""
    hello = msgspec.msgpack.encode(
        [1, MAGIC, 1, 1, cluster_id, CANDIDATE, _DUMMY_NODE_ID, "upgrade", bytes(NONCE_BYTES)]
    )
    try:
        async with asyncio.timeout(PEER_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(*split_address(address))
            with closing(writer):
                writer.write(frame_header(len(hello), 0.0) + hello)
                answer = await reader.read(_ANSWER_BYTES_MAX)
    except OSError:
        return False
    # A member of another cluster answers with a refusal instead. Skip the first byte, which is the number of fields.
    return msgspec.msgpack.encode([1, MAGIC, 1, 1])[1:] in answer
