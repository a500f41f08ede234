"""Searches for an explanation of one key's history: an order of its operations, and what each of them saw.

- In a `conflicts=none` bucket, an operation sees all that come before it, and the order respects real time. That is
  linearizability.
- In an always-writable bucket, it sees the acknowledged operations whose quorums overlap with its own, and any of the
  others. If no operations are concurrent, this leaves only one possibility.
- While no node has failed, one coordinator does all APPENDs of a key, so each sees those that come before it. In an
  `lww` bucket of one region, that holds for acknowledged APPENDs under any fault.
- Of two GETDELs that return a value, one sees the other, under any fault and in any regions. Two GETSETs or GETDELs
  never return the same increment.
- An operation with an unknown outcome happens entirely or not at all. One that was not done is not in the history.
- A write with a context may be refused in two cases: the context comes from a large collection whose counters may have
  grown, or it is from before the bucket left `conflicts=none` and the key may have changed. In both cases, a
  coordinator that lacks the version that was read may also refuse it.
- A command for one value may be refused with `SIBLINGS`, but only after a put with a context or an edit.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial, reduce
from itertools import combinations, islice
from random import Random
from typing import Final, NamedTuple

from quorate_testing.sim.model import commands
from quorate_testing.sim.model.choices import Chooser, all_outcomes
from quorate_testing.sim.model.commands import READ_COMMANDS, Command
from quorate_testing.sim.model.facts import (
    FROM_CREATION,
    FROM_EXISTING_KEY,
    LIFETIME,
    NEVER,
    Fact,
    Moment,
    State,
    is_text,
    without_expired_keys,
)
from quorate_testing.sim.model.key import Key, Step

STEPS_MAX: Final = 4_000
"""The search restarts after it has simulated this many commands without progress."""
ATTEMPTS_MAX: Final = 60
"""After this many attempts, the search gives up on the key, which counts as a violation."""
COMMANDS_MAX: Final = 8
"""Maximum number of commands in one operation."""
IN_FLIGHT_US_MAX: Final = 1_000_000
"""A forwarded request can be in flight for this long, even if its sender has died."""
KEEP_LATEST: Final = "KEEP-LATEST"
"""A pseudo-command that stands for a change of `conflicts`."""
NO_TOTALS: Final = commands.Error("ERR no totals")
"""The error for a write whose context was too small to carry the totals of a large collection's counters."""
SIBLINGS: Final = commands.Error("SIBLINGS")

_READ_COMMAND_BY_INCREMENT: Final = {"INCRBY": "GET", "HINCRBY": "HGET", "ZINCRBY": "ZSCORE"}
_ADDITIONS: Final = frozenset({*_READ_COMMAND_BY_INCREMENT, "HSET", "SADD", "ZADD", "PFADD"})
"""Commands that add to a counter or collection. Their coordinator may write before it has read the other replicas."""
_DELETE_COMMANDS: Final = frozenset({"DEL", "KV.DEL", "GETDEL"})
_ELEMENT_REMOVALS: Final = frozenset({"HDEL", "SREM", "ZREM"})
_PUTS: Final = frozenset({"SET", "KV.PUT", "COPY"})
"""Commands that write a plain value. COPY is included, because it writes a string with an ordinary put."""
_REPLACEMENTS: Final = _PUTS | {"DEL", "KV.DEL", "PEXPIREAT", "HSET", "ZADD"}
"""Commands that replace a value or an element. PEXPIREAT is included, because it deletes the key if its time has
passed.
"""
_LIFETIME_COMMANDS: Final = frozenset({"PEXPIRE", "PEXPIREAT", "PERSIST", "GETEX"})


