"""`quorate sim`: deterministic simulation of whole clusters, many seeds at a time.

A failing seed is reported immediately, with the command that replays it. Progress goes to stderr, results to stdout.
`sim_batch.py` prints batches, and `sim_single_run.py` prints single runs.
"""

import os
import secrets
from itertools import chain
from pathlib import Path

import click
import msgspec

from quorate._compiled import run_upon_sources
from quorate.base.errors import CallerError
from quorate.base.feature_level import FEATURE_LEVEL_MAX, FEATURE_LEVEL_MIN
from quorate.cli.common.options import Duration
from quorate.cli.output.tables import show_table
from quorate_testing.cli.sim_batch import simulate
from quorate_testing.cli.sim_single_run import print_transcript, shrink_and_print
from quorate_testing.sim.base.check_names import check_name
from quorate_testing.sim.base.fault_kinds import ALL_KINDS, KIND_GROUPS, KINDS
from quorate_testing.sim.base.options import ELEMENT_CLIENTS_MAX, SimOptions
from quorate_testing.sim.mixed import features as mixed
from quorate_testing.sim.mutants.registry import ALIASES, mutants
from quorate_testing.sim.peak import requests as peak
from quorate_testing.sim.runner.replay import parse_fault_ranges
from quorate_testing.sim.runner.shrink import RUNS_MAX as SHRINK_RUNS_DEFAULT
from quorate_testing.sim.runner.transcript import SUBJECTS
from quorate_testing.sim.tables import tags
from quorate_testing.sim.transactions import features as transactions

RUNS_MAX = 1_000_000
RANDOM_SEED_LIMIT = 1 << 32


def _parse_list(text: str | None, known: tuple[str, ...], what: str) -> tuple[str, ...]:
    parts = tuple(part.strip() for part in (text or "").split(",") if part.strip() and part.strip() != "none")
    unknown = [part for part in parts if part not in known]
    if unknown:
        raise click.BadParameter(f"unknown {what} '{unknown[0]}'; choose from: {', '.join(known)}")
    return parts


def _parse_fault_kinds(_context: click.Context, _parameter: click.Parameter, text: str | None) -> tuple[str, ...]:
    names = KINDS if text is None else _parse_list(text, (*KIND_GROUPS, *ALL_KINDS), "fault")
    return tuple(dict.fromkeys(kind for name in names for kind in KIND_GROUPS.get(name, (name,))))


_FEATURES_BY_WORKLOAD = {
    "mixed": mixed.FEATURES,
    "transactions": transactions.FEATURES,
    "tables": (tags.FEATURE,),
    "peak": tuple(peak.KINDS),
}


def _parse_features(_context: click.Context, _parameter: click.Parameter, text: str | None) -> tuple[str, ...]:
    return _parse_list(text, tuple(dict.fromkeys(chain(*_FEATURES_BY_WORKLOAD.values()))), "feature")


def _check_features(options: SimOptions) -> None:
    for feature in options.features:
        if feature not in _FEATURES_BY_WORKLOAD.get(options.workload, ()):
            workload = next(name for name, features in _FEATURES_BY_WORKLOAD.items() if feature in features)
            raise click.UsageError(f"'{feature}' belongs to the {workload} workload; add --workload {workload}")


def _parse_subjects(_context: click.Context, _parameter: click.Parameter, text: str | None) -> tuple[str, ...]:
    return _parse_list(text, SUBJECTS, "subject")


def _parse_fault_names(_context: click.Context, _parameter: click.Parameter, text: str | None) -> tuple[str, ...]:
    try:
        return parse_fault_ranges(text or "")
    except CallerError as error:
        raise click.BadParameter(str(error)) from error


def _parse_mutant_name(_context: click.Context, _parameter: click.Parameter, name: str) -> str:
    name = ALIASES.get(name, name)
    if name and name not in mutants():
        raise click.BadParameter(f"unknown mutant '{name}'; choose from: {', '.join(mutants())}")
    return name


