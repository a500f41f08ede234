"""Planted bugs in transactions on several keys: intents, commit records, recovery and backups."""

from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from quorate.data.transactions.attempts import Attempts
from quorate.dynamo.requests import GetRequest
from quorate.node.consistent import proposals
from quorate.node.consistent.groups import executor
from quorate.node.consistent.transactions import committer
from quorate.node.consistent.transactions.backup_pause import BackupPause
from quorate.node.consistent.transactions.recovery import TransactionRecovery
from quorate.values.consensus.next_values import ConsensusValue
from quorate.values.elements.changes import ALWAYS
from quorate.values.request_parts import data_write_of, is_ordinary, routed_write
from quorate.values.requests import DataWrite, Inquiry, TransactionStep, TransactionWrite, WriteRequest
from quorate.values.step_types import Check, Prepare
from quorate.values.transactions import intents
from quorate.values.transactions.protocol import ABORTED, OPEN, CommitPart, CommitRequest
from quorate_testing.sim.base.fault_kinds import BLACKOUT
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches
from quorate_testing.sim.mutants.registry import mutant
from quorate_testing.sim.transactions.features import APPENDS, BACKUP, BANK, CONTENTION, FORCE

_transaction_options: Final = partial(
    SimOptions, workload="transactions", nodes=5, clients=8, features=(APPENDS, CONTENTION)
)
"""Creates options with five nodes. These form several replica groups, so most transactions use intents."""
WITHOUT_FAULTS: Final = _transaction_options(seconds=0.5, faults=())
TRANSFERS: Final = _transaction_options(seconds=0.7, faults=(), features=(BANK, CONTENTION))
"""Options for bank transfers under contention, without faults."""
WITH_KILLS: Final = _transaction_options(seconds=2, faults=("kill",))
WITH_PAUSES: Final = _transaction_options(seconds=10, nodes=7, faults=("pause",), features=(BANK,))
WITH_STALLED_COORDINATORS: Final = replace(TRANSFERS, seconds=4, faults=("one way",))
"""Options in which coordinators get no answers, so their intents stay while other transactions use the keys."""
WITH_BACKUPS: Final = _transaction_options(
    seconds=0.8, nodes=7, clients=4, faults=(), features=(BANK, CONTENTION, BACKUP)
)
"""Options with backups, which copy keys with different replicas at different moments."""
WITH_FORCED_REMOVAL: Final = _transaction_options(seconds=0.1, faults=(), features=(BANK, FORCE))
WITH_BLACKOUTS: Final = _transaction_options(seconds=1, nodes=7, clients=3, durability="os", faults=(BLACKOUT,))
WHY_THESE_OPTIONS: Final = "only this workload has transactions"
DETECTING_CHECKS: Final = ("serial", "bank", "atomic")


@mutant(
    "A key that a transaction only reads or watches gets no intent.",
    DETECTING_CHECKS,
    WITHOUT_FAULTS,
    WHY_THESE_OPTIONS,
)
def keys_that_were_only_read_get_no_intent(patches: Patches) -> None:
    def commit(self: Any, request: CommitRequest, reply: Any) -> None:
        genuine(self, request._replace(reads={}), reply)

    genuine = patches.replace(committer.Committer, "commit", commit)


@mutant(
    "An intent is stored although its key has changed since it was read.",
    DETECTING_CHECKS,
    WITHOUT_FAULTS,
    WHY_THESE_OPTIONS,
)
def an_intent_ignores_the_version(patches: Patches) -> None:
    def prepare(value: ConsensusValue, request: CommitPart, step: Any) -> Any:
        return genuine(value, replace(request, context=None), step)

    genuine = patches.replace(intents, "_prepare", prepare)


@mutant("An intent replaces that of another transaction.", DETECTING_CHECKS, WITHOUT_FAULTS, WHY_THESE_OPTIONS)
def an_intent_replaces_another(patches: Patches) -> None:
    def prepare(value: ConsensusValue, request: CommitPart, step: Any) -> Any:
        if value.pending is not None:
            value.pending = replace(value.pending, intent=None)
        return genuine(value, request, step)

    genuine = patches.replace(intents, "_prepare", prepare)


@mutant("A transaction commits although its primary has changed.", DETECTING_CHECKS, WITHOUT_FAULTS, WHY_THESE_OPTIONS)
def the_commit_ignores_the_version(patches: Patches) -> None:
    def commit(value: ConsensusValue, request: DataWrite, step: Any) -> Any:
        return genuine(value, replace(request, context=None, condition=ALWAYS), step)

    genuine = patches.replace(intents, "_commit", commit)


