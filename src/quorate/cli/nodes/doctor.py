"""doctor: check a host before a node starts there, or while it runs."""

from __future__ import annotations

import json
import shutil
import sys
from pathlib import Path
from typing import Any

import click

from quorate.cli.common.options import json_option
from quorate.cli.exit_codes import ERROR, OK
from quorate.cli.nodes.start import configuration_of, start_command

_COLOURS = {"ok": "green", "warning": "yellow", "problem": "red"}


@click.command(
    "doctor",
    epilog="\b\nExamples:\n  quorate doctor --config n4.toml\n"
    "  quorate doctor --name n4 --data /srv/n4 --cluster cluster.json --join 10.0.0.1:7601",
)
@json_option
def doctor_command(config: Path | None, as_json: bool, **flags: Any) -> int:
    """Check this host for a node that you will start on it, or that runs there.

    Pass the options of its `quorate start`. The command checks the software, open files, memory, disk, ports, names,
    the other nodes and the clock. It starts nothing and changes nothing.

    Exits with 1 if there is a problem, and with 0 if there are only warnings.
    """
    from quorate.server.doctor import examine  # noqa: PLC0415 - `--help` loads no engine

    found = []
    for finding in examine(configuration_of(config, flags)):
        found.append(finding)
        if not as_json:
            _print(*finding)
    if as_json:
        click.echo(json.dumps([finding._asdict() for finding in found]))
    return ERROR if any(finding.state == "problem" for finding in found) else OK


def _print(check: str, state: str, text: str) -> None:
    """Print one finding. On a terminal, a long text is wrapped and indented."""
    label = f"{state:8} {check:11} "
    if sys.stdout.isatty():
        indent = " " * len(label)
        text = click.wrap_text(text, shutil.get_terminal_size().columns, indent, indent).lstrip()
    click.echo(click.style(label[:8], _COLOURS[state]) + label[8:] + text)


doctor_command.params += [option for option in start_command.params if not getattr(option, "hidden", False)]
