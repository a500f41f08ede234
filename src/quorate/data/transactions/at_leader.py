"""Runs a transaction directly at the leader of its keys' replica group (`node.consistent.groups.programs`).

An operation runs on the leader's open keys from start to end, like a plain function. If it would have to wait, the
leader declines. `outbox` sends transactions here.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from quorate.base.errors import CallerError, StorageError
from quorate.base.failure import Failure
from quorate.base.steps import WouldWait, run_synchronously
from quorate.data.failures import Failed
from quorate.data.keys import Key
from quorate.data.run_command import failure_of
from quorate.data.session import Operation
from quorate.data.workspaces.operations import Done
from quorate.data.workspaces.publications import Effect
from quorate.data.workspaces.workspace import RerunState, Workspace
from quorate.dynamo.requests import GetRequest, GetResult
from quorate.interface.store import KeyStore
from quorate.values.collections.open_value import OpenValue
from quorate.values.pages.page_set import PageSet
from quorate.values.requests import ChangeElements, DataWrite
from quorate.values.transactions.protocol import LeaderKeys


class _LeaderReads(Mapping[Key, GetResult]):
    """The reads of a transaction that runs at the leader. This mapping claims to contain every key, because the leader
    loads each key on first use."""

    def __init__(self, keys: LeaderKeys) -> None:
        self._keys = keys

    def __contains__(self, key: object) -> bool:
        return True

    def __getitem__(self, key: Key) -> GetResult:
        found = self._keys.get(key)
        if isinstance(found, Failure):
            raise Failed(found)
        return found

    def __iter__(self) -> Iterator[Key]:
        return iter(())

    def __len__(self) -> int:
        return 0


class _Savepoint:
    __slots__ = ("_effects", "_effects_before", "_keys", "_savepoint")

    def __init__(self, keys: LeaderKeys, effects: list[Effect]) -> None:
        self._keys = keys
        self._savepoint = keys.savepoint()
        self._effects = effects
        self._effects_before = len(effects)

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is not None:
            self._keys.roll_back(self._savepoint)
            del self._effects[self._effects_before :]


class LeaderWorkspace(Workspace):
    """A workspace that keeps no private copies: each put directly changes the record that the leader will replicate."""

    at_leader = True

    def __init__(self, store: KeyStore, keys: LeaderKeys, random: Callable[[], float]) -> None:
        super().__init__(store, _LeaderReads(keys), {}, keys.wall_ms(), 0, RerunState(random))
        self._keys = keys

    def begin_program(self) -> None:
        self.after_commit.clear()
        self.missing_listings.clear()
        self.missing_pages.clear()

    def outcome[S, A, T](self, run: Callable[[S, A], Operation[T]], session: S, argument: A) -> T | Failure:
        """Run an operation, and return its result. If it fails, undo its writes, and return the failure."""
        savepoint = self._keys.savepoint()
        effects_before = len(self.after_commit)
        try:
            operation: Any = run(session, argument)
            result: T = operation.value if isinstance(operation, Done) else run_synchronously(operation)
            return result
        except Failed as error:
            failure = error.failure
        except CallerError as error:
            failure = failure_of(error)
        except StorageError, WouldWait:  # Only the client's node can pause, or wait for a missing page.
            failure = self._keys.decline()
        self._keys.roll_back(savepoint)
        del self.after_commit[effects_before:]
        return failure

    def apply(self, request: GetRequest | DataWrite) -> Any:
        if type(request) is not GetRequest:
            return self._keys.put(request)
        return self._keys.get((request.bucket, request.key))

    def expect(self, keys: Sequence[Key]) -> None:
        self._keys.expect(keys)

    def get_all(self, keys: Sequence[Key]) -> list[GetResult] | Failure:
        return self._keys.get_all(keys)

    def count_read(self, key: Key) -> None:
        self._keys.count_read(key)

    def open_value(self, key: Key) -> OpenValue | None:
        return self._keys.open_value(key)

    def preparing(self, request: ChangeElements) -> Iterator[object]:
        return iter(())

    def savepoint(self) -> _Savepoint:
        return _Savepoint(self._keys, self.after_commit)

    def pages(self, bucket: bytes, key: bytes) -> PageSet:
        return self._keys.pages((bucket, key))
