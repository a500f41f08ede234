"""The PUBLISH commands that are part of a MULTI's transaction, so that they are sent in the order of the commits."""

from collections.abc import Callable
from functools import partial

from quorate.api.resp import replies
from quorate.api.resp.call import Call
from quorate.api.resp.command import Command
from quorate.api.resp.subscriptions import SHARDED, check_channel
from quorate.api.resp.traffic.pipeline import NO_KEYS
from quorate.base import steps
from quorate.base.errors import CallerError
from quorate.data.workspaces.publications import Message
from quorate.interface.notifications.channels import Counts, add_up, subject_of


def message_of(command: Command, arguments: list[bytes]) -> Message:
    return Message(arguments[1], arguments[2], command.traits["publishes_to"] == SHARDED)


class MultiMessages:
    """Chooses those commands from position `first` on, and counts their subscribers while the transaction runs.

    A PUBLISH must follow the earlier commands, so none joins after a command that runs outside the transaction.
    """

    def __init__(self, call: Call, commands: list[list[bytes]], first: int, inside: set[int]) -> None:
        self._server = call.server
        self._members = call.state.visible_members()
        self.by_place: dict[int, Message] = {}
        self._replies: dict[int, bytes] = {}
        self._refusals: dict[int, bytes] = {}
        self._resume: Callable[[None], None] | None = None
        for place in range(first, len(commands)):
            arguments = commands[place]
            command = call.server.commands.all[arguments[0].upper()]
            if "publishes_to" in command.traits:
                if refusal := _refusal_of(call, command, arguments):
                    self._refusals[place] = refusal
                else:
                    call.server.usage_of(command).calls += 1
                    self._add(place, message_of(command, arguments))
            elif place not in inside and command.kind != NO_KEYS:
                break

    async def replies(self) -> dict[int, bytes]:
        if len(self._replies) < len(self.by_place):
            await steps.Wait[None](self._wait)
        return self._replies | self._refusals

    def _add(self, place: int, message: Message) -> None:
        # Count now, because a subscriber may leave as soon as it has the message.
        self.by_place[place] = message
        subscriptions = self._server.subscriptions
        on_counts = partial(self._on_counts, place, subscriptions.count(message.channel, message.sharded))
        if self._members == [self._server.store.self_number()]:
            on_counts({})
        else:
            subscriptions.channels.count(subject_of(message.channel, message.sharded), on_counts)

    def _wait(self, resume: Callable[[None], None]) -> None:
        self._resume = resume

    def _on_counts(self, place: int, here: int, elsewhere: Counts) -> None:
        self._replies[place] = replies.integer(here + add_up(elsewhere, self._members))
        if self._resume is not None and len(self._replies) == len(self.by_place):
            self._resume(None)


def _refusal_of(call: Call, command: Command, arguments: list[bytes]) -> bytes:
    try:
        check_channel(arguments[1])
    except CallerError as error:
        return replies.caller_error(error)
    return call.state.denial(command, arguments, call.account)
