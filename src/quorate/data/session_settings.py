"""The settings of a session, which its forks inherit as a whole."""

from collections.abc import Callable
from typing import Final, NamedTuple

from msgspec import Struct

from quorate.base.admission.presence import ALWAYS_PRESENT, Presence
from quorate.interface.local_reads import Reader


class Options(NamedTuple):
    """The quorums and timeout that a client has chosen for a command. Zero selects the default."""

    r: int = 0
    w: int = 0
    strict: bool = False
    timeout_ms: int = 0


DEFAULTS: Final = Options()


def never() -> bool:
    return False


class Settings(Struct, frozen=True, kw_only=True):
    """How a command reads, writes and waits. `Session.adjust` changes them for one session and its later forks."""

    # The client.
    client: int = 0
    """The id of the Redis client, or 0."""
    presence: Presence = ALWAYS_PRESENT
    only_reads: bool = False
    """True if the command may stop once no reply can reach its client."""
    options: Options = DEFAULTS
    deadline_ms: float = 0.0
    """When the client's time limit ends on the monotonic clock, or 0 if it has set none."""
    script_is_late: Callable[[], bool] = never
    """Returns True once the running script has used up its time."""
    announces: bool = True
    """False if the session publishes no keyspace events, because other sessions have recorded its writes."""
    used_keys: dict[tuple[bytes, bytes], None] | None = None
    """Collects the keys that the command reads and writes, if it is sampled (`interface.reports.key_clients`)."""

    # Reads.
    local_reader: Reader | None = None
    """Set if the command only reads, and does so from copies: this region's, which may be old, or a snapshot's."""
    may_use_lease: bool = True
    """False if gets decide a transaction's outcome, and so must not rely on a leader's read lease."""
    reads_internally: bool = False
    """True if gets serve a transaction, which may repeat them. Its commands count their hits themselves."""

    # A commit that gets no answer ends as "unknown", unless that would do harm: a pop's element would be lost.
    resolve_ms: int = 0
    """How long a transaction keeps trying to learn the outcome of such a commit."""
    keeps_resolving: Callable[[], bool] = never
    """While this returns True, a transaction keeps asking even after `resolve_ms`. It releases its key locks first."""
    has_left: Callable[[], bool] = never
    """Returns True once the client of a pop or GETDEL has given up. The store then removes nothing for it."""
    commit_record_suffices: bool = False
    """True if a multi-key commit need not store its reply for retries, because the transaction's commit record shows
    the outcome for long enough."""

    lock_token: int = 0
    """The token of the lock that writes require (`target_locks`), or 0."""


USUAL: Final = Settings()
