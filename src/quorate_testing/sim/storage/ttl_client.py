"""A simulated client that extends, shortens and removes TTLs while other clients write.

It writes no values, so it must not affect the checks of the writers. An acknowledged change of a TTL must last as long
as the value does (check "life").
"""

from typing import Final

from quorate.base.keyspace import split_storage_key
from quorate.dynamo.versions.kinds import (
    ttl_changes,
)
from quorate.dynamo.versions.record import Dot, Record, Sibling
from quorate.interface.store import ExpiryRequest, ExpiryResult
from quorate_testing.sim.base.history import History, LifetimeEntry, Violation, WriteEntry
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.storage.dispatcher import Attempt, Dispatcher, Request, Result

TTL_MAX_MS: Final = 20_000
RECENT_WRITES: Final = 100
THINK_TIME_MEAN_MS: Final = 120.0


class TtlClient:
    """Changes the TTLs of hot and recently written keys, one request at a time."""

    def __init__(self, number: int, workload: Dispatcher, rng: SeededRng) -> None:
        self.number = number
        self.rng = rng
        self._workload = workload
        self.resting = False
        """True while the client is paused."""

    def schedule_request(self) -> None:
        self._workload.cluster.loop.after_ms(20 + self.rng.exponential(THINK_TIME_MEAN_MS), self._send_request)

    def _send_request(self) -> None:
        workload, rng = self._workload, self.rng
        self.resting = workload.resting
        if not workload.issuing or self.resting:
            return
        node = workload.choose_node(self.number, rng)
        ttl_ms = 0 if rng.chance(0.3) else 500 + rng.below(TTL_MAX_MS)
        expiry_ms = workload.cluster.machines[node].clock.wall_ms() + ttl_ms if ttl_ms else 0
        bucket = rng.choice(workload.buckets)
        key = rng.choice(workload.keys)
        recent = [split_storage_key(write.storage_key)[1:] for write in workload.history.writes[-RECENT_WRITES:]]
        # Only a cold key rests long enough to be deleted by a replica that has missed this change.
        if (cold := [name for name in recent if name[1] not in workload.keys]) and rng.chance(0.5):
            bucket, key = rng.choice(cold)
        workload.send(self, node, ExpiryRequest(bucket, key, expiry_ms, 300 + rng.below(700)), None)

    def on_answer(
        self,
        attempt: Attempt | None,
        request: Request,
        entry: WriteEntry | None,
        result: Result | None,
        invoked_us: int,
    ) -> None:
        workload = self._workload
        assert isinstance(request, ExpiryRequest)
        if isinstance(result, ExpiryResult):
            key = workload.cluster.locate(request.bucket, request.key)
            changed = least_change_counts(result.siblings, request.expiry_ms)
            workload.history.lifetimes.append(LifetimeEntry(key, invoked_us, request.expiry_ms, changed))
        workload.count("lifetime ok" if isinstance(result, ExpiryResult) else "lifetime unanswered")
        self.schedule_request()


def least_change_counts(shown: list[Sibling], expiry_ms: int) -> dict[Dot, int]:
    """Return the least count of TTL changes that each value must have, after a change to `expiry_ms` has `shown` it."""
    counts = {}
    for place, sibling in enumerate(shown):
        # A read may show a value with the TTL and the count of a later one, which it must not outlive.
        may_be_capped = any(
            one.kind == sibling.kind and one.expiry_ms == sibling.expiry_ms for one in shown[place + 1 :]
        )
        if expiry_ms or sibling.expiry_ms:
            counts[sibling.dot] = 1 if may_be_capped else ttl_changes(sibling.kind) + 1
    return counts


def check_lifetimes(history: History, storage_key: bytes, final: Record) -> list[Violation]:
    """Check that each surviving value of one key has its acknowledged TTL change, or a later one.

    `final` includes collected siblings. A change is exempt if a later fault was allowed to destroy the key's data.
    """
    violations = []
    standing = {sibling.dot: sibling for sibling in final.siblings}
    for entry in history.lifetimes:
        if entry.storage_key != storage_key or history.lost_since(storage_key, entry.invoked_us):
            continue
        for dot, changes in entry.changes.items():
            sibling = standing.get(dot)
            if sibling is not None and _ttl_precedence(sibling) < (changes, entry.expiry_ms == 0, entry.expiry_ms):
                message = f"{storage_key!r}: change {changes} of the lifetime of {dot}, to {entry.expiry_ms}, is lost"
                violations.append(Violation("life", f"{message}; final: {sibling}"))
    return violations


def _ttl_precedence(sibling: Sibling) -> tuple[int, bool, int]:
    return ttl_changes(sibling.kind), sibling.expiry_ms == 0, sibling.expiry_ms
