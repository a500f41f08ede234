"""Encrypts and decrypts the descriptions of a backup's parts.

An encrypted part is stored as its *outline*, with the whole description encrypted in the field `sealed`. The outline
has what `backup list` and --keep need, so they work without a key, and across a change of key. It shows the ring, the
quorums in use, and the files' names and sizes. It has no name of a bucket or user, and no checksum of plaintext.

A restore trusts only the decrypted description. That names its backup and node, and has the random context of each
file, so no part or file can replace another.
"""

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.server.backups.encryption import BackupKey, NotAuthentic, require_library
from quorate.server.backups.parts import Backup, Part, Sealed, StoredFile


def seal_part(part: Part, key: BackupKey) -> Part:
    replication = msgspec.msgpack.encode(part.replication().with_names(key.pseudonym))
    description = b"".join(key.encrypt([msgspec.msgpack.encode(part)], b"part " + replication))
    return replace(_outline(part), sealed=Sealed(key.id, replication, description))


def unseal_part(stored: Part, key: BackupKey) -> Part:
    """Return the whole description of a part. Raises `NotAuthentic`."""
    sealed = stored.sealed
    if sealed is msgspec.UNSET or sealed.key_id != key.id:
        raise NotAuthentic("it is not encrypted with the backup's key")
    description = b"".join(key.decrypt([sealed.description], b"part " + sealed.replication))
    part = msgspec.msgpack.decode(description, type=Part)
    if replace(_outline(part), sealed=sealed) != stored:
        raise NotAuthentic("it was changed after it was encrypted")
    return part


def unseal_backup(backup: Backup, keys: Sequence[BackupKey]) -> None:
    """Decrypt the descriptions of the parts, and exclude those that are not authentic. Does nothing if `backup` is not
    encrypted. Raises `CallerError` if its key is not among `keys`."""
    if backup.key_id is None:
        return
    require_library()
    used = {part.key_id for part in backup.parts.values()}
    key = next((one for one in reversed(keys) if one.id in used), None)
    if key is None:
        given = f", but the key file has only {', '.join(one.id for one in keys)}" if keys else ""
        raise CallerError(
            f"backup {backup.id} is encrypted with key {backup.key_id}{given}. Name a file that has this key with "
            "--key-file"
        )
    backup.key = key
    for node, stored in list(backup.parts.items()):
        try:
            backup.parts[node] = unseal_part(stored, key)
        except NotAuthentic as error:
            backup.exclude(node, f"its list of files is damaged: {error}")
            continue
        if stored.backup != backup.id:
            backup.exclude(node, f"it belongs to backup {stored.backup}")


def _outline(part: Part) -> Part:
    """Copy the public fields one by one, so that a new field is secret by default."""
    return Part(
        backup=part.backup,
        cluster_id=part.cluster_id,
        node=part.node,
        number=part.number,
        at=part.at,
        software=part.software,
        members=part.members,
        metadata="",
        unfilled=part.unfilled,
        receives_hints=part.receives_hints,
        epochs=0,
        files=[StoredFile(file.name, file.size_bytes, "", file.uploaded_in) for file in part.files],
        feature_level=part.feature_level,
        history=part.history,
    )
