"""The rules by which a bucket refuses writes. A new rule goes into `WriteGate.refusal`, and nowhere else.

| route | asks in | on a refusal |
|---|---|---|
| a put, or a transaction's intent | `node.common.requests.admission` | waits or fails |
| a change of a TTL | `node.router` | fails |
| a program at a leader | `node.consistent.groups.programs` | runs again as a transaction |
| a commit in one round | `node.consistent.groups.commits` | runs again with intents |
| several keys, without a transaction | `data.keys` | fails before the first put |

Replication, hints and repair do not pass the gate: they copy writes that it has accepted.

A bucket that is being restored refuses reads too. Code outside `node/` asks the gate about that.
"""

from typing import Final

from quorate.base.failure import Failure
from quorate.base.keyspace import bucket_name
from quorate.dynamo.ring.buckets import read_only_message
from quorate.dynamo.ring.view import BucketView
from quorate.interface.store import ExpiryRequest, KeysRequest
from quorate.metadata.restores import RESTORING, restores_into
from quorate.metadata.view import NodeView
from quorate.node.common.limits.quotas import Quotas
from quorate.node.common.writes.write_holds import WriteHolds
from quorate.values.elements.changes import ASSIGN, IF_UNCHANGED, Change
from quorate.values.elements.elements import EXPIRY
from quorate.values.leased_writes import takes_data
from quorate.values.request_parts import changes_of, data_write_of, is_ordinary, may_grow, step_of
from quorate.values.requests import NO_VERSION, ChangeElements, Inquiry, RunPrograms, WriteRequest
from quorate.values.step_types import Commit, CommitAll, CommitLarge, Guard, Prepare, Reserve

WRITING_STEPS: Final = (Prepare, Commit, CommitAll, CommitLarge)


class WriteGate:
    """Judges writes, and changes nothing. Implements `interface.store.Gate`."""

    def __init__(self, view: NodeView, holds: WriteHolds, quotas: Quotas) -> None:
        self._view: Final = view
        self._holds: Final = holds
        self._quotas: Final = quotas

    def refusal(self, bucket: BucketView, stored: bytes, request: WriteRequest, checks_quota: bool) -> Failure | None:
        """The failure for a write that must not begin. `stored` is the bucket's name with its epoch.

        Quotas apply only once: at the client's node, and to a transaction as a whole (`data.transactions.quotas`).
        Later checks pass `checks_quota=False`. A bulk load fills an epoch that is not live, so only holds apply to it.
        """
        if self._view.loading is not None and self._view.is_loading(stored) and _begins_a_write_or_read(request):
            return RESTORING
        if self._holds.until_ms and (held := self._holds.refusal(stored)) is not None:
            return held
        failure = None
        if bucket.read_only and _begins_a_write(request):
            failure = Failure("caller", read_only_message(bucket_name(stored)))
        elif bucket.is_limited and checks_quota and self._quotas.full and may_grow(request):
            failure = self._quotas.refusal(stored, request.key)
        return failure if failure is not None and self._view.bucket_epochs.is_live(stored) else None

    def read_refusal(self, bucket: bytes) -> Failure | None:
        return RESTORING if self._view.is_loading(bucket) else None

    def listing_refusal(self, request: KeysRequest) -> Failure | None:
        loading = self._view.loading
        is_refused = loading is not None and loading.refuses_listing(request.bucket, request.among, request.hidden)
        return RESTORING if is_refused else None

    def export_refusal(self, bucket: bytes) -> Failure | None:
        if not restores_into(self._view.bucket_epochs, [bucket]):
            return None
        # After `unavailable`, an export would read a serving bucket key by key instead.
        return self.read_refusal(bucket) or Failure("caller", f"the export would lack keys: {RESTORING.message}")

    def table_buckets(self) -> dict[bytes, None]:
        return self._view.table_buckets

    def expiry_refusal(self, bucket: BucketView, request: ExpiryRequest) -> Failure | None:
        change = ChangeElements(request.bucket, request.key, (Change(ASSIGN, EXPIRY, request.expiry_ms),))
        return self.refusal(bucket, request.bucket, change, True)

    def refusal_by_name(self, request: WriteRequest, checks_quota: bool) -> Failure | None:
        """Like `refusal`, for a request that the router has not directed to an epoch."""
        view = self._view
        stored = request.bucket
        if view.has_bucket_epochs and stored == bucket_name(stored):
            stored = view.bucket_epochs.live(stored)
        return self.refusal(view.bucket(stored), stored, request, checks_quota)


def _begins_a_write_or_read(request: WriteRequest) -> bool:
    return _begins_a_write(request) or type(step_of(request)) in (Guard, Reserve)


def _begins_a_write(request: WriteRequest) -> bool:
    """True if `request` starts a new write. False if it only finishes or asks about an earlier write, or has a
    condition that can never hold (`LiveBuckets.without_outdated_context`)."""
    if request.origin_node is not None and not takes_data(changes_of(request)):
        return False
    if not is_ordinary(request):
        return type(request) is RunPrograms or type(step_of(request)) in WRITING_STEPS
    write = data_write_of(request)
    if request.delivery is None or write is None:
        return type(request) is not Inquiry
    return not (write.condition == IF_UNCHANGED and write.context is not None and write.context.clock == NO_VERSION)
