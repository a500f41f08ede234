"""Options, argument types and confirmation prompts that many commands share."""

import os
import re
import sys
from collections.abc import Callable
from decimal import Decimal
from functools import reduce
from pathlib import Path
from typing import Any, Final, NoReturn

import click

from quorate.base.errors import CallerError
from quorate.base.keyspace import check_bucket_name, check_key
from quorate.base.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.base.plain_text import printable
from quorate.cli.exit_codes import ERROR
from quorate.metadata.users import DEFAULT_USER

_REMOTE_PATH_PATTERN = re.compile(r"[A-Za-z0-9][\w+.:-]+:/|[\w.-]+@[\w.-]+:")
"""Matches URLs, and the remote paths of scp, rsync and rclone: s3://bucket, host:/path, user@host:path."""
_UNIT_SECONDS: Final = {"s": 1, "m": 60, "h": 3_600, "d": 86_400, "w": 604_800}
_DURATION_TERM_PATTERN: Final = r"([0-9]{1,12}(?:\.[0-9]{1,6})?)([smhdw])"


json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON, for scripts.")


def stack_decorators[F: Callable[..., Any]](*decorators: Callable[[Any], Any]) -> Callable[[F], F]:
    """Combine `decorators` into one, as if they were written above a function in this order."""
    return lambda function: reduce(lambda inner, decorate: decorate(inner), reversed(decorators), function)


def _check_cluster_password(context: click.Context, parameter: click.Parameter, password: str | None) -> str | None:
    user = os.environ.get("QUORATE_USER") or DEFAULT_USER
    source = context.get_parameter_source("password")
    if password and user != DEFAULT_USER and source is click.core.ParameterSource.ENVIRONMENT:
        # With QUORATE_USER set, QUORATE_PASSWORD is that user's password. It must not become the password of the user
        # `default`, who has every right.
        raise CallerError(
            f"QUORATE_USER is set, so QUORATE_PASSWORD is the password of {user}, not of the cluster. Unset "
            "QUORATE_USER, or both"
        )
    return password


cluster_password_option = click.option(
    "--password",
    envvar="QUORATE_PASSWORD",
    callback=_check_cluster_password,
    help="Password for clients; stored with the cluster.  [env: QUORATE_PASSWORD]",
)
new_cluster_options = stack_decorators(
    click.option("--engine", type=click.Choice(["rocksdb", "memory"]), help="Storage engine.  [default: rocksdb]"),
    click.option("--partitions", type=int, help="Partitions of a new cluster, a power of two.  [default: 1024]"),
    click.option(
        "--conflicts", type=click.Choice(["siblings", "lww", "none"]),
        help="Default kind of bucket in a new cluster.  [default: siblings]",
    ),
    click.option(
        "--as-redis", is_flag=True, default=None,
        help="Look like one Redis server. In a new cluster, lists and transactions then work in every bucket, and "
        "every request needs a majority of its replicas.",
    ),
)  # fmt: skip
timeout_option = click.option(
    "--timeout-ms",
    type=click.IntRange(1, REQUEST_TIMEOUT_MAX_MS),
    help="Time limit of the request.",
)
partial_option = click.option("--partial", is_flag=True, help="If too few replicas answer, print what they have.")


def warn_of_partial_result() -> None:
    click.echo("warning: too few replicas answer, so keys may be missing or outdated", err=True)


def bucket_bytes(text: str) -> bytes:
    """Return the bytes of a bucket name from the command line. Raises `CallerError` if the name is invalid."""
    bucket = os.fsencode(text)
    check_bucket_name(bucket)
    return bucket


def key_bytes(text: str) -> bytes:
    """Return the exact bytes of a key from the command line. Raises `CallerError` if the key is invalid."""
    key = os.fsencode(text)
    check_key(key)
    return key


def write_bytes(body: bytes) -> None:
    """Write raw bytes to stdout, after any text that is still buffered."""
    stream = sys.stdout
    stream.flush()
    binary = getattr(stream, "buffer", None)
    if binary is None:
        stream.write(body.decode("utf-8", "surrogateescape"))
    else:
        binary.write(body)
        binary.flush()


class LocalPath(click.Path):
    """A path on a file system. URLs are refused, because `s3://backups` would become a local folder named `s3:`."""

    refusal = "URLs and remote paths are not supported"

    def __init__(self, **options: Any) -> None:
        super().__init__(**{"path_type": Path, **options})

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, str) and _REMOTE_PATH_PATTERN.match(value):
            # The value is not shown, because a URL can contain a password.
            self.fail(
                f"{self.refusal}. Name a path on a local or mounted file system, and copy the files with another "
                "tool. If this is a local name, begin it with ./",
                param,
                ctx,
            )
        if isinstance(value, str) and value.endswith("/") and not self.dir_okay:  # `Path` would drop the slash.
            self.fail(f"{value!r} is a folder. Name a file", param, ctx)
        return super().convert(value, param, ctx)


def is_same_file(first: Path, second: Path) -> bool:
    """True if both paths name one file, also through links, or will do so once it exists."""
    try:
        return first.samefile(second)
    except OSError:
        return os.path.realpath(first) == os.path.realpath(second)


def duration_in_seconds(text: str) -> str:
    """Convert a duration with units to a number of seconds. Return any other text unchanged."""
    if not re.fullmatch(f"(?:{_DURATION_TERM_PATTERN})+", text):
        return text
    seconds = sum(
        (Decimal(number) * _UNIT_SECONDS[unit] for number, unit in re.findall(_DURATION_TERM_PATTERN, text)), Decimal()
    )
    return f"{seconds.normalize():f}"


class Duration(click.ParamType):  # type: ignore[type-arg]  # Older versions of click have no type argument.
    """An option that takes a duration. `seconds` is the type that converts and checks the number of seconds."""

    name = "duration"

    def __init__(self, seconds: Any = click.INT) -> None:
        self.seconds = seconds

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        try:
            return self.seconds.convert(duration_in_seconds(value) if isinstance(value, str) else value, param, ctx)
        except click.BadParameter as error:
            self.fail(f"{error.message} Give seconds, or a duration such as 90s, 15m, 1h30m or 7d.", param, ctx)


yes_option = click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")


even_if_running_option = click.option(
    "--even-if-running", is_flag=True, help="Continue even if the node still answers."
)


remedy_options = stack_decorators(
    click.option(
        "--delete-bucket",
        "delete_buckets",
        multiple=True,
        metavar="BUCKET",
        help="Delete all keys of BUCKET, in which transactions could remain half-applied. Repeatable.",
    ),
    click.option(
        "--accept-partial-transactions", is_flag=True, help="Continue even if transactions could remain half-applied."
    ),
)
"""The options with which an operator accepts or avoids half-applied transactions when removing nodes (see `Remedy`)."""


def check_can_confirm(yes: bool, as_json: bool) -> None:
    """Raise `UsageError` if the command needs confirmation and cannot ask. Call it before any change."""
    if yes:
        return
    if as_json:
        raise click.UsageError("--json needs --yes, because it cannot ask for confirmation")
    if not sys.stdin.isatty():
        raise click.UsageError("there is no terminal to ask for confirmation. Add --yes")


def confirm(question: str) -> None:
    """Ask `question`, and end the command unless the answer is yes."""
    if not click.confirm(printable(question), err=True):
        exit_without_changes()


def exit_without_changes() -> NoReturn:
    click.echo("nothing was changed", err=True)
    raise click.exceptions.Exit(ERROR)
