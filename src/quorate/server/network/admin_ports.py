"""Gives each Redis and HTTP port an *admin port*, which probes and operators use while clients fill the main one.

The kernel cannot tell a probe from a client, so only a listener of its own keeps it out of a crowd's backlog. An admin
port has the address, TLS, credentials and server of its main port. Its backlog and its connection limit are its own.

Its number follows from the main port's (`admin_address`), so the command line can find it without asking. A small
offset would take ports that neighbouring nodes need. If an admin port is in use, the node starts, and keeps trying.
"""

import logging
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from typing import Final

from quorate.api.http.connection import HttpConnection
from quorate.api.resp.connection import RespConnection
from quorate.base.errors import StartupError
from quorate.base.tasks import Tasks
from quorate.server.addresses import admin_address, is_loopback, parse_address
from quorate.server.network.client_ports import Listener, bind

_Connection = RespConnection | HttpConnection
_RETRY_MS: Final = 1_000.0

log = logging.getLogger("quorate.server")


class AdminPorts:
    """Binds the admin ports of the kinds and addresses in `main`, as each becomes free. `stack` closes them."""

    def __init__(self, stack: ExitStack, main: Iterable[tuple[str, str]], own: Iterable[str] = ()) -> None:
        self._stack = stack
        self._missing = dict.fromkeys(with_admin_port(main, own), "")
        """The main ports whose admin port is not bound yet, each with the error of the last attempt."""
        self._unserved: list[Listener] = []
        self._bind_missing()

    def serve(self, tasks: Tasks, open_port: Callable[[Listener], None]) -> None:
        """Pass each port to `open_port`: now, or once it is free."""

        def open_bound() -> None:
            while self._unserved:
                open_port(self._unserved.pop(0))

        def retry() -> float | None:
            self._bind_missing()
            open_bound()
            return _RETRY_MS if self._missing else None

        open_bound()
        if self._missing:
            tasks.add("admin-ports", retry, _RETRY_MS, lambda: "; ".join(self._missing.values()))

    def fault(self) -> str:
        """Describe a missing port that `is_needed`. Empty if there is none."""
        return next((error for (_, address), error in self._missing.items() if is_needed(address)), "")

    def _bind_missing(self) -> None:
        for (kind, address), last_error in list(self._missing.items()):
            try:
                listener = self._stack.enter_context(bind(admin_address(address), "operator"))
            except StartupError as error:
                self._missing[kind, address] = str(error)
                if not last_error:
                    log_missing(address, error)
            else:
                del self._missing[kind, address]
                self._unserved.append(Listener(kind, listener, admin_of=address))


def with_admin_port(main: Iterable[tuple[str, str]], own: Iterable[str]) -> list[tuple[str, str]]:
    """Return the kinds and addresses in `main` whose admin port is none of the node's `own`, nor an earlier one's."""
    taken = {parse_address(address)[1] for address in own}
    chosen = []
    for kind, address in main:
        admin = admin_address(address)
        if admin and (port := parse_address(admin)[1]) not in taken:
            taken.add(port)
            chosen.append((kind, address))
    return chosen


def is_needed(address: str) -> bool:
    """True if a missing admin port at `address` is a fault. On loopback, local clusters may well imply the same one."""
    return not is_loopback(parse_address(address)[0])


def log_missing(address: str, error: StartupError) -> None:
    level = logging.WARNING if is_needed(address) else logging.INFO
    log.log(level, "the admin port will open once it is free: %s", error)


def for_admin_port(connect: Callable[[], _Connection], redis_port: int = 0) -> Callable[[], _Connection]:
    """Adapt a main port's protocol factory to its admin port. A Redis connection reports `redis_port` as its main."""

    def connect_operator() -> _Connection:
        connection = connect()
        connection.is_on_admin_port = True
        if isinstance(connection, RespConnection):
            connection.state.main_port = redis_port
        return connection

    return connect_operator