def _list_mutants(context: click.Context, _parameter: click.Parameter, wanted: bool) -> None:
    if wanted:
        rows = [(one.name, one.bug, ", ".join(map(check_name, one.checks))) for one in mutants().values()]
        show_table(("mutant", "bug", "checks that detect it"), rows)
        context.exit()


@click.command("sim", epilog="Example: quorate sim --seed 1 --runs 300 --jobs 2")
@click.option(
    "--workload",
    type=click.Choice(
        [
            "storage",
            "mixed",
            "transactions",
            "buckets",
            "tables",
            "limits",
            "leases",
            "several-keys",
            "moves",
            "channels",
            "workers",
            "one-key",
            "one-fault",
            "claims",
            "locks",
            "sides",
            "spares",
            "sick-host",
            "clocks",
            "last-host",
            "peak",
        ]
    ),
    default="storage",
    show_default=True,
    help="storage: puts and gets under every fault. mixed: all types and features on the same keys. "
    "transactions: several keys at once, under every fault. buckets: deletes, loads and rollbacks. "
    "tables: DynamoDB's API, indexes and change feeds. limits: quotas and eviction. "
    "leases: reads at a leader that is cut off or paused. channels: pub/sub while members change. "
    "workers: databases on hosts whose workers join and leave. "
    "one-key: MULTIs and scripts on single always-writable keys. "
    "one-fault: every reply equals a single Redis's, while one host at a time is faulty. "
    "spares: the same, while faulty hosts are replaced automatically. "
    "sick-host: the same, while a host fails to read or write, or is far away, and the others must answer in time. "
    "claims: clients race for the same numbers, members and keys, under the same faults. "
    "locks: clients race for locks under those faults, while hosts join. "
    "sides: clients race on each side of a partition. "
    "clocks: TTLs, locks and reads, while one host at a time has a wrong or stopped clock. "
    "last-host: carts with when_alone=accept, on a host that is cut off or outlives the others. "
    "peak: more requests than the nodes can serve, from clients that time out and retry.",
)
@click.option(
    "--features",
    callback=_parse_features,
    metavar="A,B,…",
    help="Parts of `mixed`, `transactions`, `tables` or `peak`. By default each seed chooses.",
)
@click.option(
    "--level",
    type=click.IntRange(1, FEATURE_LEVEL_MAX),
    help=f"Feature level. By default the highest; any below {FEATURE_LEVEL_MIN} counts as {FEATURE_LEVEL_MIN}.",
)
@click.option("--slow-reads", is_flag=True, help="Delay reads of the disks in every seed, instead of a quarter.")
@click.option("--small-pages", is_flag=True, help="Page nearly all collections, with about two members a page.")
@click.option(
    "--leaks", is_flag=True, help="Then remove all keys, and check that the nodes shrink to their empty size."
)
@click.option("--seed", type=click.IntRange(0), help="First seed; drawn at random if left out.")
@click.option("--runs", type=click.IntRange(1, RUNS_MAX), default=1, show_default=True, help="How many seeds.")
@click.option(
    "--seconds",
    type=Duration(click.FloatRange(1, 86_400)),
    default=60.0,
    show_default=True,
    help="Virtual duration of each run.",
)
@click.option("--nodes", type=click.IntRange(1, 50), help="By default each seed chooses.")
@click.option("--regions", type=click.IntRange(1, 3), help="By default each seed chooses.")
@click.option("--clients", type=click.IntRange(1, 100), help="By default each seed chooses.")
@click.option(
    "--cell-clients", type=click.IntRange(1, ELEMENT_CLIENTS_MAX), help="Extra clients that use counters and sets."
)
@click.option(
    "--register-clients", type=click.IntRange(0, 100), default=0, help="Extra clients that use a conflicts=none bucket."
)
@click.option(
    "--keys", type=click.IntRange(1, 1000), default=5, show_default=True, help="Hot keys in each of three buckets."
)
@click.option(
    "--cold-keys",
    type=click.IntRange(0, 10_000),
    default=40,
    show_default=True,
    help="Rarely used keys in each bucket.",
)
@click.option("--durability", type=click.Choice(["os", "fsync"]), help="By default fsync, and os in some seeds.")
@click.option(
    "--faults",
    callback=_parse_fault_kinds,
    metavar="A,B,…",
    help="Kinds that may occur, or 'none'. 'hosts' stands for 'blackout', 'reboot two', 'slow host' and 'lost host'. "
    "'default' is all but these, 'bad block', 'failover' and 'large host'.",
)
@click.option(
    "--skip",
    callback=_parse_fault_names,
    metavar="F1-F9,M2",
    help="Skip these faults, by their names in the transcript.",
)
@click.option(
    "--mutant", callback=_parse_mutant_name, default="", metavar="NAME", help="Plant this bug, which a check must find."
)
@click.option(
    "--mutants",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_list_mutants,
    help="List the bugs that --mutant can plant.",
)
@click.option("--jobs", type=click.IntRange(1, 256), default=os.cpu_count() or 1, show_default="one per core")
@click.option("--twice", is_flag=True, help="Run each seed in two processes, and compare the two runs.")
@click.option("--trace", is_flag=True, help="Print a transcript of every event (one run only).")
@click.option("--about", metavar="KEY", default="", help="Limit the transcript to this key (BUCKET:KEY).")
@click.option(
    "--only", callback=_parse_subjects, metavar="A,B,…", help=f"Limit the transcript to: {', '.join(SUBJECTS)}."
)
@click.option("--shrink", is_flag=True, help="Find a smaller run that fails the same check, and print its end.")
@click.option("--shrink-runs", type=click.IntRange(1, 100_000), default=SHRINK_RUNS_DEFAULT, show_default=True)
@click.option("--json", "as_json", is_flag=True, help="One JSON line per run, and one for the summary.")
@click.option("--report", type=click.Path(dir_okay=False, path_type=Path), help="Write one JSON document here.")
def sim_command(
    seed: int | None,
    runs: int,
    jobs: int,
    twice: bool,
    trace: bool,
    about: str,
    only: tuple[str, ...],
    shrink: bool,
    shrink_runs: int,
    as_json: bool,
    report: Path | None,
    skip: tuple[str, ...],
    level: int | None,
    nodes: int | None,
    regions: int | None,
    clients: int | None,
    cell_clients: int | None,
    **settings: object,
) -> int:
    """Simulate whole clusters with faults, and check what they did.

    Each run is a cluster of real nodes on virtual time, with a network, disks, clocks and faults drawn from its seed.
    The same seed and options give the same trace hash on every machine. Exit code 1: a check failed.
    """
    counts = {"level": level, "nodes": nodes, "regions": regions, "clients": clients, "cell_clients": cell_clients}
    chosen = {name: count or 0 for name, count in counts.items()}
    options = msgspec.convert({**settings, **chosen, "skipped": skip}, SimOptions)
    _check_modes(seed, runs, trace, shrink, twice, as_json, report, bool(about or only))
    _check_features(options)
    first = secrets.randbelow(RANDOM_SEED_LIMIT) if seed is None else seed
    if options.mutant:
        run_upon_sources()  # A planted bug replaces functions, which is impossible in compiled modules.
    if shrink:
        return shrink_and_print(first, options, jobs, shrink_runs, about, only)
    if trace:
        return print_transcript(first, options, about, only)
    return simulate(first, runs, options, jobs, twice=twice, as_json=as_json, report=report)


def _check_modes(
    seed: int | None,
    runs: int,
    trace: bool,
    shrink: bool,
    twice: bool,
    as_json: bool,
    report: Path | None,
    restricted: bool,
) -> None:
    """Refuse combinations of options in which one would be ignored."""
    if trace and runs != 1:
        raise click.UsageError("--trace prints the transcript of one run; leave --runs out")
    if shrink and (seed is None or runs != 1):
        raise click.UsageError("--shrink makes one failing run smaller; name it with --seed, and leave --runs out")
    if restricted and not (trace or shrink):
        raise click.UsageError("--about and --only restrict a transcript; add --trace")
    if (trace or shrink) and (twice or as_json or report is not None):
        raise click.UsageError("--trace and --shrink print text; leave --twice, --json and --report out")
