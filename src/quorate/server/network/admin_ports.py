"""Gives each Redis and HTTP port an *admin port*, which probes and operators use while clients fill the main one.

The kernel cannot tell a probe from a client, so only a listener of its own keeps it out of a crowd's backlog. An admin
port has the address, TLS, credentials and server of its main port. Its backlog and its connection limit are its own.

Its number follows from the main port's (`admin_address`), so the command line can find it without asking. A small
offset would take ports that neighbouring nodes need. An admin port that is in use is left out, and the node starts.
"""

import logging
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack

from quorate.api.http.connection import HttpConnection
from quorate.api.resp.connection import RespConnection
from quorate.base.errors import StartupError
from quorate.server.addresses import admin_address, parse_address
from quorate.server.network.client_ports import Listener, bind

_Connection = RespConnection | HttpConnection

log = logging.getLogger("quorate.server")


def bind_admin_ports(stack: ExitStack, main: Iterable[tuple[str, str]], own: Iterable[str]) -> list[Listener]:
    """Listen on the admin port of each kind and address in `main`, unless it is in use or among the node's `own`."""
    own_ports = [parse_address(address)[1] for address in own]
    listeners = []
    for kind, address in main:
        admin = admin_address(address)
        if admin and parse_address(admin)[1] not in own_ports:
            try:
                listeners.append(Listener(kind, stack.enter_context(bind(admin, "operator")), admin_of=address))
            except StartupError as error:
                log.info("continuing without an admin port for %s: %s", address, error)
    return listeners


def with_free_admin_ports(main: Mapping[str, str], own: Iterable[str]) -> dict[str, str]:
    """Return those of the `main` addresses, by kind, whose admin port is free."""
    with ExitStack() as stack:
        return {one.kind: one.admin_of for one in bind_admin_ports(stack, main.items(), own)}


def for_admin_port(connect: Callable[[], _Connection], redis_port: int = 0) -> Callable[[], _Connection]:
    """Adapt a main port's protocol factory to its admin port. A Redis connection reports `redis_port` as its main."""

    def connect_operator() -> _Connection:
        connection = connect()
        connection.is_on_admin_port = True
        if isinstance(connection, RespConnection):
            connection.state.main_port = redis_port
        return connection

    return connect_operator
