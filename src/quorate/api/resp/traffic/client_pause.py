"""Pauses a node's clients between pipelines, while a Sentinel master moves away from it.

At a switch, some clients close their connections, and resend all unanswered commands. So none of those may have run.
The pause finds the end of each pipeline as `last_pipelines` does, but buffers further input instead of ignoring it.
It drops that input if the client leaves because of the switch. All others only notice a delay.

A client that sends and closes, like `nc`, will not resend, so its input must run. TCP shows no difference between the
two. So a close counts as leaving only if the client's library is known to resend, or if that library listens for
switches and the input came before the switch or crossed it. `api.client_presence` judges every other close.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, Protocol, cast

from quorate.api.resp.subscriptions import Receiver, library_of
from quorate.api.resp.traffic.client import Client
from quorate.api.resp.traffic.connection_limit import ConnectionLimit
from quorate.api.resp.traffic.last_pipelines import SILENT_POLLS, WithholdingTransport

_PATIENT_POLLS: Final = 15
"""After this many polls, a client that never falls silent is paused between two commands."""
_RESENDING_LIBRARIES: Final = (b"go-redis", b"ioredis", b"node-redis", b"Lettuce")


class _Identity(Receiver, Protocol):
    """The part of `RespConnection` that shows what kind of client it serves."""

    subscriber: object


class ClientPause:
    """Call `poll` until it returns True, then `on_switch`, then `drop_leavers` for a while, and always `end`."""

    def __init__(self, connections: Mapping[int, Client], limit: ConnectionLimit) -> None:
        self._connections = connections
        self._limit = limit
        self._polls = 0
        self._possible_leavers: list[Client] = []

    def poll(self) -> bool:
        """Return True once no command is running. Call this every `POLL_MS`."""
        self._polls += 1
        self._limit.holds_new_clients = True
        # Quorate's own clients, which are unordered, do not use Sentinel.
        paused = [self._advance(one) for one in list(self._connections.values()) if not one.pipeline.unordered]
        return all(paused)

    def on_switch(self, listeners: Sequence[bytes]) -> None:
        """Note who may resend. `listeners` has the libraries of the clients that will hear of the switch."""
        libraries = {*_RESENDING_LIBRARIES, *listeners}
        clients = [one for one in self._connections.values() if one.flow.is_held and not one.stranger]
        self._possible_leavers = [
            one for one in clients if _library(one) in libraries and not one.flow.presence.has_closed()
        ]

    def drop_leavers(self) -> None:
        # A client that is idle at the first poll after the switch has had time to notice the switch. So its later
        # commands are meant for this node, and must run. A resending library stays listed, because it may have stalled.
        self._possible_leavers = [
            one for one in self._possible_leavers if one.flow.is_unanswered or _library(one) in _RESENDING_LIBRARIES
        ]
        for client in self._possible_leavers:
            if client.open and client.flow.presence.closed_ms >= client.flow.connected_ms:
                client.kill()

    def end(self) -> None:
        for client in self._possible_leavers:
            # A stalled go-redis may act on the switch at any later time. It retries after a close.
            if client.open and (client.flow.presence.has_closed() or _resends_pipelines(client)):
                client.kill()
        self._possible_leavers = []
        self._polls = 0
        self._limit.holds_new_clients = False
        for client in list(self._connections.values()):
            if not client.flow.is_last_pipeline:
                _send_withheld_byte(client)
            if client.flow.is_held:
                client.flow.is_held = False
                client.pipeline.wake_blocked()
                client.flush_soon()

    def _advance(self, client: Client) -> bool:
        flow = client.flow
        if flow.transport is None:
            return True
        if self._polls == 1:
            flow.silent_polls = 0
            flow.transport = cast(asyncio.Transport, WithholdingTransport(flow.transport))
        if not flow.is_held:
            flow.silent_polls = 0 if flow.has_unstarted_input else flow.silent_polls + 1
            may_cut = (
                self._polls > _PATIENT_POLLS and client.pipeline.transaction is None and not _resends_pipelines(client)
            )
            if flow.silent_polls > (0 if may_cut else SILENT_POLLS):
                flow.hold_input()
                _send_withheld_byte(client)
        return flow.is_held and _is_at_rest(client)


def _resends_pipelines(client: Client) -> bool:
    """True if the client's library drops its connections at a switch, and resends even a partly answered pipeline."""
    return cast(_Identity, client).subscriber is None and _library(client) == b"go-redis"


def _library(client: Client) -> bytes:
    return library_of(cast(_Identity, client))


def _send_withheld_byte(client: Client) -> None:
    transport: object = client.flow.transport
    if isinstance(transport, WithholdingTransport):
        client.flow.transport = transport.release()


def _is_at_rest(client: Client) -> bool:
    """True if the client has all its replies, or only waits in a blocking command that it can safely resend."""
    pipeline = client.pipeline
    if client.flow.unread_bytes():
        return False
    if not pipeline.pending:
        return True
    if len(pipeline.pending) > 1 or (_resends_pipelines(client) and client.flow.presence.has_replied_since_input):
        return False
    return any(not pop.is_popping() for pop in pipeline.blocked.values())
