"""Asks for confirmation before a step that is hard to undo.

Scripts pass --yes. Without it and without a terminal, the command ends with a usage error before it contacts the
cluster.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, TypeVar

import click

F = TypeVar("F", bound=Callable[..., Any])


def yes_option(function: F) -> F:
    return click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")(function)


def even_if_running_option(function: F) -> F:
    return click.option("--even-if-running", is_flag=True, help="Continue even if the node still answers.")(function)


def remedy_options(function: F) -> F:
    """Add the options with which an operator accepts a risk of removing nodes (the fields of `Remedy`)."""
    function = click.option(
        "--accept-partial-transactions", is_flag=True, help="Continue even if transactions could remain half-applied."
    )(function)
    return click.option(
        "--delete-bucket",
        "delete_buckets",
        multiple=True,
        metavar="BUCKET",
        help="Delete all keys of BUCKET, in which transactions could remain half-applied. Repeatable.",
    )(function)


def check_answerable(yes: bool, as_json: bool) -> None:
    """Raise `UsageError` if the command needs confirmation and has no terminal to ask on."""
    if yes:
        return
    if as_json:
        raise click.UsageError("--json needs --yes, because it cannot ask for confirmation")
    if not sys.stdin.isatty():
        raise click.UsageError("there is no terminal to ask for confirmation. Add --yes")
