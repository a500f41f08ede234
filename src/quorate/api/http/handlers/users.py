"""Handlers that list the users, name the caller, and make a browser forget its password."""

import msgspec
from aiohttp import web
from msgspec.structs import asdict

from quorate.api.http.call import Call, json_response
from quorate.api.http.guard import AUTHENTICATE_HEADERS, LOGGED_OUT
from quorate.api.http.handlers.admin import make_call
from quorate.api.http.problems import Problem
from quorate.interface.calls.access import ListUsers, UserRights


class ListedUser(UserRights, frozen=True, kw_only=True):
    """A user's rights, and the number of valid passwords."""

    user: str


class UsersDocument(msgspec.Struct, frozen=True):
    """All users except `default`, which has every right."""

    users: list[ListedUser]


class CallerDocument(msgspec.Struct, frozen=True):
    """The user of this request."""

    user: str
    admin: bool
    password_required: bool
    by_certificate: bool = False
    """True if the client's certificate has named the user."""


async def list_users(call: Call) -> web.StreamResponse:
    users = await make_call(call, ListUsers())
    return json_response(UsersDocument([ListedUser(**asdict(rights), user=name) for name, rights in users.items()]))


async def get_caller(call: Call) -> web.StreamResponse:
    account, needs_password = call.account, call.server.logins.initial is None
    return json_response(CallerDocument(account.name, account.everything, needs_password, call.login.is_by_certificate))


async def log_out(call: Call) -> web.StreamResponse:
    """Basic authentication has no logout, but a browser replaces refused credentials with the next accepted ones. So
    this route refuses the real password, and accepts only a placeholder without rights."""
    call.server.guard.check_host(call.request.headers.get("Host"))
    if call.request.headers.get("Authorization") != LOGGED_OUT:
        raise Problem("authentication-required", "use the dashboard's button to log out", AUTHENTICATE_HEADERS)
    return web.Response(status=204, headers={"Cache-Control": "no-store"})
