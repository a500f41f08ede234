"""The entry point of the `quorate` command.

Each command's module is imported only when it is called, so `quorate get` and `--help` do not load the server or rich.
A `QuorateError` becomes one message on stderr and an exit code. A traceback means a bug.
"""

import importlib
import io
import json
import re
import sys
from typing import Any, NoReturn

import click

from quorate import __version__
from quorate._compiled import BUILD
from quorate._process import turn_stdout_to_nowhere
from quorate.base.errors import QuorateError
from quorate.base.plain_text import printable
from quorate.cli.common.repeated_options import check_repeated_options
from quorate.cli.exit_codes import BROKEN_PIPE, ERROR, INTERRUPTED, MEANINGS, exit_code
from quorate.cli.option_advice import with_option_advice
from quorate.net.address import without_passwords

COMMAND_GROUPS: dict[str, dict[str, tuple[str, str]]] = {
    "Run nodes": {
        "up": ("nodes.local_cluster", "Run a whole cluster on this machine."),
        "start": ("nodes.start", "Run one node, or all workers of one host."),
        "local": ("nodes.local_faults", "Cut off, kill, wipe or add a node of `quorate up`."),
        "doctor": ("nodes.start", "Check that this host is fit to run a node."),
    },
    "Read and write data": {
        "put": ("data.values", "Store a value."),
        "get": ("data.values", "Print a value."),
        "delete": ("recovery.keys.delete", "Delete a key, or a selection of keys."),
        "keys": ("data.values", "List the keys of a bucket."),
        "bucket": ("data.bucket", "List, configure, load and delete buckets."),
        "as-redis": ("data.as_redis", "Convert a running cluster for Redis software."),
        "maxmemory": ("data.maxmemory", "Show or limit the size of all Redis databases together."),
        "index": ("data.indexes", "Create, list and query secondary indexes."),
        "feed": ("data.feeds", "Turn a bucket's change feed on or off."),
        "watch": ("data.feeds", "Print the keys of a bucket as they change."),
        "import": ("import_export.commands", "Load a JSON Lines or CSV file into a bucket."),
        "export": ("import_export.commands", "Write a bucket to a JSON Lines file."),
    },
    "Inspect the cluster": {
        "status": ("inspection.status", "Show the state of every node, and warnings."),
        "members": ("inspection.members", "List members and nodes that are waiting to join."),
        "ring": ("inspection.members", "Show each node's share of the ring."),
        "where": ("inspection.where", "Show every copy of a key: values, clocks and hints."),
        "top": ("inspection.top", "Show hot keys, large keys and slow commands."),
        "hints": ("inspection.status", "Show the writes that are stored for unreachable nodes."),
        "tasks": ("inspection.tasks", "Show background tasks and their errors."),
        "staleness": ("inspection.staleness", "Estimate how soon reads see writes, for every r and w."),
    },
    "Change the members": {
        "join": ("membership.changes", "Add a node to the cluster."),
        "leave": ("membership.changes", "Remove a node from the cluster."),
        "replace": ("membership.changes", "Replace a node with a new one."),
        "auto-replace": ("membership.auto_replace", "Replace dead hosts automatically."),
        "weight": ("membership.changes", "Change a node's share of the data."),
        "relocate": ("membership.changes", "Change a node's host or zone."),
        "align": ("membership.changes", "Align the workers, and balance the databases."),
        "transfers": ("membership.transfers", "Show the progress of a membership or bucket change."),
        "abort": ("membership.changes", "Abort the change in progress."),
        "force": ("membership.force", "Remove permanently lost nodes without a majority."),
        "level": ("membership.level", "Show the feature level, or raise it after an upgrade."),
    },
    "Back up and repair": {
        "backup": ("recovery.backup", "Back up the running cluster, and list and verify backups."),
        "restore": ("recovery.restore", "Load a backup into a cluster."),
        "diff": ("recovery.keys.diff", "Show which keys have changed since a backup, or between two times."),
        "history": ("recovery.keys.history", "List the versions of a key, with their times and values."),
        "repair": ("recovery.maintenance", "Verify and compare all replicas, and repair differences."),
        "compact": ("recovery.maintenance", "Free the disk space of deleted and replaced values."),
        "detach": ("recovery.detach", "Turn copies of all nodes into a separate cluster."),
    },
    "Control access": {
        "user": ("access.user", "Show and change users, their rights and passwords."),
        "secret": ("access.secret", "Change the cluster secret, or print it for new nodes."),
    },
    "Measure and test": {
        "bench": ("", "Measure throughput and latency of a cluster."),
        "sim": ("", "Simulate clusters under faults, and check the results."),
    },
}
"""The commands, grouped by task as `--help` lists them."""

