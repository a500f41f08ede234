# Generated from asynchronous_feeds.py by `make client`. Do not edit.
"""Change feeds of the synchronous client."""

from __future__ import annotations

from collections.abc import Iterator
from time import sleep

from quorate.client.calls.synchronous import SyncCalls
from quorate.client.values import Codec
from quorate.client.wire import commands
from quorate.client.wire.feed_commands import Change, changes_command, changes_of_reply, feed_command
from quorate.client.wire.index_commands import index_command
from quorate.client.wire.protocol import Command
from quorate.node.indexes.feed_protocol import POLL_MS, Repeats


class Changes:
    """An iterator over the changes of a bucket. Made by `Bucket.changes`."""

    def __init__(self, calls: SyncCalls, bucket: bytes, codec: Codec | None, cursor: str, follow: bool) -> None:
        self._calls = calls
        self._bucket = bucket
        self._codec = codec
        self._follow = follow
        self.cursor = cursor
        """The position to resume from. Store it after handling a change. Resuming may repeat some changes."""

    def __iter__(self) -> Iterator[Change]:
        repeats = Repeats()
        while True:
            command = changes_command(self._bucket, self.cursor)
            reply = self._calls.execute(command, self._bucket, commands.patient_ms(self._calls.timeout_ms))
            changes, cursor, more = changes_of_reply(reply, self._codec, repeats)
            for change in changes:
                if change is changes[-1]:
                    self.cursor = cursor
                yield change
            self.cursor = cursor
            if not more:
                if not self._follow:
                    return
                sleep(POLL_MS / 1000)


def set_feed(calls: SyncCalls, bucket: bytes, on: bool) -> None:
    """Turn a feed on or off, and wait while it lists the bucket's keys."""
    state = _feed_state(calls, feed_command(bucket, on))
    while state == "building":
        sleep(POLL_MS / 1000)
        state = _feed_state(calls, index_command("LIST", bucket))


def _feed_state(calls: SyncCalls, command: Command) -> object:
    reply = calls.execute(command, b"", commands.patient_ms(calls.timeout_ms))
    return commands.object_of_reply(command, reply).get("feed")
