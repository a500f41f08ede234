"""docs/reference/cli.md, generated from the help texts of the commands."""

import inspect
import re
import textwrap
from collections import Counter
from collections.abc import Iterator
from typing import Final

import click
from tools.reference.markdown import code_list, document, table

from quorate.cli.connections.link import node_options
from quorate.cli.exit_codes import MEANINGS
from quorate.cli.main import COMMAND_GROUPS, cli
from quorate.server.configuration import NodeConfiguration

_Option = tuple[str, str]
"""An option's usage and its help text."""
_SIGNALS: Final = """
## Signals

| signal | effect on a node |
|---|---|
| SIGTERM, SIGINT | Turns unready, disconnects clients that pop, and serves other commands for half a second. \
Completes running requests for up to two seconds, flushes to disk and exits. It waits 20 s more \
for [pops in doubt](../build/retries.md#pops-during-failures). A second signal ends it immediately, and loses no \
acknowledged write. |
| SIGHUP | Reloads the [configuration](configuration.md) and certificates. Stops the node if its terminal was closed. |
"""
_DESCRIBED_ELSEWHERE: Final = {"bench": "../operate/capacity.md#measure-your-cluster", "sim": "../internals/testing.md"}
_DESCRIBED_IN_FULL: Final = ("get", "status", "local")
"""The commands whose whole help is included. The others get only its first paragraph, as the manual explains them."""
_SHARED_BY_MIN: Final = 3
"""An option that at least this many commands share is described only once."""
_TAKE_SETTINGS: Final = ("start", "doctor")
_COMMON: Final = click.command()(node_options(lambda: None))
"""A dummy command that has only the options shared by all commands that connect to a cluster."""


def page() -> str:
    """The text of docs/reference/cli.md."""
    root = click.Context(cli, info_name="quorate")
    index = [
        (task, ", ".join(f"[{name}](#quorate-{name})" for name in names)) for task, names in COMMAND_GROUPS.items()
    ]
    commands = list(_subcommands(cli, root))
    uses = Counter(row for context in commands for row in _own_options(context))
    shared = [row for row, count in uses.items() if count >= _SHARED_BY_MIN]
    described_by = {row: _name(context) for context in reversed(commands) for row in _own_options(context)}
    return document(
        "Command line",
        "Each command's `--help` has more detail, and examples. If you repeat an option that takes one value, the last "
        "value counts, and the command warns. If the option selects data, as `--key` and `--prefix` do, the command "
        "refuses, and exits with 2.",
        table(("task", "commands"), index),
        "## Common options",
        "Every command that connects to a cluster takes these options. The others take `--json` too.",
        _options_list(_options(_COMMON.params, root)),
        "Several commands take these:",
        _options_list(shared),
        "## Exit codes",
        table(("code", "meaning"), [(str(code), meaning) for code, meaning in MEANINGS.items()]),
        _SIGNALS,
        "## Commands",
        *(part for context in commands for part in _section(context, shared, described_by)),
    )


def _subcommands(group: click.Group, parent: click.Context) -> Iterator[click.Context]:
    """Every visible command below `group`, each followed by its own subcommands."""
    for name in group.list_commands(parent):
        command = group.get_command(parent, name)
        if command is not None and not command.hidden:
            context = click.Context(command, parent, name)
            yield context
            if isinstance(command, click.Group) and name not in _DESCRIBED_ELSEWHERE:
                yield from _subcommands(command, context)


def _name(context: click.Context) -> str:
    return context.command_path.removeprefix("quorate ")


def _section(context: click.Context, shared: list[_Option], described_by: dict[_Option, str]) -> Iterator[str]:
    """The section of one command. `described_by` names the first command that has each option."""
    name, command = _name(context), context.command
    summary, *details = map(_paragraph, inspect.cleandoc(command.help or "").split("\n\n"))
    yield f"### quorate {name}"
    if name in _DESCRIBED_ELSEWHERE:
        yield f"{summary}\nSee [how to use it]({_DESCRIBED_ELSEWHERE[name]}), and `--help` for its options."
        return
    arguments = [piece for piece in command.collect_usage_pieces(context) if piece != "[OPTIONS]"]
    if arguments and not isinstance(command, click.Group):
        summary = f"`{' '.join(arguments)}`: {summary}"
    yield summary
    if name in _DESCRIBED_IN_FULL:
        yield from details
    if name == "doctor":
        yield "It takes the options of `quorate start`."
        return
    if name in _TAKE_SETTINGS:
        yield "Most [settings](configuration.md) have an option. The other options are:"
    options = _own_options(context)
    own = [row for row in options if row not in shared]
    yield _options_list([row for row in own if described_by[row] == name])
    takes = [code_list(flags)] if (flags := [_flag(row) for row in options if row in shared]) else []
    for other in dict.fromkeys(described_by[row] for row in own if described_by[row] != name):
        link = f"[{other}](#quorate-{other.replace(' ', '-')})"
        takes.append(f"{code_list([_flag(row) for row in own if described_by[row] == other])} as in {link}")
    if takes:
        yield f"Takes {'; '.join(takes)}."


def _flag(option: _Option) -> str:
    return option[0].strip("`").split()[0]


def _own_options(context: click.Context) -> list[_Option]:
    """The options of a command that no other page, and no list of common options, describes."""
    if _name(context) in _DESCRIBED_ELSEWHERE:
        return []
    common = {(option.name, getattr(option, "help", "")) for option in _COMMON.params}
    own = [option for option in context.command.params if (option.name, getattr(option, "help", "")) not in common]
    if _name(context) in _TAKE_SETTINGS:
        settings = {*NodeConfiguration.__struct_fields__} - {"new_cluster", "accept_partial_transactions", "restored"}
        own = [option for option in own if option.name not in settings]
    return _options(own, context)


def _paragraph(text: str) -> str:
    """Format a paragraph of help as Markdown. One that click keeps unwrapped becomes a code block."""
    if text.startswith("\b"):
        return f"```\n{text[1:].strip()}\n```"
    return textwrap.fill(_marked(text), 120, break_on_hyphens=False)


def _marked(text: str) -> str:
    """Return `text` on one line, with option names formatted as code."""
    pieces = " ".join(text.split()).split("`")
    pieces[::2] = [re.sub(r"(?<![\w-])--[a-z][a-z-]*( K\b| FILE\b| '')?", r"`\g<0>`", piece) for piece in pieces[::2]]
    return "`".join(pieces)


def _options(parameters: list[click.Parameter], context: click.Context) -> list[_Option]:
    rows = []
    for option in parameters:
        if isinstance(option, click.Option) and (record := option.get_help_record(context)):
            usage = re.sub(r"(INTEGER|FLOAT)( RANGE)?", "N", record[0])
            rows.append((f"`{usage}`", _marked(_ranges_in_words(record[1]))))
    return rows


def _options_list(rows: list[_Option]) -> str:
    return "\n".join(f"- {usage}: {meaning}" for usage, meaning in rows)


def _ranges_in_words(text: str) -> str:
    text = re.sub(r"([\d.]+)<=x<=([\d.]+)", r"\1 to \2", text)
    return re.sub(r"x>=([\d.]+)", r"at least \1", text.replace("[x>=1]", ""))
