"""The workload `sides`: on each side of a lasting partition, clients race with the requests of `partition_table`.

A *race* uses one key on one side. First, the requests that the table refuses there must fail as unavailable. Then its
clients send the others through different nodes: alone, pipelined and in a MULTI. None of these may fail. At last, all
clients try to remove the key.

One failure is allowed, on a side with several replicas. Each of them coordinates plain SETs, as in a healthy cluster.
So a SET is unknown if a racing command replaces its value between its two rounds (`values.plain.second_round`).
"""

from collections.abc import Callable, Coroutine, Iterable
from functools import partial
from itertools import count
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from quorate.base import steps
from quorate.net.waits import together
from quorate_testing.sim.base.history import Violation
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.base.random_streams import SeededRng
from quorate_testing.sim.base.trace import KIND_FAULT, KIND_INVOKE, KIND_RESULT
from quorate_testing.sim.mixed.operator import Operator
from quorate_testing.sim.mixed.redis_port import NOT_DONE, Words, to_model_reply
from quorate_testing.sim.model.commands import Error
from quorate_testing.sim.one_fault.partition_table import DELETE_WITH_CONTEXT, KEY_TYPES, KeyType, Need, is_met
from quorate_testing.sim.one_fault.run import OneFaultSimulation

ACCEPTED_CHECK: Final = "accepted"
REFUSED_CHECK: Final = "refused"
FORMS: Final = ("alone", "pipelined", "in MULTI")

_FURTHER_BUCKETS: Final = {
    "strict": {"conflicts": "siblings", "strict": "true"},
    "alone-siblings": {"conflicts": "siblings", "when_alone": "accept"},
    "alone-lww": {"conflicts": "lww", "when_alone": "accept"},
}
_BUCKETS: Final = (*["siblings", "lww", "alone-siblings", "alone-lww"] * 2, "none", "strict")
_MAJORITY_BUCKETS: Final = ("none", "strict")
_SETTLES_MS: Final = 8_000
_RACES_PER_SECOND: Final = 4
_CLIENTS_PER_RACE: Final = 4
_TURNS_PER_CLIENT: Final = 4
_KEYS_TRIED: Final = 64
_OVERTAKEN_PREFIX: Final = "UNKNOWN the write is stored, but may not have replaced the older values: another client "


class Race(NamedTuple):
    key: str
    type: KeyType
    side: list[list[int]]
    """The workers of each host."""
    replica_count: int
    is_written_here: bool
    """False if the key is created before the partition."""

    @property
    def bucket(self) -> str:
        return self.key.partition(":")[0]

    def allows(self, need: Need) -> bool:
        if self.bucket in _MAJORITY_BUCKETS:
            need = Need.MAJORITY
        has_enough_hosts = len(self.side) > 1 or self.bucket.startswith("alone")
        return has_enough_hosts and is_met(need, self.replica_count, self.is_written_here)

    @property
    def has_several_coordinators(self) -> bool:
        return self.replica_count > 1 and self.bucket != "none"

    def select(self, requests: dict[Need, tuple[str, ...]], are_allowed: bool) -> list[str]:
        return [one for need, some in requests.items() if self.allows(need) == are_allowed for one in some]

    def describe_side(self) -> str:
        return f"{'one host' if len(self.side) == 1 else 'several hosts'} with {min(self.replica_count, 2)} replicas"


def _errors_in(replies: Iterable[object]) -> list[object]:
    flat = [one for reply in replies for one in (reply if isinstance(reply, list) else [reply])]
    return [one for one in flat if isinstance(to_model_reply(("",), one), Error)]


def _is_overtaken_set(words: Words, reply: object) -> bool:
    is_plain_set = words[0] == "SET" and words[3:4] in ((), ("EX",))
    return is_plain_set and str(reply).startswith(_OVERTAKEN_PREFIX)


