"""Formats the journals of a release check as one Markdown table."""

from collections import Counter
from collections.abc import Mapping
from typing import Final

from tests.release_check.journal import WHOLE_TARGET, Journal

_COUNTED: Final = ("passed", "failed", "skipped")
_HEADER: Final = ("target", "result", *_COUNTED, "minutes", "why")
_FAILURES_SHOWN_MAX: Final = 20


def format_table(journals: Mapping[str, Journal], left_out: Mapping[str, str]) -> str:
    """`left_out` has the reason for each target that is no part of this check."""
    rows = [row for target, journal in journals.items() for row in _rows_of(target, journal)]
    rows += [(target, "skipped", "", "", "", "", reason) for target, reason in left_out.items()]
    rows = [_HEADER, ("---",) * len(_HEADER), *rows]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    widths[-1] = 0
    return "\n".join(f"| {' | '.join(map(str.ljust, row, widths, strict=False))} |" for row in rows)


def _rows_of(target: str, journal: Journal) -> list[tuple[str, ...]]:
    results = journal.read()
    if not results:
        return [(target, "not run", "", "", "", "", "")]
    tests = journal.latest()
    verdict = tests.pop(WHOLE_TARGET)
    counts = Counter(result.outcome for result in tests.values())
    minutes = sum(result.seconds for result in results if result.name == WHOLE_TARGET) / 60

    # A test that passes only at its second attempt may have found a race, so it stays in the table.
    failures = {one.name: one.reason for one in results if one.outcome == "failed" and one.name in tests}
    notes = sorted(
        f"{'failed' if tests[name].outcome == 'failed' else 'in an earlier attempt, failed'}: {name}: {reason}"
        for name, reason in failures.items()
    )
    if len(notes) > _FAILURES_SHOWN_MAX:
        notes[_FAILURES_SHOWN_MAX:] = [f"{len(notes) - _FAILURES_SHOWN_MAX} more failures are in {journal.path}"]
    skips = Counter(result.reason for result in tests.values() if result.outcome == "skipped")
    notes += [f"{count} skipped: {reason}" for reason, count in skips.most_common()]

    figures = [str(counts[outcome]) if tests else "" for outcome in _COUNTED]
    first = (target, verdict.outcome, *figures, f"{minutes:.1f}", verdict.reason)
    return [first, *(("", "", "", "", "", "", note.replace("|", r"\|")) for note in notes)]
