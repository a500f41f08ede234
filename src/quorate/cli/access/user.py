"""The commands under `quorate user`, which manage users and their rights.

Passwords are hashed here, so no other program sees them. They come from a prompt, a file or the environment, because
other users of the machine can read command lines.
"""

import os
import secrets
import sys
from pathlib import Path
from typing import Final

import click
from msgspec.structs import replace

from quorate.base.errors import CallerError
from quorate.base.feature_level import LEVEL_0_18
from quorate.base.plain_text import printable
from quorate.base.saved_text import decode_saved_text
from quorate.cli.common.options import LocalPath, stack_decorators
from quorate.cli.connections.link import Cluster, Link, node_options
from quorate.cli.connections.tls import has_certificate
from quorate.cli.output.tables import show_document, show_message
from quorate.client.private_files import refuse_public_secret
from quorate.client.wire.ring_reply import level_of_reply
from quorate.interface.calls.access import DeleteUser, ListUsers, OldPasswordUse, SetUser, ShowAccessKey, UserRights
from quorate.metadata.users import SALT_BYTES, UserChange, check_password, hash_generated_password, hash_with_scrypt
from quorate.server.directory.json_files import reason

GENERATED_PASSWORD_BYTES: Final = 32
NEW_PASSWORD_VARIABLE: Final = "QUORATE_NEW_PASSWORD"


new_password_options = stack_decorators(
    click.option("--ask", is_flag=True, help="Ask for the new password."),
    click.option("--password-file", type=LocalPath(), help="Read the new password from the first line of a file."),
)


@click.group(
    "user",
    epilog="\b\nExample:\n  quorate user set shop --read catalog --write 'carts*'",
)
def user_command() -> None:
    """Show and change users, their rights and passwords.

    The user `default` always has every right. Its password is in the configuration of the nodes.
    """


@user_command.command("list", epilog="\b\nExample:\n  quorate user list --json")
@node_options
def list_command(cluster: Cluster, as_json: bool) -> None:
    """List users, their rights, and the clients that still use an old password."""
    show_document(cluster.call(ListUsers()), as_json, _print_users)


@user_command.command(
    "set",
    epilog="\b\nExamples:\n  quorate user set shop --read catalog --write 'carts*'\n"
    "  quorate user set anna --admin --ask\n  quorate user set billing --write invoices --no-password",
)
@click.argument("name")
@click.option(
    "--read", multiple=True, metavar="BUCKET", help="A bucket that the user may read; 'app*' matches a prefix."
)
@click.option("--write", multiple=True, metavar="BUCKET", help="A bucket that the user may read and write.")
@click.option("--admin/--no-admin", default=None, help="Give the user every right.")
@click.option(
    "--flush/--no-flush",
    default=None,
    help="Allow FLUSHDB, FLUSHALL, SCRIPT FLUSH, FUNCTION FLUSH and DeleteTable.  [default: allowed]",
)
@click.option(
    "--monitor/--no-monitor",
    default=None,
    help="Show all buckets and users in /metrics.  [default: if the user has never had another right]",
)
@click.option("--no-password", is_flag=True, help="Give a new user no password. It logs in with a client certificate.")
@new_password_options
@node_options
def set_command(
    name: str,
    read: tuple[str, ...],
    write: tuple[str, ...],
    admin: bool | None,
    flush: bool | None,
    monitor: bool | None,
    no_password: bool,
    password_file: Path | None,
    ask: bool,
    cluster: Cluster,
    as_json: bool,
) -> None:
    """Add the user NAME, or change the rights of one.

    A new user gets a password of 256 random bits, which is shown once, unless you give one: with --ask, --password-file
    or in QUORATE_NEW_PASSWORD. --read replaces the buckets that the user may only read, and --write those that the user
    may write. An option that you leave out changes nothing; --write '' removes its buckets. Changes apply immediately,
    also for open connections.
    """
    if no_password and (ask or password_file):
        raise click.UsageError("--no-password cannot be combined with --ask or --password-file")
    change = UserChange(_parse_bucket_option(read), _parse_bucket_option(write), admin, flush=flush, monitor=monitor)
    with cluster.link() as link:
        if before := link.call(ListUsers()).get(name):
            if ask or password_file:
                raise CallerError(
                    f"user '{name}' already exists. To change the password, run `quorate user password {name}`"
                )
            if no_password and before.passwords:
                raise CallerError(f"user '{name}' already has a password. Delete the user first, or keep the password")
            after = link.call(SetUser(name, change))
            if not (monitor or before.monitor) and after[name].monitor:
                show_message(
                    f"warning: {name} can see all buckets and users in /metrics. Delete the user, or finish any "
                    "upgrade with `quorate level raise`, and set --no-monitor",
                    err=True,
                )
            return
        if no_password:
            _add_without_password(link, name, change)
        else:
            _set_password(link, name, change, _read_new_password(name, password_file, ask), as_json)
    if cluster.password is None and not has_certificate():
        click.echo(
            "warning: this cluster has no password, so clients that do not log in have every right. Set `password` in"
            " the configuration of the nodes",
            err=True,
        )