@dataclass(slots=True)
class Operation:
    """One operation of a key's history: commands that take effect together."""

    commands: tuple[Command, ...]
    replies: list[object] | None = None
    """The commands' replies. None if the outcome is unknown, or if a watched transaction did not run."""
    known: bool = True
    began_us: int = 0
    ended_us: int = 0
    clock: Moment = field(default=Moment(0, 0))
    """The range of the nodes' clocks during the operation."""
    round: int = 0
    """The operation's round. Between rounds, the cluster is healthy and all replicas converge."""
    conflicts: tuple[str, ...] = ("siblings",)
    """The bucket's `conflicts` setting; both the old and the new one while it changes."""
    ttls_ms: dict[str, int] = field(default_factory=dict)
    region: str = ""
    overlaps: bool = True
    """True if the operation's quorum overlaps all others. False if fallbacks may have stood in for replicas."""
    one_coordinator: bool = False
    """True if the cluster has one region and has had no fault, so one node coordinates all writes of the key."""
    one_region: bool = False
    """True if the cluster has one region."""
    disturbed: bool = False
    """True if the operation's round had faults, or a region joined during it."""
    paged: bool = False
    """True if even the smallest collections are stored in pages."""
    any_reply: bool = False
    """True if the operation succeeded, but its reply says nothing about this key."""
    watched: str = ""
    """The context of the WATCH that the operation depends on."""
    follows: Operation | None = None
    """The read whose context the operation uses."""
    name: object = field(default_factory=object)
    """Identifies the client's request. All parts of a split operation have the same name."""
    told: str = ""
    """A description of the operation, for reports."""

    @property
    def uses_consensus(self) -> bool:
        return self.conflicts == ("none",)

    @property
    def keeps_expiry(self) -> bool:
        return self.commands[0][0] == "APPEND" or "KEEPTTL" in self.commands[0]

    def may_keep_expiry(self, choose: Chooser) -> bool:
        """True if concurrent TTL changes apply to the value. For a put with a context, they do only if its client or
        its coordinator has seen a TTL."""
        return self.keeps_expiry or (self.commands[0][0] == "KV.PUT" and "CTX" in self.commands[0] and choose.maybe())

    @property
    def writes_first(self) -> bool:
        """True for a write in two steps: it replaces the coordinator's own versions, and then the other versions that
        the replicas report."""
        return self.commands[0][0] in _REPLACEMENTS and "CTX" not in self.commands[0] and not self.keeps_expiry

    @property
    def is_serialized_edit(self) -> bool:
        """True if this edit of a string is serialized with the key's other edits, so it sees all earlier ones."""
        is_edit = self.keeps_expiry and self.known
        needs_majority = self.one_region and self.conflicts == ("lww",) and self.commands[0][0] == "APPEND"
        return is_edit and (self.one_coordinator or needs_majority) and len(self.conflicts) == 1

    @property
    def takes_value(self) -> bool:
        """True for a GETDEL that returned a value, while the bucket's `conflicts` was not changing."""
        is_taken = self.commands[0][0] == "GETDEL" and any(isinstance(reply, str) for reply in self.replies or ())
        return is_taken and len(self.conflicts) == 1

    @property
    def owns_returned_increments(self) -> bool:
        """True if no other operation may return the increments that this one returns and resets."""
        return self.known and not self.any_reply and len(self.conflicts) == 1

    @property
    def reads_only(self) -> bool:
        return all(words[0] in READ_COMMANDS and not words[-1].startswith("@") for words in self.commands)


class Verdict(NamedTuple):
    """The result of a search for an explanation."""

    complete: bool
    """False if the search gave up."""
    unexplained: Operation | None = None
    """The first operation that the longest partial explanation could not explain. None if the history is allowed."""
    allowed: tuple[object, ...] = ()
    """Examples of replies that the model would have allowed for that operation."""


def must_see(first: Operation, second: Operation) -> bool:
    """True if `second` must see `first`, provided that `first` takes effect."""
    if second.follows is not None and second.follows.name is first.name:
        return not first.reads_only or second.follows is first
    if first.round > second.round or (first.round == second.round and first.ended_us > second.began_us):
        return False
    if first.uses_consensus and not first.known:
        # A write with an unknown outcome may take effect late: until its time limit has passed and another write has
        # succeeded, or until the bucket leaves `conflicts=none`.
        if second.uses_consensus:
            return _replaces_all(second) and first.began_us + IN_FLIGHT_US_MAX <= second.began_us
        return first.round < second.round and "none" not in second.conflicts
    if first.round < second.round or (first.uses_consensus and second.uses_consensus):
        return True
    acknowledged = first.known and second.known and not first.reads_only
    return acknowledged and first.overlaps and second.overlaps and first.region == second.region


