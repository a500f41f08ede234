"""Announces what a command is about to destroy.

These commands are harmless with most arguments, so a script needs `--yes` only if there is something to lose.
"""

from collections.abc import Iterable

from quorate.base.plain_text import printable_line
from quorate.cli.common.options import check_can_confirm, confirm
from quorate.cli.output.tables import show_message


def warn_and_confirm(losses: Iterable[str], yes: bool, as_json: bool) -> None:
    """Print each of `losses` on stderr. If there are any, raise unless the user agrees, with `--yes` or at a terminal.

    Call it before the command changes anything.
    """
    warnings = [f"warning: {printable_line(loss)}" for loss in losses]
    for warning in warnings:
        show_message(warning, err=True)
    if warnings and not yes:
        check_can_confirm(yes, as_json)
        confirm("Continue?")
