"""Carries operators' commands and their replies between members, so that one reachable client port is enough."""

from collections.abc import Callable
from functools import partial

from quorate.base.failure import Failure
from quorate.base.limits import REQUEST_TIMEOUT_MAX_MS
from quorate.dynamo.gossip.answers import Wait, answer, run, serve_questions
from quorate.net.messages import Status
from quorate.node.admin.reports.messages import RelayAsk, RelayReply
from quorate.node.common.component import Component
from quorate.node.common.context import NodeContext


class CommandRelay(Component):
    """Runs a command on another member, and runs theirs here by calling `execute(command, reply)`. Implements
    `interface.relay.Relay`."""

    def __init__(self, node: NodeContext, execute: Callable[[list[bytes], Callable[[bytes], None]], None]) -> None:
        super().__init__(node)
        self._execute = execute
        serve_questions(self._peers, RelayAsk, self._run_relayed_command)

    def send(self, name: str, command: list[bytes], reply: Callable[[bytes | Failure], None]) -> None:
        """Run `command` on the member called `name`, and reply with its encoded result."""
        number = next((member.number for member in self._view.ring.members if member.name == name), None)
        if number is None:
            reply(Failure("caller", "no member has this name. `quorate members` lists them"))
        elif number == self._ports.number:
            self._execute(command, reply)
        else:
            run(self._run_on_member(number, name, command), reply)

    async def _run_on_member(self, number: int, name: str, command: list[bytes]) -> bytes | Failure:
        found = await answer(self._peers, number, lambda id: RelayAsk(id, command), REQUEST_TIMEOUT_MAX_MS)
        return Failure("unknown", f"{name} did not answer. Check `quorate status`") if found is None else found.reply

    async def _run_relayed_command(self, ask: RelayAsk) -> RelayReply:
        return RelayReply(ask.id, Status.OK, await Wait[bytes](partial(self._execute, ask.command)))
