"""Options that many commands share, and the conversion of command-line arguments to bytes."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar, cast

import click

from quorate.base.errors import CallerError, Forbidden
from quorate.base.keyspace import check_bucket_name, check_key
from quorate.base.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.cli.connections.tls import tls_options
from quorate.client.wire.credentials import credentials
from quorate.node.users.users import DEFAULT_USER, NO_ADMIN

NODE_DEFAULT = "127.0.0.1:7401"
F = TypeVar("F", bound=Callable[..., Any])


def json_option(function: F) -> F:
    return click.option("--json", "as_json", is_flag=True, help="Print JSON, for scripts.")(function)


def node_options(function: F) -> F:
    """Add the options of every command that talks to a running node: --node, --user, --password, --tls and --json."""

    @wraps(function)
    def command(*arguments: Any, user: str | None, password: str | None, **options: Any) -> Any:
        if user and password is None and sys.stdin.isatty():
            password = click.prompt(f"Password of {user}", hide_input=True, err=True)
        try:
            return function(*arguments, password=credentials(user, password), **options)
        except Forbidden as error:
            raise _in_terms_of_this_command(error) from None

    found: Any = tls_options(json_option(command))
    found = click.option(
        "--password", envvar="QUORATE_PASSWORD", help="Password of the cluster, or of --user.  [env: QUORATE_PASSWORD]"
    )(found)
    found = click.option("--user", envvar="QUORATE_USER", help="User.  [env: QUORATE_USER; default: default]")(found)
    found = click.option(
        "--node",
        envvar="QUORATE_NODE",
        default=NODE_DEFAULT,
        metavar="HOST:CLIENTPORT,…",
        help="Any node of the cluster. If you name several, the first that answers is used."
        f"  [env: QUORATE_NODE; default: {NODE_DEFAULT}]",
    )(found)
    return cast(F, found)


def cluster_password_option(function: F) -> F:
    """Add --password to a command that starts nodes. It sets the password of the user `default`."""

    def checked(context: click.Context, parameter: click.Parameter, password: str | None) -> str | None:
        user = os.environ.get("QUORATE_USER") or DEFAULT_USER
        source = context.get_parameter_source("password")
        if password and user != DEFAULT_USER and source is click.core.ParameterSource.ENVIRONMENT:
            # Refuse another user's password here, or it would become the password of `default`, who has every right.
            raise CallerError(
                f"QUORATE_PASSWORD is the password of {user}, as QUORATE_USER says, and not the cluster's. "
                "Unset QUORATE_USER, or both"
            )
        return password

    return click.option(
        "--password",
        envvar="QUORATE_PASSWORD",
        callback=checked,
        help="Password for clients; stored with the cluster.  [env: QUORATE_PASSWORD]",
    )(function)


def _in_terms_of_this_command(error: Forbidden) -> Forbidden:
    """Reword a permission error to name the `quorate` command that the user ran, instead of the request that it
    sent."""
    user, no_admin, _ = str(error).partition(NO_ADMIN)
    if not no_admin:
        return error
    return Forbidden(f"`{click.get_current_context().command_path}` needs admin rights, which {user} does not have")


def timeout_option(function: F) -> F:
    return click.option(
        "--timeout-ms",
        type=click.IntRange(1, REQUEST_TIMEOUT_MAX_MS),
        help="Time limit of the request.",
    )(function)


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