def _may_see(first: Operation, second: Operation) -> bool:
    """True if `first` began early enough for `second` to see it.

    An operation that began exactly when `second` ended is usually the same client's next request, and does not count.
    """
    return not second.known or first.began_us < second.ended_us or first.began_us == second.began_us


def _replaces_all(operation: Operation) -> bool:
    return operation.known and any(
        (words[0], reply) in (("SET", "OK"), ("DEL", 1))
        for words, reply in zip(operation.commands, operation.replies or (), strict=False)
    )


def explain(history: Sequence[Operation]) -> Verdict:
    """Search for an explanation of one key's history, and return whether the model allows it."""
    history = [one for one in history if not (one.replies == [NO_TOTALS] and _may_lack_totals(one, history))]
    history = [one for one in history if not (one.replies == [SIBLINGS] and _may_meet_siblings(one, history))]
    parts = [part for operation in history for part in _split_into_steps(operation, history)]
    verdict = _Search(parts).verdict()
    if verdict.unexplained is None:
        return verdict
    # Until a put is answered, its second round can restore its value after another write has replaced it. Try that for
    # each put.
    for put in parts:
        if put.round <= verdict.unexplained.round and _may_reappear(put, parts):
            rest = [
                replace(one, follows=put) if _removes_value_of(one, put) else one for one in parts if one is not put
            ]
            if (other := _Search([*rest, *_split_into_two_rounds(put)]).verdict()).unexplained is None:
                return other
    if not verdict.complete:
        others = (_Search(parts, least_first=True), _Search(parts, forgets=True))
        is_explained = any(search.verdict().unexplained is None for search in others)
        return Verdict(True) if is_explained or _is_explained_before_conversions(parts) else verdict
    # Last, allow partly applied writes. They are rarely needed, and make the search much wider.
    wider = _Search(parts, all_stages=True).verdict()
    return wider if wider.unexplained is None else verdict


def _is_explained_before_conversions(history: Sequence[Operation]) -> bool:
    """True if the history can be explained by assuming that the bucket kept `conflicts=none` until the end of the round
    that converts it. That search is much smaller."""
    if all(one.uses_consensus or one.conflicts[0] != "none" for one in history):
        return False
    decided = [replace(one, conflicts=("none",)) if one.conflicts[0] == "none" else one for one in history]
    return _Search(decided).verdict().unexplained is None


def _split_into_two_rounds(put: Operation) -> tuple[Operation, Operation]:
    name, source, target, *_ = put.commands[0]
    # The added GET fails on a collection, as it should: only the put of a string has a second round.
    copy = (("COPY", source, target, "REPLACE"), ("GET", source))
    first = replace(put, commands=copy if name == "COPY" else put.commands, any_reply=True, name=object())
    return first, replace(put, follows=first)


def _removes_value_of(write: Operation, put: Operation) -> bool:
    """True if `write` returned and removed the put's value, which then cannot reappear."""
    is_taker = write.commands[0][0] in ("GETDEL", "GETSET") and write.follows is None
    return is_taker and write.replies == [put.commands[0][2]]


def _may_meet_siblings(operation: Operation, history: Sequence[Operation]) -> bool:
    """True if `operation` may find siblings that need a merge. SETs and increments alone leave none."""
    return "siblings" in operation.conflicts and any(
        _may_see(one, operation) and ("CTX" in words or "KEEPTTL" in words or words[0] == "APPEND")
        for one in history
        if one.replies != [SIBLINGS]
        for words in one.commands
    )


