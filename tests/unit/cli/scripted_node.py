"""A server on loopback that answers the command line from a script."""

import json
import socket
import threading
from collections.abc import Callable
from contextlib import ExitStack

import hiredis

from quorate.api.resp.commands.native.admin import parse_call
from quorate.base.errors import CallerError
from tests.support.processes.free_ports import held_port
from tests.support.protocols.partial_replies import filled

Script = Callable[[list[bytes]], bytes]


class ScriptedNode:
    """Answers each command with the script's reply. An empty reply closes the connection. The reply to an operator's
    call needs only the fields that matter. A link's PING and CLIENT SETNAME are neither scripted nor recorded."""

    def __init__(self, script: Script) -> None:
        self._script = script
        self._held_port = ExitStack()
        port = self._held_port.enter_context(held_port())
        self._listener = socket.create_server(("127.0.0.1", port), reuse_port=True)
        self.address = f"127.0.0.1:{port}"
        self.commands: list[list[bytes]] = []
        self.ping_reply = b"+PONG\r\n"
        self.last_words = b""
        """The node closes the connection after it has answered this command."""
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Refuse connections from now on."""
        if self._listener.fileno() >= 0:
            self._listener.shutdown(socket.SHUT_RDWR)
            self._listener.close()
            self._thread.join()

    def close(self) -> None:
        self.stop()
        self._held_port.close()

    def _serve(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            with connection:
                self._answer_commands(connection)

    def _answer_commands(self, connection: socket.socket) -> None:
        reader = hiredis.Reader()
        while data := connection.recv(65536):
            reader.feed(data)
            while (command := reader.gets()) is not False:
                if command == [b"PING"]:
                    connection.sendall(self.ping_reply)
                    continue
                if command[:2] == [b"CLIENT", b"SETNAME"]:
                    connection.sendall(b"+OK\r\n")
                    continue
                self.commands.append(command)
                reply = self._script(command)
                if not reply:
                    return
                connection.sendall(_completed(command, reply))
                if command[0] == self.last_words:
                    return


def _completed(command: list[bytes], reply: bytes) -> bytes:
    try:
        body = json.dumps(filled(parse_call(command).reply_type(), json.loads(reply.partition(b"\r\n")[2]))).encode()
    except CallerError, ValueError:
        return reply
    return b"$%d\r\n%b\r\n" % (len(body), body)
