"""Planted bugs in tables, indexes, streams and change feeds."""

from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from quorate.data.indexes import Hit, IndexWalk
from quorate.data.tables import idempotency, streams, writes
from quorate.data.tables.catalog import Catalog
from quorate.data.transactions.attempts import Attempts
from quorate.net.dispatch import Dispatch
from quorate.node.queries.indexes import replica, unapplied_terms
from quorate.node.queries.indexes.collector import Collector
from quorate.node.queries.indexes.cover import CoverGather
from quorate.node.queries.indexes.entries import IndexEntries
from quorate.node.queries.indexes.feed_list import Feed
from quorate.node.queries.indexes.messages import IndexReply
from quorate.node.queries.listing.scanner import Scanner
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant

WITHOUT_FAULTS: Final = SimOptions(workload="tables", seconds=4, nodes=3, regions=1, faults=())
WHY_THESE_OPTIONS: Final = "only this workload has tables, indexes and feeds"
ONLY_TAGS: Final = SimOptions(workload="tables", seconds=8, regions=1, features=("tags",))
WHY_ONLY_TAGS: Final = "only these clients send many concurrent queries of one index"


@mutant("A transaction on a table commits its items one after the other.", ("bank",), WITHOUT_FAULTS, WHY_THESE_OPTIONS)
def the_items_of_a_transaction_commit_apart(patches: Patches) -> None:
    async def write_all(session: Any, catalog: Any, all_writes: Any, guard: Any = None) -> Any:
        results = await genuine(session, catalog, all_writes[:1], guard)
        if results is not None and len(all_writes) > 1:
            results += await genuine(session, catalog, all_writes[1:])
        return results

    genuine = patches.replace(writes, "write_all", write_all)


@mutant(
    "An update leaves no update record, so its retry at another node counts again.",
    ("once",),
    WITHOUT_FAULTS,
    WHY_THESE_OPTIONS,
)
def updates_leave_no_receipts(patches: Patches) -> None:
    patches.replace(idempotency, "are_needed", lambda write: False)


@mutant(
    "An uncontended write reports a failed condition from its node's outdated copy.",
    ("reply",),
    WITHOUT_FAULTS,
    WHY_THESE_OPTIONS,
)
def a_condition_fails_on_a_local_copy(patches: Patches) -> None:
    async def confirm(self: Attempts, seen: Any) -> bool:
        return len(seen) == 1 or await genuine(self, seen)

    genuine = patches.replace(Attempts, "confirm", confirm)


@mutant("An index query waits for no write that is only in a tail.", ("index",), WITHOUT_FAULTS, WHY_THESE_OPTIONS)
def an_index_query_ignores_the_tails(patches: Patches) -> None:
    patches.replace(unapplied_terms, "_terms_of_record", lambda index, key, body: set())


@mutant(
    "A lookup takes the result of a round that was sent before it began.",
    ("index",),
    replace(ONLY_TAGS, seconds=6, nodes=3, faults=("slow link", "slow node", "reordering")),
    f"{WHY_ONLY_TAGS}, and a round must outlast a write",
)
def a_lookup_joins_a_sent_round(patches: Patches) -> None:
    replies_by_range: dict[Any, list[Any]] = {}

    def reply_to_all(key: Any, outcome: Any) -> None:
        for reply in replies_by_range.pop(key):
            reply(outcome)

    def enqueue(self: Collector, lookup: Any) -> None:
        request = lookup.request
        key = self, request.index, request.span, request.limit, request.local
        replies_by_range.setdefault(key, []).append(lookup.reply)
        if len(replies_by_range[key]) == 1:
            genuine(self, lookup._replace(reply=partial(reply_to_all, key)))

    genuine = patches.replace(Collector, "_enqueue", enqueue)


@mutant("A round counts a replica's reply to an earlier round.", ("index",), ONLY_TAGS, WHY_ONLY_TAGS)
def a_round_counts_an_old_reply(patches: Patches) -> None:
    def on_reply(self: Dispatch, member: int, message: Any, age_ms: float) -> None:
        genuine(self, member, message, age_ms)
        for later in list(self._pending_requests.values()) if type(message) is IndexReply else ():
            if type(later) is CoverGather and later.id > message.id:
                later.on_reply(member, message)

    genuine = patches.replace(Dispatch, "on_reply", on_reply)


