"""The calls with which `quorate backup` makes a node write its *part* of a backup: a copy of its own store.

`folder` is an S3 URL, or any path that the node's process may write, with a subfolder for each backup. A `wrapped_key`
is encrypted with the node's public key.
"""

from typing import Annotated, Final

from quorate.base.errors import CallerError
from quorate.interface.backups.backups import KEPT_BACKUPS_MAX, PAUSE_STAGES
from quorate.interface.calls.arguments import Argument, integer, one_of
from quorate.interface.calls.call import AdminCall
from quorate.interface.calls.need import Need
from quorate.interface.reports.node_report import HistoryReport
from quorate.interface.reports.reply import Admin

PATH_BYTES_MAX: Final = 4_096
BACKUP_ID_BYTES: Final = 16
KEY_ID_BYTES: Final = 8


def _parse_folder(word: bytes) -> str:
    if not 1 <= len(word) <= PATH_BYTES_MAX or b"\0" in word:
        raise CallerError(f"the folder's path must have 1 to {PATH_BYTES_MAX} bytes")
    return word.decode(errors="surrogateescape")


def _parse_backup_id(word: bytes) -> str:
    """The code that writes the backup's files checks the exact format."""
    if len(word) != BACKUP_ID_BYTES or not word.isalnum():
        raise CallerError("invalid backup id. An id is the backup's start time, such as 20261223T161500Z")
    return word.decode()


def _parse_digits(word: bytes) -> bytes:
    try:
        return bytes.fromhex(word.decode())
    except ValueError:
        raise CallerError("KEY takes hexadecimal digits. Use `quorate backup --key-file`") from None


Folder = Annotated[str, Argument(_parse_folder)]
BackupId = Annotated[str, Argument(_parse_backup_id)]
KeyId = Annotated[str, Argument(lambda word: _parse_digits(word).hex())]
WrappedKey = Annotated[bytes | None, Argument(_parse_digits, lambda key: key.hex().encode())]


class _BackupCall[R](AdminCall[R]):
    is_repeatable = may_be_relayed = True
    unserved = "this node keeps its data in memory, so it has no files to back up; use `quorate export`"


class PartStatus(Admin, frozen=True):
    """The progress of a node's latest part."""

    state: str
    """idle, writing, done or failed."""
    id: str = ""
    reason: str = ""
    total_bytes: int = 0
    done_bytes: int = 0
    copied_bytes: int = 0
    seconds: float = 0.0
    number: int = 0
    metadata: str = ""
    """The cluster's metadata in hexadecimal, once the part has ended."""
    pinned: bool = False
    """True once the store is copied, so that later writes cannot get into this part."""
    unfilled: list[int] = []
    """The partitions in which this node may lack writes."""
    receives_hints: bool = False

    @property
    def is_running(self) -> bool:
        return self.state == "writing"


class StartBackup(_BackupCall[PartStatus]):
    """Begin to write this node's part of a backup.

    `full` shares no files with earlier backups. With `region`, the backup covers only this node's region.
    """

    syntax = "KV.BACKUP START folder id [FULL] [REGION] [KEY wrapped_key]"
    folder: Folder
    id: BackupId
    full: bool = False
    region: bool = False
    wrapped_key: WrappedKey = None


class ShowBackup(_BackupCall[PartStatus]):
    """Show its progress. While it is being written, the reply is delayed briefly."""

    syntax = "KV.BACKUP STATUS"
    need = Need.ADMIN


class PublicKey(Admin, frozen=True):
    public_key: str


class ShowPublicKey(_BackupCall[PublicKey]):
    """Return the key with which to wrap a backup's key."""

    syntax = "KV.BACKUP PUBLICKEY"
    need = Need.ADMIN


class Encryption(Admin, frozen=True):
    encrypted: bool


class CheckEncrypted(_BackupCall[Encryption]):
    """Check whether this cluster's latest backup in a local folder is encrypted."""

    syntax = "KV.BACKUP ENCRYPTED folder"
    folder: Folder


class Pause(Admin, frozen=True):
    needed: bool
    """False if the cluster has no transactions to pause."""


class PauseTransactions(_BackupCall[Pause]):
    """Enter a stage of the pause of transactions."""

    syntax = "KV.BACKUP PAUSE stage"
    stage: Annotated[str, one_of("the stage", *PAUSE_STAGES)]


class RecordedBackup(Admin, frozen=True):
    last_backup_s: int


class RecordBackup(_BackupCall[RecordedBackup]):
    """Record that a backup is good: it has every acknowledged write."""

    syntax = "KV.BACKUP DONE id"
    id: BackupId


class PrunedBackups(Admin, frozen=True):
    removed: list[str]
    versioned: bool = False
    """True if the object store retains them as noncurrent versions."""


class PruneBackups(_BackupCall[PrunedBackups]):
    """Remove the backups before the latest good ones. `good_id` has just been made.

    Backups after `since_id` stay, and do not count. With `usable`, the new backup may lack writes of buckets that
    tolerate no lost host.
    """

    syntax = "KV.BACKUP PRUNE folder keep good_id [SINCE since_id] [USABLE]"
    folder: Folder
    keep: Annotated[int, integer("the number of backups to keep", 1, KEPT_BACKUPS_MAX)]
    good_id: BackupId
    since_id: BackupId = ""
    usable: bool = False


class HistoryStatus(Admin, frozen=True):
    history: HistoryReport | None


class ShowHistory(_BackupCall[HistoryStatus]):
    """Show the seconds that the history can restore."""

    syntax = "KV.BACKUP WINDOW"
    need = Need.ADMIN


class ShipHistory(_BackupCall[HistoryStatus]):
    """Begin to archive this node's latest changes."""

    syntax = "KV.BACKUP SHIP"
    need = Need.ADMIN


class StartHistory(_BackupCall[HistoryStatus]):
    """Have all nodes archive their changes. The history's key is derived from the backup key `key_id`."""

    syntax = "KV.BACKUP HISTORY ON folder [key_id] [wrapped_key]"
    is_repeatable = False
    folder: Folder
    key_id: KeyId = ""
    wrapped_key: WrappedKey = None

    def __post_init__(self) -> None:
        if len(self.key_id) != (0 if self.wrapped_key is None else 2 * KEY_ID_BYTES):
            raise CallerError("a history needs both a key's id and the key, or neither. Use `quorate backup --history`")


class StopHistory(_BackupCall[HistoryStatus]):
    """Stop archiving changes."""

    syntax = "KV.BACKUP HISTORY OFF"
    is_repeatable = False