@user_command.command(
    "password",
    epilog="\b\nExample:\n  quorate user password shop\n  quorate user password shop --drop-old",
)
@click.argument("name")
@click.option("--drop-old", is_flag=True, help="Make only the newest password valid.")
@click.option("--force", is_flag=True, help="With --drop-old, cut off the clients that may still use the old password.")
@new_password_options
@node_options
def password_command(
    name: str,
    drop_old: bool,
    force: bool,
    password_file: Path | None,
    ask: bool,
    cluster: Cluster,
    as_json: bool,
) -> None:
    """Change the password of the user NAME, in two steps.

    The first step adds a new password, and the old one stays valid. Once all clients use the new one, --drop-old ends
    the old one. It refuses, and names the clients, while any has an open connection with the old password or has sent
    it in the last five minutes, or while a node does not report its clients.
    """
    if force and not drop_old:
        raise click.UsageError("--force needs --drop-old")
    with cluster.link() as link:
        if drop_old:
            _drop_old_password(link, name, force)
            return
        if (before := link.call(ListUsers()).get(name)) is None:
            raise CallerError(f"there is no user '{name}'. `quorate user list` lists the users")
        _set_password(link, name, UserChange(), _read_new_password(name, password_file, ask), as_json)
    if before.passwords:
        show_message(
            "The old password stays valid. When `quorate user list` shows that no client uses it, run "
            f"`quorate user password {name} --drop-old`.",
            err=True,
        )


@user_command.command("access-key", epilog="\b\nExample:\n  export $(quorate user access-key shop)")
@click.argument("name")
@node_options
def access_key_command(name: str, cluster: Cluster, as_json: bool) -> None:
    """Show the access key with which the user NAME signs requests to DynamoDB's API.

    Each password has its own key, which is valid as long as the password. This shows the key of the newest one.
    `quorate secret rotate` replaces all keys.
    """
    key = cluster.call(ShowAccessKey(name))
    lines = f"AWS_ACCESS_KEY_ID={key.access_key_id}\nAWS_SECRET_ACCESS_KEY={key.secret_access_key}"
    show_document(key, as_json, lambda _: show_message(lines))


@user_command.command("delete", epilog="\b\nExample:\n  quorate user delete shop")
@click.argument("name")
@node_options
def delete_command(name: str, cluster: Cluster, as_json: bool) -> None:
    """Delete the user NAME, and close its connections."""
    cluster.call(DeleteUser(name))


def _add_without_password(link: Link, name: str, change: UserChange) -> None:
    if level_of_reply(link.command("KV.RING")) < LEVEL_0_18:
        raise CallerError(
            "--no-password needs Quorate 0.18 on all nodes. Finish the upgrade with `quorate level raise`"
        )
    link.call(SetUser(name, replace(change, no_password=True)))


def _drop_old_password(link: Link, name: str, force: bool) -> None:
    user = link.call(ListUsers()).get(name)
    use = None if user is None else user.old_password
    if user is not None and user.passwords > 1 and use is None and not force:
        raise CallerError(
            f"the old password of '{name}' stays valid, because this node's version cannot tell which clients still "
            "use it. Finish the upgrade, or add --force to cut them off"
        )
    link.call(SetUser(name, UserChange(drop_old=True, force=force and use is not None)))
    for line in use.describe() if force and use is not None else ():
        show_message(f"cut off: {line}", err=True)


def _parse_bucket_option(given: tuple[str, ...]) -> list[str] | None:
    """Return the buckets of --read or --write, or None if the option was not given."""
    return [bucket for bucket in given if bucket] if given else None


def _read_new_password(name: str, file: Path | None, ask: bool) -> str:
    """Return the password that the user supplied, or an empty string if one should be generated. Raises
    `CallerError`."""
    if ask:
        if not sys.stdin.isatty():
            raise CallerError(f"--ask needs a terminal. Use --password-file, or {NEW_PASSWORD_VARIABLE}")
        chosen: str = click.prompt(
            f"New password of {printable(name)}", hide_input=True, confirmation_prompt=True, err=True
        )
    elif file is not None:
        try:
            chosen = decode_saved_text(file.read_bytes()).partition("\n")[0]
        except (OSError, CallerError) as error:
            cause = reason(error) if isinstance(error, OSError) else error
            # The error omits the file name, because the user may have passed the password itself by mistake.
            raise CallerError(f"cannot read --password-file: {cause}") from None
        refuse_public_secret(file, "password")
    else:
        chosen = os.environ.get(NEW_PASSWORD_VARIABLE, "")
        if not chosen:
            return ""
    check_password(chosen)
    return chosen


def _set_password(link: Link, name: str, change: UserChange, chosen: str, as_json: bool) -> None:
    password = chosen or secrets.token_urlsafe(GENERATED_PASSWORD_BYTES)
    hashed = (hash_with_scrypt if chosen else hash_generated_password)(
        password.encode(), secrets.token_bytes(SALT_BYTES)
    )
    link.call(SetUser(name, change, hashed))
    if not chosen:
        show_message(f"Password of {name}, which is not shown again:", err=True)
        show_document({"user": name, "password": password}, as_json, lambda _: click.echo(password))


def _print_users(document: dict[str, UserRights]) -> None:
    if not document:
        click.echo("there is no user but 'default', which has every right")
    for name, user in document.items():
        rights = ["admin"] if user.admin else []
        rights += [
            f"{right} {' '.join(names)}" for right, names in (("read", user.read), ("write", user.write)) if names
        ]
        if user.monitor:
            rights.append("monitor")
        if not user.flush:
            rights.append("no flushes")
        if not user.passwords:
            rights = [*(rights or ["no rights"]), "no password"]
        changing = f"  (an old password is still valid: {_summarise(user.old_password)})" if user.passwords > 1 else ""
        click.echo(printable(f"{name}  {', '.join(rights) or 'no rights'}{changing}"))
        for line in () if user.old_password is None else user.old_password.describe():
            click.echo(printable(f"  {line}"))


def _summarise(use: OldPasswordUse | None) -> str:
    if use is not None and use.connections:
        count = f"{'at least ' if use.unknown_nodes else ''}{use.connections}"
        return f"{count} connection uses it" if use.connections == 1 else f"{count} connections use it"
    if use is not None and use.clients:
        return "it was used recently"
    return "its use is unknown" if use is None or use.unknown_nodes else "unused"
