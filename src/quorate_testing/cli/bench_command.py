"""`quorate bench`: measures throughput and latency of a running cluster."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
import msgspec
from click.core import ParameterSource

from quorate.base.limits import REQUEST_TIMEOUT_DEFAULT_MS, REQUEST_TIMEOUT_MAX_MS, VALUE_BYTES_MAX_DEFAULT
from quorate.cli.common.options import Duration, bucket_bytes
from quorate.cli.connections.link import node_options
from quorate.cli.connections.tls import tls_context
from quorate.cli.exit_codes import ERROR, OK
from quorate_testing.bench import ycsb
from quorate_testing.bench.checked import Verdict
from quorate_testing.bench.distributions import DISTRIBUTIONS
from quorate_testing.bench.load import Load
from quorate_testing.bench.processes import CHECK_PHASE, LOAD, Cluster, bucket_properties, run_phases
from quorate_testing.bench.recorded import PhaseRecorder
from quorate_testing.bench.results import ResultsFile
from quorate_testing.cli.bench_results import compare_command, plot_command

PLAIN_WORKLOADS = ("put", "get", "mixed")
YCSB = tuple(sorted(ycsb.WORKLOADS | ycsb.NOT_APPLICABLE))
"""The names of all YCSB workloads."""
NON_YCSB_OPTIONS = ("check", "reads", "distribution")
YCSB_OPTIONS = ("phases", "fields", "field_bytes", "conflicts")
YCSB_BUCKET = "ycsb"
FIELD_OVERHEAD_BYTES = 16
OUTPUT_WINDOW_S = 1.0
"""The window length in a result file if --windows is not given. `quorate bench plot` needs windows."""
TABLE_HEADER = f"{'':14}{'ops/s':>10}{'p50 ms':>10}{'p99 ms':>10}{'p99.9 ms':>10}"


class BenchGroup(click.Group):
    """Dispatches to the subcommand in the first argument, or to `run` if that argument is not a subcommand."""

    def make_context(
        self, info_name: str | None, args: list[str], parent: click.Context | None = None, **extra: Any
    ) -> click.Context:
        if args and args[0] in self.commands:
            return self.commands[args[0]].make_context(f"{info_name} {args[0]}", args[1:], parent, **extra)
        return self.commands["run"].make_context(info_name, args, parent, **extra)


def _comma_separated(*choices: str) -> Callable[[click.Context, click.Parameter, str], list[str]]:
    """A callback that splits an option's value at its commas."""

    def split(_context: click.Context, _parameter: click.Parameter, text: str) -> list[str]:
        names = [name.strip().lower() for name in text.split(",")]
        for name in names:
            if name not in choices:
                raise click.BadParameter(f"unknown name '{name}'; choose from {', '.join(choices)}")
        return names

    return split


def _numeric_option(
    name: str, metavar: str, kind: click.ParamType[Any], default: float, text: str
) -> Callable[[Callable[..., int]], Callable[..., int]]:
    return click.option(name, metavar=metavar, type=kind, default=default, show_default=True, help=text)