class SideSimulation(OneFaultSimulation):
    def __init__(self, seed: int, options: SimOptions, transcript: Callable[[str], None] | None = None) -> None:
        # With fewer than five hosts, a side of two has a replica of every key.
        super().__init__(seed, replace(options, nodes=options.nodes or 5 * (seed % 2)), transcript)
        self._numbers = count(1)
        self._old_contexts: dict[str, str] = {}

    def _boot(self) -> None:
        super()._boot()
        operator = Operator(self.cluster)
        for name, properties in _FURTHER_BUCKETS.items():
            operator.set_bucket(name, **properties)
            self._wait(lambda: not operator.pending and self._is_ready(), "a bucket was not created")

    def _run_clients(self) -> None:
        rng = self._rng
        hosts = rng.sample(self._hosts, len(self._hosts))
        size = min(rng.choice((1, 2, 2)), len(hosts) // 2)
        sides = [hosts[:size], hosts[size:]]
        race_count = round(_RACES_PER_SECOND * self.options.seconds)
        races = [self._draw_race(rng.choice((sides[0], sides[0], *sides))) for _ in range(race_count)]
        self._run_all([self._create(race) for race in races if not race.is_written_here])
        self._advance_to_change(1_000)  # The keys reach their last replicas.
        self._faults["partition"] += 1
        self._note(KIND_FAULT, f"FAULT partition of {sides}")
        links = self._links_of([number for host in sides[0] for number in host])
        for pair in links:
            self.cluster.network.block(*pair)
        self._advance_to_change(_SETTLES_MS)
        self._run_all([self._run_race(race, self.cluster.streams.stream("race", at)) for at, race in enumerate(races)])
        for pair in links:  # The check for leaks needs a whole cluster.
            self.cluster.network.unblock(*pair)

    def _draw_race(self, side: list[list[int]]) -> Race:
        """Choose evenly among the numbers of replicas that this side can have."""
        rng, bucket = self._rng, self._rng.choice(_BUCKETS)
        workers = [number for host in side for number in host]
        keys_by_count: dict[int, str] = {}
        for _ in range(_KEYS_TRIED):
            name = f"k{next(self._numbers)}"
            replicas = self.cluster.replicas(self.cluster.locate(bucket.encode(), name.encode()))
            keys_by_count[len([one for one in replicas if one in workers])] = f"{bucket}:{name}"
        replica_count = rng.choice(sorted(keys_by_count))
        race = Race(keys_by_count[replica_count], rng.choice(KEY_TYPES), side, replica_count, False)
        return race._replace(is_written_here=race.allows(Need.NOTHING) and rng.chance(0.5))

    def _run_all(self, tasks: list[Coroutine[Any, Any, None]]) -> None:
        ended: list[None] = []
        for task in tasks:
            steps.run(task, ended.append)
        self._wait(lambda: len(ended) == len(tasks), "a request was never answered")

    async def _create(self, race: Race) -> None:
        if race.type.creation:
            await self._require_accepted(race, race.side[0][0], "alone", self._commands(race, race.type.creation))
        if race.type.creation and not race.is_written_here:
            [[self._old_contexts[race.key], _]] = await self._send(race.side[0][0], [("KV.GET", race.key)])

    async def _run_race(self, race: Race, rng: SeededRng) -> None:
        workers = [number for host in race.side for number in host]
        if race.is_written_here:
            await self._create(race)
        refused = race.select(race.type.requests, False) + race.select(race.type.removals, False)
        refused = [one for one in refused if one != DELETE_WITH_CONTEXT]
        for request in rng.sample(refused, min(3, len(refused))):
            await self._require_refused(race, rng.choice(workers), self._commands(race, request))
        first = rng.below(len(workers))
        nodes = [workers[(first + place) % len(workers)] for place in range(_CLIENTS_PER_RACE)]
        if allowed := race.select(race.type.requests, True):
            await _side_by_side([self._take_turns(race, number, allowed, rng) for number in nodes])
        removals = race.select(race.type.removals, True)
        if removals := [one for one in removals if one != DELETE_WITH_CONTEXT or not race.is_written_here]:
            await self._race_to_remove(race, nodes, rng.choice(removals))

    async def _take_turns(self, race: Race, number: int, requests: list[str], rng: SeededRng) -> None:
        for _ in range(_TURNS_PER_CLIENT):
            form = rng.choice(FORMS)
            drawn = [rng.choice(requests) for _ in range(1 if form == "alone" else rng.choice((2, 3)))]
            await self._require_accepted(
                race, number, form, [one for text in drawn for one in self._commands(race, text)]
            )

    async def _race_to_remove(self, race: Race, nodes: list[int], request: str) -> None:
        [words] = self._commands(race, request)
        if request == DELETE_WITH_CONTEXT:
            words = (*words, self._old_contexts[race.key])
        replies = [one[0] for one in await _side_by_side([self._send(number, [words]) for number in nodes])]
        errors = _errors_in(replies)
        may_miss_key = request != DELETE_WITH_CONTEXT and not race.allows(Need.MAJORITY) and len(errors) < len(replies)
        if any(not may_miss_key or to_model_reply(words, one) is not NOT_DONE for one in errors):
            self._report(ACCEPTED_CHECK, race, [words], replies)

    async def _require_accepted(self, race: Race, number: int, form: str, commands: list[Words]) -> None:
        if form == "alone":
            replies = [(await self._send(number, [words]))[0] for words in commands]
        else:
            replies = await self._send(number, commands if form == "pipelined" else [("MULTI",), *commands, ("EXEC",)])
        pairs = zip(commands, replies, strict=True) if race.has_several_coordinators and form != "in MULTI" else []
        overtaken_count = len([words for words, reply in pairs if _is_overtaken_set(words, reply)])
        self._clients.counts["overtaken SET"] += overtaken_count
        if len(_errors_in(replies)) > overtaken_count:
            self._report(ACCEPTED_CHECK, race, [(f"n{number}", form), *commands], replies)
        else:
            self._clients.counts.update(["right", f"{form} at {race.describe_side()}"])

    async def _require_refused(self, race: Race, number: int, commands: list[Words]) -> None:
        # Alone, the first of several commands might succeed, and give this side the key.
        pipeline = commands if len(commands) == 1 else [("MULTI",), *commands, ("EXEC",)]
        replies = await self._send(number, pipeline)
        self._clients.counts[f"refused at {race.describe_side()}"] += 1
        if to_model_reply(pipeline[-1], replies[-1]) is not NOT_DONE:
            self._report(REFUSED_CHECK, race, [(f"n{number}",), *pipeline], replies)

    def _commands(self, race: Race, request: str) -> list[Words]:
        text = request.replace("@", race.key).replace("#", str(next(self._numbers)))
        return [tuple(line.split()) for line in text.split("; ")]

    async def _send(self, number: int, pipeline: list[Words]) -> list[Any]:
        self._note(KIND_INVOKE, f"n{number} ← {' ; '.join(map(' '.join, pipeline))}")
        replies = await self._exchange(number, 0, pipeline)
        self._note(KIND_RESULT, f"n{number} → {replies!r:.300}")
        return replies

    def _report(self, check: str, race: Race, commands: list[Words], replies: list[Any]) -> None:
        origin = "this side" if race.is_written_here else "the whole cluster"
        text = f"at {race.describe_side()} of a key from {origin}, {'; '.join(map(' '.join, commands))} got {replies!r}"
        self._violations.append(Violation(check, text))


async def _side_by_side[T](tasks: list[Coroutine[Any, Any, T]]) -> list[T]:
    return await together([steps.Wait[T](partial(steps.run, one)) for one in tasks])
