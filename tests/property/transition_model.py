"""A small model of a cluster that changes its ring: one partition, few nodes, every order of events.

The rules come from the code under test: which replicas are read and written, which quorum an acknowledgement counts
towards, when a copy is complete, and when the next stage may begin. The model adds the worst behaviour that a cluster
allows: nodes adopt versions at any time and skip some; a coordinator uses any version, however old; messages arrive
late or never; a node drops its copy, without handing anything over, the moment that it may.

A read is not an event. Instead, every state is checked for a read that *could* miss a write: is there a decided ring
version under which R replicas would answer, none of which has the write? Later replies need no check, because a replica
only gains writes, and refuses more old versions.

`PlantedBugs` lists the mistakes that tests can plant, to show that the model finds them.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random

import msgspec

from quorate.base.members import Member
from quorate.dynamo.ring.schemes import Quorum, sources_awaited
from quorate.dynamo.ring.transition import Side, Stage, StagedRing
from quorate.metadata.placement.joint import Change, JointPlacement, JointPlacements
from quorate.metadata.placement.stages import abort, begin_plan, next_stage, with_connect_stage
from quorate.metadata.plans.advance import may_advance

STATES_MAX = 60_000
DEFAULT_QUORUM = Quorum(3, 2, 2)
LARGE_CASES: list[list[tuple[int, ...]]] = [
    [(1, 2, 3), (4, 1, 2), (4, 1, 5)],
    [(1, 2, 3), (4, 5, 1), (2, 4, 5)],
    [(1, 2, 3), (4, 5, 6)],
    [(1, 2), (1, 2, 3), (2, 3, 4)],
    [(1, 2, 3), (4, 2, 3), (1, 2, 3)],
]
"""The cases for random schedules. Each lists the replicas at the start, and after each plan."""


@dataclass(frozen=True)
class PlantedBugs:
    """The mistakes to plant. By default, there are none."""

    write_only: int | None = None
    """Only this side (0: before, 1: after) must acknowledge."""
    read_either: bool = False
    """Readers may ask any replicas of both sides."""
    sources_short: int = 0
    """A newcomer counts as filled with this many sources too few."""
    one_source: bool = False
    sources_unconfirmed: bool = False
    """A newcomer is compared with replicas that still use the older ring."""
    confirmations_short: int = 0
    """The last stage is decided with this many confirmations too few."""
    unfenced: bool = False
    """Replicas carry out requests of older versions."""
    early_drop: bool = False
    """A leaving node drops its copy immediately."""
    stale_fill: bool = False
    """A newcomer that was filled for an earlier plan counts as filled."""
    newcomers_only: bool = False
    """Replicas of both sides are not filled although the plan changes n, r or w."""
    filled_short: int = 0
    """A plan that changes n, r or w proceeds with this many filled replicas too few."""
    one_w: bool = False
    """A write needs only the old W on both sides."""


NO_BUGS = PlantedBugs()


def planted_bugs_id(mistakes: object) -> str:
    """Return the pytest id of a test with these mistakes."""
    if not isinstance(mistakes, PlantedBugs):
        return ""
    return ", ".join(f"{name}={value}" for name, value in vars(mistakes).items() if value != getattr(NO_BUGS, name))


Action = tuple[str, int, int]
"""An event of the model, as (its name, the acting node or the write's index, a second argument such as a node)."""


def member(number: int) -> Member:
    return Member(number, f"{number:032x}", f"n{number}", f"h{number}", "z", 1, "p:1", "c:1", "h:1")


def ring_of(replicas: tuple[int, ...], version: int = 1) -> StagedRing:
    """A ring of one partition with these replicas."""
    members = [member(number) for number in sorted(replicas)]
    return StagedRing("c" * 32, version, members, [replicas[0]], last_number=9)


def ring_chain(
    *sets: tuple[int, ...], aborted: tuple[int, ...] = (), stopped: tuple[int, ...] = (), awaits: bool = False
) -> list[StagedRing]:
    """Return the ring versions that lead through these sets of replicas. `aborted` has the indices of aborted plans.
    With `awaits`, each plan begins with a stage in which its newcomers connect."""
    rings = [ring_of(sets[0])]
    for index, replicas in enumerate(sets[1:]):
        side = Side([member(number) for number in sorted(replicas)], [replicas[0]])
        living = [number for number in stopped if number in sets[0]]
        begun = begin_plan(rings[-1], f"plan {index}", side, living if index == 0 else [])
        if awaits and with_connect_stage(begun) != begun:
            rings.append(with_connect_stage(begun))
            begun = next_stage(rings[-1])
        rings.append(begun)
        if index in aborted:
            rings.append(abort(rings[-1]))
        else:
            rings.append(next_stage(rings[-1]))
            rings.append(next_stage(rings[-1]))
    return rings


def quorums_by_version(rings: Sequence[StagedRing], quorums: Sequence[Quorum]) -> list[Quorum]:
    """Return the quorum at each ring version. Plan i changes quorum i into quorum i + 1, and the last quorum stays."""
    found: list[Quorum] = []
    present, plans = quorums[0], 0
    for index, ring in enumerate(rings):
        if ring.transition is not None and ring.transition.stage == Stage.CONNECT:
            found.append(present)
            continue
        wanted = quorums[min(plans + 1, len(quorums) - 1)]
        if ring.transition is not None:
            found.append(wanted if wanted == present else msgspec.structs.replace(wanted, former=present))
            continue
        if index:
            last = rings[index - 1].transition
            plans += 1
            if last is not None and last.stage == Stage.READ_NEW:
                present = wanted
        found.append(present)
    return found


def to_bit_mask(numbers: tuple[int, ...] | list[int]) -> int:
    return sum(1 << number for number in numbers)


@dataclass(frozen=True)
class State:
    decided: int
    """Index of the newest version that exists."""
    versions: tuple[int, ...]
    """For each node, the index of the version that it uses. Node number 0 is unused."""
    compared: tuple[int, ...]
    """For each node, a mask of the nodes that it was compared with for its current plan."""
    filled: tuple[int, ...]
    """For each node, the version of the last plan that it was filled for."""
    writes: tuple[tuple[int, int, int], ...]
    """For each write: the index of its version, the nodes that accepted it, and the nodes that hold it."""


class OnePartition(JointPlacements):
    """The placements of a ring as if no other partition changed, so a plan waits only for this partition."""

    def __init__(self, ring: StagedRing, partition: int) -> None:
        super().__init__(ring)
        self._partition = partition

    def pairs(self, scheme: int) -> dict[Change, int]:
        placed = self.of(self._partition, scheme)
        before, after = (tuple(sorted(placed.sides[end])) for end in (0, -1))
        return {(before, after): 1} if self.transition else {}


class Model:
    """One partition under a chain of rings."""

    def __init__(
        self,
        rings: list[StagedRing],
        quorum: Quorum | Sequence[Quorum],
        mistakes: PlantedBugs = NO_BUGS,
        partition: int = 0,
        dead: int = 0,
    ) -> None:
        """`quorum` is one quorum, or one for each steady ring if plans change it. The node `dead` took part in writes
        under the first version, and has not responded since."""
        self.rings = rings
        self.terms = quorums_by_version(rings, [quorum] if isinstance(quorum, Quorum) else quorum)
        self.mistakes = mistakes
        self.dead = 1 << dead if dead else 0
        self.placements = [OnePartition(ring, partition) for ring in rings]
        self.joint_placements: list[JointPlacement] = [
            made.of(partition, terms.scheme) for made, terms in zip(self.placements, self.terms, strict=True)
        ]
        self.nodes = tuple(sorted({number for placed in self.joint_placements for number in placed.write_replicas}))
        self.write_replicas = [to_bit_mask(placed.write_replicas) for placed in self.joint_placements]
        self.read = [to_bit_mask(self._readers(placed)) for placed in self.joint_placements]
        self.sides = [self._sides(version) for version in range(len(rings))]
        self.began = [ring.transition.began if ring.transition else 0 for ring in rings]
        self._may_advance_cache: dict[tuple[int, tuple[int, ...], tuple[int, ...]], bool] = {}

    def start(self, writes: tuple[int, ...]) -> State:
        """Put all nodes on the first version, with writes in flight under the versions at these indices."""
        size = max(self.nodes) + 1
        nothing = (0,) * size
        taken = [self.dead if version == 0 else 0 for version in writes]
        return State(
            0, nothing, nothing, nothing, tuple((at, dead, dead) for at, dead in zip(writes, taken, strict=True))
        )

    def actions(self, writes: int) -> list[Action]:
        """Return all possible actions. `step` decides whether one is possible in a given state."""
        found: list[Action] = [("decide", 0, 0)]
        found += [("adopt", node, skip) for node in self.nodes for skip in (1, 2, 3)[: len(self.rings) - 1]]
        changing = any(terms.former is not None for terms in self.terms)
        found += [("compare", node, other) for node in self.nodes for other in self.nodes if changing or node != other]
        found = [action for action in found if not (self.dead >> action[1] | self.dead >> action[2]) & 1]
        living = [node for node in self.nodes if not self.dead >> node & 1]
        return found + [("deliver", write, node) for write in range(writes) for node in living]

    def step(self, state: State, action: Action) -> State | None:
        """The state after `action`; None if it cannot happen, or changes nothing."""
        what, first, second = action
        if what == "decide":
            return self._decide(state)
        if what == "adopt":
            return self._adopt(state, first, state.versions[first] + second)
        if what == "compare":
            return self._compare(state, first, second)
        return self._deliver(state, first, second)

    def missed(self, state: State) -> str:
        """Describe a write that is lost in this state, or that a read could miss. Returns "" if there is none."""
        for version, accepted, held in state.writes:
            if not self.acknowledged(version, accepted):
                continue
            if not held & ~self.dead:
                return f"the write of version {version} is lost"
            for reader in range(state.decided + 1):
                terms = self.terms[reader] if not self.placements[reader].reads_before else self.terms[reader].before
                ignorant = [
                    node
                    for node in self.nodes
                    if self.read[reader] >> node & 1
                    and not (held | self.dead) >> node & 1
                    and (state.versions[node] <= reader or self.mistakes.unfenced)
                ]
                if len(ignorant) >= terms.r and terms.overlaps:
                    return f"a read of version {reader} at {ignorant} misses the write of version {version}"
        return ""

    def acknowledged(self, version: int, accepted: int) -> bool:
        return all((side & accepted).bit_count() >= w for side, w in self.sides[version])

    def _readers(self, placed: JointPlacement) -> list[int]:
        return list(placed.write_replicas if self.mistakes.read_either else placed.read_replicas)

    def _sides(self, version: int) -> list[tuple[int, int]]:
        """Return each side that counts, with the number of its replicas that must acknowledge."""
        placed, terms, mistakes = self.joint_placements[version], self.terms[version], self.mistakes
        found = [(to_bit_mask(placed.sides[0]), terms.before.w)]
        found.append((to_bit_mask(placed.sides[-1]), terms.before.w if mistakes.one_w else terms.w))
        return found if mistakes.write_only is None or not placed.changing else [found[mistakes.write_only]]

    def _adopt(self, state: State, node: int, version: int) -> State | None:
        if version > state.decided:
            return None
        versions = list(state.versions)
        compared = list(state.compared)
        if self.began[version] != self.began[versions[node]]:
            compared[node] = 0
        versions[node] = version
        keeps = (
            to_bit_mask(self.joint_placements[version].sides[-1])
            if self.mistakes.early_drop
            else self.write_replicas[version]
        )
        writes = state.writes
        if not keeps >> node & 1:
            writes = tuple((at, accepted, held & ~(1 << node)) for at, accepted, held in writes)
        return State(state.decided, tuple(versions), tuple(compared), state.filled, writes)

    def _compare(self, state: State, node: int, source: int) -> State | None:
        version = state.versions[node]
        transition = self.rings[version].transition
        placed = self.joint_placements[version]
        if transition is None or state.compared[node] >> source & 1 or state.filled[node] == transition.began:
            return None  # Further data at a filled node could only help, so it is not modelled.
        before, after = placed.sides[0], placed.sides[-1]
        confirmed = self.mistakes.sources_unconfirmed or self.began[state.versions[source]] == transition.began
        if node not in after or source not in before or not confirmed:
            return None
        if node in before and self.terms[version].former is None:
            return None
        compared = list(state.compared)
        compared[node] |= 1 << source
        filled = list(state.filled)
        if self._is_filled(version, node, compared[node]):
            filled[node] = transition.began
            compared[node] = 0
        writes = tuple((at, accepted, held | (held >> source & 1) << node) for at, accepted, held in state.writes)
        return State(state.decided, state.versions, tuple(compared), tuple(filled), writes)

    def _is_filled(self, version: int, node: int, compared: int) -> bool:
        """Return whether the node would report its copy as complete if all other nodes were down, when it needs the
        fewest sources."""
        placed, transition = self.joint_placements[version], self.rings[version].transition
        assert transition is not None
        before = placed.sides[0]
        known = [number for number in before if compared >> number & 1]
        if self.mistakes.one_source:
            return bool(known)
        known += [number for number in before if number not in known][: self.mistakes.sources_short]
        return not sources_awaited(before, known, transition.stopped, before, [self.terms[version]], node in before)

    def _deliver(self, state: State, write: int, node: int) -> State | None:
        version, accepted, held = state.writes[write]
        bit = 1 << node
        if version > state.decided or accepted & bit or not self.write_replicas[version] & bit:
            return None
        if state.versions[node] > version and not self.mistakes.unfenced:
            return None
        caught_up = state
        if state.versions[node] < version:
            caught_up = self._adopt(state, node, version) or state
        writes = list(caught_up.writes)
        writes[write] = (version, accepted | bit, held | bit)
        return State(state.decided, caught_up.versions, caught_up.compared, state.filled, tuple(writes))

    def _decide(self, state: State) -> State | None:
        now = state.decided
        if now + 1 == len(self.rings) or not self._may_decide_next_version(state, now):
            return None
        return State(now + 1, state.versions, state.compared, state.filled, state.writes)

    def _may_decide_next_version(self, state: State, now: int) -> bool:
        transition = self.rings[now].transition
        following = self.rings[now + 1].transition
        if transition is None or transition.stage == Stage.CONNECT or (transition.reads_before and following is None):
            return True  # A plan begins, its newcomers have connected, or it is aborted.
        key = (now, state.versions, state.filled)
        known = self._may_advance_cache.get(key)
        if known is None:
            confirmed = {node: self.rings[state.versions[node]].version for node in self.nodes}
            if transition.stage == Stage.READ_NEW:
                lagging = [node for node in self.joint_placements[now].sides[0] if confirmed[node] < transition.since]
                confirmed.update(dict.fromkeys(lagging[: self.mistakes.confirmations_short], transition.since))
            filled = {node: state.filled[node] for node in self.nodes}
            if self.mistakes.stale_fill:
                filled = {node: transition.began if version else 0 for node, version in filled.items()}
            if self.mistakes.newcomers_only:
                filled.update(dict.fromkeys(self.joint_placements[now].sides[0], transition.began))
            after = self.joint_placements[now].sides[-1]
            unfilled = [node for node in after if filled[node] != transition.began]
            filled.update(dict.fromkeys(unfilled[: self.mistakes.filled_short], transition.began))
            known = may_advance(self.placements[now], confirmed, filled, [self.terms[now]], self.nodes) is None
            self._may_advance_cache[key] = known
        return known


def explore(model: Model, writes: tuple[int, ...], states_max: int) -> tuple[str, int]:
    """Search up to `states_max` states. Returns the first violation or "", and the index of the last ring reached."""
    first = model.start(writes)
    actions = model.actions(len(writes))
    seen = {first: True}
    frontier = [first]
    while frontier:
        following = []
        for state in frontier:
            for action in actions:
                reached = model.step(state, action)
                if reached is None or reached in seen:
                    continue
                seen[reached] = True
                wrong = model.missed(reached)
                if wrong:
                    return wrong, reached.decided
                following.append(reached)
        frontier = following
        assert len(seen) <= states_max, "this model is too large to be explored"
    return "", max(state.decided for state in seen)


def run_random_schedule(model: Model, writes: tuple[int, ...], rng: Random, tries: int) -> tuple[str, State]:
    """Run one random schedule, in which some nodes pause now and then. Returns any violation, and the last state."""
    state = model.start(writes)
    actions = model.actions(len(writes))
    while tries > 0:
        asleep = to_bit_mask([node for node in model.nodes if rng.random() < 0.2])
        some = [action for action in actions if not (asleep >> action[1] | asleep >> action[2]) & 1]
        for _ in range(20):
            tries -= 1
            reached = model.step(state, some[int(rng.random() * len(some))])
            if reached is None:
                continue
            state = reached
            wrong = model.missed(state)
            if wrong:
                return wrong, state
    return "", state