@click.command(
    "run",
    epilog="\b\nExamples:\n"
    "  quorate bench                                            maximum throughput of puts, then of gets\n"
    "  quorate bench --workload mixed --rate 1000 --seconds 60  latency at 1,000 operations per second\n"
    "  quorate bench --workload mixed --reads 95 --distribution zipfian --processes 4\n"
    "  quorate bench --workload a,b,c,f,d --output today.json   the workloads of YCSB\n"
    "  quorate bench compare before.json after.json             two runs side by side\n"
    "  quorate bench plot today.json --output today.svg         a run as a chart",
)
@click.option(
    "--workload",
    metavar="NAME,…",
    default="put,get",
    show_default=True,
    callback=_comma_separated(*PLAIN_WORKLOADS, *YCSB),
    help="What to measure, in this order: put, get or mixed, or YCSB's workloads a to f.",
)
@_numeric_option("--reads", "PERCENT", click.FloatRange(0, 100), 50, "Share of gets in the workload mixed.")
@_numeric_option("--seconds", "SECONDS", Duration(click.FloatRange(0.1)), 10, "Duration of each workload.")
@_numeric_option(
    "--warm-up", "SECONDS", Duration(click.FloatRange(0)), 1, "Load before each workload that is not measured."
)
@_numeric_option("--concurrency", "N", click.IntRange(1, 4096), 64, "Requests in progress at a time.")
@click.option(
    "--rate",
    type=click.FloatRange(0, 1_000_000, min_open=True),
    metavar="OPS",
    help="Start this many operations per second, however long they take. Latency then includes every delay. "
    "Replaces --concurrency.",
)
@_numeric_option("--keys", "N", click.IntRange(1, 10_000_000), 20_000, "Number of keys.")
@click.option(
    "--distribution",
    type=click.Choice([*DISTRIBUTIONS]),
    default="uniform",
    show_default=True,
    help="How keys are chosen. With zipfian, some are much more popular, as in YCSB.",
)
@_numeric_option("--value-bytes", "BYTES", click.IntRange(0, VALUE_BYTES_MAX_DEFAULT), 1000, "Size of each value.")
@_numeric_option("--processes", "N", click.IntRange(1, 64), 1, "Divide the load among processes. Each uses one core.")
@click.option("--windows", type=Duration(click.FloatRange(0.1)), metavar="SECONDS", help="Also report every N seconds.")
@click.option("--check", is_flag=True, help="Check that reads return all acknowledged writes.")
@_numeric_option(
    "--timeout-ms",
    "MS",
    click.IntRange(1, REQUEST_TIMEOUT_MAX_MS),
    REQUEST_TIMEOUT_DEFAULT_MS,
    "Time limit of each operation, including retries.",
)
@click.option(
    "--bucket",
    metavar="NAME",
    default="bench",
    help=f"Bucket to write to. The keys stay there.  [default: bench; for YCSB: {YCSB_BUCKET}]",
)
@click.option(
    "--output", type=click.Path(dir_okay=False, writable=True, path_type=Path), help="Also write all results to a file."
)
@click.option(
    "--phases",
    metavar="NAME,…",
    default="load,run",
    show_default=True,
    callback=_comma_separated("load", "run"),
    help="YCSB: load inserts the keys, and run uses keys that are there.",
)
@_numeric_option(
    "--fields", "N", click.IntRange(1, 1000), 10, "YCSB: fields of each value, unless --value-bytes is given."
)
@_numeric_option(
    "--field-bytes", "BYTES", click.IntRange(0, VALUE_BYTES_MAX_DEFAULT // 1000), 100, "YCSB: size of each field."
)
@click.option(
    "--conflicts",
    type=click.Choice(["siblings", "lww"]),
    help=f"YCSB: set this property of the bucket first.  [default: lww for {YCSB_BUCKET}; otherwise unchanged]",
)
@node_options
def run_command(cluster: tuple[str, str | None], as_json: bool, output: Path | None, **options: Any) -> int:
    """Measure throughput and latency of a running cluster.

    Writes every key once, then runs each workload and prints its operations per second and latency percentiles. Errors
    are counted, and do not end the run. Ctrl-C does, and prints the results so far.

    With --check, a get that misses an acknowledged put counts as an error, StaleRead. At the end, every key is read
    once more. The exit code is 1 if a write was missed or lost, or a key could not be read.

    --json prints one JSON object per line: with --windows one for each window, then one for each workload, and with
    --check a last one with the number of keys, and of those that were lost or unread. YCSB's workload e cannot be run:
    its line has phase, applicable (false) and reason.

    --json prints one object for each workload and window, with phase, count, ops_per_s, p50_ms, p99_ms, p999_ms,
    success and errors. --check adds keys, lost and unread.
    """
    context = click.get_current_context()
    given = {name for name in options if context.get_parameter_source(name) is not ParameterSource.DEFAULT}
    is_ycsb = options["workload"][0] in YCSB
    _refuse_conflicting_options(options, given, is_ycsb)
    if output and not output.parent.is_dir():
        raise click.UsageError(f"--output: there is no folder {output.parent}")
    if is_ycsb and "bucket" not in given:
        options |= {"bucket": YCSB_BUCKET, "conflicts": options["conflicts"] or "lww"}
    in_fields = is_ycsb and "value_bytes" not in given
    options |= {"value_bytes": None} if in_fields else {"fields": None, "field_bytes": None}
    if output and not options["windows"]:
        options["windows"] = OUTPUT_WINDOW_S
    target = Cluster(*cluster, options["timeout_ms"], bucket_bytes(options["bucket"]), tls_context())
    properties = bucket_properties(target, options["conflicts"]) if output or options["conflicts"] else {}
    file = ResultsFile(output, _options_for_result_file(options, given), properties) if output else None
    load = Load(
        **{
            name: options[name]
            for name in Load.__struct_fields__
            if name != "processes" and options.get(name) is not None
        },
        ycsb=is_ycsb,
    )
    printer = _Printer(as_json, "windows" in given, file)
    try:
        run_phases(target, load, options["processes"], _phases_to_run(options), printer.show)
    finally:
        if file:
            file.write()
    return ERROR if printer.failed else OK


bench_command = BenchGroup(
    "bench", [run_command, compare_command, plot_command], params=run_command.params, help=run_command.help
)


def _refuse_conflicting_options(options: dict[str, Any], given: set[str], is_ycsb: bool) -> None:
    if any((name in YCSB) != is_ycsb for name in options["workload"]):
        raise click.UsageError(
            "YCSB's workloads (a to f) cannot be combined with put, get or mixed; run them separately"
        )
    for name in sorted(given.intersection(NON_YCSB_OPTIONS if is_ycsb else YCSB_OPTIONS)):
        workloads = "put, get and mixed" if is_ycsb else "a to f"
        raise click.UsageError(f"--{name.replace('_', '-')} is only for the workloads {workloads}")
    if "value_bytes" in given and given & {"fields", "field_bytes"}:
        raise click.UsageError("give either --value-bytes, or --fields and --field-bytes")
    if options["fields"] * (options["field_bytes"] + FIELD_OVERHEAD_BYTES) > VALUE_BYTES_MAX_DEFAULT:
        raise click.UsageError(f"a value has at most {VALUE_BYTES_MAX_DEFAULT} bytes; use fewer or smaller fields")
    for name in ("concurrency", "keys"):
        if options[name] < (processes := options["processes"]):
            raise click.UsageError(f"--processes {processes} needs --{name} {processes} or more")


def _options_for_result_file(options: dict[str, Any], given: set[str]) -> dict[str, Any]:
    """Set unused options to null, as the first release did, so that old and new result files can be compared."""
    unused = {"phases", "reads", "distribution"} - given | ({"concurrency"} if options["rate"] else set())
    return options | dict.fromkeys(unused)


def _phases_to_run(options: dict[str, Any]) -> list[str]:
    loads = "load" in options["phases"] and set(options["workload"]) != set(ycsb.NOT_APPLICABLE)
    workloads = options["workload"] if "run" in options["phases"] else []
    return [*([LOAD] if loads else []), *workloads, *([CHECK_PHASE] if options["check"] else [])]


class _Printer:
    """Prints the result of each phase, and adds it to the result file."""

    def __init__(self, as_json: bool, with_windows: bool, file: ResultsFile | None) -> None:
        self._as_json = as_json
        self._with_windows = with_windows
        self._file = file
        self.failed = False
        """True if a check has found a missed or lost write."""
        if not as_json:
            click.echo(TABLE_HEADER)

    def show(self, result: PhaseRecorder | Verdict | ycsb.NotApplicable) -> None:
        if isinstance(result, PhaseRecorder):
            lines = [*(result.windows() if self._with_windows else []), result.report()]
            self.failed |= "StaleRead" in lines[-1]["errors"]
            if self._file:
                self._file.phases.append(result)
        else:
            lines = [msgspec.to_builtins(result)]
            if isinstance(result, Verdict):
                self.failed |= result.lost + result.unread > 0
            elif self._file:
                self._file.not_applicable += lines
        for line in lines:
            click.echo(json.dumps(line) if self._as_json else _format_result(line))


def _format_result(line: dict[str, Any]) -> str:
    if line["phase"] == CHECK_PHASE:
        return f"{line['keys']} keys read: {line['lost']} lost an acknowledged put, {line['unread']} not readable"
    if "reason" in line:
        return f"{line['phase']:14}not applicable: {line['reason']}"
    if "at_s" in line:
        return _format_table_row(f"  at {line['at_s']:g} s", line)
    kinds = line["operations"]
    rows = (
        [
            _format_table_row("  " + ("read+writes" if kind == "read_modify_write" else f"{kind}s"), figures)
            for kind, figures in kinds.items()
        ]
        if len(kinds) > 1
        else []
    )
    return "\n".join([_format_table_row(line["phase"], line), *rows])


def _format_table_row(title: str, figures: dict[str, Any]) -> str:
    text = f"{title:14}{figures['ops_per_s']:10,}"
    text += "".join(f"{figures[name]:10.2f}" for name in ("p50_ms", "p99_ms", "p999_ms"))
    if figures["errors"]:
        counts = ", ".join(f"{count} {error}" for error, count in figures["errors"].items())
        text += f"   {figures['success']:.3%} succeeded ({counts})"
    return text
