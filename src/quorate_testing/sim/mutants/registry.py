"""Registers mutants, and plants them.

A mutant is a function that takes `Patches` and replaces production code. `@mutant(...)` registers it under its name,
with dashes. The entry describes the bug, the checks that can find it, and the options to search with. Those are the
defaults, unless the bug would take too long to find with them.

A process has at most one planted bug at a time. Names are unique, and a released name never changes, because `quorate
sim --mutant` accepts it.
"""

import importlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import msgspec

from quorate.base.errors import CallerError
from quorate_testing.sim.base.options import SimOptions
from quorate_testing.sim.mutants.patches import Patches

MUTANT_MODULES: Final = (
    "acknowledgements",
    "replies",
    "waiting",
    "causality",
    "typed_values",
    "hints",
    "deletion",
    "expiry",
    "trees",
    "membership",
    "rings",
    "incarnations",
    "buckets",
    "registers",
    "groups",
    "elections",
    "regions",
    "data_model",
    "transactions",
    "bucket_generations",
    "tables",
    "limits",
    "leases",
    "several_keys",
    "moves",
    "one_fault",
    "last_host",
    "one_key",
    "clocks",
    "replacement",
    "overload",
    "history",
)
ALIASES: Final = {
    "a-replica-accepts-below-its-promise": "a-voter-follows-a-deposed-leader",
    "an-outbid-change-is-made-twice": "an-orphan-always-runs-again",
    "only-one-side-decides": "a-group-copies-nothing-to-its-successors",
    "a-repaired-copy-counts-as-a-vote": "a-get-ignores-the-tails",
    "registers-are-merged-by-time": "writes-of-a-round-share-a-ballot",
}
"""Maps names of bugs in release 0.10's per-key consensus to the most similar bugs in replica groups."""
DEFAULT_OPTIONS: Final = SimOptions()
"""The default options of `quorate sim`."""
SHORT_RUN: Final = SimOptions(seconds=20)
"""The default options with a shorter run, for bugs that show quickly."""

Plant = Callable[[Patches], None]


class Mutant(msgspec.Struct, frozen=True):
    """One planted bug."""

    name: str
    bug: str
    """What the code does wrong, in one sentence."""
    checks: tuple[str, ...]
    """The checks that can find the bug (`docs/internals/simulator.md`). Other violations do not count."""
    options: SimOptions
    """The options to search with."""
    why_these: str
    """Why the default options do not suffice. Empty if they do."""
    unseen_because: str
    """Why no seed can find the bug, for example because another safeguard hides it. Empty if a seed can find it.

    Such a mutant is not searched for. If two safeguards hide each other's bugs, another mutant disables both.
    """
    plant: Plant


_mutants_by_name: dict[str, Mutant] = {}
_planted_names: list[str] = []


def mutant(
    bug: str,
    checks: tuple[str, ...],
    options: SimOptions = SHORT_RUN,
    why_these: str = "",
    unseen_because: str = "",
) -> Callable[[Plant], Plant]:
    """Return a decorator that registers a function as a mutant, named with dashes. `Mutant` explains the arguments."""

    def register(plant: Plant) -> Plant:
        name = plant.__name__.replace("_", "-")
        assert name not in _mutants_by_name, f"two mutants are called {name}"
        assert checks and (why_these or options in (DEFAULT_OPTIONS, SHORT_RUN)), (
            f"{name}: say what sees it, and why these options"
        )
        _mutants_by_name[name] = Mutant(name, bug, checks, options, why_these, unseen_because, plant)
        return plant

    return register


def mutants() -> dict[str, Mutant]:
    """Return all mutants by name, ordered by subject."""
    for subject in MUTANT_MODULES:
        importlib.import_module(f"quorate_testing.sim.mutants.{subject}")
    return dict(_mutants_by_name)


def searchable_mutants() -> dict[str, Mutant]:
    """Return the mutants that a search must find."""
    return {name: one for name, one in mutants().items() if not one.unseen_because}


def find_mutant(name: str) -> Mutant:
    """Return the mutant with this name. Raises `CallerError`."""
    found = mutants().get(ALIASES.get(name, name))
    if found is None:
        raise CallerError(f"there is no mutant '{name}'; `quorate sim --mutants` lists them: {', '.join(mutants())}")
    return found


@contextmanager
def planted(name: str) -> Iterator[None]:
    """Plant the bug `name` for the duration of the block, or none if `name` is empty. Raises `CallerError` for an
    unknown name. Cannot be nested, because two bugs could hide each other."""
    if not name:
        yield
        return
    found = find_mutant(name)
    assert not _planted_names, f"{_planted_names[0]} is planted already"
    patches = Patches()
    _planted_names.append(name)
    try:
        found.plant(patches)
        yield
    finally:
        patches.undo()
        _planted_names.clear()