@mutant(
    "An abort leaves the primary's version as it is, so a late commit succeeds.",
    DETECTING_CHECKS,
    WITH_PAUSES,
    WHY_THESE_OPTIONS,
)
def an_abort_does_not_write_the_primary(patches: Patches) -> None:
    def verdict(value: ConsensusValue, request: TransactionStep, step: Any) -> Any:
        found = genuine(value, request, Check(step.transaction))
        return ABORTED if found == OPEN and type(step) is not Check else found

    genuine = patches.replace(intents, "_verdict", verdict)


@mutant(
    "A read returns the value under an intent without asking the primary.",
    DETECTING_CHECKS,
    WITH_STALLED_COORDINATORS,
    WHY_THESE_OPTIONS,
)
def reads_ignore_intents(patches: Patches) -> None:
    patches.replace(intents, "_get_under", lambda intent, value, request: value.apply(request))


@mutant(
    "A write of one key goes ahead under an intent.",
    DETECTING_CHECKS,
    replace(WITH_STALLED_COORDINATORS, clients=12, features=WITHOUT_FAULTS.features),
    WHY_THESE_OPTIONS,
)
def writes_ignore_intents(patches: Patches) -> None:
    def apply(value: ConsensusValue, request: GetRequest | WriteRequest) -> Any:
        result = genuine(value, request)
        if type(request) is GetRequest or not (is_ordinary(request) and isinstance(result, intents.Blocked)):
            return result
        if type(request) is Inquiry:
            return value.apply(request)
        write = routed_write(request) if type(request) is TransactionWrite else data_write_of(request)
        return result if write is None else value.apply(write)

    genuine = patches.replace(intents, "apply", apply)


@mutant(
    "A transaction that only reads does not check its keys a second time.",
    DETECTING_CHECKS,
    TRANSFERS,
    WHY_THESE_OPTIONS,
)
def reads_of_several_keys_are_not_validated(patches: Patches) -> None:
    async def are_unchanged(self: Attempts, seen: Any) -> bool:
        return True

    patches.replace(Attempts, "are_unchanged", are_unchanged)


@mutant(
    "A commit removes the marks of earlier transactions, whose intents may remain.",
    DETECTING_CHECKS,
    replace(WITH_STALLED_COORDINATORS, faults=("pause",)),
    WHY_THESE_OPTIONS,
)
def a_commit_replaces_earlier_marks(patches: Patches) -> None:
    def commit(value: ConsensusValue, request: DataWrite, step: Any) -> Any:
        commit_records = value.pending.commit_records if value.pending is not None else ()
        return genuine(
            value, request, replace(step, finished=tuple(commit_record.transaction for commit_record in commit_records))
        )

    genuine = patches.replace(intents, "_commit", commit)


@mutant(
    "A late resolution applies or discards the intent of another transaction.",
    DETECTING_CHECKS,
    WITH_PAUSES,
    WHY_THESE_OPTIONS,
)
def a_resolution_takes_any_intent(patches: Patches) -> None:
    def resolve(value: ConsensusValue, key: bytes, step: Any) -> None:
        intent = value.pending.intent if value.pending is not None else None
        genuine(value, key, step if intent is None else replace(step, transaction=intent.transaction))

    genuine = patches.replace(intents, "_resolve", resolve)


@mutant("Only requests finish the transactions of a dead coordinator.", ("intent",), WITH_KILLS, WHY_THESE_OPTIONS)
def nothing_is_recovered_in_the_background(patches: Patches) -> None:
    patches.replace(TransactionRecovery, "_check_overdue", lambda self: None)


@mutant(
    "A restore discards all intents, also those of committed transactions.",
    ("backup",),
    replace(WITH_PAUSES, features=(BANK, BACKUP)),
    WHY_THESE_OPTIONS,
)
def a_restore_discards_all_intents(patches: Patches) -> None:
    def restored(key: bytes, body: bytes, body_of: Any, pages: Any = None) -> Any:
        return genuine(key, body, lambda name: None, pages)

    genuine = patches.replace(intents, "resolve_for_restore", restored)


@mutant("Transactions go on while the nodes copy their stores.", ("backup",), WITH_BACKUPS, WHY_THESE_OPTIONS)
def a_backup_does_not_pause_transactions(patches: Patches) -> None:
    patches.replace(BackupPause, "drain", lambda self, done: done(None))
    patches.replace(BackupPause, "freeze", lambda self, done: done(True))


@mutant(
    "A key loses the trace of a transaction together with its intent or mark.",
    ("force",),
    WITH_FORCED_REMOVAL,
    WHY_THESE_OPTIONS,
)
def a_trace_is_not_inherited(patches: Patches) -> None:
    patches.replace(proposals, "trace_of", lambda record: 0)


@mutant("A transaction commits before its intents are synced.", DETECTING_CHECKS, WITH_BLACKOUTS, WHY_THESE_OPTIONS)
def intents_are_not_synced(patches: Patches) -> None:
    def needs_sync(step: Any) -> bool:
        return bool(genuine(step) and type(step) is not Prepare)

    genuine = patches.replace(executor, "needs_sync", needs_sync)
