"""Formats the command line that replays a run.

Fault names (`f12`, `m3`) are written as ranges, because a shrunk run skips most of its hundred faults.
"""

import re
from collections.abc import Iterable

import msgspec

from quorate.base.errors import CallerError
from quorate_testing.sim.base.fault_kinds import KIND_GROUPS
from quorate_testing.sim.base.options import SimOptions

SKIPPED_MAX = 100_000
"""Maximum number of fault names that ranges may expand to. No run has this many."""
_FAULT_RANGE_PATTERN = re.compile(r"([a-z]+)(\d{1,6})(?:-([a-z]*)(\d{1,6}))?")
_SCALAR_OPTIONS = (
    "workload",
    "level",
    "nodes",
    "regions",
    "seconds",
    "clients",
    "cell_clients",
    "register_clients",
    "keys",
    "cold_keys",
    "durability",
    "mutant",
)


def replay_command(seed: int, options: SimOptions) -> str:
    """Return the command line that replays this run with a transcript."""
    defaults = SimOptions()
    words = [f"quorate sim --seed {seed} --trace"]
    for name in _SCALAR_OPTIONS:
        value = getattr(options, name)
        if value != getattr(defaults, name):
            option = name.replace("_", "-")
            words.append(f"--{option} {value:.12g}" if isinstance(value, float) else f"--{option} {value}")
    if options.slow_reads:
        words.append("--slow-reads")
    if options.small_pages:
        words.append("--small-pages")
    if options.leaks:
        words.append("--leaks")
    if options.features:
        words.append(f"--features '{','.join(options.features)}'")
    if options.faults != defaults.faults:
        words.append(f"--faults '{_abbreviate_kinds(options.faults)}'")
    if options.skipped:
        words.append(f"--skip {format_fault_ranges(options.skipped)}")
    assert {*_SCALAR_OPTIONS, "small_pages", "leaks", "slow_reads", "features", "faults", "skipped"} == set(
        msgspec.structs.asdict(options)
    ), "the replay command omits an option"
    return " ".join(words)


def _abbreviate_kinds(kinds: tuple[str, ...]) -> str:
    text = f",{','.join(kinds)},"
    for name, members in KIND_GROUPS.items():
        text = text.replace(f",{','.join(members)},", f",{name},")
    return text.strip(",")


def format_fault_ranges(names: Iterable[str]) -> str:
    """Format fault names as ranges: ("f1", "f2", "f3", "m2") → "f1-f3,m2". Names of another form stay as they are."""
    numbers: dict[str, set[int]] = {}
    others: list[str] = []
    for name in names:
        found = _FAULT_RANGE_PATTERN.fullmatch(name)
        if found is None or found[4] or f"{found[1]}{int(found[2])}" != name:
            others.append(name)
        else:
            numbers.setdefault(found[1], set()).add(int(found[2]))
    parts = []
    for letter, wanted in sorted(numbers.items()):
        for number in sorted(wanted):
            if number - 1 not in wanted:
                parts.append(f"{letter}{number}")
            elif number + 1 not in wanted:
                parts[-1] += f"-{letter}{number}"
    return ",".join(parts + sorted(set(others)))


def parse_fault_ranges(text: str) -> tuple[str, ...]:
    """Expand ranges such as "f1-f3,m2" into fault names. Raises `CallerError` for an invalid range."""
    names: dict[str, None] = {}
    for part in filter(None, (part.strip() for part in text.split(","))):
        found = _FAULT_RANGE_PATTERN.fullmatch(part)
        if found is None or found[3] not in (None, "", found[1]):
            names[part] = None
            continue
        first = int(found[2])
        last = int(found[4]) if found[4] else first
        if last < first:
            raise CallerError(f"'{part}' is an empty range of faults; write it as {found[1]}{last}-{found[1]}{first}")
        names.update(dict.fromkeys(f"{found[1]}{number}" for number in range(first, last + 1)))
        if len(names) > SKIPPED_MAX:
            raise CallerError(f"'{text[:40]}…' names more than {SKIPPED_MAX} faults; a run has fewer")
    return tuple(names)
