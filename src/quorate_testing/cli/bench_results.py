"""`quorate bench compare` and `quorate bench plot`: read the files that `quorate bench --output` wrote."""

import json
from pathlib import Path
from typing import Any

import click

from quorate.cli.common.options import json_option
from quorate.cli.output.tables import show_table
from quorate_testing.bench.plots import plot
from quorate_testing.bench.results import COMPARED_STATISTICS, Results, differences, ratios, read_results

RESULT_FILE_TYPE = click.Path(exists=True, dir_okay=False, path_type=Path)
PLOTTED_RUNS_MAX = 16


@click.command("compare", epilog="\b\nExample:\n  quorate bench compare before.json after.json")
@click.argument("first", metavar="A.json", type=RESULT_FILE_TYPE)
@click.argument("second", metavar="B.json", type=RESULT_FILE_TYPE)
@json_option
def compare_command(first: Path, second: Path, as_json: bool) -> None:
    """Print the figures of two runs, and the ratio of the second to the first.

    --json prints one JSON object per line. The first says how the runs differ: different, only_first and only_second.
    The others have phase, operation, and each figure with first, second and ratio.
    """
    runs = read_results(first), read_results(second)
    unlike, rows = differences(*runs), list(ratios(*runs))
    if as_json:
        click.echo("\n".join(map(json.dumps, [unlike, *rows])))
        return
    for name, (ours, theirs) in unlike["different"].items():
        click.secho(f"not the same: {name} {_format_value(ours)} and {_format_value(theirs)}", fg="yellow")
    for names, path in ((unlike["only_first"], first), (unlike["only_second"], second)):
        if names:
            click.echo(f"only in {path.name}: {', '.join(names)}")
    if rows:
        _show_ratios(rows, first.name, second.name)
    else:
        click.echo("the two runs have no phase in common")


@click.command("plot", epilog="\b\nExample:\n  quorate bench plot before.json after.json --output both.svg")
@click.argument("results", metavar="RESULT.json…", type=RESULT_FILE_TYPE, nargs=-1, required=True)
@click.option("--output", required=True, type=click.Path(dir_okay=False, path_type=Path), help="FILE.svg or FILE.png.")
@json_option
def plot_command(results: tuple[Path, ...], output: Path, as_json: bool) -> None:
    """Draw latency by percentile, and throughput over time, for one or more runs.

    Needs matplotlib: pip install matplotlib.
    """
    if len(results) > PLOTTED_RUNS_MAX:
        raise click.UsageError(f"a chart can show at most {PLOTTED_RUNS_MAX} runs; name fewer files")
    runs: dict[str, Results] = {}
    for path in results:
        runs[str(path) if path.stem in runs else path.stem] = read_results(path)
    plot(runs, output)
    click.echo(json.dumps({"output": str(output)}) if as_json else f"drawn: {output}")


def _show_ratios(rows: list[dict[str, Any]], first: str, second: str) -> None:
    table: list[tuple[str, ...]] = []
    for row in rows:
        titles = row["phase"], row["operation"].replace("_", "-")
        for name in COMPARED_STATISTICS:
            pair = row[name]
            if name != "success" or (pair["first"], pair["second"]) != (1, 1):
                ratio = "–" if pair["ratio"] is None else f"{pair['ratio']:.3f}"
                table.append((*titles, name, f"{pair['first']:,}", f"{pair['second']:,}", ratio))
                titles = "", ""
        table.append(())
    show_table(("phase", "operation", "figure", first, second, "ratio"), table)


def _format_value(value: object) -> str:
    return ",".join(map(str, value)) if isinstance(value, list) else str(value)
