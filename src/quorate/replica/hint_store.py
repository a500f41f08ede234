"""Extends the paper's hint store (`dynamo.store.hints`) for `conflicts=none` buckets and for retried writes."""

from functools import partial

from quorate.base.node_ports import Ports
from quorate.dynamo.store.hint import Hint
from quorate.dynamo.store.hints import DecodedHint, HintStore
from quorate.dynamo.versions.values import Values
from quorate.dynamo.write_flags import FLAG_CONSENSUS
from quorate.replica.retries.deduplication_store import DeduplicationStore
from quorate.storage.commit_queue import CommitQueue
from quorate.values.consensus.records import merge_encoded


class NodeHintStore(HintStore):
    """Also stores hints for `conflicts=none` keys, and records hinted writes so that their retries are recognised."""

    def __init__(self, ports: Ports, commits: CommitQueue, values: Values, deduplication: DeduplicationStore) -> None:
        super().__init__(ports, commits, values)
        self._deduplication = deduplication

    def _merge_hints(self, key: bytes, old: DecodedHint, new: DecodedHint) -> DecodedHint:
        if not new.hint.flags & FLAG_CONSENSUS:
            return super()._merge_hints(key, old, new)
        # Merge by Paxos ballot, which decides the newer copy of a conflicts=none key. A plain merge would drop the
        # ballots.
        body = merge_encoded([old.hint.body, new.hint.body], partial(self._values.merged, key))
        return DecodedHint(Hint(new.hint.flags, new.hint.actor, body), new.record)

    def _on_accepted(self, key: bytes, old: DecodedHint | None, new: DecodedHint) -> None:
        if not new.hint.flags & FLAG_CONSENSUS:
            self._deduplication.record_replaced(key, None if old is None else old.record, new.record, is_hint=True)