COMMANDS = {name: entry for group in COMMAND_GROUPS.values() for name, entry in group.items()}
"""Maps each command to its module in this package and its one-line help. The module defines `<command>_command`.

Commands without a module come from another package, through the entry point group `quorate.commands`.
"""

_HIDDEN_COMMANDS = {"supervise": ("nodes.attached_cluster", "")}
"""Commands that only Quorate's own programs run."""

SYNONYMS = {"set": "put", "del": "delete", "rm": "delete", "ls": "keys", "scan": "keys", "info": "status"}
"""The names that other tools use for our commands. If a user types one, our command is suggested."""


class LazyGroup(click.Group):
    def list_commands(self, _ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, _ctx: click.Context, name: str) -> click.Command | None:
        if (entry := COMMANDS.get(name) or _HIDDEN_COMMANDS.get(name)) is None:
            return None
        module = entry[0]
        if not module:
            return check_repeated_options(_command_of_another_package(name))
        function = f"{name.replace('-', '_')}_command"
        command: click.Command = getattr(importlib.import_module(f"quorate.cli.{module}"), function)
        return check_repeated_options(command)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """As in click, but suggest similar commands for a mistyped one."""
        if args and args[0] not in COMMANDS | _HIDDEN_COMMANDS and not args[0].startswith("-"):
            word = args[0].lower()
            import difflib  # noqa: PLC0415 - a running node does not need it

            near = [SYNONYMS[word]] if word in SYNONYMS else difflib.get_close_matches(word, COMMANDS, n=2)
            meant = f" Did you mean {' or '.join(repr(name) for name in near)}?" if near else ""
            ctx.fail(f"No such command {args[0]!r}.{meant}")
        return super().resolve_command(ctx, args)

    def format_commands(self, _ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, COMMANDS))
        for task, commands in COMMAND_GROUPS.items():
            with formatter.section(task):
                formatter.write_dl([(name.ljust(width), text) for name, (_, text) in commands.items()])

    def format_epilog(self, _ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Exit codes"):
            formatter.write_dl([(str(code), meaning) for code, meaning in MEANINGS.items()])


def _command_of_another_package(name: str) -> click.Command:
    from importlib.metadata import entry_points  # noqa: PLC0415 - importing it takes as long as importing click

    for entry_point in entry_points(group="quorate.commands", name=name):
        command: click.Command = entry_point.load()
        return command
    raise click.ClickException(f"The package that provides 'quorate {name}' is not installed. Install quorate again.")


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110})
@click.version_option(__version__, message=f"%(prog)s %(version)s ({BUILD})")
def cli() -> None:
    """Quorate: a distributed key-value store that stays writable when nodes fail.

    Start with `quorate up`, then `quorate put carts alice milk` and `quorate get carts alice`.
    Add --help to any command for its options and examples.
    """


def main(arguments: list[str] | None = None) -> NoReturn:
    """Entry point: run a command and exit with its code."""
    sys.exit(run(sys.argv[1:] if arguments is None else arguments))


def run(arguments: list[str]) -> int:
    """Run a command, print any error on stderr, and return the exit code."""
    if arguments[:1] in (["help"], ["version"]):
        arguments = [*arguments[1:], f"--{arguments[0]}"]
    try:
        result: Any = cli.main(args=arguments, prog_name="quorate", standalone_mode=False)
    except click.exceptions.Exit as end:
        return end.exit_code
    except click.ClickException as error:
        shown = io.StringIO()
        error.show(shown)
        text = without_passwords(shown.getvalue())
        if arguments[:1] in (["user"], ["secret"]):  # Hide extra arguments, which are likely to be passwords.
            text = re.sub(r"(?s)(unexpected extra arguments?) \(.*", r"\1 (***)\n", text)
        click.echo(printable(text), nl=False, err=True)
        return error.exit_code
    except click.Abort, KeyboardInterrupt:
        click.echo("interrupted", err=True)
        return INTERRUPTED
    except QuorateError as error:
        report(error, as_json="--json" in arguments)
        return exit_code(error)
    except BrokenPipeError:
        return _broken_pipe_exit_code()
    return result if isinstance(result, int) else 0


def report(error: QuorateError, as_json: bool) -> None:
    text = without_passwords(with_option_advice(error))
    if as_json:
        kind = type(error).__name__
        click.echo(json.dumps({"error": text, "kind": kind, "exit_code": exit_code(error)}), err=True)
    else:
        click.secho("error: ", fg="red", bold=True, nl=False, err=True)
        click.echo(printable(text), err=True)


def _broken_pipe_exit_code() -> int:
    """Return the exit code for a closed output pipe, and print no message: `quorate keys b | head` is not an error."""
    try:
        turn_stdout_to_nowhere()
    except OSError, ValueError:
        return ERROR
    return BROKEN_PIPE


if __name__ == "__main__":
    main()
