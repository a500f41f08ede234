"""Planted bugs: each class breaks one of the numbered rules in the docstring of `protocol`."""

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
    sorted_with_programs,
)


class SendsTwoBatches(Protocol):
    """Breaks rule 1: sends a connection's next batch before the last one is answered."""

    def busy_connections(self, state: State) -> set[int]:
        return {program.connection for program in state.declined}


class OvertakesDeclined(Protocol):
    """Breaks rule 1: sends a connection's next batch before the sender has run the program that the leader declined."""

    def busy_connections(self, state: State) -> set[int]:
        return {program.connection for request in state.unanswered for program in programs_of(request)}


class TakesTimeoutForRefusal(Protocol):
    """Breaks rule 1: runs the programs of a timed-out batch on the sender, without asking the leader whether they
    ran."""

    def time_out(self, state: State) -> Iterator[State]:
        for request in sorted(state.unanswered):
            yield self.on_reply(state.after_fault(), request, refusal(request))


class RunsPastDeclined(Protocol):
    """Breaks rule 2: keeps running a connection's programs after it has declined one of them."""

    def ends_sequence(self, outcome: str) -> bool:
        return outcome == NEXT_BATCH


class ForgetsPostponed(Protocol):
    """Breaks rule 2: never resends the programs that the leader has postponed to the next batch."""

    def on_reply(self, state: State, request: Request, reply: Reply) -> State:
        after = super().on_reply(state, request, reply)
        return after._replace(unsent=after.unsent - {program for program, outcome in reply if outcome == NEXT_BATCH})


class WritesInOtherGroup(Protocol):
    """Breaks rule 2: after a plan has split the group, logs a batch's writes and its completion record in different
    groups."""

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
    """Breaks rule 3: stores no completion record with a batch's writes."""

    def needs_record(self, request: Request, has_written: bool) -> bool:
        return request.attempt > 0 and not has_written


class AnswersRepeatEarly(Protocol):
    """Breaks rule 3: answers a retry from a completion record whose log entry may still be undecided."""

    def answer_again(self, state: State, request: Request, reply: Reply) -> State:
        return self.on_reply(state, request, reply)


class RepeatLeavesNoFence(Protocol):
    """Breaks rule 4: stores no completion record for a retry that writes nothing."""

    def needs_record(self, request: Request, has_written: bool) -> bool:
        return has_written or request.is_inquiry


class InquiryLeavesNoFence(Protocol):
    """Breaks rule 4: stores no completion record when the sender asks whether a batch has run."""

    def needs_record(self, request: Request, has_written: bool) -> bool:
        return super().needs_record(request, has_written) and not request.is_inquiry


class RunsOlderBatches(Protocol):
    """Breaks rule 5: runs a delayed attempt of an old batch, after a newer batch has replaced its completion record."""

    def is_superseded(self, request: Request, record: Completion) -> bool:
        return request.number == record.number and request.attempt < record.attempt


class PlanDropsRecords(Protocol):
    """Breaks rule 5: moves the lists to the new groups during a plan, but not the completion records."""

    def split(self, state: State) -> Iterator[State]:
        for after in super().split(state):
            yield after._replace(decided=frozenset(one for one in after.decided if not isinstance(one[1], Completion)))


class AnnouncesAtLeader(Protocol):
    """Breaks rule 6: announces events whenever the leader sends a reply, so a retry announces them twice."""

    def on_reply(self, state: State, request: Request, reply: Reply) -> State:
        written = [program for program, outcome in reply if isinstance(outcome, Program)]
        return (
            super().on_reply(state, request, reply)._replace(announced=sorted_with_programs(state.announced, written))
        )


class DoesNotRequeue(Protocol):
    """Breaks rule 6: drops a popped element if its client has disconnected, instead of returning it to the list."""

    def deliver(self, state: State, pop: Program, element: Program) -> State:
        return state if pop.connection in state.closed else super().deliver(state, pop, element)


class RequeuesDelivered(Protocol):
    """Breaks rule 6: requeues an element, and still passes it to the client."""

    def deliver(self, state: State, pop: Program, element: Program) -> State:
        return super().deliver(state, pop, element)._replace(delivered=sorted_with_programs(state.delivered, [element]))


BUGS = Protocol.__subclasses__()
