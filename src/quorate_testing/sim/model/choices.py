"""Nondeterministic choice: lets ordinary code pick one of several allowed options, and reruns it for each
combination.
"""

from collections.abc import Callable, Iterator, Sequence


class Chooser:
    """Replays the given choices, then takes the first option at each new choice and records the untried ones."""

    def __init__(self, given: tuple[int, ...]) -> None:
        self._choices_to_replay = given
        self._choices_made: tuple[int, ...] = ()
        self.untried: list[tuple[int, ...]] = []

    def one_of[Item](self, options: Sequence[Item]) -> Item:
        if len(options) == 1:
            return options[0]
        if len(self._choices_made) < len(self._choices_to_replay):
            index = self._choices_to_replay[len(self._choices_made)]
        else:
            index = 0
            self.untried += [(*self._choices_made, other) for other in range(1, len(options))]
        self._choices_made += (index,)
        return options[index]

    def maybe(self) -> bool:
        return self.one_of((False, True))


def all_outcomes[Item](run: Callable[[Chooser], Item]) -> Iterator[Item]:
    """Yield the result of `run` for each combination of its choices."""
    waiting: list[tuple[int, ...]] = [()]
    while waiting:
        chooser = Chooser(waiting.pop())
        yield run(chooser)
        waiting += chooser.untried
