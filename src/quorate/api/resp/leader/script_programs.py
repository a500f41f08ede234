"""Sends a call of a script or function to the leader of its keys. Only its digest or name travels."""

from quorate.api.resp.command import Command
from quorate.api.resp.connection import RespConnection
from quorate.api.resp.leader.messages import Program, Ran
from quorate.api.resp.leader.programs import SentProgram
from quorate.api.resp.listener import RespListener
from quorate.api.resp.scripting import host_cache
from quorate.api.resp.scripting.sandbox import digest_of
from quorate.api.resp.scripting.scripts import SCRIPT_CHANNEL, Script, parse_script_flags
from quorate.api.resp.traffic.pipeline import PendingReply
from quorate.base.errors import CallerError
from quorate.data.failures import Failed
from quorate.data.keys import Key
from quorate.data.session import Operation
from quorate.data.transactions.outbox import PROGRAM_READS


class SentScript(SentProgram):
    """An EVAL, EVALSHA or FCALL. After a leader has declined a script, its calls stay on this node for a while."""

    def __init__(
        self,
        connection: RespConnection,
        pending: PendingReply,
        keys: list[Key],
        command: Command,
        arguments: list[bytes],
    ) -> None:
        super().__init__(connection, pending, keys, Program(None, (), arguments), "write" not in command.flags)
        self.begin_transaction()
        self.has_script = True
        self._command = command
        self._arguments = arguments
        self._digest = b""
        if command.script is Script.FUNCTION:
            self.functions.append(arguments[1])
        elif keys:
            self._digest = arguments[1].lower() if command.script is Script.DIGEST else digest_of(arguments[1])
        if self._was_declined(connection.clock_ms):
            self.keys = []

    def _was_declined(self, now_ms: float) -> bool:
        server = self.connection.server
        if self.functions:
            return server.libraries.was_declined(self.functions[0])
        return server.scripts.was_declined(self._digest, now_ms)

    def preparation(self) -> Operation[None] | None:
        scripts = self.connection.server.scripts
        has_source = self._command.script is Script.SOURCE
        if not (scripts.is_compiled(self._digest) if has_source else self._digest in scripts):
            return self._find_code()
        self._call_by_digest()
        return super().preparation()

    async def _find_code(self) -> None:
        server = self.connection.server
        try:
            if self._command.script is Script.SOURCE:
                await load_script(server, self._arguments[1])
            elif self._command.script is Script.DIGEST:
                await host_cache.fetch_scripts(server.store, server.scripts, [self._digest])
            await self.prepare()
            if not self.functions:
                self._call_by_digest()
            elif self.keys:
                found = await server.libraries.function(self.functions[0], self.work.libraries, True)
                if "no-writes" in found[0].flags:
                    self.kind = PROGRAM_READS
                    self.work.command = [b"FCALL_RO", *self._arguments[1:]]
        except CallerError, Failed:
            self.keys = []  # The command reports the error when it runs on this node.

    def _call_by_digest(self) -> None:
        source = self.connection.server.scripts.body_of(self._digest)
        try:
            if source is None:
                self.keys = []
            elif b"no-writes" in parse_script_flags(source):
                self.kind = PROGRAM_READS
        except CallerError:
            self.keys = []
        name = b"EVALSHA_RO" if self.kind == PROGRAM_READS else b"EVALSHA"
        self.work.command = [name, self._digest, *self._arguments[2:]]

    def on_ran(self, ran: Ran) -> None:
        for _, command, key in ran.script_writes:
            self.connection.state.note_script_write(self._arguments, command, key)
        self.pending.fill(ran.replies[0])

    def on_declined(self) -> None:
        server = self.connection.server
        now_ms = server.clock.monotonic_ms()
        if self.was_sent and not self._was_declined(now_ms):
            if self.functions:
                server.libraries.note_declined(self.functions[0])
            elif (source := server.scripts.body_of(self._digest)) is not None:
                server.scripts.declined_ms[self._digest] = now_ms
                server.store.publish(SCRIPT_CHANNEL, source, True)  # The leader may have lacked the script.
        assert self._command.run is not None
        self.run_here(self._command.run, self._arguments)


async def load_script(server: RespListener, body: bytes) -> bytes:
    """Store a script on this node and the others, and return its SHA-1.

    The text is stored before any wait, so that an EVALSHA behind it in the pipeline finds it.
    """
    clock = server.database.clock
    long_steps = server.database.long_steps
    digest, new = server.scripts.add(body)
    if server.scripts.is_compiled(digest):
        return digest
    if long_steps.is_spent:
        await long_steps.wait()
    began_ms = clock.monotonic_ms()
    try:
        server.scripts.check(digest, body)
    finally:
        long_steps.record_duration(clock.monotonic_ms() - began_ms)
    if new:
        server.store.publish(SCRIPT_CHANNEL, body, True)
    return digest
