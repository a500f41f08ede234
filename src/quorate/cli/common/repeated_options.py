"""Reports options that are given twice, of which click silently uses the last.

A wrapper script may override its own options in this way, as in `quorate get --node A "$@"`, so this is no error. If
the option selects data, the user probably meant both values, and the command is refused.
"""

from collections import Counter
from copy import copy
from functools import partial
from typing import Final

import click

from quorate.cli.output.tables import show_message

_SELECTING_OPTIONS: Final = (
    "--as", "--bucket", "--by", "--columns", "--context", "--file", "--from", "--id", "--if-context", "--keep", "--key",
    "--keys-from", "--prefix", "--region", "--table", "--to", "--types", "--written-between",
)  # fmt: skip


def check_repeated_options(command: click.Command) -> click.Command:
    """Make `command` and its subcommands check their arguments, and return it."""
    if isinstance(command, click.Group):
        for subcommand in command.commands.values():
            check_repeated_options(subcommand)
    else:
        command.parse_args = partial(_parse_and_check, command)  # type: ignore[method-assign]
    return command


def _parse_and_check(command: click.Command, context: click.Context, arguments: list[str]) -> list[str]:
    _, _, given = command.make_parser(context).parse_args(list(arguments))
    for option, count in Counter(given).items():
        if count == 1 or not isinstance(option, click.Option) or option.multiple or context.resilient_parsing:
            continue
        if len(_values_of(option, context, arguments)) == 1:
            continue
        # The values are not shown, because they may be passwords.
        name = "/".join([option.opts[0], *option.secondary_opts])
        if name in _SELECTING_OPTIONS and command.name != "start":  # A node must start unattended.
            several = f", as in {name} a,b" if option.metavar and "," in option.metavar else ""
            raise click.UsageError(f"{name} is given {count} times. Give it once{several}", context)
        show_message(f"warning: {name} is given {count} times, and only the last one counts", err=True)
    return type(command).parse_args(command, context, arguments)


def _values_of(option: click.Option, context: click.Context, arguments: list[str]) -> set[object]:
    """Parse `arguments` as if `option` were repeatable, and return its distinct values."""
    repeatable = copy(option)
    repeatable.multiple = True
    parser = context.command.make_parser(context)
    repeatable.add_to_parser(parser, context)
    return set(parser.parse_args(list(arguments))[0][str(option.name)])
