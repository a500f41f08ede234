"""Lets a step run beside another one, so that the two share a round trip."""

from collections.abc import Callable


class EarlyStep:
    """A step that has begun before its result is needed. Pass `finish` to the step as its callback."""

    def __init__(self) -> None:
        self.is_running = True
        self._then: Callable[[], None] | None = None

    def finish(self) -> None:
        self.is_running = False
        if self._then is not None:
            self._then()

    def when_finished(self, then: Callable[[], None]) -> None:
        if self.is_running:
            self._then = then
        else:
            then()
