"""Adds the users of a backup to the cluster. Users that the cluster already has stay as they are."""

from __future__ import annotations

import secrets

import click
import msgspec

from quorate.cli.connections.link import Link
from quorate.node.users.users import DIGEST_BYTES, SALT_BYTES, PasswordHash, UserChange, Users


def restore_users(users: Users, link: Link) -> list[str]:
    """Add those of `users` that the cluster lacks, and return their names."""
    present = link.document("KV.USERS")
    added = sorted(name for name in users if name not in present)
    for name in added:
        user = users[name]
        change = msgspec.json.encode(UserChange(user.read, user.write, user.admin))
        for password in user.passwords or [_unusable_password()]:
            text = f"{password.kind}:{password.salt.hex()}:{password.digest.hex()}"
            link.document("KV.USER", "SET", name, change, text, write=True)
        if not user.passwords:
            click.echo(f"user {name}: this backup has no passwords. Run `quorate user password {name}`", err=True)
    return added


def _unusable_password() -> PasswordHash:
    return PasswordHash("sha256", secrets.token_bytes(SALT_BYTES), secrets.token_bytes(DIGEST_BYTES))
