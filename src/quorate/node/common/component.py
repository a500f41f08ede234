"""The base class of a node's components. Each component does one job outside the fast path of gets and puts."""

from collections.abc import Coroutine
from typing import Any

from quorate.base.errors import CallerError
from quorate.base.failure import Failure, error_code
from quorate.interface.calls.call import Reply as Reply  # noqa: PLC0414
from quorate.net.waits import run
from quorate.node.common.context import NodeContext


class Component:
    """Gives a subclass short names for the node's shared parts."""

    def __init__(self, node: NodeContext) -> None:
        self._node = node
        self._ports = node.ports
        self._read_only_mode = node.read_only_mode
        self._view = node.view
        self._peers = node.peers
        self._load = node.load
        self._rings = node.rings
        self._storage = node.storage
        self._bootstrap = node.bootstrap


def run_command[R](command: Coroutine[Any, Any, R | Failure], reply: Reply[R]) -> None:
    """Run an operator's command, and reply with its result. A `CallerError` becomes a `Failure`."""

    async def result() -> R | Failure:
        try:
            return await command
        except CallerError as error:
            return Failure("caller", str(error), code=error_code(error))

    run(result(), reply)
