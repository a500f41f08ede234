"""Copies batches of keys from Quorate to one shard of Redis, and compares them."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from quorate.base.errors import CallerError
from quorate.cli.import_export.copies import NO_VALUE, State
from quorate.cli.import_export.redis import contents
from quorate.cli.import_export.redis.contents import KeyContent
from quorate.cli.import_export.redis.copier import Retrier, WritePipeline
from quorate.cli.import_export.redis.export_journal import Copies
from quorate.cli.import_export.redis.servers import Command, KeyRefused, Server
from quorate.cli.import_export.redis.source import Shard, redis_time_ms
from quorate.cli.import_export.redis.states import read_states, state_of

NOT_OWN_REASON = "Redis has a different value, which this export did not write. To replace it, add --overwrite"
_STILL_DIFFERS_REASON = "the key differs after it was copied again. Stop the clients that write it, and export again"
_ARGUMENT_OVERHEAD_BYTES = 64
"""A generous estimate of the memory that Redis needs for a member, apart from its bytes."""


class Comparison(NamedTuple):
    updated: int
    """The number of copies that were replaced or deleted."""
    reasons: dict[bytes, str]
    """For each key that still differs, the reason."""


@dataclass
class ExportCopier:
    quorate: Server
    shard: Shard
    copies: Copies
    retrier: Retrier
    overwrites: bool
    takes_latest_sibling: bool

    def absent_keys(self, server: Server, keys: list[bytes]) -> list[bytes]:
        def ask() -> list[bytes]:
            replies = server.pipeline_commands((b"EXISTS", key) for key in keys)
            return [key for key, reply in zip(keys, replies, strict=True) if not server.raise_if_error(reply)]

        return self.retrier.request(ask)

    def copy_missing(self, keys: list[bytes]) -> int:
        """Copy those `keys` that Redis lacks, and return how many were copied. `reconcile` reports the refused ones."""
        missing = self.absent_keys(self.shard.server, keys)
        return len(missing) - len(self._replace(missing)[1])

    def matching_keys(self, originals: list[KeyContent]) -> list[bytes]:
        """Return the keys of those `originals` that Redis holds exactly."""
        known = {content.key: state for content in originals if (state := state_of(content)).digest}
        found = self._states(self._read_redis, list(known))
        keys = [key for key in known if found[key] == known[key]]
        self._record({key: found[key] for key in keys if self._is_own(key, found[key])})
        return keys

    def _is_own(self, key: bytes, copy: State) -> bool:
        """True if the export may replace `copy`. Hash fields that have expired since it was written are no change."""
        if self.overwrites or copy == NO_VALUE or self.copies.is_own(key, copy.fingerprint):
            return True
        for expiry_ms, share in self.copies.expiring(key):
            copy = copy._replace(digest=copy.digest + share)
            if self.copies.is_own(key, copy.fingerprint):
                # If their time has not come, a client has deleted these fields.
                return expiry_ms <= self.retrier.request(partial(redis_time_ms, self.shard.server))
        return False

    def reconcile(self, keys: list[bytes]) -> Comparison:
        """Compare `keys`, and replace or delete the copies that differ, where that is allowed."""
        originals = self._states(self._read_quorate, keys)
        found = self._states(self._read_redis, keys)
        reasons = {}
        outdated = []
        current: dict[bytes, State] = {}
        for key, copy in found.items():
            is_own = self._is_own(key, copy)
            if originals[key].refusal:
                reasons[key] = originals[key].refusal
            elif originals[key] == copy:
                current |= {key: copy} if is_own else {}
            elif is_own:
                outdated.append(key)
            else:
                reasons[key] = NOT_OWN_REASON
        self._record(current)
        written, refused = self._replace(outdated)
        # Read both sides again, because a key may have changed or expired since the first read.
        doubtful = [key for key in outdated if key not in refused and written[key] != originals[key]]
        originals = self._states(self._read_quorate, doubtful)
        found = self._states(self._read_redis, doubtful)
        refused |= {key: found[key].refusal or _STILL_DIFFERS_REASON for key in found if found[key] != originals[key]}
        return Comparison(len(outdated) - len(refused), reasons | refused)

    def _replace(self, keys: list[bytes]) -> tuple[dict[bytes, State], dict[bytes, str]]:
        """Copy `keys`. Return what Redis holds afterwards, and the reason for each refused key."""

        def write(left: list[bytes], reasons: dict[bytes, str]) -> None:
            WritePipeline(self.shard.server, self._check_room).replace_keys(self._read_quorate(left), reasons)

        self.copies.record(dict.fromkeys(keys))
        try:
            reasons = self.retrier.for_keys(keys, write)
        except CallerError:
            # Release the names that were not written, because a client may use them before the next run.
            self.shard.server.close()
            self.copies.remove(self.absent_keys(self.shard.server, keys))
            raise
        written = self._states(self._read_redis, keys)
        self._record(written)
        return written, {key: reason for key, reason in reasons.items() if reason}

    def _record(self, states: dict[bytes, State]) -> None:
        self.copies.record(
            {key: state.fingerprint for key, state in states.items() if state.digest},
            {key: state.expiring for key, state in states.items() if state.expiring},
        )
        self.copies.remove([key for key, state in states.items() if state == NO_VALUE])

    def _check_room(self, commands: list[Command]) -> None:
        """Stop before Redis would evict keys for `commands`, which it holds both in its input buffer and as data."""
        server = self.shard.server
        size_bytes = sum(2 * sum(map(len, command)) + _ARGUMENT_OVERHEAD_BYTES * len(command) for command in commands)
        if size_bytes > self.shard.health.check(server).element_bytes_max:
            raise CallerError(f"{server.name} is nearly full, and would evict keys. Raise its maxmemory, and run again")

    def _read_quorate(self, keys: list[bytes]) -> Iterator[KeyContent]:
        for content in contents.read_for_redis(self.quorate, self.takes_latest_sibling, keys):
            yield content._replace(commands=map(self._check_supported, content.commands))

    def _check_supported(self, command: Command) -> Command:
        if command[0] == b"HPEXPIREAT" and not self.shard.has_field_ttls:
            raise KeyRefused("this Redis cannot hold TTLs of hash fields. Use Redis 7.4 or later")
        return command

    def _read_redis(self, keys: list[bytes]) -> Iterator[KeyContent]:
        return contents.read_keys(self.shard, keys)

    def _states(self, read: Callable[[list[bytes]], Iterator[KeyContent]], keys: list[bytes]) -> dict[bytes, State]:
        return self.retrier.for_keys(keys, partial(read_states, read))