def _may_lack_totals(write: Operation, history: Sequence[Operation]) -> bool:
    """True if `write` may be refused with `NO_TOTALS`, which can happen in two cases.

    The key is a paged collection with counters, and either a counter grew after the context was read, or the
    coordinator may lack the version that was read. Or the context was read under `conflicts=none`, and the key may have
    changed since.
    """
    read = write.follows
    if read is None or write.uses_consensus:
        return False
    if "none" in read.conflicts and _may_differ(read, write, history):
        return True
    if not write.paged:
        return False
    increments = [one for one in history if any(words[0] in ("HINCRBY", "ZINCRBY") for words in one.commands)]
    if not any(_may_see(one, read) for one in increments):
        return False
    if write.disturbed or len(write.conflicts) > 1:
        return True
    if any(_may_see(one, write) and not must_see(one, read) for one in increments):
        return True
    writes = [one for one in history if one is not write and one.commands[0][0] not in READ_COMMANDS]
    return any(_may_see(one, read) and not must_see(one, write) for one in writes)


def _may_differ(read: Operation, write: Operation, history: Sequence[Operation]) -> bool:
    """True if the coordinator of `write` may hold a different version from the one that `read` saw."""
    others = [one for one in history if one is not write and one.commands[0][0] not in READ_COMMANDS]
    return write.disturbed or any(_may_see(one, write) and not must_see(one, read) for one in others)


def _may_reappear(put: Operation, history: Sequence[Operation]) -> bool:
    """True if a put's value may reappear: a concurrent write may have replaced it between the put's two rounds."""
    words = put.commands[0]
    replaces_all = "CTX" not in words or "lww" in put.conflicts
    if put.uses_consensus or words[0] not in _PUTS or not replaces_all or put.keeps_expiry:
        return False
    if put.known and put.replies not in (["OK"], [1]):
        return False
    others = [one for one in history if one is not put and _is_effective_delete_or_ttl_change(one)]
    return any(one.began_us < put.ended_us and put.began_us < one.ended_us for one in others)


def _is_effective_delete_or_ttl_change(write: Operation) -> bool:
    """True for a DEL or a TTL change whose reply shows that the key existed."""
    has_found = any(reply == 1 or isinstance(reply, str) for reply in write.replies or ())
    return has_found and write.commands[0][0] in ("DEL", *_LIFETIME_COMMANDS)


def _split_into_steps(operation: Operation, history: Sequence[Operation]) -> list[Operation]:
    """Split an operation into its steps. In an always-writable bucket, other writes can come between the two steps of
    some commands.

    An increment first writes, and then reads the sum from its replicas for the reply.
    """
    (name, key, *arguments), *more = operation.commands
    reply = operation.replies[0] if operation.replies else None
    has_sum = name in _READ_COMMAND_BY_INCREMENT and isinstance(reply, int | str)
    if more or operation.uses_consensus or not has_sum:
        return [operation]
    others = [one for one in history if one.round == operation.round and one is not operation and not one.reads_only]
    if all(must_see(one, operation) or must_see(operation, one) for one in others):
        return [operation]
    write = replace(operation, any_reply=True)
    member = arguments[:1] if name == "HINCRBY" else arguments[1:]
    commands = ((_READ_COMMAND_BY_INCREMENT[name], key, *member),)
    return [write, replace(operation, commands=commands, replies=[str(reply)], follows=write, watched="")]


def _inherits_ttl(operation: Operation, history: Sequence[Operation]) -> bool:
    """True if `operation` keeps the key's TTL, and concurrent TTL changes must also apply to the value it writes.

    That is false if a concurrent write replaces the key, because it may remove such a change too. And of two concurrent
    changes of a string's lifetime, either may win.
    """
    if not operation.keeps_expiry or "none" in operation.conflicts:
        return False
    writes = [one for one in history if one.round == operation.round and not one.reads_only]
    changes = [one for one in writes if one.commands[0][0] in _LIFETIME_COMMANDS]
    others = [one for one in writes if one not in changes and not one.keeps_expiry and one.commands[0][0] != "INCRBY"]
    pairs = [*combinations(changes, 2), *[(one, operation) for one in others]]
    return all(one.overlaps and (must_see(one, other) or must_see(other, one)) for one, other in pairs)


