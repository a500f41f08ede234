"""The rules of batches and blocking pops. Each step of `Protocol` yields the states that may follow a state.

1. The *sender*, the clients' node, has at most one batch in flight per connection. A *program* is one command. If the
   leader declines a program, the sender runs it before it sends the connection's next one.
2. The leader runs a prefix of each connection's programs, and only on keys in the group of the *batch key*, which
   stores the batch's completion record.
3. The writes and their completion record form one entry. Every reply waits until the entries before it are decided.
4. A retry, or an inquiry about the outcome, leaves a completion record even if it writes nothing. That fences off
   earlier attempts.
5. A batch key keeps the record of its latest batch, and refuses older batches. The record moves with the key.
6. The sender announces a program's events when it gets the result, and requeues an element whose client has left.

A request may be delayed indefinitely, which also models its loss. The sender accepts only the reply to its latest
attempt, so an early timeout models a lost or late reply.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import count, product, takewhile
from typing import Any, NamedTuple

PUSH, POP, BLOCKING_POP = "push", "pop", "blocking pop"
WATCHING_POP = "watching pop"
"""A blocking pop that has found nothing. The sender tries it again when the list has an element."""

EMPTY, DECLINED, NEXT_BATCH = "empty", "declined", "next batch"


class Program(NamedTuple):
    """A command on the list `key`. The model uses a push's `Program` as the element that it adds."""

    connection: int
    place: int
    action: str
    key: str


Programs = tuple[Program, ...]
Outcome = Program | str
"""The element that a program has pushed or popped, or else `EMPTY`, `DECLINED` or `NEXT_BATCH`."""
Reply = tuple[tuple[Program, Outcome], ...]
"""Each program of a batch with its outcome. Programs after a declined or postponed one are omitted."""
Stop = tuple[Program, str] | None
"""The program at which a leader stops a batch early, as for a lock or a size limit, and that program's outcome."""


class Request(NamedTuple):
    """One attempt to run a batch, or to find out whether the batch has run."""

    batch_key: str
    """The key of the batch's completion record: the name of a list in the same group, plus the sender's slot."""
    number: int
    sequences: tuple[Programs, ...]
    attempt: int = 0
    is_inquiry: bool = False


class Completion(NamedTuple):
    """The completion record of a batch: its number and attempt, and the reply to repeat for a retry."""

    number: int = 0
    attempt: int = 0
    reply: Reply | None = None


class Entry(NamedTuple):
    """One entry of a replica group's log."""

    group: str
    writes: tuple[tuple[str, Programs | Completion], ...]
    effects: Programs = ()
    answer: tuple[Request, Reply] | None = None
    """The request, and the reply that the leader sends when this entry is decided."""


class State(NamedTuple):
    """One state of the model: the sender, the messages in flight, the logs, and what clients have received."""

    faults_left: int
    is_split: bool
    """False while all keys share one replica group. True once a ring change has given each list its own group."""
    # The sender
    unsent: frozenset[Program]
    last_number: int = 0
    unanswered: frozenset[Request] = frozenset()
    """The batches that the sender is waiting for."""
    declined: frozenset[Program] = frozenset()
    """The programs that a leader has declined, and that the sender must run itself."""
    to_requeue: frozenset[Program] = frozenset()
    closed: frozenset[int] = frozenset()
    """The client connections that have closed."""
    # The network and the groups
    in_flight: frozenset[Request] = frozenset()
    undecided: tuple[Entry, ...] = ()
    decided: frozenset[tuple[str, Any]] = frozenset()
    # The history, which only the checks read
    effects: Programs = ()
    """The programs whose writes are decided, by connection and then in the order of their decisions."""
    announced: Programs = ()
    """The programs whose events were announced."""
    delivered: Programs = ()
    """The popped elements that clients have received."""

    def group_of(self, key: str) -> str:
        return key[0] if self.is_split else ""

    def log_of(self, group: str) -> list[Entry]:
        return [entry for entry in self.undecided if entry.group == group]

    def latest(self) -> dict[str, Any]:
        """Return the latest value of each key as its leader sees it, including undecided writes."""
        return dict([*self.decided, *(write for entry in self.undecided for write in entry.writes)])

    def after_fault(self) -> State:
        return self._replace(faults_left=self.faults_left - 1)


Step = Callable[[State], Iterable[State]]


def execute(program: Program, elements: Programs) -> tuple[Outcome, Programs]:
    """Run one program on a list, and return its outcome and the list's new elements."""
    if program.action == PUSH:
        return program, (*elements, program)
    return (elements[0] if elements else EMPTY), elements[1:]


def programs_of(request: Request) -> list[Program]:
    return [program for sequence in request.sequences for program in sequence]


def is_blocking(program: Program) -> bool:
    return program.action in (BLOCKING_POP, WATCHING_POP)


def sorted_with_programs(history: Programs, programs: Iterable[Program]) -> Programs:
    return tuple(sorted([*history, *programs]))


