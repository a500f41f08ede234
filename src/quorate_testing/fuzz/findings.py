"""The findings of a fuzzer: unexpected exceptions and failed checks."""

import logging
import traceback
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

EXAMPLES_MAX = 3
STACK_FRAMES_SHOWN = 4


class Finding(msgspec.Struct):
    """One kind of finding. Exceptions from the same lines of code count as one kind."""

    kind: str
    count: int = 0
    examples: list[str] = []
    """The inputs or actions that first caused this finding."""


class Findings:
    """All kinds of findings, in the order of their discovery."""

    def __init__(self) -> None:
        self.found: dict[str, Finding] = {}
        self.context = ""
        """Describes the current input or action."""
        self.expected: frozenset[str] = frozenset()
        """Messages of errors that the fuzzer causes on purpose."""

    def add(self, kind: str) -> None:
        fault = self.found.setdefault(kind, Finding(kind, 0, []))
        fault.count += 1
        if len(fault.examples) < EXAMPLES_MAX:
            fault.examples.append(self.context)

    def record_exception(self, error: BaseException) -> None:
        """Record an unexpected exception."""
        if str(error) in self.expected:
            return
        frames = [frame for frame in traceback.extract_tb(error.__traceback__) if "quorate/" in frame.filename]
        lines = [f"{frame.filename.rpartition('quorate/')[2]}:{frame.lineno}" for frame in frames[-STACK_FRAMES_SHOWN:]]
        self.add(f"{type(error).__name__} at {' > '.join(lines)}: {str(error)[:120]}")

    @contextmanager
    def watching_logs(self) -> Iterator[None]:
        """Record each logged exception as a finding, and suppress all other log output."""
        handler, logger = _FindingLogHandler(self), logging.getLogger("quorate")
        before = (logger.level, logger.propagate)
        logger.addHandler(handler)
        logger.setLevel(logging.ERROR)
        logger.propagate = False
        try:
            yield
        finally:
            logger.removeHandler(handler)
            logger.setLevel(before[0])
            logger.propagate = before[1]


class _FindingLogHandler(logging.Handler):
    def __init__(self, faults: Findings) -> None:
        super().__init__(logging.ERROR)
        self._findings = faults

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if isinstance(record.exc_info, tuple) else None
        if error is not None:
            self._findings.record_exception(error)
        elif "this is a bug" in record.getMessage():
            self._findings.add(record.getMessage())