@mutant("A replica waits only for the writes in a round's first range.", ("index",), ONLY_TAGS, WHY_ONLY_TAGS)
def a_round_waits_for_one_range(patches: Patches) -> None:
    def filter_for(self: Any, question: Any, index: Any) -> Any:
        return genuine(self, replace(question, further=[]), index)

    genuine = patches.replace(unapplied_terms.UnappliedTerms, "filter_for", filter_for)


@mutant(
    "A replica that has lost its disk answers index queries as if it had all entries.",
    ("index",),
    replace(ONLY_TAGS, nodes=3, faults=("wipe", "bridge", "isolate")),
    f"{WHY_ONLY_TAGS}, and another replica must lack a write",
)
def an_empty_disk_answers_an_index_query(patches: Patches) -> None:
    patches.replace(replica, "complete", lambda node, scanner, build, stored, asked, is_local: asked)


@mutant("An index query returns each listed key, whatever its value is.", ("index",), ONLY_TAGS, WHY_ONLY_TAGS)
def an_index_query_verifies_no_hit(patches: Patches) -> None:
    async def read_batch(self: IndexWalk, entries: Any) -> Any:
        entries, hits = await genuine(self, entries)
        for term, key in entries:
            if key not in self._found_keys and self._request.span.contains(term + key):
                self._found_keys.add(key)
                hits.append(Hit(term + key, key, await self._session.get((self._request.bucket, key))))
        return entries, hits

    genuine = patches.replace(IndexWalk, "_read_batch", read_batch)


@mutant("A range waits for no write that is only in a tail.", ("index",), WITHOUT_FAULTS, WHY_THESE_OPTIONS)
def a_range_ignores_the_tails(patches: Patches) -> None:
    patches.replace(Scanner, "when_ready_for", lambda self, message, then: self.when_ready(None, then))


@mutant(
    "A key whose indexed field changes loses its old entry, and gets no new one.",
    ("index",),
    WITHOUT_FAULTS,
    WHY_THESE_OPTIONS,
)
def a_changed_key_leaves_its_index(patches: Patches) -> None:
    def of_indexes(self: IndexEntries, *arguments: Any, **named: Any) -> Any:
        batch = genuine(self, *arguments, **named)
        return [operation for operation in batch if operation[2] is None] or batch

    genuine = patches.replace(IndexEntries, "_of_indexes", of_indexes)


@mutant(
    "A transaction appends only its first record to each shard of the stream.",
    ("stream",),
    WITHOUT_FAULTS,
    WHY_THESE_OPTIONS,
)
def a_transaction_has_one_stream_record(patches: Patches) -> None:
    def append(inside: Any, head: Any, records: Any) -> Any:
        return genuine(inside, head, records[:1])

    genuine = patches.replace(streams, "append", append)


@mutant(
    "A feed lists a key when it is first written, and not when it changes.",
    ("feed",),
    WITHOUT_FAULTS,
    WHY_THESE_OPTIONS,
)
def a_feed_lists_each_key_once(patches: Patches) -> None:
    def changes(self: Feed, *arguments: Any) -> Any:
        batch = genuine(self, *arguments)
        return [] if any(operation[2] is None for operation in batch) else batch

    genuine = patches.replace(Feed, "changes", changes)


@mutant(
    "A retried DeleteTable deletes a new table of that name.", ("once",), unseen_because="no seed repeats a deletion"
)
def a_retry_deletes_the_next_table(patches: Patches) -> None:
    find = idempotency.table_to_delete
    patches.replace(
        idempotency, "table_to_delete", lambda session, catalog, name, _: find(session, catalog, name, None)
    )


@mutant(
    "A retried CreateTable is refused because of its first attempt.",
    ("once",),
    unseen_because="no seed repeats a creation",
)
def a_retry_finds_its_own_table_in_use(patches: Patches) -> None:
    def create(self: Catalog, session: Any, table: Any, is_retry: bool = False) -> Any:
        return genuine(self, session, table)

    genuine = patches.replace(Catalog, "create", create)