class Protocol:
    """The correct protocol. Each planted bug overrides one of its methods."""

    def steps(self) -> list[Step]:
        """Return all steps. They need not check `faults_left`, because the search drops states where it is negative."""
        sender = [self.send, self.time_out, self.run_declined, self.requeue, self.close_connection]
        return [*sender, self.arrive, self.decide, self.take_over, self.split]

    # --- the sender ---

    def send(self, state: State) -> Iterator[State]:
        """Send a batch with the next programs of any ready connections. All its keys must be in one group."""
        ready = {one.connection for one in state.unsent} - state.closed - self.busy_connections(state)
        slot = next(slot for slot in map(str, count()) if all(one.batch_key[1:] != slot for one in state.unanswered))
        for choice in product(*[[(), *self.prefixes(state, connection)] for connection in sorted(ready)]):
            programs = [program for sequence in choice for program in sequence]
            groups = {state.group_of(program.key) for program in programs}
            if len(groups) == 1 and (len(programs) == 1 or all(one.action != BLOCKING_POP for one in programs)):
                request = Request(programs[0].key + slot, state.last_number + 1, tuple(filter(None, choice)))
                yield state._replace(
                    unsent=state.unsent.difference(programs),
                    last_number=request.number,
                    unanswered=state.unanswered | {request},
                    in_flight=state.in_flight | {request},
                )

    def busy_connections(self, state: State) -> set[int]:
        sent = [program for request in state.unanswered for program in programs_of(request)]
        return {program.connection for program in (*sent, *state.declined)}

    def prefixes(self, state: State, connection: int) -> list[Programs]:
        """Return each sequence of programs that a connection may send next. A blocking pop is always sent alone."""
        first, *others = sorted(one for one in state.unsent if one.connection == connection)
        if first.action == WATCHING_POP and not dict(state.decided).get(first.key):
            return []
        others = [] if is_blocking(first) else list(takewhile(lambda one: not is_blocking(one), others))
        return [(first, *others[:length]) for length in range(len(others) + 1)]

    def time_out(self, state: State) -> Iterator[State]:
        """On a timeout, retry a batch or ask for its outcome. If a reply could still come, this counts as a fault."""
        answers = {entry.answer[0] for entry in state.undecided if entry.answer}
        for request in sorted(state.unanswered):
            after = state.after_fault() if request in state.in_flight | answers else state
            for is_inquiry in (True,) if request.is_inquiry else (False, True):
                again = request._replace(attempt=request.attempt + 1, is_inquiry=is_inquiry)
                yield after._replace(
                    unanswered=state.unanswered - {request} | {again}, in_flight=state.in_flight | {again}
                )

    def on_reply(self, state: State, request: Request, reply: Reply) -> State:
        if request not in state.unanswered:
            return state
        unsent = state.unsent.union(programs_of(request))
        state = state._replace(unanswered=state.unanswered - {request}, unsent=unsent)
        for program, outcome in reply:
            if outcome != NEXT_BATCH:
                state = self.on_outcome(state._replace(unsent=state.unsent - {program}), program, outcome)
        return state

    def on_outcome(self, state: State, program: Program, outcome: Outcome) -> State:
        if outcome == DECLINED:
            return state._replace(declined=state.declined | {program})
        if isinstance(outcome, Program):
            state = state._replace(announced=sorted_with_programs(state.announced, [program]))
            return state if program.action == PUSH else self.deliver(state, program, outcome)
        if is_blocking(program):
            return state._replace(unsent=state.unsent | {program._replace(action=WATCHING_POP)})
        return state

    def deliver(self, state: State, pop: Program, element: Program) -> State:
        if pop.connection in state.closed:
            return state._replace(to_requeue=state.to_requeue | {element})
        return state._replace(delivered=sorted_with_programs(state.delivered, [element]))

    def run_declined(self, state: State) -> Iterator[State]:
        """Run a declined program as a transaction, which is one step of the model."""
        for program in sorted(state.declined):
            if not state.log_of(group := state.group_of(program.key)):
                outcome, elements = execute(program, state.latest().get(program.key, ()))
                entry = Entry(group, ((program.key, elements),), () if outcome == EMPTY else (program,))
                after = self.apply(state._replace(declined=state.declined - {program}), entry)
                yield self.on_outcome(after, program, outcome)

    def requeue(self, state: State) -> Iterator[State]:
        """Return a popped element to its list, because its client has disconnected."""
        for element in sorted(state.to_requeue):
            if not state.log_of(group := state.group_of(element.key)):
                entry = Entry(group, ((element.key, (element, *state.latest()[element.key])),))
                yield self.apply(state._replace(to_requeue=state.to_requeue - {element}), entry)

    def close_connection(self, state: State) -> Iterator[State]:
        for connection in sorted(self.busy_connections(state) - state.closed):
            yield state.after_fault()._replace(closed=state.closed | {connection})

    # --- the leader ---

    def arrive(self, state: State) -> Iterator[State]:
        """Deliver any request in flight to the leader."""
        for request in sorted(state.in_flight):
            yield from self.serve(state._replace(in_flight=state.in_flight - {request}), request)

    def serve(self, state: State, request: Request) -> Iterator[State]:
        """Handle a request at the leader: ignore an outdated one, repeat a stored reply, or run the batch."""
        record = state.latest().get(request.batch_key, Completion())
        if self.is_superseded(request, record):
            yield state
        elif record.number == request.number and record.reply is not None:
            yield self.answer_again(state, request, record.reply)
        elif request.is_inquiry:
            yield self.conclude(state, request, {}, None)
        else:
            yield self.run(state, request, None)
            if state.faults_left:
                yield self.conclude(state.after_fault(), request, {}, None)  # A fault: the leader fails to load a key.
                for stop in product(programs_of(request), (DECLINED, NEXT_BATCH)):
                    yield self.run(state.after_fault(), request, stop)

    def is_superseded(self, request: Request, record: Completion) -> bool:
        return (request.number, request.attempt) < (record.number, record.attempt)

    def answer_again(self, state: State, request: Request, reply: Reply) -> State:
        return self.append(state, Entry(state.group_of(request.batch_key), (), (), (request, reply)))

    def run(self, state: State, request: Request, stop: Stop) -> State:
        values, reply = state.latest(), []
        written: dict[str, Programs] = {}
        for sequence in request.sequences:
            for program in sequence:
                outcome: Outcome = DECLINED
                if stop and program == stop[0]:
                    outcome = stop[1]
                elif self.may_use(state, request, program.key):
                    outcome, values[program.key] = execute(program, values.get(program.key, ()))
                reply.append((program, outcome))
                if isinstance(outcome, Program):
                    written[program.key] = values[program.key]
                elif self.ends_sequence(outcome):
                    break
        return self.conclude(state, request, written, tuple(reply))

    def may_use(self, state: State, request: Request, key: str) -> bool:
        """True if the batch may run a program on `key`, because it is in the group of the batch key."""
        return state.group_of(key) == state.group_of(request.batch_key)

    def ends_sequence(self, outcome: str) -> bool:
        """True if the leader skips the connection's remaining programs after this outcome."""
        return outcome != EMPTY

    def conclude(self, state: State, request: Request, written: dict[str, Programs], reply: Reply | None) -> State:
        """Append a batch's entry to the log. A `reply` of None records that the batch did not run."""
        writes: dict[str, Programs | Completion] = dict(written)
        if self.needs_record(request, bool(written)):
            writes[request.batch_key] = Completion(request.number, request.attempt, reply)
        effects = tuple(program for program, outcome in reply or () if isinstance(outcome, Program))
        answer = (request, reply or refusal(request))
        return self.append(state, Entry(state.group_of(request.batch_key), tuple(writes.items()), effects, answer))

    def needs_record(self, request: Request, has_written: bool) -> bool:
        """True if the batch must store a completion record."""
        return has_written or request.attempt > 0

    # --- the log ---

    def append(self, state: State, entry: Entry) -> State:
        return state._replace(undecided=tuple(sorted([*state.undecided, entry], key=lambda one: one.group)))

    def apply(self, state: State, entry: Entry) -> State:
        effects = sorted([*state.effects, *entry.effects], key=lambda program: program.connection)
        return state._replace(decided=frozenset(dict([*state.decided, *entry.writes]).items()), effects=tuple(effects))

    def decide(self, state: State) -> Iterator[State]:
        """Decide the oldest undecided entry of a group, and send its reply."""
        for group in sorted({entry.group for entry in state.undecided}):
            entry, undecided = state.log_of(group)[0], list(state.undecided)
            undecided.remove(entry)
            after = self.apply(state._replace(undecided=tuple(undecided)), entry)
            yield self.on_reply(after, *entry.answer) if entry.answer else after

    def take_over(self, state: State) -> Iterator[State]:
        """Change the leader of a group."""
        groups = {entry.group for entry in state.undecided}
        for group in sorted(groups):
            yield from self.end_term(state, group)

    def split(self, state: State) -> Iterator[State]:
        """Split the group, as a plan does. The new groups serve only once the old one has no undecided entries."""
        if not state.is_split:
            yield from (after._replace(is_split=True) for after in self.end_term(state, ""))

    def end_term(self, state: State, group: str) -> Iterator[State]:
        """Change the group's leader. The new one keeps any prefix of the undecided entries, but sends no replies for
        them."""
        if not state.faults_left:
            return
        others = tuple(entry for entry in state.undecided if entry.group != group)
        after = state.after_fault()._replace(undecided=others)
        yield after
        for entry in state.log_of(group):
            yield (after := self.apply(after, entry))


def refusal(request: Request) -> Reply:
    """Return the reply for a batch that did not run: the first program of each sequence counts as declined."""
    return tuple((sequence[0], DECLINED) for sequence in request.sequences)
