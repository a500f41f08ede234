"""The session of a DynamoDB request. It has a module of its own because only compiled classes can extend `Session`."""

from collections.abc import Callable

from quorate.api.http.connection import ServerState
from quorate.api.logins import Login
from quorate.data.session import Session


class ClientSession(Session):
    """The session of one DynamoDB request, tied to its user."""

    def __init__(self, server: ServerState, login: Login, reserve: Callable[[int], None]) -> None:
        super().__init__(server.database, login.account)
        self._server = server
        self._login = login
        self._reserve = reserve

    def twin(self) -> Session:
        """Return a new session for the same request and user."""
        return ClientSession(self._server, self._login, self._reserve)

    def renew_rights(self) -> None:
        self.account = self._server.logins.rights_of(self._login)

    def reserve(self, size: int) -> None:
        """Reserve `size` more bytes of memory for this request."""
        self._reserve(size)
