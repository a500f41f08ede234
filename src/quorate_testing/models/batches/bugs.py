"""Planted bugs: each class ignores one rule of `protocol`. The numbers are those of its rules."""

from __future__ import annotations

from collections.abc import Iterator

from quorate_testing.models.batches.protocol import (
    NEXT_BATCH,
    Completion,
    Entry,
    Program,
    Protocol,
    Reply,
    Request,
    State,
    programs_of,
    refusal,
    with_added,
)


class SendsTwoBatches(Protocol):
    """1. Sends a connection's next batch before the last one is answered."""

    def busy_connections(self, state: State) -> set[int]:
        return {program.connection for program in state.declined}


class OvertakesDeclined(Protocol):
    """1. Sends a connection's next batch before its declined program has run."""

    def busy_connections(self, state: State) -> set[int]:
        return {program.connection for request in state.unanswered for program in programs_of(request)}


class TakesTimeoutForRefusal(Protocol):
    """1. Runs the programs of an unanswered batch on the sender, without an inquiry."""

    def time_out(self, state: State) -> Iterator[State]:
        for request in sorted(state.unanswered):
            yield self.on_reply(state.after_fault(), request, refusal(request))


class RunsPastDeclined(Protocol):
    """2. Runs the programs that follow a declined one."""

    def ends_sequence(self, outcome: str) -> bool:
        return outcome == NEXT_BATCH


class ForgetsPostponed(Protocol):
    """2. Does not send again the programs that the leader has left for the next batch."""

    def on_reply(self, state: State, request: Request, reply: Reply) -> State:
        after = super().on_reply(state, request, reply)
        return after._replace(unsent=after.unsent - {program for program, outcome in reply if outcome == NEXT_BATCH})


class WritesInOtherGroup(Protocol):
    """2. After a plan, puts the writes in the log of their own group, and the record in that of the batch key."""

    def may_use(self, state: State, request: Request, key: str) -> bool:
        return True

    def append(self, state: State, entry: Entry) -> State:
        for group in sorted({entry.group, *(state.group_of(key) for key, _ in entry.writes)}):
            writes = tuple(write for write in entry.writes if state.group_of(write[0]) == group)
            effects = tuple(program for program in entry.effects if state.group_of(program.key) == group)
            answer = entry.answer if group == entry.group else None
            state = super().append(state, Entry(group, writes, effects, answer))
        return state


class KeepsNoRecord(Protocol):
    """3. Stores no completion record with a batch's writes."""

    def needs_record(self, request: Request, has_written: bool) -> bool:
        return request.attempt > 0 and not has_written


class AnswersRepeatEarly(Protocol):
    """3. Answers a repeat from a completion record that may be undecided."""

    def answer_again(self, state: State, request: Request, reply: Reply) -> State:
        return self.on_reply(state, request, reply)


class RepeatLeavesNoFence(Protocol):
    """4. Stores no completion record for a repeat that writes nothing."""

    def needs_record(self, request: Request, has_written: bool) -> bool:
        return has_written or request.is_inquiry


class InquiryLeavesNoFence(Protocol):
    """4. Stores no completion record for an inquiry."""

    def needs_record(self, request: Request, has_written: bool) -> bool:
        return super().needs_record(request, has_written) and not request.is_inquiry


class RunsOlderBatches(Protocol):
    """5. Runs a late attempt whose record the next batch has replaced."""

    def is_superseded(self, request: Request, record: Completion) -> bool:
        return request.number == record.number and request.attempt < record.attempt


class PlanDropsRecords(Protocol):
    """5. Moves only the lists to the new groups."""

    def split(self, state: State) -> Iterator[State]:
        for after in super().split(state):
            yield after._replace(decided=frozenset(one for one in after.decided if not isinstance(one[1], Completion)))


class HeldPopSkipsLookUp(Protocol):
    """6. Resumes a held pop without looking up its completion record again."""

    def resume_pop(self, state: State) -> Iterator[State]:
        for request in sorted(state.held):
            yield self.run(state._replace(held=state.held - {request}), request, None, False)


class KeepsRefusedPop(Protocol):
    """6. Refuses a held pop when its sender disconnects, but goes on holding it."""

    def drop_pop(self, state: State) -> Iterator[State]:
        return (after._replace(held=state.held) for after in super().drop_pop(state))


class AnnouncesAtLeader(Protocol):
    """7. Announces events whenever the leader sends a reply, so also for a repeat."""

    def on_reply(self, state: State, request: Request, reply: Reply) -> State:
        written = [program for program, outcome in reply if isinstance(outcome, Program)]
        return super().on_reply(state, request, reply)._replace(announced=with_added(state.announced, written))


class DoesNotRequeue(Protocol):
    """7. Drops an element whose client has left."""

    def deliver(self, state: State, pop: Program, element: Program) -> State:
        return state if pop.connection in state.closed else super().deliver(state, pop, element)


class RequeuesDelivered(Protocol):
    """7. Requeues an element, and still passes it to the client."""

    def deliver(self, state: State, pop: Program, element: Program) -> State:
        return super().deliver(state, pop, element)._replace(delivered=with_added(state.delivered, [element]))


BUGS = Protocol.__subclasses__()
