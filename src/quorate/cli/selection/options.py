"""Declares the options that select keys. The delete of one key loads this module, so it imports little."""

from collections.abc import Callable
from functools import wraps
from typing import IO, Any, NamedTuple, cast

import click

from quorate.cli.common.options import stack_decorators


class KeyOptions(NamedTuple):
    """The options as they were typed. `KeySelection` interprets them."""

    prefix: str | None
    keys: tuple[str, ...]
    keys_from: IO[bytes] | None
    written_between: tuple[str, str] | None

    @property
    def are_given(self) -> bool:
        return self != (None, (), None, None)


_key_options = stack_decorators(
    click.option("--prefix", help="Only keys that begin with this. In a table, it matches the partition key."),
    click.option(
        "--key", "keys", multiple=True, metavar="KEY",
        help="Only this key, or the items with this partition key. Repeatable.",
    ),
    click.option(
        "--keys-from", type=click.File("rb"), metavar="FILE",
        help="Only the keys in FILE: one per line, or the JSON lines of diff, keys or export. - reads stdin.",
    ),
    click.option("--written-between", nargs=2, metavar="FROM TO", help="Only keys that were written in this time."),
)  # fmt: skip


def key_options[F: Callable[..., Any]](function: F) -> F:
    """Add --prefix, --key, --keys-from and --written-between. The command receives them as `wanted`."""

    @wraps(function)
    def command(*arguments: Any, **options: Any) -> Any:
        wanted = KeyOptions(*[options.pop(name) for name in KeyOptions._fields])
        return function(*arguments, wanted=wanted, **options)

    return cast(F, _key_options(command))
