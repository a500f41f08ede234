"""Shrinks a failing run: fewer faults, less time, and fewer clients, keys and nodes.

A virtual minute has about a hundred faults and ten thousand frames, which is too much to read. The shrinker tries
smaller options, and keeps them if the same check still fails. There are two kinds of attempts:

- Ending earlier or skipping faults leaves the start of the run unchanged, so it usually works. Time is reduced by
  bisection, and faults by delta debugging.
- Fewer kinds of faults, clients, keys or nodes give a different run, which fails only by chance. A few sizes are tried
  for each.

Invariants:
- The result was run, and fails the same check as the original.
- The result depends only on the seed and the options: the first failing candidate wins, however many run in parallel.
- At most `runs_max` candidates are evaluated.

Rejected: modelling which faults depend on each other. Trying a run takes only a second.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence

import msgspec

from quorate_testing.sim.base.options import Outcome, SimOptions

RUNS_MAX = 400
ROUNDS_MAX = 4
"""Maximum number of passes over all shrinking steps."""
SECONDS_MIN = 1.0
PRECISION_SHARE = 0.05
"""The run's length is bisected to this relative precision, or to half a second."""

SEED_CHOSEN_OPTIONS = ("clients", "nodes")
"""Options for which 0 means that the seed chooses the value."""
SEED_CHOSEN_SIZE_MAX = 8
"""The largest number of clients or nodes that a seed chooses."""

Evaluate = Callable[[Iterable[SimOptions]], Iterator[Outcome]]
"""Runs candidate options, and yields their outcomes in order. Runs that it starts early are abandoned when the iterator
is closed.
"""


class ShrinkResult(msgspec.Struct, frozen=True):
    """The smallest failing run that was found."""

    options: SimOptions
    outcome: Outcome
    runs: int
    """Number of candidates that were evaluated."""
    complete: bool
    """True if no further step shrinks the run. False if `runs_max` was reached first."""


class _OutOfRuns(Exception):
    pass


class Shrinker:
    """Shrinks one failing run. `options`, `outcome` and `runs` show the current progress."""

    def __init__(self, outcome: Outcome, options: SimOptions, evaluate: Evaluate, runs_max: int = RUNS_MAX) -> None:
        """`outcome` is the failure that `options` produced. Its first failed check must keep failing."""
        assert outcome.violations, "only a failing run can be made smaller"
        self.check = outcome.violations[0].check
        self.outcome = outcome
        self.options = options
        self.runs = 0
        self._evaluate = evaluate
        self._runs_max = runs_max
        self.on_run: Callable[[], None] = lambda: None
        """Called after each candidate is evaluated."""

    def shrink(self) -> ShrinkResult:
        """Repeat all steps until none shrinks the run."""
        complete = False
        try:
            for _ in range(ROUNDS_MAX):
                before = self.options
                self._shorten()
                self._skip_faults()
                self._drop_fault_kinds()
                self._reduce_clients_keys_and_nodes()
                if self.options == before:
                    complete = True
                    break
        except _OutOfRuns:
            pass
        return ShrinkResult(self.options, self.outcome, self.runs, complete)

    def _first_failing(self, candidates: Sequence[SimOptions]) -> int:
        """Run the candidates, and continue with the first that fails the original check. Returns its index, or -1."""
        outcomes = self._evaluate(candidates)
        try:
            for index, outcome in enumerate(outcomes):
                if self.runs == self._runs_max:
                    raise _OutOfRuns
                self.runs += 1
                failing = any(violation.check == self.check for violation in outcome.violations)
                if failing:
                    self.options, self.outcome = candidates[index], outcome
                self.on_run()
                if failing:
                    return index
        finally:
            close = getattr(outcomes, "close", None)
            if close is not None:
                close()
        return -1

    def _options_with(self, **changes: object) -> SimOptions:
        return msgspec.structs.replace(self.options, **changes)

    # Steps that leave the start of the run unchanged.

    def _shorten(self) -> None:
        """Find the shortest failing length. Tries three lengths at a time, the shortest first."""
        low, high = 0.0, self.options.seconds
        while high - low > max(0.5, PRECISION_SHARE * high):
            lengths = [round(low + (high - low) * part / 4, 1) for part in (1, 2, 3)]
            lengths = sorted({length for length in lengths if SECONDS_MIN <= length < high and length > low})
            if not lengths:
                return
            taken = self._first_failing([self._options_with(seconds=length) for length in lengths])
            if taken < 0:
                low = lengths[-1]
            else:
                high = lengths[taken]
                low = lengths[taken - 1] if taken else low

    def _skip_faults(self) -> None:
        """Divide the faults into 1, 2, 4 … parts and try to skip each part, until every remaining fault is needed. This
        is Zeller's delta debugging."""
        parts = 1
        while self.outcome.occurred:
            left = list(self.outcome.occurred)
            parts = min(parts, len(left))
            chunks = [left[len(left) * i // parts : len(left) * (i + 1) // parts] for i in range(parts)]
            # Skip the last faults first, because most of them come after the failure's cause.
            candidates = [self._options_skipping(chunk) for chunk in reversed(chunks)]
            if self._first_failing(candidates) < 0:
                if parts == len(left):
                    return
                parts = min(2 * parts, len(left))
            elif parts > 2:
                parts = max(2, parts - 1)

    def _options_skipping(self, names: Iterable[str]) -> SimOptions:
        known = dict.fromkeys((*self.options.skipped, *names))
        return self._options_with(skipped=tuple(known))

    # Steps that produce a different run.

    def _drop_fault_kinds(self) -> None:
        """Keep only the kinds of faults that occurred, and then try dropping each of them."""
        happened = tuple(kind for kind in self.options.faults if self.outcome.faults.get(kind, 0))
        if happened != self.options.faults:
            self._first_failing([self._options_with(faults=happened)])
        for kind in self.options.faults:
            rest = tuple(other for other in self.options.faults if other != kind)
            self._first_failing([self._options_with(faults=rest)])

    def _reduce_clients_keys_and_nodes(self) -> None:
        if self.options.nodes == 0 and self.outcome.nodes:
            self._first_failing([self._options_with(nodes=self.outcome.nodes)])
        for name, least in (
            ("clients", 1),
            ("cell_clients", 1),
            ("register_clients", 1),
            ("keys", 1),
            ("cold_keys", 0),
            ("nodes", 1),
        ):
            present: int = getattr(self.options, name) or (SEED_CHOSEN_SIZE_MAX if name in SEED_CHOSEN_OPTIONS else 0)
            sizes = sorted({least, least + 1, least + 2, present // 2, present - 1})
            smaller = [self._options_with(**{name: size}) for size in sizes if least <= size < present]
            if smaller:
                self._first_failing(smaller)