def _may_fallbacks_answer(operation: Operation, view: State) -> bool:
    """True if fallbacks may answer `operation` without a replica, when they hold only the writes in `view`."""
    name, _, *members = operation.commands[0]
    if name in _ELEMENT_REMOVALS:
        return any(fact.name == members[0] for fact in view.facts)
    return bool(view.facts) or not operation.reads_only


class _SearchLimitReached(Exception):
    pass


_Recent = tuple[tuple[int, State], ...]
"""The operations that later ones may have missed, each with the state that it left."""


class _Search:
    """A depth-first search for an explanation. Sets of operations are bit masks."""

    def __init__(
        self, history: Sequence[Operation], all_stages: bool = False, forgets: bool = False, least_first: bool = False
    ) -> None:
        """With `all_stages`, also consider writes whose first step removes only some of the concurrent writes.

        With `forgets`, a key that has certainly expired leaves no facts. That is stricter, and makes the search much
        smaller.

        With `least_first`, first guess that an operation has seen only what it must, as is common across regions. This
        changes only the order of the search.
        """
        self._forgets_expired_keys = forgets
        self._smallest_view_first = least_first
        self._all_stages = all_stages
        self._history = history = sorted(history, key=lambda one: (one.round, one.began_us))
        numbers = range(len(history))
        self._must_see_masks = [
            _to_bit_mask(i for i in numbers if i != j and must_see(history[i], history[j])) for j in numbers
        ]
        self._seen_by_masks = [_to_bit_mask(j for j in numbers if self._must_see_masks[j] >> i & 1) for i in numbers]
        self._known_mask = _to_bit_mask(i for i in numbers if history[i].known)
        self._writes_mask = _to_bit_mask(i for i in numbers if not history[i].reads_only)
        self._consensus_mask = _to_bit_mask(i for i in numbers if history[i].uses_consensus)
        self._serialized_edits_mask = _to_bit_mask(i for i in numbers if history[i].is_serialized_edit)
        self._getdel_mask = _to_bit_mask(i for i in numbers if history[i].takes_value)
        self._inherits_ttl_mask = _to_bit_mask(i for i in numbers if _inherits_ttl(history[i], history))
        self._indexes_by_end_time = sorted(numbers, key=lambda i: (not history[i].known, history[i].ended_us))
        self._may_see_masks = [_to_bit_mask(i for i in numbers if _may_see(history[i], one)) for one in history]
        self._fallback_masks_by_round = {
            round: _to_bit_mask(i for i in numbers if history[i].round == round and not history[i].overlaps)
            for round in {one.round for one in history}
        }
        self._first_of_round = {history[i].round: i for i in reversed(numbers)}
        # Find the rounds that have a write with a context. Such a write is concurrent with everything after its read,
        # even with writes from before a change of `conflicts`.
        self._rounds_with_contexts = {
            one.round for one in history if "CTX" in one.commands[0] and not one.uses_consensus
        }
        self._failed_states: set[tuple[int, State, _Recent, bool]] = set()
        self._steps_without_progress = self._best_progress = 0
        self._restarts_by_round: dict[int, int] = {}
        self._longest_explanation: tuple[int, int, State, _Recent] = (-1, 0, State(), ())

    def verdict(self) -> Verdict:
        """Run the search. Backtracking from one early wrong guess can take longer than many restarts, so the search
        restarts when it is stuck, and remembers its dead ends."""
        for attempt in range(ATTEMPTS_MAX):
            self._steps_without_progress = self._best_progress = 0
            try:
                if self._extend(0, State(), ()):
                    return Verdict(True)
                break
            except _SearchLimitReached:
                stuck = self._history[self._longest_explanation[1]].round
                rounds = {one.round for one in self._history if one.round <= stuck and not one.reads_only}
                # Also reshuffle earlier rounds: a wrong guess about which sibling was copied can go unnoticed for many
                # rounds.
                for round in sorted(rounds)[-3 - attempt // 5 :]:
                    self._restarts_by_round[round] = self._restarts_by_round.get(round, 0) + 1
        else:
            return Verdict(False, self._history[self._longest_explanation[1]])
        _, number, common, recent = self._longest_explanation
        self._steps_without_progress = 0
        allowed = {
            repr(replies): replies for replies, _ in islice(self._possible_outcomes(number, common, recent), 100)
        }
        return Verdict(True, self._history[number], tuple(allowed.values()))

    def _extend(self, done: int, common: State, recent: _Recent, serial_round: int | None = None) -> bool:
        """True if the remaining operations can be explained. `common` is the state that all of them see.

        In `serial_round`, each write sees all that it can. Such explanations are few, so they are tried first, in every
        order, for a round in which the search has been stuck.
        """
        common, recent = self._merge_seen_states(done, common, recent)
        while (with_reads := self._with_reads(done, common, recent)) != done:
            done, unfolded = with_reads, recent
            common, recent = self._merge_seen_states(
                done, common, recent
            )  # Placing these reads may have completed their round.
            if recent == unfolded:
                break
        if not self._known_mask & ~done:
            return True
        ready = self._ready_operations(done)
        round = self._history[ready[0]].round
        serial = round == serial_round
        if (done, common, recent, serial) in self._failed_states:
            return False
        progress = (done & self._known_mask).bit_count()
        if progress > self._best_progress:
            self._best_progress, self._steps_without_progress = progress, 0
        if progress > self._longest_explanation[0] and self._history[ready[0]].known:
            self._longest_explanation = progress, ready[0], common, recent
        if not serial and round in self._restarts_by_round and self._extend(done, common, recent, round):
            return True
        for number, happens in self._next_writes(ready, done):
            states: Iterable[State | None] = self._explanations(number, common, recent, serial) if happens else (None,)
            if serial:  # Also shuffle the choices within the command, which may hold the wrong guess.
                states = list(states)
                # The seed includes the restarts, or the same order of writes would always get the same choice.
                Random(f"{self._restarts_by_round[round]} {done} {number}").shuffle(states)
            for state in states:
                stages = () if state is None else self._intermediate_states(number, state, common, recent)
                stages = self._with_missed_lifetimes(number, stages, common, recent)
                after = (*recent, *((number, one) for one in stages))
                if self._extend(done | 1 << number, common, after, round if serial else None):
                    return True
        self._failed_states.add((done, common, recent, serial))
        return False

    def _next_writes(self, ready: list[int], done: int) -> list[tuple[int, bool]]:
        """Return the writes that can come next, each with whether it takes effect. Their order changes after a
        restart.
        """
        if any(self._has_unexplainable_read(number, done) for number in ready):
            return []
        writes = [number for number in ready if self._writes_mask >> number & 1]
        moves = [(i, happens) for i in writes for happens in (False, True) if happens or not self._history[i].known]
        if restarts := self._restarts_by_round.get(self._history[ready[0]].round, 0):
            Random(restarts + done).shuffle(moves)
        return moves

    def _has_unexplainable_read(self, number: int, done: int) -> bool:
        """True if operation `number` is a read that no remaining write can explain, because all began too late."""
        return not self._writes_mask >> number & 1 and not self._writes_mask & ~done & self._may_see_masks[number]

    def _intermediate_states(self, number: int, state: State, common: State, recent: _Recent) -> tuple[State, ...]:
        """Return the states that a write passes through. Its first step replaces the coordinator's versions, and its
        second those that the replicas report. Until the reply, other operations can see the first step alone. The
        coordinator may have missed any write of this round, even an acknowledged one."""
        operation = self._history[number]
        removed = state.removed - common.removed
        if operation.uses_consensus or not removed:
            return (state,)
        added = frozenset(fact for fact in state.facts if fact.write // COMMANDS_MAX == number)
        known = removed & common.facts
        # The first step of a write with a context shows only the writes that the context covers, not all earlier ones.
        is_whole = known == removed and not (self._all_stages and "CTX" in operation.commands[0])
        stages = (state,) if is_whole else (State(added, known), state)
        first_of_round = self._first_of_round[operation.round] * COMMANDS_MAX
        missed = frozenset(fact for fact in known if fact.write >= first_of_round)
        first = known - missed
        if self._all_stages and operation.writes_first:
            missed |= removed - known
        if all(fact.type == LIFETIME for fact in missed):
            return stages
        writes = sorted({fact.write for fact in missed if fact.type != LIFETIME})
        # The coordinator may have missed only some of these writes. So add one state for each write that it may have
        # held. Another operation can see any combination of these states.
        held = [{fact for fact in missed if fact.write == write} for write in writes]
        partly = [State(added, first | facts) for facts in held] if len(held) > 1 and operation.writes_first else []
        return (State(added, first), *partly, *stages)

    def _with_missed_lifetimes(
        self, number: int, stages: tuple[State, ...], common: State, recent: _Recent
    ) -> tuple[State, ...]:
        """Add the first step of a command such as SADD that recreates a key before its coordinator has seen the
        removal. That step keeps the removed key's TTL, and the second step drops the TTL before the reply."""
        operation = self._history[number]
        (name, key, *_), *more = operation.commands
        if not stages or more or operation.uses_consensus or name not in _ADDITIONS:
            return stages
        state, write = stages[-1], number * COMMANDS_MAX
        added = {fact for fact in state.facts if fact.write == write}
        new = [fact for fact in added if fact.type == LIFETIME and fact.value.rank == FROM_CREATION]
        if not new or new[0].value.origin != write:
            return stages
        known = {fact for other, one in recent if self._must_see_masks[number] >> other & 1 for fact in one.removed}
        missed = {fact for _, one in recent for fact in one.removed & state.removed} - known - common.removed
        kept = [
            new[0]._replace(value=fact.value._replace(rank=FROM_EXISTING_KEY, bound=False))
            for fact in sorted(missed, key=lambda fact: fact[:4])
            if (fact.key, fact.type) == (key, LIFETIME) and fact.value.own
        ]
        firsts = [State(frozenset({*added, lifetime} - {*new})) for lifetime in dict.fromkeys(kept)]
        return (*firsts, *stages[:-1], state._replace(removed=state.removed.union(kept)))

    def _ready_operations(self, done: int) -> list[int]:
        return [i for i in self._indexes_by_end_time if not done >> i & 1 and not self._must_see_masks[i] & ~done]

    def _with_reads(self, done: int, common: State, recent: _Recent) -> int:
        """Add the reads that can be explained now. A read changes nothing, so it can be placed as early as possible."""
        tried = self._writes_mask
        while reads := [i for i in self._ready_operations(done) if not tried >> i & 1]:
            tried |= _to_bit_mask(reads)
            done |= _to_bit_mask(i for i in reads if next(self._explanations(i, common, recent), None) is not None)
        return done

    def _merge_seen_states(self, done: int, common: State, recent: _Recent) -> tuple[State, _Recent]:
        """Merge into `common` the recent states that every remaining operation must see, and return both."""
        remaining = (1 << len(self._history)) - 1 & ~done & ~self._consensus_mask
        rest = []
        for number, state in recent:
            if remaining & (~self._seen_by_masks[number] | self._fallback_masks_by_round[self._history[number].round]):
                rest.append((number, state))
            else:
                common = common.merge(state)
        if rest:
            return common, tuple(sorted(rest, key=lambda entry: entry[0]))
        if not self._forgets_expired_keys:
            return State(common.facts), ()
        clocks = [one.clock for at, one in enumerate(self._history) if not done >> at & 1 and one.clock.latest]
        return State(without_expired_keys(common.facts, min(clocks, default=NEVER))), ()

    def _explanations(self, number: int, common: State, recent: _Recent, serial: bool = False) -> Iterator[State]:
        """Yield the states that an operation can leave, given the reply that it had."""
        operation = self._history[number]
        found = set()
        for replies, state in self._possible_outcomes(number, common, recent, serial):
            if operation.any_reply:
                fits = not any(isinstance(reply, commands.Error) for reply in replies or ())
            else:
                fits = not operation.known or commands.matches_all(replies, operation.replies)
            if state.drained and any(state.drained & other.drained for _, other in recent):
                continue
            if fits and state not in found:
                found.add(state)
                yield state

    def _possible_outcomes(
        self, number: int, common: State, recent: _Recent, serial: bool = False
    ) -> Iterator[tuple[list[object] | None, State]]:
        siblings = {
            fact for state in (common, *(state for _, state in recent)) for fact in state.facts if is_text(fact)
        }
        for view in islice(self._possible_views(number, common, recent), 1 if serial else None):
            yield from all_outcomes(
                partial(self._apply_operation, number, view, sorted(siblings - view.facts - view.removed))
            )

    def _possible_views(self, number: int, common: State, recent: _Recent) -> Iterator[State]:
        """Yield the sets of writes that an operation may have seen, usually the largest first."""
        operation = self._history[number]
        required = -1 if self._consensus_mask >> number & 1 else self._must_see_masks[number]
        required |= self._serialized_edits_mask if operation.is_serialized_edit else 0
        required |= self._getdel_mask if operation.takes_value else 0
        least = reduce(State.merge, [state for other, state in recent if required >> other & 1], State())
        seen = common.merge(least) if least.facts or least.removed else common
        optional = [state for other, state in recent if (self._may_see_masks[number] & ~required) >> other & 1]
        # Fallbacks have no data from earlier rounds, so also try views without it. But they cannot report that a key is
        # missing, and remove only the members that they hold.
        blind = not operation.overlaps and operation.commands[0][0] not in _DELETE_COMMANDS
        tried = set()
        counts = range(len(optional) + 1)
        for start in (seen, least) if blind else (seen,):
            for count in counts if self._smallest_view_first else reversed(counts):
                for states in combinations(optional, count):
                    view = reduce(State.merge, states, start)
                    if view not in tried and (start is seen or _may_fallbacks_answer(operation, view)):
                        tried.add(view)
                        yield view

    def _apply_operation(
        self, number: int, view: State, unseen: list[Fact], choose: Chooser
    ) -> tuple[list[object] | None, State]:
        self._steps_without_progress += 1
        if self._steps_without_progress > STEPS_MAX:
            raise _SearchLimitReached
        operation = self._history[number]
        concurrent = self._writes_mask & ~(self._must_see_masks[number] | self._seen_by_masks[number] | 1 << number)
        alone = (
            not concurrent & ~self._consensus_mask
            if operation.uses_consensus
            else not concurrent and operation.overlaps
        )
        step = Step(
            write=number * COMMANDS_MAX,
            now=operation.clock,
            conflicts=choose.one_of(operation.conflicts),
            had_conditions="none" in operation.conflicts,
            ttls_ms=operation.ttls_ms,
            alone=alone and operation.round not in self._rounds_with_contexts,
            inherits=bool(self._inherits_ttl_mask >> number & 1),
            binds_lifetime="none" not in operation.conflicts,
            is_edit=lambda write: self._history[write // COMMANDS_MAX].may_keep_expiry(choose),
            first_of_round=self._first_of_round[operation.round] * COMMANDS_MAX,
            facts=set(view.facts),
            unseen=unseen,
            overruled=set(),
            choose=choose,
        )
        if operation.watched and not commands.is_unchanged(
            step, Key(step, operation.commands[0][1]), operation.watched
        ):
            return None, view
        replies: list[object] = []
        for words in operation.commands:
            if words[0] == KEEP_LATEST:
                commands.keep_latest_sibling(step, words[1])
            else:
                replies.append(commands.run(step, words))
            step.write += 1
        removed = view.removed | (view.facts - step.facts) | step.overruled
        return replies, State(
            frozenset(step.facts), removed, frozenset(step.drained if operation.owns_returned_increments else ())
        )


def _to_bit_mask(numbers: Iterator[int] | list[int]) -> int:
    return sum(1 << number for number in numbers)
