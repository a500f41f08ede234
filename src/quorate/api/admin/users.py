"""Handlers that list and change users. They ask every member which clients still use an old password."""

from collections.abc import Mapping
from functools import partial

from msgspec.structs import replace

from quorate.api import password_uses
from quorate.api.admin.caller import Caller, serves
from quorate.api.audit_lines import host_of
from quorate.base.errors import CallerError
from quorate.base.failure import Failure
from quorate.base.members import Member
from quorate.base.steps import Wait
from quorate.data.fan_out import for_each
from quorate.interface.calls.access import (
    ListUsers,
    OldPasswordUse,
    PasswordClient,
    SetUser,
    ShowAccessKey,
    UserKey,
    UserRights,
    describe_users,
)
from quorate.metadata.access_keys import access_key
from quorate.metadata.users import User


@serves(ListUsers)
async def _list_users(call: ListUsers, caller: Caller) -> dict[str, UserRights]:
    users = caller.logins.users
    uses = await _find_old_password_uses(caller, users)
    return {name: replace(rights, old_password=uses.get(name)) for name, rights in describe_users(users).items()}


@serves(SetUser)
async def _set_user(call: SetUser, caller: Caller) -> dict[str, UserRights] | Failure:
    user = caller.logins.users.get(call.name)
    if user is not None and call.change.drop_old and not call.change.force:
        use = (await _find_old_password_uses(caller, {call.name: user})).get(call.name)
        if use is not None and use.is_possible:
            command = f"quorate user password {call.name} --drop-old --force"
            raise CallerError(
                f"the old password of '{call.name}' stays valid, because clients may still use it. Give them the new "
                f"password, or cut them off with `{command}`: {'; '.join(use.describe())}"
            )
    return await Wait[dict[str, UserRights] | Failure](partial(caller.store.admin.call, call))


@serves(ShowAccessKey)
async def _show_access_key(call: ShowAccessKey, caller: Caller) -> UserKey:
    user = caller.logins.users.get(call.name)
    if user is None or not user.passwords or not caller.logins.cluster_secrets:
        raise CallerError(
            f"'{call.name}' has no access key. Only users that `quorate user` has given a password have one"
        )
    key = access_key(user.passwords[-1], caller.logins.cluster_secrets[-1])
    return UserKey(call.name, key.id, key.secret)


async def _find_old_password_uses(caller: Caller, users: Mapping[str, User]) -> dict[str, OldPasswordUse]:
    """Return an entry for each of `users` that has an old password."""
    names_by_salt = {user.passwords[0].salt: name for name, user in users.items() if len(user.passwords) > 1}
    if not names_by_salt:
        return {}
    members = caller.store.ring().members
    answers = await for_each(caller.session, members, partial(_ask_member, caller, list(names_by_salt)))
    unknown = [member.name for member, answer in zip(members, answers, strict=True) if answer is None]
    uses = {}
    for salt, name in names_by_salt.items():
        clients = [
            replace(client, node=member.name)
            for member, answer in zip(members, answers, strict=True)
            for client in (answer or {}).get(salt, [])
        ]
        own_host = host_of(caller.address) if name == caller.session.account.name else None
        clients = _without_finished_clients(clients, own_host)
        uses[name] = OldPasswordUse(sum(one.connections for one in clients), clients, unknown)
    return uses


async def _ask_member(caller: Caller, salts: list[bytes], member: Member) -> password_uses.ClientsBySalt | None:
    """Returns None if the member does not answer, or runs Quorate 0.17."""
    if member.number == caller.store.self_number():
        return caller.logins.uses.clients_of(salts, except_address=caller.address)
    ask = partial(caller.store.notifications.ask, [password_uses.QUESTION, *salts], member=member.number)
    words = await Wait[list[bytes] | Failure](ask)
    return None if isinstance(words, Failure) or not words else password_uses.decode_answer(words[0])


def _without_finished_clients(clients: list[PasswordClient], own_host: str | None) -> list[PasswordClient]:
    """Drop the closed Redis connections that show no running application: a single one, and those of the operator's
    own earlier commands, which came from `own_host`."""
    certain = [one for one in clients if one.connections or one.protocol == "http"]
    closed = [one for one in clients if not one.connections and one.protocol == "redis" and one.host != own_host]
    return certain + closed if sum(one.closed_connections for one in closed) > 1 else certain
