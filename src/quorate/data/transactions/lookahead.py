"""Lets a script continue on speculative reads after it has used an unread key, to discover what else it needs.

Such a run never commits: the runner reads the missing keys, and starts again. If each run ended at its first missing
key, a script with a thousand undeclared keys would need a thousand runs.
"""

from collections.abc import Sequence
from typing import Final

from quorate.data.keys import Key
from quorate.data.session import Session, size_of
from quorate.data.workspaces.workspace import Workspace
from quorate.dynamo.requests import GetResult
from quorate.values.plain.results import get_result

_GUESSES_GROWTH_FACTOR: Final = 16
_ABSENT_KEY_RESULT: Final = get_result(None, 0, 0)


class Lookahead:
    """Supplies speculative values for the keys that one run lacks. `misses` counts the earlier runs that lacked keys.

    A miss is a key that `Workspace.load` cannot supply. In the first run, a miss ends the run, because usually only one
    key is missing. Later runs continue after a miss, and assume that a key without a local copy is absent. A wrong
    assumption can send the script down the wrong path, so the number of such assumptions starts small, and grows with
    each miss.
    """

    def __init__(self, workspace: Workspace, misses: int) -> None:
        self._workspace = workspace
        self._assumed_absent_left = _GUESSES_GROWTH_FACTOR**misses if misses else 0
        self._speculative_reads: dict[Key, GetResult] = {}
        self._speculative_bytes = 0
        self._scratch_workspace: Workspace | None = None
        self.has_missed_key = False

    def session_for[S: Session](self, session: S, keys: Sequence[Key]) -> S | None:
        """Return the session for a command on these keys, or None if the command must fail and wait for the next
        run."""
        workspace = self._workspace
        missing = [
            key for key in keys if key not in workspace.reads and (self.has_missed_key or not workspace.load(key))
        ]
        if not missing:
            return session
        if self.has_missed_key and not self._may_request(session, missing):
            return None
        self.has_missed_key = True
        workspace.lacks(missing)
        if self._assumed_absent_left <= 0 or len(workspace.missing_keys) > session.database.transaction_keys_max:
            return None
        database = session.database
        for key in keys:
            if (
                self._speculative_bytes + (self._scratch_workspace.string_bytes if self._scratch_workspace else 0)
                > database.transaction_bytes_max
            ):
                return None
            if key not in self._speculative_reads:
                self._speculative_reads[key] = workspace.reads.get(key) or self._read_speculatively(session, key)
        if self._scratch_workspace is None:
            database.workspaces += 1
            self._scratch_workspace = Workspace(
                database.store, self._speculative_reads, {}, workspace.wall_ms(), database.workspaces
            )
        return session.fork(self._scratch_workspace)

    def _may_request(self, session: Session, keys: Sequence[Key]) -> bool:
        """False if the runner would refuse these keys. They are then not requested, because the script may have reached
        them only through a wrong assumption, which must not fail the transaction."""
        workspace = self._workspace
        count = len(workspace.reads) + len(workspace.missing_keys) + len(keys)
        return count <= session.database.transaction_keys_max and all(map(session.is_consensus_key, keys))

    def _read_speculatively(self, session: Session, key: Key) -> GetResult:
        found = session.store.transactions().read_speculatively(key)
        self._assumed_absent_left -= found is None
        self._speculative_bytes += 0 if found is None else size_of(found)
        return found or _ABSENT_KEY_RESULT
